"""Parses the answers of a watch while they arrive.

Each answer is a line of JSON. It has up to 1,000 revisions, and so can have any size. Its
events are taken from the buffer as soon as they are whole, so one call does little work. Their
strings are numbers and base64, which have no bracket and no brace.
"""

from __future__ import annotations

import json
import re
from typing import Final

from kvtwist.core.state.changes import CHANGE_BYTES, DELETED, PUT
from kvtwist.errors import EngineUnavailable, KvtwistError, TooLarge
from kvtwist.gateway.engines import EntryChange, Forgotten
from kvtwist.gateway.engines.etcd.errors import error_of
from kvtwist.gateway.engines.etcd.messages import Body, key_of, value_of

PAGE_BYTES_MAX: Final = 16 << 20
"""The memory limit of a page. The revision that exceeds it is the last of the page. etcd encodes
the rest of its answer in vain, so small pages would be slow."""
REVISION_BYTES_MAX: Final = 32 << 20
"""The memory limit of one revision: about 140,000 deletions. A larger revision is `Unreadable`."""
DATA_BYTES_MAX: Final = 8 << 10
"""Longer data is left out."""

_EVENTS: Final = re.compile(rb'"events"\s*:\s*\[')
_FRAGMENT: Final = re.compile(rb'"fragment"\s*:\s*true')
_EVENT_END: Final = b"}},"


class Unreadable(Forgotten):
    """The changes are too many, for a gateway or for etcd.

    :ivar raw: no watch from this revision, or from an earlier one, gets past them.
    """

    def __init__(self, raw: int, why: str) -> None:
        super().__init__(why)
        self.raw = raw


class WatchPage:
    """The changes from the raw revision *first* on.

    :param known: those of *first*, if the watch begins after it.

    :ivar last: the highest of `revisions`.
    :ivar is_whole: whether that one has all its changes.
    :ivar is_cut: whether later ones were left out.
    """

    def __init__(self, first: int, known: list[EntryChange] | None = None) -> None:
        self.revisions: dict[int, list[EntryChange]] = {first: known or []}
        self.last = first
        self.is_whole = known is not None
        self.is_created = self.is_cut = self._is_fragment = False
        self.error: KvtwistError | None = None
        self._size_bytes = self._last_bytes = 0
        self._is_in_events = self._is_after_events = False
        self._searched_bytes = 0  # of the body: one long value is not searched again and again

    def take(self, body: bytearray) -> bool:
        """A `kvtwist.gateway.engines.etcd.connection.Reader`."""
        while not self._has_enough:
            if not (self._take_events(body) if self._is_in_events else self._take_line(body)):
                break
        if len(body) > REVISION_BYTES_MAX:
            self.error = Unreadable(self.last, "etcd has a value that is too long for a watch")
        return self._has_enough

    @property
    def _has_enough(self) -> bool:
        return self.error is not None or (self.is_whole and len(self.revisions) > 1)

    def _take_line(self, body: bytearray) -> bool:
        """Take a line, or its part before the events. Return whether there was one."""
        end = body.find(b"\n")
        if events := _EVENTS.search(body, 0, len(body) if end < 0 else end):
            self._is_fragment = bool(_FRAGMENT.search(body, 0, events.start()))
            del body[: events.end()]
            self._is_in_events, self.is_whole = True, False
        elif end >= 0:
            if not self._is_after_events:
                self._note(json.loads(body[:end]))
            del body[: end + 1]
            self._is_after_events = False
        return bool(events) or end >= 0

    def _take_events(self, body: bytearray) -> bool:
        """Take those that are whole. Return whether they were the last of their answer."""
        end = body.find(b"]", self._searched_bytes)
        is_last = end >= 0
        if not is_last and (at := body.rfind(_EVENT_END, self._searched_bytes)) >= 0:
            end = at + len(_EVENT_END) - 1
        if end >= 0:
            self._add(json.loads(b"[" + body[:end] + b"]"))
            del body[: end + 1]
        self._searched_bytes = 0 if is_last else max(0, len(body) - len(_EVENT_END))
        if is_last:
            self._is_in_events, self._is_after_events = False, True
            self.is_whole |= not self._is_fragment
        return is_last

    def _add(self, events: list[Body]) -> None:
        for event in events:
            revision = int(event["kv"]["mod_revision"])
            if revision != self.last:
                if len(self.revisions) > 1:
                    self._size_bytes += self._last_bytes
                if self._size_bytes > PAGE_BYTES_MAX:
                    self.is_whole = self.is_cut = True
                    return
                self.last, self._last_bytes, self.revisions[revision] = revision, 0, []
            change = _change(event)
            self.revisions[revision].append(change)
            self._last_bytes += CHANGE_BYTES + len(change.key) + len(change.data or b"")
            if self._last_bytes > REVISION_BYTES_MAX:
                self.error = Unreadable(revision, "etcd has changed too many keys at once")
                return

    def _note(self, answer: Body) -> None:
        """An answer without events."""
        result = answer.get("result")
        if result is None:
            self.error = error_of(answer, False)
            if isinstance(self.error, TooLarge):  # for gRPC: 2 GiB, and 4 MiB in early 3.4
                self.error = Unreadable(self.last, "etcd cannot send so many changes at once")
        elif result.get("compact_revision"):
            self.error = Forgotten("etcd has compacted these revisions")
        elif result.get("canceled"):
            self.error = EngineUnavailable(f"etcd has ended a watch: {result.get('cancel_reason')}")
        else:
            self.is_created = True


def _change(event: Body) -> EntryChange:
    found = event["kv"]
    if event.get("type") == "DELETE":
        return EntryChange(DELETED, key_of(found), b"")
    data = value_of(found)
    return EntryChange(PUT, key_of(found), None if len(data) > DATA_BYTES_MAX else data)
