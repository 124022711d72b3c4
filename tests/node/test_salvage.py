"""A cluster loses a majority of its disks. The others make a new cluster."""

from __future__ import annotations

import json
import os
from collections.abc import Collection
from dataclasses import replace
from errno import ENOSPC
from pathlib import Path
from random import Random

from kvtwist.client import Delete
from kvtwist.core.cluster.groups import group_of
from kvtwist.core.ring import partition_of
from kvtwist.errors import Unavailable
from kvtwist.storage.engine import Batch
from kvtwist.storage.layout import HARD, RECORD, data_range, group_key
from kvtwist.storage.new_file import new_file
from kvtwist.storage.offline.salvage import Disk, Salvage, Salvaged, read_disk, salvage
from kvtwist.storage.rocks import RocksEngine
from kvtwist.storage.watermarks import Watermarks
from tests.cli.test_main import CommandLineTestCase
from tests.node.test_restore import RestoreCase


class SalvageCase(RestoreCase):
    size = 3
    partitions = 4

    def setUp(self) -> None:
        super().setUp()
        self.warnings: list[str] = []

    def write_without(self, number: int, name: str) -> None:
        """Write a new value of each key while a node is down."""
        self.cluster.crash(number)
        self.cluster.run(2.0)
        for key in list(self.values):
            self.write(key, f"{name} of {key}.")

    def stop(self) -> None:
        for number in list(self.cluster.nodes):
            self.cluster.crash(number)

    def disk(self, number: int) -> Disk:
        """What is left of a node's disk."""
        disk = self.cluster.disks[number]
        return read_disk(Path(f"disk-{number}"), disk.synced, disk.marks)

    def salvage(self, *disks: Disk, without_missing: bool = False) -> Salvaged:
        """Write the backup file from these disks."""
        work = Salvage(disks, self.warnings.append, lambda _, __: None)
        with new_file(self.file, overwrite=True) as stream:
            return work.write(stream, 0, without_missing)

    def restored(self, keys: Collection[str]) -> dict[str, bytes | None]:
        """The values of *keys* in a new cluster that is made from the file."""
        cluster = self.new_cluster([self.file] * 3, self.partitions)
        cluster.found()
        found = cluster.network.result_of(cluster.client().get_many(keys))
        return {key: record and record.value for key, record in found.items()}

    @property
    def written(self) -> dict[str, bytes]:
        return {key: record.value for key, record in self.values.items()}


class SalvageTests(SalvageCase):
    def test_a_majority_is_left(self) -> None:
        """If a majority is left, nothing is missing, also if one of its disks is behind."""
        self.write_without(3, "new")
        self.stop()
        found = self.salvage(self.disk(3), self.disk(1))
        self.assertEqual(
            {(each.disk and each.disk.name, each.is_complete) for each in found.sources},
            {("node-1", True)},
        )
        self.assertEqual((found.keys, self.warnings), (40, []))
        self.assertEqual(self.restored(self.values), self.written)

    def test_a_rolled_back_directory(self) -> None:
        """A directory that was rolled back does not count for a majority."""
        copy = self.cluster.disks[2].copy()
        self.write_without(3, "new")
        self.cluster.run(0.1)
        self.stop()
        self.cluster.disks[2] = copy
        found = self.salvage(self.disk(2), self.disk(1))
        self.assertEqual({each.is_complete for each in found.sources}, {False})
        self.assertEqual((self.restored(self.values), self.warnings), (self.written, []))
        self.salvage(self.disk(2)._replace(is_rolled_back=True))
        self.assertIn("disk-2 was rolled back", self.warnings[0])

    def test_one_disk_is_left(self) -> None:
        """It has what it had. Whether that is everything cannot be known."""
        before = self.written
        self.write_without(3, "new")
        self.stop()
        for number, wanted in ((2, self.written), (3, before)):
            found = self.salvage(self.disk(number))
            self.assertEqual([each.is_complete for each in found.sources], [False] * 4)
            self.assertEqual(self.restored(self.values), wanted)

    def test_damage(self) -> None:
        """S3: damage in the middle of a partition is reported, and the next best replica is used.
        Then a write may be missing, unless a majority is still left."""
        self.cluster.run(1.0)  # the records are saved, and the next write syncs them
        self.write(next(iter(self.values)), "last")
        self.stop()
        for number, is_complete in ((1, True), (2, False)):
            self.damage(number)
            found = self.salvage(*map(self.disk, (1, 2, 3)))
            seen = [each.is_complete for each in found.sources]
            self.assertEqual(seen, [True, True, is_complete, True])
            self.assertIn(f"partition 2 on disk-{number} is damaged", self.warnings[-1])
            self.assertEqual(self.restored(self.values), self.written)
        self.file.unlink()
        self.damage(3)
        error = self.assertRaises(Unavailable, self.salvage, *map(self.disk, (1, 2, 3)))
        self.assertIn("can be used: 2. Add", str(error))
        self.assertFalse(self.file.exists())

    def damage(self, number: int) -> None:
        """Change the last record of partition 2 on this disk. Node-2 loses it."""
        disk, batch = self.cluster.disks[number], Batch()
        *_, (key, frame) = disk.synced.scan(*data_range(RECORD, group_of(2), 1))
        if number == 2:
            batch.delete(key)
        else:
            batch.put(key, frame[:-1] + b"!")
        disk.synced.commit(batch, sync=True)

    def without_partition_2(self, number: int) -> Disk:
        """A disk with a later map, in which all replicas of partition 2 have ended."""
        disk = self.disk(number)
        row = replace(disk.topology.groups[group_of(2)], replicas=())
        later = replace(disk.topology.with_groups(row), epoch=disk.topology.epoch + 1)
        return disk._replace(topology=later)

    def test_only_a_replaced_copy_is_left(self) -> None:
        """A replica that has ended is used if there is no other, with a warning."""
        self.stop()
        found = self.salvage(self.disk(1), self.without_partition_2(2))
        self.assertEqual([each.is_complete for each in found.sources], [True, True, False, True])
        (warning,) = self.warnings
        self.assertIn("partition 2 can be very old", warning)
        self.assertEqual(self.restored(self.values), self.written)

    def test_a_partition_is_missing(self) -> None:
        """Without any replica of a partition there is no backup, unless the user asks for one. Then
        the partition is empty, and works."""
        self.stop()
        disks = self.without_partition_2(1), self.without_partition_2(2)
        error = self.assertRaises(Unavailable, self.salvage, *disks)
        self.assertIn("can be used: 2. Add", str(error))
        self.assertFalse(self.file.exists())
        found = self.salvage(*disks, without_missing=True)
        self.assertEqual([each.disk is None for each in found.sources], [False, False, True, False])
        wanted = {
            key: None if partition_of(key.encode(), 4) == 2 else value
            for key, value in self.written.items()
        }
        self.assertIn(None, wanted.values())
        # A new replica begins at 0. It never gets the data of a partition that begins there, too.
        self.assertEqual(self.read_back()[2].applied_index, 1)
        self.assertEqual(self.restored(self.values), wanted)

    def test_an_old_copy(self) -> None:
        """S7: a disk that has lost votes is used, but does not count for a majority."""
        self.stop()
        batch = Batch()
        for partition in range(4):
            batch.delete(group_key(HARD, group_of(partition)))
        self.cluster.disks[1].synced.commit(batch, sync=True)
        found = self.salvage(self.disk(1), self.disk(2))
        self.assertEqual([each.is_complete for each in found.sources], [False] * 4)


