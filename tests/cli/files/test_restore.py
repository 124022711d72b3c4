"""``kvcli restore``: its output and its results."""

from __future__ import annotations

import json
import os
import time
from pathlib import Path

from kvtwist.cli.files import restore
from kvtwist.core.cluster.version_floor import floor_of
from kvtwist.errors import StoreFailed
from kvtwist.storage.directory import DataDirectory
from kvtwist.storage.offline.check import check
from kvtwist.storage.rocks import RocksEngine
from tests.cli.test_main import CommandLineTestCase
from tests.storage.test_backup import CONTENTS, verified, written
from tests.storage.test_rocks import Directories


class RestoreTests(Directories, CommandLineTestCase):
    """The command, on real disks."""

    def setUp(self) -> None:
        super().setUp()
        self.data = written(CONTENTS)
        self.file = self.top / "backup"
        self.file.write_bytes(self.data)
        self.directory = self.top / "node-1.kvtwist"

    def restore(self, *more: str) -> tuple[int, str, str]:
        return self.kvcli(
            "restore", str(self.file), "--id=node-1", f"--data-dir={self.directory}", *more
        )

    def assert_failed(self, code: int, says: str, *more: str) -> None:
        """Check for one line of error, also in JSON, and that nothing was created."""
        before = sorted(os.listdir(self.top))
        self.assertEqual(self.restore(*more)[:2], (code, ""))
        err = self.restore(*more)[2]
        self.assertEqual(err.count("\n"), 1)
        self.assertIn(says, err)
        self.assertIn(says, json.loads(self.restore("--json", *more)[1])["message"])
        self.assertEqual(sorted(os.listdir(self.top)), before)

    def test_what_to_do_next(self) -> None:
        """The output explains how to restore and start the other founders."""
        code, out, err = self.restore()
        self.assertEqual((code, err.count("\n")), (0, 1))
        self.assertIn("this backup has no revocations and settings", err)
        digest = verified(self.data)
        self.assertIn(
            f"node-1.kvtwist: 2 partitions of cluster cccccccc, from backup {digest}", out
        )
        self.assertIn(
            "for each other initial member, then start them all with --partitions=2\n", out
        )
        self.assertEqual(check(self.directory).problems, [])

    def test_standard_input(self) -> None:
        command = "restore", "-", "--id=node-1", f"--data-dir={self.directory}"
        code, _, err = self.kvcli(*command, stdin=self.data[:-1])
        self.assertEqual((code, self.directory.exists()), (1, False))
        self.assertIn("standard input: the backup is cut off", err)
        self.assertEqual(self.kvcli(*command, closed="stdin")[0], 2)
        code, out, _ = self.kvcli(*command, stdin=self.data)
        self.assertEqual((code, check(self.directory).problems), (0, []))
        self.assertIn(verified(self.data), out)

    def test_check(self) -> None:
        """``kvcli check`` accepts what ``restore`` accepts, and writes nothing."""
        digest, keys = verified(self.data), sum(map(len, CONTENTS))
        said = (
            f"is sound: {keys} keys of 2 partitions, from cluster cccccccc, 2023-11-14 22:13:20 UTC"
        )
        self.assertEqual(
            self.kvcli("check", str(self.file)), (0, f"{self.file} {said}, digest {digest}\n", "")
        )
        self.assertEqual(
            json.loads(self.kvcli("check", "-", "--json", stdin=self.data)[1])["digest"], digest
        )
        self.assertEqual(self.kvcli("check", str(self.file), f"--digest={'0' * 64}")[0], 1)
        for bad in (self.data[:-1], self.data + b"!", self.data[:200] + b"!" + self.data[201:]):
            code, out, _ = self.kvcli("check", "-", stdin=bad)
            self.assertEqual(code, 1)
            self.assertIn("standard input is damaged", out)
        for other in (b"", b"text", b"a longer text, which is no backup"):
            self.assertEqual(self.kvcli("check", "-", stdin=other)[:2], (2, ""))
        self.assertEqual(os.listdir(self.top), ["backup"])

    def test_another_digest(self) -> None:
        """A sound file with another digest than ``--digest`` is refused."""
        digest = verified(self.data)
        self.file.write_bytes(written([*CONTENTS[:1], {b"forged": b"1"}]))
        self.assert_failed(1, f"not {digest}: nothing was restored", f"--digest={digest}")
        self.file.write_bytes(self.data)
        self.assertEqual(self.restore(f"--digest={digest.upper()}")[0], 0)

    def test_what_is_no_digest(self) -> None:
        """A part of a digest, or an empty one, is refused."""
        for text in ("", verified(self.data)[:8], "x" * 64):
            self.assert_failed(2, "64 hexadecimal digits", f"--digest={text}")

    def test_json(self) -> None:
        """The JSON object has the same facts."""
        before_us = time.time_ns() // 1000
        said = json.loads(self.restore("--json")[1])
        self.assertTrue(before_us <= said.pop("versions_above") <= time.time_ns() // 1000)
        self.assertEqual(
            said,
            {
                "directory": str(self.directory),
                "id": "node-1",
                "partitions": 2,
                "revoked": None,
                "settings": None,
                "backup_of": "c" * 32,
                "created_ms": 1_700_000_000_000,
                "digest": verified(self.data),
            },
        )

    def test_versions_above(self) -> None:
        """``--versions-above`` raises the floor, as far as versions stay exact in JSON."""
        self.assert_failed(2, "versions cannot begin at", f"--versions-above={2**53}")
        self.assertEqual(self.restore(f"--versions-above={2**52}")[0], 0)
        directory = DataDirectory(self.directory, RocksEngine, "node-1", "")
        directory.close()
        self.assertEqual(directory.record.restored.versions_above, 2**52)
        self.assertLess(floor_of([directory.record.identity]), time.time_ns() // 1000)
        self.assertEqual(directory.record.restored.created_ms, 1_700_000_000_000)

    def test_keep_ttls(self):
        self.assertEqual(self.restore("--keep-ttls")[0], 0)
        directory = DataDirectory(self.directory, RocksEngine, "node-1", "")
        directory.close()
        self.assertEqual(directory.record.restored.created_ms, 0)

    def test_the_usual_directory(self) -> None:
        """By default, the directory is the one that the node uses by default."""
        here = Path.cwd()
        self.addCleanup(os.chdir, here)
        os.chdir(self.top)
        self.assertEqual(self.kvcli("restore", "backup", "--id=node-7")[0], 0)
        directory = DataDirectory(self.top / "node-7.kvtwist", RocksEngine, "node-7", "")
        directory.close()
        self.assertEqual(len(directory.record.identity), 32)

    def test_this_directory(self) -> None:
        """``--data-dir=.`` works in an empty directory."""
        self.directory.mkdir()
        self.addCleanup(os.chdir, Path.cwd())
        os.chdir(self.directory)
        self.assertEqual(self.kvcli("restore", str(self.file), "--id=n", "--data-dir=.")[0], 0)
        self.assertEqual(check(self.directory).problems, [])

    def test_identities(self) -> None:
        """S6: each restored directory has a new identity."""
        found = set()
        for number in (1, 2, 3):
            self.directory = self.top / f"{number}"
            self.restore()
            directory = DataDirectory(self.directory, RocksEngine, "node-1", "")
            directory.close()
            found.add(directory.record.identity)
        self.assertEqual(len(found), 3)

    def test_a_damaged_file(self) -> None:
        """A damaged file has another exit code than a missing file."""
        self.file.write_bytes(self.data[:-1])
        self.assert_failed(1, "the backup is cut off: nothing was restored")
        self.file.write_bytes(self.data[:-1] + b"!")
        self.assert_failed(1, "wrong checksum")

    def test_what_is_no_backup(self) -> None:
        """Any other file is refused."""
        self.file.write_bytes(b"#!/bin/sh\necho hello\n")
        self.assert_failed(2, "not a kvtwist backup")
        self.file.unlink()
        self.assert_failed(2, f"{self.file}: No such file or directory")
        self.file.mkdir()
        self.assert_failed(2, f"{self.file}: Is a directory")

    def test_a_directory_that_is_not_empty(self) -> None:
        """A restore never overwrites data."""
        self.restore()
        self.assert_failed(2, "is not empty")

    def test_a_directory_that_cannot_be_made(self) -> None:
        """A missing parent directory is an error."""
        self.directory = self.top / "absent" / "node-1"
        self.assert_failed(74, "No such file or directory")

    def test_a_disk_that_fails(self) -> None:
        """If the disk fails, the error is about the directory, not about the backup."""

        def fail(*_: object) -> None:
            raise StoreFailed("Input/output error")

        self.patch(restore, "restore", fail)
        self.assert_failed(74, "Input/output error")

    def test_a_node_without_a_name(self) -> None:
        """``--id`` is required."""
        self.assert_usage_error("restore", "backup", says="--id")
        self.assert_usage_error("restore", str(self.file), "--id=a b", says="--id")
