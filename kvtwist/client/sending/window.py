"""Congestion control: the excess load waits in the client, where it can still end as `NotDone`.

A request that waits in a socket or in a node times out with an unknown outcome, and its retry adds
to the load. So each `Window` limits the requests in flight to what the cluster answers promptly.
Like a delay-based TCP, it grows while the latency stays near the lowest one that it has seen, and
shrinks otherwise. The other requests wait unsent, earliest deadline first. Slow disks look like
overload, but a smaller window would not help. So the client asks a node about them when writes are
slow, and allows for their time.

Rule 1: a waiting request is sent only while it has enough time left for its answer. Otherwise it is
*shed*: it fails with `Unavailable`.

Rule 2: a waiting request is only an entry in a queue, without a timer or a coroutine. A program may
start hundreds of thousands at once.

Rule 3: the queue drains in a loop. Admitting a request may end it, which frees its place at once.

Rule 4: every `OLDEST_EVERY`th place goes to the request that has waited longest. Otherwise a steady
load with a short timeout would pass one with a long timeout until that is shed.

Each partition has its own windows, so an unavailable partition delays no other one.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable, Hashable
from heapq import heapify, heappop, heappush
from itertools import chain
from typing import Any, Final, Protocol

from kvtwist.client.connections.distance import transit_seconds
from kvtwist.client.connections.route import Route
from kvtwist.client.sending.retries import Pace
from kvtwist.core.state.sessions import ANSWERS_MAX
from kvtwist.errors import KvtwistError, OutcomeUnknown, Unavailable
from kvtwist.wire.connection.timeouts import PAUSE_SECONDS_MIN, Timeouts
from kvtwist.wire.request_kinds import BYTES_PER_WEIGHT

WRITES, READS, STALE_READS, RENEWALS, BLOCKED = range(5)
"""These have separate windows: their latencies differ, and each can work while another does not.
A renewal, which is a `Touch` of one version, must not wait behind the client's other writes.
`kvtwist.client.sending.blocked_transactions` explains the last kind."""

START_TOTAL = 128
"""The initial windows of all partitions together. Many clients may start a burst at once. With
larger windows, those bursts time out in the nodes."""
START_MIN: Final = 2
"""No window is smaller. With one place, a put would wait for all round trips of a transaction."""
RETRYING_MAX: Final = 128
"""While so much weight of a window is in its retries, it admits no probe. Each failed probe joins
the retries, so a higher limit lets more of them pile up in an outage."""
QUEUEING_SECONDS: Final = 0.1
"""A window aims at this much latency above the lowest one. With more, requests wait in the nodes,
where they can time out with an unknown outcome. With less, ordinary jitter shrinks the window, and
costs throughput."""
BASE_SECONDS_MAX: Final = 0.5
"""A higher latency counts as that of an idle cluster only if the distance explains it, and the
node is not busy. With a higher bound, a client that starts in an overload takes it for normal."""
RESERVE_SECONDS: Final = 0.5
"""A waiting request with less time left is shed. A smaller reserve sends more writes that end with
an unknown outcome."""
TIMEOUT_PART: Final = 0.1
"""None of the three times above exceeds this part of the client's timeout, except the idle latency
of a distant node."""
DISTANCE_TIMEOUT_PART: Final = 0.5
"""The idle latency of a distant node counts up to this part of the client's timeout."""
SYNCS_PER_WRITE_MAX: Final = 4
"""A write may take so many times as long as a sync: it may wait for an earlier sync, and syncs
vary."""
DISK_TIMEOUT_PART: Final = 0.5
"""The time that is allowed for slow disks is at most this part of the client's timeout."""
LATENCIES_TO_ANSWER: Final = 3
"""An answer is expected within so many times the recent latency."""
IDLE_SECONDS: Final = 1.0
"""After this time without an answer, what a window has learned about the load is out of date."""
OLDEST_EVERY: Final = 4
"""One of so many places goes to the request that has waited longest (rule 4)."""
SHED_PER_TURN: Final = 500
"""So many requests are shed in one reactor iteration. Answers must be read in between."""


def weight_of(key_count: int, value_bytes: int) -> int:
    """What a request costs the cluster, in writes of a small value."""
    return key_count + value_bytes // BYTES_PER_WEIGHT


