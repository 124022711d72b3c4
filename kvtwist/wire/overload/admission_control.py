"""Limits the work that a node begins for all its clients together.

A commit needs several reactor iterations. So the node admits only as many requests in an iteration
as keep that short (`kvtwist.wire.overload.work_budget`), and only as many bytes as it can
replicate.

1. Requests beyond the budget wait. Each connection keeps its order, and the one that has had the
   least goes first. So a client with few requests hardly waits, even if its timeout is short.
2. A request that cannot begin within `WAIT_PART` of its timeout is refused, while its client still
   listens. That begins only once the node has been behind for a while: one pause is no overload.
3. Urgent requests have a further budget of the same size for each command, so that the steps of
   jobs delay no renewal. Beyond it, they wait like all others.
4. A large request may exceed the budget, and leaves a *debt* that later iterations pay. Only large
   requests wait for that, and small requests of other callers pass them.
5. Requests that are late in the run queue wait here too, even if the budget has room. Queueing one
   costs less than beginning it, so the backlog moves here, where it can be refused. The run queue
   knows no timeouts, and would hold each request until its client has given up.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from heapq import heapify, heappop, heappush
from typing import Any, Final, NamedTuple

from kvtwist.core.events import CPU
from kvtwist.wire import commands
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.overload.byte_budget import ITERATION_BYTES, ByteBudget
from kvtwist.wire.overload.run_queue import RunQueue
from kvtwist.wire.overload.work_budget import (
    ITERATION_SECONDS,
    ITERATION_SECONDS_MIN,
    Budget,
)
from kvtwist.wire.request_kinds import (
    BYTES_PER_WEIGHT,
    JOB_WEIGHT,
    estimate_weight,
    is_transaction,
    is_urgent,
    keys_of,
)
from kvtwist.wire.write_batch import WriteBatch

WAIT_PART: Final = 1 / 3
"""The part of its timeout for which a request may wait. Clients compute the ``timeout_ms`` of their
scans from this value, so do not change it."""
BEHIND_SECONDS_MAX: Final = 2 * ITERATION_SECONDS
"""A node that is behind for so long is overloaded. A pause counts as `ITERATION_SECONDS`. With half
of this time, a single pause would be an overload."""
OVERLOAD_SECONDS: Final = 5.0
"""A node may refuse requests for so long after it was overloaded."""
ENGINE_POLL_SECONDS: Final = 0.005
"""How often a full engine is checked for room."""
MEASURE_EVERY: Final = 16
"""Iterations are measured after so many requests, since a timer for each would cost too much."""
TURN_WEIGHT_MAX: Final = 16
"""A caller's turn ends at this weight."""
SMALL_WEIGHT_MAX: Final = 2 * JOB_WEIGHT
"""A heavier request is large. One that adds a job and a few keys is small."""
COMPARISONS_PER_WEIGHT: Final = 128
"""Comparing keys with so many waiting requests costs as much as a small put. With less, a few
renewals behind long queues would use up the urgent budget of all callers."""
REPAID_PART_MIN: Final = 1 / 2
"""Each iteration lowers the debt by this part of its budget, even if small requests use it all.
With less, small requests starve large ones."""
READ_ITERATIONS: Final = 5
"""A read may wait longer than `WAIT_PART`, while it has time left for so many iterations."""
ITERATIONS: Final = 8
"""A request should have time for so many iterations, which is twice what it usually needs."""
TRANSACTION_ITERATIONS: Final = 24
"""`ITERATIONS` for a transaction, which needs more steps."""
FORWARDER_SHARE: Final = 16
"""A member that forwards requests gets the turns of so many clients."""

_MANY: Final = (commands.GetMany, commands.PutMany, commands.AddMany, commands.DeleteMany)
_SCANS: Final = (commands.Scan, commands.ScanReverse, commands.ScanMany, commands.ReadChanges)
_WORK: Final[tuple[Any, ...]] = (*commands.DATA_COMMANDS, *_MANY, *_SCANS, commands.ObserveKeys)
CONTROLLED: Final = frozenset([each.commandName for each in _WORK])
"""The names of the commands that need admission."""


