"""What a coordinator asks of other partitions, and what their leaders do about it."""

from __future__ import annotations

from collections import Counter
from copy import copy
from functools import partial
from typing import Final

from twisted.internet.defer import Deferred, succeed
from twisted.protocols import amp

from kvtwist.core.state.answers import (
    Answer,
    Locked,
    TransactionId,
    Voted,
    decode_answer,
    encode_answer,
)
from kvtwist.core.state.commands import decode, encode
from kvtwist.core.state.fields import MalformedBytes, UnknownKind
from kvtwist.core.state.steps import ABORT, Prepare, Resolve, Step, stamped
from kvtwist.errors import KvtwistError, MalformedRequest, Overloaded, Refused, Unavailable
from kvtwist.node.replication.raft_partitions import RaftPartitions
from kvtwist.node.replication.serving.lock_queue import QueueEntry
from kvtwist.node.requests.router import Router
from kvtwist.node.ticks import TICK_SECONDS
from kvtwist.node.transactions.hybrid_clock import Ages
from kvtwist.node.transactions.leaderships import Leaderships
from kvtwist.node.transactions.messenger import Messenger
from kvtwist.node.transactions.work import Work
from kvtwist.wire.answer_shapes import error_of
from kvtwist.wire.commands import ReadTransactions, TransactionStep, WoundTransaction
from kvtwist.wire.connection.connection import Arguments, Responder

PREPARE_ATTEMPTS: Final = 3
"""Then the transaction unlocks its other keys, and waits for the partition without them."""
PREPARES_MAX: Final = 256
"""From one node to one partition. More would crowd the `Resolve` that they await off the link."""
PROBE_SECONDS_MIN: Final = 1.0
QUEUE_SECONDS_MAX: Final = 2.0
"""After so long in a lock queue, a transaction begins again, with the same age."""
QUEUE_PART: Final = 0.7
"""It waits for this part of its time at most. The rest is for its commit, or for its error."""


def queue_ticks(left_seconds: float) -> int:
    return max(1, int(min(QUEUE_SECONDS_MAX, QUEUE_PART * left_seconds) / TICK_SECONDS))


