"""Explains a call: names it in its error, and reports it to the client's ``on_call`` hook.

Each call of `kvtwist.client.kv.kv.KV` on keys has a `Trace`, in which its requests note their
attempts. Without a hook, a plain get or put gets its trace only when it fails.
"""

from __future__ import annotations

import re
import time
from collections.abc import Collection, Coroutine, Iterator
from contextlib import contextmanager
from contextvars import copy_context
from copy import copy
from math import inf
from typing import Any, Final, Literal, TypeVar, cast

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from kvtwist.client.connections.route import Route
from kvtwist.client.log import IS_IN_HOOK
from kvtwist.client.records import CallReport
from kvtwist.client.sending.leaders import LeaderGuesses
from kvtwist.client.sending.request import FailedAttempt, Request
from kvtwist.core.text import excerpt, printable
from kvtwist.errors import KvtwistError, ManyFailed, NotDone, OutcomeUnknown

KEY_LETTERS_MAX: Final = 120
"""The name of a call shows so many letters of its key."""
_TOKEN: Final = re.compile(rb"([\w-]{12})[\w-]{20,}")
"""A word of 32 letters or more may be a session id, so the name of a call shows only the first
12."""

_Result = TypeVar("_Result")
_Error = TypeVar("_Error", bound=BaseException)


