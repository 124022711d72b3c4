"""What the clients for asyncio and for blocking programs share."""

from __future__ import annotations

import asyncio
import functools
import inspect
from collections.abc import Callable, Iterable
from copy import copy
from math import inf
from os import PathLike
from typing import Any, Self, TypeVar

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.client import redirects
from kvtwist.client.client import (
    TIMEOUT_SECONDS,
    Client,
    client_repr,
    expected_cluster_id,
    peer_addresses,
)
from kvtwist.client.connections.links import abandon
from kvtwist.client.kv.prefixes import checked_prefix
from kvtwist.client.kv.scan import RUN_ITEMS_MAX, Scan
from kvtwist.client.log import StandardLog
from kvtwist.client.loops.reactor import DetachedReactor, LoopReactor
from kvtwist.client.operations import (
    Consistency,
    Duration,
    checked_consistency,
    checked_function,
    checked_timeout,
)
from kvtwist.client.records import CallReport, Item

_Method = TypeVar("_Method", bound=Callable[..., Any])


def described(method: Callable[..., Any]) -> Callable[[_Method], _Method]:
    """Describe a method of another client as *method* is described, but without a Deferred."""

    def describe(own: _Method) -> _Method:
        functools.update_wrapper(own, method)
        signature = inspect.signature(method)
        result = signature.return_annotation
        if result.startswith("Deferred["):
            result = result.removeprefix("Deferred[").removesuffix("]")
        own.__signature__ = signature.replace(return_annotation=result)  # type: ignore[attr-defined]
        return own

    return describe


