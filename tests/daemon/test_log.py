"""The forms of a node's log, for programs."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any, cast
from unittest import mock

from twisted.logger import ILogObserver, Logger, LogLevel
from twisted.python import log as old_log
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.daemon.log import LogWriter, default_form, journal_lines, json_line
from kvtwist.daemon.log_queue import LogQueue


class LogTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.events: list[dict[str, Any]] = []
        self.log = Logger(namespace="kvtwist.node", observer=cast(ILogObserver, self.events.append))

    def test_json(self) -> None:
        """Each event is one object on one line, with its own fields."""
        self.log.warn("{name} is\\nsilent", name="node-2", details=("one", 2), why=KeyError("k"))
        line = json_line(self.events[0])
        self.assertEqual(line.count("\n"), 1)
        found = json.loads(line)
        self.assertRegex(found.pop("time"), r"^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}\+00:00$")
        self.assertEqual(
            found,
            {
                "level": "warn",
                "text": "node-2 is\\nsilent",
                "name": "node-2",
                "details": ["one", 2],
                "why": "'k'",
            },
        )

    def test_journal(self) -> None:
        """Each line has the level of the event, also those of a traceback."""
        self.log.warn("node-2 is silent")
        self.assertEqual(journal_lines(self.events[0]), "<4>node-2 is silent\n")
        self.log.failure("a bug", Failure(ValueError("wrong")))
        lines = journal_lines(self.events[1]).splitlines()
        self.assertEqual(
            (lines[0], lines[-1]), ("<2>a bug", "<2>Failure: builtins.ValueError: wrong")
        )
        self.assertTrue(all(line.startswith("<2>") for line in lines))

    def test_to_a_file(self) -> None:
        """With ``--logfile``, the file gets the lines. Old events of Twisted work, too."""
        path = self.mktemp()
        write = LogWriter("json", path)
        old_log.addObserver(write)
        self.addCleanup(old_log.removeObserver, write)
        old_log.msg("an old event")
        self.log.emit(LogLevel.info, "a new event")
        write(self.events[0])
        with open(path, encoding="utf-8") as file:
            texts = [json.loads(line)["text"] for line in file]
        self.assertEqual(texts, ["an old event", "a new event"])

    def test_rotation_leaves_the_umask(self) -> None:
        """Another thread may create a data file meanwhile. The log keeps its mode."""
        path = Path(self.mktemp())
        path.touch()
        path.chmod(0o640)
        write = LogWriter("text", str(path))
        with mock.patch.object(os, "umask", side_effect=AssertionError):
            write.rotate()
        self.assertTrue(Path(f"{path}.1").exists())
        self.assertEqual(path.stat().st_mode & 0o777, 0o640)

    def test_rotation_keeps_twenty_files(self) -> None:
        """The newest, and those that it has not made."""
        (directory := Path(self.mktemp())).mkdir()
        old = {f"log.{number}": f"{number}" for number in range(1, 31)}
        others = {"log.20270101": "an archive", "log.30.gz": "another"}
        for name, text in {"log": "0", **old, **others}.items():
            (directory / name).write_text(text)
        LogWriter("text", str(directory / "log")).rotate()
        kept = {f"log.{number + 1}": f"{number}" for number in range(20)}
        found = {path.name: path.read_text() for path in directory.iterdir()}
        self.assertEqual(found, {"log": "", **kept, **others})

    def test_failed_writes_are_counted(self) -> None:
        path = Path(self.mktemp())
        write, before = LogWriter("text", str(path)), LogQueue.dropped_total
        self.log.info("a line")
        with mock.patch.object(write, "_write", side_effect=OSError):
            for _ in range(100):
                write(self.events[0])
        for _ in range(2):
            write(self.events[0])
        self.assertEqual(LogQueue.dropped_total - before, 100)
        self.assertIn(" 100 lines of the log were dropped", path.read_text())

    def test_default(self) -> None:
        """``journal`` only if the standard output is what systemd has connected."""
        output = os.fstat(1)
        stream = f"{output.st_dev}:{output.st_ino}"
        self.assertEqual(default_form({"JOURNAL_STREAM": stream}), "journal")
        for environment in ({}, {"JOURNAL_STREAM": "8:1"}):
            self.assertEqual(default_form(environment), "text")
