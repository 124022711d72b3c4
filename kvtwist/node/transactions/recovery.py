"""Brings transactions to their end in the partitions that this node leads, whoever has begun them.

At each tick a leader looks at what its partition has open:

============================================ ======================================================
undecided, and no request here works on it   abort it
committed                                    resolve it in all other partitions, then forget it
an intent that is `ORPHAN_SECONDS` old       discard it if its home partition does not have it open
============================================ ======================================================

So the replicated state is all that a new leader needs.
"""

from __future__ import annotations

from collections.abc import Coroutine
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvtwist.core.cluster.groups import partition_of_group
from kvtwist.core.state.answers import Settled, TransactionId
from kvtwist.core.state.steps import ABORT, Decide, Forget, Resolve
from kvtwist.errors import KvtwistError
from kvtwist.node.replication.replica import Replica
from kvtwist.node.requests.router import Router
from kvtwist.node.transactions.participant import Participants

ORPHAN_SECONDS: Final = 0.5
STEP_SECONDS: Final = 5.0
"""The time for one step in another partition. A later tick tries again."""
DOUBT_SECONDS: Final = 1.0
"""A transaction that is open for so long is *in doubt*."""

_log = Logger(namespace="kvtwist.node")


class InDoubt(NamedTuple):
    """A transaction that does not end in *partition*.

    :ivar waits_for: the partitions that have to answer.
    :ivar key_count: the keys that it locks in *partition*.
    :ivar seconds: for how long this leader has seen it.
    """

    partition: int
    id: TransactionId
    waits_for: tuple[int, ...]
    key_count: int
    seconds: float


@dataclass(eq=False)
class Leadership:
    """What the leader of one partition knows in one term.

    :ivar busy: the transactions that something here works on, by index, each with the partitions
        that it waits for.
    :ivar resolved: those of them that wait only for `Forget`.
    :ivar since: when it first saw each open transaction.
    :ivar next_question: by home partition, when it may be asked for its transactions.
    """

    number: int
    replica: Replica
    term: int
    busy: dict[int, set[int]] = field(default_factory=dict)
    resolved: list[int] = field(default_factory=list)
    since: dict[TransactionId, float] = field(default_factory=dict)
    next_question: dict[int, float] = field(default_factory=dict)


class Recovery:
    """It also runs all work on transactions, so that `stop` can end it."""

    def __init__(self, router: Router, participants: Participants) -> None:
        self._router = router
        self._participants = participants
        self._leaderships: dict[int, Leadership] = {}
        self._work: dict[Deferred[Any], None] = {}

    def leadership(self, replica: Replica) -> Leadership:
        number = partition_of_group(replica.group)
        assert number is not None
        led = self._leaderships.get(number)
        if led is None or led.replica is not replica or led.term != replica.raft.term:
            led = self._leaderships[number] = Leadership(number, replica, replica.raft.term)
        return led

    def run(self, work: Coroutine[Any, Any, Any]) -> None:
        """Errors of the cluster end *work* quietly: a later tick finds what is left."""
        running = Deferred.fromCoroutine(work)
        self._work[running] = None
        running.addBoth(self._ended, running)

    def _ended(self, result: object, running: Deferred[Any]) -> None:
        del self._work[running]
        if isinstance(result, Failure) and not result.check(KvtwistError, CancelledError):
            _log.failure("a bug in the work on a transaction", result)

    def stop(self) -> None:
        while self._work:
            next(iter(self._work)).cancel()
        self._leaderships.clear()

    def look(self, replica: Replica) -> None:
        """Called at each tick of a leader that has open transactions."""
        led, transactions, now = (
            self.leadership(replica),
            replica.transactions,
            self._router.seconds(),
        )
        ids = [*transactions.intents, *((led.number, index) for index in transactions.coordinated)]
        led.since = {id: led.since.get(id, now) for id in ids}
        for index, each in [*transactions.coordinated.items()]:
            if index in led.busy:
                continue
            if each.votes:
                self.finish(led, index, dict(zip(each.others, each.votes, strict=True)))
            else:
                led.busy[index] = {led.number}
                self.run(self._abort(led, index, each.others))
        if led.resolved:
            indexes, led.resolved = tuple(led.resolved), []
            self.run(self._forget(led, indexes))
        orphans: dict[int, list[int]] = {}
        for home, index in transactions.intents:
            if home != led.number and now - led.since[home, index] >= ORPHAN_SECONDS:
                orphans.setdefault(home, []).append(index)
        for home, old in orphans.items():
            if now >= led.next_question.get(home, now):
                self.run(self._ask_home(led, home, old))

    def in_doubt(self) -> list[InDoubt]:
        """In the partitions that this node leads."""
        now, found = self._router.seconds(), []
        for number, led in self._leaderships.items():
            replica = led.replica
            if not replica.leads or replica.stop_reason or led.term != replica.raft.term:
                continue
            transactions = replica.transactions
            for (home, index), since in led.since.items():
                intent = transactions.intents.get((home, index))
                is_open = intent or (home == number and index in transactions.coordinated)
                if is_open and now - since >= DOUBT_SECONDS:
                    waits_for = led.busy.get(index, ()) if home == number else (home,)
                    keys = len(intent.part.unique_keys()) if intent else 0
                    waited = tuple(sorted(waits_for)) or (number,)
                    found.append(InDoubt(number, (home, index), waited, keys, now - since))
        return found

    # -- the work -------------------------------------------------------------------------------

    def finish(self, led: Leadership, index: int, votes: dict[int, int]) -> None:
        """Resolve a committed transaction. *votes* are by partition."""
        led.busy[index] = {*votes}
        for number, vote in votes.items():
            self.run(self._resolve(led, number, Resolve(0, led.number, index, vote)))

    async def _resolve(self, led: Leadership, number: int, resolve: Resolve) -> None:
        """It goes on until it is done, or the next leader takes over."""
        replica = led.replica
        while replica.leads and replica.raft.term == led.term and not replica.stop_reason:
            try:
                await self._participants.resolve(number, resolve, self._deadline())
            except KvtwistError:
                await self._router.pause(3)
                continue
            waiting = led.busy[resolve.index]
            waiting.remove(number)
            if not waiting:
                led.resolved.append(resolve.index)
            return

    async def _forget(self, led: Leadership, indexes: tuple[int, ...]) -> None:
        try:
            await self._participants.propose(led.number, Forget(0, indexes))
        finally:
            for index in indexes:
                del led.busy[index]

    async def _abort(self, led: Leadership, index: int, others: tuple[int, ...]) -> None:
        try:
            # An entry that is not applied yet may have committed it.
            if await self._participants.propose(led.number, Decide(0, index)) == Settled(True):
                for number in others:
                    self.discard(number, led.number, index)
        finally:
            del led.busy[index]

    def discard(self, number: int, home: int, index: int) -> None:
        """Unlock an aborted transaction in partition *number*. If that fails, it is an orphan."""
        resolve = Resolve(0, home, index, ABORT)
        self.run(self._participants.resolve(number, resolve, self._deadline()))

    async def _ask_home(self, led: Leadership, home: int, indexes: list[int]) -> None:
        """The intents exist before the question, so their `Begin` is in the answer unless over."""
        led.next_question[home] = float("inf")
        try:
            still_open = await self._participants.open_in(home, self._deadline())
        finally:
            led.next_question[home] = self._router.seconds() + ORPHAN_SECONDS
        for index in indexes:
            if index not in still_open:
                self.discard(led.number, home, index)

    def _deadline(self) -> float:
        return self._router.seconds() + STEP_SECONDS
