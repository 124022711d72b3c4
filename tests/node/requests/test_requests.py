"""Requests to a node with a disk, sent as raw bytes."""

from __future__ import annotations

from typing import Any
from unittest import mock

from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.rights import ANY_CALLER
from kvtwist.core.state.answers import Answer, SessionOpened
from kvtwist.core.state.commands import OpenSession
from kvtwist.core.state.records import RecordTuple
from kvtwist.errors import DiskFull, KvtwistError
from kvtwist.node.replication.driving.applier import COMMANDS_PER_FETCH
from kvtwist.node.replication.raft_partitions import RaftPartitions
from kvtwist.node.replication.serving.partition import Partition
from kvtwist.node.replication.serving.reads import READS_PER_FETCH
from kvtwist.storage.layout import ENTRY
from kvtwist.wire.amp.boxes import ANSWER, ERROR_CODE, VALUE_BYTES_MAX, Box
from kvtwist.wire.request_id import pack_request_id
from tests.durable import DurableCluster
from tests.inside import partitions_of, router_of
from tests.wire.connection.test_fast_requests import get, put
from tests.wire.loopback import Loopback, RawPeer
from tests.wire.properties import examples

PARTITIONS = 2

Request = tuple[bytes, bytes | None]
"""Key, and the value of a put."""

keys = st.sampled_from([b"", b"a", b"b", b"{a}b", b"c", b"k" * 5000])
values = st.none() | st.sampled_from([b"", b"1", b"22", b"v" * 300, b"v" * VALUE_BYTES_MAX])
turns: st.SearchStrategy[list[list[Request]]] = st.lists(
    st.lists(st.tuples(keys, values), max_size=6), max_size=4
)


def request(tag: bytes, key: bytes, value: bytes | None, request_id: bytes | None = None) -> bytes:
    """A frequent request."""
    return get(tag, key) if value is None else put(tag, key, value, request_id)


class RequestClient:
    """A cluster, and a connection to its first node on which a test can send any bytes.

    :param is_frequent: whether the node parses common requests with the fast codec.
    """

    def __init__(self, size: int = 1, is_frequent: bool = True, cluster: Any = None) -> None:
        self.cluster = cluster or DurableCluster(size, PARTITIONS)
        if cluster is None:
            self.cluster.found()
        node = self.cluster.nodes[1]
        self.router = router_of(node)
        connection = node.server.buildProtocol(IPv4Address("TCP", "10.9.9.9", 1))
        assert connection is not None
        self.connection = connection
        if not is_frequent:
            connection._fast_box_bytes_max = 0
        self.peer = RawPeer()
        self.wire = Loopback(self.peer, connection)

    @property
    def partitions(self) -> RaftPartitions:
        """The partitions of the first node."""
        partitions = partitions_of(self.cluster.nodes[1])
        assert isinstance(partitions, RaftPartitions)
        return partitions

    def replica_of(self, key: bytes) -> Partition:
        """The first node's replica of the key's partition."""
        number = self.router.partition_for(ANY_CALLER.reading, key, None)
        return self.partitions.leading_replica(number)

    def send(self, *requests: bytes) -> None:
        """Send requests in one chunk. None of them is answered within this call."""
        self.peer.say_bytes(b"".join(requests))
        self.wire.pump()

    def answers(self, seconds: float = 0.5) -> list[Box]:
        """Wait for some time, and return the new answers in the order of their tags."""
        self.cluster.run(seconds)
        self.wire.pump()
        boxes, self.peer.boxes = self.peer.boxes, []
        return sorted(boxes, key=lambda box: box.get(ANSWER, box.get(b"_error", b"")))