class Participants:
    """All partitions, as one node reaches them.

    :param name: of this node.
    """

    def __init__(
        self,
        name: str,
        router: Router,
        partitions: RaftPartitions,
        leaderships: Leaderships,
        work: Work,
    ) -> None:
        self._name = name
        self._router = router
        self._partitions = partitions
        self._leaderships = leaderships
        self._work = work
        self._preparing: Counter[int] = Counter()
        self._probing: set[int] = set()
        self._wounding: set[TransactionId] = set()
        self.messenger = Messenger(name, router)
        self.ages = Ages(router.seconds)

    def propose(self, number: int, step: Step) -> Deferred[Answer]:
        """Propose *step* in a partition that this node leads."""
        return self._partitions.propose(number, partial(stamped, step))

    # -- asking ---------------------------------------------------------------------------------

    async def prepare(self, number: int, prepare: Prepare, deadline: float, age: int) -> Voted:
        """:raises KeyLocked: when it has waited in vain."""
        if self._preparing[number] >= PREPARES_MAX:
            raise Overloaded(f"too many transactions wait for partition {number}: try again later")
        self._preparing[number] += 1
        try:
            answer = await self._send(number, prepare, deadline, age)
        finally:
            self._preparing[number] -= 1
        self.ages.observe(answer["clock"])
        return Voted(answer["vote"], decode_answer(answer["answer"]))

    async def resolve(self, number: int, resolve: Resolve, deadline: float) -> None:
        await self._send(number, resolve, deadline)

    async def open_in(self, number: int, deadline: float) -> set[int]:
        """The indexes of the transactions that partition *number* coordinates."""
        here = partial(self._read, number)
        return {*(await self.messenger.ask(number, ReadTransactions, {}, deadline, here))["open"]}

    async def probe(self, number: int, deadline: float) -> None:
        """Wait until a doubtful partition answers.

        One probe at a time may outlast *deadline*. Otherwise a far partition would stay doubtful
        for as long as the probes have too little time. The others do not wait for that one, which
        may be stuck at a frozen member.
        """
        if number in self._probing:
            await self.open_in(number, deadline)
            return
        self._probing.add(number)
        try:
            await self.open_in(number, max(deadline, self._router.seconds() + PROBE_SECONDS_MIN))
        finally:
            self._probing.remove(number)

    async def _send(
        self, number: int, step: Prepare | Resolve, deadline: float, age: int | None = None
    ) -> Arguments:
        arguments = {"entry": encode(step), "age": age}
        if isinstance(step, Prepare) and step.part.is_cleanup:
            arguments["cleanup"] = True
        here = partial(self._step, number, step, deadline, age)
        # Giving up a `Prepare` frees the transaction's other keys. Giving up a `Resolve` would only
        # keep keys locked.
        attempts = PREPARE_ATTEMPTS if isinstance(step, Prepare) else None
        return await self.messenger.ask(
            number, TransactionStep, arguments, deadline, here, attempts
        )

    def _wound(self, queue_entry: QueueEntry) -> None:
        """Not before its vote: most transactions need no more than that to commit."""
        if queue_entry.is_prepared and queue_entry.id not in self._wounding:
            self._wounding.add(queue_entry.id)
            self._work.run(self._tell_of_wound(*queue_entry.id))

    async def _tell_of_wound(self, home: int, index: int) -> None:
        arguments, deadline = {"index": index}, self._router.seconds() + QUEUE_SECONDS_MAX
        here = partial(self._wound_asked, home, arguments)
        try:
            await self._router.next_turn()  # the vote leaves first
            await self.messenger.ask(home, WoundTransaction, arguments, deadline, here)
        finally:
            self._wounding.remove((home, index))

    # -- answering ------------------------------------------------------------------------------

    def responders(self) -> dict[type[amp.Command], Responder]:
        responder = self.messenger.responder
        return {
            TransactionStep: responder(TransactionStep, self._step_asked),
            ReadTransactions: responder(ReadTransactions, self._read_asked),
            WoundTransaction: responder(WoundTransaction, self._wound_asked),
        }

    def _step_asked(self, number: int, arguments: Arguments) -> Deferred[Arguments]:
        try:
            step = decode(arguments["entry"])
        except (MalformedBytes, UnknownKind) as error:
            raise MalformedRequest(f"TransactionStep: {error}") from None
        if not isinstance(step, (Prepare, Resolve)) or step.home == number:
            raise MalformedRequest("TransactionStep: entry is no step of another partition")
        self.messenger.checked(step.home)
        if isinstance(step, Prepare) and arguments.get("cleanup"):
            part = step.part.as_cleanup()
            step = Prepare(0, step.home, step.index, part, step.shares, step.fails_early)
        self.ages.observe(arguments["age"])
        deadline = self._router.deadline(arguments)
        return Deferred.fromCoroutine(self._step(number, step, deadline, arguments["age"]))

    def _read_asked(self, number: int, arguments: Arguments) -> Deferred[Arguments]:
        reading = Deferred.fromCoroutine(self._read(number))
        return self._router.with_deadline(
            reading, ReadTransactions, self._router.deadline(arguments)
        )

    def _wound_asked(self, number: int, arguments: Arguments) -> Deferred[Arguments]:
        led = self._leaderships.of(self._partitions.leading_replica(number))
        if attempt := led.running.get(arguments["index"]):
            attempt.wound()
        return succeed({})

    async def _read(self, number: int) -> Arguments:
        led = self._leaderships.of(self._partitions.leading_replica(number))
        await led.replica.catch_up()
        led.check_current()
        return {"open": led.open()}

    async def _step(
        self, number: int, step: Prepare | Resolve, deadline: float, age: int | None
    ) -> Arguments:
        if isinstance(step, Resolve):
            await self._resolve(number, step)
            return {}
        if step.shares:
            voted = await self._vote_in_turn(number, step, deadline, age or self.ages.new())
        else:
            voted = await self._vote(number, step, deadline)
        answer = encode_answer(voted.answer)
        return {"vote": voted.index, "answer": answer, "clock": self.ages.new()}

    async def _resolve(self, number: int, resolve: Resolve) -> None:
        replica, id = self._partitions.leading_replica(number), (resolve.home, resolve.index)
        queue = replica.lock_queue
        queue_entry = queue.of_transactions.get(id)
        # A `Prepare` that still waits in the queue is refused here, and never reaches the log.
        is_proposed = queue_entry is not None and not queue.refuse(queue_entry)
        if resolve.vote == ABORT and not is_proposed and id not in replica.transactions.intents:
            # Nothing is locked, so the abort needs no log entry.
            return
        resolving = self.propose(number, resolve)
        if queue_entry is not None:
            # The next `Prepare` follows this entry in the log, so it need not wait for the commit.
            queue.release(queue_entry)
        await resolving

    async def _vote_in_turn(self, number: int, step: Prepare, deadline: float, age: int) -> Voted:
        replica, id = self._partitions.leading_replica(number), (step.home, step.index)
        queue = replica.lock_queue
        # The messenger may send a `Prepare` twice. If the earlier copy still waits, this one
        # replaces it. If that copy holds the keys, this one would wait for its own transaction.
        earlier = queue.of_transactions.get(id)
        if (earlier and not queue.refuse(earlier)) or id in replica.transactions.intents:
            return await self._vote(number, step, deadline)  # a copy of it has had its turn
        turn: Deferred[KvtwistError | None] = Deferred()
        queue_entry = QueueEntry(step.part.uses(), age, id, turn.callback, self._wound)
        queue.of_transactions[id] = queue_entry
        try:
            queue.add(queue_entry, queue_ticks(deadline - self._router.seconds()))
            if error := await turn:
                raise copy(error)  # this frame has *error*, so its traceback would make a cycle
            voted = await self._vote(number, step, deadline)
        except Exception:  # not when it is collected: that would resume others on a dead node
            queue.release(queue_entry)
            raise
        queue_entry.is_prepared = voted.index != ABORT
        # A part that fails early makes no intent, so no `Resolve` will free its keys.
        if not queue_entry.is_prepared:
            queue.release(queue_entry)
        self._leaderships.of(replica).had_quorum_at = self._router.seconds()
        # `_wound` has ignored the wounds before the vote.
        if queue_entry.is_wounded:
            self._wound(queue_entry)
        return voted

    async def _vote(self, number: int, step: Prepare, deadline: float) -> Voted:
        """A lock that the queue does not know has no age. So ids decide, as in wait-die."""
        while True:
            try:
                answer = await self.propose(number, step)
            except Refused as error:
                if type(error) is Refused:  # the coordinator has a later cluster version
                    raise Unavailable(str(error)) from error
                raise
            if isinstance(answer, Voted):
                return answer
            # A transaction waits only for a lower id, so these waits form no cycle.
            if not isinstance(answer, Locked) or answer.holder > (step.home, step.index):
                raise error_of(answer)
            # The refused entry has locked nothing, so the step can be proposed again.
            released: Deferred[KvtwistError | None] = Deferred()
            self._partitions.leading_replica(number).lock_waits.wait(answer, released.callback)
            if await released is not None or self._router.is_expired(deadline):
                raise error_of(answer)
