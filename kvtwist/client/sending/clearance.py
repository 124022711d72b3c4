"""Decides whether a write may be sent now. Single writes and each key of a bulk write ask here."""

from __future__ import annotations

from enum import Enum, auto
from typing import Any

from kvtwist.client.connections.route import Route
from kvtwist.client.sending.abandoned_writes import AbandonedWrites, changes_of
from kvtwist.client.sending.retries import GRACE_SECONDS
from kvtwist.client.sending.sessions import WriteAttempts
from kvtwist.errors import Unavailable
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.connection.timeouts import TICK_SECONDS
from kvtwist.wire.request_kinds import is_urgent


class Obstacle(Enum):
    """Why a write is not sent now, unless it waits for a key."""

    OLD_SESSION = auto()
    """It has left a session that it may not use, and must begin again."""
    TOO_LATE = auto()
    """It must fail with `too_late`."""


def obstacle_to(
    attempts: WriteAttempts,
    command: Any,
    arguments: Values,
    has_waited_for_abort: bool,
    abandoned: AbandonedWrites,
    route: Route,
    now: float,
    deadline: float,
) -> Obstacle | bytes | None:
    """Return ``None`` if the write may be sent on *route*, with its latest request id.

    A key means that the write must first `AbandonedWrites.wait` for it: an abandoned write of that
    key could be applied later, and undo this one.
    """
    if attempts.leave_unusable_session(route.connection, now, deadline):
        return Obstacle.OLD_SESSION
    if attempts.is_unknown:  # it may be done already, so it can only be repeated
        return None
    if abandoned.by_partition:
        partition = attempts.partition_of(arguments["key"])
        abandoned.start_aborts(partition, attempts, deadline)
        if (key := abandoned.blocked_key(changes_of(command, arguments), attempts)) is not None:
            return key
    # If it were sent without time for an answer, it would be abandoned too. The next write of its
    # key would then wait for that abort, and be too late in turn, as long as such writes follow.
    is_too_late = (
        has_waited_for_abort
        # An answer still counts until the timeout fires, which can be a tick late.
        and deadline - now + GRACE_SECONDS + TICK_SECONDS < route.link.idle_round_trip()
        # Without a session, no later write waits for it.
        and attempts.has_session
        # A renewal or a release is useful even if its answer is lost.
        and not is_urgent(command.commandName, arguments)
    )
    return Obstacle.TOO_LATE if is_too_late else None


def too_late() -> Unavailable:
    return Unavailable("the write was not sent, because too little time was left for an answer")
