"""``/events``: the open pages, and what they get.

Each page keeps one request open, and gets server-sent events: ``data:`` and a JSON list of
messages (`kvtwist.core.status.dashboard_messages`). The browser connects again by itself after a
break. An empty list is a heartbeat: without it, a page could not tell a quiet cluster from a hung
server.

A page that does not read must not fill the memory of this process. While its connection accepts no
more data, it gets no messages. After that it gets everything anew.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from typing import Any, Final

from twisted.internet.interfaces import IPushProducer
from twisted.internet.task import LoopingCall
from twisted.web import http
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET, Request
from zope.interface import implementer

from kvtwist.core.status.dashboard_messages import Message

VIEWERS_MAX: Final = 32
HEARTBEAT_SECONDS: Final = 1.0


class Viewers(Resource):
    """All open pages.

    :param everything: returns all that a new page has to know.
    :param on_watched: called with ``True`` when the first page is opened, and with ``False`` when
        the last one is closed.
    """

    isLeaf = True

    def __init__(
        self,
        reactor: Any,
        everything: Callable[[], Sequence[Message]],
        on_watched: Callable[[bool], None],
    ) -> None:
        super().__init__()
        self._heartbeat = LoopingCall(self._beat)
        self._heartbeat.clock = reactor
        self._everything = everything
        self._on_watched = on_watched
        self._viewers: dict[_Viewer, None] = {}

    def render_GET(self, request: Request) -> int | bytes:
        """Answer with a stream that ends when the page is closed."""
        if len(self._viewers) >= VIEWERS_MAX:
            request.setResponseCode(http.SERVICE_UNAVAILABLE)
            return f"{VIEWERS_MAX} pages are open: close some of them\n".encode()
        request.setHeader(b"content-type", b"text/event-stream")
        viewer = _Viewer(request, self._everything)
        request.notifyFinish().addBoth(lambda _: self._remove(viewer))
        if not self._viewers:
            self._on_watched(True)
            self._heartbeat.start(HEARTBEAT_SECONDS, now=False)
        self._viewers[viewer] = None
        request.registerProducer(viewer, True)
        viewer.begin()
        return NOT_DONE_YET

    def render_HEAD(self, request: Request) -> bytes:
        """Answer without a stream, which nobody would read."""
        request.setHeader(b"content-type", b"text/event-stream")
        return b""

    def send(self, messages: Sequence[Message]) -> None:
        """Send *messages* to all pages that read."""
        if messages and self._viewers:
            data = _event(messages)
            for viewer in list(self._viewers):
                viewer.send(data)

    def _beat(self) -> None:
        for viewer in list(self._viewers):
            viewer.beat()

    def close(self) -> None:
        """End all streams. The pages then try to connect again."""
        for viewer in list(self._viewers):
            viewer.close()

    def _remove(self, viewer: _Viewer) -> None:
        if viewer in self._viewers:
            del self._viewers[viewer]
            if not self._viewers:
                self._heartbeat.stop()
                self._on_watched(False)


@implementer(IPushProducer)
class _Viewer:
    """One open page."""

    def __init__(self, request: Any, everything: Callable[[], Sequence[Message]]) -> None:
        self._request = request
        self._everything = everything
        self._is_paused = False
        self._has_missed = False

    def begin(self) -> None:
        self.send(_event(self._everything()))

    def send(self, data: bytes) -> None:
        if self._is_paused:
            self._has_missed = True
        else:
            self._request.write(data)

    def beat(self) -> None:
        if not self._is_paused:
            self._request.write(_event([]))

    def close(self) -> None:
        self._request.unregisterProducer()
        self._request.finish()

    def pauseProducing(self) -> None:
        """The connection accepts no more data for now."""
        self._is_paused = True

    def resumeProducing(self) -> None:
        self._is_paused = False
        if self._has_missed:
            self._has_missed = False
            self.begin()

    def stopProducing(self) -> None:
        """The connection is lost. `Viewers` learns that from the request."""
        self._is_paused = True


def _event(messages: Sequence[Message]) -> bytes:
    return b"data: " + json.dumps(messages, separators=(",", ":")).encode() + b"\n\n"
