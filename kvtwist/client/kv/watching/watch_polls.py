"""The requests of one watch: a long poll at each node, for all partitions that it leads.

The client asks again after each answer, from the revisions that it has got. So a lost answer loses
no change. An answer without changes moves the revisions past other keys' writes. There is never
more than one poll at a node, because a node limits the requests that wait.

If a partition has another leader, the client looks for it. A program that has waited for the
client's timeout gets `Unavailable`, and the search goes on. If the leader has forgotten a change,
the client asks the other replicas.

No request is sent while the backlog is full. After any other error, none is sent until the program
has got it, and asks for a change again.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Any, Final, Literal, NamedTuple

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.client.connections.links import kvtwist_error
from kvtwist.client.connections.route import Route
from kvtwist.client.fanout.calls import PARKED_ANSWER_SECONDS, is_crowded
from kvtwist.client.kv.cursor import short_id
from kvtwist.client.kv.scan import partitions_of
from kvtwist.client.kv.view import View
from kvtwist.client.kv.watching.watch_backlog import Backlog
from kvtwist.client.sending.retries import (
    ATTEMPT_SECONDS,
    pause_seconds,
    whole_ms,
)
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.state.changes import DELETED, EXPIRED, PUT, fills_page
from kvtwist.errors import Compacted, KvtwistError, Unavailable
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.commands import STALE
from kvtwist.wire.watch_answers import changes_of

WAIT_SECONDS: Final = 30.0
"""For so long a node waits for the next change before it answers."""
FIRST_WAIT_SECONDS: Final = 1.0
"""The same at a new leader. The cursor must pass the last failure before the next node restarts,
and loses its history."""
ANSWER_SECONDS: Final = 1.0
"""An answer may come so much later."""
ABSENT_ATTEMPTS: Final = 3
"""So often the watch tries to reach a replica for changes that the others have forgotten."""

KINDS: Final[dict[int, Literal["put", "deleted", "expired"]]] = {
    PUT: "put",
    DELETED: "deleted",
    EXPIRED: "expired",
}


@dataclass(slots=True)
class _Problem:
    """The leader of a partition was not found.

    :ivar deadline: when the program gets an error, on the clock `Polls._waited_seconds`.
    :ivar attempts: how many have failed.
    :ivar paused_seconds: the sum of their longest backoffs.
    :ivar searches: how often no other replica had the changes that the leader has forgotten.
    """

    deadline: float
    attempts: int = 0
    paused_seconds: float = 0.0
    searches: int = 0

    def has_waited(self, seconds: float) -> None:
        """For so long a node may have led it. If that was long, the next failure is a new one."""
        self.deadline += seconds
        if seconds >= ANSWER_SECONDS:
            self.attempts, self.searches, self.paused_seconds = 0, 0, 0.0


class _Parked(NamedTuple):
    """A request that waits for a change, since *began*."""

    asking: Deferred[Values]
    numbers: Sequence[int]
    began: float


class Polls:
    """Fills *backlog* with the changes of the keys with *prefix*."""

    def __init__(self, prefix: bytes, backlog: Backlog, view: View) -> None:
        self._prefix = prefix
        self._backlog = backlog
        self._view = view
        self._trace = view.trace("watch", prefix)
        self._leaders, self._seconds = view.runner.leaders, view.runner.seconds
        self._has_begun = False
        self._idle: dict[int, None] = {}  # an ordered set: the partitions without a request
        self._problems: dict[int, _Problem] = {}
        self._working: dict[Deferred[Any], None] = {}
        self._parked: dict[Route, _Parked] = {}
        self._sources: dict[int, Route] = {}  # by partition, a follower that has more changes
        self._results: deque[Callable[[], None]] = deque()
        self._readers: list[Deferred[None]] = []
        self._clock_seconds = self._clock_read_at = 0.0
        self._is_running = self._is_halted = False
        self.is_closed = False

    def start(self) -> None:
        """Begin, or go on after an error that the program has got."""
        self._is_halted = self._is_halted and self._backlog.error is not None
        self.run()

    def news(self) -> Deferred[None]:
        """Fires when the backlog may have changed, or the watch is closed."""
        waiting: Deferred[None] = Deferred(self._stop_waiting)
        self._waited_seconds()
        self._readers.append(waiting)
        return waiting

    def _stop_waiting(self, waiting: Deferred[None]) -> None:
        if waiting in self._readers:
            self._waited_seconds()
            self._readers.remove(waiting)

    def _waited_seconds(self) -> float:
        """A clock that runs while the program waits: only then does it care for an outage.

        It must be read before each change of the readers.
        """
        before, self._clock_read_at = self._clock_read_at, self._seconds()
        if self._readers:
            self._clock_seconds += self._clock_read_at - before
        return self._clock_seconds

    def raise_error(self) -> None:
        """Give the program the error of the backlog, if there is one. It may go on after that."""
        error, self._backlog.error = self._backlog.error, None
        if error is not None:
            for number in self._problems:
                self._problems[number] = _Problem(
                    self._waited_seconds() + self._view.timeout_seconds
                )
            raise self._trace.named(error)

    def close(self) -> None:
        self.is_closed = True
        for work in tuple(self._working):
            work.cancel()
        self._wake_readers()

    def run(self) -> None:
        """Handle the results that have come, and send what is due."""
        if self._is_running:
            return  # the loop below has called the program, or a request has failed at once
        self._is_running = True
        try:
            while not self.is_closed:
                if self._results:
                    self._attempt(self._results.popleft())
                    self._wake_readers()  # first, because they may close the watch
                    continue
                if not (self._is_halted or self._backlog.is_full):
                    self._attempt(self._ask_leaders if self._has_begun else self._ask_for_map)
                if not self._results:
                    break
        finally:
            self._is_running = False

    def _attempt(self, step: Callable[[], None]) -> None:
        try:
            step()
        except Exception as error:
            self._is_halted = True
            self._backlog.fail(error)
            self._results.append(lambda: None)  # so that the readers wake

    def _wake_readers(self) -> None:
        self._waited_seconds()
        readers, self._readers = self._readers, []
        for each in readers:
            if not each.called:
                each.callback(None)

    def _ask_for_map(self) -> None:
        if not self._working:
            fetching = self._view.runner.topology(self._view.timeout_seconds)
            self._work(fetching, self._begin)

    def _begin(self, partition_map: PartitionMap | Failure, _: float) -> None:
        if isinstance(partition_map, Failure):
            partition_map.raiseException()
        position = self._backlog.position
        numbers = partitions_of(self._prefix, partition_map.settings.partitions)
        if position.revisions:
            if position.cluster_id != short_id(partition_map.cluster_id):
                raise Compacted("the cursor is from another cluster: scan this one first")
            if not position.is_complete or not position.partitions >= {*numbers}:
                raise ValueError("the cursor is from a watch or a scan of other keys")
            position.revisions = {number: position.revisions[number] for number in numbers}
        position.begin(partition_map.cluster_id, numbers)
        self._backlog.fetched.update(position.revisions)
        self._has_begun = True
        self._idle = dict.fromkeys(numbers)

    # -- requests -------------------------------------------------------------------------------

    def _ask_leaders(self) -> None:
        """Ask for the changes of all partitions that have no request.

        At the beginning, the watch needs a revision of each partition. Before that, it asks for no
        changes: its cursor would not be complete.
        """
        if not self._idle:
            return
        revisions, is_complete = self._backlog.fetched, self._backlog.position.is_complete
        by_leader: defaultdict[Route, list[int]] = defaultdict(list)
        for number in tuple(self._idle):
            if (source := self._sources.pop(number, None)) is not None:
                del self._idle[number]
                asking = Deferred.fromCoroutine(self._ask_follower(source, number))
                self._work(asking, partial(self._source_answered, number))
            elif is_complete or number not in revisions:
                by_leader[self._leaders.partitions[number].leader].append(number)
                del self._idle[number]
        for route, numbers in by_leader.items():
            numbers += self._withdraw(route)
            known = [revisions[number] for number in numbers] if is_complete else None
            seconds = FIRST_WAIT_SECONDS if self._problems.keys() & numbers else WAIT_SECONDS
            asking = self._ask(route, numbers, known, seconds if is_complete else ATTEMPT_SECONDS)
            if is_complete:
                self._parked[route] = _Parked(asking, numbers, self._seconds())
            self._work(asking, partial(self._answered, route, numbers, is_complete))

    def _withdraw(self, route: Route) -> Sequence[int]:
        """Cancel the request that waits at *route*, if one does. Returns its partitions."""
        parked = self._parked.pop(route, None)
        if parked is None or parked.asking not in self._working:
            return ()
        del self._working[parked.asking]
        parked.asking.cancel()
        for number in self._problems.keys() & parked.numbers:
            self._problems[number].has_waited(self._seconds() - parked.began)
        return parked.numbers

    def _ask(
        self, route: Route, numbers: Sequence[int], revisions: Any, seconds: float, **more: int
    ) -> Deferred[Values]:
        arguments: Values = {
            "watched": numbers,
            "revisions": revisions,
            "prefix": self._prefix,
            "timeout_ms": whole_ms(seconds),
            **more,
        }
        late_seconds = ANSWER_SECONDS if seconds == ATTEMPT_SECONDS else PARKED_ANSWER_SECONDS
        return self._view.calls.watch(route, arguments, seconds + late_seconds)

    def _work(self, work: Deferred[Any], handle: Callable[[Any, float], None]) -> None:
        """When *work* has ended, call *handle* with its result and its duration in seconds."""
        began = self._seconds()
        self._working[work] = None

        def ended(result: Any) -> None:
            if work not in self._working:
                return  # it was withdrawn
            del self._working[work]
            if not self.is_closed:
                self._results.append(partial(handle, result, self._seconds() - began))
                self.run()

        work.addBoth(ended)

    def _answered(
        self,
        asked: Route,
        numbers: Sequence[int],
        was_waiting: bool,
        answer: Values | Failure,
        seconds: float,
    ) -> None:
        """:param was_waiting: whether the node may have waited for a change."""
        self._idle.update(dict.fromkeys(numbers))  # first, because errors go to the program
        waited_seconds = seconds if was_waiting else 0.0
        if isinstance(answer, Failure):
            error = kvtwist_error(answer)
            if not isinstance(error, Unavailable) and not is_crowded(error):
                for other in [*self._parked]:  # other watches may need their places
                    self._idle.update(dict.fromkeys(self._withdraw(other)))
                raise error
            self._look_for_leaders(numbers, error, asked, waited_seconds)
            return
        reached = self._take(answer, numbers)
        forgotten = [number for number in numbers if number in answer["forgotten"]]
        for number in forgotten:
            del self._idle[number]
            asking = Deferred.fromCoroutine(self._ask_others(asked, number))
            self._work(asking, partial(self._others_answered, number))
        not_led = [each for each in numbers if each not in reached and each not in forgotten]
        if not_led:
            error = Unavailable(f"{asked.address} does not lead partition {not_led[0]}")
            self._look_for_leaders(not_led, error, asked, waited_seconds, was_answered=True)

    def _take(self, answer: Values, numbers: Sequence[int]) -> dict[int, int]:
        """Take the changes and the revisions in an answer. Returns the revisions.

        :raises OutcomeUnknown: when the lists in the answer do not fit together.
        """
        pairs = zip(answer["watched"], answer["revisions"], strict=False)
        reached = {number: revision for number, revision in pairs if number in numbers}
        self._backlog.add(changes_of(answer), reached)
        for number in reached:
            self._problems.pop(number, None)
        return reached

    def _look_for_leaders(
        self,
        numbers: Sequence[int],
        error: KvtwistError,
        asked: Route | None,
        waited_seconds: float,
        was_answered: bool = False,
    ) -> None:
        """Look for the leaders of these partitions. If the time is up, the program gets *error*.

        :param waited_seconds: for so long a node may have led them. This time does not count.
        :param was_answered: then only the backoffs count. The rest of the time may have gone to
            thousands of other watches of this client.
        """
        now, timeout_seconds = self._waited_seconds(), self._view.timeout_seconds
        is_over = False
        for number in numbers:
            if asked is not None:
                self._leaders.learn(self._leaders.partitions[number], asked, error)
            problem = self._problems.get(number)
            if problem is None:
                problem = self._problems[number] = _Problem(now + timeout_seconds)
            else:
                problem.has_waited(waited_seconds)
            is_hopeless = not was_answered or problem.paused_seconds >= timeout_seconds
            is_over = is_over or (is_hopeless and problem.deadline <= now)
            problem.paused_seconds += pause_seconds(problem.attempts)
            problem.attempts += 1
        attempts = max(self._problems[number].attempts for number in numbers)
        self._trace.note_failure(attempts, numbers[0], asked, error)
        if is_over and self._readers:
            self._give_up(numbers[0], error)
        for number in numbers:
            del self._idle[number]
        pause = Deferred.fromCoroutine(self._view.calls.pause(attempts - 1, inf, error))
        self._work(pause, partial(self._paused, numbers))

    def _give_up(self, number: int, error: KvtwistError) -> None:
        """Raise *error*, unless it is an outage. The program gets that, but the search goes on."""
        if not isinstance(error, Unavailable):
            raise error
        outage = Unavailable(
            f"the watch has found no leader of partition {number} that can serve it within "
            f"{self._view.timeout_seconds:g} s: {error}",
            waiting_for=error.waiting_for,
        )
        outage.__cause__ = error
        if not self._is_halted:
            self._backlog.fail(self._view.runner.links.mark(outage))

    def _paused(self, numbers: Iterable[int], is_open: bool | Failure, _: float) -> None:
        self._idle.update(dict.fromkeys(numbers))
        if isinstance(is_open, Failure):
            is_open.raiseException()
        if not is_open:
            raise Unavailable(self._view.runner.links.why_stopped)

    # -- forgotten changes ----------------------------------------------------------------------

    async def _ask_others(self, leader: Route, number: int) -> Values | None:
        """The changes of a partition that its leader has forgotten, from another replica.

        Returns ``None`` if a replica may have them later.

        :raises Compacted: when all replicas that can be reached have forgotten them.
        """
        revision, may_have_them = self._backlog.fetched[number], False
        problem = self._problems.get(number)
        is_patient = problem is None or problem.searches < ABSENT_ATTEMPTS
        for member in self._leaders.partitions[number].replicas:
            if member.name == leader.member:
                continue
            try:
                route = self._view.runner.links.to(member)
                if route.link.silence.is_noted:
                    raise Unavailable(f"{member.name} is silent")
                answer = await self._ask_follower(route, number)
            except Unavailable:
                may_have_them = may_have_them or is_patient
                continue
            if number in answer["watched"] and [*answer["revisions"]] > [revision]:
                return answer
            may_have_them = may_have_them or number not in answer["forgotten"]
        if may_have_them:
            return None
        raise compacted()

    async def _ask_follower(self, route: Route, number: int) -> Values:
        """After a full page it is asked again: going by the leader would halve the speed."""
        revision = self._backlog.fetched[number]
        answer = await self._ask(route, [number], [revision], ATTEMPT_SECONDS, consistency=STALE)
        size_bytes = sum(len(each or b"") for each in (*answer["keys"], *answer["values"]))
        if any(fills_page(reached - revision, size_bytes) for reached in answer["revisions"]):
            self._sources[number] = route
        return answer

    def _source_answered(self, number: int, answer: Values | Failure, _: float) -> None:
        """Unless it is another full page, the next request goes to the leader."""
        self._idle[number] = None
        if isinstance(answer, Failure):
            answer.trap(KvtwistError)
        else:
            self._take(answer, [number])

    def _others_answered(
        self, number: int, answer: Values | Failure | None, seconds: float
    ) -> None:
        self._idle[number] = None
        if isinstance(answer, Failure):
            raise kvtwist_error(answer)
        if answer is None:
            self._look_for_leaders([number], compacted(), None, 0.0)
            self._problems[number].searches += 1
        else:
            self._take(answer, [number])


def compacted() -> Compacted:
    return Compacted(
        "changes since the cursor are forgotten: scan the keys again, and watch from the cursor of "
        "that scan"
    )
