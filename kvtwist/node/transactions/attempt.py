"""One try of a transaction, at the leader of its home partition: it collects votes, and decides.

Only this object ever proposes a commit with its id. So until it does, each error means that nothing
was done. `kvtwist.node.transactions.recovery` does all that follows.
"""

from __future__ import annotations

from copy import copy
from functools import partial
from typing import Final, NamedTuple
from zlib import crc32

from twisted.internet.defer import Deferred, FirstError, gatherResults

from kvtwist.core.state.answers import Answer, Voted, WriteAnswer
from kvtwist.core.state.steps import ABORT, NO_PART, Commit, Prepare
from kvtwist.core.state.transaction_plan import join
from kvtwist.core.text import quoted
from kvtwist.errors import KeyLocked, KvtwistError, Unavailable
from kvtwist.node.replication.serving.lock_queue import QueueEntry
from kvtwist.node.requests.router import Router
from kvtwist.node.requests.transaction_request import TransactionRequest
from kvtwist.node.transactions.gate import Ticket
from kvtwist.node.transactions.leaderships import Leadership
from kvtwist.node.transactions.participant import QUEUE_PART, Participants, queue_ticks
from kvtwist.node.transactions.recovery import STEP_SECONDS, Recovery
from kvtwist.node.transactions.wounded import Wounded

QUORUM_SECONDS: Final = 0.1
"""A home that has not heard from its quorum for so long asks it while the others vote. Without one,
its `Commit` would stay in doubt, and their keys locked, for the whole outage."""
RESERVE_FACTOR: Final = 2
"""A transaction passes the gate after a wait only with so many times the usual time left. Otherwise
its deadline could come during its commit, and its outcome would be unknown."""


class Tools(NamedTuple):
    """What all attempts of a node use."""

    router: Router
    participants: Participants
    recovery: Recovery


