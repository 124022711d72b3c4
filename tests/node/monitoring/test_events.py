"""What a node tells people: `kvtwist.core.events` explains each kind of event."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from twisted.internet.task import Clock
from twisted.logger import LogLevel, capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from kvtwist import __version__
from kvtwist.core.events import Event
from kvtwist.core.raft import Cause, Role, RoleChange
from kvtwist.errors import DiskFull, StoreFailed
from kvtwist.node.events import EVENTS_MAX, NodeEvents
from kvtwist.node.limits import Limits
from tests.cluster import MemoryCluster
from tests.durable import DurableCase, replicas_of
from tests.inside import partitions_of


class NodeEventsTests(SynchronousTestCase):
    """The list itself."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.events = NodeEvents(self.clock, "node-1", self.clock.seconds)

    def test_numbers(self) -> None:
        """Events are numbered from 1. A reader asks for those after the last one that it has."""
        self.assertEqual(self.events.after(0), [])
        self.events.add("stopping")
        self.clock.advance(2.0)
        self.events.add("disk", condition="open")
        first = Event(1, 0.0, "node-1", "stopping", {})
        second = Event(2, 2.0, "node-1", "disk", {"condition": "open"})
        self.assertEqual(self.events.after(0), [first, second])
        self.assertEqual(self.events.after(1), [second])
        self.assertEqual(self.events.after(2), [])

    def test_missed(self) -> None:
        """The list has a limit. A reader learns how many events it has missed."""
        for _ in range(EVENTS_MAX + 5):
            self.events.add("stopping")
        self.assertEqual(self.events.after(0)[0].kind, "stopping", "a new reader missed nothing")
        missed, oldest = self.events.after(2)[:2]
        self.assertEqual((missed.number, missed.kind, missed.fields), (5, "missed", {"count": 3}))
        self.assertEqual((oldest.number, oldest.kind), (6, "stopping"))
        self.assertEqual(self.events.after(5)[0], oldest)

    def test_an_overload_is_logged_once_a_minute(self) -> None:
        for limit, count in (("connections_max", 0), ("cpu", 2)):
            with capturedLogs() as lines:
                for _ in range(100):
                    self.events.refused(limit)
                    self.clock.advance(1.0)
            self.assertEqual([each["log_level"] for each in lines], [LogLevel.warn] * count)
        self.assertRegex(formatEvent(lines[0]), "overloaded.*kvcli top")

    def test_counted(self) -> None:
        """Many refusals are one event a second for each limit."""
        for _ in range(500):
            self.events.refused("connections_max")
        self.events.refused("held_bytes_max")
        self.events.dropped("invalid Raft messages")
        self.assertEqual(self.events.after(0), [])
        self.clock.advance(1.0)
        self.assertEqual(
            [(event.kind, event.fields) for event in self.events.after(0)],
            [
                ("refused", {"limit": "connections_max", "count": 500}),
                ("refused", {"limit": "held_bytes_max", "count": 1}),
                ("dropped", {"reason": "invalid Raft messages", "count": 1}),
            ],
        )
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_counted_at_the_end(self) -> None:
        """A node that stops has no timer left, and no count is lost."""
        self.events.refused("connections_max")
        self.events.stop()
        self.assertEqual(self.clock.getDelayedCalls(), [])
        self.assertEqual([event.kind for event in self.events.after(0)], ["refused"])

    def test_listeners(self) -> None:
        """A listener gets each event."""
        heard: list[Event] = []
        self.events.listen(heard.append)
        self.events.add("stopping")
        self.assertEqual(heard, self.events.after(0))

    def test_a_listener_that_fails(self) -> None:
        """A bug in a listener is logged once. It harms neither the node nor other listeners."""
        heard: list[Event] = []

        def fail(_: Event) -> None:
            raise ValueError("a bug")

        stop_listening = self.events.listen(fail)
        self.events.listen(heard.append)
        self.events.add("stopping")
        self.events.add("stopping")
        self.assertEqual(heard, self.events.after(0))
        self.assertEqual(len(self.flushLoggedErrors(ValueError)), 1)
        stop_listening()

    def test_a_reader_that_ends_another(self) -> None:
        """All others that wait for the next event still get it."""
        first, second, third = [self.events.next_event() for _ in range(3)]
        first.addCallback(lambda _: second.cancel())
        self.events.add("stopping")
        self.clock.advance(0.0)
        self.successResultOf(third)

    def test_meta_group(self) -> None:
        """The meta group has no events."""
        self.events.replica_changed_role(1, RoleChange(Role.FOLLOWER, 2, Cause.TERM))
        self.assertEqual(self.events.after(0), [])


