"""The output of ``kvcli backup``."""

from __future__ import annotations

import errno
import io
import json
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred

from kvtwist import __version__
from kvtwist.cli.files.backup import backup, failed
from kvtwist.cli.progress import ProgressLine
from kvtwist.cli.show import Printer
from kvtwist.errors import (
    ConfigurationError,
    KvtwistError,
    Overloaded,
    Refused,
    StoreDamaged,
    Unavailable,
)
from kvtwist.storage.backup import BackupReader
from tests.cli.files.test_check import Terminal
from tests.cli.test_show import Console
from tests.node.requests.test_backup_server import BackupCase


class OutputTests(BackupCase):
    """What people and scripts read."""

    size = 3

    def backup(self, as_json: bool = False, terminal: io.StringIO | None = None) -> Console:
        console = Console(self)
        work = backup(
            self.reactor,
            self.client,
            Printer(as_json),
            self.file,
            overwrite=False,
            created_ms=1234,
            progress=ProgressLine(terminal or io.StringIO()),
        )
        self.assertEqual(self.result(Deferred.fromCoroutine(work)), 0)
        return console

    def test_one_line(self) -> None:
        """The summary has the number of keys, so an empty backup is noticed at once."""
        for number in range(5):
            self.put(f"key-{number}", "v")
        console = self.backup()
        size = f"{self.file.stat().st_size:,}"
        said = rf"backup: 5 keys of 4 partitions, {size} bytes, digest [0-9a-f]{{64}}\n$"
        self.assertRegex(console.out, said)
        self.assertEqual(console.err, "")

    def test_json(self) -> None:
        """The JSON object has the whole digest."""
        self.put("k", "v")
        said: dict[str, Any] = json.loads(self.backup(as_json=True).out)
        with self.file.open("rb") as stream:
            reader = BackupReader(stream)
            for _, _, chunks in reader.partitions():
                list(chunks)
        self.assertEqual(
            said,
            {
                "file": str(self.file),
                "bytes": self.file.stat().st_size,
                "keys": 1,
                "partitions": 4,
                "cluster_id": self.cluster.nodes[1].cluster.founded().cluster_id,
                "digest": reader.digest,
            },
        )
        self.assertEqual(reader.header.cluster_id, said["cluster_id"])
        self.assertEqual((reader.header.created_ms, reader.header.software), (1234, __version__))
        self.assertEqual((reader.header.partitions, reader.header.replicas), (4, 3))

    def test_a_bar(self) -> None:
        """A terminal shows the progress, and nothing of it is left at the end."""
        self.put("k", "x" * 3_000_000)
        terminal = Terminal()
        self.backup(terminal=terminal)
        shown = terminal.getvalue().split("\r")
        shares = [int(line[32:37].strip("% ")) for line in shown if line.startswith("[")]
        self.assertEqual(shares, sorted(shares))
        self.assertEqual((shares[0], shares[-1]), (0, 100))
        self.assertGreater(len(set(shares)), 6)
        self.assertEqual(shown[-1], "")

    def test_a_file_that_is_there(self) -> None:
        """An existing file is an error before anything is read from the cluster."""
        self.file.write_bytes(b"old")
        self.assertRaises(ConfigurationError, self.result, self.begin_backup())
        self.assertEqual(self.file.read_bytes(), b"old")

    def test_exit_codes(self) -> None:
        """The exit code never says that an outcome is unknown, because a backup writes nothing to
        the cluster."""
        cases: list[tuple[KvtwistError | OSError, int]] = [
            (Unavailable("node-2 is away"), 3),
            (Overloaded("many"), 3),
            (StoreDamaged("the stream is damaged"), 3),
            (Refused("in memory"), 4),
            (ConfigurationError("it is there"), 2),
            (OSError(errno.ENOSPC, "No space left on device", str(Path("x"))), 74),
        ]
        for error, code in cases:
            console = Console(self)
            self.assertEqual(failed(Printer(as_json=False), error), code)
            self.assertEqual((console.out, console.err.count("\n")), ("", 1))
            console = Console(self)
            failed(Printer(as_json=True), error)
            self.assertEqual(json.loads(console.out)["error"], type(error).__name__)
