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
request has. `kvtwist.client.sending.retries` has the timeouts of the others.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.protocols import amp
from twisted.python.failure import Failure

from kvtwist.client.connections.links import Links, kvtwist_error, log_if_bug
from kvtwist.client.connections.route import Route
from kvtwist.client.sending import retries
from kvtwist.client.sending.abandoned_writes import AbandonedWrites, changes_of
from kvtwist.client.sending.blocked_transactions import BlockedTransactions
from kvtwist.client.sending.call_limit import CallLimit
from kvtwist.client.sending.clearance import Obstacle, obstacle_to, too_late
from kvtwist.client.sending.leaders import LeaderGuesses
from kvtwist.client.sending.node_limit import NodeLimit
from kvtwist.client.sending.outages import Outages
from kvtwist.client.sending.request import Request
from kvtwist.client.sending.retries import ATTEMPT_SECONDS, GRACE_SECONDS, whole_ms
from kvtwist.client.sending.running_commits import RunningCommits
from kvtwist.client.sending.seen_revisions import SeenRevisions
from kvtwist.client.sending.session_scope import SessionScope, SessionScopes
from kvtwist.client.sending.sessions import IDLE_MS, ClientSessions, WriteAttempts
from kvtwist.client.sending.tracing import Trace
from kvtwist.client.sending.window import BLOCKED, LATENCIES_TO_ANSWER, RENEWALS, WRITES, Windows
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.ring import partition_of
from kvtwist.errors import (
    KeyLocked,
    KvtwistError,
    NoAnswer,
    NotSent,
    OutcomeUnknown,
    Refused,
    Unavailable,
)
from kvtwist.wire import commands
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.connection.call import Call
from kvtwist.wire.connection.calls import BUSY_EXTRA_SECONDS, BUSY_SECONDS, is_busy
from kvtwist.wire.connection.connection import Connection
from kvtwist.wire.link.link import Link
from kvtwist.wire.retry_policy import is_retryable

ATTEMPT_MS = whole_ms(ATTEMPT_SECONDS)
DISK_QUERY_SECONDS = 0.5
"""While answers are slow, the client asks so often how slow the disks are."""
RENEWAL_WAIT_SECONDS = 0.2
"""The first attempt of a renewal waits so long behind a transfer, which suits a TTL of 1 s."""
_SLOW_SECONDS = ATTEMPT_SECONDS / LATENCIES_TO_ANSWER
"""Above this latency, an answer may need more than `ATTEMPT_SECONDS`."""


