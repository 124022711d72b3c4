"""Clusters from restored backups. They have all data of the backup, or are not founded."""

from __future__ import annotations

import os
import shutil
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred

from kvtwist.client import Client, Record
from kvtwist.core.cluster.groups import META, group_of
from kvtwist.core.cluster.version_floor import FLOOR_MAX, floor_of, with_floor
from kvtwist.core.ring import partition_of
from kvtwist.core.state.commands import OpenSession
from kvtwist.errors import (
    Compacted,
    ConfigurationError,
    StoreDamaged,
    StoreFailed,
    Unavailable,
    VersionMismatch,
)
from kvtwist.storage.directory import DataDirectory, RestoredFrom
from kvtwist.storage.engine import Batch
from kvtwist.storage.layout import NODE, RECORD, SESSION, groups_range
from kvtwist.storage.layout import group_of as group_of_key
from kvtwist.storage.offline import restore as restore_module
from kvtwist.storage.offline.check import check, check_view
from kvtwist.storage.offline.restore import fill, read_partitions, restore
from kvtwist.storage.rocks import RocksEngine
from tests.cluster import ip_of
from tests.durable import DurableCluster, SteadyDisk, replicas_of
from tests.inside import partitions_of
from tests.node.requests.test_backup_server import BackupCase


class RestoreCase(BackupCase):
    """A cluster of three nodes, a backup of it, and new clusters from this backup."""

    size = 3
    partitions = 16
    clock_us: int | None = 1_800_000_000_000_000
    """Each restore takes a second. ``None``: restore as 0.1.0 does."""

    def setUp(self) -> None:
        super().setUp()
        self.values: dict[str, Record] = {}
        for number in range(40):
            self.write(f"key-{number}", f"value-{number}")

    def write(self, key: str, value: str) -> None:
        self.values[key] = Record(value.encode(), self.put(key, value))

    def restored_disk(
        self, number: int, file: Path, partitions: int | None = None, **options: Any
    ) -> SteadyDisk:
        """A disk for node-*number* with *file* restored on it."""
        disk = SteadyDisk()
        identity = f"{number:031x}a"
        if self.clock_us is not None:
            self.clock_us += 1_000_000
            identity = with_floor(f"{number:010x}", self.clock_us)
        directory = disk.open_directory(f"node-{number}", identity)
        with file.open("rb") as stream:
            fill(directory, stream, None, partitions, **options)
        directory.close()
        disk.crash()
        return disk

    def new_cluster(
        self, files: list[Path | None], partitions: int = 16, replicas: int = 3
    ) -> DurableCluster:
        """A new cluster that is not started yet. Each node has its restored file, if there is one
        for it."""
        cluster = DurableCluster(len(files), partitions, replicas)
        for number, file in enumerate(files, start=1):
            if file is not None:
                cluster.disks[number] = self.restored_disk(number, file)
        return cluster

    def found_in(self, cluster: DurableCluster, client: Client) -> dict[str, Record | None]:
        found: dict[str, Record | None] = cluster.network.result_of(client.get_many(self.values))
        return found


class OtherNumberTests(RestoreCase):
    def test_values_versions_and_ttls(self) -> None:
        """The partitions' clocks differ. Versions grow even without a floor."""
        self.clock_us, expiring = None, [f"ttl-{number}" for number in range(24)]
        token = max(self.result(self.client.put("released", "")) for _ in range(60))
        self.result(self.client.delete("released"))
        for key in expiring:
            self.result(self.client.put(key, "", ttl_seconds=20))
            self.cluster.run(0.3)
        self.result(self.client.put_many({f"{{{key}}}": "stamps the log" for key in expiring[:2]}))
        self.cluster.run(3)  # no entry records this time
        before = self.result(self.client.get_many(expiring))
        self.result(self.begin_backup())
        for partitions in (1, 4, 32):
            cluster = DurableCluster(1, partitions)
            cluster.disks[1] = self.restored_disk(1, self.file, partitions)
            self.assertEqual(check_view(cluster.disks[1].synced).problems, [])
            cluster.found()
            client, result = cluster.client(), cluster.network.result_of
            self.assertEqual(self.found_in(cluster, client), self.values)
            after = result(client.get_many(expiring))
            passed = [before[key].ttl_seconds - after[key].ttl_seconds for key in expiring]
            self.assertLess(max(passed) - min(passed), 0.2)
            self.assertTrue(-0.1 < min(passed) < 3, passed)
            self.assertGreater(result(client.put("released", "")), token)
            cluster.run(21)
            self.assertEqual(result(client.count("ttl-")), 0)

    def test_bad_numbers(self) -> None:
        directory = Path(self.mktemp())
        for number in (0, -4, 3, 1 << 20):
            with self.assertRaisesRegex(ConfigurationError, "power of two"):
                restore(None, directory, "n", "a" * 32, RocksEngine, None, number)
        self.assertFalse(directory.exists())


