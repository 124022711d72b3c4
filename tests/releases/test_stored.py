"""Data that real processes of each release have written opens whole: real RocksDB, virtual time."""

from __future__ import annotations

import tarfile
import tempfile
from contextlib import closing
from pathlib import Path
from random import Random

from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Client, Delete
from kvtwist.core.address import parse_address
from kvtwist.errors import Unavailable
from kvtwist.redis.config import ProxyConfig
from kvtwist.redis.server import Proxy
from kvtwist.service import Node, NodeConfig
from kvtwist.storage.directory import DataDirectory, read_map
from kvtwist.storage.external import NO_LEASE, Entry
from kvtwist.storage.offline.check import check
from kvtwist.storage.offline.restore import restore
from kvtwist.storage.opening import Storage
from kvtwist.storage.rocks import RocksEngine
from kvtwist.storage.store import Store
from kvtwist.testing.disk import SimulatedWorker
from kvtwist.wire.commands import Increment, Status
from kvtwist.wire.request_id import pack_request_id, unpack_request_id
from tests.archives import extract
from tests.engines.dictionary import DictionaryEngine
from tests.redis.simulated import Caller, InlineLua
from tests.releases.holders import Holders
from tests.releases.orders import Orders
from tests.releases.reports import Reports
from tests.releases.schedules import Schedules
from tests.releases.stored import Stored
from tests.releases.videos import Videos
from tests.simulated import Network


class StoredCase(SynchronousTestCase):
    stored: Stored
    kind: str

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
            extract(archive, self.folder)

    def start_nodes(self, *numbers):
        peers = tuple(
            parse_address(f":{port}") for port in self.stored.expected(self.kind)["ports"]
        )
        for number in numbers:
            name, address = f"node-{number}", peers[number - 1]
            data_dir = self.folder / f"{name}.kvtwist"
            self.start(NodeConfig(name, address, founders=peers, partitions=2, data_dir=data_dir))


class Directories(Archive):
    """Three nodes were killed at the moment when their last write was answered."""

    kind = "directories"

    def test_check(self):
        """``kvcli check`` finds them sound. Some entries are in a log, and not yet applied."""
        reports = [check(path) for path in self.folder.iterdir()]
        self.assertEqual([report.problems for report in reports], [[], [], []])
        groups = [group for report in reports for group in report.groups.values()]
        self.assertTrue(
            any(each.header and each.last_index > each.header.applied_index for each in groups)
        )

    def test_all_nodes(self):
        self.start_nodes(1, 2, 3)
        self.assert_whole(self.kind)
        self.assert_remembers(self.kind)
        self.assert_goes_on(self.kind)

    def test_without_node_1(self):
        self.start_nodes(2, 3)
        self.assert_whole(self.kind)

    def test_without_node_2(self):
        self.start_nodes(1, 3)
        self.assert_whole(self.kind)

    def test_without_node_3(self):
        self.start_nodes(1, 2)
        self.assert_whole(self.kind)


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

    def test_restore_into_one_partition(self):
        self.start_restored(1)
        self.assert_whole("backup")
        self.assert_goes_on("backup")

    def test_restore(self):
        self.start_restored()
        self.assert_whole("backup")
        self.assert_goes_on("backup")


