"""Open pages get what changes, and a page that does not read costs no memory."""

from __future__ import annotations

import json
from typing import Any

from twisted.internet.error import ConnectionDone
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase
from twisted.web.resource import Resource
from twisted.web.server import Site

from kvtwist.web import viewers
from kvtwist.web.viewers import Viewers

ASK = b"GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n"


def site_of(resource: Resource) -> Site:
    return Site(resource, reactor=Clock())


class Page:
    """The browser's end of a connection."""

    def __init__(self, site: Site, request: bytes = ASK) -> None:
        self.transport = StringTransport()
        self._channel = site.buildProtocol(None)
        self._channel.makeConnection(self.transport)
        self._channel.dataReceived(request)

    def close(self) -> None:
        self._channel.connectionLost(Failure(ConnectionDone()))


def received(page: Page) -> list[Any]:
    """What *page* got since the last call: for each event the list of its messages."""
    data = page.transport.value()
    page.transport.clear()
    return [json.loads(line[6:]) for line in data.splitlines() if line.startswith(b"data: ")]


class ViewersTests(SynchronousTestCase):
    """Pages over simulated connections."""

    def setUp(self) -> None:
        self.facts: list[dict[str, Any]] = [{"t": 0, "members": ["node-1"]}]
        self.watched: list[bool] = []
        self.clock = Clock()
        self.viewers = Viewers(self.clock, lambda: self.facts, self.watched.append)
        self.site = site_of(self.viewers)

    def open(self) -> Page:
        return Page(self.site)

    def test_stream(self) -> None:
        """A page first gets everything, then the changes."""
        page = self.open()
        self.assertIn(b"text/event-stream", page.transport.value())
        self.assertEqual(received(page), [self.facts])
        self.viewers.send([{"t": 1}, {"t": 2}])
        self.assertEqual(received(page), [[{"t": 1}, {"t": 2}]])
        self.viewers.send([])
        self.assertEqual(received(page), [])

    def test_heartbeat(self) -> None:
        """A page that reads gets one each second. It ends with the last page."""
        page, full = self.open(), self.open()
        full.transport.producer.pauseProducing()
        self.clock.pump([1, 1])
        full.transport.producer.resumeProducing()
        self.assertEqual((received(page), received(full)), ([self.facts, [], []], [self.facts]))
        page.close()
        full.close()
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_first_and_last(self) -> None:
        """The first page starts the work behind it, and the last one ends it."""
        first, second = self.open(), self.open()
        self.assertEqual(self.watched, [True])
        first.close()
        self.viewers.send([{"t": 1}])
        self.assertEqual(received(second)[-1], [{"t": 1}])
        second.close()
        self.assertEqual(self.watched, [True, False])

    def test_page_that_does_not_read(self) -> None:
        """It gets nothing while its connection is full, and everything afterwards."""
        page = self.open()
        received(page)
        producer = page.transport.producer
        assert producer is not None
        producer.pauseProducing()
        for at in range(100):
            self.viewers.send([{"t": at}])
        self.assertEqual(received(page), [])
        self.facts = [{"t": 99, "members": ["node-1", "node-2"]}]
        producer.resumeProducing()
        self.assertEqual(received(page), [self.facts])
        producer.pauseProducing()
        producer.resumeProducing()
        self.assertEqual(received(page), [])

    def test_too_many(self) -> None:
        """One page too many gets an answer that says so."""
        self.patch(viewers, "VIEWERS_MAX", 1)
        self.open()
        refused = self.open()
        self.assertIn(b"503", refused.transport.value())
        self.assertIn(b"close some of them", refused.transport.value())

    def test_head(self) -> None:
        """A HEAD request has an end, and is no viewer."""
        page = Page(self.site, ASK.replace(b"GET", b"HEAD"))
        self.assertIn(b"text/event-stream", page.transport.value())
        self.assertEqual(self.watched, [])

    def test_close(self) -> None:
        """A process that stops ends all streams."""
        page = self.open()
        self.viewers.close()
        self.assertTrue(page.transport.value().endswith(b"0\r\n\r\n"))
        self.assertEqual(self.watched, [True, False])