class _Waiting(NamedTuple):
    last_start: float
    deadline: float
    arguments: Values
    decide: Callable[[bool], None]
    size: int
    weight: int


def _is_small(request: _Waiting) -> bool:
    return request.weight <= SMALL_WEIGHT_MAX


class AdmissionControl:
    """The budget of one node, and the requests that wait for it.

    A *caller* is any object that stands for a connection. Its own limits bound what it has waiting.

    :param on_busy: called in each iteration in which overload causes long delays.
    :param is_engine_full: whether requests must wait whatever the budget, because the disk or the
        engine of a gateway has enough to do.
    :param engine_limit: what the events and metrics call that limit.

    :ivar limit: the one that has last kept requests waiting.
    :ivar map_answer: the partition map as it was encoded in this iteration, if it was.
    """

    def __init__(
        self,
        reactor: Any,
        seconds: Callable[[], float],
        batch: WriteBatch,
        reads: RunQueue,
        on_busy: Callable[[], None],
        is_engine_full: Callable[[], bool] = bool,
        engine_limit: str = CPU,
    ) -> None:
        self._reactor = reactor
        self._seconds = seconds
        self._batch = batch
        self._waiting: dict[object, deque[_Waiting]] = {}
        self._turns: dict[object, float] = {}  # for each caller, the virtual time of its next turn
        self._turn = self._read_seconds = 0.0
        self._is_engine_full = is_engine_full
        self._engine_limit = engine_limit
        self.limit = CPU
        self._reads = reads
        self._on_busy = on_busy
        self._budget = Budget()
        self.map_answer = b""
        self._count = 0
        self._used = self._debt = 0  # the weights of small and of large requests, until paid
        self._is_small_waiting = False  # at the head of any caller's queue
        self._bytes = ByteBudget()
        self._urgent: dict[bytes, int] = {}  # the weight in this iteration, by command
        self._began = self._last_seconds = self._behind_seconds = 0.0
        self._overloaded_until = self._refusing_until = float("-inf")
        self._is_measuring = self._is_busy = False

    @property
    def is_behind(self) -> bool:
        """Whether requests wait, or the node has lately been overloaded."""
        return bool(self._waiting) or self._seconds() < self._overloaded_until

    def try_admit(self, caller: object, name: bytes, arguments: Values, size: int = 0) -> bool:
        """Return whether a request may begin at once. If not, `wait` must follow.

        1. If the budgets of work and bytes have room, the request is not late and need not queue
           behind others, and the engine is not full, the request begins and is charged.
        2. Otherwise only an urgent request begins (rule 3 of the module). Its command must have
           urgent budget left, and it must share no key with a waiting request of the same caller.
        """
        # Gets and puts are the most frequent requests. They weigh 1, and are never urgent.
        is_plain, limit = name in (b"Get", b"Put"), self._budget.limit
        weight = 1 if is_plain else estimate_weight(arguments)
        is_spent = not self._has_budget_for(weight) or self._bytes.is_spent
        if (
            is_spent
            or self._reads.is_late
            or (self._waiting and self._must_queue(caller, weight))
            or self._is_engine_full()
        ):
            if is_plain or self._urgent.get(name, 0) >= limit or not is_urgent(name, arguments):
                return False
            # Urgency must not let large values pass the limit on what the node can replicate.
            if self._bytes.is_spent and size > BYTES_PER_WEIGHT:
                return False
            self._measure()
            keys, earlier = keys_of(arguments), self._waiting.get(caller, ())
            # Comparing the keys costs CPU time too, so it is charged even if the request then
            # waits.
            weight += len(earlier) // COMPARISONS_PER_WEIGHT
            self._urgent[name] = self._urgent.get(name, 0) + weight
            # Requests of one caller for the same key keep their order.
            passes = all(keys.isdisjoint(keys_of(each.arguments)) for each in earlier)
            # The bytes count only until their budget is spent. Otherwise a stream of urgent
            # requests could keep it spent, and all other writes waiting.
            if passes and not self._bytes.is_spent:
                self._bytes.add(caller, size)
            return passes
        self._charge(weight)
        # A get has nothing to replicate.
        if name != b"Get":
            self._bytes.add(caller, size)
        # Measuring needs a timer, so a light load is not measured. A large request starts it too,
        # because only measured iterations drain the byte budget. A larger divisor costs more
        # timers; with a smaller one, more bytes add up before the draining starts.
        is_much = self._used + self._debt >= MEASURE_EVERY or size > ITERATION_BYTES // 16
        if is_much and not self._is_measuring:
            self._measure()
        return True

    def wait(
        self, caller: object, arguments: Values, size: int, decide: Callable[[bool], None]
    ) -> None:
        """Queue a request that `try_admit` has turned down, or refuse it at once.

        The method computes how long the request may wait, and then how long it probably will. If
        that is too long and the node is overloaded, the request is refused. Otherwise it joins the
        queue of *caller*, and a long expected wait is reported through *on_busy*.

        *decide* is called once, with whether the request may begin, unless the caller is forgotten
        first. It must raise nothing. The time of the wait is ``timeout_ms`` in *arguments*.
        """
        # Only the timer of a measured iteration admits waiting requests.
        if not self._is_measuring:
            self._measure()
        timeout_ms = arguments["timeout_ms"] or commands.REQUEST_TIMEOUT_MS
        seconds = min(timeout_ms, commands.REQUEST_TIMEOUT_MS_MAX) / 1000
        now, wait_seconds = self._seconds(), WAIT_PART * seconds
        if "consistency" in arguments:  # a read needs no commit, and has no outcome to lose
            wait_seconds = max(wait_seconds, seconds - READ_ITERATIONS * ITERATION_SECONDS)
            # A read has nothing to replicate, so it does not wait for the byte budget.
            size = 0
        iteration_seconds = max(self._last_seconds, now - self._began)
        # A forwarding member gets more turns (`FORWARDER_SHARE`), so this estimate, which assumes
        # equal turns, does not apply to its queue.
        ahead = 0 if arguments.get("forwarded") else len(self._waiting.get(caller, ()))
        # For each request of this caller, all other callers may begin one.
        others = min(self._count, ahead * max(0, len(self._waiting) - 1))
        expected_seconds = (1 + others / self._budget.limit) * iteration_seconds
        is_too_long = expected_seconds > max(ITERATION_SECONDS, wait_seconds)
        # An early refusal leaves the client time to retry. Without an overload, the estimate may
        # come from a single pause, and refuses nothing.
        if is_too_long and now < self._overloaded_until:
            self._refusing_until = now + OVERLOAD_SECONDS
            decide(False)
            return
        weight = estimate_weight(arguments)
        request = _Waiting(now + wait_seconds, now + seconds, arguments, decide, size, weight)
        # It is the head of a new queue, so later small requests must not pass it.
        if caller not in self._waiting and _is_small(request):
            self._is_small_waiting = True
        self._waiting.setdefault(caller, deque()).append(request)
        self._count += 1
        # Add the iterations that replicating the queued values takes, if all have this size.
        if self._bytes.is_spent:
            expected_seconds += self._count * size // ITERATION_BYTES * iteration_seconds
        # Clients must hear of the delay before their attempts time out and they retry. A higher
        # threshold tells them later; a lower one reports harmless waits.
        if expected_seconds > ITERATION_SECONDS / 2 and not self._is_busy:
            self._note_busy()

    def share_map_answer(self, body: bytes) -> None:
        """Keep the encoded map for this iteration, if the node is behind.

        Many clients ask for it during an overload. Any node's map may lag that much.
        """
        if self._is_measuring and self.is_behind:
            self.map_answer = body

    def forget(self, caller: object) -> None:
        """Drop the requests of a connection that is lost."""
        self._count -= len(self._waiting.pop(caller, ()))
        self._turns.pop(caller, None)

    def _has_budget_for(self, weight: int) -> bool:
        """A large request must fit into the rest of the budget, unless there is no debt."""
        if weight > SMALL_WEIGHT_MAX and self._debt:
            return self._used + self._debt + weight <= self._budget.limit
        return self._used < self._budget.limit

    def _must_queue(self, caller: object, weight: int) -> bool:
        """While requests wait, a small one may pass only the large ones of other callers."""
        return self._is_small_waiting or weight > SMALL_WEIGHT_MAX or caller in self._waiting

    def _charge(self, weight: int) -> None:
        if weight > SMALL_WEIGHT_MAX:
            self._debt += weight
        else:
            self._used += weight

    def _note_busy(self) -> None:
        self._is_busy = True
        self._on_busy()

    def _measure(self) -> None:
        if not self._is_measuring:
            self._is_measuring, self._began = True, self._seconds()
            self._read_seconds = self._reads.total_seconds
            delay = ENGINE_POLL_SECONDS if self._is_engine_full() else 0
            self._reactor.callLater(delay, self._batch.run, self._next_iteration)

    def _next_iteration(self) -> None:
        """End a measured iteration, and decide which waiting requests begin in the next.

        1. Adapt the budget to the length of the iteration, and detect an overload.
        2. Pay off the work and the bytes that were admitted.
        3. Report an overload that causes delays, and go on measuring unless the node is idle.
        4. During an overload, refuse the requests that have waited too long.
        5. Admit waiting requests, and note which limit holds back the rest.
        """
        now = self._seconds()
        seconds, has_waiting = now - self._began, bool(self._waiting)
        read_seconds = self._reads.total_seconds - self._read_seconds
        used, limit = self._used + self._debt, self._budget.limit
        is_active = bool(used) or has_waiting
        self._budget.adapt(used, seconds, read_seconds, has_waiting)
        self._detect_overload(seconds, now)
        self.map_answer = b""
        # `wait` estimates from this time, and an idle iteration says nothing about the load.
        self._last_seconds = seconds if is_active else 0.0
        # The debt stays even if nothing waits here: small requests may wait in the run queue,
        # where one large request in each iteration would take all the time for reading them.
        self._debt = max(0, int(self._debt - max(limit - self._used, REPAID_PART_MIN * limit)))
        # While requests wait, small ones that have exceeded the budget count against the next.
        self._used, self._urgent = max(0, int(self._used - limit)) if has_waiting else 0, {}
        self._bytes.next_iteration(now < self._refusing_until)
        # The byte budget drains only here, so the timer must run until it is empty.
        is_active |= bool(self._bytes.ahead_bytes)
        self._is_measuring = self._is_busy = False
        # An overload outlasts its cause, so report it only while requests are really delayed.
        is_slow = seconds > ITERATION_SECONDS_MIN or self._is_engine_full()
        if is_active and is_slow and now < self._overloaded_until:
            self._note_busy()
        if is_active:
            self._measure()
        # After a single pause, overdue requests are admitted instead (rule 2 of the module).
        if now < self._overloaded_until:
            self._refuse_overdue(now)
        self._admit_in_turns(now)
        self._is_small_waiting = any(_is_small(each[0]) for each in self._waiting.values())
        if self._waiting:
            self.limit = self._engine_limit if self._is_engine_full() else CPU

    def _refuse_overdue(self, now: float) -> None:
        for caller, requests in [*self._waiting.items()]:
            if overdue := [each for each in requests if each.last_start < now]:
                self._count -= len(overdue)
                self._refusing_until = now + OVERLOAD_SECONDS
                self._waiting[caller] = deque([each for each in requests if each.last_start >= now])
                if not self._waiting[caller]:
                    del self._waiting[caller]
                for request in overdue:
                    request.decide(False)

    def _admit_in_turns(self, now: float) -> None:
        """Admit waiting requests, first of the callers that have had the least (weighted fair
        queueing).

        A caller is skipped if its next request needs bytes while the byte budget is spent, or is
        large and must wait for the debt. Any other caller takes a turn, and queues again. That ends
        when the budget is used, the engine is full, or `ITERATION_SECONDS` have passed.
        """
        turns = [(self._end_of_turn(each), at, each) for at, each in enumerate(self._waiting)]
        heapify(turns)
        # Once a large request does not fit, no later large request may begin: each would renew the
        # debt, and the first one might wait for ever.
        is_large_blocked = False
        while turns and self._used < self._budget.limit and not self._is_engine_full():
            _, at, caller = heappop(turns)
            # The callbacks of an earlier turn may have closed this caller's connection.
            if caller not in self._waiting or not self._has_bytes_for(self._waiting[caller][0]):
                continue
            first = self._waiting[caller][0]
            is_large_blocked |= not self._has_budget_for(first.weight)
            if _is_small(first) or not is_large_blocked:
                # Virtual time never goes back, so a caller that was idle has saved up no turns.
                self._turn = max(self._turn, self._turns.get(caller, 0.0))
                self._take_turn(caller, now)
                if caller in self._waiting:
                    heappush(turns, (self._end_of_turn(caller), at, caller))
            # These requests cost more than the earlier ones from which the budget was learned.
            if self._seconds() - now > ITERATION_SECONDS:
                break

    def _has_bytes_for(self, request: _Waiting) -> bool:
        return not (self._bytes.is_spent and request.size)

    def _end_of_turn(self, caller: object) -> float:
        """Count the next request too, so that a small one does not wait for all large ones."""
        first = self._waiting[caller][0]
        return self._turns.get(caller, 0.0) + first.weight + first.size // BYTES_PER_WEIGHT

    def _take_turn(self, caller: object, now: float) -> None:
        """Admit the first few requests of *caller*, which then share the writes and reads of a
        socket.

        The turn ends at `TURN_WEIGHT_MAX`, when a budget is spent, or before a large request. Then
        the caller's next turn is put off by the admitted weight, the budget learns how little time
        the last request has left, and the requests begin.
        """
        requests, admitted, weight = self._waiting[caller], [], 0
        while requests and weight < TURN_WEIGHT_MAX and self._used < self._budget.limit:
            last_start, end, arguments, decide, size, own_weight = requests.popleft()
            # The wait is taken from the timeout, but no more than the allowed wait. So a request
            # that is admitted after a pause still has time to finish.
            left_seconds = end - min(now, last_start)
            # A timeout of 0 would mean the default.
            arguments["timeout_ms"] = max(1, round(1000 * left_seconds))
            self._charge(own_weight)
            weight += own_weight
            admitted.append(decide)
            # A read has size 0, and must not count as one of the callers that write.
            if size:
                self._bytes.add(caller, size)
            if self._bytes.is_spent or (requests and not _is_small(requests[0])):
                break  # a large request needs a turn of its own
        if not requests:
            del self._waiting[caller]
        self._count -= len(admitted)
        # A forwarding member stands for many clients, so its next turn comes sooner.
        share = FORWARDER_SHARE if arguments.get("forwarded") else 1
        self._turns[caller] = self._turn + weight / share
        count = TRANSACTION_ITERATIONS if is_transaction(arguments) else ITERATIONS
        self._budget.note_need(left_seconds / count)
        # This comes last, because the callbacks run the requests, and may call this object.
        for decide in admitted:
            decide(True)

    def _detect_overload(self, seconds: float, now: float) -> None:
        if self._waiting or seconds > ITERATION_SECONDS:
            self._behind_seconds += min(seconds, ITERATION_SECONDS)
        else:
            self._behind_seconds = 0.0
        if self._behind_seconds >= BEHIND_SECONDS_MAX:
            self._overloaded_until = now + OVERLOAD_SECONDS
