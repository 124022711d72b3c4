"""The page gets views and events of a cluster."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.events import Event
from kvtwist.core.status.dashboard_feed import ITEMS_MAX
from kvtwist.core.status.dashboard_messages import ClusterView, NodeView
from kvtwist.errors import Unavailable
from kvtwist.web.source import ClusterSource
from kvtwist.web.watcher import LOOK_SECONDS, SEND_SECONDS, Watcher
from tests.core.status.test_dashboard_messages import elected, event, verdict, view
from tests.web.test_viewers import Page, received, site_of


class Source(ClusterSource):
    """A cluster that answers at once."""

    def __init__(self) -> None:
        self.view = view(verdict(term=1))
        self.looks = 0
        self.error: Exception | None = None
        self.on_event: Callable[[Event], None] | None = None

    def look(self) -> Deferred[ClusterView]:
        self.looks += 1
        return succeed(self.view) if self.error is None else fail(self.error)

    def follow(self, on_event: Callable[[Event], None]) -> Callable[[], None]:
        self.on_event = on_event

        def stop() -> None:
            self.on_event = None

        return stop


class WatcherTests(SynchronousTestCase):
    """A watcher in virtual time."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.clock.advance(100)
        self.source = Source()
        self.watcher = Watcher(
            self.clock, self.source, lambda: 1e9, {"title": "A cluster", "can": ["kill"]}
        )
        self.site = site_of(self.watcher.viewers)

    def open(self) -> Page:
        return Page(self.site)

    def happens(self, *events: Event) -> None:
        assert self.source.on_event is not None
        for each in events:
            self.source.on_event(each)
        self.clock.advance(SEND_SECONDS)

    def messages(self, page: Page) -> list[Any]:
        return [message for block in received(page) for message in block]

    def test_first_message(self) -> None:
        """A new page learns everything at once."""
        page = self.open()
        self.clock.advance(0)
        messages = self.messages(page)
        known = {name: value for message in messages for name, value in message.items()}
        self.assertEqual(
            (known["title"], known["wall"], known["can"]), ("A cluster", 1e9 - 0.2, ["kill"])
        )
        self.assertEqual((known["t"], known["count"]), (99.8, 1))
        self.assertEqual(sum("members" in message for message in messages), 1)
        later = self.messages(self.open())
        self.assertIn("members", later[0])

    def test_nobody_looks(self) -> None:
        """Without a page no node is asked for its status. Events are followed from the first on."""
        self.clock.advance(10)
        self.assertEqual((self.source.looks, self.source.on_event), (0, None))
        page = self.open()
        self.clock.pump([LOOK_SECONDS] * 4)
        self.assertEqual(self.source.looks, 5)
        page.close()
        self.clock.pump([LOOK_SECONDS] * 4)
        self.assertEqual(self.source.looks, 5)
        self.assertIsNotNone(self.source.on_event)
        self.watcher.stop()
        self.assertIsNone(self.source.on_event)

    def test_changes(self) -> None:
        """A node that goes down is a message, with nothing else in it."""
        page = self.open()
        self.messages(page)
        self.source.view = view(verdict(term=1), nodes={"node-2": NodeView("down")})
        self.clock.advance(LOOK_SECONDS)
        self.assertEqual(self.messages(page), [{"t": 100.3, "nodes": {"node-2": ["down", 0, 0]}}])
        self.clock.advance(LOOK_SECONDS)
        self.assertEqual(self.messages(page), [])

    def test_a_failed_look_is_unknown(self) -> None:
        self.source.view = view(verdict(term=1), summary=("good", "Everything works.", ""))
        page = self.open()
        self.messages(page)
        for error, summary in (
            (Unavailable("no map"), ["warn", "The state of the cluster is unknown.", "no map."]),
            (None, ["good", "Everything works.", ""]),
        ):
            self.source.error = error
            self.clock.advance(LOOK_SECONDS)
            self.assertEqual([each["summary"] for each in self.messages(page)], [summary])

    def test_elections(self) -> None:
        """An election is shown at once, with its votes and its sentence. Times never go back."""
        page = self.open()
        self.messages(page)
        self.clock.advance(0.3)
        self.happens(elected("node-2", 2, "node-2", "node-3")._replace(at_seconds=100.1))
        election, timeline = self.messages(page)
        self.assertEqual(election["votes"], [[0, 2, "node-2", ["node-2", "node-3"]]])
        self.assertEqual((election["t"], timeline["t"]), (100.1, 100.15))
        self.assertIn("node-2", timeline["story"][0]["text"])
        self.happens(elected("node-3", 3, "node-2", "node-3")._replace(at_seconds=100.12))
        self.clock.advance(LOOK_SECONDS)
        times = [each["t"] for each in self.messages(page)]
        self.assertEqual((times[0], times), (100.15, sorted(times)))

    def test_earlier_events(self) -> None:
        """What happened before the page was opened is told, but the ring shows the present."""
        page = self.open()
        self.messages(page)
        self.happens(elected("node-2", 2, "node-2", "node-3")._replace(at_seconds=90.0))
        self.clock.advance(LOOK_SECONDS)
        messages = self.messages(page)
        self.assertEqual([[*message] for message in messages], [["t", "story"]])
        self.assertEqual(messages[0]["story"][0]["at"], 90.0)

    def test_an_earlier_restart(self) -> None:
        """A node that was started before the page was opened did not hear the others at first. That
        was soon over, so it is no news."""
        page = self.open()
        self.messages(page)
        self.happens(
            event("started", "node-2", 90.0, how="back"),
            event("silent", "node-2", 90.6, member="node-1"),
            event("alive", "node-2", 90.9, member="node-1", seconds=0.3),
        )
        (message,) = self.messages(page)
        texts = [item["text"] for item in message["story"]]
        self.assertEqual(texts, ["node-2 was started again."])

    def test_no_answer(self) -> None:
        """If no node answers, the next look may succeed."""
        page = self.open()
        self.messages(page)
        self.source.error = Unavailable("no node sends the topology")
        self.clock.advance(LOOK_SECONDS)
        self.source.error = None
        self.source.view = view(verdict(term=1), nodes={"node-2": NodeView("down")})
        self.clock.advance(LOOK_SECONDS)
        self.assertEqual(self.messages(page)[-1]["nodes"], {"node-2": ["down", 0, 0]})

    def test_acts(self) -> None:
        """What a person does is part of the timeline, and the ring shows it at once."""
        page = self.open()
        self.messages(page)
        self.clock.advance(0.1)
        self.source.view = view(verdict(term=1), nodes={"node-2": NodeView("down")})
        self.watcher.act(lambda: "You killed node-2.")
        self.clock.advance(0)
        messages = self.messages(page)
        self.assertEqual(messages[0]["story"][0]["text"], "You killed node-2.")
        self.assertEqual(messages[1]["nodes"], {"node-2": ["down", 0, 0]})

    def test_long_timeline(self) -> None:
        """A page that is opened later gets the latest items only."""
        first = self.open()
        for at in range(ITEMS_MAX + 5):
            self.watcher.act(f"number {at}".strip)
        timeline = self.messages(self.open())[1]["story"]
        self.assertEqual(len(timeline), ITEMS_MAX)
        self.assertEqual(timeline[-1]["text"], f"number {ITEMS_MAX + 4}")
        first.close()
