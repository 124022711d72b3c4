"""Data that real processes of each release have written opens whole: real RocksDB, virtual time.

`FORMATS` makes the test classes. A release that changes no format needs nothing here.
"""

from __future__ import annotations

import tarfile
import tempfile
from contextlib import closing
from pathlib import Path
from random import Random

from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Client, Delete, Put
from kvtwist.core.address import parse_address
from kvtwist.core.ring import partition_of
from kvtwist.errors import Unavailable
from kvtwist.gateway.engines import NO_LEASE, Entry
from kvtwist.proxies.redis.config import ProxyConfig
from kvtwist.proxies.redis.server import Proxy
from kvtwist.service import Node, NodeConfig
from kvtwist.storage.directory import DataDirectory, read_map
from kvtwist.storage.offline.check import check
from kvtwist.storage.offline.restore import restore
from kvtwist.storage.opening import Storage
from kvtwist.storage.rocks import RocksEngine
from kvtwist.storage.store import Store
from kvtwist.testing.disk import SimulatedWorker
from kvtwist.wire.commands import Increment, Status
from kvtwist.wire.request_id import pack_request_id, unpack_request_id
from tests.gateway.engines.dictionary import DictionaryEngine
from tests.proxies.redis.simulated import Caller, InlineLua
from tests.releases import LAST
from tests.releases.holders import Holders
from tests.releases.orders import Orders
from tests.releases.reports import Reports
from tests.releases.schedules import Schedules
from tests.releases.stored import Stored, case_for, since
from tests.releases.videos import Videos
from tests.simulated import Network


class StoredCase(SynchronousTestCase):
    stored: Stored
    kind: str
    is_thorough: bool

    def setUp(self):
        self.network = Network()
        self.host = self.network.host("127.0.0.1")
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def result(self, work):
        return self.network.result_of(Deferred.fromCoroutine(work))

    def open_storage(self, host, path, name, identity):
        directory = DataDirectory(path, RocksEngine, name, identity)
        self.addCleanup(directory.close)
        writer, reader = (SimulatedWorker(host, lambda: 0.001) for _ in range(2))
        return Storage(
            directory, Store(host, directory.engine, writer, reader, directory.watermarks)
        )

    def start(self, config, **options):
        """The wall clock goes on from the time at which the data was written."""
        offset = self.stored.expected(self.kind)["written_at"] - self.host.seconds()
        node = Node(
            self.host,
            config,
            on_fatal_error=self.fail,
            random=Random(config.name).random,
            open_storage=self.open_storage,
            wall_seconds=lambda: offset + self.host.seconds(),
            **options,
        )
        node.startService()
        self.node = node
        self.address = config.listen
        self.client = Client(self.host, str(config.listen), random=lambda: 0.5)

    def topology(self):
        self.network.run(5)
        return self.node.cluster.topology

    def assert_whole(self, kind):
        """Each key has its value, version and time to live, and there is no other key."""

        async def read():
            return [item async for item in self.client.scan()]

        self.network.run(5)
        wanted, found = self.stored.records(kind), self.result(read())
        self.assertEqual(
            {item.key: (item.value, item.version) for item in found},
            {key: (value, version) for key, (value, version, _) in wanted.items()},
        )
        for item in found:
            ttl_seconds = wanted[item.key][2]
            if ttl_seconds is None:
                self.assertIsNone(item.ttl_seconds)
            else:
                self.assertTrue(ttl_seconds - 30 < item.ttl_seconds <= ttl_seconds, item)

    def resent(self, request_id):
        return request_id

    def assert_remembers(self, kind):
        """A write of a session from before the upgrade is answered again, and not done again."""
        before = self.stored.expected(kind)["increment"]
        again = {
            "key": b"n",
            "delta": 5,
            "request_id": self.resent(bytes.fromhex(before["request_id"])),
        }
        answer = self.network.result_of(self.client.ask(self.address, Increment, again))
        self.assertEqual((answer["total"], answer["version"]), (5, before["version"]))

    def assert_goes_on(self, kind):
        """Versions go on growing, recipes and sessions work, and keys expire."""
        counted = self.network.result_of(self.client.increment("n"))
        self.assertEqual(counted.number, 6)
        self.assertGreater(counted.version, self.stored.records(kind)[b"n"][1])
        end, expected = self.host.seconds() + 600, self.stored.expected(kind)
        if "jobs" in expected:
            users = [Holders(self, self.client, expected)]
            if "orders" in expected:
                users.append(Orders(self, self.client, expected))
            if "reports" in expected:
                users.append(Reports(self, self.client, expected))
            if "schedules" in expected:
                users.append(Schedules(self, self.client, expected))
            if "videos" in expected:
                users.append(Videos(self, self.client, expected))
            for step in ("at_first", "after_the_delay", "after_the_ttl"):
                for user in users:
                    self.result(getattr(user, step)())
                self.network.run(min(260, end - self.host.seconds()))
        self.network.run(max(0, end - self.host.seconds()))
        self.assertIsNone(self.network.result_of(self.client.get("minutes")))
        self.assertEqual(self.network.result_of(self.client.get("decades")).value, b"touched")

    def assert_redis_keys(self, kind):
        """A proxy shows each key in its database, with its time to live, and no other key."""
        config = ProxyConfig(parse_address(":6379"))
        Proxy(self.host, config, self.client, lua=InlineLua(self.host, config)).startService()
        endpoint = TCP4ClientEndpoint(self.host, "127.0.0.1", 6379)
        rows = self.stored.expected(kind)["redis"]
        wanted = {(row["database"], bytes.fromhex(row["key"])): row for row in rows}

        async def read():
            redis, found = await connectProtocol(endpoint, Caller()), {}
            for database in range(16):
                await redis(f"select {database}")
                for key in await redis("keys *"):
                    found[database, key] = await redis(("get", key)), await redis(("ttl", key))
            return found

        found = self.result(read())
        self.assertEqual(found.keys(), wanted.keys())
        for name, (value, ttl_seconds) in found.items():
            self.assertEqual(value.hex(), wanted[name]["value"], name)
            self.assertAlmostEqual(ttl_seconds / wanted[name]["ttl"], 1, 2, name)