class Gateways:
    """The entries of real engines, in a dictionary. `tests.processes.test_old_programs` puts them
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
        self.assert_goes_on(kind)

    def test_etcd(self):
        self.check("etcd")

    def test_postgresql(self):
        self.check("postgresql")


class Directories010Tests(Directories, StoredCase):
    stored = Stored("0.1.0")


class Backup010Tests(Backup, StoredCase):
    stored = Stored("0.1.0")


class Gateways010Tests(Gateways, StoredCase):
    stored = Stored("0.1.0")


class Directories020Tests(Directories, StoredCase):
    stored = Stored("0.2.0")

    def keys(self, transaction):
        return [*map(bytes.fromhex, self.stored.expected("directories")[transaction])]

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


class Backup020Tests(Backup, StoredCase):
    stored = Stored("0.2.0")

    def test_redis(self):
        self.start_restored()
        self.network.run(5)
        self.assert_redis_keys("backup")


class Gateways020Tests(Gateways, StoredCase):
    stored = Stored("0.2.0")


class Directories030Tests(Directories020Tests):
    stored = Stored("0.3.0")

    def test_transactions_are_open(self):
        """An undecided one has no record at its home, only an intent in the other partition."""
        for path in self.folder.iterdir():
            states = [group.current.transactions for group in check(path).groups.values()]
            self.assertEqual(sum(len(each.coordinated) for each in states), 1)
            locks = {key: each.is_exclusive(key) for each in states for key in each.locks}
            for name in ("committed", "undecided", "shared"):
                found = [locks[key] for key in self.keys(name) if key in locks]
                self.assertEqual(found, [name != "shared"], name)

    def test_the_setting_stays_and_the_shared_lock_ends(self):
        self.start_nodes(1, 2, 3)
        self.network.run(5)
        self.assertEqual(self.network.result_of(self.client.topology()).preferred, "node:node-1")
        for key in self.keys("shared"):
            self.assertTrue(self.network.result_of(self.client.delete(key)))


class Backup030Tests(Backup020Tests):
    stored = Stored("0.3.0")


class Gateways030Tests(Gateways, StoredCase):
    stored = Stored("0.3.0")


class Directories040Tests(Directories030Tests):
    stored = Stored("0.4.0")

    def test_revocations(self):
        self.start_nodes(1, 2, 3)
        self.assertEqual([*self.topology().revoked], self.stored.expected(self.kind)["revoked"])


class SharedLog040Tests(Directories, StoredCase):
    stored = Stored("0.4.0")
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

    def test_the_switch_ends_and_can_be_undone(self):
        self.start_nodes(1, 2, 3)
        self.assertTrue(self.topology().is_shared)
        self.network.result_of(self.client.change_map("set", "groups", "each"))
        self.assertFalse(self.topology().is_shared)
        self.assert_whole(self.kind)


class Sealed040Tests(SharedLog040Tests):
    kind = "sealed"
    layouts = ("sealed", "sealed", "sealed")

    def resent(self, request_id):
        """After a switch, a client repeats its write with the new generation."""
        _, *rest = unpack_request_id(request_id)
        return pack_request_id(self.topology().row_of(0).generation, *rest)


class HalfSwitched040Tests(Sealed040Tests):
    kind = "half-switched"
    layouts = ("one", "one", "sealed")


class Backup040Tests(Backup020Tests):
    stored = Stored("0.4.0")

    def assert_policy(self, backup_format, revocations):
        magic = b"kvtwist backup\n"
        self.assertEqual(self.stored.file(self.file)[len(magic)], backup_format)
        self.start_restored()
        topology, revoked = self.topology(), self.stored.expected("backup")["revoked"]
        self.assertEqual([*topology.revoked], revoked[:revocations])
        self.assert_whole("backup")

    def test_revocations_in_the_header(self):
        self.assert_policy(2, revocations=1)

    def test_format_3(self):
        self.file = "backup-3"
        self.assert_policy(3, revocations=90)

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


class Gateways040Tests(Gateways, StoredCase):
    stored = Stored("0.4.0")


class Directories050Tests(Directories040Tests):
    stored = Stored("0.5.0")


class SharedLog050Tests(SharedLog040Tests):
    stored = Stored("0.5.0")


class Sealed050Tests(Sealed040Tests):
    stored = Stored("0.5.0")


class HalfSwitched050Tests(HalfSwitched040Tests):
    stored = Stored("0.5.0")


class Backup050Tests(Backup040Tests):
    stored = Stored("0.5.0")


class Gateways050Tests(Gateways040Tests):
    stored = Stored("0.5.0")


class Directories060Tests(Directories040Tests):
    stored = Stored("0.6.0")


class SharedLog060Tests(SharedLog040Tests):
    stored = Stored("0.6.0")


class Sealed060Tests(Sealed040Tests):
    stored = Stored("0.6.0")


class HalfSwitched060Tests(HalfSwitched040Tests):
    stored = Stored("0.6.0")


class Backup060Tests(Backup040Tests):
    stored = Stored("0.6.0")


class Gateways060Tests(Gateways040Tests):
    stored = Stored("0.6.0")


class Accused060Tests(Archive, StoredCase):
    stored = Stored("0.6.0")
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


class Directories070Tests(Directories040Tests):
    stored = Stored("0.7.0")


class SharedLog070Tests(SharedLog040Tests):
    stored = Stored("0.7.0")


class Sealed070Tests(Sealed040Tests):
    stored = Stored("0.7.0")


class HalfSwitched070Tests(HalfSwitched040Tests):
    stored = Stored("0.7.0")


class Backup070Tests(Backup040Tests):
    stored = Stored("0.7.0")


class Gateways070Tests(Gateways040Tests):
    stored = Stored("0.7.0")


class Accused070Tests(Accused060Tests):
    stored = Stored("0.7.0")


class Directories080Tests(Directories040Tests):
    stored = Stored("0.8.0")


class SharedLog080Tests(SharedLog040Tests):
    stored = Stored("0.8.0")


class Sealed080Tests(Sealed040Tests):
    stored = Stored("0.8.0")


class HalfSwitched080Tests(HalfSwitched040Tests):
    stored = Stored("0.8.0")


class Backup080Tests(Backup040Tests):
    stored = Stored("0.8.0")


class Gateways080Tests(Gateways040Tests):
    stored = Stored("0.8.0")


class Accused080Tests(Accused060Tests):
    stored = Stored("0.8.0")


class Directories090Tests(Directories040Tests):
    stored = Stored("0.9.0")


class SharedLog090Tests(SharedLog040Tests):
    stored = Stored("0.9.0")


class Sealed090Tests(Sealed040Tests):
    stored = Stored("0.9.0")


class HalfSwitched090Tests(HalfSwitched040Tests):
    stored = Stored("0.9.0")


class Backup090Tests(Backup040Tests):
    stored = Stored("0.9.0")


class Gateways090Tests(Gateways040Tests):
    stored = Stored("0.9.0")


class Accused090Tests(Accused060Tests):
    stored = Stored("0.9.0")


class Directories0100Tests(Directories040Tests):
    stored = Stored("0.10.0")


class SharedLog0100Tests(SharedLog040Tests):
    stored = Stored("0.10.0")


class Sealed0100Tests(Sealed040Tests):
    stored = Stored("0.10.0")


class HalfSwitched0100Tests(HalfSwitched040Tests):
    stored = Stored("0.10.0")


class Backup0100Tests(Backup040Tests):
    stored = Stored("0.10.0")


class Gateways0100Tests(Gateways040Tests):
    stored = Stored("0.10.0")


class Accused0100Tests(Accused060Tests):
    stored = Stored("0.10.0")


class Directories0110Tests(Directories040Tests):
    stored = Stored("0.11.0")


class SharedLog0110Tests(SharedLog040Tests):
    stored = Stored("0.11.0")


class Sealed0110Tests(Sealed040Tests):
    stored = Stored("0.11.0")


class HalfSwitched0110Tests(HalfSwitched040Tests):
    stored = Stored("0.11.0")


class Backup0110Tests(Backup040Tests):
    stored = Stored("0.11.0")


class Gateways0110Tests(Gateways040Tests):
    stored = Stored("0.11.0")


class Accused0110Tests(Accused060Tests):
    stored = Stored("0.11.0")
