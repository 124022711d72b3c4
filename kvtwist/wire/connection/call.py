"""A request that this end has sent. `Calls` keeps those of a connection."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Protocol

from twisted.internet.defer import Deferred

from kvtwist.errors import KvtwistError
from kvtwist.wire.amp.codec import Codec, Values


class Calls(Protocol):
    """Keeps the requests of a connection: `kvtwist.wire.connection.calls.CallsInFlight`."""

    def forget(self, call: Call) -> None:
        """Ignore the answer to *call*, or do not send it at all."""


class Call(Deferred[Any]):
    """A request in flight, and also the Deferred of its result.

    There is one for each request, so it has to be cheap. For the same reason a subclass overrides
    `answered` and `failed`, in the place of callbacks.

    :param deadline: when its time is up, on the clock of the `Timeouts`.

    :cvar may_be_parked: whether the other end may park the request. Then it does not count as in
        flight here either, so it needs no room, and takes none from other requests.
    :ivar had_grace: whether its deadline was put off after a pause of this process. That happens
        only once: the process may pause all the time.
    :ivar end_seconds: *deadline* may be put off until then, if the peer is busy or far away, or
        while the connection makes progress.
    :ivar waits_for_transfers: whether progress puts off *deadline*.
    :ivar attempts: how many have failed before this one.
    :ivar partitions: a client may send it again as soon as one of these has another leader.
    """

    may_be_parked = False
    waits_for_transfers = True

    calls: Calls | None = None
    tag = b""
    size_bytes = 0
    end_seconds = 0.0
    had_grace = False
    attempts = 0
    partitions: Sequence[int] = ()

    def __init__(self, codec: Codec, deadline: float, timeout_seconds: float) -> None:
        Deferred.__init__(self, _cancelled)  # super() costs more
        self.codec = codec
        self.deadline = deadline
        self.timeout_seconds = timeout_seconds

    def answered(self, answer: Values) -> None:
        self.callback(answer)

    def failed(self, error: KvtwistError) -> None:
        self.errback(error)

    def wait_for_room(self) -> bool:
        """Whether to wait while too many requests are in flight. Otherwise `failed` follows."""
        return False

    def has_room(self) -> None:
        """There may be room now: send the command again."""
        raise NotImplementedError

    def give_up(self, why: KvtwistError) -> None:
        """Fail now, with the error *why*. A later answer is ignored."""
        self.cancelled()
        self.failed(why)

    def cancelled(self) -> None:
        """Forget the request: the caller no longer wants the result."""
        if self.calls is not None:
            self.calls.forget(self)


def _cancelled(call: Deferred[Any]) -> None:
    assert isinstance(call, Call)
    call.cancelled()
