"""Exactly once: an answered write was carried out once, whatever the network loses.

These are whole nodes with disks on the simulated network. The tests count increments, because a
`put` that is done twice looks as if it was done once."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import CancelledError, Deferred, gatherResults
from twisted.internet.error import ConnectionLost

from kvtwist.client.sending import runner
from kvtwist.client.sending.sessions import ClientSession
from kvtwist.core.state.outcomes import FOUND_BYTES_MAX, Counted
from kvtwist.core.state.sessions import ANSWERS_MAX
from kvtwist.errors import (
    KvtwistError,
    ManyFailed,
    NotANumber,
    NotDone,
    OutcomeUnknown,
    OutOfRange,
    TooLarge,
    VersionMismatch,
)
from kvtwist.testing.connections import SimulatedTransport
from kvtwist.wire.amp.boxes import ANSWER
from tests.cluster import CLIENT_IP, ip_of
from tests.durable import DurableCase

_ANSWER = bytes((0, len(ANSWER))) + ANSWER


class ExactlyOnceCase(DurableCase):
    """A client that has opened its sessions already, and a node.

    :ivar asked: how many boxes for each command the nodes were sent.
    """

    def setUp(self) -> None:
        super().setUp()
        self.network = self.cluster.network
        self.asked: dict[str, int] = {}
        self.lost = 0
        self._to_lose = 0
        for number in range(20):
            self.result(self.client.put(f"key-{number}", "0"))
        self.network.overhear = self.overhear

    def overhear(self, transport: SimulatedTransport, data: bytes) -> None:
        """Count the requests. Lose an answer and its connection if the test wants that."""
        for name in ("Put", "PutMany", "Increment", "Delete", "DeleteMany", "OpenSession"):
            pair = b"\0\x08_command" + len(name).to_bytes(2, "big") + name.encode()
            self.asked[name] = self.asked.get(name, 0) + data.count(pair)
        is_answer = data.startswith(_ANSWER) and b"version" in data
        if self._to_lose and is_answer and transport.other.host.ip == CLIENT_IP:
            self._to_lose -= 1
            self.lost += 1
            for end in (transport.other, transport):
                end.host.callLater(0, end.close, ConnectionLost())

    def lose_answers(self, count: int = 1) -> None:
        """Lose the next answers. Each of them ends its connection."""
        self._to_lose = count

    def number(self, key: str) -> int:
        """The number under *key*."""
        return int(self.get(key) or b"0")

    def session_of(self, key: str) -> ClientSession:
        """The client's session for this key."""
        session = self.entry_of(key).session
        assert isinstance(session, ClientSession)
        return session

    def entry_of(self, key: str) -> Any:
        """The client's entry for the partition of this key."""
        table = self.client._kv.runner.leaders.maps.current
        assert table is not None
        return self.client._kv.runner.sessions.by_partition[table.partition_of(key.encode())]

    def outcome(self, deferred: Deferred[Any]) -> Any:
        """The result or the error."""
        try:
            return self.result(deferred)
        except KvtwistError as error:
            return error


