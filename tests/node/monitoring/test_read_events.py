"""The command `ReadEvents`, and a reader that follows the events of all nodes."""

from __future__ import annotations

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.address import Address
from kvtwist.core.events import Event
from kvtwist.core.timeline import EventTimeline
from kvtwist.wire.codecs.event_codec import EVENTS_BYTES_MAX, read_events, write_events
from kvtwist.wire.commands import ReadEvents
from kvtwist.wire.event_reader import HOLD_SECONDS, EventReader
from tests.cluster import CLIENT_IP, PORT, MemoryCluster, ip_of
from tests.durable import DurableCase
from tests.wire.loopback import Outcome


class CodecTests(SynchronousTestCase):
    def test_round_trip(self) -> None:
        """A reader gets the events of a node, on its own clock."""
        event = Event(7, 100.0, "node-1", "alive", {"member": "node-2", "seconds": 1.5})
        data = write_events([event], now_seconds=101.5)
        self.assertEqual(read_events(data, "node-1", 11.5), [event._replace(at_seconds=10.0)])

    def test_size(self) -> None:
        """An answer has a limit. It has the first events, and at least one."""
        events = [
            Event(at, 0.0, "node-1", "dropped", {"reason": "x" * 1000, "count": 1})
            for at in range(1, 100)
        ]
        data = write_events(events, 0.0)
        self.assertLess(len(data), EVENTS_BYTES_MAX)
        found = read_events(data, "node-1", 0.0)
        self.assertEqual(found, events[: len(found)])
        self.assertGreater(len(found), 50)
        huge = events[0]._replace(fields={"reason": "x" * EVENTS_BYTES_MAX, "count": 1})
        self.assertEqual(read_events(write_events([huge, huge], 0.0), "node-1", 0.0), [huge])

    def test_bad_data(self) -> None:
        """Anything else is refused."""
        for data in (b"", b"7", b"[7]", b"[[1]]", b'[[1, 2, "a", 3]]', b'[["1", 2, "a", {}]]'):
            with self.assertRaises(ValueError):
                read_events(data, "node-1", 0.0)

    def test_missing_fields(self) -> None:
        """An event of another release can lack a field. Then it is ignored, like a new kind, and
        the reader goes on."""
        leader = {"partition": 1, "role": "leader", "term": 2, "cause": "timeout"}
        for kind, fields in (
            ("silent", {}),
            ("silent", {"member": 7}),
            ("suspect", {"member": "node-2", "accusers": [7]}),
            ("role", leader),
            ("role", {**leader, "votes": [1]}),
        ):
            data = write_events([Event(1, 0.0, "node-1", kind, fields)], 0.0)
            (event,) = read_events(data, "node-1", 0.0)
            self.assertEqual(event.kind, "")
            EventTimeline().add(event)


class ReadEventsTests(SynchronousTestCase):
    """One node in memory."""

    def setUp(self) -> None:
        self.cluster = MemoryCluster(1)
        self.cluster.found()
        self.node = self.cluster.nodes[1]
        self.client = self.cluster.client()

    def read(self, after: int, timeout_ms: int = 2000) -> Outcome:
        arguments = {"after": after, "timeout_ms": timeout_ms}
        read = Outcome(self.client.ask(Address(ip_of(1), PORT), ReadEvents, arguments, 10.0))
        self.cluster.run(0.1)
        return read

    def kinds(self, answer: Any) -> list[str]:
        return [event.kind for event in read_events(answer["events"], answer["name"], 0.0)]

    def test_at_once(self) -> None:
        """If there are events after this number, the answer comes at once."""
        answer = self.read(0).answer
        self.assertEqual((answer["name"], answer["latest"]), ("node-1", 1))
        self.assertEqual(self.kinds(answer), ["started"])

    def test_next_event(self) -> None:
        """Else it comes with the next event, and with others of the same moment."""
        reading = self.read(1)
        self.assertEqual(reading.ends, 0)
        self.node.events.add("disk", condition="full", reason="a test")
        self.node.events.add("disk", condition="open")
        self.cluster.run(0.1)
        self.assertEqual(self.kinds(reading.answer), ["disk", "disk"])

    def test_nothing_happens(self) -> None:
        """After `timeout_ms` the answer has no events."""
        reading = self.read(1, 1000)
        self.cluster.run(0.8)
        self.assertEqual(reading.ends, 0)
        self.cluster.run(0.3)
        self.assertEqual((self.kinds(reading.answer), reading.answer["latest"]), ([], 1))
        self.node.events.add("stopping")  # no reader is left
        self.cluster.run(0.1)

    def test_after_a_restart(self) -> None:
        """A number from before a restart is answered at once, with a lower `latest`."""
        answer = self.read(100).answer
        self.assertEqual((self.kinds(answer), answer["latest"]), ([], 1))

    def test_stop(self) -> None:
        """A node that stops does not wait for readers of its events. Their last event says that it
        stops."""
        reading = self.read(1, 60_000)
        stopped = Outcome(self.node.stopService())
        late = self.read(2, 60_000)
        self.cluster.run(0.4)
        self.assertEqual(stopped.ends, 1)
        self.assertEqual(self.kinds(reading.answer), ["stopping"])
        self.assertIn("is stopping", str(late.error))