class Archive:
    """The data directories of three nodes."""

    def setUp(self):
        super().setUp()
        with tarfile.open(self.stored.folder / f"{self.kind}.tar.xz") as archive:
            archive.extractall(self.folder)

    def start_nodes(self, *numbers):
        peers = tuple(
            parse_address(f":{port}") for port in self.stored.expected(self.kind)["ports"]
        )
        for number in numbers:
            name, address = f"node-{number}", peers[number - 1]
            data_dir = self.folder / f"{name}.kvtwist"
            self.start(NodeConfig(name, address, founders=peers, partitions=2, data_dir=data_dir))

    def keys(self, transaction):
        return [*map(bytes.fromhex, self.stored.expected(self.kind)[transaction])]

    def assert_works_with(self, *numbers):
        """A majority has all keys, and commits a transaction across partitions."""
        self.start_nodes(*numbers)
        self.assert_whole(self.kind)
        keys = [*{partition_of(key, 2): key for key in (b"a", b"b", b"c", b"d")}.values()]
        self.network.result_of(self.client.transaction(*(Put(key, "new") for key in keys)))
        found = self.network.result_of(self.client.get_many(keys))
        self.assertEqual([each.value for each in found.values()], [b"new"] * 2)


class KilledNodes(Archive):
    """Three nodes were killed at the moment when their last write was answered."""

    def test_all_nodes(self):
        self.start_nodes(1, 2, 3)
        self.assert_whole(self.kind)
        self.assert_remembers(self.kind)
        self.assert_map()
        if self.is_thorough:
            self.assert_goes_on(self.kind)

    def assert_map(self):
        topology, expected = self.node.cluster.topology, self.stored.expected(self.kind)
        self.assertEqual([*topology.revoked], expected.get("revoked", []))


class Directories(KilledNodes):
    kind = "directories"

    def test_check(self):
        """``kvcli check`` finds them sound. Some entries are in a log, and not yet applied."""
        reports = [check(path) for path in self.folder.iterdir()]
        self.assertEqual([report.problems for report in reports], [[], [], []])
        groups = [group for report in reports for group in report.groups.values()]
        self.assertTrue(
            any(each.header and each.last_index > each.header.applied_index for each in groups)
        )

    def test_without_node_1(self):
        self.assert_works_with(2, 3)