class AgeTests(RestoreCase):
    """The backup has a code with 300 s left, and a session with 5,000."""

    partitions = 2

    def setUp(self):
        super().setUp()
        self.result(self.client.put("code", "", ttl_seconds=300))
        self.result(self.client.put("session", "", ttl_seconds=5000))
        self.created_seconds = self.clock_us // 10**6
        self.result(self.begin_backup(self.created_seconds * 1000))

    def restored(self, ages, starts=(0, 0, 0), options=({}, {}, {})):
        """Each node is restored, and then started, so many seconds after the backup."""
        cluster = DurableCluster(3, self.partitions)
        for number, age, start, chosen in zip((1, 2, 3), ages, starts, options, strict=True):
            self.clock_us = (self.created_seconds + age) * 10**6
            cluster.disks[number] = self.restored_disk(number, self.file, **chosen)
            cluster.wall_errors[number] = self.created_seconds + start
        cluster.start()
        cluster.run(2.0)
        return cluster

    def assert_left(self, cluster, code, session):
        """Returns a client. The replicas are equal."""
        client = cluster.client()
        found = cluster.network.result_of(client.get_many(["code", "session"]))
        self.assertEqual(found["code"] is not None, code)
        self.assertApproximates(found["session"].ttl_seconds, session, 10)
        self.assertEqual(self.found_in(cluster, client), self.values)
        cluster.run(2.0)
        digests = {
            tuple(each.machine.digest() for _, each in sorted(replicas_of(node).partitions.items()))
            for node in cluster.nodes.values()
        }
        self.assertEqual(len(digests), 1)
        return client

    def test_all_founders_subtract_the_highest_age(self):
        self.assert_left(self.restored((100, 1000, 200)), False, 4000)

    def test_a_recent_backup(self):
        self.assert_left(self.restored((100, 100, 100)), True, 4900)

    def test_the_time_until_the_first_start_counts(self):
        cluster = self.restored((100, 100, 100), starts=(500, 2000, 600))
        client = self.assert_left(cluster, False, 3000)
        version = cluster.network.result_of(client.put("new", ""))
        self.assertGreater(version, (self.created_seconds + 2000) * 10**6)

    def test_a_founder_keeps_its_identity_after_its_first_start(self):
        cluster = self.new_cluster([self.file] * 3, self.partitions)
        identities = set()
        for age in (500, 900):
            cluster.wall_errors[1] = self.created_seconds + age
            identities.add(cluster.start_node(1).cluster.me.identity)
            cluster.crash(1)
        self.assertEqual(len(identities), 1)

    def test_ttls_are_kept_on_request(self):
        kept = [{"keeps_ttls": True}] * 3
        self.assert_left(self.restored((1000, 1000, -1000), options=kept), True, 5000)

    def test_higher_versions_are_no_age(self):
        cluster = self.restored((100, 100, 100), options=[{"versions_above": FLOOR_MAX}] * 3)
        client = self.assert_left(cluster, True, 4900)
        self.assertGreater(cluster.network.result_of(client.put("new", "")), FLOOR_MAX)

    def test_founders_with_different_options_do_not_bootstrap(self):
        for option in ({"keeps_ttls": True}, {"versions_above": FLOOR_MAX}):
            cluster = self.restored((0, 0, 0), options=({}, option, {}))
            self.assertEqual({each.cluster.topology for each in cluster.nodes.values()}, {None})
            self.assertIn("with other options", str(cluster.nodes[1].cluster.waiting_for()))

    def test_a_clock_before_the_backup(self):
        self.assert_left(self.restored((-30, -30, -30), starts=(-30, -30, -30)), True, 5000)
        with self.assertRaisesRegex(ConfigurationError, "correct the clock, or pass --keep-ttls"):
            self.restored((-100, 0, 0))