class LostAnswerTests(ExactlyOnceCase):
    """The write was done, but its answer is lost."""

    def test_each_write(self) -> None:
        """Each kind of write succeeds, and is done once. A comparison does not fail because of its
        own first attempt."""
        version = self.put("key-1", "1")
        self.lose_answers()
        self.assertEqual(self.put("key-1", "2"), version + 1)
        self.lose_answers()
        swapped = self.result(self.client.compare_and_set("key-1", "3", version + 1))
        self.assertEqual(swapped, version + 2)
        self.lose_answers()
        counted = self.result(self.client.increment("key-1"))
        self.assertEqual(counted, Counted(version + 3, 4))
        version += 3
        self.assertEqual(self.result(self.client.get("key-1")).version, version)
        self.assertEqual(self.get("key-1"), b"4")
        self.lose_answers()
        self.assertIs(self.result(self.client.delete("key-1", version=version)), True)
        self.assertEqual(self.lost, 4)

    def test_many_in_a_row(self) -> None:
        """The sum is exact, whatever is lost (C2)."""
        for expected in range(1, 31):
            self.lose_answers(expected % 3)
            counted = self.result(self.client.increment("key-2"))
            self.assertEqual(counted.number, expected)
        self.assertEqual(self.number("key-2"), 30)
        self.assertGreater(self.lost, 25)

    def test_a_comparison_that_fails(self) -> None:
        """C4: the second answer to a failed comparison has the version, but no long value. The
        client does not take this for a missing key or for an invalid answer."""
        long = "x" * (FOUND_BYTES_MAX + 1)
        version = self.put("key-1", long)
        for write in (
            lambda: self.client.compare_and_set("key-1", "x", version + 7),
            lambda: self.client.delete("key-1", version=version + 7),
        ):
            self.lose_answers()
            error = self.outcome(write())
            self.assertIsInstance(error, VersionMismatch)
            self.assertEqual((error.version, error.value), (version, None))
            self.assertIn(f"it is at version {version}", str(error))
            error = self.outcome(write())
            self.assertEqual((error.version, error.value), (version, long.encode()))

    def test_the_answer_is_of_its_time(self) -> None:
        """The second attempt gets the original answer, although somebody has written since."""
        other = self.cluster.client()
        self.result(other.increment("key-3"))
        self.lose_answers()
        ours = self.client.increment("key-3")
        self.cluster.run(0.004)
        self.assertEqual(self.lost, 1)
        self._to_lose = 0
        self.result(other.increment("key-3", 100))
        self.assertEqual(self.result(ours).number, 2)
        self.assertEqual(self.number("key-3"), 102)

    def test_cannot_be_incremented(self) -> None:
        """If the value is not a number, each attempt gets this same answer."""
        self.put("key-4", "text")
        version = self.put("key-5", "9223372036854775807")
        for lost in (0, 1):
            self.lose_answers(lost)
            self.assertIs(type(self.outcome(self.client.increment("key-4"))), NotANumber)
            self.lose_answers(lost)
            error = self.outcome(self.client.increment("key-5"))
            self.assertIs(type(error), OutOfRange)
            self.assertEqual(error.version, version)
        self.assertEqual(self.result(self.client.increment("key-5", -(2**63))).number, -1)

    def test_many_keys(self) -> None:
        """The keys of a lost answer are written once, as their versions show."""
        wanted = {f"key-{number}": "many" for number in range(20)}
        before = self.result(self.client.get_many(wanted))
        self.asked.clear()
        self.lose_answers()
        versions = self.result(self.client.put_many(wanted))
        self.assertEqual((self.lost, self.asked["PutMany"] > 1, self.asked["Put"]), (1, True, 0))
        found = self.result(self.client.get_many(wanted))
        self.assertEqual({key: record.version for key, record in found.items()}, versions)
        for key in wanted:
            grown = sum(self.entry_of(other) is self.entry_of(key) for other in wanted)
            self.assertLessEqual(versions[key] - before[key].version, 2 * grown - 1)
        highest = max(versions.values())
        again = self.result(self.client.put_many(wanted))
        self.assertLess(max(again.values()) - highest, 20 + 1)

    def test_many_keys_deleted(self) -> None:
        """If the answer is lost, the client still learns which keys existed."""
        keys = [f"key-{number}" for number in range(30)]
        self.lose_answers()
        deleted = self.result(self.client.delete_many(keys))
        self.assertEqual(
            (self.lost, self.asked["DeleteMany"] > 1, self.asked["Delete"]), (1, True, 0)
        )
        self.assertEqual(deleted, {key: number < 20 for number, key in enumerate(keys)})
        self.assertEqual(self.result(self.client.get_many(keys)), dict.fromkeys(keys))

    def test_marks(self) -> None:
        """The client reports which answers it has, so that the partition can forget them."""
        self.lose_answers(3)
        self.result(self.client.increment("key-1"))
        self.result(self.client.put_many({f"key-{number}": "x" for number in range(20)}))
        self.outcome(self.client.compare_and_set("key-2", "x", 1 << 40))
        self.outcome(self.client.put("key-3", "x" * (17 << 20)))
        for slot in self.client._kv.runner.sessions.by_partition:
            assert slot.session is not None
            self.assertEqual(slot.session.mark, slot.session._next_seq)
            self.assertEqual(slot.session._unanswered, set())


