"""Watches: the changes of keys, in the whole cluster."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Change, Client, Watch
from kvtwist.client.kv.watching.watch_polls import Polls
from kvtwist.core.cluster.groups import group_of
from kvtwist.core.state import changes
from kvtwist.core.state.changes import VALUE_BYTES_MAX
from kvtwist.errors import Compacted, Overloaded, Unavailable
from kvtwist.node.limits import Limits
from tests.cluster import MemoryCluster
from tests.durable import DurableCluster, replicas_of


def forget(history):
    history.forget_until(history.revision)


class Watcher:
    """A program that follows a watch.

    :ivar changes: those that it has got.
    :ivar known: the keys that it knows, with their values.
    """

    def __init__(self, watch: Watch) -> None:
        self.watch = watch
        self.changes: list[Change] = []
        self.known: dict[bytes, bytes] = {}
        self.following = Deferred.fromCoroutine(self._follow())

    async def _follow(self) -> None:
        async for change in self.watch:
            self.changes.append(change)
            if change.kind == "put":
                self.known[change.key] = change.value
            else:
                self.known.pop(change.key, None)

    def take(self) -> list[tuple[str, bytes, bytes]]:
        """The changes since the last call."""
        taken = [(kind, key, value) for kind, key, value, _ in self.changes]
        self.changes.clear()
        return taken


class WatchCase(SynchronousTestCase):
    cluster: MemoryCluster
    client: Client

    def setUp(self) -> None:
        self.cluster = self.make_cluster()
        self.cluster.found()
        self.client = self.cluster.client()

    def make_cluster(self) -> MemoryCluster:
        return DurableCluster(3, partitions=4)

    def result(self, deferred: Deferred[Any]) -> Any:
        return self.cluster.network.result_of(deferred)

    def put(self, key: str, value: str = "1") -> int:
        version: int = self.result(self.client.put(key, value))
        return version

    def watch(self, *arguments: Any, **options: Any) -> Watcher:
        """Begin to watch."""
        watcher = Watcher(self.client.watch(*arguments, **options))
        self.cluster.run(0.5)
        return watcher

    def next(self, watch: Watch) -> Deferred[Change]:
        return Deferred.fromCoroutine(watch.__anext__())

    def scanned(self, prefix: str = "") -> tuple[dict[bytes, bytes], bytes | None]:
        """What a scan finds, and its cursor."""
        scan = self.client.scan(prefix)

        async def items() -> dict[bytes, bytes]:
            return {item.key: item.value async for item in scan}

        return self.result(Deferred.fromCoroutine(items())), scan.cursor


class MemoryTests(WatchCase):
    """What holds for all clusters, with one in memory."""

    def make_cluster(self) -> MemoryCluster:
        return MemoryCluster(3)

    def test_a_cursor_from_the_middle_of_a_page(self):
        _, cursor = self.scanned("{a}")
        keys = [b"{a}%d" % number for number in range(5)]
        for key in keys:
            self.put(key)
        watch = self.client.watch("{a}", after=cursor)
        self.assertEqual(self.result(self.next(watch)).key, keys[0])
        rest = self.watch("{a}", after=watch.cursor)
        self.assertEqual([each.key for each in rest.changes], keys[1:])

    def test_changes(self) -> None:
        """The program gets each change of the keys with the prefix, soon after it was made."""
        self.put("user:0")
        watcher = self.watch("user:")
        version = self.put("user:1", "alice")
        self.put("other")
        self.cluster.run(0.01)
        self.assertEqual(watcher.changes, [Change("put", b"user:1", b"alice", version)])
        watcher.take()
        self.result(self.client.delete("user:1"))
        self.result(self.client.put("user:2", "bob", ttl_seconds=1))
        self.cluster.run(3.0)
        self.assertEqual(
            watcher.take(),
            [("deleted", b"user:1", b""), ("put", b"user:2", b"bob"), ("expired", b"user:2", b"")],
        )

    def test_quiet(self) -> None:
        """A watch goes on after a long time without a change."""
        watcher = self.watch("a")
        for number in range(3):
            self.cluster.run(100.0)
            self.put("a", str(number))
            self.put("b")
        self.cluster.run(0.01)
        self.assertEqual([value for _, _, value in watcher.take()], [b"0", b"1", b"2"])

    def test_cursor(self) -> None:
        """Another watch goes on after the last change that the program has got."""
        watch = self.client.watch("{a}")
        self.assertIsNone(watch.cursor)
        waiting = self.next(watch)
        self.cluster.run(0.5)
        for number in range(5):
            self.put(f"{{a}}{number}")
        first = self.result(waiting)
        second = self.result(self.next(watch))
        self.assertEqual((first.key, second.key), (b"{a}0", b"{a}1"))
        later = self.watch("{a}", after=watch.cursor)
        self.assertEqual([*later.known], [b"{a}2", b"{a}3", b"{a}4"])

    def test_after_a_scan(self) -> None:
        """With the cursor of a scan, the watch has all changes since then."""
        for number in range(50):
            self.put(f"a{number}")
        known, cursor = self.scanned()
        self.put("a7", "new")
        self.result(self.client.delete("a8"))
        watcher = self.watch(after=cursor)
        self.assertEqual({*watcher.take()}, {("put", b"a7", b"new"), ("deleted", b"a8", b"")})
        self.assertEqual(len(known), 50)
        self.assertIsNotNone(self.scanned("nothing")[1])

    def test_tag(self) -> None:
        """Keys with the same tag are in one partition, so their changes are in order."""
        watcher = self.watch("{cart:7}:")
        for number in range(20):
            self.put(f"{{cart:7}}:{number % 7}", str(number))
        self.cluster.run(0.1)
        values = [b"%d" % number for number in range(20)]
        self.assertEqual([value for _, _, value in watcher.take()], values)
        self.assertEqual(len(watcher.watch.cursor or b""), 19)

    def test_long_values(self) -> None:
        """Long values come, too. If one is overwritten meanwhile, the program gets the later
        one."""
        watcher = self.watch()
        self.put("a", "x" * (VALUE_BYTES_MAX + 1))
        self.cluster.run(0.1)
        self.assertEqual(len(watcher.take()[0][2]), VALUE_BYTES_MAX + 1)
        cursor = watcher.watch.cursor
        self.put("a", "y" * (VALUE_BYTES_MAX + 1))
        self.put("a", "z" * (VALUE_BYTES_MAX + 1))
        later = self.watch(after=cursor)
        self.assertEqual([value[:1] for _, _, value in later.take()], [b"z"])

    def test_slow_program(self) -> None:
        """A program that is slow gets all changes later."""
        watch = self.client.watch()
        waiting = self.next(watch)
        self.cluster.run(0.5)
        for number in range(300):
            self.put(f"key-{number % 10}", str(number))
        found = [self.result(waiting)]
        while len(found) < 300:
            found.append(self.result(self.next(watch)))
            self.cluster.run(0.2)
        self.assertEqual({int(change.value) for change in found}, {*range(300)})

    def test_cancelled(self) -> None:
        """A program may stop to wait for the next change, and wait again. It misses nothing."""
        watch = self.client.watch()
        for number in range(3):
            waiting = self.next(watch)
            self.cluster.run(0.5)
            waiting.cancel()
            self.failureResultOf(waiting, CancelledError)
            self.put("a", str(number))
            self.assertEqual(self.result(self.next(watch)).value, b"%d" % number)

    def test_closed(self) -> None:
        """A watch that was closed leaves nothing running in the client. Its loop ends."""
        before = len(self.cluster.network.timers())
        watcher = self.watch()
        self.result(Deferred.fromCoroutine(watcher.watch.aclose()))
        self.assertIsNone(self.successResultOf(watcher.following))
        self.assertFalse(watcher.watch._polls._working)
        self.put("a")
        self.cluster.run(35.0)
        self.assertEqual(watcher.take(), [])
        self.assertLessEqual(len(self.cluster.network.timers()), before)
        self.assertEqual(self.flushLoggedErrors(), [])

    def test_a_reader_that_is_destroyed(self):
        """As at the end of a program."""

        async def read():
            async with self.client.watch("", timeout_seconds=3) as watch:
                await anext(watch)

        reading = Deferred.fromCoroutine(reader := read())
        self.cluster.run(1.0)
        reader.close()
        self.cluster.run(3.0)
        self.assertNoResult(reading)

    def test_closed_client(self) -> None:
        """If the client is closed, the program gets an error."""
        watcher = self.watch()
        self.client.close()
        self.cluster.run(0.1)
        error = self.failureResultOf(watcher.following, Unavailable).value
        self.assertIn("the client is closed", str(error))

    def test_wrong_cursors(self) -> None:
        """A cursor must come from a scan or a watch of these keys, and of this cluster."""
        self.assertRaises(TypeError, self.client.watch, after="text")
        for wrong in (b"", b"\x02" * 19, b"\x01" * 20, b"\x01" * 9):
            self.assertRaises(ValueError, self.client.watch, after=wrong)
        _, cursor = self.scanned("{tag}")
        assert cursor is not None
        self.failureResultOf(self.watch(after=cursor).following, ValueError)
        _, cursor = self.scanned()
        assert cursor is not None
        other = cursor[:1] + b"12345678" + cursor[9:]
        self.failureResultOf(self.watch(after=other).following, Compacted)

    def test_a_node_in_memory_restarts(self) -> None:
        """Its changes are lost, and the program gets to know that."""
        for number in range(9):
            self.put(f"a{number}")
        watcher = self.watch()
        self.cluster.crash(1)
        self.cluster.start_node(1)
        self.cluster.run(6.0)
        self.failureResultOf(watcher.following, Compacted)


class DiskTests(MemoryTests):
    def make_cluster(self) -> MemoryCluster:
        return DurableCluster(3, partitions=4)

    def test_a_node_in_memory_restarts(self) -> None:
        """See `FailureTests` for nodes with disks."""


class FailureTests(WatchCase):
    """Nodes with disks fail."""

    def assert_follows(self, watcher: Watcher, seconds: float = 6.0) -> None:
        """The program knows what a scan finds, and has got each last change."""
        for number in range(40):
            self.put(f"key-{number}", f"{self.cluster.network.clock.now}")
        self.cluster.run(seconds)
        self.assertNoResult(watcher.following)
        self.assertEqual(watcher.known, self.scanned()[0])

    def test_a_node_dies(self) -> None:
        """The watch goes on with the next leaders, and again when the node is back."""
        watcher = self.watch()
        for number in (1, 2, 3):
            self.cluster.crash(number)
            self.assert_follows(watcher)
            self.cluster.start_node(number)
            self.assert_follows(watcher)

    def test_a_frozen_node(self) -> None:
        """A node that is frozen for a while costs some seconds, and no change."""
        watcher = self.watch()
        host = self.cluster.nodes[1]._reactor
        host.freeze()
        self.assert_follows(watcher, 8.0)
        host.thaw()
        self.assert_follows(watcher)

    def test_leaders_change(self) -> None:
        """Each change of a leader is noticed at once."""
        watcher = self.watch()
        for _ in range(5):
            for node in self.cluster.nodes.values():
                for replica in replicas_of(node).all().values():
                    if replica.leads:
                        replica.hand_over(replica.closest_followers()[0])
            self.cluster.run(0.3)
            self.assert_follows(watcher, 0.5)

    def test_no_majority(self) -> None:
        """Without a leader the program gets an error. It can go on later with the same watch."""
        watcher = self.watch()
        self.cluster.crash(1)
        self.cluster.crash(2)
        self.cluster.run(12.0)
        self.failureResultOf(watcher.following, Unavailable)
        self.cluster.start(1, 2)
        self.cluster.run(2.0)
        self.assert_follows(Watcher(watcher.watch))

    def test_leader_has_forgotten(self) -> None:
        """If the leader has forgotten changes, another replica has them. If none has them, the
        program gets an error."""
        self.put("a", "1")
        _, cursor = self.scanned()
        self.put("a", "2")
        self.cluster.run(0.5)
        group = group_of(self.cluster.nodes[1].cluster.founded().partition_of(b"a"))
        replicas = [replicas_of(node).all()[group] for node in self.cluster.nodes.values()]
        for replica in sorted(replicas, key=lambda each: not each.leads):  # the leader first
            self.assertEqual(self.watch(after=cursor).take(), [("put", b"a", b"2")])
            assert replica.partitions[0].history is not None
            forget(replica.partitions[0].history)
        self.failureResultOf(self.watch(after=cursor).following, Compacted)

    def test_the_only_replica_that_remembers_is_away(self):
        """Mirrors and recipes scan again after `Compacted`, so it must not take a whole timeout."""
        key = self.cluster.key_of(1)
        _, cursor = self.scanned()
        self.put(key)
        self.cluster.run(0.5)
        group = group_of(self.cluster.nodes[1].cluster.founded().partition_of(key.encode()))
        for number in (2, 3):
            forget(replicas_of(self.cluster.nodes[number]).all()[group].partitions[0].history)
        self.cluster.network.host(self.cluster.addresses[0].host).freeze()
        change = Deferred.fromCoroutine(anext(self.client.watch(after=cursor)))
        self.cluster.run(2.5)
        self.failureResultOf(change, Compacted)

    def catch_up_from_a_follower(self, on_request, limit=("EXAMINED_MAX", 5)):
        """The leader has forgotten four pages and a bit. Seed 561356 of the nodes' simulation."""
        self.patch(changes, *limit)
        _, cursor = self.scanned()
        for number in range(22):
            self.put("a", f"{number:02}")
        self.cluster.run(0.5)
        partition, ask = self.cluster.nodes[1].cluster.founded().partition_of(b"a"), Polls._ask
        for node in self.cluster.nodes.values():
            if (replica := replicas_of(node).all()[group_of(partition)]).leads:
                forget(replica.partitions[0].history)

        def noted(watch, address, numbers, *arguments, **stale):
            if partition in numbers:
                on_request(address if stale else None)
            return ask(watch, address, numbers, *arguments, **stale)

        self.patch(Polls, "_ask", noted)
        watcher = self.watch(after=cursor)
        self.cluster.run(5)
        self.assertEqual(watcher.take(), [("put", b"a", b"%02d" % each) for each in range(22)])

    def test_one_request_for_each_page_of_a_follower(self):
        asked = []
        self.catch_up_from_a_follower(asked.append)
        self.assertEqual(asked, [None, *[asked[1]] * 5, None])

    def test_pages_that_are_full_of_bytes(self):
        asked = []
        self.catch_up_from_a_follower(asked.append, ("READ_BYTES_MAX", 15))
        self.assertEqual(asked, [None, *[asked[1]] * 5, None])

    def test_the_follower_crashes_between_pages(self):
        asked = []
        numbers = {node.cluster.me.address: n for n, node in self.cluster.nodes.items()}

        def crash(follower):
            asked.append(follower)
            if len(asked) == 3:
                self.cluster.crash(numbers[follower.address])

        self.catch_up_from_a_follower(crash)
        self.assertEqual(len({*filter(None, asked)}), 2)

    def test_all_nodes_restart(self) -> None:
        """The watch goes on from its cursor."""
        watcher = self.watch()
        self.assert_follows(watcher)
        for number in (1, 2, 3):
            self.cluster.crash(number)
        self.cluster.start()
        self.assert_follows(watcher)


class LimitTests(WatchCase):
    def make_cluster(self) -> MemoryCluster:
        return MemoryCluster(1, limits=Limits(parked_requests_max=2))

    def test_many_watches(self) -> None:
        """A client has a limited number of watches. The error names the limit."""
        watchers = [self.watch() for _ in range(3)]
        error = self.failureResultOf(watchers[2].following, Overloaded).value
        self.assertIn("parked_requests_max", str(error))