class Trace:
    """The attempts of one call.

    :param key: the whole key or prefix.
    :param owner: stays alive until the call ends (`kvtwist.client.kv.unclosed`).
    :ivar idle_seconds: are left out of the duration, such as a caller's work between scanned items.
    :ivar function_error: what the function of an update has raised. It stays as it is.
    """

    attempts = 1
    first_failure: FailedAttempt | None = None
    partition: int | None = None
    route: Route | None = None
    idle_seconds = 0.0
    function_error: BaseException | None = None
    _request: Request | None = None

    def __init__(
        self, leaders: LeaderGuesses, operation: str, key: bytes, owner: object = None
    ) -> None:
        self.operation = operation
        self.key = key
        self._leaders = leaders
        self._owner = owner
        self._hook = leaders.links.on_call
        if self._hook is not None:
            self._started_at, self._began = time.time(), leaders.links.timeouts.seconds()
            self._context = copy_context()

    def backdate(self, seconds: float) -> None:
        """Let the call begin so much earlier, because its caller's thread has worked on it."""
        if self._hook is not None:
            self._started_at, self._began = self._started_at - seconds, self._began - seconds

    def note(self, attempts: int, partition: int | None, route: Route | None) -> None:
        """Note that an attempt has ended, and how many its request has had."""
        if self._request is not None:
            self.follow(None)
        self.attempts, self.partition, self.route = max(self.attempts, attempts), partition, route

    def note_failure(
        self, attempts: int, partition: int | None, route: Route | None, error: KvtwistError
    ) -> None:
        """Note and log that an attempt has failed, and may be repeated."""
        self.note(attempts, partition, route)
        self.first_failure = self.first_failure or FailedAttempt(route, error.args[0])
        if (log := self._leaders.links.log).wants_debug:
            log.debug(self._description(), f"has failed attempt {attempts}: {error.args[0]}")

    @property
    def request(self) -> Request | None:
        """The current one, if it has any."""
        return self._request

    def follow(self, request: Request | None) -> None:
        """Make *request* the current one, and note the attempts of the one before it."""
        ended, self._request = self._request, None
        if ended is not None and self._leaders.partitions:
            began = ended.end_seconds - ended.allowed_seconds if ended.write_attempts else inf
            attempts = ended.attempts + (not ended.is_out_of_time)
            self.note_key(ended.key, attempts, ended.link, began)
            self.first_failure = self.first_failure or ended.first_failure
        self._request = request

    def note_key(self, key: bytes, attempts: int, asked: Route | None, write_began: float) -> None:
        """Note the end of the request for *key*, which may have reached no node.

        :param write_began: if a session has failed to open since then, the write has waited for it.
        """
        partition = self._leaders.locate(key)
        failed_at, opening = self._leaders.failed_openings.get(partition.number, (0.0, None))
        if opening is not None and failed_at > write_began:
            attempts = opening.attempts + (attempts if asked else 0)
            asked = asked or opening.link
            self.first_failure = self.first_failure or opening.first_failure
        self.note(attempts, partition.number, asked or partition.route)

    def share(self, sender: Trace) -> None:
        """Take the attempts of *sender*, whose requests have also served this call."""
        request = sender._request
        self.note(sender.attempts, sender.partition, sender.route)
        self._request, self.first_failure = request, self.first_failure or sender.first_failure

    def blame(self, keys: Collection[bytes]) -> None:
        """Name one of the call's own *keys* and a partition, even if the call was never sent."""
        self.follow(None)
        if self.key not in keys:
            self.key = min(keys, default=b"")
        if self.partition is None and self._leaders.partitions:
            self.note_key(self.key, 1, None, inf)

    def name_key(self, key: bytes) -> None:
        """Name *key* with its own partition and node, instead of those that answered last."""
        self.key = key
        if self._leaders.partitions:
            self.note_key(key, 1, None, inf)

    def named(self, error: _Error) -> _Error:
        """Return a copy of *error* that names this call. Other calls may share the original."""
        if not isinstance(error, (NotDone, OutcomeUnknown)) or error is self.function_error:
            return error
        if error.args == (self._leaders.links.why_stopped,):  # no key or node is the cause
            return error
        self.follow(None)
        own = copy(error).with_traceback(error.__traceback__)
        own._call, own.__cause__ = self._description(), error.__cause__
        return cast("_Error", own)

    def run(self, work: Coroutine[Any, Any, _Result]) -> Deferred[_Result]:
        """Start *work*, and `finish` when it ends."""
        return Deferred.fromCoroutine(work).addBoth(self.finish)

    def finish(self, result: Any) -> Any:
        """Name the error, and report the call. This is a callback and an errback."""
        error = None
        if isinstance(result, Failure):
            assert result.value is not None
            if (error := self.named(result.value)) is not result.value:
                result = Failure(error)
        if self._hook is not None:
            self._report(error)
        self._owner = None
        return result

    def _report(self, error: BaseException | None) -> None:
        """Give the finished call to the hook, if there is one, in its caller's context."""
        if self._hook is None or self._context.get(IS_IN_HOOK):
            return
        self.follow(None)
        links, route = self._leaders.links, self.route
        failed_at, reason = self.first_failure or (None, None)
        report = CallReport(
            operation=self.operation,
            key=self.key,
            started_at=self._started_at,
            duration_seconds=max(0.0, links.timeouts.seconds() - self._began - self.idle_seconds),
            attempts=self.attempts,
            failed_node=_name_of(failed_at) if failed_at else None,
            retry_reason=reason,
            partition=self.partition,
            node=_name_of(route) if route else None,
            address=route.address if route else None,
            outcome="not_done" if error and error is self.function_error else _outcome_of(error),
            error=error,
        )
        links.log.call_hook(self._hook, report, self._context)

    @contextmanager
    def naming(self) -> Iterator[None]:
        """Name this call in the error of the block."""
        try:
            yield
        except (NotDone, OutcomeUnknown) as error:
            raise self.named(error) from error.__cause__

    @contextmanager
    def reporting(self) -> Iterator[None]:
        """Treat the block as the whole call, for a coroutine or a generator."""
        self._started_at, self._began = time.time(), self._leaders.links.timeouts.seconds()
        try:
            yield
        except GeneratorExit:  # the caller of a scan has seen enough
            self._report(None)
            raise
        except Exception as error:
            self._report(named := self.named(error))
            raise named from error.__cause__
        self._report(None)

    def _description(self) -> str:
        if not self.key and self.partition is None and self.route is None:
            return self.operation
        key = excerpt(_TOKEN.sub(rb"\1...", self.key), KEY_LETTERS_MAX)
        partition = "" if self.partition is None else f", partition {self.partition}"
        node = f", {_name_of(self.route)}" if self.route else ""
        return f"{self.operation} {key}{partition}{node}"


def _name_of(route: Route) -> str:
    return printable(route.member) or str(route.address)


def _outcome_of(error: BaseException | None) -> Literal["done", "not_done", "unknown", "cancelled"]:
    if error is None:
        return "done"
    if isinstance(error, CancelledError):
        return "cancelled"
    return "unknown" if isinstance(error, OutcomeUnknown | ManyFailed) else "not_done"