class AnyMajorityTests(SalvageCase):
    size = 5
    partitions = 8

    def test_no_acknowledged_write_is_missing(self) -> None:
        """Nodes crash and return while clients write, and then three of five disks are lost. The
        new cluster has the last write to each key, if any disk that is left has it."""
        random, kept, lost = Random(1), 0, 0
        for step in range(12):
            self.write_without(random.randint(1, 5), f"step {step}")
            for number in {1, 2, 3, 4, 5} - {*self.cluster.nodes}:
                self.cluster.start_node(number)
            self.cluster.run(random.choice((0.0, 0.1, 2.0)))
        self.write_without(random.randint(1, 5), "last")
        self.stop()
        for left in ((1, 2), (3, 4), (5, 1), (2, 3), (4, 5)):
            frames = [
                frame
                for at in left
                for _, frame in self.cluster.disks[at].synced.scan(b"", b"\xff")
            ]
            self.salvage(*map(self.disk, left), without_missing=True)
            restored = self.restored(self.values)
            for key, value in self.written.items():
                if any(value in frame for frame in frames):
                    self.assertEqual(restored[key], value, (left, key))
                    kept += 1
                else:
                    self.assertNotEqual(restored[key], value)
                    lost += 1
        self.assertGreater(kept, 100)
        self.assertGreater(lost, 0)


