"""Sends the keys of one `get_many`, `put_many` or `delete_many`.

First each leader gets the keys that it leads, together in one or a few boxes. Then the client sends
each key that has no result yet as a request of its own, with the usual retries.

Boxes pass a window of their node (`kvtwist.client.sending.window`). The keys of a box that is shed
fail at once: sent one by one, they would only add to the load.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final, Generic, TypeVar

from twisted.internet.defer import Deferred, FirstError, gatherResults
from twisted.python.failure import Failure

from kvtwist.client.sending.bulk_request import BulkRequest
from kvtwist.client.sending.calls import Place
from kvtwist.client.sending.leaders import LeaderGuesses
from kvtwist.client.sending.request import Request
from kvtwist.client.sending.route import Route
from kvtwist.client.sending.runner import (
    ATTEMPT_SECONDS,
    CONGESTION_ERRORS,
    RequestRunner,
    attempt_timeout_ms,
    kvtwist_error,
)
from kvtwist.client.sending.sessions import WriteAttempts
from kvtwist.client.sending.window import Window, weight_of
from kvtwist.errors import KvtwistError
from kvtwist.wire import commands

MANY_IN_FLIGHT: Final = 64
"""How many boxes, or single keys, of one call are in flight at the same time."""

_Item = TypeVar("_Item")
_Key = TypeVar("_Key")
_Result = TypeVar("_Result")


class BulkSender(Generic[_Key, _Result]):
    """Sends one call.

    :param single_command: the command for one key.
    :param deadline: if this is a part of a call that has begun earlier.
    """

    def __init__(
        self,
        request: BulkRequest[_Key, _Result],
        single_command: type[commands.DataCommand],
        runner: RequestRunner,
        leaders: LeaderGuesses,
        timeout_seconds: float,
        deadline: float | None = None,
    ) -> None:
        self._request = request
        self._single_command = single_command
        self._runner = runner
        self._sessions = runner.sessions
        self._leaders = leaders
        self._seconds = runner.windows.seconds
        self._began = self._seconds()
        self._timeout_seconds = timeout_seconds
        self._deadline = self._began + timeout_seconds if deadline is None else deadline
        self._has_sessions = False
        self._has_waited = False
        self._is_write = request.command in commands.WRITES

    async def outcome(self) -> dict[_Key, _Result]:
        """Send all keys, and wait for their results.

        :raises ManyFailed: when a key has an error.
        """
        request, leaders = self._request, self._leaders
        if leaders.partition_map is None:
            with suppress(KvtwistError):
                await leaders.fetch_map(self._runner.attempt_seconds(self._deadline))
        links = leaders.links_for(bool(request.common.get("consistency")))
        await leaders.wait_for_first_attempts(links, self._runner.attempt_seconds(self._deadline))
        try:
            if self._is_write and self._sessions.are_used_for(self._single_command):
                self._has_sessions = True
                await self._open_sessions()
            await for_each(request.boxes(links), self._begin_box)
            await for_each(request.unfinished(), self._send_single)
        finally:
            request.end()
        return request.outcome()

    def _open_sessions(self) -> Deferred[None]:
        """Open the missing sessions of all partitions at the same time.

        Errors are ignored here. They come again when the client sends the keys.
        """
        entries = self._sessions.by_partition
        missing = {number for number, entry in enumerate(entries) if entry.session is None}
        keys = self._request.key_in_each(missing, len(entries)) if missing else {}

        async def open_session(partition: int) -> None:
            with suppress(KvtwistError):
                await self._sessions.session(partition, keys[partition], self._deadline)

        opening = for_each(keys, lambda number: Deferred.fromCoroutine(open_session(number)))
        return Deferred.fromCoroutine(opening)

    def _begin_box(self, box: tuple[Route, list[int]]) -> Deferred[None]:
        return Deferred.fromCoroutine(self._pass_window(*box))

    async def _pass_window(self, link: Route, indexes: list[int]) -> None:
        request = self._request
        size_bytes = request.value_bytes(indexes)
        weight = weight_of(len(indexes), size_bytes)
        kind = link.address, self._is_write, request.common.get("consistency")
        window = self._runner.windows.for_boxes(kind)
        if self._has_waited and window.is_late(self._began, self._deadline):
            request.failed_for_good(indexes, window.shed_error())
            return
        if not window.try_enter(weight):
            self._has_waited = True
            place = Place()
            window.wait(place, weight, self._began, self._deadline)
            try:
                await place
            except KvtwistError as error:
                request.failed_for_good(indexes, error)
                return
        try:
            if self._has_sessions and not await request.begin_writes(
                indexes, self._sessions, self._deadline
            ):
                return
            await self._send_box(link, indexes, window, size_bytes)
        finally:
            window.leave(weight)
        if self._has_sessions:
            # Now, and not after the last box: another box may wait for their places.
            await for_each(request.unfinished(indexes), self._send_single)

    async def _send_box(
        self, link: Route, indexes: list[int], window: Window, size_bytes: int
    ) -> None:
        request, weight = self._request, weight_of(len(indexes), size_bytes)
        arguments = request.arguments(indexes)
        seconds = (
            attempt_timeout_ms(size_bytes, 0) / 1000 if self._is_write else 2 * ATTEMPT_SECONDS
        )
        sent_at = self._seconds()
        seconds = window.attempt_seconds(seconds, self._deadline - sent_at)
        try:
            answer = await self._runner.call_once(
                link, request.command, arguments, self._deadline, seconds
            )
        except KvtwistError as error:
            if isinstance(error, CONGESTION_ERRORS):
                window.congested(error, weight)
            self._failed(indexes, error, link)
            return
        window.answered(sent_at, weight)
        for index, key_error in request.answered(answer, indexes).items():
            self._failed([index], key_error, link)

    def _failed(self, indexes: list[int], error: KvtwistError, link: Route) -> None:
        for key in self._request.keys_at(indexes):
            self._runner.reconsider_leader(key, link, error)
        self._request.failed(indexes, error)

    def _send_single(self, index: int) -> Deferred[None]:
        bulk = self._request
        write_attempts = bulk.write_attempts.get(index)
        if write_attempts is None and self._is_write:
            write_attempts = WriteAttempts(self._sessions)
        arguments = bulk.single_arguments(index)
        request = Request(
            self._runner,
            self._single_command,
            arguments,
            self._deadline,
            self._timeout_seconds,
            write_attempts,
        )
        if (last_error := bulk.last_errors.get(index)) is not None:
            request.attempts, request.last_error = 1, last_error
        context = (index,)
        result = self._runner.run(request)
        return result.addCallbacks(
            bulk.single_answered, self._single_failed, context, errbackArgs=context
        )

    def _single_failed(self, failure: Failure, index: int) -> None:
        self._request.failed_for_good((index,), kvtwist_error(failure))


async def for_each(items: Iterable[_Item], work: Callable[[_Item], Deferred[None]]) -> None:
    """Do *work* for all *items*, for `MANY_IN_FLIGHT` of them at the same time."""
    todo = [*items]
    not_started = iter(todo[MANY_IN_FLIGHT:])

    async def one_after_the_other(first: _Item) -> None:
        await work(first)
        for item in not_started:
            await work(item)

    running = [
        Deferred.fromCoroutine(one_after_the_other(item))
        if len(todo) > MANY_IN_FLIGHT
        else work(item)
        for item in todo[:MANY_IN_FLIGHT]
    ]
    try:
        await gatherResults(running, consumeErrors=True)
    except FirstError as error:
        error.subFailure.raiseException()