class RestoreTests(RestoreCase):
    def test_everything_is_there(self) -> None:
        """A restored cluster has all keys, with values and versions. Its size and id may be
        different. New versions begin at the time of the last founder's restore."""
        self.result(self.begin_backup())
        for size in (1, 2, 3, 5):
            cluster = self.new_cluster([self.file] * size)
            cluster.found()
            client = cluster.client()
            self.assertEqual(self.found_in(cluster, client), self.values)
            old, new = (each.nodes[1].cluster.founded() for each in (self.cluster, cluster))
            self.assertNotEqual(old.cluster_id, new.cluster_id)
            version = cluster.network.result_of(client.put("key-3", "new"))
            self.assertEqual(version - 1, self.clock_us)

    def test_restored_nodes_can_be_killed(self) -> None:
        """Restored nodes keep their data when they are killed, at once or later."""
        self.result(self.begin_backup())
        cluster = self.new_cluster([self.file] * 3)
        cluster.found()
        for _ in range(2):
            for number in (1, 2, 3):
                cluster.crash(number)
                cluster.start_node(number)
            cluster.run(2.0)
            self.assertEqual(self.found_in(cluster, cluster.client()), self.values)

    def test_each_node_keeps_its_part(self) -> None:
        """Each node removes the partitions that it has no replica of. What is left is valid."""
        self.result(self.begin_backup())
        cluster = self.new_cluster([self.file] * 3, replicas=2)
        for disk in cluster.disks.values():
            kept = {group_of_key(key) for key, _ in disk.synced.scan(*groups_range(RECORD))}
            self.assertEqual(
                len(kept), len({partition_of(key.encode(), 16) for key in self.values})
            )
            self.assertEqual(check_view(disk.synced).problems, [])
        cluster.found()
        cluster.run(2.0)
        topology = cluster.nodes[1].cluster.founded()
        for number, disk in cluster.disks.items():
            report = check_view(disk.synced)
            held = {
                group_of(at)
                for at, row in enumerate(topology.placement.replicas)
                if f"node-{number}" in row
            }
            self.assertEqual((set(report.groups), report.problems), ({META} | held, []))
            self.assertNotIn(b"restored", disk.synced.get(NODE) or b"")

    def test_killed_before_the_rest_was_removed(self) -> None:
        """A node that is killed before it has removed them does so at the next start."""
        self.result(self.begin_backup())
        cluster = self.new_cluster([self.file] * 3, replicas=2)
        removed = DataDirectory.finish_restore
        self.patch(DataDirectory, "finish_restore", lambda *_: None)
        cluster.found()
        for number in (1, 2, 3):
            cluster.crash(number)
        self.patch(DataDirectory, "finish_restore", removed)
        for number in (1, 2, 3):
            cluster.start_node(number)
        cluster.run(2.0)
        self.assertEqual(self.found_in(cluster, cluster.client()), self.values)
        groups = [len(check_view(disk.synced).groups) for disk in cluster.disks.values()]
        self.assertEqual(sum(groups), 2 * 16 + 3)

    def test_sessions_are_dropped(self) -> None:
        """The sessions of the old cluster are not restored."""
        partition = partition_of(b"key-1", 16)
        owner = self.cluster.nodes[1].cluster.founded().owner(partition).name
        replica = self.replicas(int(owner[-1])).partition(partition)
        opened = self.result(replica.propose(lambda stamp_ms: OpenSession(stamp_ms, 1, 60_000)))
        self.result(self.begin_backup())
        kept = [each.id for each in self.read_back()[partition].sessions.freeze()]
        self.assertIn(opened.session, kept)
        disk = self.restored_disk(1, self.file)
        self.assertEqual(list(disk.synced.scan(*groups_range(SESSION))), [])
        self.assertEqual(check_view(disk.synced).problems, [])

    def test_log_time_goes_on(self) -> None:
        """Log time goes on, so nothing expires later than it should."""
        self.cluster.run(100.0)
        self.write("key-1", "late")
        self.result(self.begin_backup())
        partition = partition_of(b"key-1", 16)
        before = self.read_back()[partition].log_time_ms
        self.assertGreater(before, 90_000)
        cluster = self.new_cluster([self.file])
        cluster.found()
        cluster.network.result_of(cluster.client().put("key-1", "again"))
        replicas: Any = partitions_of(cluster.nodes[1])
        machine = replicas.replicas.partition(partition).machine
        self.assertTrue(before <= machine.log_time_ms <= before + 20_000, machine.log_time_ms)

    def test_a_backup_of_a_restored_cluster(self) -> None:
        """A restored cluster can be backed up and restored again."""
        self.result(self.begin_backup())
        self.cluster = self.new_cluster([self.file] * 3)
        self.cluster.found()
        self.client = self.cluster.client()
        self.file = self.top / "second"
        self.result(self.begin_backup())
        cluster = self.new_cluster([self.file] * 2)
        cluster.found()
        self.assertEqual(self.found_in(cluster, cluster.client()), self.values)


