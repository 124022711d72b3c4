"""Makes all messages of the page: from views of a cluster, its events, and what people do.

A live page and a recording have the same `Feed`.
"""

from __future__ import annotations

from typing import Final

from kvtwist.core.events import Event
from kvtwist.core.status.dashboard_messages import Changes, ClusterView, Message, timeline_message
from kvtwist.core.timeline import EventTimeline, TimelineItem

ITEMS_MAX: Final = 300
"""So many items of the timeline are kept for pages that are opened later."""


class Feed:
    """The messages about one cluster.

    :param began_seconds: what happened earlier changes only the timeline.
    :param late_seconds: events arrive so late. So everything else is dated back, and the order of
        times is right.
    """

    def __init__(self, began_seconds: float, late_seconds: float = 0.0) -> None:
        self._began_seconds = began_seconds
        self._late_seconds = late_seconds
        self._last_seconds = 0.0
        self._changes = Changes()
        self._timeline = EventTimeline()
        self._items: dict[int, TimelineItem] = {}
        self._acts: list[TimelineItem] = []
        self._act_count = 0
        self._messages: list[Message] = []

    def forget_views(self, now_seconds: float) -> None:
        """Nobody has looked for a while. The timeline stays, and the next view is sent whole."""
        self._began_seconds = now_seconds
        self._changes = Changes()
        self._messages = []

    def see(self, now_seconds: float, view: ClusterView) -> None:
        """Add what has changed since the last view."""
        at_seconds = now_seconds - self._late_seconds
        if view.members:
            self._timeline.see_layout(at_seconds, view.is_shared)
        self._add(self._changes.message(at_seconds, view))

    def happened(self, event: Event) -> None:
        """Add the next event."""
        self._timeline.add(event)
        if event.at_seconds >= self._began_seconds:
            self._add(self._changes.message_of(event))

    def tell(self, now_seconds: float, text: str, why: str = "") -> None:
        """Add to the timeline what a person has done, and perhaps why."""
        self._act_count += 1  # these ids are negative, and those of the timeline are not
        self._acts.append(TimelineItem(-self._act_count, now_seconds, "act", "act", text, why=why))

    def act(self, at_seconds: float, text: str) -> None:
        """Like `tell`, for a change of the cluster. The timeline has its effects after it."""
        self._timeline.interrupt(at_seconds)
        self.tell(at_seconds, text)

    def take(self, now_seconds: float) -> list[Message]:
        """All new messages, in the order of their times."""
        acts, self._acts = self._acts, []
        # The events of the last moment may still come.
        items = [*acts, *self._timeline.take(now_seconds - self._late_seconds)]
        for item in items:
            self._items[item.id] = item
        while len(self._items) > ITEMS_MAX:
            del self._items[next(iter(self._items))]
        if items:
            self._add(timeline_message(now_seconds - self._late_seconds, items))
        messages, self._messages = self._messages, []
        return messages

    def everything(self, now_seconds: float) -> list[Message]:
        """What a new page has to know."""
        at_seconds = now_seconds - self._late_seconds
        return [
            self._changes.everything(at_seconds),
            timeline_message(at_seconds, self._items.values()),
        ]

    def _add(self, message: Message | None) -> None:
        """Times never go back."""
        if message is not None:
            message["t"] = self._last_seconds = max(self._last_seconds, message["t"])
            self._messages.append(message)