class ReaderTests(DurableCase):
    """Three nodes on disk, and a reader that follows them."""

    size = 3

    def setUp(self) -> None:
        super().setUp()
        self.events: list[Event] = []
        self.host = self.cluster.network.host(CLIENT_IP)
        self.reader = EventReader(self.host, self.client.ask, self.events.append)

    def assert_ordered(self, events: list[Event]) -> None:
        times = [event.at_seconds for event in events]
        self.assertEqual(times, sorted(times))

    def assert_complete(self, number: int) -> None:
        """All events of this run of the node were read once, in their order."""
        node = self.cluster.nodes[number]
        mine = [event for event in self.events if event.node == f"node-{number}"]
        numbers = [event.number for event in mine[-node.events.latest :]]
        self.assertEqual(numbers, list(range(1, node.events.latest + 1)))
        self.assert_ordered(mine)

    def test_earlier_events(self) -> None:
        """First come the events that the nodes still know, in the order of their times."""
        self.cluster.run(5.0)
        self.result(self.reader.start(self.cluster.addresses))
        for number in (1, 2, 3):
            self.assert_complete(number)
        self.assert_ordered(self.events)
        self.reader.stop()
        kept = len(self.events)
        self.cluster.crash(3)
        self.cluster.run(5.0)
        self.assertEqual(len(self.events), kept)

    def test_stop_at_an_event(self) -> None:
        """Whoever gets an event may stop there, and gets no other one."""

        def stop(event: Event) -> None:
            self.events.append(event)
            reader.stop()

        reader = EventReader(self.host, self.client.ask, stop)
        reader.start(self.cluster.addresses)
        self.cluster.run(5.0)
        self.cluster.nodes[1].events.add("stopping")
        self.cluster.run(5.0)
        self.assertEqual(len(self.events), 1)

    def test_nodes_come_and_go(self) -> None:
        """Then come new events, also those of a node that was away."""
        self.cluster.crash(3)
        self.cluster.run(5.0)
        self.result(self.reader.start(self.cluster.addresses))
        self.assertEqual(list(self.reader.problems), [Address(ip_of(3), PORT)])
        self.cluster.start(3)
        self.cluster.run(15.0)
        self.assertEqual(self.reader.problems, {})
        self.cluster.crash(1)
        self.cluster.run(3.0)
        self.cluster.start(1)  # with more events than before, soon
        self.cluster.run(15.0)
        for number in (1, 2, 3):
            self.assert_complete(number)

    def test_soon(self) -> None:
        """An event arrives soon after it has happened."""
        self.result(self.reader.start(self.cluster.addresses))
        self.events.clear()
        self.cluster.nodes[2].events.add("disk", condition="open")
        self.cluster.run(HOLD_SECONDS + 0.05)
        (event,) = self.events
        self.assertEqual((event.node, event.kind), ("node-2", "disk"))
        self.assertTrue(abs(event.at_seconds - (self.host.seconds() - HOLD_SECONDS - 0.05)) < 0.01)
