"""Writes with sessions, and increments, sent by a client that is not ours."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred
from twisted.protocols import amp
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.cluster.topology import ClusterSettings
from kvtwist.core.state.outcomes import FOUND_BYTES_MAX
from kvtwist.core.state.sessions import ANSWERS_MAX, SESSIONS_MAX
from kvtwist.errors import (
    KvtwistError,
    MalformedRequest,
    NotANumber,
    OutcomeUnknown,
    OutOfRange,
    SessionRefused,
    Unavailable,
    WrongGeneration,
)
from kvtwist.testing.connections import SimulatedTransport
from kvtwist.wire.codecs.error_codec import unpack_error
from kvtwist.wire.commands import (
    CompareAndSet,
    Delete,
    DeleteMany,
    Get,
    Increment,
    OpenSession,
    Put,
    PutMany,
)
from kvtwist.wire.request_id import pack_request_id
from tests.cluster import CLIENT_IP, MemoryCluster, ip_of
from tests.durable import DurableCluster

IDLE_MS = 60_000

Command = type[amp.Command]


class OperationsCase(SynchronousTestCase):
    """Sends a command once and returns the answer."""

    cluster: MemoryCluster

    def ask(self, command: Command, number: int = 1, **arguments: Any) -> Any:
        """The answer of a node, or the error."""
        said = {
            name: value.encode() if isinstance(value, str) else value
            for name, value in arguments.items()
        }
        try:
            return self.result(self.client.ask(self.cluster.addresses[number - 1], command, said))
        except KvtwistError as error:
            return error

    def result(self, deferred: Deferred[Any]) -> Any:
        return self.cluster.network.result_of(deferred)

    def begin(self, cluster: MemoryCluster) -> None:
        self.cluster = cluster
        self.cluster.found()
        self.client = self.cluster.client()


class DurableTests(OperationsCase):
    """A node with a disk and one partition."""

    def setUp(self) -> None:
        cluster = DurableCluster(1, partitions=1)
        self.begin(cluster)
        opened = self.ask(OpenSession, key="k", idle_ms=IDLE_MS)
        self.session, self.generation = opened["session"], opened["generation"]

    def request_id(self, seq: int, lowest: int = 0, session: int = 0, generation: int = 0) -> bytes:
        return pack_request_id(generation or self.generation, session or self.session, seq, lowest)

    def test_each_write_twice(self) -> None:
        """C2: each write is sent twice, applied once, and answered the same both times."""
        steps: list[tuple[Command, dict[str, Any]]] = [
            (Put, {"value": "1"}),
            (Increment, {"delta": 41}),
            (CompareAndSet, {"value": "x", "version": 2}),
            (Increment, {"delta": 1}),
            (Delete, {"version": None}),
            (Delete, {"version": None}),
            (CompareAndSet, {"value": "7", "version": 0}),
        ]
        for seq, (command, arguments) in enumerate(steps):
            answers = [
                self.ask(command, key="k", request_id=self.request_id(seq), **arguments)
                for _ in "12"
            ]
            if isinstance(answers[0], KvtwistError):
                self.assertEqual(type(answers[0]), type(answers[1]))
                self.assertEqual(answers[0].details(), answers[1].details())
            else:
                self.assertEqual(*answers)
        record = self.ask(Get, key="k")
        self.assertEqual((record["version"], record["value"]), (5, b"7"))

    def test_a_comparison_that_fails_twice(self) -> None:
        """C4: the second answer to a failed comparison has the version, but no long value."""
        self.ask(Put, key="k", value="x" * (FOUND_BYTES_MAX + 1))
        steps: list[tuple[Command, dict[str, Any]]] = [
            (CompareAndSet, {"value": "x"}),
            (Delete, {}),
        ]
        for command, arguments in steps:
            request_id = self.request_id(seq=len(arguments))
            first, second = (
                self.ask(command, key="k", version=9, request_id=request_id, **arguments)
                for _ in "12"
            )
            self.assertEqual((first["version"], len(first["value"])), (1, FOUND_BYTES_MAX + 1))
            self.assertEqual((second["version"], second["value"]), (1, None))
            self.assertEqual((first["done"], second["done"]), (False, False))

    def test_session_errors(self) -> None:
        """The errors show whether a client must start a new session, stop, or try later."""
        self.ask(Put, key="k", value="1", request_id=self.request_id(seq=4, lowest=3))
        for request_id, kind, details in (
            (self.request_id(seq=2), SessionRefused, {"reason": "below_mark"}),
            (self.request_id(seq=3 + ANSWERS_MAX), SessionRefused, {"reason": "beyond_window"}),
            (self.request_id(seq=5, session=999), SessionRefused, {"reason": "unknown"}),
            (
                self.request_id(seq=5, generation=9),
                WrongGeneration,
                {"generation": self.generation},
            ),
        ):
            for command, arguments in (
                (Put, {"value": "2"}),
                (Delete, {}),
                (Increment, {"delta": 1}),
                (CompareAndSet, {"value": "2", "version": 1}),
            ):
                error = self.ask(command, key="k", request_id=request_id, **arguments)
                self.assertIs(type(error), kind)
                self.assertEqual(error.details(), details)
        self.assertEqual(self.ask(Get, key="k")["value"], b"1")

    def test_expired(self) -> None:
        """C6: a write in an expired session does nothing, and the session stays expired."""
        session = self.ask(OpenSession, key="k", idle_ms=500)["session"]
        self.cluster.run(1.0)
        for seq in (0, 0, 1):
            error = self.ask(
                Put, key="k", value="1", request_id=self.request_id(seq, session=session)
            )
            self.assertEqual((type(error), error.reason), (SessionRefused, "unknown"))
        self.assertEqual(self.ask(Get, key="k")["version"], 0)

    def test_one_client_cannot_take_all_sessions(self) -> None:
        """A client that opens many sessions does not keep a second client from getting one. The
        first client that writes keeps its session."""
        self.ask(Put, key="k", value="1", request_id=self.request_id(0))
        opened: list[Any] = []
        for _ in range(SESSIONS_MAX // 512 + 1):
            asked = [
                self.client.ask(
                    self.cluster.addresses[0], OpenSession, {"key": b"k", "idle_ms": IDLE_MS}
                )
                for _ in range(512)
            ]
            opened += [self.result(each)["session"] for each in asked]
        second = self.ask(OpenSession, key="k", idle_ms=IDLE_MS)["session"]
        self.assertEqual(
            self.ask(Put, key="k", value="2", request_id=self.request_id(0))["version"], 1
        )
        request_id = self.request_id(0, session=second)
        self.assertEqual(self.ask(Put, key="k", value="2", request_id=request_id)["version"], 2)

    def test_malformed(self) -> None:
        """T4: a malformed request id gets an error, does nothing, and the connection stays open."""
        for request_id in ("", "x", b"x" * 33, pack_request_id(1, 0, 1, 0)):
            error = self.ask(Put, key="k", value="1", request_id=request_id)
            self.assertIsInstance(error, MalformedRequest)
        for request_ids in (b"", self.request_id(1), self.request_id(1) * 3):
            error = self.ask(
                PutMany, keys=[b"a", b"b"], values=[b"1", b"2"], request_ids=request_ids
            )
            self.assertIsInstance(error, MalformedRequest)
            error = self.ask(DeleteMany, keys=[b"a", b"b"], request_ids=request_ids)
            self.assertIsInstance(error, MalformedRequest)
        self.assertEqual(self.ask(Get, key="k")["version"], 0)

    def test_many(self) -> None:
        """In a request with many keys, each key is a write of its own, with its own answer."""
        request_ids = b"".join(self.request_id(seq) for seq in (0, 1, 2))
        keys, values = [b"a", b"b", b"c"], [b"1", b"2", b"3"]
        for _ in range(2):
            answer = self.ask(PutMany, keys=keys, values=values, request_ids=request_ids)
            self.assertEqual((answer["versions"], answer["errors"]), ((1, 2, 3), None))
        request_ids = self.request_id(3) + self.request_id(1) + self.request_id(4, session=999)
        answer = self.ask(PutMany, keys=keys, values=[b"x"] * 3, request_ids=request_ids)
        self.assertEqual(answer["versions"], (4, 2, 0))
        error = unpack_error(answer["errors"][2])
        self.assertIsInstance(error, SessionRefused)
        self.assertEqual([self.ask(Get, key=key)["value"] for key in keys], [b"x", b"2", b"3"])

    def test_numbers(self) -> None:
        """An increment of a value that is no number fails. The error has the version, and the value
        stays."""
        self.ask(Put, key="k", value="x")
        error = self.ask(Increment, key="k", delta=1)
        self.assertEqual((type(error), error.version), (NotANumber, 1))
        self.ask(Put, key="k", value="-9223372036854775808")
        error = self.ask(Increment, key="k", delta=-1)
        self.assertEqual((type(error), error.version), (OutOfRange, 2))
        answer = self.ask(Increment, key="new", delta=-5)
        self.assertEqual((answer["version"], answer["total"]), (3, -5))


class MemoryTests(OperationsCase):
    """A cluster in memory."""

    def setUp(self) -> None:
        self.begin(MemoryCluster(1))

    def test_sessions(self) -> None:
        """C2: a write in a session is applied once, as on disk, also in a request with many
        keys."""
        opened = self.ask(OpenSession, key="k", idle_ms=IDLE_MS)
        first, second = (
            pack_request_id(opened["generation"], opened["session"], seq, seq) for seq in (0, 1)
        )
        answers = [self.ask(Increment, key="k", delta=1, request_id=first) for _ in "12"]
        self.assertEqual(*answers)
        answers = [self.ask(PutMany, keys=[b"k"], values=[b"1"], request_ids=second) for _ in "12"]
        self.assertEqual(*answers)
        unknown = pack_request_id(opened["generation"], 7, 0, 0)
        error = self.ask(Put, key="k", value="1", request_id=unknown)
        self.assertEqual((type(error), error.reason), (SessionRefused, "unknown"))

    def test_increment(self) -> None:
        """An increment works as on disk."""
        first = self.ask(Increment, key="k", delta=5)
        second = self.ask(Increment, key="k", delta=-7)
        self.assertEqual((first["total"], second["total"]), (5, -2))
        self.assertEqual(second["version"], first["version"] + 1)
        self.ask(Put, key="k", value="9223372036854775807")
        self.assertIs(type(self.ask(Increment, key="k", delta=1)), OutOfRange)
        self.ask(Put, key="k", value="")
        self.assertIs(type(self.ask(Increment, key="k", delta=1)), NotANumber)


class ForwardedTests(OperationsCase):
    """Three nodes in memory. The test asks one of them for keys of the others."""

    def setUp(self) -> None:
        cluster = DurableCluster(3, partitions=16)
        cluster.settings = ClusterSettings(partitions=16, replicas=1, durable=True)
        self.begin(cluster)

    def test_forwarded(self) -> None:
        """The request id of a write is forwarded with its key."""
        keys = [self.cluster.key_of(number) for number in (2, 3)]
        request_ids = []
        for seq, key in enumerate(keys):
            opened = self.ask(OpenSession, 1, key=key, idle_ms=IDLE_MS)
            request_ids.append(pack_request_id(opened["generation"], opened["session"], seq, 0))
        first = self.ask(
            PutMany,
            1,
            keys=[key.encode() for key in keys],
            values=[b"1", b"2"],
            request_ids=b"".join(request_ids),
        )
        self.assertIsNone(first["errors"])
        for key, request_id, version in zip(keys, request_ids, first["versions"], strict=True):
            again = self.ask(Put, 1, key=key, value="again", request_id=request_id)
            self.assertEqual(again["version"], version)
            self.assertIn(self.ask(Get, 1, key=key)["value"], (b"1", b"2"))

    def test_a_write_is_forwarded_once(self) -> None:
        """C3: a node that gets no answer does not forward a write again, with or without a session.
        The client may send it again, if it has a session."""
        key = self.cluster.key_of(2)
        opened = self.ask(OpenSession, 1, key=key, idle_ms=IDLE_MS)
        sent: list[SimulatedTransport] = []

        def overhear(transport: SimulatedTransport, data: bytes) -> None:
            if transport.host.ip != CLIENT_IP and transport.other.host.ip == ip_of(2):
                sent.extend([transport] * data.count(b"Increment"))

        self.cluster.network.overhear = overhear
        for request_id in (None, pack_request_id(opened["generation"], opened["session"], 0, 0)):
            sent.clear()
            host = self.cluster.network.host(ip_of(2))
            host.freeze()
            outcome = self.ask(Increment, 1, key=key, delta=1, request_id=request_id)
            self.assertIsInstance(outcome, (OutcomeUnknown, Unavailable))
            host.thaw()
            self.cluster.run(5.0)
            self.assertEqual(len(sent), 1)
        self.assertEqual(self.ask(Get, 1, key=key)["value"], b"2")
