"""Follows the changes of keys in the whole cluster.

::

    ask each leader for its partitions --> it answers when something has changed
              ^                                         |
              +-------- the program has seen it --------+

The client asks again after each answer, from the revisions that the program has seen. So a lost
answer loses no change. While a program does nothing, neither does its watch: one request to each
leader may be under way, and ends after `WAIT_SECONDS`. It is never more than one, because a node
limits the requests that wait.

If a partition has another leader, the client looks for it. If the leader has forgotten a change,
the client asks the other replicas. It gives up after the client's timeout, and the program gets the
error. The program can then go on with the same watch.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import AsyncIterator, Callable, Generator, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Any, Final, NamedTuple, Self

from twisted.internet.defer import Deferred, DeferredQueue
from twisted.python.failure import Failure

from kvtwist.api.records import Change
from kvtwist.client.cursor import Position, short_id
from kvtwist.client.scan import partitions_of
from kvtwist.client.sending.calls import PARKED_ANSWER_SECONDS, is_crowded
from kvtwist.client.sending.links import kvtwist_error
from kvtwist.client.sending.node_calls import NodeCalls
from kvtwist.client.sending.retries import ATTEMPT_SECONDS, pause_seconds, whole_ms
from kvtwist.client.sending.route import Route
from kvtwist.client.sending.runner import RequestRunner
from kvtwist.core.address import Address
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.state.changes import DELETED, EXPIRED, PUT, fills_page
from kvtwist.core.text import quoted
from kvtwist.errors import Compacted, KvtwistError, OutcomeUnknown, Unavailable
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.commands import STALE, Get

WAIT_SECONDS: Final = 30.0
"""For so long a node waits for the next change before it answers."""
ANSWER_SECONDS: Final = 1.0
"""An answer may come so much later."""
ABSENT_ATTEMPTS: Final = 3
"""So often the watch tries to reach a replica for changes that the others have forgotten."""

KINDS: Final = {PUT: "put", DELETED: "deleted", EXPIRED: "expired"}


class WatchedCluster(NamedTuple):
    """What a watch needs of the client.

    :ivar timeout_seconds: for so long the watch looks for a leader.
    :ivar hidden: begins each key, and the program does not see it.
    :ivar client: must not count as dropped while the watch exists.
    """

    runner: RequestRunner
    calls: NodeCalls
    timeout_seconds: float
    reactor: Any
    hidden: bytes
    client: object


@dataclass(slots=True)
class _Trouble:
    """The leader of a partition was not found.

    :ivar deadline: when the program gets an error.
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