class Waiter(Protocol):
    """Waits for a place in a window.

    :ivar called: whether it has ended, for example because it was cancelled.
    """

    called: bool

    def admitted(self, window: Window) -> None:
        """It has its place now, and must `Window.leave` it. Raises nothing."""

    def end(self, error: BaseException) -> None:
        """It gets no place."""


class Window:
    """Limits the requests of one kind. Each has a *weight* (`weight_of`).

    From a failed attempt to the next prompt answer, retries count against the limit, so that new
    requests do not pile onto them. During an outage one request at a time passes them as a probe,
    so that new requests do not wait for their back-off when it ends.

    :ivar limit: another request is admitted while the window has less weight.
    :ivar in_flight: the weight of the requests in their first attempt.
    :ivar retrying: the weight of the others.
    :ivar latency_seconds: of the recent answers. It rises at once and falls slowly.
    :ivar problem: the last error since the last answer.
    :ivar disk_seconds: so much latency may be due to slow disks.
    """

    __slots__ = (
        "_admissions",
        "_answered_at",
        "_arrivals",
        "_base_seconds",
        "_calm_seconds",
        "_deadlines",
        "_is_congested",
        "_is_draining",
        "_limit_max",
        "_sample_seconds",
        "_sampled_at",
        "_start",
        "_transit_seconds",
        "_usual_seconds",
        "_waiting",
        "_windows",
        "disk_seconds",
        "in_flight",
        "latency_seconds",
        "limit",
        "problem",
        "retrying",
    )

    def __init__(self, windows: Windows, start: int, limit_max: int) -> None:
        self._windows = windows
        self._start = start
        self._limit_max = limit_max
        self.limit = float(start)
        self.in_flight = 0
        self.retrying = 0
        self.latency_seconds = self.disk_seconds = 0.0
        self.problem: KvtwistError | None = None
        self._base_seconds = windows.base_seconds_max
        self._calm_seconds = 0.0  # a faster answer changes nothing
        self._answered_at = self._sampled_at = 0.0
        self._transit_seconds = 0.0  # on the link where an attempt has last failed
        # The lower latency of two requests that did not overlap, so one stall does not raise it.
        self._usual_seconds = self._sample_seconds = 0.0
        # By its number: each with its deadline, the middle of its time, and its weight.
        self._waiting: OrderedDict[int, tuple[float, float, int, Waiter]] = OrderedDict()
        self._deadlines: list[tuple[float, int]] = []  # a heap; some numbers have left already
        self._arrivals = self._admissions = 0
        self._is_congested = False
        self._is_draining = False

    @property
    def is_idle(self) -> bool:
        return not (self.in_flight or self.retrying or self._waiting)

    @property
    def is_outage(self) -> bool:
        """Whether the last attempt has found its partition unavailable."""
        return isinstance(self.problem, Unavailable)

    def try_enter(self, weight: int) -> bool:
        """Take a place if one is free. Otherwise `wait` for it."""
        in_flight = self.in_flight
        if in_flight >= self._start and self._is_out_of_date():
            self.limit = min(self.limit, self._start)
        if in_flight >= self.limit or self._waiting or (self.retrying and not self._has_room()):
            return False
        self.in_flight = in_flight + weight
        return True

    def wait(self, waiter: Waiter, weight: int, began: float, deadline: float) -> None:
        """Admit or shed *waiter* later. It is not shed in the first half of its time."""
        if not self._waiting:
            self._windows.timeouts.watch(self)
        self._arrivals += 1
        self._waiting[self._arrivals] = deadline, (began + deadline) / 2, weight, waiter
        heappush(self._deadlines, (deadline, self._arrivals))
        # Rebuild the heap when half of its entries are obsolete. Earlier costs more time, and later
        # more memory.
        if len(self._deadlines) > 2 * len(self._waiting):
            self._deadlines = [each for each in self._deadlines if each[1] in self._waiting]
            heapify(self._deadlines)

    def add(self, weight: int) -> None:
        """A box has entered without a weight, and is filled now."""
        self.in_flight += weight

    def leave(self, weight: int) -> None:
        self.in_flight -= weight
        if self._waiting:
            self._drain()

    def begin_retries(self, weight: int) -> None:
        """A first attempt has failed, and its request goes on. `end_retries` must follow."""
        self.retrying += weight
        self.leave(weight)

    def end_retries(self, weight: int) -> None:
        self.retrying -= weight
        if self._waiting:
            self._drain()

    def answered(self, sent_at: float, weight: int, route: Route | None) -> None:
        """Learn from the latency of an attempt that was sent at *sent_at*, and resize the window.

        Answers that show nothing about the load are ignored. The others update the estimates of the
        latency, and end a congestion if they are within the *target*: the lowest latency plus the
        allowed queueing, or the time for slow disks. The window shrinks after an answer well above
        the target. An answer within the target grows it only if requests need more places.

        In one round trip the limit doubles at most, and halves at most.
        """
        windows = self._windows
        self._answered_at = now = windows.seconds()
        seconds = now - sent_at
        if seconds < self._calm_seconds and not self._waiting:
            return  # nearly all answers: there is nothing to learn
        self.problem = None
        # The client's own event loop may have stalled.
        if seconds > PAUSE_SECONDS_MIN and windows.timeouts.was_paused_since(sent_at):
            return  # it says nothing about the cluster
        self._update_estimates(sent_at, now, route)
        base_seconds = windows.bounded_base(self._base_seconds, route)
        target_seconds = base_seconds + windows.queueing_seconds
        if seconds > target_seconds:
            # Ask whether slow disks are the cause. A smaller window would not help then.
            windows.on_slow_answer()
        target_seconds = max(target_seconds, self.disk_seconds)
        if seconds <= target_seconds:
            self._is_congested = False
        elif route is not None and min(self.limit, self.in_flight) <= START_MIN:
            self._check_distance(seconds, route)
        # The shortcut at the top is allowed only when the estimates need no more updates.
        is_calm = not self._is_congested and self.latency_seconds < windows.calm_seconds
        self._calm_seconds = windows.calm_seconds if is_calm else 0.0
        # Without waiters, a fast answer does not grow the window: no load has tested more. But if
        # the node is distant, waiters may be shed before any answer comes, so a full window counts.
        is_distant = base_seconds > windows.near_base_seconds_max
        is_needed = bool(self._waiting) or (is_distant and self.in_flight >= self.limit)
        if seconds > target_seconds or is_needed:
            if self.limit <= START_MIN:  # this client is not the cause: a disk may be slower now
                self._base_seconds = min(
                    (self._base_seconds + seconds) / 2, windows.base_seconds_max
                )
            # An answer that is `scale_seconds` below the target adds a whole place. A larger scale
            # reacts more slowly, and a smaller scale makes the limit swing.
            scale_seconds = min(target_seconds, 2 * windows.queueing_seconds)
            # The last term favours small windows, so clients converge to equal shares. A larger
            # term holds the latency further above the target, and a smaller term converges more
            # slowly.
            step = (target_seconds - seconds) / scale_seconds + 0.25 / self.limit
            self._resize(weight * max(-0.5, min(1.0, step)))

    def congested(self, error: KvtwistError, weight: int, route: Route | None) -> None:
        """An attempt has timed out, or found no node with room for it."""
        self.problem = error
        if route is not None:
            self._transit_seconds = transit_seconds(route.link)
        self._is_congested, self._calm_seconds = True, 0.0
        # If all attempts in flight fail, the limit halves. A larger step costs throughput after one
        # fault, and a smaller step prolongs an overload.
        self._resize(-0.5 * weight)
        if isinstance(error, OutcomeUnknown):
            self._windows.on_slow_answer()

    def pace(self) -> Pace:
        if self._is_out_of_date():
            return Pace(self.disk_seconds, None)
        seconds = max(self.disk_seconds, LATENCIES_TO_ANSWER * self.latency_seconds)
        return Pace(seconds, self._usual_seconds)

    def shed_error(self) -> Unavailable:
        """The error of a request that gets no place."""
        problem = self.problem
        if problem is None:
            return Unavailable(
                "overloaded: the request was not sent, because earlier ones of this client used up "
                "its time. Send fewer at once, raise timeout_seconds, or check kvcli status for an "
                "outage or an overloaded node"
            )
        return Unavailable(
            f"the request was not sent, because earlier ones fail: {problem}",
            waiting_for=getattr(problem, "waiting_for", ()),
        )

    def expire(self, now: float) -> bool:
        """Shed the requests that are late. Returns whether others wait (`Timeouts`)."""
        self._drain()
        return bool(self._waiting)

    def close(self, why: str) -> None:
        """Fail all waiting requests at once."""
        waiting, self._waiting, self._deadlines = self._waiting, OrderedDict(), []
        self._windows.timeouts.forget(self)
        for *_, waiter in sorted(waiting.values(), key=lambda each: each[0]):
            if not waiter.called:
                waiter.end(Unavailable(why))

    def _update_estimates(self, sent_at: float, now: float, route: Route | None) -> None:
        seconds = now - sent_at
        # Sample only requests that did not overlap, so that one stall cannot raise both samples.
        if sent_at >= self._sampled_at:
            self._usual_seconds = min(seconds, self._sample_seconds)
            self._sample_seconds, self._sampled_at = seconds, now
        # The node is nearer again if the latency halves, and is below that of any recent ping.
        # Jitter alone must not ask for pings.
        is_faster = 2 * seconds < self.latency_seconds
        if is_faster and route is not None and seconds < route.link.idle_round_trip():
            route.link.needs_round_trip = True
        # The estimate rises at once, so that timeouts grow before attempts fail. It falls by a
        # tenth of the difference. A larger part would let a few fast answers shorten the timeouts,
        # and a smaller part would shed requests for longer after a stall.
        if seconds > self.latency_seconds:
            self.latency_seconds = seconds
        else:
            self.latency_seconds = 0.9 * self.latency_seconds + 0.1 * seconds
        if seconds < self._base_seconds:
            self._base_seconds = seconds

    def _check_distance(self, seconds: float, route: Route) -> None:
        """An answer has taken *seconds*, while this window is nearly empty or at its minimum.

        The node may have become distant. Pings are rare while answers arrive, so the link may not
        know that yet. Once it does, the lowest latency from the time before no longer holds.
        """
        windows = self._windows
        if seconds <= windows.near_base_seconds_max + windows.queueing_seconds:
            return  # `bounded_base` allows this latency even for a near node
        if route.link.is_busy:
            return  # its pings wait too, and more of them would add to its load
        if seconds > transit_seconds(route.link) + windows.queueing_seconds:
            route.link.needs_round_trip = True
        else:
            self._base_seconds = min(seconds, windows.base_seconds_max)

    def _has_room(self) -> bool:
        if not self._is_congested:
            return self.in_flight < self.limit
        if self.in_flight + self.retrying < self.limit:
            return True
        return self.is_outage and not self.in_flight and self.retrying < RETRYING_MAX

    def _is_out_of_date(self) -> bool:
        return self._windows.seconds() - self._answered_at > IDLE_SECONDS + self.latency_seconds

    def _reserve_seconds(self) -> float:
        # Before the first answer, only the distance says how long one takes. Without it, each place
        # could go to a request that is too late, so that no answer would ever come.
        seconds = LATENCIES_TO_ANSWER * self.latency_seconds or self._transit_seconds
        return max(self._windows.reserve_seconds, seconds)

    def _resize(self, change: float) -> None:
        self.limit = max(START_MIN, min(self._limit_max, self.limit + change))

    def _next(self) -> int:
        """The number of the waiting request whose turn it is."""
        if self._admissions % OLDEST_EVERY == OLDEST_EVERY - 1 and self._has_room():
            return next(iter(self._waiting))
        while self._deadlines[0][1] not in self._waiting:
            heappop(self._deadlines)
        return self._deadlines[0][1]

    def _drain(self) -> None:
        if self._is_draining:
            return
        self._is_draining = True
        try:
            now = self._windows.seconds()
            too_soon = now + self._reserve_seconds()
            while self._waiting:
                number = self._next()
                deadline, middle, weight, waiter = self._waiting[number]
                if waiter.called:
                    del self._waiting[number]
                elif deadline <= too_soon and middle <= now:
                    del self._waiting[number]
                    self._windows.shed(self, waiter)
                elif self._has_room():
                    del self._waiting[number]
                    self._admissions += 1
                    self.in_flight += weight
                    waiter.admitted(self)
                else:
                    return
            self._deadlines.clear()
            self._windows.timeouts.forget(self)
        finally:
            self._is_draining = False


