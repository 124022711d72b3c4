"""A write of a gateway, as it waits in `kvtwist.core.key_queues`."""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable

from twisted.internet.defer import Deferred

from kvtwist.core.key_queues import Queued
from kvtwist.core.state.answers import Answer
from kvtwist.core.state.commands import NO_SESSION, Write
from kvtwist.gateway.engines.grouping import PARTS_MAX


class QueuedWrite(Queued):
    """A write, and the requests that wait for it: a retry joins its first attempt.

    :ivar is_doubtful: whether its session may have an answer to it, or refuse it.
    :ivar conflicts: how often a commit with it has failed on a condition.
    """

    keys: list[bytes]
    share = 1 / PARTS_MAX

    def __init__(self, write: Write, is_doubtful: bool) -> None:
        self.write = write
        keys = [each.key for each in (*write.conditions, *write.operations)]
        self.keys = keys if len(keys) == 1 else [*dict.fromkeys(keys)] or [b""]
        self.requests: list[tuple[Deferred[Answer], Callable[[], bool]]] = []
        self.is_doubtful = is_doubtful
        self.conflicts = 0
        self.has_lost_lease = False

    def is_late(self) -> bool:
        """Whether the deadlines of all its requests have passed."""
        requests = self.requests
        return requests[0][1]() if len(requests) == 1 else all(late() for _, late in requests)

    def parts(self) -> Collection[Hashable]:
        """A commit also checks the session, and stores an answer for each write."""
        session = self.write.session
        return self.keys if session == NO_SESSION else [*self.keys, session, self]