class DirectoriesWithSetting(Directories):
    def assert_map(self):
        super().assert_map()
        self.assertEqual(self.node.cluster.topology.leaders, "node:node-1")


class Majorities:
    def test_without_node_1(self):
        self.assert_works_with(2, 3)

    def test_without_node_2(self):
        self.assert_works_with(1, 3)

    def test_without_node_3(self):
        self.assert_works_with(1, 2)


class OpenTransactions(Majorities):
    def test_transactions_are_open(self):
        """In the state of each node, and not only in its log."""
        for path in self.folder.iterdir():
            states = [group.current.transactions for group in check(path).groups.values()]
            is_committed = [bool(each.votes) for of in states for each in of.coordinated.values()]
            self.assertEqual(sorted(is_committed), [False, True])
            locked = {key for each in states for key in each.locks}
            self.assertLess({*self.keys("undecided")}, locked)
            self.assertEqual(len(locked & {*self.keys("committed")}), 1)

    def test_transactions_end(self):
        """The committed one is finished, the undecided one is aborted, and no key stays locked."""
        self.start_nodes(1, 2, 3)
        self.network.run(5)
        keys = self.keys("committed") + self.keys("undecided")
        found = self.network.result_of(self.client.get_many(keys))
        self.assertEqual([found[key].value for key in keys], [b"after"] * 2 + [b"before"] * 2)
        deleted = self.network.result_of(self.client.transaction(*map(Delete, keys)))
        self.assertEqual(deleted, (True,) * 4)

    def test_redis(self):
        self.start_nodes(1, 2, 3)
        self.network.run(5)
        self.assert_redis_keys("directories")


class SharedLocks(OpenTransactions):
    def test_transactions_are_open(self):
        """An undecided one has no record at its home, only an intent in the other partition."""
        for path in self.folder.iterdir():
            states = [group.current.transactions for group in check(path).groups.values()]
            self.assertEqual(sum(len(each.coordinated) for each in states), 1)
            locks = {key: each.is_exclusive(key) for each in states for key in each.locks}
            for name in ("committed", "undecided", "shared"):
                found = [locks[key] for key in self.keys(name) if key in locks]
                self.assertEqual(found, [name != "shared"], name)

    def test_the_shared_lock_ends(self):
        self.start_nodes(1, 2, 3)
        self.network.run(5)
        for key in self.keys("shared"):
            self.assertTrue(self.network.result_of(self.client.delete(key)))


class SharedLog(KilledNodes):
    kind = "shared"
    layouts = ("one", "one", "one")

    def test_check(self):
        """``kvcli check`` finds them sound, and their maps are at this point of the switch."""
        found = []
        for path in self.folder.iterdir():
            self.assertEqual(check(path).problems, [])
            with closing(RocksEngine(path, read_only=True)) as engine:
                topology = read_map(engine)
            found.append("sealed" if topology.seal else "one" if topology.is_shared else "each")
        self.assertCountEqual(found, self.layouts)

    def assert_map(self):
        super().assert_map()
        self.assertTrue(self.node.cluster.topology.is_shared)


class Sealed(SharedLog):
    kind = "sealed"
    layouts = ("sealed", "sealed", "sealed")

    def resent(self, request_id):
        """After a switch, a client repeats its write with the new generation."""
        _, *rest = unpack_request_id(request_id)
        return pack_request_id(self.topology().row_of(0).generation, *rest)


class HalfSwitched(Sealed):
    kind = "half-switched"
    layouts = ("one", "one", "sealed")


class SwitchBack(Majorities):
    def test_the_switch_ends_and_can_be_undone(self):
        self.start_nodes(1, 2, 3)
        self.assertTrue(self.topology().is_shared)
        self.network.result_of(self.client.change_map("set", "groups", "each"))
        self.assertFalse(self.topology().is_shared)
        self.assert_whole(self.kind)


class Accused(Archive):
    kind = "accused"

    def test_the_old_copy_does_not_vote(self):
        self.start_nodes(3, 1)
        self.network.run(5)
        self.assertRaises(Unavailable, self.network.result_of, self.client.get("k"))
        status = self.network.result_of(self.client.ask(self.address, Status, {}))
        self.assertIn(self.stored.expected(self.kind)["accusation"], repr(status))
        self.start_nodes(2)
        self.network.run(10)
        self.assertEqual(self.network.result_of(self.client.get("k")).value, b"acknowledged")