class VersionTests(RestoreCase):
    """A restored cluster issues no version that an earlier cluster can have issued."""

    def move_to_restored(self, size: int = 3) -> None:
        self.cluster = self.new_cluster([self.file] * size)
        self.cluster.found()
        self.client = self.cluster.client()

    def assert_lost_writes_stay_lost(self) -> None:
        lost = [self.put("key-1", "lost") for _ in range(5)]
        self.move_to_restored()
        for _ in lost:
            self.assertGreater(self.put("key-1", "new"), max(lost))
            for version in lost:
                stale = self.client.compare_and_set("key-1", "stale", version)
                self.assertRaises(VersionMismatch, self.cluster.network.result_of, stale)

    def test_one_file_twice_and_a_backup_of_that(self) -> None:
        """Versions grow over a restore, a second one of that file, and one of a later backup."""
        self.result(self.begin_backup())
        self.assert_lost_writes_stay_lost()
        self.assert_lost_writes_stay_lost()
        self.file = self.top / "second"
        self.result(self.begin_backup())
        self.assert_lost_writes_stay_lost()
        self.assertLess(self.put("key-1", "last"), 2**53)

    def test_replicas_agree(self) -> None:
        """Founders that were restored at different times give a write the same version."""
        self.result(self.begin_backup())
        self.move_to_restored()
        version = self.put("key-1", "new")
        self.cluster.run(2.0)
        group = group_of(partition_of(b"key-1", 16))
        for number in (1, 2, 3):
            self.assertEqual(self.replicas(number).replica(group).partitions[0].revision, version)

    def test_an_old_cursor(self) -> None:
        """A watch cannot go on from a cursor of the old cluster."""
        scan = self.client.scan("key-")

        async def read_all() -> None:
            async for _ in scan:
                pass

        self.result(Deferred.fromCoroutine(read_all()))
        self.result(self.begin_backup())
        self.move_to_restored()

        async def watch() -> None:
            async for _ in self.client.watch("key-", after=scan.cursor):
                break

        watching = Deferred.fromCoroutine(watch())
        self.assertRaises(Compacted, self.cluster.network.result_of, watching)

    def test_restored_by_the_first_release(self) -> None:
        """Directories without a floor still found a cluster, which goes on at their versions."""
        self.result(self.begin_backup())
        expected = self.put("key-1", "lost")
        self.clock_us = None
        self.move_to_restored()
        self.assertEqual(self.found_in(self.cluster, self.client), self.values)
        self.assertEqual(self.put("key-1", "new"), expected)

    def test_a_clock_that_is_behind(self) -> None:
        """A restore whose floor is not above the versions in the file is refused."""
        self.result(self.begin_backup())
        self.move_to_restored()
        self.file = self.top / "second"
        self.result(self.begin_backup())
        self.clock_us = 1_700_000_000_000_000
        refused = self.assertRaises(ConfigurationError, self.restored_disk, 1, self.file)
        self.assertIn("clock", str(refused))

    def test_the_identity(self) -> None:
        """An identity keeps its form and its floor. Others have no floor."""
        for floor in (1, FLOOR_MAX):
            identity = with_floor("a" * 32, floor)
            self.assertEqual((len(bytes.fromhex(identity)), floor_of([identity])), (16, floor))
        self.assertEqual(floor_of(["a" * 32, "", "x" * 24 + identity[24:]]), 0)
        for floor in (0, FLOOR_MAX + 1):
            self.assertRaises(ConfigurationError, with_floor, "a" * 32, floor)