class RestartTests(ExactlyOnceCase):
    """The node is killed."""

    def test_increments(self) -> None:
        """C2: the answers are on the disk together with the data. So the sum is exact after a
        crash, and only writes with an unknown outcome are reported as unknown."""
        rng = random.Random(4)
        known = unknown = 0
        for _ in range(12):
            self.cluster.run(1.0)  # the state is saved, so a restart does not replay the whole log
            writes = [self.client.increment("key-6") for _ in "123"]
            self.cluster.run(rng.random() * 0.006)
            self.cluster.crash(1)
            self.cluster.run(rng.random())
            self.cluster.start_node(1)
            for write in writes:
                outcome = self.outcome(write)
                if isinstance(outcome, OutcomeUnknown):
                    unknown += 1
                else:
                    known += 1
                    self.assertLessEqual(known, outcome.number)
        self.assertEqual(unknown, 0, "the node was back long before the deadline")
        self.assertEqual(self.number("key-6"), known)

    def test_it_stays_away(self) -> None:
        """Promise 5: at its deadline, a write that was sent is unknown, and one that was not sent
        is not done."""
        key = "key-7"
        sent = self.client.increment(key)
        self.cluster.run(0.0005)
        self.cluster.crash(1)
        self.cluster.run(0.1)
        unsent = self.client.increment(key)
        self.cluster.run(5.5)
        self.assertIsInstance(self.failureResultOf(sent).value, OutcomeUnknown)
        self.assertIsInstance(self.failureResultOf(unsent).value, NotDone)
        self.restart()
        self.assertIn(self.number(key), (0, 1))


class FrozenTests(ExactlyOnceCase):
    """The node hangs for a while, and then carries out all requests that it has received."""

    def freeze(self, seconds: float) -> None:
        host = self.network.host(ip_of(1))
        host.freeze()
        host.callLater(seconds, lambda: None)
        self.cluster.run(seconds)
        host.thaw()

    def test_all_attempts_arrive(self) -> None:
        """C6, C2: several attempts in the socket of a hanging node are one write."""
        self.asked.clear()
        writes = [self.client.increment("key-8") for _ in range(3)]
        self.freeze(3.0)
        numbers = sorted(self.result(write).number for write in writes)
        self.assertEqual(numbers, [1, 2, 3])
        self.assertGreaterEqual(self.asked["Increment"], 6)
        self.cluster.run(2.0)
        self.assertEqual(self.number("key-8"), 3)

    def test_an_attempt_costs_half_a_second(self) -> None:
        """An attempt to reach a hanging leader ends after half a second, not at the write's
        deadline."""
        self.asked.clear()
        writing = self.client.put("key-8", "x")
        self.network.host(ip_of(1)).freeze()
        self.cluster.run(0.9)
        self.assertEqual(self.asked["Put"], 2)
        writing.cancel()
        self.failureResultOf(writing, CancelledError)

    def test_the_session_expires_between_attempts(self) -> None:
        """C6: if the session expires, nobody knows whether the first attempt was carried out. So
        the write is not done again."""
        self.patch(runner, "IDLE_MS", 500)
        client = self.cluster.client()
        self.result(client.increment("key-9"))
        self.cluster.run(0.1)
        writing = client.increment("key-9")
        self.cluster.run(0.0005)
        with self.network.cut(CLIENT_IP, ip_of(1)):
            self.cluster.run(2.0)
        other = self.cluster.client()
        self.result(other.increment("key-9", 10))
        outcome = self.outcome(writing)
        self.assertIsInstance(outcome, OutcomeUnknown)
        self.assertIn("there is no session", str(outcome))
        self.cluster.run(5.0)
        self.assertEqual(self.number("key-9"), 11)
        self.assertEqual(self.result(client.increment("key-9")).number, 12)

    def test_a_session_that_has_expired(self) -> None:
        """After ten idle minutes the next write opens a new session, and succeeds."""
        self.patch(runner, "IDLE_MS", 500)
        client = self.cluster.client()
        for expected in range(1, 4):
            self.asked.clear()
            self.assertEqual(self.result(client.increment("key-9")).number, expected)
            self.assertEqual(self.asked["OpenSession"], 1)
            self.cluster.run(1.0)
        self.result(client.put("key-9", "0"))
        self.cluster.run(1.0)
        self.result(client.put_many({f"key-{number}": "x" for number in range(20)}))

    def test_deadline_in_the_midst(self) -> None:
        """If one attempt was sent and later ones were refused, the outcome is still unknown."""
        writing = self.client.put("key-8", "x")
        self.cluster.run(0.0005)
        with self.network.cut(CLIENT_IP, ip_of(1)):
            self.cluster.run(1.3)
        self.cluster.crash(1)
        self.assertIsInstance(self.outcome(writing), OutcomeUnknown)


