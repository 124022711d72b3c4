"""Brings transactions to their end in the partitions that this node leads, whoever has begun them.

At each tick a leader looks at what its partition has open:

============================================ ======================================================
committed                                    resolve it in all other partitions, then forget it
an intent that is `ORPHAN_SECONDS` old       discard it if its home partition does not have it open
============================================ ======================================================

So the replicated state is all that a new leader needs.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from kvtwist.core.state.answers import TransactionId
from kvtwist.core.state.steps import ABORT, Forget, Resolve
from kvtwist.errors import KvtwistError
from kvtwist.node.requests.router import Router
from kvtwist.node.transactions.leaderships import Leadership, Leaderships
from kvtwist.node.transactions.participant import Participants
from kvtwist.node.transactions.work import Work

ORPHAN_SECONDS: Final = 0.5
FORGET_SECONDS: Final = 0.3
"""Resolved transactions wait so long for a `Commit` that saves their `Forget`."""
STEP_SECONDS: Final = 5.0
"""The time for one step in another partition. A later tick tries again."""
DOUBT_SECONDS: Final = 1.0
"""A transaction that is open for so long is *in doubt*."""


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


class Recovery:
    """Does all that follows a decision, and all that a failure leaves behind."""

    def __init__(
        self, router: Router, participants: Participants, leaderships: Leaderships, work: Work
    ) -> None:
        self._router = router
        self._participants = participants
        self._leaderships = leaderships
        self.run = work.run

    def look(self, led: Leadership, is_urgent: bool) -> None:
        """Called at each tick of a leader that has open transactions.

        :param is_urgent: whether a backup waits for them.
        """
        transactions, now = led.replica.transactions, self._router.seconds()
        ids = [*transactions.intents, *((led.number, index) for index in transactions.coordinated)]
        led.since = {id: led.since.get(id, now) for id in ids}
        for index, each in [*transactions.coordinated.items()]:
            # It is committed, but nobody resolves it: an earlier leader has decided it, or its
            # attempt has lost track of the `Commit`. `begin_decide` ends those without votes.
            if each.votes and index not in led.busy:
                self.finish(led, index)
        oldest = min([led.since.get((led.number, index), 0.0) for index in led.resolved] or [now])
        if led.resolved and (is_urgent or now - oldest >= FORGET_SECONDS):
            self.run(self._forget(led))
        orphans: dict[int, list[int]] = {}
        for home, index in transactions.intents:
            # Age proves no abort, because the home may have committed. It is only a reason to ask.
            if home != led.number and now - led.since[home, index] >= ORPHAN_SECONDS:
                orphans.setdefault(home, []).append(index)
        for home, old in orphans.items():
            if now >= led.next_question.get(home, now):
                self.run(self._ask_home(led, home, old))

    def in_doubt(self) -> list[InDoubt]:
        """In the partitions that this node leads."""
        now, found = self._router.seconds(), []
        for led in self._leaderships.current():
            number, transactions = led.number, led.replica.transactions
            running = {(number, index): each.began for index, each in led.running.items()}
            for (home, index), since in (led.since | running).items():
                intent = transactions.intents.get((home, index))
                is_own = index in transactions.coordinated or index in led.running
                is_open = intent or (home == number and is_own)
                if is_open and now - since >= DOUBT_SECONDS:
                    waits_for = led.busy.get(index, ()) if home == number else (home,)
                    keys = len(intent.part.unique_keys()) if intent else 0
                    waited = tuple(sorted(waits_for)) or (number,)
                    found.append(InDoubt(number, (home, index), waited, keys, now - since))
        return found

    # -- the work -------------------------------------------------------------------------------

    def finish(self, led: Leadership, index: int) -> None:
        """Resolve a committed transaction."""
        committed = led.replica.transactions.coordinated[index]
        led.busy[index] = {*committed.others}
        for number, vote in zip(committed.others, committed.votes, strict=True):
            self.run(self._resolve(led, number, Resolve(0, led.number, index, vote)))

    async def _resolve(self, led: Leadership, number: int, resolve: Resolve) -> None:
        """It goes on until it is done, or the next leader takes over.

        The transaction is committed, so no error is final. If a try without an answer was applied,
        the next try finds no intent, and changes nothing.
        """
        while led.is_current:
            try:
                await self._participants.resolve(number, resolve, self._deadline())
            except KvtwistError:
                pass
            else:
                waiting = led.busy[resolve.index]
                waiting.remove(number)
                if not waiting:
                    led.resolved.append(resolve.index)
                return
            await self._router.pause(3)

    async def _forget(self, led: Leadership) -> None:
        indexes = led.take_resolved()
        try:
            await self._participants.propose(led.number, Forget(0, indexes))
        finally:
            led.drop(indexes)

    def discard(self, number: int, home: int, index: int) -> None:
        """Unlock an aborted transaction in partition *number*. If that fails, it is an orphan."""
        resolve = Resolve(0, home, index, ABORT)
        self.run(self._participants.resolve(number, resolve, self._deadline()))

    async def _ask_home(self, led: Leadership, home: int, indexes: list[int]) -> None:
        """The intents exist before the question, so they are in the answer unless they are over."""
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