class DirectoryTests(SalvageCase, CommandLineTestCase):
    """``kvcli salvage`` on real directories."""

    def setUp(self) -> None:
        super().setUp()
        self.stop()
        for number in (1, 2, 3):
            self.make_directory(number, self.top / f"node-{number}")

    def make_directory(self, number: int, path: Path) -> None:
        """Copy a simulated disk to a real one."""
        disk, batch = self.cluster.disks[number], Batch()
        for key, frame in disk.synced.scan(b"", b"\xff"):
            batch.put(key, frame)
        engine = RocksEngine(path)
        engine.commit(batch, sync=True)
        engine.close()
        marks = Watermarks(path / "marks")
        marks.raise_to(disk.marks)
        marks.close()

    def run_salvage(self, *names: str) -> tuple[int, str, str]:
        directories = [name if name.startswith("-") else str(self.top / name) for name in names]
        return self.kvcli("salvage", str(self.file), *directories)

    def assert_failed(self, code: int, says: str, *names: str) -> None:
        """One line says why there is no file."""
        seen, out, err = self.run_salvage(*names)
        self.assertEqual((seen, out, err.count("\n")), (code, "", 1), err)
        self.assertIn(says, err)
        self.assertEqual([each for each in os.listdir(self.top) if each.startswith("backup")], [])

    def content(self) -> dict[str, bytes]:
        """All files in the directories, without RocksDB's log for people."""
        return {
            str(path): path.read_bytes()
            for path in self.top.glob("node-*/*")
            if path.is_file() and not path.name.startswith("LOG")
        }

    def test_there_and_back(self) -> None:
        """The output names a directory for each partition, and nothing in it has changed."""
        before = self.content()
        code, out, err = self.run_salvage("node-2")
        self.assertEqual((code, err), (0, ""))
        for partition in range(4):
            where = f"node-2 +{self.top}/node-2"
            self.assertRegex(out, rf"(?m)^ *{partition} +{where} +the last ones may be missing$")
        self.assertRegex(out, r"(?m)backup: 40 keys of 4 partitions, [\d,]+ bytes, digest \w+$")
        self.assertEqual(self.content(), before)
        self.assertEqual(self.restored(self.values), self.written)

    def test_cold_keys_that_were_being_overwritten(self) -> None:
        """The last entries of the logs change records that are only in table files."""
        for number in (1, 2, 3):
            self.cluster.start_node(number)
        for key in list(self.values):
            self.write(key, key * 2000)  # each gets a block of its own, which no other read caches
        self.cluster.run(5.0)
        for key in list(self.values):
            self.write(key, f"new value of {key}")
        self.result(self.client.transaction(*(Delete(key) for key in ("key-0", "key-1"))))
        del self.values["key-0"], self.values["key-1"]
        self.stop()
        for number in (1, 2, 3):
            self.make_directory(number, self.top / f"cold-{number}")
        code, out, err = self.run_salvage("cold-1", "cold-2", "cold-3")
        self.assertEqual((code, err), (0, ""))
        self.assertIn("38 keys", out)
        self.assertEqual(self.restored(self.values), self.written)

    def test_the_date_is_that_of_the_last_write(self):
        for number in (1, 2, 3):
            self.cluster.start_node(number)
        self.result(self.client.put("code", "", ttl_seconds=1000))
        self.cluster.run(2.0)
        self.stop()
        for number, seconds in ((1, 1_600_000_000), (2, 1_600_000_600)):
            self.make_directory(number, self.top / f"old-{number}")
            for file in (self.top / f"old-{number}").iterdir():
                os.utime(file, (seconds, seconds))
        for _ in range(2):  # opening a directory is no write
            said = json.loads(self.run_salvage("old-1", "old-2", "--json", "--force")[1])
            self.assertEqual(said["created_ms"], 1_600_000_600_000)
        number = partition_of(b"code", self.partitions)
        self.assertEqual(said["partitions"][number]["node"], "node-1")
        state = self.read_back()[number]
        self.assertApproximates(state.find(b"code")[2] - state.log_time_ms, 340_000, 5000)

    def test_json(self) -> None:
        """The JSON object has the same facts."""
        code, out, _ = self.run_salvage("node-1", "node-2", "--json")
        said = json.loads(out)
        self.assertEqual((code, said["keys"], len(said["partitions"])), (0, 40, 4))
        first = said["partitions"][0]
        self.assertEqual((first["partition"], first["complete"]), (0, True))
        self.assertEqual(first["directory"], str(self.top / first["node"]))

    def test_directories_that_cannot_be_used(self) -> None:
        """Each is refused in one line."""
        (self.top / "empty").mkdir()
        self.assert_failed(2, "has no database in it", "node-1", "empty")
        self.assert_failed(2, "has no database in it", "absent")
        RocksEngine(self.top / "new").close()
        self.assert_failed(2, "belongs to no cluster", "node-1", "new")
        running = RocksEngine(self.top / "node-2")
        self.assert_failed(2, "in use by another process", "node-1", "node-2")
        running.close()
        self.cluster = self.new_cluster([None] * 3, self.partitions, replicas=2)
        self.cluster.found()
        self.stop()
        self.make_directory(1, self.top / "other")
        self.assert_failed(2, "belong to different clusters", "node-1", "other")

    def test_the_file(self) -> None:
        """An existing file is only overwritten with ``--force``, and no file is written into a data
        directory."""
        self.file.write_bytes(b"old")
        code, _, err = self.run_salvage("node-1")
        self.assertEqual((code, self.file.read_bytes()), (2, b"old"))
        self.assertIn("--force", err)
        self.assertEqual(self.run_salvage("node-1", "--force")[0], 0)
        self.file = self.top / "node-1" / "backup"
        code, _, err = self.run_salvage("node-1")
        self.assertEqual((code, self.file.exists()), (2, False))
        self.assertIn("write it to another place", err)

    def test_interrupted(self) -> None:
        """No part of a file is left when the disk is full, or after Ctrl-C."""

        def fail(_: int) -> None:
            raise OSError(ENOSPC, os.strerror(ENOSPC))

        def interrupt(_: int, __: int) -> None:
            raise KeyboardInterrupt

        with self.assertRaises(KeyboardInterrupt):
            salvage(
                self.file,
                [self.top / "node-1"],
                overwrite=False,
                without_missing=False,
                warn=self.warnings.append,
                watch=interrupt,
            )
        self.patch(os, "fsync", fail)
        self.assert_failed(74, "No space left on device", "node-1")
