"""Closes a client or a watch that its program has dropped without `close`.

The reactor refers to the client's links, which keep their connections alive for ever. Each counts
against a node's ``connections_per_address_max``.

**Invariant:** the reactor refers to the client's first `kvtwist.client.kv.view.View` only while a
call needs it. The public client, other views, scans, watches, locks and traces keep it alive. A
plain get or put does not, because that would cost time. So the client closes only when these have
ended.
"""

from __future__ import annotations

import os
import warnings
import weakref
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from twisted.internet.interfaces import IReactorCore

from kvtwist.client.connections.links import Links
from kvtwist.client.sending.runner import RequestRunner
from kvtwist.wire.connection.timeouts import TICK_SECONDS


def close_when_dropped(client: object, reactor: Any, links: Links, runner: RequestRunner) -> None:
    """Close *client* when it is garbage, with a `ResourceWarning`. Not at the program's exit.

    A simulated reactor is left alone: its runs must not depend on the garbage collector.
    """
    if IReactorCore.providedBy(reactor):
        weakref.finalize(client, _dropped, reactor, links, runner).atexit = False


def close_watch_when_dropped(watch: object, reactor: Any, close: Callable[[], None]) -> None:
    """A program that leaves its ``for`` loop would keep the watch's places at the nodes."""
    if IReactorCore.providedBy(reactor):
        weakref.finalize(watch, _watch_dropped, reactor, close, os.getpid()).atexit = False


def _watch_dropped(reactor: Any, close: Callable[[], None], pid: int) -> None:
    """Runs on any thread. After a fork, the watch belongs to the parent."""
    if pid == os.getpid():
        with suppress(RuntimeError):  # the event loop is closed
            reactor.callFromThread(close)


def _dropped(reactor: Any, links: Links, runner: RequestRunner) -> None:
    """Runs on any thread, between any two statements."""
    if links.is_stopped:
        return
    try:
        reactor.callFromThread(_close_when_idle, reactor, runner)
    except RuntimeError:  # the event loop is closed
        runner.close()
    addresses = ", ".join(map(str, links.named))
    warnings.warn(
        f"unclosed kvtwist client of {addresses}: close it, or keep one for the whole program",
        ResourceWarning,
        stacklevel=3,
    )


def _close_when_idle(reactor: Any, runner: RequestRunner) -> None:
    if runner.is_idle:
        runner.close()
    else:
        reactor.callLater(TICK_SECONDS, _close_when_idle, reactor, runner)
