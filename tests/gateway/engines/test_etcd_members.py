"""A gateway logs once what it cannot check about etcd."""

from pathlib import Path

from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.gateway.engines.etcd.members import FILES_SECONDS, Members
from kvtwist.gateway.engines.etcd.settings import read_url
from tests.wire.test_renewal import ca


class UncheckedTests(SynchronousTestCase):
    def test_tls_files(self):
        def context():
            clock.advance(FILES_SECONDS + 1)
            return members._context()

        clock, path = Clock(), Path(self.mktemp())
        path.write_bytes(ca("root").pem)
        members = Members(clock, read_url(f"etcds://127.0.0.1?cacert={path}"))
        with capturedLogs() as events:
            earlier = context()
            path.write_text("junk")
            self.assertEqual([context(), context()], [earlier] * 2)
        (line,) = map(formatEvent, events)
        self.assertRegex(line, "no certificate.*stay in use")

    def test_clock(self):
        members = Members(Clock(), read_url("etcd://127.0.0.1"))
        with capturedLogs() as events:
            members._date = b"Thu, 01 Jan 1970 00:00:09 GMT"
            self.assertEqual((members.seconds(), len(events)), (9, 0))
            members._date = b""
            members.seconds()
            members.seconds()
        (line,) = map(formatEvent, events)
        self.assertIn("clock is unknown", line)