class Attempt:
    """:param index: of its id."""

    def __init__(
        self, tools: Tools, led: Leadership, request: TransactionRequest, index: int
    ) -> None:
        self._router, self._participants, self._recovery = tools
        self._led = led
        self._request = request
        self._home, self._index = led.number, index
        self._others = tuple([number for number in request.parts if number != self._home])
        self._condition_count = len(request.arguments["conditions"])
        self._votes: dict[int, Voted] = {}
        self._missing = {*self._others}
        self._may_lock: dict[int, None] = {}
        self._waiting: Deferred[KvtwistError | None] | None = None
        self._is_proposed = self._is_aborted = False
        self._ticket: Ticket | None = None
        self.began = self._admitted_at = self._router.seconds()
        self._deadline = min(request.deadline, self.began + STEP_SECONDS)

    def wound(self) -> None:
        self._go_on(Wounded())

    async def run(self) -> None:
        request, led, index = self._request, self._led, self._index
        led.running[index], led.busy[index] = self, self._missing
        request.on_abandon, request.missing_votes = self.wound, ()
        try:
            await self._wait_at_home()  # a key that is stuck there must not cost the others theirs
            await self._pass_gate()
            led.check_current()
            await self._collect_votes()
            answer = await self._decide()
        except KvtwistError as failed:
            error = failed.with_traceback(None)  # its frames refer to it, and to the values
        else:
            self._end()
            led.had_quorum_at = self._router.seconds()
            if index in led.replica.transactions.coordinated:
                self._recovery.finish(led, index)
            else:
                # The entry is applied, but has not committed this attempt: it has failed or was
                # refused, or the session has answered with the result of an earlier attempt.
                self._abort()
            request.conclude(answer)
            return
        self._end()
        if self._is_proposed:
            # The `Commit` may still be applied, so an abort could undo half of a committed
            # transaction. The intents stay until `Recovery` finds the outcome in the log.
            led.lose_track_of(index)
            request.lost(error)
        else:
            # No `Commit` has this id, and none will. So a new attempt cannot apply the transaction
            # twice.
            self._abort()
            await self._begin_again(error)

    def _end(self) -> None:
        self._request.on_abandon = None
        del self._led.running[self._index], self._led.busy[self._index]
        if self._ticket is not None:
            took_seconds = self._router.seconds() - self._admitted_at
            self._led.gate.leave(self._ticket, took_seconds if self._is_proposed else None)
            self._ticket = None  # a reference cycle would keep the values in memory

    def _go_on(self, error: KvtwistError | None) -> None:
        """End the wait for the gate, the votes, or the keys at home."""
        waiting, self._waiting = self._waiting, None
        if waiting is not None:
            waiting.callback(error)

    async def _pass_gate(self) -> None:
        request, gate, router = self._request, self._led.gate, self._router
        if any(map(self._participants.messenger.is_doubtful, self._others)):
            return  # it would keep the places of healthy keys while it waits for that partition
        uses = [use for number in self._others for use in request.parts[number].uses().items()]
        keys = [key for key, may_change in uses if may_change]
        ticket = self._ticket = Ticket(keys, request.age, partial(self._go_on, None))
        if gate.enter(ticket):
            return
        busy = request.last_error = KeyLocked(
            f"too many transactions wait for {quoted(ticket.missing[-1])}, and nothing was done: "
            "send fewer at once, or give their hot keys one hash tag",
            home=self._home,
            key_crc=crc32(ticket.missing[-1]),
        )
        turn = self._waiting = Deferred()
        end_seconds = router.seconds() + QUEUE_PART * self._spare_seconds(ticket)
        timer = router.call_at(end_seconds, partial(self._go_on, busy))
        try:
            error = await turn
        finally:
            if timer.active():
                timer.cancel()
        if error is not None or self._spare_seconds(ticket) < 0:
            raise error or busy
        await self._wait_at_home()
        self._admitted_at = router.seconds()

    def _spare_seconds(self, ticket: Ticket) -> float:
        """Return how much longer the attempt can afford to wait at the gate."""
        reserve_seconds = RESERVE_FACTOR * self._led.gate.usual_seconds(ticket)
        return self._deadline - self._router.seconds() - reserve_seconds

    # -- votes ----------------------------------------------------------------------------------

    async def _collect_votes(self) -> None:
        voting = self._waiting = Deferred()
        self._note_missing()
        if self._router.seconds() - self._led.had_quorum_at > QUORUM_SECONDS:
            self._missing.add(self._home)
            self._request.missing_votes += (self._home,)
            self._recovery.run(self._confirm_home())
        is_doubtful = self._participants.messenger.is_doubtful
        if len(self._others) > 1 and (doubtful := [*filter(is_doubtful, self._others)]):
            self._recovery.run(self._prepare_after(doubtful))
        else:
            self._prepare_all()
        if error := await voting:
            raise error

    async def _confirm_home(self) -> None:
        try:
            await self._led.replica.catch_up()
        except KvtwistError as error:
            self._has_answered(self._home, error)
        else:
            self._has_answered(self._home)

    async def _prepare_after(self, doubtful: list[int]) -> None:
        """Lock no healthy key while waiting for a partition that is down."""
        asking = [self._probe(number) for number in doubtful]
        try:
            await gatherResults(map(Deferred.fromCoroutine, asking), consumeErrors=True)
        except FirstError as first:
            first.subFailure.trap(KvtwistError)
            self._go_on(Unavailable(str(first.subFailure.value)))
        self._prepare_all()

    async def _probe(self, number: int) -> None:
        await self._participants.probe(number, self._deadline)
        if self._waiting is not None and self._missing:
            self._note_missing()

    def _prepare_all(self) -> None:
        for number in self._others:
            if self._waiting is not None:
                self._may_lock[number] = None
                self._recovery.run(self._prepare(number))

    async def _prepare(self, number: int) -> None:
        request, voted, error = self._request, None, None
        fails_early = bool(request.arguments["fails_early"])
        step = Prepare(0, self._home, self._index, request.parts[number], True, fails_early)
        try:
            voted = await self._participants.prepare(number, step, self._deadline, request.age)
        except KvtwistError as failed:
            error = failed.with_traceback(None)
        # Only these two answers say that the partition has locked nothing. After any other error it
        # may have, so an abort must reach it. A delayed copy of the `Prepare` becomes an orphan.
        if isinstance(error, KeyLocked) or (voted is not None and voted.index == ABORT):
            del self._may_lock[number]
        elif self._is_aborted:  # the first `Resolve` may have come before the `Prepare`
            self._recovery.discard(number, self._home, self._index)
        if voted is not None:
            self._votes[number] = voted
        self._has_answered(number, error, voted is not None and voted.index == ABORT)

    def _has_answered(
        self, number: int, error: KvtwistError | None = None, is_final: bool = False
    ) -> None:
        if self._waiting is None or number not in self._missing:
            return
        self._missing.remove(number)
        if error is not None or is_final or not self._missing:
            self._missing.clear()
            is_down = isinstance(error, Unavailable) and not isinstance(error, KeyLocked)
            self._request.missing_votes = (number,) if is_down else ()
            self._go_on(error)
        else:
            self._note_missing()

    def _note_missing(self) -> None:
        """For the error at the deadline."""
        doubtful = {*filter(self._participants.messenger.is_doubtful, self._missing)}
        missing = doubtful or self._missing  # the others are asked only after the doubtful ones
        self._request.missing_votes = tuple(missing | (self._missing & {self._home}))
        number = min(missing)
        self._request.last_error = f"partition {number} of the transaction has not voted"

    def _joined(self) -> WriteAnswer:
        parts, votes = self._request.parts, self._votes.items()
        answers = [(parts[number].operation_positions(), each.answer) for number, each in votes]
        return join(answers, self._condition_count)

    # -- the decision ---------------------------------------------------------------------------

    async def _decide(self) -> Answer:
        request, led, count = self._request, self._led, self._condition_count
        for voted in self._votes.values():
            if voted.index == ABORT:  # it has failed early, so only the session is asked
                whose = request.whose(led.replica.log.generation)
                return await self._propose(Commit(0, *whose, NO_PART, count, rest=voted.answer))
        part = request.parts[self._home]
        await self._wait_at_home()
        whose, id = request.whose(led.replica.log.generation), (self._home, self._index)
        votes = tuple([self._votes[number].index for number in self._others])
        now_ms, rest, forgotten = led.replica.stamp_ms(), self._joined(), led.take_resolved()
        try:
            commit = Commit(now_ms, *whose, part, count, *id, self._others, votes, rest, forgotten)
            return await self._propose(commit)
        finally:
            led.drop(forgotten)

    async def _wait_at_home(self) -> None:
        queue, keys = self._led.replica.lock_queue, self._request.parts[self._home].uses()
        locked = queue.refusal(keys)
        if locked is None:
            return
        self._request.last_error = locked
        turn = self._waiting = Deferred()
        queue_entry = QueueEntry(keys, self._request.age, (self._home, self._index), self._go_on)
        queue.add(queue_entry, queue_ticks(self._deadline - self._router.seconds()))
        if error := await turn:
            queue.release(queue_entry)
            raise error

    def _propose(self, decision: Commit) -> Deferred[Answer]:
        request = self._request
        if request.incoming is None:  # its client may have heard that nothing was done
            raise Wounded
        self._led.check_current()
        request.is_sent, request.last_error = True, ""
        deciding = self._participants.propose(self._home, decision)
        self._is_proposed = not deciding.called  # only a refusal comes at once
        return deciding

    def _abort(self) -> None:
        self._is_aborted = True
        for number in [*self._may_lock]:
            self._recovery.discard(number, self._home, self._index)

    async def _begin_again(self, error: KvtwistError) -> None:
        """Hand the request back to the router, after an attempt that has proposed no `Commit`.

        The request keeps its age, so it becomes the oldest in the end, which no other transaction
        wounds.
        """
        request, router = self._request, self._router
        request.is_sent = False
        self._participants.ages.remember(request.write_id, request.age)
        if isinstance(error, Wounded):
            # No pause is needed: the next attempt queues behind the older transaction, or is
            # refused while a backup begins.
            router.resume(request, None)
        elif isinstance(error, KeyLocked):
            request.last_error = error
            request.conflicts += 1
            await router.pause(request.conflicts - 2)
            # With too little time for another wait, the client gets *error*.
            router.resume(request, error)
        else:
            request.last_error = str(error)
            if isinstance(error, Unavailable):
                error = copy(error)  # other requests may have got the same one
                error.missing_votes = request.missing_votes
            await router.pause(0)
            # The router retries `NotLeader` and `Unavailable`, or leaves that to the node that has
            # forwarded the request. Other errors go to the client.
            request.lost(error)
