"""The etcd engine's watch, with answers of any size and speed. In virtual time."""

import json
from unittest import mock

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.state.changes import DELETED, PUT
from kvtwist.errors import EngineUnavailable
from kvtwist.gateway.engines import DATA, Forgotten
from kvtwist.gateway.engines.etcd import watch_page
from kvtwist.gateway.engines.etcd.changes import ENCODING_SECONDS, LARGE_CHANGES
from kvtwist.gateway.engines.etcd.connection import HttpConnection
from kvtwist.gateway.engines.etcd.engine import Etcd
from kvtwist.gateway.engines.etcd.epochs import Timeline
from kvtwist.gateway.engines.etcd.messages import text

HEAD = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"


def chunk(answer, separators=(",", ":")):
    line = json.dumps(answer, separators=separators).encode()
    return b"%x\r\n%b\r\n1\r\n\n\r\n" % (len(line), line)


def events(*found, **options):
    return chunk({"result": {"header": {"revision": "9"}, "events": found}}, **options)


def deletions(revision, count):
    kvs = ({"key": text(DATA + b"%d" % n), "mod_revision": f"{revision}"} for n in range(count))
    return [{"type": "DELETE", "kv": each} for each in kvs]


def put(revision, value=b"}},]"):
    return {"kv": {"key": text(DATA + b"k"), "mod_revision": f"{revision}", "value": text(value)}}


class ChangesTests(SynchronousTestCase):
    def setUp(self):
        self.clock, self.connections, self.pulse = Clock(), [], 9
        self.etcd = Etcd(self.clock, "etcd://127.0.0.1:1")
        self.etcd._epochs.read = mock.AsyncMock(return_value=([], Timeline(), 9))
        self.etcd._members._connect = self.connect
        self.etcd._members.ask_member = self.ask_member

    async def connect(self, member):
        self.connections.append(HttpConnection(None, "etcd"))
        self.connections[-1].makeConnection(mock.Mock())
        return self.connections[-1]

    async def ask_member(self, member, path, body):
        if self.pulse is None:
            raise EngineUnavailable("frozen")
        return {"kvs": [{"mod_revision": f"{self.pulse}"}]}

    def watch(self, first):
        reading = Deferred.fromCoroutine(self.etcd.changes(first))
        self.send(HEAD + chunk({"result": {"header": {}, "created": True}}))
        return reading

    def send(self, data, piece_bytes=1 << 16, pause_seconds=0):
        for at in range(0, len(data), piece_bytes):
            self.connections[-1].dataReceived(data[at : at + piece_bytes])
            self.clock.advance(pause_seconds)

    def wait(self, seconds):
        self.clock.pump([0.5] * int(2 * seconds))

    def assert_given_up(self, reading, last):
        """Nobody tries it again, and later revisions are read."""
        self.failureResultOf(reading, Forgotten)
        self.failureResultOf(self.etcd.changes(last), Forgotten)
        self.assertEqual(len(self.connections), 1)
        reading = self.watch(last + 1)
        self.send(events(put(last + 1), put(9)))
        self.assertEqual(len(self.successResultOf(reading).revisions), 2)

    def test_pieces(self):
        """Answers may be cut anywhere, and later releases put spaces into them."""
        changes = [(DELETED, DATA + b"0", b""), (DELETED, DATA + b"1", b"")]
        expected = [(1, changes), (2, [(PUT, DATA + b"k", b"}},]")]), (3, changes)]
        for separators in ((",", ":"), (", ", ": ")):
            data = events(*deletions(1, 2), separators=separators)
            data += events(put(2), *deletions(3, 2), separators=separators)
            for piece_bytes in (*range(1, 12), 100, 1000):
                reading = self.watch(1)
                self.send(data, piece_bytes)
                self.assertEqual(self.successResultOf(reading), (expected, True))
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_little_work_at_once(self):
        """An answer is parsed while it arrives, however long that takes in all."""
        self.pulse, reading = None, self.watch(1)
        with mock.patch("json.loads", wraps=json.loads) as loads:
            self.send(events(put(1), *deletions(2, 2000))[:-8], 4096, pause_seconds=1)
        self.assertEqual(len(self.successResultOf(reading).revisions[1][1]), 2000)
        self.assertLess(max(len(call.args[0]) for call in loads.call_args_list), 4300)

    def test_silent_while_encoding(self):
        reading = self.watch(1)
        self.wait(ENCODING_SECONDS - 1)
        self.send(events(put(1), put(2)))
        self.assertEqual(len(self.successResultOf(reading).revisions), 2)

    def test_silent_for_too_long(self):
        reading = self.watch(1)
        self.send(events(put(1)))
        self.wait(ENCODING_SECONDS + 2)
        self.assert_given_up(reading, 1)

    def test_frozen(self):
        """That says nothing about the changes."""
        self.pulse, reading = None, self.watch(1)
        self.wait(3)
        self.failureResultOf(reading, EngineUnavailable)

    def test_dead_connection(self):
        """It brings nothing, although the member works."""
        reading = Deferred.fromCoroutine(self.etcd.changes(1))
        self.wait(3)
        self.failureResultOf(reading, EngineUnavailable)

    def test_a_failure_after_a_large_revision(self):
        reading = self.watch(1)
        self.send(events(put(1), *deletions(2, LARGE_CHANGES + 1)))
        self.successResultOf(reading)
        self.pulse, reading = None, self.watch(2)
        self.wait(3)
        self.failureResultOf(reading, EngineUnavailable)

    def test_far_behind(self):
        """It asks for fragments, unless etcd takes long to cut them."""

        def has_fragments():
            return b"fragment" in self.connections[-1].transport.write.call_args.args[0]

        self.etcd._epochs.read = mock.AsyncMock(return_value=([], Timeline(), 900))
        reading, (first, second) = self.watch(1), deletions(2, 2)
        self.send(chunk({"result": {"fragment": True, "events": [put(1), first]}}))
        self.assertNoResult(reading)
        self.send(events(second))
        self.assertEqual(len(self.successResultOf(reading).revisions[1][1]), 2)
        reading = self.watch(1)
        self.assertTrue(has_fragments())
        self.wait(3)
        self.assertFalse(has_fragments())
        self.send(HEAD + events(put(1), put(2)))
        self.assertEqual(len(self.successResultOf(reading).revisions), 2)

    def test_no_heartbeats(self):
        self.pulse, reading = 1, self.watch(1)
        self.send(events(put(1)))
        self.wait(3)
        self.assertTrue(self.successResultOf(reading).is_complete)

    def test_too_many_changes(self):
        self.patch(watch_page, "REVISION_BYTES_MAX", 20_000)
        reading = self.watch(1)
        self.send(events(put(1), *deletions(3, 1000))[:12_000], 1000)
        self.assert_given_up(reading, 3)

    def test_too_long_for_grpc(self):
        reading = self.watch(1)
        message = "grpc: received message larger than max (7696103 vs. 4194304)"
        self.send(chunk({"error": {"grpc_code": 8, "message": message}}))
        self.assert_given_up(reading, 1)

    def test_large_revision_is_read_once(self):
        reading = self.watch(1)
        self.send(events(put(1), *deletions(2, LARGE_CHANGES + 1)))
        large = self.successResultOf(reading).revisions[-1]
        reading = self.watch(2)
        (request,) = self.connections[-1].transport.write.call_args.args
        self.assertIn(b'"start_revision":"3"', request)
        self.assertNotIn(b"fragment", request)
        self.send(events(put(3)))
        revisions = self.successResultOf(reading).revisions
        self.assertEqual(revisions, [large, (3, [(PUT, DATA + b"k", b"}},]")])])
