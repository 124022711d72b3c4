"""Makes the attempts of a client's requests, until one succeeds or the time is up.

Each attempt goes to the node that probably leads the key's partition
(`kvtwist.client.sending.leaders`). If the node proves useless, the client guesses another leader,
for all its requests. `kvtwist.wire.retry_policy` decides whether a request may be sent again. For a
write in a session, `kvtwist.client.sending.sessions` also takes the earlier attempts into account.

A client may get thousands of requests at once. They wait in lists: for the partition map, for a
place in a window (`kvtwist.client.sending.window`), for a session, and for room in a connection. A
coroutine and a timer for each would keep the client, and Python's garbage collector, busy until all
requests had timed out.

The client sends a write without a session only once, so this attempt may take all the time that the
request has. All other attempts have a shorter timeout: a node that hangs costs only one attempt.
That timeout grows with the latency, because retries would make a busy cluster even busier.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.protocols import amp
from twisted.python.failure import Failure

from kvtwist.client.sending.leaders import LeaderGuesses
from kvtwist.client.sending.links import Links, log_if_bug
from kvtwist.client.sending.request import Request
from kvtwist.client.sending.route import Route
from kvtwist.client.sending.sessions import IDLE_MS, ClientSessions, WriteAttempts
from kvtwist.client.sending.window import LATENCIES_TO_ANSWER, RENEWALS, Windows
from kvtwist.core.backoff import backoff
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.ring import partition_of
from kvtwist.errors import (
    KeyLocked,
    KvtwistError,
    NoAnswer,
    NotDone,
    NotLeader,
    NotSent,
    OutcomeUnknown,
    Overloaded,
    SessionRefused,
    Unavailable,
    WrongGeneration,
)
from kvtwist.wire import commands
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.retry_policy import is_retryable

ATTEMPT_SECONDS = 0.5
ATTEMPT_MS = int(ATTEMPT_SECONDS * 1000)
SENT_BYTES_PER_MS = 1 << 10
"""A large value gets more time: as long as it takes to send it at this rate."""
GRACE_SECONDS = 0.1
"""The client waits this much longer than the timeout that it sends to the node. So the node's own
error, which explains more, arrives first."""
SENT_TIMEOUT_SECONDS_MAX = 1e9
"""The client sends this in the place of a longer or infinite timeout. A node limits it anyway."""
RETRY_DELAY_SECONDS = 0.05
RETRY_DELAY_SECONDS_MAX = 1.0
DISK_QUERY_SECONDS = 0.5
"""While answers are slow, the client asks so often how slow the disks are."""
CONGESTION_ERRORS = (OutcomeUnknown, Unavailable, Overloaded)
"""An attempt that fails with one of these shrinks its window."""
_SLOW_SECONDS = ATTEMPT_SECONDS / LATENCIES_TO_ANSWER


class RequestRunner:
    """Makes the attempts of one client's requests.

    :param seconds: the clock for deadlines.
    :param timeout_seconds: the client's. A call can have another one.
    """

    def __init__(
        self,
        reactor: Any,
        links: Links,
        leaders: LeaderGuesses,
        seconds: Callable[[], float],
        random: Callable[[], float],
        timeout_seconds: float,
    ) -> None:
        self._reactor = reactor
        self._links = links
        self._leaders = leaders
        self._seconds = seconds
        self._random = random
        self.sessions = ClientSessions(reactor, self._open_session, seconds)
        self._renewal_sessions = ClientSessions(reactor, self._open_session, seconds)
        self.windows = Windows(reactor, links.timeouts, timeout_seconds)
        self.windows.on_slow_answer = self._ask_about_disks
        self._next_disk_query_seconds = 0.0
        self._waiting_for_map: list[Request] = []  # by deadline
        self._is_fetching_map = False
        leaders.on_partition_map = self._on_partition_map

    @property
    def is_idle(self) -> bool:
        """Whether all requests for one key have ended."""
        return not self._is_fetching_map and self.windows.are_idle

    def close(self) -> Deferred[None]:
        """Close all connections, and fail all requests."""
        links = self._links
        if links.is_inherited:
            return succeed(None)
        stopping = links.stop()
        if not links.has_no_reactor:
            self.windows.close(links.why_stopped)
        return stopping

    def attempt_seconds(self, deadline: float) -> float:
        """How long one attempt to prepare a request may take."""
        return max(0.0, min(ATTEMPT_SECONDS, deadline - self._seconds()))

    def request(
        self,
        command: Any,
        arguments: Values,
        timeout_seconds: float,
        end_seconds: float | None = None,
    ) -> Request:
        """Start a request. It fires with the result, or fails when its time is up.

        :param end_seconds: the deadline, if the request is a part of a call that has begun earlier.
        """
        attempts = WriteAttempts(self.sessions) if command in commands.WRITES else None
        if end_seconds is None:
            end_seconds = self._seconds() + timeout_seconds
        return self.run(Request(self, command, arguments, end_seconds, timeout_seconds, attempts))

    def renew(self, arguments: Values, seconds: float) -> Request:
        """Start a `Touch` that waits behind no other write, in a window or in a session."""
        end, attempts = self._seconds() + seconds, WriteAttempts(self.sessions)
        partition = partition_of(arguments["key"], len(self.sessions.by_partition))
        if not attempts.try_begin(commands.Touch, partition):
            attempts = WriteAttempts(self._renewal_sessions)  # opening it costs a commit
        request = Request(self, commands.Touch, arguments, end, seconds, attempts)
        request.kind = RENEWALS
        return self.run(request)

    def run(self, request: Request) -> Request:
        """Make the first attempt, as soon as the request has a place in its window.

        A request that has a ``last_error`` was in a box, which had a place.
        """
        partition, link = self._leaders.connected(request.key, request.is_stale)
        if request.last_error is not None or self._links.is_stopped:
            self._prepare(request)
        elif link is None and self._leaders.partition_map is None:
            self._wait_for_map(request)
        elif not (window := self.windows.by_kind[request.kind][partition]).try_enter(
            request.weight
        ):
            window.wait(request, request.weight, self._seconds(), request.end_seconds)
        else:
            request.window, attempts = window, request.write_attempts
            if link and (attempts is None or attempts.try_begin(request.command, partition)):
                self._send(request, link)  # as `start` would, which costs more
            else:
                self.start(request)
        return request

    def start(self, request: Request) -> None:
        """Make the first attempt of a request that needs no other place in a window.

        The client sends it at once if it is connected to the leader, and if a write can have its
        place in a session at once. Otherwise it prepares these first.
        """
        partition, link = self._leaders.connected(request.key, request.is_stale)
        write_attempts = request.write_attempts
        if link is None:
            self._prepare(request)
        elif write_attempts is None or write_attempts.try_begin(request.command, partition):
            self._send(request, link)
        else:
            proceed = partial(self._session_opened, request)
            sessions = self._renewal_sessions if request.kind == RENEWALS else self.sessions
            if not sessions.wait_for_opening(request.key, request.end_seconds, proceed):
                self._prepare(request)

    def failed(self, request: Request, error: KvtwistError) -> None:
        """An attempt has failed: make another one, or fail *request*."""
        if request.link is not None:
            self.reconsider_leader(request.key, request.link, error)
        try:
            self._check_retryable(request, error)
        except KvtwistError as final:
            request.end(final)
            return
        if request.called:
            return  # a request that got its place in the window has cancelled it
        if self._seconds() < request.end_seconds:
            self._prepare(request)
        else:
            request.end(self._final_error(request))

    def send_again(self, request: Request) -> None:
        """The connection may have room for *request* now."""
        assert request.link is not None
        self._send(request, request.link, has_waited=True)

    def _session_opened(self, request: Request) -> None:
        """The opening of a session has ended, well or not. Make the first attempt of *request*."""
        if request.called:
            return
        if self._seconds() < request.end_seconds:
            self.start(request)
        else:
            request.last_error = NotSent("no session was opened yet")
            request.end(self._final_error(request))

    def _wait_for_map(self, request: Request) -> None:
        """Wait without a timer. `_fetch_map` wakes up in time only for those that came before, so
        a request with an earlier deadline prepares its attempt by itself."""
        waiting = self._waiting_for_map
        if waiting and request.end_seconds < waiting[-1].end_seconds:
            self._prepare(request)
            return
        waiting.append(request)
        if not self._is_fetching_map:
            self._is_fetching_map = True
            Deferred.fromCoroutine(self._fetch_map()).addBoth(self._map_fetched)

    async def _fetch_map(self) -> None:
        """Fetch the partition map for all waiting requests, until it is there or none waits."""
        for attempt in count(1):
            try:
                await self._leaders.fetch_map(min(ATTEMPT_SECONDS, self._seconds_left()))
                return
            except KvtwistError as error:
                for request in self._still_waiting():
                    try:
                        self._check_retryable(request, error)
                    except KvtwistError as final:
                        request.end(final)
            await self.pause(attempt, self._seconds() + self._seconds_left())
            now = self._seconds()
            for request in self._still_waiting():
                if request.end_seconds <= now or self._links.is_stopped:
                    request.end(self._final_error(request))
            if not self._still_waiting():
                return

    def _still_waiting(self) -> list[Request]:
        """The requests that wait for the partition map. Those that have ended are removed."""
        self._waiting_for_map = [each for each in self._waiting_for_map if not each.called]
        return self._waiting_for_map.copy()

    def _seconds_left(self) -> float:
        """The time until the first of the waiting requests has to end."""
        now = self._seconds()
        ends = [request.end_seconds for request in self._still_waiting()]
        return max(0.0, min(ends, default=now) - now)

    def _map_fetched(self, result: Failure | None) -> None:
        """Make the first attempt of all requests that have waited for the partition map."""
        self._is_fetching_map = False
        waiting, self._waiting_for_map = self._waiting_for_map, []
        for request in waiting:
            if result is not None:
                self._prepare_failed(result, request)
            elif not request.called:
                request.last_error = None
                self.run(request)

    def _check_retryable(self, request: Request, error: KvtwistError) -> None:
        """Raise the final error, unless the client may send the request again after *error*."""
        if request.write_attempts is not None:
            request.write_attempts.classify_error(request.command, error)
        elif not is_retryable(request.command, error):
            raise error
        if isinstance(error, NotLeader):
            self._leaders.forget()
        request.last_error = error
        request.attempts += 1
        is_congested = isinstance(error, CONGESTION_ERRORS) and not isinstance(error, KeyLocked)
        if is_congested and (windows := self.windows.by_kind[request.kind]):
            window = windows[partition_of(request.key, len(windows))]
            window.congested(error, request.weight)
        request.begin_retries()

    def _prepare(self, request: Request) -> None:
        preparing = Deferred.fromCoroutine(self._prepare_and_send(request))
        if not preparing.called:  # otherwise a later one may have begun
            request.preparing = preparing
        preparing.addErrback(self._prepare_failed, request)

    def _prepare_failed(self, failure: Failure, request: Request) -> None:
        if not request.called:
            assert failure.value is not None
            request.end(failure.value)
        else:
            log_if_bug(failure)

    async def _prepare_and_send(self, request: Request) -> None:
        """Find a node, and a place in a session for a write. Then send the request.

        :raises KvtwistError: when the time is up, or the client may not send the request again.
        """
        while True:
            if request.last_error is not None:
                await self._back_off(request, request.last_error)
            left_seconds = request.end_seconds - self._seconds()
            if left_seconds <= 0 or self._links.is_stopped or request.called:
                raise self._final_error(request)
            try:
                leaders, end = self._leaders, request.end_seconds
                seconds = self.attempt_seconds(end)
                partition_map = leaders.partition_map or await leaders.fetch_map(seconds)
                if request.write_attempts is not None:
                    partition = partition_map.partition_of(request.key)
                    await request.write_attempts.begin(request.command, partition, request.key, end)
                seconds = self.attempt_seconds(end)
                link = await leaders.link_for(request.key, request.is_stale, seconds)
            except KvtwistError as error:
                self._check_retryable(request, error)
            else:
                request.preparing = None
                self._send(request, link)
                return

    def _send(self, request: Request, link: Route, has_waited: bool = False) -> None:
        """:param has_waited: for room in the connection. That is a part of its latency."""
        arguments, write_attempts, now = request.arguments, request.write_attempts, self._seconds()
        left_seconds = request.end_seconds - now
        if left_seconds <= 0:
            self.failed(request, NotSent("there was no time left to send it"))
            return
        request_id = None if write_attempts is None else write_attempts.request_id()
        if request_id is not None:
            arguments["request_id"] = request_id
        timeout_ms = ATTEMPT_MS
        if request.attempts or request.size_bytes:
            timeout_ms = attempt_timeout_ms(request.size_bytes, request.attempts)
        window = request.window
        if window is not None and window.latency_seconds > _SLOW_SECONDS:
            timeout_ms = whole_ms(window.attempt_seconds(timeout_ms / 1000, left_seconds))
        is_only_attempt = write_attempts is not None and request_id is None
        if is_only_attempt or timeout_ms > left_seconds * 1000:
            timeout_ms = whole_ms(left_seconds)
        arguments["timeout_ms"] = timeout_ms
        request.link = link
        request.timeout_seconds = seconds = timeout_ms / 1000 + GRACE_SECONDS
        request.deadline = now + seconds
        # After an attempt with an unknown outcome, the answer may be that of its log entry.
        error = request.last_error
        if not has_waited and (error is None or not isinstance(error, OutcomeUnknown)):
            request.sent_at = now
        try:
            link.send(request, arguments)
        except Exception as error:  # a queue may be the caller: the others in it must go on
            if request.called:
                raise
            request.end(error)

    def call_once(
        self,
        link: Route,
        command: type[amp.Command],
        arguments: Values,
        deadline: float,
        attempt_seconds: float,
    ) -> Deferred[Values]:
        """Make one attempt of a request for many keys.

        :param attempt_seconds: the timeout of this attempt, if the client may send it again.
        """
        seconds = deadline - self._seconds()
        if seconds <= 0 or self._links.is_stopped:
            return fail(NotSent("there was no time left to send it"))
        if command not in commands.WRITES or arguments.get("request_ids"):
            seconds = min(seconds, attempt_seconds)
        arguments["timeout_ms"] = whole_ms(seconds)
        return link.call(command, arguments, seconds + GRACE_SECONDS)

    def set_leader(self, key: bytes, leader: str, is_stale: bool) -> None:
        self._leaders.set_leader(key, leader, is_stale)

    async def topology(self, timeout_seconds: float, deadline: float | None = None) -> PartitionMap:
        """Fetch the partition map, with retries."""
        deadline = self._seconds() + timeout_seconds if deadline is None else deadline
        for attempt in count():
            try:
                seconds = max(GRACE_SECONDS, self.attempt_seconds(deadline))
                return await self._leaders.fetch_map(seconds)
            except NotDone as error:
                last = error
            # Not in the handler: compiled code that is cancelled there leaves its exception behind.
            await self.pause(attempt, deadline)
            if self._seconds() >= deadline or self._links.is_stopped:
                note = self.timeout_note(timeout_seconds)
                final = self.timeout_error(last, timeout_seconds, note)
                final.__cause__ = last  # compiled code ignores `from`
                raise final
        raise AssertionError("unreachable: counting never ends")

    def reconsider_leader(self, key: bytes, link: Route, error: KvtwistError) -> None:
        """Guess another leader for *key* if *error* shows that the node at *link* is of no use.

        Either the node did not answer, or it could not reach a leader. It may be cut off from the
        other nodes, and not from this client (R9).
        """
        if isinstance(error, NoAnswer) and not error.is_overtaken:
            self._leaders.avoid(link)
        elif isinstance(error, (OutcomeUnknown, Unavailable)) and not isinstance(error, KeyLocked):
            self._leaders.guess_next(key, link)
        elif isinstance(error, WrongGeneration):  # the partition has other replicas now
            self._leaders.look_for_changes()

    def _ask_about_disks(self) -> None:
        if self._seconds() < self._next_disk_query_seconds:
            return
        self._next_disk_query_seconds = self._seconds() + DISK_QUERY_SECONDS
        if connected := [each for each in self._links.all() if each.connection is not None]:
            link = connected[int(self._random() * len(connected))]
            asked = link.call(commands.DescribeDisks, {}, DISK_QUERY_SECONDS)
            asked.addCallback(lambda answer: answer["sync_ms"] / 1000)
            asked.addCallbacks(self.windows.expect_syncs_of, log_if_bug)

    def _open_session(self, key: bytes, deadline: float) -> Deferred[Values]:
        arguments = {"key": key, "idle_ms": IDLE_MS}
        request = Request(
            self, commands.OpenSession, arguments, deadline, deadline - self._seconds()
        )
        self.start(request)  # the writes that wait for it may have all places in the window
        return request

    def _on_partition_map(self, partition_map: PartitionMap) -> None:
        settings = partition_map.settings
        self.sessions.set_cluster(settings.partitions, settings.durable)
        self._renewal_sessions.set_cluster(settings.partitions, settings.durable)
        self.windows.set_partitions(settings.partitions)

    def timeout_note(self, seconds: float) -> str:
        """Ends the error of a call whose time is up: its last attempt had a shorter timeout."""
        return "" if self._links.is_stopped else f" (timeout: {round(seconds, 3) or seconds:g} s)"

    def _final_error(self, request: Request) -> KvtwistError:
        """The request's error when there is no time for another attempt."""
        last_error, seconds = request.last_error, request.allowed_seconds
        # The writes that wait for the opening of a session name their own timeouts.
        note = "" if request.command is commands.OpenSession else self.timeout_note(seconds)
        if request.write_attempts is not None and request.write_attempts.is_unknown:
            return OutcomeUnknown(f"the write may or may not have been done: {last_error}{note}")
        return self.timeout_error(last_error, seconds, note)

    def timeout_error(
        self, last_error: KvtwistError | None, seconds: float, note: str
    ) -> KvtwistError:
        """Of a call that has changed nothing in its *seconds*."""
        if self._links.is_stopped:
            return Unavailable(self._links.why_stopped)
        if isinstance(last_error, Unavailable) and not isinstance(last_error, NotSent):
            text = f"{last_error}{note}"
            if isinstance(last_error, KeyLocked):
                return KeyLocked(text, waiting_for=last_error.waiting_for, home=last_error.home)
            return Unavailable(text, waiting_for=last_error.waiting_for)
        return Unavailable(
            f"no answer within {seconds:g} s: {last_error or 'not tried'}",
            waiting_for=getattr(last_error, "waiting_for", ()),
        )

    async def _back_off(self, request: Request, last_error: KvtwistError) -> None:
        """Wait before the next attempt, unless it is different from the last one."""
        if request.attempts == 1 and isinstance(last_error, (SessionRefused, WrongGeneration)):
            return
        await self.pause(request.attempts, request.end_seconds)

    async def pause(self, attempt: int, deadline: float) -> None:
        """Wait before the next attempt: twice as long each time, with jitter.

        The wait ends early when the client is closed.
        """
        seconds = backoff(attempt, RETRY_DELAY_SECONDS, RETRY_DELAY_SECONDS_MAX)
        seconds = min(seconds * (1 + self._random()) / 2, deadline - self._seconds())
        await self._links.pause(max(0.0, seconds))

    async def pause_up_to(self, seconds: float) -> None:
        """Wait for a random part of this time, or until the client is closed."""
        await self._links.pause(seconds * self._random())


def attempt_timeout_ms(size_bytes: int, attempt: int) -> int:
    """The timeout of an attempt that is not the last one.

    It doubles with each attempt, and grows with the number of bytes to send.
    """
    return (
        int(backoff(attempt, ATTEMPT_MS, SENT_TIMEOUT_SECONDS_MAX * 1000))
        + size_bytes // SENT_BYTES_PER_MS
    )


def kvtwist_error(failure: Failure) -> KvtwistError:
    """The `KvtwistError` in *failure*. Any other exception is a bug, and is raised."""
    error = failure.value
    if not isinstance(error, KvtwistError):
        failure.raiseException()
    return error


def whole_ms(seconds: float) -> int:
    """The value of ``timeout_ms`` in a command: at least 1."""
    if seconds < SENT_TIMEOUT_SECONDS_MAX:
        return int(seconds * 1000) if seconds >= 0.001 else 1
    return int(SENT_TIMEOUT_SECONDS_MAX) * 1000