class Windows:
    """The windows of one client.

    :param timeout_seconds: the client's.

    :ivar by_kind: for each kind of request, a window for each partition. These lists are empty
        while the client does not know the cluster.
    :ivar on_slow_answer: should lead to a call of `expect_syncs_of`.
    """

    def __init__(self, reactor: Any, timeouts: Timeouts, timeout_seconds: float) -> None:
        self._reactor = reactor
        self.timeouts = timeouts
        self.seconds: Callable[[], float] = timeouts.seconds
        part_seconds = max(0.001, TIMEOUT_PART * timeout_seconds)
        self.queueing_seconds = min(QUEUEING_SECONDS, part_seconds)
        # Faster answers skip the bookkeeping. A larger part would hide a rising latency, and a
        # smaller part would cost CPU time for more answers.
        self.calm_seconds = self.queueing_seconds / 4
        self.near_base_seconds_max = min(BASE_SECONDS_MAX, part_seconds)
        self.reserve_seconds = min(RESERVE_SECONDS, part_seconds)
        self._disk_seconds_max = DISK_TIMEOUT_PART * timeout_seconds
        self.base_seconds_max = DISTANCE_TIMEOUT_PART * timeout_seconds
        self.on_slow_answer: Callable[[], None] = lambda: None
        self.by_kind: tuple[list[Window], ...] = [], [], [], [], []
        self._for_boxes: dict[Hashable, Window] = {}
        self._shed: deque[tuple[Window, Waiter]] = deque()
        self._shedding: Any = None

    @property
    def are_idle(self) -> bool:
        """Whether no request is in a window, or waits for one."""
        return not self._shed and all(window.is_idle for window in self._all())

    def set_partitions(self, count: int) -> None:
        """A cluster never changes this number."""
        if not self.by_kind[WRITES]:
            start = max(START_MIN, START_TOTAL // count)
            for kind in self.by_kind:
                kind.extend(Window(self, start, ANSWERS_MAX) for _ in range(count))

    def bounded_base(self, seconds: float, route: Route | None) -> float:
        """Return how much of a window's lowest latency counts as that of an idle cluster.

        That is at most `TIMEOUT_PART` of the timeout, unless the distance on *route* explains more.
        A smaller window would not bring the node any nearer.
        """
        if seconds <= self.near_base_seconds_max:
            return seconds
        transit = transit_seconds(route.link) if route is not None else 0.0
        if route is not None and route.link.is_busy:  # its pings may be slow for that reason
            transit = min(transit, BASE_SECONDS_MAX)
        return min(seconds, max(self.near_base_seconds_max, transit))

    def expect_syncs_of(self, seconds: float) -> None:
        """Writes wait for disks that are so slow. Reads can wait for writes."""
        seconds = min(SYNCS_PER_WRITE_MAX * seconds, self._disk_seconds_max)
        for window in self._all():
            window.disk_seconds = seconds

    def for_boxes(self, kind: Hashable) -> Window:
        """The window for one *kind* of requests with many keys, which span partitions."""
        window = self._for_boxes.get(kind)
        if window is None:
            # It may grow to the maximum of 16 partitions, since boxes span partitions. A lower
            # maximum allows fewer full boxes in flight. A higher one lets more of them queue in a
            # node that stalls.
            window = self._for_boxes[kind] = Window(self, START_TOTAL, 16 * ANSWERS_MAX)
        return window

    def shed(self, window: Window, waiter: Waiter) -> None:
        """Fail *waiter* soon."""
        self._shed.append((window, waiter))
        if self._shedding is None:
            self._shedding = self._reactor.callLater(0, self._shed_some)

    def close(self, why: str) -> None:
        """Fail all waiting requests at once."""
        for window in self._all():
            window.close(why)
        if self._shedding is not None:
            self._shedding.cancel()
            self._shedding = None
        self._end_shed(len(self._shed))

    def _all(self) -> list[Window]:
        return [*chain(*self.by_kind, self._for_boxes.values())]

    def _shed_some(self) -> None:
        is_last = len(self._shed) <= SHED_PER_TURN
        self._shedding = None if is_last else self._reactor.callLater(0, self._shed_some)
        self._end_shed(SHED_PER_TURN)

    def _end_shed(self, count: int) -> None:
        while self._shed and count:
            count -= 1
            window, waiter = self._shed.popleft()
            if not waiter.called:
                waiter.end(window.shed_error())
