"""Feeds the page with the state and the events of a cluster.

While a page is open, it looks at the whole cluster twice a second. Between two looks it gets the
events of all nodes as they come. So the page shows an election that took a tenth of a second, and
can show it again more slowly.

It follows the events from the first page on, also while none is open, because a node forgets its
events when it ends. That costs one waiting request for each node.

A node gives a `Watcher` its links to the others, and ``kvcli local`` gives it a client.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.task import LoopingCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvtwist.core.events import Event
from kvtwist.core.status.dashboard_feed import Feed
from kvtwist.core.status.dashboard_messages import ClusterView, Message
from kvtwist.errors import KvtwistError
from kvtwist.web.source import ClusterSource
from kvtwist.web.viewers import Viewers

LOOK_SECONDS: Final = 0.5
LATE_SECONDS: Final = 0.2
"""Events arrive so late."""
SEND_SECONDS: Final = 0.05
"""Events of such a short time are sent together."""

_log = Logger(namespace="kvtwist.web")


class Watcher:
    """Watches a cluster for its pages.

    :param wall_seconds: the wall clock.
    :param facts: what does not change: ``title``, and ``from`` or ``can``.
        `docs/internals/events.md` explains them.

    :ivar viewers: the resource ``/events``.
    """

    def __init__(
        self,
        reactor: Any,
        source: ClusterSource,
        wall_seconds: Callable[[], float],
        facts: Message,
    ) -> None:
        self._reactor = reactor
        self._source = source
        self._wall_seconds = wall_seconds
        self._facts = {**facts, "began": round(wall_seconds(), 3)}
        self.viewers = Viewers(reactor, self._everything, self._on_watched)
        self._looking: LoopingCall | None = None
        self._stop_following: Callable[[], None] | None = None
        self._sending: Any = None
        self._feed = Feed(reactor.seconds(), LATE_SECONDS)
        self._view = ClusterView()

    def stop(self) -> None:
        """Stop watching, and end all streams."""
        self.viewers.close()
        self._stop_looking()
        if self._sending is not None:
            self._sending.cancel()
            self._sending = None
        stop, self._stop_following = self._stop_following, None
        if stop is not None:
            stop()

    def act(self, change: Callable[[], str]) -> None:
        """Make a *change* that a person wants, and add its sentence to the timeline."""
        at_seconds = self._reactor.seconds()  # the nodes can react before `change` returns
        self._feed.act(at_seconds, change())
        self._send()
        if self._looking is not None:
            self._start_looking()

    def _on_watched(self, is_watched: bool) -> None:
        if is_watched:
            self._view = ClusterView()
            self._feed.forget_views(self._reactor.seconds())
            self._start_looking()
            self._stop_following = self._stop_following or self._source.follow(self._on_event)
        else:
            self._stop_looking()

    def _start_looking(self) -> None:
        self._stop_looking()
        self._looking = LoopingCall(self._look)
        self._looking.clock = self._reactor
        self._looking.start(LOOK_SECONDS).addErrback(self._failed)

    def _stop_looking(self) -> None:
        looking, self._looking = self._looking, None
        if looking is not None and looking.running:
            looking.stop()

    def _failed(self, failure: Failure) -> None:
        _log.failure("the dashboard gets no more updates: open it again", failure)
        self.viewers.close()

    # -- news -----------------------------------------------------------------------------------

    def _look(self) -> Deferred[None]:
        return self._source.look().addCallbacks(self._seen, self._not_seen)

    def _seen(self, view: ClusterView) -> None:
        if self._looking is not None:
            self._view = view
            self._feed.see(self._reactor.seconds(), view)
            self._send()

    def _not_seen(self, failure: Failure) -> None:
        """No node has answered everything. The next look may succeed."""
        failure.trap(KvtwistError)
        summary = "warn", "The state of the cluster is unknown.", f"{failure.value}."
        self._seen(ClusterView(nodes=self._view.nodes, cuts=self._view.cuts, summary=summary))

    def _on_event(self, event: Event) -> None:
        """Send *event* soon. An event can be explained by the next one."""
        self._feed.happened(event)
        if self._sending is None:
            self._sending = self._reactor.callLater(SEND_SECONDS, self._send)

    def _send(self) -> None:
        """Send all new messages."""
        sending, self._sending = self._sending, None
        if sending is not None and sending.active():
            sending.cancel()
        self.viewers.send(self._feed.take(self._reactor.seconds()))

    def _everything(self) -> list[Message]:
        """What a new page has to know."""
        facts, timeline = self._feed.everything(self._reactor.seconds())
        wall_seconds = self._wall_seconds() - LATE_SECONDS
        return [{**facts, **self._facts, "wall": round(wall_seconds, 3)}, timeline]
