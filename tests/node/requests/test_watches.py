"""The command `Watch`: a node answers when something has changed."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

from kvtwist.core.address import Address
from kvtwist.core.cluster.groups import group_of
from kvtwist.core.state.changes import DELETED, EXPIRED, PUT
from kvtwist.errors import Overloaded, Refused
from kvtwist.node.limits import Limits
from kvtwist.node.requests import watches
from kvtwist.wire.commands import Watch
from tests.cluster import PORT, MemoryCluster, ip_of
from tests.durable import DurableCase, shorten_logs
from tests.inside import partitions_of
from tests.wire.loopback import Outcome


class WatchCase(DurableCase):
    """Watches the one partition of a cluster."""

    partitions = 1

    def ask(self, node: int = 1, after: int | None = None, **arguments: Any) -> Outcome:
        """Ask a node for changes after a revision."""
        address = Address(ip_of(node), PORT)
        arguments = {"watched": [0], "timeout_ms": 30_000} | arguments
        if after is not None:
            arguments["revisions"] = [after]
        answer = Outcome(self.client.ask(address, Watch, arguments, 35.0))
        self.cluster.run(0.1)
        return answer

    def keys(self, answer: Outcome) -> list[bytes]:
        """The keys in the answer, which must be there."""
        self.assertEqual(answer.ends, 1)
        found: list[bytes] = answer.answer["keys"]
        return found

    def leader(self) -> int:
        nodes = self.cluster.nodes.items()
        return next(number for number, node in nodes if partitions_of(node).leads(0))


class WatchTests(WatchCase):
    """One node with a disk."""

    def test_changes(self) -> None:
        """The answer has each change since a revision, with its kind."""
        first = self.put("a", "1")
        self.assertEqual(self.result(self.client.put("b", "2", ttl_seconds=1.0)), first + 1)
        self.result(self.client.delete("a"))
        self.cluster.run(4.0)
        answer = self.ask(after=first - 1).answer
        self.assertEqual(answer["kinds"], (PUT, PUT, DELETED, EXPIRED))
        self.assertEqual(answer["keys"], [b"a", b"b", b"a", b"b"])
        self.assertEqual(answer["values"], [b"1", b"2", b"", b""])
        self.assertEqual(answer["versions"], tuple(range(first, first + 4)))
        self.assertEqual((answer["watched"], answer["revisions"]), ((0,), (first + 3,)))
        self.assertEqual(answer["forgotten"], ())

    def test_beginning(self) -> None:
        """Without a revision, the answer comes at once. It has the current revision."""
        version = self.put("a", "1")
        answer = self.ask()
        self.assertEqual((self.keys(answer), answer.answer["revisions"]), ([], (version,)))

    def test_next_change(self) -> None:
        """If nothing has changed, the answer comes with the next change of such a key."""
        version = self.put("a", "1")
        answer = self.ask(after=version, prefix=b"user:")
        self.put("b", "1")
        self.put("use", "1")
        self.assertEqual(answer.ends, 0)
        self.put("user:", "1")
        self.cluster.run(0.01)
        self.assertEqual(self.keys(answer), [b"user:"])

    def test_nothing_happens(self) -> None:
        """When the time is up, the answer has the new revisions. So a client that watches a quiet
        prefix in a busy partition never falls behind."""
        version = self.put("a", "1")
        answer = self.ask(after=version, prefix=b"user:", timeout_ms=1000)
        last = self.put("b", "1")
        self.cluster.run(1.0)
        self.assertEqual((self.keys(answer), answer.answer["revisions"]), ([], (last,)))

    def test_stop(self) -> None:
        """A node that stops does not wait for watchers."""
        answer = self.ask(after=self.put("a", "1"))
        stopped = Outcome(self.cluster.nodes[1].stopService())
        self.cluster.run(0.5)
        self.assertEqual((self.keys(answer), stopped.ends), ([], 1))

    def test_forgotten(self) -> None:
        """The answer says if changes are missing, or if there never was such a revision."""
        version = self.put("a", "1")
        self.cluster.run(1.0)
        self.cluster.crash(1, kept=1000)
        self.restart()
        self.put("a", "2")
        for after in (version - 1, version + 100):
            answer = self.ask(after=after).answer
            self.assertEqual((answer["forgotten"], answer["watched"]), ((0,), ()))
        self.assertEqual(self.keys(self.ask(after=version)), [b"a"])

    def test_bad_requests(self) -> None:
        """Requests that can never be answered are refused."""
        self.assertIsInstance(self.ask(watched=[0, 1]).error, Refused)
        self.assertIsInstance(self.ask(watched=[0, 0], revisions=[1]).error, Refused)

    def test_other_watchers(self) -> None:
        """A change wakes only those who wait for such a key. They leave nothing behind."""
        version = self.put("a", "1")
        answers = {
            prefix: self.ask(after=version, prefix=prefix)
            for prefix in (b"", b"a", b"ab", b"abc", b"b", b"abx")
        }
        answers[b"twice"] = self.ask(after=version, prefix=b"a")
        self.put("ab", "1")
        self.cluster.run(0.1)
        woken = {prefix for prefix, answer in answers.items() if answer.ends}
        self.assertEqual(woken, {b"", b"a", b"ab", b"twice"})
        self.put("abc", "1")
        self.put("abx", "1")
        self.put("b", "1")
        self.cluster.run(0.1)
        self.assertTrue(all(answer.ends for answer in answers.values()))
        self.assertIsNone(partitions_of(self.cluster.nodes[1]).history.on_change)

    def test_many_lengths(self) -> None:
        """The prefixes have a limited number of lengths, because each costs time at each put."""
        self.patch(watches, "PREFIX_LENGTHS_MAX", 2)
        version = self.put("a", "1")
        for prefix in (b"a", b"bb", b"b"):
            self.assertEqual(self.ask(after=version, prefix=prefix).ends, 0)
        self.assertIsInstance(self.ask(after=version, prefix=b"ccc").error, Overloaded)

    def test_busy_keys(self) -> None:
        """Watchers that wake together get later changes together. So they do not slow the puts."""
        version = self.put("a", "1")
        self.patch(watches, "WAKE_SECONDS", 0.1)
        woken = [self.ask(after=version) for _ in range(3)]
        version = self.put("a", "2")
        self.cluster.run(0.01)
        self.assertEqual([self.keys(each) for each in woken], [[b"a"]] * 3)
        answer = self.ask(after=version)
        self.put("a", "3")
        self.put("b", "1")
        self.assertEqual(answer.ends, 0)
        self.cluster.run(0.3)
        self.assertEqual(self.keys(answer), [b"a", b"b"])


class CheckpointTests(WatchCase):
    """What a client of any release gets while other keys are written."""

    def setUp(self) -> None:
        self.cluster = MemoryCluster(1, Limits(watch_bytes_max=64_000), partitions=1)
        self.cluster.found()
        self.client = self.cluster.client()
        self.history = partitions_of(self.cluster.nodes[1]).changes(0)
        self.first = self.put("a", "1")

    def write(self, count: int) -> None:
        """Each change takes about 1,000 bytes. All are applied in one turn."""
        self.result(self.client.put_many({f"k{each}": bytes(800) for each in range(count)}))
        self.cluster.run(0.01)

    def test_answer_at_a_checkpoint(self) -> None:
        answer = self.ask(after=self.first, prefix=b"user:")
        self.write(8)
        self.assertEqual(answer.ends, 0)
        self.write(8)
        self.assertEqual((self.keys(answer), answer.answer["revisions"]), ([], (self.first + 16,)))

    def test_an_old_cursor_is_not_parked(self) -> None:
        self.write(16)
        answer = self.ask(after=self.first, prefix=b"user:")
        self.assertEqual((self.keys(answer), answer.answer["revisions"]), ([], (self.first + 16,)))
        self.assertEqual(self.ask(after=self.first + 16, prefix=b"user:").ends, 0)

    def test_no_history_is_needed(self) -> None:
        answer = self.ask(after=self.first, prefix=b"user:")
        self.write(500)
        self.assertGreater(self.history.forgotten, self.first)
        self.assertEqual((self.keys(answer), answer.answer["revisions"]), ([], (self.first + 500,)))

    def note(self, *keys: bytes) -> None:
        for key in keys:
            self.history.note(self.history.revision + 1, PUT, key, bytes(800))

    def test_a_change_after_a_burst(self) -> None:
        answer = self.ask(after=self.first, prefix=b"user:")
        self.note(*[b"other"] * 500, b"user:1", b"other", b"user:2")
        self.cluster.run(0.01)
        self.assertEqual(self.keys(answer), [b"user:1", b"user:2"])

    def test_a_change_before_a_burst_is_not_skipped(self) -> None:
        answer = self.ask(after=self.first, prefix=b"user:")
        self.note(b"user:1", *[b"other"] * 500, b"user:2")
        self.cluster.run(0.01)
        self.assertEqual(answer.answer["forgotten"], (0,))

    def test_a_snapshot_is_not_skipped(self) -> None:
        answer = self.ask(after=self.first, prefix=b"user:", timeout_ms=500)
        self.history.restart(self.first + 5)
        self.cluster.run(1.0)
        self.assertEqual(answer.answer["forgotten"], (0,))

    def test_a_change_while_its_request_is_held_back(self) -> None:
        """The time of the request ends before the delay for busy keys does."""
        self.patch(watches, "WAKE_SECONDS", 10.0)
        self.ask(after=self.first)
        answer = self.ask(after=self.put("a", "2"), prefix=b"user:", timeout_ms=500)
        self.put("user:1", "1")
        self.cluster.run(1.0)
        self.assertEqual(self.keys(answer), [b"user:1"])

    def test_a_change_while_others_are_woken(self) -> None:
        """A request is due twice before its turn comes."""
        self.patch(watches, "WOKEN_PER_TURN_MAX", 1)
        answers = [self.ask(after=self.first, prefix=b"user:") for _ in range(6)]
        self.note(b"user:1")
        self.cluster.nodes[1]._reactor.callLater(0, self.note, *[b"other"] * 16)
        self.cluster.run(0.1)
        self.assertEqual([self.keys(each) for each in answers], [[b"user:1"]] * 6)


class OffTests(WatchCase):
    def setUp(self) -> None:
        super().setUp()
        self.cluster.crash(1)
        self.cluster.limits = Limits(watch_bytes_max=0)
        self.restart()

    def test_off(self) -> None:
        """A node without a history refuses to watch, and names the option."""
        error = self.ask().error
        self.assertIsInstance(error, Refused)
        self.assertIn("--watch-bytes-max", str(error))


class MemoryTests(WatchCase):
    def setUp(self) -> None:
        self.cluster = MemoryCluster(1, partitions=1)  # type: ignore[assignment]
        self.cluster.found()
        self.client = self.cluster.client()

    def test_memory(self) -> None:
        """It works in a cluster in memory. After a restart all revisions are unknown."""
        version = self.put("a", "1")
        answer = self.ask(after=version)
        self.put("a", "2")
        self.cluster.run(0.1)
        self.assertEqual(self.keys(answer), [b"a"])
        self.cluster.crash(1)
        self.cluster.start_node(1)
        self.client = self.cluster.client()
        self.cluster.run(2.0)
        self.assertEqual(self.ask(after=version).answer["forgotten"], (0,))


class LeaderTests(WatchCase):
    size = 3

    def test_followers(self) -> None:
        """Only the leader answers. If the leader has forgotten changes, followers have them."""
        version = self.put("a", "1")
        leader = self.leader()
        follower = leader % 3 + 1
        answer = self.ask(follower, version - 1).answer
        self.assertEqual((answer["watched"], answer["forgotten"]), ((), ()))
        self.assertEqual(self.keys(self.ask(follower, version - 1, consistency=1)), [b"a"])
        ahead = self.ask(follower, version + 1, consistency=1).answer
        self.assertEqual((ahead["revisions"], ahead["keys"]), ((version + 1,), []))

    def test_another_leader(self) -> None:
        """When a node stops leading, the requests that wait there end. The next leader goes on
        from the same revision."""
        version = self.put("a", "1")
        leader = self.leader()
        replica = self.replicas(leader).all()[group_of(0)]
        waiting = self.ask(leader, version)
        replica.hand_over(replica.closest_followers()[0])
        self.cluster.run(0.2)
        self.assertEqual(waiting.answer["watched"], ())
        waiting = self.ask(self.leader(), version)
        self.assertEqual(waiting.ends, 0)
        self.put("a", "2")
        self.cluster.run(0.1)
        self.assertEqual(self.keys(waiting), [b"a"])

    def test_snapshot(self) -> None:
        """When a snapshot replaces the data of a replica, the replica forgets all earlier changes.
        It has no others to put between them and the next one."""
        shorten_logs(self, 20)
        version, leader = self.put("a", "1"), self.leader()
        follower = leader % 3 + 1
        with self.alone(follower):
            for number in range(60):
                last = self.put("a", str(number))
                self.cluster.run(0.1)
        self.cluster.run(5.0)
        self.put("b", "1")
        self.cluster.run(0.5)
        self.assertEqual(self.ask(follower, version, consistency=1).answer["forgotten"], (0,))
        self.assertEqual(self.keys(self.ask(follower, last, consistency=1)), [b"b"])

    def test_not_committed(self) -> None:
        """A change is in no answer before a majority has it."""
        leader = self.leader()
        client = self.cluster.client(leader)
        version = self.result(client.put("a", "1"))
        with self.alone(leader):
            putting = Outcome(client.put("a", "2"))
            self.cluster.run(0.1)
            answer = self.ask(leader, version, consistency=1)
            self.assertEqual((self.keys(answer), answer.answer["revisions"]), ([], (version,)))
        self.cluster.run(3.0)
        self.assertEqual(putting.ends, 1)

    @contextmanager
    def alone(self, number: int) -> Iterator[None]:
        """While this lasts, a node reaches no other one."""
        with ExitStack() as cuts:
            for other in {1, 2, 3} - {number}:
                cuts.enter_context(self.cluster.network.cut(ip_of(number), ip_of(other)))
            yield

    def test_no_majority(self) -> None:
        """A client may know a later revision than the leader. A leader without a majority does not
        claim that this revision never existed."""
        version, leader = self.put("a", "1"), self.leader()
        for number in {1, 2, 3} - {leader}:
            self.cluster.crash(number)
        answer = self.ask(leader, version + 1)
        self.cluster.run(3.0)
        self.assertEqual((answer.answer["watched"], answer.answer["forgotten"]), ((), ()))
