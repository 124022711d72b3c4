"""The state of a `kvtwist.client.kv.kv.KV`, which transactions, watches and snapshots work with."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection
from math import inf
from typing import Any, Self

from twisted.internet.interfaces import IReactorCore

from kvtwist.client.connections.links import Links
from kvtwist.client.fanout.node_calls import NodeCalls
from kvtwist.client.fanout.scan_pages import ScanPages
from kvtwist.client.kv.hot_transactions import HotTransactions
from kvtwist.client.kv.unclosed import close_when_dropped
from kvtwist.client.sending.runner import RequestRunner
from kvtwist.client.sending.tracing import Trace
from kvtwist.core.state.records import KEEP_TTL
from kvtwist.core.text import quoted
from kvtwist.errors import Refused
from kvtwist.wire.clock import lease_clock


class View:
    """A client's connections, with a prefix and a timeout. Its other views share all the rest.

    :ivar prefix: comes before each key. A key with it is *whole*.
    :ivar limit_seconds: the timeout if the program has set it by ``with_timeout``, or infinite.
    :ivar spent_seconds: how long the next call of this view has taken already, on another thread.
    :ivar origin: the first view, whose life keeps the connections open; ``None`` in that view.
    :ivar seconds: the `kvtwist.wire.clock.lease_clock`.
    :ivar protected: the whole keys of the client's locks, each with the function that gives it up.
    :ivar caches: what the recipes remember for this client, by its class.
    """

    def __init__(
        self, reactor: Any, links: Links, random: Callable[[], float], timeout_seconds: float
    ) -> None:
        self.prefix = b""
        self.timeout_seconds = timeout_seconds
        self.limit_seconds = inf
        self.spent_seconds = 0.0
        self.origin: View | None = None
        self.reactor = reactor
        self.random = random
        self.seconds = lease_clock(reactor)
        self.links = links
        self.runner = RequestRunner(reactor, links, random, timeout_seconds)
        self.calls = NodeCalls(self.runner)
        self.pages = ScanPages(self.calls, self.runner.call_limit, self.runner.seconds)
        self.hot_transactions = HotTransactions(self.runner)
        self.protected: dict[bytes, Callable[[str], None]] = {}
        self.caches: dict[type, Any] = {}
        close_when_dropped(self, reactor, links, self.runner)

    def view(self, prefix: bytes, timeout_seconds: float) -> Self:
        """Return a view of the same connections. *prefix* replaces the present one."""
        view = object.__new__(type(self))  # `copy` costs more than the rest of a call
        vars(view).update(vars(self))
        view.origin, view.prefix, view.timeout_seconds = (
            self.origin or self,
            prefix,
            timeout_seconds,
        )
        return view

    def detached(self) -> Self:
        """Return a copy of this view that does not prevent the client's garbage collection.

        A client closes its connections when the program drops it. An error's traceback can keep a
        call's view in a reference cycle, which would delay that. While the call runs, its `Trace`
        keeps the client alive instead.
        """
        view = self.view(self.prefix, self.timeout_seconds)
        view.origin = None
        return view

    def with_timeout(self, timeout_seconds: float) -> Self:
        return self.view(self.prefix, max(0.0, timeout_seconds))

    def without_prefix(self) -> Self:
        return self.view(b"", self.timeout_seconds) if self.prefix else self

    def wall_seconds(self) -> float:
        """Return the Unix time by this machine's clock, or the simulated time."""
        return time.time() if IReactorCore.providedBy(self.reactor) else self.seconds()

    def trace(self, operation: str, whole_key: bytes) -> Trace:
        """Begin the trace of a call."""
        trace = Trace(self.runner.leaders, operation, whole_key, self)
        if self.spent_seconds:
            trace.backdate(self.spent_seconds)
            self.spent_seconds = 0.0
        return trace

    def refusal(
        self, whole_keys: Collection[bytes], ttl_ms: int | None, fence_key: object = None
    ) -> Refused | None:
        """Return the error of a write that sets no TTL on a lock of this client, or on its fence.

        Such a write would lose the lock, and could block it for ever.
        """
        if ttl_ms not in (None, 0, KEEP_TTL) or not (self.protected or fence_key is not None):
            return None
        if not (locks := [key for key in whole_keys if key in self.protected or key == fence_key]):
            return None
        return Refused(
            f"this client holds and renews {quoted(min(locks).removeprefix(self.prefix))}: the "
            "write would lose it, and could block it for ever. Use another key, or set_value of an "
            "election"
        )
