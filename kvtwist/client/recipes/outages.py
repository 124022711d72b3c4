"""How recipes wait through an outage."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from itertools import count
from typing import Final, TypeVar

from twisted.internet.defer import Deferred

from kvtwist.client.kv.kv import KV
from kvtwist.client.records import Record
from kvtwist.core.backoff import backoff
from kvtwist.errors import OutcomeUnknown, Overloaded, Unavailable

OUTAGES: Final = (Unavailable, Overloaded, OutcomeUnknown)
RETRY_SECONDS: Final = 0.05
RETRY_SECONDS_MAX: Final = 1.0

_Result = TypeVar("_Result")


def stops_waiting(kv: KV) -> bool:
    """Return whether a worker, schedule or exporter must give its cluster up, and log why.

    The error that it then raises may name only a node that is down.
    """
    if kv.links.may_recover(0):
        return False
    if not kv.links.is_stopped:
        why = "most nodes refuse this client, as after a restore"
        kv.links.log.announce("no longer waiting for the cluster:", why)
    return True


async def wait_for_change(kv: KV, key: bytes, version: int, end_seconds: float) -> Record | None:
    """Wait for another version of *key* than the one just read. At *end_seconds*, raise
    `TimeoutError` or the outage."""
    seconds = end_seconds - kv.seconds()
    try:
        return await kv.wait(key, version, timeout_seconds=seconds, is_known=True)
    except TimeoutError as error:
        if seconds > 0 and error.__cause__ is not None:
            await kv.get(key)  # the last read may only have had too little time
        raise


def pause_up_to(kv: KV, seconds: float) -> Deferred[None]:
    """Wait for a random part of *seconds*, or until the client is closed."""
    return kv.links.pause(max(0.0, seconds) * kv.random())


async def persist(kv: KV, work: Callable[[], Awaitable[_Result]], end_seconds: float) -> _Result:
    """Repeat *work* during an outage. At *end_seconds*, raise its error."""
    for attempt in count():
        try:
            return await work()
        except OUTAGES:
            left_seconds = end_seconds - kv.seconds()
            seconds = backoff(attempt, RETRY_SECONDS, RETRY_SECONDS_MAX)
            if left_seconds <= 0 or not kv.links.may_recover(end_seconds):
                raise
            await pause_up_to(kv, min(seconds, left_seconds))
    raise AssertionError("unreachable: counting never ends")