class SameAnswersTests(SynchronousTestCase):
    @given(turns, st.booleans())
    @examples(15)
    def test_same_answers(self, said: list[list[Request]], is_cold: bool) -> None:
        """Both parsers give the same answers, also when requests arrive in parts, and when records
        are not in memory."""
        answers = []
        for is_frequent in (True, False):
            node = RequestClient(is_frequent=is_frequent)
            if is_cold:
                node.cluster.go_cold(1)
            node.send(request(b"0", b"a", None))
            boxes = node.answers()
            for turn in said:
                node.send(*[request(b"%x" % at, *one) for at, one in enumerate(turn)])
                boxes += node.answers()
            self.assertEqual(len(boxes), 1 + sum(map(len, said)))
            self.assertEqual(node.connection.unanswered, 0)
            answers.append(boxes)
        self.assertEqual(answers[0], answers[1])

    def test_nothing_is_answered_before_its_sync(self) -> None:
        """R1: a write is answered only after it is synced."""
        node = RequestClient()
        node.send(request(b"0", b"a", None))
        node.answers()
        disk = node.cluster.disks[1]
        node.send(request(b"1", b"k", b"never before"))
        while not node.wire.server.writes[1:]:
            node.cluster.run(0.0001)
        end = bytes((ENTRY[0] + 1,))
        frames = [frame for _, frame in disk.synced.scan(ENTRY, end)]
        self.assertTrue(any(b"never before" in frame for frame in frames))

    def test_large_values(self) -> None:
        """A value that was written in several parts is read as a whole."""
        large = b"x" * (3 << 20)
        node = RequestClient()
        node.cluster.network.result_of(node.cluster.client().put("k", large))
        node.send(request(b"1", b"k", None))
        (box,) = node.answers()
        whole = b"".join(data for name, data in box.items() if name.startswith(b"value"))
        self.assertEqual(whole, large)

    def test_reads_see_what_was_answered(self) -> None:
        """Promise 2: a read sees each write that was answered before the read began. That also
        holds for many reads in one round of confirmation."""
        count = 2 * READS_PER_FETCH + 1
        node = RequestClient()
        for life in range(3):
            value = b"%d" % life
            node.send(*[request(b"%04d" % at, b"a%d" % at, value) for at in range(count)])
            node.answers()
            replica = node.replica_of(b"a1")
            context = next(replica.log.rounds._contexts)
            node.send(*[request(b"%04d" % at, b"a%d" % at, None) for at in range(count)])
            self.assertEqual(next(replica.log.rounds._contexts), context + 2, "one round for all")
            found = [box.get(b"value") for box in node.answers()]
            self.assertEqual(found, [value] * count)

    def test_puts_share_a_fetch(self) -> None:
        """Puts of many keys that only the disk has need one trip to it."""
        puts = [request(b"%04d" % at, b"{a}%d" % at, b"1") for at in range(COMMANDS_PER_FETCH)]
        node = RequestClient()
        node.send(*puts)
        node.answers()
        node.cluster.go_cold(1)
        applier = node.partitions.replicas.replica(node.replica_of(b"a").group).applier
        with mock.patch.object(applier, "db_keys", wraps=applier.db_keys) as fetch:
            node.send(*puts)
            self.assertEqual(len(node.answers()), len(puts))
        self.assertEqual([len(call.args[0].keys) for call in fetch.mock_calls], [len(puts)])

    def test_reads_among_puts(self) -> None:
        """Reads are answered although there are always puts that wait for the disk."""
        node = RequestClient()
        puts = [request(b"1%03d" % at, b"{a}%d" % at, b"1") for at in range(60)]
        node.send(*puts)
        node.answers()
        node.cluster.go_cold(1)
        reader: Any = node.partitions._store._reader
        reader.takes_seconds = lambda: 0.05
        for at, put_again in enumerate(puts):
            gets = [request(b"2%03d" % at, b"{a}59", None)] if at % 10 == 0 else []
            node.send(put_again, *gets)
            node.cluster.run(0.02)
        node.wire.pump()
        reads = [box for box in node.peer.boxes if box[ANSWER].startswith(b"2")]
        self.assertEqual(len(reads), 6)

    def test_a_read_of_the_next_turn(self) -> None:
        """R5: a read that arrives during a round of confirmation waits for the next round."""
        node = RequestClient()
        node.send(request(b"0", b"a", b"1"))
        node.answers()
        replica = node.replica_of(b"a")
        first, second = FakeReadCallback(b"a"), FakeReadCallback(b"a")
        replica.submit_read(first)
        (waiting,) = [*replica.log.rounds._unconfirmed]
        node.cluster.run(1e-6)
        replica.submit_read(second)
        self.assertNotIn(waiting, replica.log.rounds._unconfirmed)
        self.assertEqual(len(replica.log.rounds._unconfirmed), 1)
        node.cluster.run(0.1)
        self.assertEqual((len(first.told), len(second.told)), (1, 1))