class ClusterTests(DurableCase):
    """Three nodes on disk, which have just founded their cluster."""

    size = 3

    def events(self, kind: str, *numbers: int, after: int = 0) -> list[dict[str, Any]]:
        """The fields of the events of one kind, on these nodes; on all by default."""
        nodes = self.cluster.nodes
        return [
            dict(event.fields)
            for number in numbers or sorted(nodes)
            for event in nodes[number].events.after(after)
            if event.kind == kind
        ]

    def write_until(self, is_so: Callable[[], Any]) -> None:
        """Write to all partitions until *is_so*."""
        for number in range(100):
            if is_so():
                return
            self.client.put(f"key-{number}", "value").addErrback(lambda _: None)
            self.cluster.run(0.05)
        self.fail("not so within 5 s")

    def test_bootstrap(self) -> None:
        """Each node says how it started, and each partition has a leader with a majority of
        votes."""
        started = {"version": __version__, "how": "founded"}
        self.assertEqual(self.events("started"), [started] * 3)
        won = [event for event in self.events("role") if event["role"] == "leader"]
        self.assertEqual({event["partition"] for event in won}, set(range(self.partitions)))
        for event in won:
            self.assertGreaterEqual(len(event["votes"]), 2)
            self.assertLessEqual(set(event["votes"]), {"node-1", "node-2", "node-3"})

    def test_requests_make_none(self) -> None:
        """Requests make no events."""
        self.cluster.run(10.0)
        before = [node.events.latest for node in self.cluster.nodes.values()]
        for number in range(50):
            self.put(f"key-{number}", "value")
            self.get(f"key-{number}")
        self.assertEqual([node.events.latest for node in self.cluster.nodes.values()], before)

    def test_lost_and_back(self) -> None:
        """The others say that a node is silent, elect other leaders, and hand its partitions back
        when it has returned."""
        self.cluster.run(10.0)
        topology = self.cluster.nodes[1].cluster.founded()
        owned = {
            number for number in range(self.partitions) if topology.owner(number).name == "node-3"
        }
        self.assertTrue(owned, "the test needs a node with partitions")
        before = {number: self.cluster.nodes[number].events.latest for number in (1, 2)}

        self.cluster.crash(3)
        self.cluster.run(5.0)
        new = [
            event for at, last in before.items() for event in self.events("role", at, after=last)
        ]
        self.assertEqual({e["partition"] for e in new if e["role"] == "leader"}, owned)
        self.cluster.start(3)
        self.cluster.run(15.0)
        for number, last in before.items():
            self.assertEqual(self.events("silent", number, after=last), [{"member": "node-3"}])
            (alive,) = self.events("alive", number, after=last)
            self.assertTrue(4.5 < alive["seconds"] < 5.5, alive)
        moved = [each for at in before for each in self.events("hand_over", at, after=before[at])]
        self.assertEqual({each["partition"] for each in moved}, owned)
        self.assertEqual({(each["to"], each["cause"]) for each in moved}, {("node-3", "owner")})
        self.assertEqual(self.events("started", 3), [{"version": __version__, "how": "back"}])

    def test_stopping(self) -> None:
        """A node that stops hands over its leaderships, and says so."""
        node = self.cluster.nodes[1]
        led = {each for each in range(self.partitions) if partitions_of(node).leads(each)}
        self.assertTrue(led)
        self.result(node.stopService())
        self.assertEqual(len(self.events("stopping", 1)), 1)
        moved = self.events("hand_over", 1)
        self.assertEqual({each["partition"] for each in moved if each["cause"] == "stopping"}, led)

    def test_full_disk(self) -> None:
        """A full disk is an event, and so is its end."""
        self.cluster.disks[1].problem = DiskFull("the disk is full")
        self.write_until(lambda: self.events("disk", 1))
        self.cluster.run(1.0)
        self.cluster.disks[1].problem = None
        self.cluster.run(3.0)
        conditions = [event["condition"] for event in self.events("disk", 1)]
        self.assertEqual(conditions, ["full", "open"])

    def test_failed_disk(self) -> None:
        """A disk that fails is an event, with the reason."""
        self.cluster.disks[1].problem = StoreFailed("no answer from the disk")
        self.write_until(lambda: self.events("disk", 1))
        (event,) = self.events("disk", 1)
        self.assertEqual(event, {"condition": "failed", "reason": "no answer from the disk"})

    def test_stopped_replica(self) -> None:
        """A replica that stops is an event, with the reason."""
        replica = replicas_of(self.cluster.nodes[1]).replica(3)
        self.patch(replica, "tick", lambda *_: 1 / 0)
        self.cluster.run(0.1)
        self.flushLoggedErrors(ZeroDivisionError)
        (event,) = self.events("replica_stopped", 1)
        self.assertEqual(event["partition"], 1)
        self.assertIn("division by zero", event["reason"])


class MemoryTests(SynchronousTestCase):
    """Clusters in memory."""

    def test_silent(self) -> None:
        """A member that is gone, and one that returns, are events, although there are no
        heartbeats."""
        cluster = MemoryCluster()
        cluster.found()
        cluster.run(10.0)
        node = cluster.nodes[1]
        cluster.crash(3)
        cluster.run(5.0)
        cluster.start(3)
        cluster.run(5.0)
        silent, alive = node.events.after(1)
        self.assertEqual((silent.kind, silent.fields), ("silent", {"member": "node-3"}))
        self.assertEqual((alive.kind, alive.fields["member"]), ("alive", "node-3"))
        (started,) = cluster.nodes[3].events.after(0)
        self.assertEqual(started.fields["how"], "empty")

    def test_refused(self) -> None:
        """Requests and connections over a limit are counted."""
        cluster = MemoryCluster(1, limits=Limits(requests_in_flight_max=1, connections_max=1))
        cluster.found()
        clients = [cluster.client() for _ in range(3)]
        for client in clients:
            client.get("key").addErrback(lambda _: None)
        cluster.run(0.5)
        cluster.run(2.0)
        limits = {event.fields.get("limit") for event in cluster.nodes[1].events.after(1)}
        self.assertEqual(limits, {"connections_max"})
