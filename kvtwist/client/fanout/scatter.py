"""The loop of all calls with many keys: group by node, send, and regroup the keys that failed.

Keys wait in *node queues*. A box is filled only when its queue's window admits it, so it takes the
latest guesses into account. Each node has a queue. But a node answers a box only when all its keys
have a result. So a partition whose leader is in doubt has a queue of its own, in which all calls
together send one *probe* at a time. One that waits for a session leaves its queue, too.

A key is known by its *index* in the call, which is faster than a dictionary of keys.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Coroutine, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from math import ceil, inf
from typing import Any, Final, TypeAlias

from twisted.internet.defer import Deferred
from twisted.protocols import amp
from twisted.python.failure import Failure

from kvtwist.client.connections.links import log_if_bug
from kvtwist.client.connections.route import Route
from kvtwist.client.fanout.calls import Place
from kvtwist.client.fanout.plain_reads import PlainRead
from kvtwist.client.sending import retries
from kvtwist.client.sending.leaders import Partition
from kvtwist.client.sending.runner import RequestRunner
from kvtwist.client.sending.tracing import Trace
from kvtwist.client.sending.window import Window
from kvtwist.core.ring import partitions_of
from kvtwist.errors import KeyLocked, KvtwistError, NoAnswer, Unavailable
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.commands import WRITES
from kvtwist.wire.connection.calls import BUSY_EXTRA_SECONDS, is_busy

Destination: TypeAlias = Route | Partition


@dataclass(slots=True, eq=False)
class Part:
    """Keys of one partition that have failed equally often, at last with this timeout."""

    partition: Final[Partition]
    indexes: Final[list[int]]
    failures: Final[int]
    seconds: Final[float]
    refusals: Final[int]  # the failures that have not doubled the timeout
    shares_box: Final[bool]  # although it has failed, because its node is busy

    def __init__(
        self,
        partition: Partition,
        indexes: list[int],
        failures: int = 0,
        seconds: float = 0.0,
        refusals: int = 0,
        shares_box: bool = False,
    ) -> None:
        self.partition = partition
        self.indexes = indexes
        self.failures = failures
        self.seconds = seconds
        self.refusals = refusals
        self.shares_box = shares_box


def _is_overload(errors: Mapping[int, KvtwistError], failures: int) -> bool:
    """Whether a busy node's load explains all *errors*. A first attempt is often too short."""
    return all(map(is_busy if failures else retries.is_congestion, errors.values()))