class RequestRunner:
    """Makes the attempts of one client's requests.

    :param timeout_seconds: the client's. A call can have another one.

    :ivar seconds: the clock for deadlines.
    """

    def __init__(
        self, reactor: Any, links: Links, random: Callable[[], float], timeout_seconds: float
    ) -> None:
        self.links = links
        self.leaders = LeaderGuesses(links)
        self.seen_revisions = SeenRevisions()
        links.on_open = self._forget_revisions
        self.seconds = seconds = links.timeouts.seconds
        self._random = random
        self.abandoned: AbandonedWrites = AbandonedWrites(reactor, self, seconds)
        self.running_commits = RunningCommits(reactor)
        sessions = partial(ClientSessions, reactor, self._open_session, seconds, self.abandoned.add)
        self.sessions: ClientSessions = sessions()
        self._renewal_sessions = sessions()
        self._scopes: dict[int, SessionScopes] = {}  # by partition
        self._node_limits: dict[Route, NodeLimit] = {}
        self.outages = Outages(self.leaders)
        self.call_limit = CallLimit(links, self.outages, random)
        self.windows = Windows(reactor, links.timeouts, timeout_seconds)
        self.windows.on_slow_answer = self._ask_about_disks
        self.blocked = BlockedTransactions(self.outages, self.windows, sessions())
        self._next_disk_query_seconds = 0.0
        self.leaders.maps.listeners.append(self._on_partition_map)

    @property
    def is_idle(self) -> bool:
        """Whether all requests for one key have ended."""
        is_waiting = self.leaders.maps.is_awaited or self.abandoned.is_awaited
        return not is_waiting and self.windows.are_idle

    @property
    def is_overloaded(self) -> bool:
        """Whether a node is so busy that it refuses requests."""
        limits = self._node_limits.values()
        return self.call_limit.is_refusing or any(each.is_refusing for each in limits)

    @property
    def is_any_node_busy(self) -> bool:
        """Whether a node that this client uses has lately reported a lack of CPU time."""
        return any(each.link.is_busy for each in self._node_limits)

    def has_late_write(self, keys: set[bytes]) -> bool:
        """Return whether a call that has ended may still write any of *keys*."""
        return bool(self.abandoned.partitions_of(keys) or self.running_commits.writing(keys))

    def close(self) -> Deferred[None]:
        """Close all connections, and fail all requests."""
        links = self.links
        if links.is_inherited:
            return succeed(None)
        stopping = links.stop()
        if not links.has_no_reactor:
            self.call_limit.close(links.why_stopped)
            self.windows.close(links.why_stopped)
            while self._node_limits:
                self._node_limits.popitem()[1].close()
        return stopping

    def _forget_revisions(self) -> None:
        self.seen_revisions = SeenRevisions()

    def connect_seconds(self, deadline: float) -> float:
        """How long an attempt may wait for a connection."""
        return retries.attempt_seconds(0, deadline - self.seconds())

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
            end_seconds = self.seconds() + timeout_seconds
        return self.run(Request(self, command, arguments, end_seconds, timeout_seconds, attempts))

    def renew(self, arguments: Values, seconds: float) -> Request:
        """Start a `Touch` that waits behind no other write, in a window or in a session."""
        end, attempts = self.seconds() + seconds, WriteAttempts(self.sessions)
        partition = partition_of(arguments["key"], len(self.sessions.by_partition))
        if not attempts.try_begin(commands.Touch, partition):
            attempts = WriteAttempts(self._renewal_sessions)  # opening it costs a commit
        request = Request(self, commands.Touch, arguments, end, seconds, attempts)
        request.kind, request.waits_for_transfers = RENEWALS, False
        return self.run(request)

    def run(self, request: Request, checks_commits: bool = True) -> Request:
        """Start *request*: make its first attempt now, or let it wait for what it lacks.

        The request waits, in this order, for the partition map, for shared commits that still write
        its keys, and for a place in its window. A request that has a ``last_error`` comes from a
        bulk call's box, which had a place already.

        :param checks_commits: false if the request has passed the `running_commits` already.
        """
        partition, link = self.leaders.connected(request.key, request.is_stale)
        if request.too_large is not None:
            request.end(request.too_large)
        elif request.last_error is not None or self.links.is_stopped:
            # No window is needed: this retries after a pause, or fails if the client is closed.
            self._prepare(request)
        elif link is None and not self.leaders.partitions:
            request.preparing = self.leaders.maps.fetch(request.end_seconds)
            request.preparing.addBoth(self._run_after, request)
        elif checks_commits and request.write_attempts is not None and self.running_commits.keys:
            # A shared commit may still carry the write of a call that has ended. That write must
            # not be applied after this newer write.
            keys = changes_of(request.command, request.arguments)
            seconds = request.end_seconds - self.seconds()
            request.preparing = self.running_commits.wait(keys, seconds)
            request.preparing.addBoth(self._run_after, request)
        elif request.all_keys and self.blocked.divert(request):
            # The transaction needs a partition that is down. `divert` has moved it to a separate
            # window, where it delays no other write.
            pass
        elif not (window := self.windows.by_kind[request.kind][partition]).try_enter(
            request.weight
        ):
            window.wait(request, request.weight, self.seconds(), request.end_seconds)
        else:
            request.window, attempts = window, request.write_attempts
            if link and (attempts is None or attempts.try_begin(request.command, partition)):
                self._send(request, link)  # as `start` would, which costs more
            else:
                # The request lacks a connection or a place in a session.
                self.start(request)
        return request

    def start(self, request: Request) -> None:
        """Make an attempt of a request that needs no pause, and no other place in a window.

        The client sends it at once if it is connected to the leader, and if a write can have its
        place in a session at once. Otherwise it prepares these first.
        """
        if request.all_keys and not request.attempts and self.blocked.divert(request):
            return
        partition, link = self.leaders.connected(request.key, request.is_stale)
        write_attempts = request.write_attempts
        if link is None:
            self._prepare(request, pauses=False)
        elif write_attempts is None or write_attempts.try_begin(request.command, partition):
            self._send(request, link)
        else:
            proceed = partial(self._session_opened, request)
            separate = {RENEWALS: self._renewal_sessions, BLOCKED: self.blocked.sessions}
            sessions = separate.get(request.kind, self.sessions)
            if not sessions.wait_for_opening(request.key, request.end_seconds, proceed):
                self._prepare(request, pauses=False)

    def failed(self, request: Request, error: KvtwistError) -> None:
        """Handle a failed attempt of *request*: learn from *error*, then retry or fail the request.

        1. Correct the guess of the leader, unless something other than the node explains the error.
        2. Move a transaction that needs a partition which is down to its separate window.
        3. Fail the request if the error is final.
        4. Leave a request that a busy node has refused to the `NodeLimit`, which sends it again.
        5. Retry if time is left, and otherwise fail.
        """
        route, missing = request.link, self.outages.note_failure(request.all_keys, error)
        # Without a route, no node was asked, so there is nothing to learn.
        if route is not None:
            self._limit_of(route, request)  # so that *request* has a place to give up
            # A busy node may need longer than a short attempt, and no other node would be faster.
            is_short = not request.attempts and request.timeout_seconds < BUSY_EXTRA_SECONDS
            is_late = isinstance(error, OutcomeUnknown) and retries.lesson_of(error) == "useless"
            partition = self.leaders.locate(request.key)
            # If only other partitions have not voted, the transaction's coordinator works.
            is_elsewhere = missing and partition.number not in missing
            is_excused = is_elsewhere or _was_cut_short(request, route, error, self.seconds())
            if route.link.is_transferring and isinstance(error, NoAnswer | NotSent):
                # The attempt has waited behind a transfer, so the node is not at fault. A renewal
                # cannot wait for the transfer to end, because its lock would expire.
                if request.kind == RENEWALS:
                    route.link.open_second_connection()
            elif not (is_excused or (route.link.is_busy and is_short and is_late)):
                self.leaders.learn(partition, route, error)
        if request.all_keys:
            self.blocked.move(request)
            if request.called:  # a request that got its place has cancelled it
                return
        try:
            self._check_retryable(request, error)
        except KvtwistError as final:
            request.free_place(error)
            request.end(final)
            return
        # After a busy node's refusal, `free_place` puts the request back into that node's queue.
        is_queued_again = is_busy(error) and request.on_attempt_end is not None
        request.free_place(error)
        # A request that got its place in the window may have cancelled this one.
        if request.called or is_queued_again:
            return
        if self.seconds() < request.end_seconds:
            self.blocked.change_session(request)
            self._prepare(request)
        else:
            request.end(self._final_error(request))

    def _limit_of(self, route: Route, *failed: Request) -> NodeLimit | None:
        """Return the limit for a node. While any is busy, all have one, since its load may move."""
        limits = self._node_limits
        if self.links.is_stopped:
            return None
        if not (
            route.link.is_busy
            or any(each.link.is_busy or limits[each].is_in_use for each in limits)
        ):
            limits.clear()
            return None
        if (limit := limits.get(route)) is None:
            sent = [*failed, *(each for each in route.link.calls() if isinstance(each, Request))]
            limit = self._node_limits[route] = NodeLimit(
                self.links.timeouts, self._send_in_turn, self._has_moved, self._random, sent
            )
        return limit

    def _waits_for_turn(self, request: Request, route: Route) -> bool:
        """Queue *request* if its node is busy, and it has no place there yet."""
        limit = self._limit_of(route)
        if limit is None or request.on_attempt_end is not None:
            return False
        is_renewal = request.kind == RENEWALS and not request.refusals
        if is_renewal or self.outages.blocks(request):
            return False
        request.link = route
        limit.wait(request)
        return True

    def _has_moved(self, request: Request) -> bool:
        return self.leaders.connected(request.key, request.is_stale)[1] not in (None, request.link)

    def _send_in_turn(self, request: Request) -> None:
        _, route = self.leaders.connected(request.key, request.is_stale)
        if self.outages.blocks(request):
            request.free_place()
        if route is None or route is request.link:
            assert request.link is not None
            self._send(request, request.link)
        else:  # another node leads by now
            request.free_place()
            self._send(request, route)

    def send_again(self, request: Request) -> None:
        """The connection may have room for *request* now."""
        assert request.link is not None
        self._send(request, request.link, has_waited=True)

    def _session_opened(self, request: Request) -> None:
        """The opening of a session has ended, well or not. Make the first attempt of *request*."""
        if request.called:
            return
        if self.seconds() < request.end_seconds:
            self.start(request)
        else:
            request.last_error = NotSent("no session was opened yet")
            self._end_after_others(request)

    def _end_after_others(self, request: Request) -> None:
        """Fail *request* for lack of time, once the writes that have waited with it are under way.

        Otherwise a write that its errback starts would pass them.
        """
        error = self._final_error(request)
        self.links.pause(0).addCallback(lambda _: request.end(error))

    def _run_after(self, result: object, request: Request) -> None:
        """Run *request* after its wait for the map or earlier writes, unless that has failed."""
        if not isinstance(result, Failure):
            if not request.called:
                self.run(request, checks_commits=False)
        elif isinstance(result.value, KvtwistError):
            request.end(self.final_error(result.value, request.allowed_seconds))
        else:
            self._prepare_failed(result, request)

    def _check_retryable(self, request: Request, error: KvtwistError) -> None:
        """Raise the final error, unless the client may send the request again after *error*."""
        if request.write_attempts is not None:
            request.write_attempts.classify_error(request.command, error)
        elif not is_retryable(request.command, error):
            raise error
        request.last_error = error
        request.attempts += 1
        self._note_failure(request, error)
        request.refusals += not retries.doubles_timeout(error)
        if retries.is_congestion(error) and (windows := self.windows.by_kind[request.kind]):
            window = request.window or windows[partition_of(request.key, len(windows))]
            if not is_busy(error):
                window.congested(error, request.weight, request.link)
            elif not window.is_outage:
                window.problem = error
        if not is_busy(error):  # otherwise it has not begun, and `NodeLimit` paces it
            request.begin_retries()

    def _note_failure(self, request: Request, error: KvtwistError) -> None:
        trace = self._trace_of(request)
        trace.follow(None)
        trace.note_failure(request.attempts, trace.partition, request.link, error)
        request.first_failure = trace.first_failure
        if request.command is commands.OpenSession and trace.partition is not None:
            self.leaders.failed_openings[trace.partition] = self.seconds(), request

    def explained(self, request: Request, error: BaseException) -> BaseException:
        """Return the error for the caller of *request*. A plain get or put may have no trace."""
        error = self.links.mark(error)
        is_plain = request.command is commands.Get or request.command is commands.Put
        return self._trace_of(request).named(error) if is_plain else error

    def _trace_of(self, request: Request) -> Trace:
        operation = re.sub(r"\B(?=[A-Z])", "_", request.command.__name__).lower()
        trace = Trace(self.leaders, operation, request.key)
        trace.follow(request)
        return trace

    def _prepare(self, request: Request, pauses: bool = True) -> None:
        preparing = Deferred.fromCoroutine(self._prepare_and_send(request, pauses))
        if not preparing.called:  # otherwise a later one may have begun
            request.preparing = preparing
        preparing.addErrback(self._prepare_failed, request)

    def _prepare_failed(self, failure: Failure, request: Request) -> None:
        if not request.called:
            assert failure.value is not None
            request.end(failure.value)
        else:
            log_if_bug(failure)

    async def _prepare_and_send(self, request: Request, pauses: bool) -> None:
        """Find a node, and a place in a session for a write. Then send the request.

        :raises KvtwistError: when the time is up, or the client may not send the request again.
        """
        while True:
            if pauses and request.last_error is not None:
                await self.pause(
                    request.attempts, request.end_seconds, request.last_error, request.refusals
                )
            left_seconds = request.end_seconds - self.seconds()
            if left_seconds <= 0 or self.links.is_stopped or request.called:
                raise self._final_error(request)
            try:
                key, end = request.key, request.end_seconds
                partition = self.leaders.locate(key)
                if request.write_attempts is not None:
                    await request.write_attempts.begin(request.command, partition.number, key, end)
                seconds = self.connect_seconds(end)
                link = await self.leaders.reach(partition, request.is_stale, seconds)
            except KvtwistError as error:
                self._check_retryable(request, error)
                pauses = True
            else:
                request.preparing = None
                self._send(request, link)
                return

    def _send(self, request: Request, link: Route, has_waited: bool = False) -> None:
        """Send one attempt of *request* on the route *link*, unless the request must wait or fail.

        The decisions, in order:

        1. A request that has no time left is not sent.
        2. While a node is busy, the request waits for its turn in a `NodeLimit`.
        3. A write gets its request id, or starts over if it cannot be sent safely yet. It fails
           if it has waited for an abort, and an answer would now come too late.
        4. The attempt gets its timeout: all the time left if it cannot be repeated, a computed
           timeout in special cases, and otherwise `ATTEMPT_SECONDS`.
        5. A renewal avoids a connection that is occupied by a large transfer.

        :param has_waited: whether the request has waited for room in the connection. That wait is a
            part of its latency.
        """
        arguments, write_attempts, now = request.arguments, request.write_attempts, self.seconds()
        left_seconds = request.end_seconds - now
        if left_seconds <= 0:
            self.failed(request, NotSent("there was no time left to send it"))
            return
        connection = link.connection
        is_node_busy = connection is not None and now < connection.calls_in_flight.busy_until
        # While any node is busy, all nodes have a limit, since the load may move. The limit calls
        # this method again when the request's turn has come.
        if (is_node_busy or self._node_limits) and self._waits_for_turn(request, link):
            return
        # A write starts over if its session is unusable, or if an abandoned write of one of its
        # keys must be aborted first.
        if write_attempts is not None and not self._assign_id(request, write_attempts, link, now):
            return
        timeout_ms, window = ATTEMPT_MS, request.window
        is_slow = window is not None and window.latency_seconds > _SLOW_SECONDS
        if write_attempts is not None and arguments.get("request_id") is None:
            # Without a session, a retry could apply the write twice. So this is the only attempt.
            timeout_ms = whole_ms(left_seconds)
        elif (
            is_slow
            or request.attempts
            or request.work_seconds
            or is_node_busy
            or left_seconds < ATTEMPT_SECONDS
        ):
            # The default timeout is too short for slow answers, a retry, a large request or a busy
            # node, and too long near the deadline. A fast window's answers fit into the default,
            # so its pace is left out.
            pace = window.pace() if window is not None and is_slow else None
            timeout_ms = whole_ms(
                self._plan_long_attempt(request, left_seconds, pace, is_node_busy)
            )
        # An overloaded node needs longer to report that the time is up and nothing was done, so its
        # timeout is an eighth shorter. With a smaller margin, that report comes too late, and a
        # write's outcome is unknown. With a larger margin, the node gives up on requests that it
        # could still serve.
        arguments["timeout_ms"] = timeout_ms - timeout_ms // 8 if is_node_busy else timeout_ms
        request.link = link
        request.timeout_seconds = seconds = timeout_ms / 1000 + GRACE_SECONDS
        request.deadline = now + seconds
        # The window measures latency from `sent_at`. After an attempt with an unknown outcome, the
        # answer may be that of the earlier attempt's log entry, so the earlier time stays.
        error = request.last_error
        if not has_waited and (error is None or not isinstance(error, OutcomeUnknown)):
            request.sent_at = now
        try:
            # Behind a large transfer, a renewal could arrive after its lock has expired.
            second = request.kind == RENEWALS and _avoid_transfer(request, link.link, now)
            (second or link).send(request, arguments)
        except Exception as error:
            # A queue may be the caller, and must go on with its other requests. So the exception
            # fails only this request, unless the request has ended and cannot report it.
            if request.called:
                raise
            request.end(error)

    def _assign_id(
        self, request: Request, attempts: WriteAttempts, link: Route, now: float
    ) -> bool:
        """Give a write its request id. Returns ``False`` if it begins again or fails instead."""
        command, arguments = request.command, request.arguments
        if (request_id := attempts.request_id()) is not None:
            arguments["request_id"] = request_id
        has_waited, deadline = request.has_waited_for_abort, request.end_seconds
        obstacle = obstacle_to(
            attempts, command, arguments, has_waited, self.abandoned, link, now, deadline
        )
        if obstacle is None:
            attempts.note_attempt(command, arguments)
        elif isinstance(obstacle, bytes):
            self._wait_for_aborts(request, attempts, obstacle)
        elif obstacle is Obstacle.OLD_SESSION:
            self._start_in_new_session(request)
        else:
            request.last_error = request.last_error or too_late()
            self._end_after_others(request)
        return obstacle is None

    def _wait_for_aborts(self, request: Request, attempts: WriteAttempts, key: bytes) -> None:
        """Let a write wait without its places, since an abort may need a partition that is down."""
        request.preparing = waiting = self.abandoned.wait(key, request.end_seconds)
        request.has_waited_for_abort = True
        attempts.leave_session()
        request.free_place()

        def leave_window(_: None) -> None:
            request.release()
            waiting.addBoth(self._run_after, request)

        # Not at once: later writes would pass those that are in the window, but not here yet.
        self.links.pause(0).addCallback(leave_window)

    def _plan_long_attempt(
        self, request: Request, left_seconds: float, pace: retries.Pace | None, is_node_busy: bool
    ) -> float:
        """Let the attempt be rerouted from a silent node, and return its timeout."""
        if not request.is_stale:
            request.partitions = (self.leaders.locate(request.key).number,)
        work, before = request.work_seconds, request.timeout_seconds - GRACE_SECONDS
        if is_node_busy:  # a renewal does not wait there, and must soon leave a node that fails
            work += ATTEMPT_SECONDS if request.kind == RENEWALS else BUSY_EXTRA_SECONDS
            if request.is_unknown and request.command is commands.Transaction:
                request.arguments["is_continued"] = True  # a refusal would leave it unknown
        failures = request.attempts - request.refusals
        return retries.attempt_seconds(failures, left_seconds, work, before, pace)

    def _start_in_new_session(self, request: Request) -> None:
        request.free_place()
        if request.kind == RENEWALS:
            request.write_attempts = WriteAttempts(self._renewal_sessions)
        self.start(request)

    def call_once(
        self,
        link: Route,
        command: type[amp.Command],
        arguments: Values,
        deadline: float,
        attempt_seconds: float,
        partitions: Sequence[int] = (),
    ) -> Deferred[Values]:
        """Make one attempt of a request for many keys.

        :param attempt_seconds: the timeout of this attempt, if the client may send it again.
        """
        seconds = deadline - self.seconds()
        if seconds <= 0 or self.links.is_stopped:
            return fail(NotSent("there was no time left to send it"))
        is_repeatable = command not in commands.WRITES or bool(arguments.get("request_ids"))
        if is_repeatable:
            seconds = min(seconds, attempt_seconds + BUSY_EXTRA_SECONDS * link.link.is_busy)
        arguments["timeout_ms"] = whole_ms(seconds)
        call = link.call(command, arguments, seconds + GRACE_SECONDS)
        if is_repeatable and isinstance(call, Call):
            call.partitions, call.end_seconds = partitions, deadline
            link.link.silence.expect_answer()
        return call

    def set_leader(self, key: bytes, leader: str, is_stale: bool) -> None:
        self.leaders.set_leader(self.leaders.locate(key), leader, is_stale)

    def topology(self, timeout_seconds: float, is_fresh: bool = False) -> Deferred[PartitionMap]:
        """The partition map. It is fetched if there is none, or if it must be fresh."""

        def failed(failure: Failure) -> PartitionMap:
            raise self.final_error(kvtwist_error(failure), timeout_seconds)

        maps = self.leaders.maps
        if maps.current is not None and not is_fresh and not self.links.is_stopped:
            return succeed(maps.current)
        return maps.fetch(self.seconds() + timeout_seconds).addErrback(failed)

    def _ask_about_disks(self) -> None:
        if self.seconds() < self._next_disk_query_seconds:
            return
        self._next_disk_query_seconds = self.seconds() + DISK_QUERY_SECONDS
        if self.is_overloaded:  # that is the likelier cause
            # More frequent queries would feed the overload, and rarer queries would miss a slow
            # disk for longer.
            self._next_disk_query_seconds += BUSY_SECONDS / 2
        if connected := [each for each in self.links.all() if each.connection is not None]:
            link = connected[int(self._random() * len(connected))]
            asked = link.call(commands.DescribeDisks, {}, DISK_QUERY_SECONDS)
            asked.addCallback(lambda answer: answer["sync_ms"] / 1000)
            asked.addCallbacks(self.windows.expect_syncs_of, log_if_bug)

    def _open_session(self, key: bytes, deadline: float) -> Deferred[Values]:
        first = SessionScopes(self.links, self._random, IDLE_MS / 1000)
        partition = self.leaders.locate(key).number
        # A new session cannot pass the abandoned writes of others, so abort them meanwhile.
        self.abandoned.start_aborts(partition, None, deadline)
        scopes = self._scopes.setdefault(partition, first)
        idle_seconds = scopes.idle_seconds(self.seconds(), deadline)
        arguments = {"key": key, "idle_ms": whole_ms(idle_seconds)}
        request = Request(
            self, commands.OpenSession, arguments, deadline, max(0.0, deadline - self.seconds())
        )
        # It is a commit like the partition's writes, so it is as slow as they have been.
        window = self.windows.by_kind[WRITES][partition]
        if window.latency_seconds > _SLOW_SECONDS:
            # More than half of the time would leave too little for a retry or for the write. Less
            # would time out more slow commits.
            seconds = min(window.pace().answer_seconds, request.allowed_seconds / 2)
            request.work_seconds = max(0.0, seconds - ATTEMPT_SECONDS)
        self.start(request)  # the writes that wait for it may have all places in the window
        return request.addCallback(
            lambda answer: answer | {"scope": SessionScope(scopes, idle_seconds, self.seconds())}
        )

    def _on_partition_map(self, partition_map: PartitionMap) -> None:
        settings = partition_map.settings
        self.sessions.set_cluster(settings.partitions, settings.durable)
        self._renewal_sessions.set_cluster(settings.partitions, settings.durable)
        self.blocked.sessions.set_cluster(settings.partitions, settings.durable)
        self.abandoned.are_marks_stored = not partition_map.engine
        self.windows.set_partitions(settings.partitions)

    def timeout_note(self, seconds: float) -> str:
        """Ends the error of a call whose time is up: its last attempt had a shorter timeout."""
        return "" if self.links.is_stopped else f" (timeout: {round(seconds, 3) or seconds:g} s)"

    def _final_error(self, request: Request) -> KvtwistError:
        """The request's error when there is no time for another attempt."""
        # The writes that wait for the opening of a session name their own timeouts.
        note = "" if request.command is commands.OpenSession else None
        seconds, request.is_out_of_time = request.allowed_seconds, True
        return self.final_error(request.last_error, seconds, request.write_attempts, note)

    def final_error(
        self,
        last_error: KvtwistError | None,
        seconds: float,
        write_attempts: WriteAttempts | None = None,
        note: str | None = None,
    ) -> KvtwistError:
        """Return the error of a call whose *seconds* are over."""
        note = self.timeout_note(seconds) if note is None else note
        return self.links.mark(self._error_at_deadline(last_error, seconds, write_attempts, note))

    def _error_at_deadline(
        self,
        last_error: KvtwistError | None,
        seconds: float,
        write_attempts: WriteAttempts | None,
        note: str,
    ) -> KvtwistError:
        if write_attempts is not None and write_attempts.is_unknown:
            return OutcomeUnknown(f"the write may or may not have been done: {last_error}{note}")
        if isinstance(last_error, Refused):
            return last_error
        if self.links.is_stopped:
            return Unavailable(self.links.why_stopped)
        if isinstance(last_error, Unavailable) and not isinstance(last_error, NotSent):
            text = f"{last_error}{note}"
            if isinstance(last_error, KeyLocked):
                return KeyLocked(text, waiting_for=last_error.waiting_for, home=last_error.home)
            return Unavailable(text, waiting_for=last_error.waiting_for)
        why = str(last_error or "not tried")
        why = "the node is silent" if why.startswith(("no answer within", "no answer,")) else why
        return Unavailable(
            f"no answer within {seconds:g} s: {why}",
            waiting_for=getattr(last_error, "waiting_for", ()),
        )

    async def pause(
        self, failures: int, deadline: float, error: KvtwistError | None = None, refusals: int = 0
    ) -> bool:
        """Wait before the next attempt. Returns whether the client is open, and has time for it."""
        links = self.links
        if seconds := retries.pause_seconds(failures, error, refusals):
            await links.pause(max(0.0, min(links.jittered(seconds), deadline - self.seconds())))
        return self.seconds() < deadline and not links.is_stopped

    async def pause_up_to(self, seconds: float) -> None:
        """Wait for a random part of this time, or until the client is closed."""
        await self.links.pause(seconds * self._random())


def _was_cut_short(request: Request, route: Route, error: KvtwistError, now: float) -> bool:
    """Whether a write has timed out because an abort left it less than a round trip.

    The abort was an extra step, so the node may well serve the next call in time. That does not
    hold for steps that each call repeats, such as the read of an ``update``.
    """
    return (
        request.has_waited_for_abort
        and isinstance(error, OutcomeUnknown)
        and now >= request.end_seconds
        and request.timeout_seconds - GRACE_SECONDS < route.link.idle_round_trip()
    )


def _avoid_transfer(renewal: Request, link: Link, now: float) -> Connection | None:
    """Return the second connection if *renewal* needs it. If that is not open, hasten its retry."""
    second = link.connection_beside_transfer()
    if second is None and link.is_transferring and not (renewal.attempts or link.is_busy):
        renewal.deadline = min(renewal.deadline, now + RENEWAL_WAIT_SECONDS)
    return second