class ManyInFlightTests(ExactlyOnceCase):
    """More writes at the same time than the partition remembers."""

    def test_window(self) -> None:
        """Writes beyond the window wait. None is refused, lost or done twice."""
        count = 2 * ANSWERS_MAX + 100
        self.lose_answers()
        results = self.result(
            gatherResults([self.client.increment("key-10") for _ in range(count)])
        )
        self.assertEqual({each.number for each in results}, {*range(1, count + 1)})
        self.assertEqual(self.lost, 1)

    def test_window_that_is_held(self) -> None:
        """An unanswered write holds the mark. The waiting writes continue after its answer."""
        writes = [self.client.put("key-10", str(number)) for number in range(ANSWERS_MAX)]
        first = self.session_of("key-10").mark
        late = self.client.increment("key-11{key-10}")
        many = self.client.put_many({f"{number}{{key-10}}": "x" for number in range(1500)})
        self.assertLessEqual(self.session_of("key-10")._next_seq, first + ANSWERS_MAX)
        self.result(gatherResults(writes))
        self.result(late)
        self.assertEqual(len(self.result(many)), 1500)

    def test_boxes_that_wait_for_each_other(self) -> None:
        """Two calls on many keys never wait for each other's places in sessions."""
        tags = [f"key-{number}" for number in range(4)]
        calls = [
            self.client.put_many(
                {f"{at}-{call}{{{tag}}}": "x" for tag in order for at in range(900)}
            )
            for call, order in enumerate((tags, tags[::-1], tags, tags[::-1]))
        ]
        for call in calls:
            self.assertEqual(len(self.result(call)), 3600)

    def test_cancelled(self) -> None:
        """A cancelled write does not hold the mark."""
        for write in (
            lambda: self.client.put("key-12", "x"),
            lambda: self.client.increment("key-12"),
            lambda: self.client.put_many({f"key-{number}": "x" for number in range(20)}),
        ):
            for seconds in (0.0, 0.0005, 1.3):
                self.result(self.client.put_many({f"key-{number}": "0" for number in range(20)}))
                self.network.host(ip_of(1)).freeze()
                writing = write()
                self.cluster.run(seconds)
                writing.cancel()
                self.failureResultOf(writing, CancelledError)
                self.network.host(ip_of(1)).thaw()
                self.cluster.run(0.5)
                for slot in self.client._kv.runner.sessions.by_partition:
                    assert slot.session is not None
                    self.assertEqual(slot.session._unanswered, set())
        self.result(self.client.put("key-12", "7"))
        self.assertEqual(self.result(self.client.increment("key-12")).number, 8)

    def test_closed(self) -> None:
        """If the client is closed, a write in flight is unknown, and nothing keeps waiting."""
        self.network.host(ip_of(1)).freeze()
        writes = [self.client.put("key-12", str(number)) for number in range(ANSWERS_MAX + 5)]
        self.cluster.run(0.1)
        self.client.close()
        self.cluster.run(1.0)
        errors = [self.failureResultOf(write).value for write in writes]
        self.assertIsInstance(errors[0], OutcomeUnknown)
        self.assertTrue(all(isinstance(error, (OutcomeUnknown, NotDone)) for error in errors))