class FounderTests(RestoreCase):
    """S6: founders with different data do not found a cluster."""

    def refusal(self, files: list[Path | None]) -> str:
        cluster = self.new_cluster(files)
        cluster.start()
        cluster.run(5.0)
        self.assertEqual([node.cluster.topology for node in cluster.nodes.values()], [None] * 3)
        client = cluster.client(1, timeout_seconds=1.0)
        error = self.assertRaises(Unavailable, cluster.network.result_of, client.get("key-1"))
        said = str(error)
        self.assertEqual(said.count("\n"), 0)
        for number, file in enumerate(files, start=1):
            groups = check_view(cluster.disks[number].synced).groups
            self.assertEqual(len(groups), 16 if file else 0)
        return said

    def test_one_restored_and_two_empty(self) -> None:
        """One restored and two empty nodes do not found a cluster, because most data would be
        lost."""
        self.result(self.begin_backup())
        said = self.refusal([self.file, None, None])
        self.assertEqual(said.count("it is empty, and this node was restored from backup"), 2)
        self.assertIn("restore the same file at every initial member", said)

    def test_two_restored_and_one_empty(self) -> None:
        """Two restored nodes and an empty one do not found a cluster either."""
        self.result(self.begin_backup())
        said = self.refusal([None, self.file, self.file])
        self.assertEqual(said.count("and this node is empty"), 2)

    def test_different_files(self) -> None:
        """Nodes with different backups do not found a cluster."""
        self.result(self.begin_backup())
        yesterdays, self.file = self.file, self.top / "second"
        self.write("key-1", "of today")
        self.result(self.begin_backup())
        said = self.refusal([yesterdays, self.file, self.file])
        self.assertEqual(said.count("and this node from"), 2)

    def test_another_number_of_partitions(self) -> None:
        """A restored node with another number of partitions does not start. The error says the
        right number."""
        self.result(self.begin_backup())
        cluster = self.new_cluster([self.file], partitions=64)
        refused = self.assertRaises(ConfigurationError, cluster.start_node, 1)
        self.assertIn("start every initial member with --partitions=16", str(refused))
        cluster.network.crash(ip_of(1))
        cluster.start_node(1, partitions=16)
        cluster.run(2.0)
        self.assertEqual(self.found_in(cluster, cluster.client()), self.values)


