"""The requests that this end has sent on a connection, until each has its answer.

In: commands to send, answers, time, and the end of the connection. Out: the bytes of each request,
and its `Call`, which fires exactly once. The number and the total size of requests in flight are
limited. A single request may have any size.

Large requests that find no room for their bytes wait in a queue of their own, in order. Otherwise
smaller ones would always take the room first. Only *small* requests pass them, which together fill
at most a quarter of the room, so that a flood of values delays no lock's renewal. A request that
needs more than the other three quarters does not wait there: it might hold up the queue in vain.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from math import inf
from typing import Any, Final

from kvtwist.errors import KvtwistError, NoAnswer, NotSent, OutcomeUnknown, Overloaded
from kvtwist.wire.amp.boxes import ERROR_CODE, ERROR_DESCRIPTION, Box, OversizedBox, Parts
from kvtwist.wire.codecs.error_codec import read_error
from kvtwist.wire.codecs.fast_codec import ANSWERED, read_answer, write_request
from kvtwist.wire.connection.call import Call
from kvtwist.wire.connection.limits import ConnectionLimits
from kvtwist.wire.connection.timeouts import Timeouts

BUSY_TEXT: Final = "the node is overloaded; kvcli top shows where its load comes from"
BUSY_SECONDS: Final = 10.0
"""A peer counts as busy for so long after it has reported a lack of CPU time. It must exceed the
`NOTICE_SECONDS` between two reports, or the client would retry early between them."""
BUSY_EXTRA_SECONDS: Final = 2.5
"""An attempt at a busy peer gets so much more time, since a wait there costs less than a retry."""
NOTICE_TAG: Final = b"0"
"""No request has this tag. An error with it says that the peer is busy, and an answer says that
the peer is receiving a long box."""
NEAR_SECONDS: Final = 0.05
"""The timeout of each attempt allows for a round trip of this length. Only the excess of a longer
round trip extends a deadline."""
TRANSFER_GAP_SECONDS: Final = 0.3
"""A transfer counts as under way for so long after its last progress. It must exceed the
`PROGRESS_SECONDS` between two notices, or a steady upload would seem to stop."""
_TOO_SLOW: Final = "the connection was still transferring data"


class CallsInFlight:
    """The requests in flight.

    :param timeouts: ends the requests whose time is up.
    :param withdraw: removes requests from the send queue, by their tags. Returns the tags of those
        that were still there. They were not sent.

    :ivar busy_until: the peer counts as short of CPU time until then.
    :ivar has_progress: whether a part of a box has arrived at either end since the last `expire`.
    :ivar round_trip_seconds: of the connection while it is idle.

    **Invariant:** this object holds a call exactly as long as its Deferred has not fired.
    """

    def __init__(
        self,
        timeouts: Timeouts,
        limits: ConnectionLimits,
        withdraw: Callable[[Iterable[bytes]], set[bytes]],
    ) -> None:
        self._timeouts = timeouts
        self._withdraw = withdraw
        self._limit = limits.requests_in_flight_max
        self._calls_max = self._limit  # and one more for each call that may be parked
        self._bytes_max = limits.request_bytes_in_flight_max
        # Small requests together fill at most a quarter of the room. With a larger part they delay
        # large requests more; with a smaller part, fewer requests count as small.
        self._small_bytes_max = self._bytes_max // (4 * self._limit)
        self._calls: dict[bytes, Call] = {}
        self._bytes = 0
        self._earliest = inf  # no call in flight has an earlier deadline
        self._last_tag = 0
        self._has_new_answer = False  # since the last `expire`: a clock for each would cost more
        self._answered_at = self._progress_at = self.busy_until = -inf
        self.has_progress = False
        self.round_trip_seconds = 0.0
        self._waiting: deque[Call] = deque()
        self._waiting_large: deque[Call] = deque()
        self._in_turn: Call | None = None  # the large call that is being given room
        self._is_giving_room = False
        self._is_closed = False
        self._unsent: set[bytes] = set()

    @property
    def has_prompt_calls(self) -> bool:
        """Whether a request is in flight that is no long poll. Any thread may ask."""
        return len(self._calls) > self._calls_max - self._limit

    def begin(self, call: Call, arguments: Mapping[str, Any]) -> bytes | Parts | None:
        """Register *call* and return the bytes of its request, or ``None`` if it waits for room.

        1. On an idle connection, a request of any size is sent.
        2. A large request waits in its own queue if its bytes do not fit, or other large ones wait.
        3. A request that may be parked is sent whatever the limits are.
        4. Any other request over a limit waits if the connection is full and the call agrees
           (`Call.wait_for_room`). Otherwise it is refused.

        Calls get room in their order. A waiting call is only an entry in a queue, and is encoded
        again later: a client may have many thousands.

        :raises Overloaded: when too many requests are in flight.
        :raises ValueError, TypeError: when the arguments do not fit the command.
        """
        self._last_tag += 1
        tag = b"%x" % self._last_tag
        codec = call.codec
        # The fast codec returns ``None`` for all but the most frequent requests.
        fast = write_request(codec.name, tag, arguments)
        data = codec.request(tag, arguments) if fast is None else fast
        size_bytes, calls = len(data), self._calls
        is_crowded = bool(self._waiting_large) or self._bytes + size_bytes > self._bytes_max
        if calls and is_crowded and self._waits_as_large(call, size_bytes):
            call.size_bytes = size_bytes
            self._waiting_large.append(call)
            return None
        if not calls:
            # An idle connection is not watched, so `expire` would take old signs of life for new.
            self._has_new_answer = self.has_progress = False
            self._timeouts.watch(self)
        elif (
            len(calls) >= self._calls_max or self._bytes + size_bytes > self._bytes_max
        ) and not call.may_be_parked:
            # `_give_room` wakes calls whenever the connection is not full. A call that only lacks
            # room for its own bytes would be woken at once, again and again.
            if self._is_full() and call.wait_for_room():
                self._waiting.append(call)
                return None
            raise self._overload(size_bytes)
        call.calls, call.tag, call.size_bytes = self, tag, size_bytes
        calls[tag] = call
        if call.deadline < self._earliest:
            self._earliest = call.deadline
        # A long poll or a ping takes no place from other requests.
        if call.may_be_parked:
            self._calls_max += 1
        self._bytes += size_bytes
        return data

    @property
    def is_empty(self) -> bool:
        return not self._calls

    def count(self) -> int:
        """Return the number of calls in flight, including those in an open batch."""
        return len(self._calls)

    def all(self) -> list[Call]:
        return [*self._calls.values()]

    def _waits_as_large(self, call: Call, size_bytes: int) -> bool:
        """On a full connection it first waits with all others, so that it passes none of them."""
        # Small requests may keep a quarter of the room, so a larger request might never fit.
        is_large = self._small_bytes_max < size_bytes <= self._bytes_max * 3 // 4
        is_exempt = call is self._in_turn or call.may_be_parked or self._is_full()
        return is_large and not is_exempt and call.wait_for_room()

    def _is_full(self) -> bool:
        """Whether any other request would exceed a limit."""
        is_full = len(self._calls) >= self._calls_max or self._bytes > self._bytes_max
        return bool(self._calls) and is_full

    def answered(self, tag: bytes, box: Box) -> None:
        """Take in an answer. It is ignored if no request with this tag is in flight."""
        call = self._end(tag)
        self._has_new_answer = True  # even a late answer is a sign of life
        if call is None:
            self.has_progress |= tag == NOTICE_TAG
            return
        try:
            if isinstance(box, OversizedBox):
                raise ValueError(f"it is over the limit {box.setting}={box.limit}")
            answer = call.codec.read_answer(box)
        except Exception as error:
            name = call.codec.command.__name__
            call.failed(OutcomeUnknown(f"the answer to {name} is malformed: {error}"))
        else:
            call.answered(answer)

    def take_fast(self, stream: bytes, box_bytes_max: int) -> int:
        """Take in the answers at the start of *stream* that the fast codec can read.

        Returns the position after them.
        """
        calls, at = self._calls, 0
        while (
            at < len(stream)
            and (answer := read_answer(stream, at)) is not None
            and not self._is_closed
        ):
            tag, values, end = answer
            call = calls.get(tag)
            if end - at > box_bytes_max or call is None or call.codec.name not in ANSWERED:
                break
            self._end(tag)
            self._has_new_answer = True
            call.answered(values)
            at = end
        return at

    def failed(self, tag: bytes, box: Box) -> None:
        call = self._end(tag)
        self._has_new_answer = True
        error = read_error(box.get(ERROR_CODE, b""), box.get(ERROR_DESCRIPTION, b""))
        if is_busy(error):
            for each in () if self.is_peer_busy else self._calls.values():
                later = min(each.deadline + BUSY_EXTRA_SECONDS, each.end_seconds)
                each.deadline = max(each.deadline, later)
            self.busy_until = self._timeouts.seconds() + BUSY_SECONDS
        if call is not None:
            call.failed(error)

    @property
    def is_peer_busy(self) -> bool:
        """Whether the peer has lately reported a lack of CPU time."""
        return self._timeouts.seconds() < self.busy_until

    @property
    def is_transferring(self) -> bool:
        """Whether a part of a long box has just arrived, at either end."""
        return self._timeouts.seconds() - self._progress_at < TRANSFER_GAP_SECONDS

    def expire(self, now: float) -> bool:
        """Fail the requests whose time is up. Returns whether others are in flight (`Timeouts`)."""
        if self._has_new_answer:
            self._has_new_answer, self._answered_at = False, now
        if self.has_progress:
            self.has_progress, self._progress_at, self._answered_at = False, now, now
        if self._earliest <= now:  # thousands of parked calls would make each look slow
            self._expire_in_flight(now)
        if self._waiting:
            self._expire_waiting(self._waiting, now)
        if self._waiting_large:
            self._expire_waiting(self._waiting_large, now)
            self._give_room()  # the first one may have left
        return bool(self._calls)

    def _expire_in_flight(self, now: float) -> None:
        """Fail the requests in flight whose time is up, and decide which error each gets.

        1. Just after a pause of this process, each overdue request gets more time, once.
        2. A request stays while a transfer or a long round trip extends its deadline.
        3. An overdue request that is still in the send queue fails with `NotSent`, because it
           certainly had no effect. Any other fails with `NoAnswer`.
        """
        # The answers may be unread in the socket. Without `had_grace`, a process that pauses all
        # the time would never time out.
        if now < self._timeouts.grace_until:
            for each in self._calls.values():
                if each.deadline <= now and not each.had_grace:
                    each.deadline = self._timeouts.put_off(each.deadline, each.timeout_seconds)
                    each.had_grace = True
        overdue = [
            tag
            for tag, call in self._calls.items()
            if call.deadline <= now and self._extended_deadline(call) <= now
        ]
        unsent = self._withdraw(overdue) if overdue else ()
        for tag in overdue:
            call = self._end(tag)
            # The callback of an earlier failure may have ended this call.
            if call is not None:
                within = f"within {call.timeout_seconds:.3g} s"
                if tag in unsent:
                    call.failed(NotSent(f"the connection had no room for it {within}"))
                else:
                    error = NoAnswer(_TOO_SLOW if self.is_transferring else f"no answer {within}")
                    # A peer that was heard in the second half of the timeout is alive, and must not
                    # count as silent. A longer span would excuse a peer that froze just after the
                    # request; a shorter span would blame a slow peer.
                    error.is_overtaken = now - self._answered_at < call.timeout_seconds / 2
                    call.failed(error)
        self._earliest = min([call.deadline for call in self._calls.values()], default=inf)

    def _extended_deadline(self, call: Call) -> float:
        """Count the timeout from the last progress: a retry would only queue behind those bytes."""
        deadline = call.deadline
        if call.waits_for_transfers:
            deadline = max(deadline, self._progress_at + call.timeout_seconds)
        return min(call.end_seconds, deadline + max(0.0, self.round_trip_seconds - NEAR_SECONDS))

    def _expire_waiting(self, queue: deque[Call], now: float) -> None:
        """Fail the calls that waited for room until their time was up."""
        waiting, overdue = [*queue], []
        queue.clear()
        for call in waiting:
            if call.deadline <= now:
                overdue.append(call)
            elif not call.called:  # it is called already if the caller has cancelled it
                queue.append(call)
        for call in overdue:
            if not call.called:
                call.failed(self._overload(self._bytes_max + 1))

    def forget(self, call: Call) -> None:
        """The caller has cancelled *call*: ignore its answer, or do not send it at all."""
        if self._end(call.tag) is not None:
            self._withdraw((call.tag,))

    def reroute(self, call: Call, error: KvtwistError) -> None:
        """Fail *call* before its time is up, if it is in flight here."""
        if self._calls.get(call.tag) is call:
            is_unsent = bool(self._withdraw((call.tag,)))
            self._end(call.tag)
            call.failed(NotSent(str(error)) if is_unsent else error)

    def close(self, unsent: set[bytes]) -> None:
        """Accept no more requests. `lost` follows.

        :param unsent: the tags of requests that were not sent and never will be.
        """
        self._is_closed = True
        self._unsent |= unsent

    def lost(self, why: str) -> None:
        """The connection is lost: fail all requests, also those that wait for room."""
        waiting = [*self._waiting_large, *self._waiting]
        self._waiting_large.clear()
        self._waiting.clear()
        for tag in list(self._calls):
            call = self._end(tag)
            if call is not None:
                call.failed(NotSent(why) if tag in self._unsent else NoAnswer(why))
        self._timeouts.forget(self)
        for call in waiting:
            if not call.called:
                call.failed(NotSent(why))

    def _overload(self, size_bytes: int) -> Overloaded:
        """The error for another request of this size. It names the limit."""
        if len(self._calls) >= self._calls_max:
            return overloaded("requests_in_flight_max", self._limit)
        assert self._bytes + size_bytes > self._bytes_max
        return overloaded("request_bytes_in_flight_max", self._bytes_max)

    def _end(self, tag: bytes) -> Call | None:
        call = self._calls.pop(tag, None)
        if call is not None:
            if call.may_be_parked:
                self._calls_max -= 1
            self._bytes -= call.size_bytes
            if self._waiting or self._waiting_large:
                self._give_room()
        return call

    def _give_room(self) -> None:
        """Let waiting calls go on. Their callbacks may end other calls: this loop sees that."""
        if self._is_giving_room:
            return
        self._is_giving_room = True
        try:
            while not self._is_full() and (waiting := self._take_next()) is not None:
                # The call may fill the room. If it does not, the next one gets it.
                if not waiting.called:
                    waiting.has_room()
        finally:
            self._is_giving_room, self._in_turn = False, None

    def _take_next(self) -> Call | None:
        large = self._waiting_large
        if large and (large[0].called or self._bytes + large[0].size_bytes <= self._bytes_max):
            self._in_turn = large.popleft()
            return self._in_turn
        return self._waiting.popleft() if self._waiting else None


def busy() -> Overloaded:
    """Return the refusal for lack of CPU time. Clients know it by this setting (`is_busy`)."""
    return Overloaded(BUSY_TEXT, setting="requests_in_flight_max", limit=0)


def is_busy(error: KvtwistError) -> bool:
    """Whether *error* is the refusal that `busy` makes."""
    return (
        isinstance(error, Overloaded)
        and error.setting == "requests_in_flight_max"
        and not error.limit
    )


def overloaded(setting: str, limit: int) -> Overloaded:
    return Overloaded(
        f"too many requests are in flight on this connection (limit {setting}={limit}): "
        "try again later",
        setting=setting,
        limit=limit,
    )