class RefusedTests(ExactlyOnceCase):
    """Requests that a node refuses."""

    def test_generation(self) -> None:
        """After a change of the partition's membership, the client continues with the new
        generation."""
        session = self.session_of("key-13")
        session.generation = 9
        self.assertEqual(self.result(self.client.increment("key-13")).number, 1)
        self.assertEqual(session.generation, 1)
        session.generation = 9
        self.result(self.client.put_many({"key-13": "x"}))
        self.assertIs(self.session_of("key-13"), session)

    def test_too_large(self) -> None:
        """A write that is too large fails alone, and does not end the session."""
        large = "x" * (17 << 20)
        self.assertIsInstance(self.outcome(self.client.put("key-14", large)), TooLarge)
        long = "{key-14}" + "k" * 5000
        self.assertIsInstance(self.outcome(self.client.put(long, "x")), TooLarge)
        self.assertEqual(self.session_of("key-14")._unanswered, set())
        error = self.outcome(self.client.put_many({"key-14": "small", "k" * 5000: "x"}))
        self.assertIsInstance(error, ManyFailed)
        self.assertEqual([*error.results], ["key-14"])
        self.assertIsInstance(error.errors["k" * 5000], TooLarge)

    def test_first_writes(self) -> None:
        """In the first writes of a client, keys that are too long fail, and the others succeed."""
        client = self.cluster.client()
        long = [client.put("k" * 5000 + str(number), "x") for number in range(9)]
        good = [client.increment(f"key-{number}", 1) for number in range(9)]
        for write in long:
            self.assertIsInstance(self.outcome(write), TooLarge)
        self.result(gatherResults(good))


class ForwardingTests(ExactlyOnceCase):
    """Three nodes, and writes that one of them forwards."""

    size = 3
    partitions = 16

    def on(self, number: int) -> str:
        """A key that this node owns."""
        return self.cluster.key_of(number)

    def test_a_frozen_leader(self) -> None:
        """If the leader hangs, a write succeeds soon after another node has become leader."""
        key = self.on(2)
        for write in (
            lambda: self.client.put(key, "7"),
            lambda: self.client.increment(key, 5),
            lambda: self.client.put_many({key: "1", key + "{" + key: "2"}),
        ):
            self.result(self.client.put(key, "0"))
            self.cluster.run(3.0)
            self.network.host(ip_of(2)).freeze()
            started = self.network.clock.now
            self.result(write())
            self.assertLess(self.network.clock.now - started, 2.5)
            self.network.host(ip_of(2)).thaw()
            self.cluster.run(8.0)

    def test_lost_on_either_way(self) -> None:
        """The sum is exact, whether the client or the forwarding node misses the answer."""
        client = self.cluster.client(1)
        key = self.on(2)
        self.result(client.put(key, "0"))
        expected = 0
        for one, other in ((CLIENT_IP, ip_of(2)), (ip_of(1), ip_of(2)), (CLIENT_IP, ip_of(1))):
            for seconds in (0.0005, 0.0015, 0.0025):
                expected += 1
                writing = client.increment(key)
                self.cluster.run(seconds)
                with self.network.cut(one, other):
                    self.cluster.run(2.0)
                self.assertEqual(self.result(writing).number, expected)
        self.assertEqual(self.number(key), expected)

    def test_a_node_in_between_never_sends_twice(self) -> None:
        """C3: a forwarding node does not know the outcome of a write. It never sends one twice,
        with or without a session."""
        key = self.on(2)
        client = self.cluster.client(1, 3)
        self.result(client.put(key, "0"))
        with self.network.cut(CLIENT_IP, ip_of(2)):
            self.cluster.run(6.0)
            self.result(client.put(key, "0"))  # opens a session for the new way
            self.network.host(ip_of(2)).freeze()
            between = self.boxes_to(2)
            counted = self.result(client.increment(key))
        self.assertEqual(counted.number, 1, "another node leads by now")
        self.network.host(ip_of(2)).thaw()
        self.cluster.run(3.0)
        self.assertEqual(self.number(key), 1)
        sent = self.asked["Increment"] - len(between)
        self.assertGreater(len(between), 0)
        self.assertLessEqual(len(between), sent)

    def boxes_to(self, number: int) -> list[SimulatedTransport]:
        """Count the increments that another node sends to this one."""
        seen: list[SimulatedTransport] = []
        before: Callable[[SimulatedTransport, bytes], None] = self.network.overhear

        def overhear(transport: SimulatedTransport, data: bytes) -> None:
            before(transport, data)
            if transport.other.host.ip == ip_of(number) and transport.host.ip != CLIENT_IP:
                seen.extend([transport] * data.count(b"Increment"))

        self.network.overhear = overhear
        return seen