class DirectoryTests(BackupCase):
    """`restore` on real disks."""

    def setUp(self) -> None:
        super().setUp()
        for number in range(40):
            self.put(f"key-{number}", "x" * 1000)
        self.result(self.begin_backup())
        self.directory = self.top / "node-1.kvtwist"

    def restore(
        self, directory: Path | None = None, name: str = "node-1", engine: Any = RocksEngine
    ) -> None:
        with self.file.open("rb") as stream:
            restore(stream, directory or self.directory, name, "1" * 32, engine)

    def assert_nothing_is_made(self) -> None:
        self.assertEqual(os.listdir(self.top), ["backup"])

    def test_a_sound_directory(self) -> None:
        """`kvcli check` finds no error in a restored directory, and shows its backup."""
        for exists in (False, True):
            if exists:
                self.directory.mkdir()
            self.restore()
            report = check(self.directory)
            self.assertEqual((report.problems, len(report.groups)), ([], 4))
            self.assertEqual(sum(group.current.records for group in report.groups.values()), 40)
            with self.file.open("rb") as stream:
                digest = read_partitions(stream, None, None).digest
            directory = DataDirectory(self.directory, RocksEngine, "node-1", "2" * 32)
            directory.close()
            self.assertEqual(directory.record.restored, RestoredFrom(digest, 4))
            self.assertEqual(
                (directory.record.identity, directory.record.start_count), ("1" * 32, 2)
            )
            shutil.rmtree(self.directory)
        self.assert_nothing_is_made()

    def test_damaged_files(self) -> None:
        """Nothing is restored from a damaged file, wherever the damage is."""
        data = self.file.read_bytes()
        for place in range(20, len(data), len(data) // 25):
            damaged = bytearray(data)
            damaged[place] ^= 0x10
            for bad in (bytes(damaged), data[:place]):
                self.file.write_bytes(bad)
                self.assertRaises(StoreDamaged, self.restore)
                self.assert_nothing_is_made()

    def test_no_node_starts_before_the_end(self) -> None:
        """S4: wherever the restore is killed, a node refuses the directory or gets all data."""
        steps: list[str] = []
        rename = Path.rename

        def move(path: Path, target: Path) -> None:
            refused = self.assertRaises(ConfigurationError, RocksEngine, self.directory)
            self.assertIn("no node's data", str(refused))
            steps.append(path.name)
            rename(path, target)

        self.patch(Path, "rename", move)
        self.patch(restore_module, "sync_directory", lambda path: steps.append(f"sync {path.name}"))
        self.restore()
        synced = f"sync {self.directory.name}"
        self.assertEqual(steps[-4:], [synced, "lock", synced, f"sync {self.top.name}"])
        self.assertEqual(check(self.directory).problems, [])

    def test_a_volume(self) -> None:
        """A mount point cannot be replaced, and has ``lost+found``. A failure changes nothing."""
        (self.directory / "lost+found").mkdir(parents=True)
        self.directory.chmod(0o2770)
        inode, data = self.directory.stat().st_ino, self.file.read_bytes()
        self.file.write_bytes(data[:-1])
        self.assertRaises(StoreDamaged, self.restore)
        self.assertEqual(os.listdir(self.directory), ["lost+found"])
        self.file.write_bytes(data)
        self.restore()
        self.assertEqual(
            (self.directory.stat().st_ino, check(self.directory).problems), (inode, [])
        )

    def test_two_at_once(self) -> None:
        def engine(path: Path) -> RocksEngine:
            refused = self.assertRaises(ConfigurationError, self.restore)
            self.assertIn("another restore", str(refused))
            return RocksEngine(path)

        self.restore(engine=engine)
        self.assertEqual(check(self.directory).problems, [])

    def test_a_disk_that_fails(self) -> None:
        """If the disk fails, the incomplete directory is removed."""

        class Failing(RocksEngine):
            commits = 0

            def commit(self, batch: Batch, *, sync: bool) -> None:
                self.commits += 1
                if self.commits == 4:
                    raise StoreFailed("Input/output error")
                super().commit(batch, sync=sync)

        self.assertRaises(StoreFailed, self.restore, engine=Failing)
        self.assert_nothing_is_made()

    def test_existing_data_stays(self) -> None:
        """A restore never replaces existing data."""
        self.restore()
        refused = self.assertRaises(ConfigurationError, self.restore)
        self.assertIn("is not empty", str(refused))
        refused = self.assertRaises(ConfigurationError, self.restore, directory=self.file)
        self.assertIn("is not a directory", str(refused))
        self.assertEqual(check(self.directory).problems, [])

    def test_a_killed_restore(self) -> None:
        """Its remains keep a node out, but not the next restore."""
        part = self.directory / "restore.part"
        self.directory.mkdir(mode=0o700)
        DataDirectory(part, RocksEngine, "other", "2" * 32).close()
        self.assertRaises(ConfigurationError, RocksEngine, self.directory)
        self.restore()
        self.assertEqual((part.exists(), check(self.directory).problems), (False, []))

    def test_impossible_names(self) -> None:
        """A name that no node can have is refused before the restore."""
        refused = self.assertRaises(ConfigurationError, self.restore, name="a b")
        self.assertIn("--id", str(refused))
        self.assert_nothing_is_made()
