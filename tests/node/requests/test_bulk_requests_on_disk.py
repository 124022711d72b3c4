"""Requests with many keys to a node with a disk: each key has an outcome of its own."""

from __future__ import annotations

from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.state.answers import AnsweredEach, Written
from kvtwist.core.state.commands import BulkWrite, Logged, uses_of
from kvtwist.core.state.outcomes import Changed
from kvtwist.errors import (
    KvtwistError,
    MalformedRequest,
    OutcomeUnknown,
    Overloaded,
    Unavailable,
)
from kvtwist.node.partitions.callbacks import ReadCallback, WriteCallback
from kvtwist.node.replication.serving.partition import Partition
from kvtwist.wire.amp.boxes import ERROR_CODE
from kvtwist.wire.amp.codec import codec_of
from kvtwist.wire.codecs.error_codec import unpack_error
from kvtwist.wire.commands import GetMany, PutMany
from kvtwist.wire.connection.connection import Arguments
from tests.node.requests.test_requests import RequestClient
from tests.wire.boxes import request_box

KEYS = [b"a", b"b", b"c", b"d"]
TAG = b"1"


class ManyTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.node = RequestClient()

    def put_many(self, seconds: float = 0.5, values: bytes = b"v") -> Arguments:
        """Write all keys in one request on a new connection. Returns the answer after some time."""
        said = {"keys": KEYS, "values": [values] * len(KEYS), "timeout_ms": 1000}
        return self.answer(PutMany, said, seconds)

    def get_many(self, seconds: float = 0.5) -> Arguments:
        """Read all keys, as `put_many` writes them."""
        return self.answer(GetMany, {"keys": KEYS, "timeout_ms": 1000}, seconds)

    def answer(
        self, command: type[PutMany | GetMany], said: Arguments, seconds: float
    ) -> Arguments:
        self.node.send(request_box(command, TAG, said))
        (box,) = self.node.answers(seconds)
        self.assertNotIn(ERROR_CODE, box)
        return codec_of(command).read_answer(box)

    def test_each_key_has_its_version(self) -> None:
        """Each written key can be read, with the version that the write has reported."""
        put = self.put_many()
        self.assertIsNone(put["errors"])
        got = self.get_many()
        self.assertEqual(got["versions"], put["versions"])
        self.assertEqual(got["values"], [b"v"] * len(KEYS))

    def test_writes_at_the_deadline(self) -> None:
        """Promise 5, C1: a key without an answer at the deadline has an unknown outcome. The others
        are done, and a late answer changes nothing."""
        self.put_many()
        late: list[WriteCallback] = []
        submit_write = Partition.submit_write

        def keep(replica: Partition, entry: Logged, writer: WriteCallback) -> KvtwistError | None:
            if b"c" not in uses_of(entry):
                return submit_write(replica, entry, writer)
            if isinstance(entry, BulkWrite):
                return Overloaded("so that each key gets an entry")
            late.append(writer)
            return None

        with mock.patch.object(Partition, "submit_write", keep):
            answer = self.put_many(1.2, b"new")
        (writer,) = late
        writer.applied(Written((Changed(99),)))
        self.assertEqual([version > 0 for version in answer["versions"]], [True, True, False, True])
        self.assertIsInstance(unpack_error(answer["errors"][2]), OutcomeUnknown)
        self.assertEqual([error is None for error in answer["errors"]].count(False), 1)

    def test_reads_at_the_deadline(self) -> None:
        """A read without an answer at the deadline fails as not done."""
        self.put_many()
        connected_client: list[ReadCallback] = []

        def keep(_: Partition, reader: ReadCallback) -> None:
            connected_client.append(reader)

        with mock.patch.object(Partition, "submit_read", keep):
            answer = self.get_many(1.2)
        for reader in connected_client:
            reader.found(None)
        errors = [unpack_error(error) for error in answer["errors"]]
        self.assertEqual({type(error) for error in errors}, {Unavailable})

    def test_a_refused_key_is_retried(self) -> None:
        """A refused key is retried until the deadline. The other keys are written once."""
        versions = self.put_many()["versions"]
        refusals = [Overloaded("for a test", setting="uncommitted_bytes_max")] * 4
        submit_write = Partition.submit_write

        def refuse(replica: Partition, entry: Logged, writer: WriteCallback) -> KvtwistError | None:
            if b"c" in uses_of(entry) and refusals:
                return refusals.pop()
            return submit_write(replica, entry, writer)

        before = self.revisions()
        with mock.patch.object(Partition, "submit_write", refuse):
            answer = self.put_many(0.9, b"new")
        self.assertIsNone(answer["errors"])
        self.assertEqual(self.revisions() - before, len(KEYS))
        self.assertTrue(all(map(int.__gt__, answer["versions"], versions, strict=False)))

    def test_writes_without_a_session(self) -> None:
        """A write that names an unknown session is refused, as it is for a single key."""
        self.put_many()
        before = self.revisions()
        said = {"keys": KEYS, "values": [b"w"] * len(KEYS), "request_ids": bytes(32 * len(KEYS))}
        answer = self.answer(PutMany, said, 0.5)
        errors = {type(unpack_error(error)) for error in answer["errors"]}
        self.assertEqual((errors, self.revisions()), ({MalformedRequest}, before))

    def revisions(self) -> int:
        """The sum of the revisions of all partitions."""
        replicas = self.node.partitions.replicas.partitions
        return sum(replica.revision for replica in replicas.values())

    def test_an_invalid_answer(self) -> None:
        """An invalid answer of the state machine is an error of that key only."""
        self.put_many()

        def odd(_: Partition, entry: Logged, writer: WriteCallback) -> None:
            is_joined = isinstance(entry, BulkWrite)
            writer.applied(AnsweredEach((Written(()),) * len(KEYS)) if is_joined else Written(()))

        with mock.patch.object(Partition, "submit_write", odd):
            answer = self.put_many(0.5, b"new")
        self.assertEqual([*answer["versions"]], [0] * len(KEYS))
        self.assertTrue(all(answer["errors"]))
