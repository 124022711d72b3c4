"""Chooses the thread for a ``recent`` read, and reports one that the caller's thread has made.

A read is tried on the caller's thread (`kvtwist.blocking.direct_gets`). If that gives no result, a
*fallback* makes it on the I/O thread, with a view that has the rest of the time. Either way
``on_call`` gets one report, through the I/O thread, which keeps the order of a caller's reports.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from twisted.internet.defer import CancelledError
from twisted.python.failure import Failure

from kvtwist.blocking import calls, direct_gets
from kvtwist.blocking.direct_gets import Answered
from kvtwist.client.kv.kv import KV, KeyOrText, whole_keys
from kvtwist.client.loop_client import LoopClient
from kvtwist.client.records import Record
from kvtwist.runtime.real_clock import real_seconds

_Client = TypeVar("_Client", bound=LoopClient)
_Result = TypeVar("_Result")


def get_many(
    client: _Client,
    names: Sequence[KeyOrText],
    fallback: Callable[[_Client], dict[KeyOrText, Record | None]],
) -> dict[KeyOrText, Record | None]:
    """Make a ``recent`` ``get_many`` of *names*, which has no duplicates."""
    if not (keys := whole_keys(client._own_prefix, names)):
        return fallback(client)

    def attempt(kv: KV, _: bytes) -> Answered | None:
        return direct_gets.get_many(kv, names, keys)

    return read(client, "get_many", keys[0], attempt, fallback)


def read(
    client: _Client,
    operation: str,
    key: bytes,
    attempt: Callable[[KV, bytes], Answered | None],
    fallback: Callable[[_Client], _Result],
) -> _Result:
    """Return the result of *attempt*, or else of *fallback*.

    :param key: the first one of the call, with its prefix.
    """
    root = client._origin or client
    made = root._made
    # Only the I/O thread connects, follows the redirects of tests, and says why a call must fail.
    if not made or root._last_redirect or client._redirect() or not calls.worker.is_usable_here:
        return fallback(client)
    kv = made._kv
    if kv.links.is_inherited or client._timeout_seconds < direct_gets.TIMEOUT_SECONDS_MIN:
        return fallback(client)
    began = real_seconds()
    try:
        answered = attempt(kv, key)
    except BaseException:  # of a signal handler
        if kv.links.on_call is not None:
            _report_soon(kv, operation, key, began, real_seconds(), None)
        raise
    if answered:
        if kv.links.on_call is not None:
            _report_soon(kv, operation, key, began, real_seconds(), answered)
        return answered[0]  # type: ignore[no-any-return]
    if spent_seconds := round(real_seconds() - began, 2):  # errors show the timeout
        client = client.with_timeout(max(0.01, client._timeout_seconds - spent_seconds))
        client._spent_seconds = spent_seconds
    return fallback(client)


def _report_soon(kv: KV, *call: Any) -> None:
    """Let the I/O thread `_report`. asyncio runs that in a copy of the caller's context."""
    kv.reactor.loop.call_soon_threadsafe(_report, kv, *call)


def _report(
    kv: KV, operation: str, key: bytes, began: float, ended: float, answered: Answered | None
) -> None:
    """Report a read to ``on_call``, as cancelled unless it was *answered*."""
    trace, now = kv.trace(operation, key), real_seconds()
    trace.backdate(now - began)
    trace.idle_seconds = now - ended
    if answered:
        trace.note(1, *answered[1:])
    trace.finish(None if answered else Failure(CancelledError()))
