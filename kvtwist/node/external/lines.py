"""Decides which writes of a gateway commit together, and when. Pure.

An engine only compares and sets, so of the writes that have read one key at the same time, all but
one would fail. Therefore each key has a *line*, and a write stands in those of all its keys, until
it ends. A *round* takes writes from the front of some lines, and has their keys to itself.

1. The writes of a key take effect in the order of their arrival, so none starves.
2. A write waits only for those with which it is connected by keys.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import NamedTuple

from twisted.internet.defer import Deferred

from kvtwist.core.state.answers import Answer
from kvtwist.core.state.commands import NO_SESSION, Write
from kvtwist.storage.external.grouping import PARTS_MAX


class QueuedWrite:
    """A write, and the requests that wait for it: a retry joins its first attempt.

    :ivar is_doubtful: whether its session may have an answer to it, or refuse it.
    :ivar conflicts: how often a commit with it has failed on a condition.
    :ivar company_max: the most writes in its round.
    """

    __slots__ = (
        "company_max",
        "conflicts",
        "has_lost_lease",
        "is_doubtful",
        "keys",
        "requests",
        "write",
    )

    def __init__(self, write: Write, is_doubtful: bool) -> None:
        self.write = write
        keys = [each.key for each in (*write.conditions, *write.operations)]
        self.keys = keys if len(keys) == 1 else [*dict.fromkeys(keys)] or [b""]
        self.requests: list[tuple[Deferred[Answer], Callable[[], bool]]] = []
        self.is_doubtful = is_doubtful
        self.conflicts = 0
        self.has_lost_lease = False
        self.company_max = PARTS_MAX

    def is_late(self) -> bool:
        """Whether the deadlines of all its requests have passed."""
        requests = self.requests
        return requests[0][1]() if len(requests) == 1 else all(late() for _, late in requests)


class Round(NamedTuple):
    """Writes in an order that agrees with each line, and all their keys."""

    writes: list[QueuedWrite]
    keys: list[bytes]


class Lines:
    """The writes that have not ended, by key."""

    def __init__(self) -> None:
        self._lines: dict[bytes, deque[QueuedWrite]] = {}
        self._busy: set[bytes] = set()

    def add(self, write: QueuedWrite) -> None:
        for key in write.keys:
            self._lines.setdefault(key, deque()).append(write)

    def remove(self, write: QueuedWrite) -> None:
        """A write of a round has ended."""
        for key in write.keys:
            line = self._lines[key]
            line.remove(write)
            if not line:
                del self._lines[key]

    def take(self, key: bytes) -> Round | None:
        """The round that can begin at the front of this line. It is worth asking after `add` and
        after `release`."""
        if key in self._busy or key not in self._lines:
            return None
        if len(line := self._lines[key]) == 1 and len(line[0].keys) == 1:  # most writes
            self._busy.add(key)
            return Round([line[0]], [key])
        taken: dict[bytes, int] = {}  # how many from each line
        writes: list[QueuedWrite] = []
        sessions: set[int] = set()
        answers, company_max = 0, PARTS_MAX
        for write in self._in_order(key, taken):
            session = write.write.session
            if session != NO_SESSION:
                sessions.add(session)
                answers += 1
            company_max = min(company_max, write.company_max)
            key_count = len(taken) + sum(each not in taken for each in write.keys)
            is_full = key_count + answers + len(sessions) > PARTS_MAX or len(writes) >= company_max
            if writes and is_full:
                break
            writes.append(write)
            for each in write.keys:
                taken[each] = taken.get(each, 0) + 1
        self._busy.update(taken)
        return Round(writes, [*taken]) if writes else None

    def _in_order(self, first: bytes, taken: dict[bytes, int]) -> Iterable[QueuedWrite]:
        """Yield each write that is next in all its lines. The caller counts it in *taken*."""
        keys = [first]
        while keys:
            key = keys.pop()
            line, at = self._lines[key], taken.get(key, 0)
            if at < len(line) and all(
                each not in self._busy and self._lines[each][taken.get(each, 0)] is line[at]
                for each in line[at].keys
            ):
                yield line[at]
                keys += line[at].keys

    def release(self, keys: Iterable[bytes]) -> None:
        """A round is over. Its writes that have not ended keep their places."""
        self._busy.difference_update(keys)