class LoopClient:
    """The base of the blocking and asyncio clients. It makes a Twisted client at the first call."""

    _log = StandardLog()

    def __init__(
        self,
        peers: str | Iterable[str] | None = None,
        *,
        timeout_seconds: Duration = TIMEOUT_SECONDS,
        consistency: Consistency = "linearizable",
        cert: str | PathLike[str] | None = None,
        insecure: bool = False,
        cluster_id: str | None = None,
        on_call: Callable[[CallReport], object] | None = None,
    ) -> None:
        self._peers = peer_addresses(peers)
        checked_consistency(consistency)
        self._consistency: Consistency = consistency
        self._timeout_seconds = checked_timeout(timeout_seconds)
        self._limit_seconds = inf  # of `with_timeout`
        self._spent_seconds = 0.0  # by a failed attempt on the caller's thread
        self._own_prefix = b""
        if on_call is not None:
            checked_function("on_call", on_call)
        self._on_call = on_call
        self._cert = cert
        self._insecure = insecure
        self._cluster_id = expected_cluster_id(cluster_id)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._made: Client | None = None
        self._origin: LoopClient | None = None
        self._last_redirect = redirects.redirect_of(self._peers)

    def __repr__(self) -> str:
        redirect = self._redirect()
        return client_repr(self, redirect.peers if redirect else self._peers, self._prefix)

    @property
    def _prefix(self) -> bytes:
        redirect = self._redirect()
        return self._own_prefix if redirect is None else redirect.prefixed(self._own_prefix)

    def _redirect(self) -> redirects.Redirect | None:
        """Return the redirect of the latest test, if this client was ever redirected.

        It goes back only while a test asks for that, because a test can leave a thread or an exit
        handler behind.
        """
        if redirects.is_suspended:
            return None
        if redirects.needs_own_node():
            redirects.in_django_tests(self._peers)
        root, active = self._origin or self, redirects.active
        if active is not None and (root._last_redirect or root._is_redirected_by(active)):
            root._last_redirect = active
        elif root._last_redirect is None:
            root._last_redirect = root._redirect_of_django()
        return root._last_redirect

    def _redirect_of_django(self) -> redirects.Redirect | None:
        return redirects.in_django_tests(self._peers)

    def _is_redirected_by(self, redirect: redirects.Redirect) -> bool:
        return not redirect.replaced.isdisjoint(self._peers)

    def with_timeout(self, timeout_seconds: Duration) -> Self:
        """Return a view of this client whose calls have the deadline `timeout_seconds`::

            impatient = client.with_timeout(0.2)

        The view is cheap, and shares this client's connections. Closing it does nothing.
        """
        view = self._view()
        view._timeout_seconds = view._limit_seconds = checked_timeout(timeout_seconds)
        return view

    def with_prefix(self, prefix: bytes | str) -> Self:
        """Return a view of this client that puts `prefix` before every key.

        Results and changes come without the prefix. A hash tag in the prefix overrides those in the
        keys, which are then all in one partition. The view shares this client's connections, and
        closing it does nothing.
        """
        view = self._view()
        view._own_prefix = checked_prefix(self._own_prefix, prefix)
        return view

    def _view(self) -> Self:
        view = copy(self)
        view._origin, view._made = self._origin or self, None
        return view

    def _twisted(self) -> Client:
        """Return the Twisted client that does the work. It connects as soon as it exists.

        :raises RuntimeError: when it works on another event loop.
        """
        redirect = self._redirect()
        client = (self._origin or self)._connected(redirect)
        if self._origin is None and redirect is None:
            return client
        kv = client._kv.view(self._prefix, self._timeout_seconds)
        kv.limit_seconds, kv.spent_seconds = self._limit_seconds, self._spent_seconds
        return client._with(kv)

    def _connected(self, redirect: redirects.Redirect | None) -> Client:
        loop, client = asyncio.get_running_loop(), self._made
        peers = redirect.peers if redirect else self._peers
        if (
            client is None
            or client.is_inherited
            or (self._loop and self._loop.is_closed())
            or (self._last_redirect and loop is self._loop and client._kv.links.named != peers)
        ):
            if client is not None:
                client.close()  # at once, without its event loop
            client = Client(
                LoopReactor(loop) if self._on_call is None else DetachedReactor(loop),
                map(str, peers),
                timeout_seconds=self._timeout_seconds,
                consistency=self._consistency,
                cert=None if redirect else self._cert,
                insecure=bool(redirect) or self._insecure,
                cluster_id="" if redirect else self._cluster_id,
                on_call=self._on_call,
            )
            client._kv.links.log = self._log
            if self._made is not None and redirect is None and self._made._kv.links.named == peers:
                client._kv.links.former_id = (
                    self._made._kv.links.cluster_id or self._made._kv.links.former_id
                )
            self._loop, self._made = loop, client
        elif loop is not self._loop:
            raise RuntimeError(
                "this client is connected in another event loop: make one client for each loop"
            )
        return client


class Batches:
    """Takes items from a Twisted scan, as many at once as there are.

    :ivar is_over: whether the last item was taken. Then the scan needs no `close`.
    """

    def __init__(self, scan: Scan) -> None:
        self._runs = scan._runs
        self._next: Deferred[list[Item]] | None = None
        self.is_over = False

    def take(self) -> Deferred[list[Item]]:
        """Wait for the next item. Fires with it and all that follow at once; empty at the end."""
        return Deferred.fromCoroutine(self._take())

    def close(self) -> Deferred[None]:
        """End the iterator, also while it waits for an item."""
        if self._next is not None:
            abandon(self._next)
        return Deferred.fromCoroutine(self._runs.aclose())

    async def _take(self) -> list[Item]:
        batch: list[Item] = []
        while len(batch) < RUN_ITEMS_MAX:
            waiting = self._next or Deferred.fromCoroutine(self._one())
            if batch and (not waiting.called or isinstance(waiting.result, Failure)):
                self._next = waiting
                break
            self._next = None
            run = await waiting
            if not run:
                self.is_over = True
                break
            batch += run
        return batch

    async def _one(self) -> list[Item]:
        # With a default, `anext` crashes some releases of CPython if the iterator raises at once.
        # It does if a signal handler raises in asyncio's hook for new async generators.
        try:
            return await anext(self._runs)
        except StopAsyncIteration:
            return []