class Backup:
    kind = file = "backup"

    def start_restored(self, partitions=None):
        file, data_dir = self.folder / "backup", self.folder / "restored"
        file.write_bytes(self.stored.file(self.file))
        with file.open("rb") as stream:
            restore(stream, data_dir, "new", "1" * 32, RocksEngine, None, partitions)
        self.start(
            NodeConfig("new", parse_address(":8001"), partitions=partitions or 2, data_dir=data_dir)
        )

    def assert_restores(self):
        self.start_restored()
        self.assert_whole("backup")

    def test_restore(self):
        """One node is cheap, so this uses all recipes of each release."""
        self.assert_restores()
        self.assert_goes_on("backup")


class BackupWithRevocations(Backup):
    def assert_restores(self, backup_format=2, revocations=1):
        magic, revoked = b"kvtwist backup\n", self.stored.expected("backup")["revoked"]
        self.assertEqual(self.stored.file(self.file)[len(magic)], backup_format)
        super().assert_restores()
        self.assertEqual([*self.node.cluster.topology.revoked], revoked[:revocations])

    def test_format_3(self):
        self.file = "backup-3"
        self.assert_restores(3, revocations=90)


class OnePartition:
    def test_restore_into_one_partition(self):
        self.start_restored(1)
        self.assert_whole("backup")
        self.assert_goes_on("backup")


class RestoredRedis(OnePartition):
    def test_redis(self):
        self.start_restored()
        self.network.run(5)
        self.assert_redis_keys("backup")


class RestoredJobs(RestoredRedis):
    def orders(self):
        self.start_restored()
        self.network.run(5)
        return Orders(self, self.client, self.stored.expected("backup"))

    def test_retry_jobs(self):
        self.result(self.orders().retry_each())

    def test_cancel_jobs(self):
        self.result(self.orders().cancel_each())

    def test_the_ids_of_jobs_are_taken(self):
        self.result(self.orders().put_each_again())


class Gateways:
    """The entries of real engines, in a dictionary. `tests.processes.test_gateway_data` puts them
    into real engines again."""

    def check(self, kind):
        engine = DictionaryEngine(self.host.seconds)
        for key, data, revision in self.stored.entries(kind):
            engine._entries[key] = Entry(data, revision), NO_LEASE
            engine._revision = max(engine._revision, revision)
        self.kind = kind
        self.start(
            NodeConfig("gate", parse_address(":8001"), engine="etcd://unused"),
            open_engine=lambda *_: engine,
        )
        self.assert_whole(kind)
        self.assert_remembers(kind)
        if self.is_thorough:
            self.assert_goes_on(kind)

    def test_etcd(self):
        self.check("etcd")

    def test_postgresql(self):
        self.check("postgresql")


FORMATS = {
    "Directories": {
        "0.1.0": (Directories, Majorities),
        "0.2.0": (Directories, OpenTransactions),
        "0.3.0": (DirectoriesWithSetting, SharedLocks),
        "0.4.0": (DirectoriesWithSetting, SharedLocks),
    },
    "SharedLog": {"0.4.0": (SharedLog, SwitchBack)},
    "Sealed": {"0.4.0": (Sealed, SwitchBack)},
    "HalfSwitched": {"0.4.0": (HalfSwitched, SwitchBack)},
    "Accused": {"0.6.0": (Accused,)},
    "Backup": {
        "0.1.0": (Backup, OnePartition),
        "0.2.0": (Backup, RestoredRedis),
        "0.3.0": (Backup, RestoredRedis),
        "0.4.0": (BackupWithRevocations, RestoredJobs),
    },
    "Gateways": dict.fromkeys(("0.1.0", "0.2.0", "0.3.0", "0.4.0"), (Gateways,)),
}
"""The tests of each kind of archive, by the first release of each format. All releases of a format
get the first class. Its first release and `LAST` are tested thoroughly, and get all classes."""


def cases():
    found = {}
    for name, formats in FORMATS.items():
        for version in since(next(iter(formats))):
            first = [each for each in formats if version in since(each)][-1]
            is_thorough = version in (first, LAST)
            bases = formats[first] if is_thorough else formats[first][:1]
            found |= case_for(name, version, *bases, StoredCase, is_thorough=is_thorough)
    return found


globals().update(cases())