class FakeReadCallback:
    """A `ReadCallback` that notes how it is called."""

    is_stale = False

    def __init__(self, key: bytes) -> None:
        self.key = key
        self.told: list[object] = []

    def found(self, record: RecordTuple | None) -> None:
        self.told.append(record)

    def lost(self, error: KvtwistError) -> None:
        self.told.append(error)


class OutcomeTests(SynchronousTestCase):
    """C1: each request ends as done, not done, or with an unknown outcome."""

    def codes(self, boxes: list[Box]) -> list[bytes | None]:
        return [box.get(ERROR_CODE) for box in boxes]

    def test_a_full_disk(self) -> None:
        """S2: when the disk becomes full, the outcome of writes in the failed batch is unknown.
        Later writes are refused, and reads still work."""
        answers = []
        for is_frequent in (True, False):
            node = RequestClient(is_frequent=is_frequent)
            node.send(request(b"0", b"a", b"1"))
            node.answers()
            node.cluster.disks[1].problem = DiskFull("the disk is full")
            node.send(request(b"1", b"a", b"2"))
            codes = self.codes(node.answers(0.1))
            node.send(request(b"2", b"a", b"3"), request(b"3", b"a", None))
            codes += self.codes(node.answers(0.1))
            answers.append(codes)
        self.assertEqual(answers[0], [b"OUTCOME_UNKNOWN", b"DISK_FULL", None])
        self.assertEqual(answers[0], answers[1])

    def test_a_disk_that_stands_still(self) -> None:
        """Promise 5: requests end by their deadline when the disk hangs. A write may still be
        carried out later."""
        for is_frequent in (True, False):
            node = RequestClient(is_frequent=is_frequent)
            node.send(request(b"0", b"a", b"1"))
            node.answers()
            with mock.patch.object(node.partitions._store._writer, "do", lambda _: Deferred()):
                node.send(request(b"1", b"a", b"2"))
                node.cluster.run(4.9)
                self.assertEqual(node.answers(0.0), [])
                self.assertEqual(self.codes(node.answers(0.3)), [b"OUTCOME_UNKNOWN"])
            self.assertEqual(node.connection.unanswered, 0)

    def test_stopping(self) -> None:
        """A stopping node answers the requests that it has, and refuses new ones."""
        for is_frequent in (True, False):
            node = RequestClient(is_frequent=is_frequent)
            node.send(request(b"0", b"a", b"1"))
            node.answers()
            node.send(request(b"1", b"a", b"2"))
            node.router.stop()
            node.send(request(b"2", b"a", b"3"))
            self.assertEqual(self.codes(node.answers()), [None, b"UNAVAILABLE"])

    def test_a_stopped_replica(self) -> None:
        """When the replica stops, the outcome of its writes is unknown, and its reads fail."""
        for is_frequent in (True, False):
            node = RequestClient(is_frequent=is_frequent)
            node.send(request(b"0", b"a", b"1"))
            node.answers()
            node.send(request(b"1", b"a", b"2"), request(b"2", b"b", None))
            node.partitions.replicas.stop(KvtwistError("over"))
            codes = self.codes(node.answers(5.1))
            self.assertEqual(codes, [b"OUTCOME_UNKNOWN", b"UNAVAILABLE"])

    def test_another_generation(self) -> None:
        """C5: a write that the state machine refuses gets an error."""
        node = RequestClient()
        node.send(request(b"0", b"a", b"1"))
        node.answers()
        node.send(request(b"1", b"a", b"2", pack_request_id(9, 7, 0, 0)))
        (box,) = node.answers()
        self.assertIn(ERROR_CODE, box)
        node.send(request(b"2", b"a", None))
        self.assertEqual(node.answers()[0][b"value"], b"1")

    def test_once(self) -> None:
        """C2: a write that is sent twice is applied once, and answered twice."""
        node = RequestClient()
        node.send(request(b"0", b"a", b"1"))
        node.answers()
        replica = node.replica_of(b"a")
        opening = replica.propose(lambda stamp_ms: OpenSession(stamp_ms, 1, 60_000))
        opened: Answer = node.cluster.network.result_of(opening)
        assert isinstance(opened, SessionOpened)
        request_id = pack_request_id(1, opened.session, 0, 0)
        node.send(request(b"1", b"a", b"2", request_id))
        (first,) = node.answers()
        node.send(request(b"2", b"a", b"3"))
        node.answers()
        node.send(request(b"3", b"a", b"2", request_id))
        (again,) = node.answers()
        self.assertEqual(again[b"version"], first[b"version"])
        node.send(request(b"4", b"a", None))
        self.assertEqual(node.answers()[0][b"value"], b"3")

    def test_no_session(self) -> None:
        """A write that names an unknown session is refused, because a retry could not be
        detected."""
        node = RequestClient()
        node.send(request(b"0", b"a", b"1"))
        node.answers()
        node.send(request(b"1", b"a", b"2", pack_request_id(1, 0, 0, 0)))
        self.assertEqual(node.answers()[0][ERROR_CODE], b"MALFORMED")

    def test_a_callback_that_raises(self) -> None:
        """T4: an exception in the callback of one request harms neither the node nor other
        requests."""
        node = RequestClient()
        node.send(request(b"0", b"a", b"1"))
        node.answers()
        with mock.patch("kvtwist.node.requests.request.put_answer", side_effect=ZeroDivisionError):
            node.send(request(b"1", b"a", b"2"))
            node.answers()
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)
        node.send(request(b"2", b"a", None))
        self.assertEqual(node.answers()[-1][b"value"], b"2")

    def test_another_node_leads(self) -> None:
        """A node that does not lead the partition forwards the request to the leader."""
        node = RequestClient(size=3)
        leads = [
            next(key for key in (b"%d" % at for at in range(999)) if self.leads(node, key) is it)
            for it in (True, False)
        ]
        node.send(request(b"1", leads[0], b"v"), request(b"2", leads[1], b"v"))
        self.assertEqual(self.codes(node.answers(1.0)), [None, None])
        node.send(request(b"3", leads[1], None))
        self.assertEqual(node.answers(1.0)[0][b"value"], b"v")

    def leads(self, node: RequestClient, key: bytes) -> bool:
        """Whether the first node leads the partition of the key."""
        return node.partitions.leads(node.router.partition_for(ANY_CALLER.reading, key, None))

    def test_deposed(self) -> None:
        """When the leader is deposed, the outcome of a write is unknown. A read waits for the next
        leader until its deadline."""
        node = RequestClient(size=3)
        key = next(key for key in (b"%d" % at for at in range(999)) if self.leads(node, key))
        node.send(request(b"1", key, b"v"))
        self.assertEqual(self.codes(node.answers()), [None])
        node.cluster.crash(2)
        node.cluster.crash(3)
        node.send(request(b"2", key, b"w"), request(b"3", key, None))
        codes = self.codes(node.answers(5.1))
        self.assertEqual(codes, [b"OUTCOME_UNKNOWN", b"UNAVAILABLE"])
        self.assertEqual(node.connection.unanswered, 0)
        node.send(request(b"4", key, b"x"))
