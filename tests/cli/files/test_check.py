"""``kvcli check`` on directories that are sound, damaged, in use, or missing."""

from __future__ import annotations

import io
import json
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli.files import check
from kvtwist.cli.progress import LINE_COLUMNS, ProgressLine
from kvtwist.storage.checksums import encode_frame
from kvtwist.storage.directory import DataDirectory
from kvtwist.storage.engine import Batch
from kvtwist.storage.layout import RECORD, STORE, data_range
from kvtwist.storage.offline.check import PROBLEMS_MAX, WATCH_KEYS
from kvtwist.storage.rocks import RocksEngine
from tests.cli.test_main import CommandLineTestCase
from tests.storage.test_check import GROUPS, fill
from tests.storage.test_rocks import Directories


class CheckTests(Directories, CommandLineTestCase):
    """What people and scripts read about a directory."""

    def filled(self) -> Path:
        path = self.new_directory()
        directory = DataDirectory(path, RocksEngine, "node-1", "1" * 32)
        fill(directory.engine)
        directory.close()
        return path

    def put(self, path: Path, *pairs: tuple[bytes, bytes]) -> None:
        engine, batch = RocksEngine(path), Batch()
        for key, frame in pairs:
            batch.put(key, frame)
        engine.commit(batch, sync=True)
        engine.close()

    def damage(self, path: Path, count: int) -> None:
        engine = RocksEngine(path)
        pairs = [pair for group in GROUPS for pair in engine.scan(*data_range(RECORD, group, 1))]
        engine.close()
        self.put(path, *((key, frame[:-1] + b"!") for key, frame in pairs[:count]))

    def test_sound(self) -> None:
        """For a sound directory, the output shows how much was checked."""
        code, out, err = self.kvcli("check", str(self.filled()))
        self.assertEqual((code, err), (0, ""))
        for line in ("groups +2", "entries +122", "records +118", "sessions +2", "answers +118"):
            self.assertRegex(out, rf"(?m)^{line}$")
        self.assertTrue(out.endswith("store-1 is sound\n"), out)

    def test_problems(self) -> None:
        """S3: each problem is one line with its place, and the exit code is not 0."""
        path = self.filled()
        self.damage(path, 2)
        code, out, err = self.kvcli("check", str(path))
        self.assertEqual((code, err), (1, ""))
        lines = [line for line in out.splitlines() if "wrong checksum" in line]
        self.assertEqual(len(lines), 2)
        self.assertTrue(lines[0].startswith("group 1, record: "), lines)
        self.assertIn("is damaged: 2 problems\n", out)

    def test_more_problems_than_are_told(self) -> None:
        """Of thousands of problems, only the first are listed."""
        path = self.filled()
        self.damage(path, PROBLEMS_MAX + 5)
        code, out, _ = self.kvcli("check", str(path))
        self.assertEqual((code, out.count("wrong checksum")), (1, PROBLEMS_MAX))
        self.assertIn("\nand 5 more problems\n", out)

    def test_json(self) -> None:
        """The JSON object, for a sound and for a damaged directory."""
        path = self.filled()
        said = json.loads(self.kvcli("check", str(path), "--json")[1])
        self.assertEqual((said["sound"], said["complete"], said["problems"]), (True, True, []))
        self.assertEqual((said["checked"]["records"], said["checked"]["groups"]), (118, 2))
        self.damage(path, 1)
        code, out, err = self.kvcli("--json", "check", str(path))
        said = json.loads(out)
        self.assertEqual((code, err, said["sound"], said["problem_count"]), (1, "", False, 1))
        self.assertEqual((said["problems"][0]["kind"], said["problems"][0]["group"]), ("record", 1))

    def test_in_use(self) -> None:
        """The directory of a running node is refused, because the node changes it during the
        check."""
        path = self.filled()
        self.opened(path)
        code, out, err = self.kvcli("check", str(path))
        self.assertEqual((code, out), (3, ""))
        self.assertIn("in use by another process", err)

    def test_no_data_directory(self) -> None:
        """A wrong path is one line of error, and creates nothing."""
        there = self.top / "file"
        there.write_bytes(b"")
        empty = self.new_directory()
        empty.mkdir()
        cases = {self.top / "absent": "No such file", there: "is empty", empty: "has no database"}
        for path, says in cases.items():
            self.assert_usage_error("check", str(path), says=says)
        self.assertFalse((self.top / "absent").exists())
        self.assertEqual(list(empty.iterdir()), [])

    def test_no_permission(self) -> None:
        """Missing permissions are one line of error."""

        def refuse(_: Path) -> bool:
            raise PermissionError(13, "Permission denied", "store/CURRENT")

        self.patch(Path, "is_file", refuse)
        self.assert_usage_error("check", str(self.top), says="store/CURRENT: Permission denied")

    def test_another_format(self) -> None:
        """A directory of a later release is refused, and not called damaged."""
        path = self.filled()
        self.put(path, (STORE, encode_frame(STORE, b'{"format": 9}')))
        self.assert_usage_error("check", str(path), says="format 9")
        said = json.loads(self.kvcli("check", str(path), "--json")[1])
        self.assertEqual(said["error"], "ConfigurationError")


class Terminal(io.StringIO):
    """A terminal that records everything that was written to it."""

    def isatty(self) -> bool:
        return True


class ProgressTests(SynchronousTestCase):
    """The progress line."""

    def test_written_over(self) -> None:
        """A shorter text replaces a longer one completely, and nothing is left at the end."""
        terminal = Terminal()
        progress = ProgressLine(terminal)
        progress.show("long text")
        progress.show("short")
        progress.clear()
        self.assertEqual(terminal.getvalue(), "\rlong text\rshort    \r     \r")

    def test_nothing_elsewhere(self) -> None:
        """A file gets no progress line."""
        stream = io.StringIO()
        ProgressLine(stream).show("text")
        self.assertEqual(stream.getvalue(), "")

    def test_a_bar(self) -> None:
        """The bar is full when everything is done, also if there was nothing to do. It fits into
        the line."""
        for done, total, begins in (
            (0, 10, "[....."), (5, 10, "[###############....."), (10, 10, f"[{'#' * 30}] 100%"),
            (0, 0, f"[{'#' * 30}] 100%"), (11, 10, f"[{'#' * 30}] 100%"),
        ):  # fmt: skip
            terminal = Terminal()
            ProgressLine(terminal).show_share(done, total, "x" * 200)
            self.assertTrue(terminal.getvalue()[1:].startswith(begins), terminal.getvalue())
            self.assertEqual(len(terminal.getvalue()), 1 + LINE_COLUMNS)


class CheckProgressTests(Directories, CommandLineTestCase):
    def test_a_terminal_sees_how_far_it_is(self) -> None:
        """The check of a large store shows its progress."""
        path = self.new_directory()
        directory = DataDirectory(path, RocksEngine, "node-1", "1" * 32)
        batch = Batch()
        for number in range(WATCH_KEYS):
            batch.put(b"?%08d" % number, b"")
        directory.engine.commit(batch, sync=True)
        directory.close()
        terminal = Terminal()
        self.patch(check, "ProgressLine", lambda _: ProgressLine(terminal))
        self.kvcli("check", str(path))
        self.assertIn("\r4,096 keys, ", terminal.getvalue())
