"""Limits the work that a node begins for all its clients together.

A commit needs several reactor iterations, and a node that pauses for 0.3 s can lose its
leaderships. So the node admits only as many requests in an iteration as keep that short. It learns
this *budget* from the length of its iterations, which slow disks and links do not change.

1. Requests beyond the budget wait. Connections take turns, and each keeps its order.
2. A request that cannot begin within `WAIT_PART` of its timeout is refused, while its client still
   listens. That begins only once the node has been behind for a while: one pause is no overload.
3. Urgent requests have a second budget of the same size. Beyond it, they wait like all others.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from kvtwist.core.state.cleanup import is_job_step
from kvtwist.wire import commands
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.connection.write_batch import WriteBatch

ITERATION_SECONDS: Final = 0.15
"""Half of the pause that makes a member silent."""
WAIT_PART: Final = 1 / 3
BEHIND_SECONDS_MAX: Final = 2 * ITERATION_SECONDS
"""A node that is behind for so long is overloaded. A pause counts as `ITERATION_SECONDS`."""
OVERLOAD_SECONDS: Final = 5.0
"""It may then refuse requests for so long."""
BUDGET_MIN: Final = 4.0
BUDGET_MAX: Final = 4096.0
BURST_MIN: Final = 64.0
"""The budget falls below this only after an iteration that was really too long."""
MEASURE_EVERY: Final = 16
"""Iterations are measured after so many requests, since a timer for each would cost too much."""
KEYS_PER_WEIGHT: Final = 4
TRANSACTION_WEIGHT: Final = 4

_MANY: Final = (commands.GetMany, commands.PutMany, commands.AddMany, commands.DeleteMany)
_SCANS: Final = (commands.Scan, commands.ScanReverse, commands.ScanMany)
_WORK: Final[tuple[Any, ...]] = (*commands.DATA_COMMANDS, *_MANY, *_SCANS, commands.ObserveKeys)
CONTROLLED: Final = frozenset([each.commandName for each in _WORK])
"""The names of the commands that need admission."""


class _Waiting(NamedTuple):
    arrived_at: float
    timeout_seconds: float
    arguments: Values
    decide: Callable[[bool], None]


class AdmissionControl:
    """The budget of one node, and the requests that wait for it.

    A *caller* is any object that stands for a connection. Its own limits bound what it has waiting.
    """

    def __init__(self, reactor: Any, seconds: Callable[[], float], batch: WriteBatch) -> None:
        self._reactor = reactor
        self._seconds = seconds
        self._batch = batch
        self._waiting: OrderedDict[object, deque[_Waiting]] = OrderedDict()
        self._budget = BUDGET_MAX
        self._used = self._urgent = 0
        self._recently_used = self._began = self._last_seconds = self._behind_seconds = 0.0
        self._overloaded_until = float("-inf")
        self._is_measuring = False

    def try_admit(self, caller: object, name: bytes, arguments: Values) -> bool:
        """Return whether a request may begin at once. Otherwise let it `wait`."""
        if self._waiting or self._used >= self._budget:
            is_next = name == b"Touch" or caller not in self._waiting
            if not (is_next and self._urgent < self._budget and _is_urgent(name, arguments)):
                return False
            self._urgent += 1
            self._measure()
            # A renewal may pass its own client's requests, but only those for other keys.
            earlier = self._waiting.get(caller, ())
            return not any(_uses_key(each.arguments, arguments["key"]) for each in earlier)
        self._used += 1 if name in (b"Get", b"Put") else _weight(arguments)
        if self._used >= MEASURE_EVERY and not self._is_measuring:
            self._measure()
        return True

    def wait(self, caller: object, arguments: Values, decide: Callable[[bool], None]) -> None:
        """Call *decide* once, with whether the request may begin. It must raise nothing.

        The time of the wait is taken from ``timeout_ms`` in *arguments*.
        """
        self._measure()
        timeout_ms = arguments["timeout_ms"] or commands.REQUEST_TIMEOUT_MS
        seconds = min(timeout_ms, commands.REQUEST_TIMEOUT_MS_MAX) / 1000
        now, ahead = self._seconds(), len(self._waiting.get(caller, ()))
        # Before each request of this caller, all other callers have a turn.
        iterations = 1 + ahead * max(0, len(self._waiting) - 1) / self._budget
        expected_seconds = iterations * max(self._last_seconds, now - self._began)
        is_too_long = expected_seconds > max(ITERATION_SECONDS, WAIT_PART * seconds)
        if is_too_long and now < self._overloaded_until:
            decide(False)
        else:
            request = _Waiting(now, seconds, arguments, decide)
            self._waiting.setdefault(caller, deque()).append(request)

    def forget(self, caller: object) -> None:
        """Drop the requests of a connection that is lost."""
        self._waiting.pop(caller, None)

    def _measure(self) -> None:
        if not self._is_measuring:
            self._is_measuring, self._began = True, self._seconds()
            self._reactor.callLater(0, self._batch.run, self._next_iteration)

    def _next_iteration(self) -> None:
        now = self._seconds()
        self._adapt(now - self._began)
        self._detect_overload(now - self._began, now)
        is_active = bool(self._used or self._waiting)
        self._last_seconds = now - self._began if is_active else 0.0
        self._used = self._urgent = 0
        self._is_measuring = False
        if is_active:
            self._measure()
        for caller in [*self._waiting]:
            while caller in self._waiting and self._is_overdue(self._waiting[caller][0], now):
                self._take(caller).decide(False)
        while self._waiting and self._used < self._budget:
            caller = next(iter(self._waiting))
            self._waiting.move_to_end(caller)
            request = self._take(caller)
            is_admitted, seconds = not self._is_overdue(request, now), request.timeout_seconds
            if is_admitted:
                left_seconds = seconds - min(now - request.arrived_at, WAIT_PART * seconds)
                request.arguments["timeout_ms"] = max(1, round(1000 * left_seconds))
                self._used += _weight(request.arguments)
            request.decide(is_admitted)
            if self._seconds() - now > ITERATION_SECONDS:  # they cost more than earlier requests
                break

    def _detect_overload(self, seconds: float, now: float) -> None:
        if self._waiting or seconds > ITERATION_SECONDS:
            self._behind_seconds += min(seconds, ITERATION_SECONDS)
        else:
            self._behind_seconds = 0.0
        if self._behind_seconds >= BEHIND_SECONDS_MAX:
            self._overloaded_until = now + OVERLOAD_SECONDS

    def _is_overdue(self, request: _Waiting, now: float) -> bool:
        end = request.arrived_at + WAIT_PART * request.timeout_seconds
        return end < now < self._overloaded_until

    def _adapt(self, seconds: float) -> None:
        # Most of a write's work follows in later iterations, which may admit nothing.
        self._recently_used = used = max(float(self._used), 0.75 * self._recently_used)
        ratio = ITERATION_SECONDS / max(seconds, 1e-6)
        if ratio < 1:
            self._budget = max(BUDGET_MIN, min(self._budget, used) * max(0.5, ratio))
        elif self._waiting:
            self._budget = min(BUDGET_MAX, self._budget * min(ratio, 1.25))
        else:
            self._budget = min(self._budget, max(BURST_MIN, used * ratio))

    def _take(self, caller: object) -> _Waiting:
        requests = self._waiting[caller]
        if len(requests) == 1:
            del self._waiting[caller]
        return requests.popleft()


def _uses_key(arguments: Values, key: bytes) -> bool:
    if arguments.get("key") == key or key in arguments.get("keys", ()):
        return True
    return any(each.key == key for each in arguments.get("operations", ()))


def _weight(arguments: Values) -> int:
    if "fails_early" in arguments:
        return TRANSACTION_WEIGHT
    return 1 + len(arguments.get("keys") or ()) // KEYS_PER_WEIGHT


def _is_urgent(name: bytes, arguments: Values) -> bool:
    """Whether a request looks like the renewal or the release of a lock, lease, claim or hold."""
    if name == b"ObserveKeys":
        return bool(arguments["release"])
    if name == b"Batch":
        return is_job_step(arguments["conditions"], arguments["operations"])
    return name in (b"Touch", b"Delete") and bool(arguments["version"])
