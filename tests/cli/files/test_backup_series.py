"""``kvcli backup --keep`` and ``--every``."""

import io

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from kvtwist.cli.files import backup as module
from kvtwist.cli.files.backup_series import Series
from kvtwist.cli.progress import ProgressLine
from kvtwist.cli.show import Printer
from kvtwist.errors import ConfigurationError, StoreDamaged, Unavailable
from kvtwist.storage.new_file import new_file
from tests.cli.test_show import Console
from tests.node.requests.test_backup_server import BackupCase

DAY = 86_400


class SeriesTests(BackupCase):
    def setUp(self):
        super().setUp()
        self.directory, self.console = self.top / "backups", Console(self)
        self.series = Series(self.directory, 2)
        self.put("k", "v")

    def add(self, day):
        quiet = ProgressLine(io.StringIO())
        arguments = self.directory, False, day * DAY * 1000, quiet, None, self.series
        work = module.backup(self.reactor, self.client, Printer(False), *arguments)
        return self.result(Deferred.fromCoroutine(work))

    def days(self):
        return sorted(path.name[6:8] for path in self.directory.iterdir())

    def test_retention(self):
        """Of this cluster's files only. Those of the future stay, and take no place."""
        self.add(1)
        for name in ("19700101T000000Z-00000000.backup", "manual99.backup"):
            (self.directory / name).touch()
        for day in (2, 3, 4):
            self.add(day)
        self.assertEqual(self.days(), ["01", "04", "05", "99"])
        self.assertEqual(self.console.out.count(": removed"), 2)
        self.add(1)
        self.assertEqual(self.days(), ["01", "02", "04", "05", "99"])

    def test_a_failure_removes_nothing(self):
        self.add(1)
        self.add(2)
        into_file = module._into_file

        async def damaged(stream, make_copy):
            copy = await into_file(stream, make_copy)
            stream.seek(-60, io.SEEK_END)
            stream.write(b"rot")
            return copy

        self.patch(module, "_into_file", damaged)
        self.assertRaises(StoreDamaged, self.add, 3)
        self.cluster.network.crash(self.cluster.nodes[1].cluster.me.address.host)
        self.assertRaises(Unavailable, self.add, 4)
        self.assertEqual(self.days(), ["02", "03"])

    def test_parts(self):
        """That of a killed backup goes. One that is being written stops this backup."""
        self.add(1)
        (self.directory / "19700109T000000Z-00000000.backup.part").touch()
        self.add(2)
        self.assertEqual(self.days(), ["02", "03"])
        with new_file(self.directory / "19700109T000000Z-00000000.backup", overwrite=False):
            self.assertRaises(ConfigurationError, self.add, 3)

    def test_schedule(self):
        """It follows the latest file across a restart, and repeats a failure soon."""
        self.add(1)
        clock, tries = Clock(), []
        clock.advance(DAY + 600)

        async def once():
            tries.append(clock.seconds() - 2 * DAY)
            if len(tries) < 3:
                return 3
            self.series.new_path("0" * 8, int(clock.seconds()) * 1000).touch()
            return 0

        self.patch(module, "end_at_signals", lambda: None)
        repeating = module.repeat(clock, once, self.series, DAY, Printer(False), clock.seconds)
        Deferred.fromCoroutine(repeating)
        clock.pump([60] * 20 + [DAY - 1800 - 60] + [60] * 20 + [DAY - 1200] + [60] * 20)
        self.assertEqual(tries, [0, 60, 120, DAY + 120])
        self.assertEqual(self.console.err.count("the backup has failed"), 2)