class Watch(AsyncIterator[Change]):
    """The changes of all keys with a prefix: `kvtwist.client.Client.watch`.

    It does nothing by itself. Results wait in a queue until the program wants the next change.

    :param position: where it begins. If this is empty, it begins when it is started: by
        ``await``, by ``async with``, or by the first wait for a change.
    :param wait_seconds: for each change.
    """

    def __init__(
        self, prefix: bytes, position: Position, cluster: WatchedCluster, wait_seconds: float
    ) -> None:
        self._prefix = cluster.hidden + prefix
        self._wait_seconds = wait_seconds
        self._position = position
        self._cluster = cluster
        self._leaders, self._seconds = cluster.runner.leaders, cluster.runner.seconds
        self._has_begun = False
        self._idle: dict[int, None] = {}  # an ordered set: the partitions without a request
        self._troubles: dict[int, _Trouble] = {}
        self._changes: deque[tuple[int, int, bytes, bytes | None]] = deque()
        self._reached: dict[int, int] = {}  # by partition, the revision after these changes
        self._working: dict[Deferred[Any], None] = {}
        self._parked: dict[Address, _Parked] = {}
        self._sources: dict[int, Address] = {}  # by partition, a follower that has more changes
        self._results: DeferredQueue[Callable[[], None]] = DeferredQueue()
        self._returned_seconds = 0.0
        self._is_closed = False

    @property
    def cursor(self) -> bytes | None:
        """Where another watch can go on: after the last change that the program has got.

        ``None`` before the watch has reached the cluster.
        """
        return self._position.cursor

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        """Start it: no later change is missed."""
        while not self._position.is_complete and not self._is_closed:
            await self._step(inf)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change:
        """The next change.

        :raises Compacted: when changes since the last one are forgotten.
        :raises Unavailable: when a partition has had no leader for too long. Calling it again goes
            on.
        :raises TimeoutError: when none has come in the time to wait. The same.
        """
        away_seconds = self._seconds() - self._returned_seconds
        for trouble in self._troubles.values():
            trouble.deadline += away_seconds  # the watch has done nothing since then
        try:
            return await self._next()
        finally:
            self._returned_seconds = self._seconds()

    async def aclose(self) -> None:
        """End the watch. Nothing of it is left in the client."""
        self._is_closed = True
        for work in tuple(self._working):
            work.cancel()
        self._results.put(lambda: None)

    async def _next(self) -> Change:
        end_seconds = self._seconds() + self._wait_seconds
        await self.__aenter__()
        while not self._is_closed:
            if not self._changes:
                await self._step(end_seconds)
            elif (change := await self._take_change()) is not None:
                return change
        raise StopAsyncIteration

    async def _step(self, end_seconds: float) -> None:
        """Send what is due, and handle one result."""
        cluster = self._cluster
        if not self._has_begun:
            self._begin(await cluster.runner.topology(cluster.timeout_seconds))
        elif self._reached:
            self._position.revisions.update(self._reached)
            self._reached = {}
        else:
            self._ask_leaders()
            waiting = self._results.get()
            if end_seconds < inf:
                seconds = max(0.0, end_seconds - self._seconds())
                waiting.addTimeout(seconds, cluster.reactor, self._timed_out)
            try:
                (await waiting)()
            except GeneratorExit:  # or `aclose` would resume the reader that is being destroyed
                waiting.pause()
                raise

    def _timed_out(self, *_: object) -> None:
        prefix = quoted(self._prefix.removeprefix(self._cluster.hidden))
        raise TimeoutError(f"no change of {prefix} has come within {self._wait_seconds:g} s")

    def _begin(self, partition_map: PartitionMap) -> None:
        position = self._position
        numbers = partitions_of(self._prefix, partition_map.settings.partitions)
        if position.revisions:
            if position.cluster_id != short_id(partition_map.cluster_id):
                raise Compacted("the cursor is from another cluster: scan this one first")
            if not position.is_complete or not position.partitions >= {*numbers}:
                raise ValueError("the cursor is from a watch or a scan of other keys")
            position.revisions = {number: position.revisions[number] for number in numbers}
        position.begin(partition_map.cluster_id, numbers)
        self._has_begun = True
        self._idle = dict.fromkeys(numbers)

    async def _take_change(self) -> Change | None:
        """The next change of the last answer; ``None`` if the program gets a later one instead.

        It stays in the queue until its value is there, because the program may cancel the call.
        """
        version, kind, key, value = self._changes[0]
        if value is None:
            cluster = self._cluster
            record = await cluster.runner.request(Get, {"key": key}, cluster.timeout_seconds)
            if record is not None and record.version == version:
                value = record.value
        self._changes.popleft()
        self._position.revisions[self._leaders.locate(key).number] = version
        key = key.removeprefix(self._cluster.hidden)
        return None if value is None else Change(KINDS[kind], key, value, version)

    # -- requests -------------------------------------------------------------------------------

    def _ask_leaders(self) -> None:
        """Ask for the changes of all partitions that have no request.

        At the beginning, the watch needs a revision of each partition. Before that, it asks for no
        changes: its cursor would not be complete.
        """
        revisions, is_complete = self._position.revisions, self._position.is_complete
        by_leader: defaultdict[Route, list[int]] = defaultdict(list)
        for number in tuple(self._idle):
            if (source := self._sources.pop(number, None)) is not None:
                del self._idle[number]
                asking = Deferred.fromCoroutine(self._ask_follower(source, number))
                self._work(asking, partial(self._source_answered, number))
            elif is_complete or number not in revisions:
                by_leader[self._leaders.partitions[number].leader].append(number)
                del self._idle[number]
        for leader, numbers in by_leader.items():
            address = leader.address
            numbers += self._withdraw(address)
            known = [revisions[number] for number in numbers] if is_complete else None
            seconds = WAIT_SECONDS if is_complete else ATTEMPT_SECONDS
            asking = self._ask(address, numbers, known, seconds)
            if is_complete:
                self._parked[address] = _Parked(asking, numbers, self._seconds())
            self._work(asking, partial(self._answered, leader, numbers, is_complete))

    def _withdraw(self, address: Address) -> Sequence[int]:
        """Cancel the request that waits at *address*, if one does. Returns its partitions."""
        parked = self._parked.pop(address, None)
        if parked is None or parked.asking not in self._working:
            return ()
        del self._working[parked.asking]
        parked.asking.cancel()
        for number in self._troubles.keys() & parked.numbers:
            self._troubles[number].has_waited(self._seconds() - parked.began)
        return parked.numbers

    def _ask(
        self, address: Address, numbers: Sequence[int], revisions: Any, seconds: float, **more: int
    ) -> Deferred[Values]:
        arguments: Values = {
            "watched": numbers,
            "revisions": revisions,
            "prefix": self._prefix,
            "timeout_ms": whole_ms(seconds),
            **more,
        }
        late_seconds = PARKED_ANSWER_SECONDS if seconds == WAIT_SECONDS else ANSWER_SECONDS
        return self._cluster.calls.watch(address, arguments, seconds + late_seconds)

    def _work(self, work: Deferred[Any], handle: Callable[[Any, float], None]) -> None:
        """When *work* has ended, and the program waits for a change, call *handle* with the result
        and the seconds that the work has taken."""
        began = self._seconds()
        self._working[work] = None

        def ended(result: Any) -> None:
            if work not in self._working:
                return  # it was withdrawn
            del self._working[work]
            if not self._is_closed:
                self._results.put(partial(handle, result, self._seconds() - began))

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
            asking = Deferred.fromCoroutine(self._ask_others(asked.address, number))
            self._work(asking, partial(self._others_answered, number))
        not_led = [each for each in numbers if each not in reached and each not in forgotten]
        if not_led:
            error = Unavailable(f"{asked.address} does not lead partition {not_led[0]}")
            self._look_for_leaders(not_led, error, asked, waited_seconds, was_answered=True)

    def _take(self, answer: Values, numbers: Sequence[int]) -> dict[int, int]:
        """Take the changes and the revisions in an answer. Returns the revisions.

        :raises OutcomeUnknown: when the lists in the answer do not fit together.
        """
        columns = answer["versions"], answer["kinds"], answer["keys"], answer["values"]
        if len({*map(len, columns)}) > 1 or not KINDS.keys() >= {*answer["kinds"]}:
            raise OutcomeUnknown("the node's answer contradicts itself: its changes are not whole")
        pairs = zip(answer["watched"], answer["revisions"], strict=False)
        self._reached = {number: revision for number, revision in pairs if number in numbers}
        self._changes.extend(zip(*columns, strict=True))
        for number in self._reached:
            self._troubles.pop(number, None)
        return self._reached

    def _look_for_leaders(
        self,
        numbers: Sequence[int],
        error: KvtwistError,
        asked: Route | None,
        waited_seconds: float,
        was_answered: bool = False,
    ) -> None:
        """Look for the leaders of these partitions. If the time is up, raise *error*.

        :param waited_seconds: for so long a node may have led them. This time does not count.
        :param was_answered: then only the backoffs count. The rest of the time may have gone to
            thousands of other watches of this client.
        """
        now, timeout_seconds = self._seconds(), self._cluster.timeout_seconds
        is_over = False
        for number in numbers:
            if asked is not None:
                self._leaders.learn(self._leaders.partitions[number], asked, error)
            trouble = self._troubles.get(number)
            if trouble is None:
                trouble = self._troubles[number] = _Trouble(now + timeout_seconds)
            else:
                trouble.has_waited(waited_seconds)
            is_hopeless = not was_answered or trouble.paused_seconds >= timeout_seconds
            is_over = is_over or (is_hopeless and trouble.deadline <= now)
            trouble.paused_seconds += pause_seconds(trouble.attempts)
            trouble.attempts += 1
        if is_over:
            self._troubles.clear()
            if not isinstance(error, Unavailable):
                raise error
            raise Unavailable(
                f"the watch has found no leader of partition {numbers[0]} within "
                f"{timeout_seconds:g} s, so a majority may be missing: {error}",
                waiting_for=error.waiting_for,
            ) from error
        for number in numbers:
            del self._idle[number]
        attempts = max(self._troubles[number].attempts for number in numbers)
        pause = Deferred.fromCoroutine(self._cluster.calls.pause(attempts - 1, inf, error))
        self._work(pause, partial(self._paused, numbers))

    def _paused(self, numbers: Iterable[int], is_open: bool | Failure, _: float) -> None:
        self._idle.update(dict.fromkeys(numbers))
        if isinstance(is_open, Failure):
            is_open.raiseException()
        if not is_open:
            raise Unavailable(self._cluster.runner.links.why_stopped)

    # -- forgotten changes ----------------------------------------------------------------------

    async def _ask_others(self, leader: Address, number: int) -> Values | None:
        """The changes of a partition that its leader has forgotten, from another replica.

        Returns ``None`` if a replica may have them later.

        :raises Compacted: when all replicas that can be reached have forgotten them.
        """
        revision, may_have_them = self._position.revisions[number], False
        trouble = self._troubles.get(number)
        is_patient = trouble is None or trouble.searches < ABSENT_ATTEMPTS
        for member in self._leaders.partitions[number].replicas:
            if member.address == leader:
                continue
            try:
                if self._cluster.runner.links.to(member.address).link.silence.is_noted:
                    raise Unavailable(f"{member.name} is silent")
                answer = await self._ask_follower(member.address, number)
            except Unavailable:
                may_have_them = may_have_them or is_patient
                continue
            if number in answer["watched"] and [*answer["revisions"]] > [revision]:
                return answer
            may_have_them = may_have_them or number not in answer["forgotten"]
        if may_have_them:
            return None
        raise _compacted()

    async def _ask_follower(self, address: Address, number: int) -> Values:
        """After a full page it is asked again: going by the leader would halve the speed."""
        revision = self._position.revisions[number]
        answer = await self._ask(address, [number], [revision], ATTEMPT_SECONDS, consistency=STALE)
        size_bytes = sum(len(each or b"") for each in (*answer["keys"], *answer["values"]))
        if any(fills_page(reached - revision, size_bytes) for reached in answer["revisions"]):
            self._sources[number] = address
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
            self._look_for_leaders([number], _compacted(), None, 0.0)
            self._troubles[number].searches += 1
        else:
            self._take(answer, [number])


def _compacted() -> Compacted:
    return Compacted(
        "changes since the cursor are forgotten: scan the keys again, and watch from the cursor of "
        "that scan"
    )