class Scatter:
    """One call. A subclass says what is in a box and in its answer.

    :ivar last_errors: by index, of the keys that may be sent again.
    :ivar numbers: by index, the partition of each key.
    :ivar is_urgent: whether its boxes pass no window.
    :ivar has_results: whether a part of the call has succeeded.
    """

    def __init__(
        self,
        runner: RequestRunner,
        trace: Trace,
        command: type[amp.Command],
        keys: Sequence[bytes],
        deadline: float,
    ) -> None:
        self.runner = runner
        self.trace = trace
        self.command = command
        self.keys = keys
        self.deadline = deadline
        self.is_stale = self.is_urgent = self.has_results = False
        self.numbers: Sequence[int] = ()
        self.last_errors: dict[int, KvtwistError] = {}
        self._failed_at: dict[int, Route | None] = {}  # by partition
        self._leaders = runner.leaders
        self._began = runner.seconds()
        self._node_queues: dict[Destination, list[Part]] = {}
        self._tasks: dict[Deferred[None], None] = {}
        self._task_count = 1  # `run` counts as one until it has queued the keys
        self._ended: Deferred[None] = Deferred()
        self._first: PlainRead | None = None

    def take_over(self, first: PlainRead) -> None:
        """Let `run` begin with the outcome of *first*, which has asked for all keys in order."""
        self._first, self.numbers = first, first.numbers
        self._began, self.deadline = first.began, first.began + first.timeout_seconds
        self.runner.call_limit.hand_over(first, self)

    def fill(self, parts: list[Part], is_probe: bool) -> list[Part]:
        """Take the next box out of the *parts* of a queue."""
        raise NotImplementedError

    def pack(self, indexes: list[int], is_apart: bool) -> tuple[Values, int, float]:
        """The arguments of a box, its weight in a window, and the seconds for its work."""
        raise NotImplementedError

    def unpack(self, indexes: list[int], answer: Values) -> Mapping[int, KvtwistError]:
        """Take in an answer. Returns the errors of single keys."""
        raise NotImplementedError

    def may_retry(self, index: int, error: KvtwistError) -> bool:
        """Whether the key goes into another box. An exception ends the call."""
        raise NotImplementedError

    def clear_for_sending(self, box: list[Part], route: Route) -> bool:
        """Return whether *box* is sent on *route* now. Otherwise its keys are queued again."""
        return True

    def is_apart(self, part: Part) -> bool:
        """Retries do not queue behind first attempts: a write that is shed would stay unknown."""
        return part.partition.is_doubtful or (part.failures > 0 and not part.shares_box)

    def is_unknown(self, index: int) -> bool:
        """Whether an earlier attempt may have changed the key."""
        return False

    def named(self, errors: Mapping[int, KvtwistError]) -> dict[int, KvtwistError]:
        """Give each final error the name of its own key. The trace then names the first."""
        named, began = {}, self._began if self.command in WRITES else inf
        for index in reversed([*errors]):
            self.trace.key = key = self.keys[index]
            if self._leaders.partitions:
                asked = self._failed_at.get(self._leaders.locate(key).number)
                self.trace.note_key(key, 1, asked, began)
            named[index] = self.trace.named(errors[index])
        return dict(reversed(named.items()))

    async def run(self) -> None:
        """Returns when each key has a result or a final error, or its time is up."""
        limit, first = self.runner.call_limit, self._first
        try:
            if not (self.is_urgent or self.has_results or first):
                await limit.enter(self, self._began, self.deadline)
        except Unavailable as error:
            self.last_errors = dict.fromkeys(range(len(self.keys)), error)
            return
        try:
            if first is None:
                await self._locate()
            else:
                self.begin(self._conclude_first(first))
            self._task_count -= 1
            if self._task_count or self._ended.called:
                await self._ended
        except Exception:  # not `finally`, which the garbage collector would run, too
            for task in [*self._tasks]:
                task.cancel()
            limit.leave(self, False)
            raise
        limit.leave(self, not self.last_errors)

    def begin(self, work: Coroutine[Any, Any, None]) -> None:
        """The call ends with its last task, or with the first that fails."""
        if self._ended.called:
            work.close()
            return
        self._task_count += 1  # it can begin and end others before it is in `_tasks`
        task = Deferred.fromCoroutine(work)
        self._tasks[task] = None
        task.addBoth(self._end, task)

    def _end(self, result: Failure | None, task: Deferred[None]) -> None:
        del self._tasks[task]
        self._task_count -= 1
        if not self._ended.called and (result is not None or not self._task_count):
            self._ended.callback(result)
        elif result is not None:
            log_if_bug(result)

    async def _locate(self) -> None:
        try:
            if not self._leaders.partitions:
                await self._leaders.maps.fetch(self.deadline)
        except KvtwistError as error:
            self._retried(dict.fromkeys(range(len(self.keys)), error))
            return
        self.numbers = partitions_of(self.keys, len(self._leaders.partitions))
        self.queue(self._parts())
        self.runner.call_limit.leave_if_down(self, {*self.numbers})

    def _parts(self) -> list[Part]:
        partitions, grouped = self._leaders.partitions, defaultdict(list)
        for index, number in enumerate(self.numbers):
            grouped[number].append(index)
        return [Part(partitions[number], indexes) for number, indexes in grouped.items()]

    async def _conclude_first(self, first: PlainRead) -> None:
        """Treat the outcome of a `PlainRead` as `_send` treats that of its own attempt."""
        box, indexes = self.fill(self._parts(), False), [*range(len(self.keys))]
        errors: Mapping[int, KvtwistError]
        try:
            if isinstance(first.outcome, Failure):
                first.outcome.raiseException()
            errors = self.unpack(indexes, first.outcome)
        except KvtwistError as error:
            errors = dict.fromkeys(indexes, error)
        except Exception:
            first.window.leave(first.weight)
            raise
        attempt = first.route, first.began, first.seconds
        self._conclude(first.window, first.weight, box, len(indexes), errors, 0, *attempt)

    def queue(self, parts: Iterable[Part]) -> None:
        new: dict[Destination, list[Part]] = {}
        for part in parts:
            destination = self._destination(part)
            (self._node_queues if destination in self._node_queues else new).setdefault(
                destination, []
            ).append(part)
        self._node_queues |= new
        for destination, waiting in new.items():
            self.begin(self._drain(destination, waiting))

    def _destination(self, part: Part) -> Destination:
        route = self._leaders.guess(part.partition, self.is_stale)
        return part.partition if route.is_down or self.is_apart(part) else route

    async def _drain(self, destination: Destination, parts: list[Part]) -> None:
        """Send the *parts* of one *destination* in boxes, each as soon as the queue's window admits
        it.

        For each box, the parts whose queue has changed move first. Ordinary boxes then run in
        parallel. A partition whose leader is in doubt gets one probe at a time, with pauses. If the
        window sheds the call or the time is up, the keys that are left get an error.
        """
        # All calls share this window. An anonymous route has no member, so its address names it.
        name = (
            destination.number
            if isinstance(destination, Partition)
            else destination.member or destination.address
        )
        window = self.runner.windows.for_boxes((name, self.command.commandName, self.is_stale))
        probes = 0
        while parts and not self._ended.called and await self._is_admitted(destination, window):
            # The guesses may have changed during the wait.
            if strays := dict.fromkeys(
                [each for each in parts if self._destination(each) is not destination]
            ):
                parts[:] = [each for each in parts if each not in strays]
                self.queue(strays)
            # Writers wait for an urgent call, so it does not wait for probes.
            is_probe = bool(parts) and parts[0].partition.is_doubtful and not self.is_urgent
            # The box is empty if its keys have moved, wait for a session, or are sent alone.
            box = self.fill(parts, is_probe)
            if box and not is_probe and not parts:  # the last box needs no task of its own
                # Close the queue first, so that retries of this box start another `_drain`.
                del self._node_queues[destination]
                await self._send(destination, window, box)
                return
            if box and not is_probe:
                self.begin(self._send(destination, window, box))
            elif box:
                # Each probe may have another key. Count the earlier probes as its failures, so that
                # the timeout grows.
                box[0] = replace(box[0], failures=max(box[0].failures, probes))
                probes += 1
                # The probe fills the window, so that no other call probes at the same time.
                await self._send(destination, window, box, ceil(window.limit))
                is_in_vain = parts and parts[0].partition.is_doubtful
                if is_in_vain and not await self.runner.pause(probes, self.deadline):
                    break
        for part in self._node_queues.pop(destination):
            # A key that was sent keeps the error of its last attempt, which explains more.
            unsent = [index for index in part.indexes if index not in self.last_errors]
            self.last_errors |= dict.fromkeys(unsent, window.shed_error())

    async def _is_admitted(self, destination: Destination, window: Window) -> bool:
        if isinstance(destination, Route) and destination.connection is None:
            await self._connect_or_avoid(destination)
        if not self.is_urgent and not window.try_enter(0):
            window.wait(place := Place(), 0, self._began, self.deadline)
            try:
                await place
            except KvtwistError:  # it is shed: more attempts would only add to the load
                if isinstance(destination, Route) and destination.link.is_busy:
                    self.runner.call_limit.note_refusal(self)
                return False
        return True

    async def _connect_or_avoid(self, route: Route) -> None:
        # Inside the caller's `if`, compiled code would insist that the connection is still None.
        await route.when_first_attempt_ended(self.runner.connect_seconds(self.deadline))
        if route.connection is None:
            self._leaders.avoid(route)

    async def _send(
        self, destination: Destination, window: Window, box: list[Part], weight: int = 0
    ) -> None:
        """Make one attempt with *box*, and pass its outcome to `_conclude`.

        In order: pack the box, count it in *window*, find a node if *destination* is a partition,
        check that the box may still be sent, compute the timeout, and send. An error of the whole
        request counts for each key.

        :param weight: in the window, instead of the box's own weight. A probe takes the whole
            window.
        """
        indexes = [index for part in box for index in part.indexes]
        if self.command not in WRITES:
            indexes.sort()  # as the caller has passed them: a full answer has the first values
        arguments, own_weight, work = self.pack(indexes, isinstance(destination, Partition))
        # An urgent box does not wait for the window, so it takes no place there.
        runner, route, weight = self.runner, None, 0 if self.is_urgent else weight or own_weight
        failures, seconds = max([(part.failures, part.seconds) for part in box])
        errors: Mapping[int, KvtwistError]
        is_cut_short, sent_at = False, 0.0
        window.add(weight)
        try:
            # A partition's queue has no fixed node, so take the latest guess.
            if isinstance(destination, Partition):
                connect_seconds = runner.connect_seconds(self.deadline)
                destination = await self._leaders.reach(destination, self.is_stale, connect_seconds)
            if not self.clear_for_sending(box, destination):
                # The keys are queued again. No attempt was made, so there is nothing to learn.
                window.leave(weight)
                return
            route, sent_at = destination, runner.seconds()
            left = self.deadline - sent_at
            # If earlier steps of the call have left less than a round trip, a timeout says nothing
            # about the node, and must change no guess.
            is_cut_short = self.has_results and left < route.link.idle_round_trip()
            # A part's `refusals` for overload do not show that the timeout was too short.
            doublings = max([part.failures - part.refusals for part in box])
            seconds = retries.attempt_seconds(doublings, left, work, seconds, window.pace())
            # These partitions let the request be rerouted to a new leader. A stale read needs no
            # leader.
            numbers = [part.partition.number for part in box if not self.is_stale]
            if failures and self.has_results and route.link.is_busy:
                # A busy node prefers the rest of a call that is partly done. Otherwise each node
                # would serve other calls, and no call would be completed.
                arguments["is_continued"] = True
            answer = await runner.call_once(
                route, self.command, arguments, self.deadline, seconds, numbers
            )
            errors = self.unpack(indexes, answer)
        except KvtwistError as error:
            if is_cut_short and isinstance(error, NoAnswer):
                error.is_cut_short = True
            errors = dict.fromkeys(indexes, error)
        except Exception:
            # After a cancellation or a bug, the place must be freed too.
            window.leave(weight)
            raise
        self._conclude(window, weight, box, len(indexes), errors, failures, route, sent_at, seconds)

    def _conclude(
        self,
        window: Window,
        weight: int,
        box: list[Part],
        key_count: int,
        errors: Mapping[int, KvtwistError],
        failures: int,
        route: Route | None,
        sent_at: float,
        seconds: float,
    ) -> None:
        """Learn from an attempt that has ended, retry its *errors*, and free its place.

        :param failures: of earlier attempts.
        :param route: ``None`` if the attempt has reached no node.
        :param seconds: its timeout.
        """
        self.has_results |= len(errors) < key_count
        self.trace.note(failures + 1, box[0].partition.number, route)
        if late := [*filter(retries.is_congestion, errors.values())]:
            window.congested(late[0], weight * len(late) // key_count, route)
        elif weight and not errors:
            window.answered(sent_at, weight, route)
        if errors and route and route.link.is_busy and _is_overload(errors, failures):
            self.runner.call_limit.note_refusal(self)
            self.begin(self._retry_together(box, errors, route))
        else:
            self._retry_apart(box, errors, route, seconds)
        window.leave(weight)  # only now, so that the next box has the new guesses

    def _retry_apart(
        self,
        box: list[Part],
        errors: Mapping[int, KvtwistError],
        route: Route | None,
        seconds: float,
    ) -> None:
        """Note which partitions are in doubt, and retry the failed keys of each on their own."""
        for part in box:
            if not errors:
                part.partition.is_doubtful = False
                continue
            own = {at: errors[at] for at in part.indexes if at in errors}
            lessons = {*map(retries.lesson_of, own.values())}
            if not any(isinstance(each, NoAnswer) and each.is_cut_short for each in own.values()):
                part.partition.is_doubtful = "useless" in lessons or "silent" in lessons
            if own:
                self.begin(self.retry(replace(part, seconds=seconds, shares_box=False), own, route))

    async def retry(
        self, part: Part, errors: Mapping[int, KvtwistError], asked: Route | None = None
    ) -> None:
        if asked is not None:
            for error in {type(each): each for each in errors.values()}.values():
                self._leaders.learn(part.partition, asked, error)
        number, failures = part.partition.number, part.failures + 1
        self._failed_at[number] = asked
        self.trace.note(failures, number, asked)
        if indexes := self._retried(errors):
            self.trace.key = self.keys[indexes[0]]
            self.trace.note_failure(failures, number, asked, errors[indexes[0]])
        if indexes and await self.runner.pause(
            failures, self.deadline, errors[indexes[0]], part.refusals
        ):
            refusals = part.refusals + (not any(map(retries.doubles_timeout, errors.values())))
            self.queue([replace(part, indexes=indexes, failures=failures, refusals=refusals)])

    async def _retry_together(
        self, box: list[Part], errors: Mapping[int, KvtwistError], asked: Route
    ) -> None:
        """Retry the keys of *box* that a busy node has failed, together and after one pause.

        A box for each partition would multiply the node's load. Keys with final errors are left
        out. After a refusal, the retry is dropped if too little time is left for an answer.
        """
        retried, parts = {*self._retried(errors)}, []
        for part in box:
            # The load explains the errors, so the guess of the leader needs no probe.
            part.partition.is_doubtful = False
            self._failed_at[part.partition.number], failures = asked, part.failures + 1
            if indexes := [at for at in part.indexes if at in retried]:
                parts.append(replace(part, indexes=indexes, failures=failures, shares_box=True))
        if not parts:
            return
        first, last_start = parts[0], self.deadline
        self.trace.key, error = self.keys[first.indexes[0]], errors[first.indexes[0]]
        self.trace.note_failure(first.failures, first.partition.number, asked, error)
        # A refused key can still fail as not done, whereas a late retry could end with an unknown
        # outcome. A write whose outcome is unknown already is retried until the deadline.
        if is_busy(error) and not any(map(self.is_unknown, retried)):
            # A larger reserve gives up calls that could succeed. A smaller reserve sends more
            # retries that time out. A call that is partly done has work to lose, so it keeps only
            # half the reserve.
            reserve_seconds = min(BUSY_EXTRA_SECONDS, (self.deadline - self._began) / 2)
            last_start -= reserve_seconds / 2 if self.has_results else reserve_seconds
        # A refusal causes the longest pause. A call that is partly done gets the usual backoff.
        if await self.runner.pause(first.failures, last_start, None if self.has_results else error):
            self.queue(parts)

    def _retried(self, errors: Mapping[int, KvtwistError]) -> list[int]:
        is_overdue = self.runner.seconds() >= self.deadline
        for index, error in errors.items():
            if not (is_overdue and isinstance(self.last_errors.get(index), KeyLocked)):
                self.last_errors[index] = error
        return [index for index, error in errors.items() if self.may_retry(index, error)]
