"""Coordinates while the cluster has version 3, and ends what that version has left undecided.

`kvtwist.core.state.begin_decide` has the entries. They pass no lock queue.
"""

from __future__ import annotations

from kvtwist.core.state.answers import Answer, Settled, Voted, Written
from kvtwist.core.state.steps import Begin, Decide, Prepare
from kvtwist.errors import KvtwistError, Unavailable
from kvtwist.node.requests.transaction_request import TransactionRequest
from kvtwist.node.transactions.attempt import Attempt, Tools
from kvtwist.node.transactions.leaderships import Leadership


async def begin(tools: Tools, led: Leadership, request: TransactionRequest) -> None:
    whose, home = request.whose(led.replica.log.generation), led.number
    others = tuple([number for number in request.parts if number != home])
    if doubtful := [*filter(tools.participants.messenger.is_doubtful, others)]:
        await _begin_after(tools, request, doubtful[0])
        return
    fails_early = bool(request.arguments["fails_early"])
    request.is_sent = True
    answer: Answer | KvtwistError
    try:
        step = Begin(0, *whose, home, others, request.parts[home], fails_early)
        answer = await tools.participants.propose(home, step)
    except KvtwistError as error:
        answer = error.with_traceback(None)
    if isinstance(answer, KvtwistError):
        await tools.router.pause(0)
        request.lost(answer)
    elif not isinstance(answer, Voted):
        request.conclude(answer)
    elif request.incoming is not None:  # otherwise nobody waits for it, and a tick aborts it
        request.is_sent = False
        await _Begun(tools, led, request, answer).run()


async def _begin_after(tools: Tools, request: TransactionRequest, number: int) -> None:
    """Wait for a partition that seems down, before `Begin` locks the keys at home."""
    request.last_error = f"partition {number} of the transaction has not voted"
    request.is_sent, request.missing_votes = False, (number,)
    try:
        await tools.participants.probe(number, request.deadline)
    except KvtwistError as error:
        why = str(error)
    else:
        request.missing_votes = ()
        tools.router.resume(request, None)
        return
    await tools.router.pause(0)
    request.lost(Unavailable(why, missing_votes=[number]))


class _Begun(Attempt):
    """:param voted: the answer to its `Begin`."""

    def __init__(
        self, tools: Tools, led: Leadership, request: TransactionRequest, voted: Voted
    ) -> None:
        super().__init__(tools, led, request, voted.index)
        self._tools = tools
        self._votes[self._home] = voted

    async def _wait_at_home(self) -> None:
        """`Begin` has locked the keys there."""

    def _step_for(self, number: int) -> Prepare:
        return Prepare(0, self._home, self._index, self._request.parts[number])

    async def _decide(self) -> Answer:
        answer = self._joined()
        votes = [self._votes[each].index for each in self._others if isinstance(answer, Written)]
        decide = Decide(0, self._index, answer, tuple(votes), self._condition_count)
        settled = await self._propose(decide)
        assert isinstance(settled, Settled)
        if settled.answer is None:
            raise Unavailable("another leader has aborted the transaction")
        return settled.answer

    def _abort(self) -> None:
        super()._abort()
        if self._led.is_current:
            abort_undecided(self._tools, self._led)


def abort_undecided(tools: Tools, led: Leadership) -> None:
    """Abort the undecided transactions of *led* that no request on this node works on."""
    for index, each in [*led.replica.transactions.coordinated.items()]:
        if not each.votes and index not in led.busy:
            led.busy[index] = {led.number}
            tools.recovery.run(_abort(tools, led, index, each.others))


async def _abort(tools: Tools, led: Leadership, index: int, others: tuple[int, ...]) -> None:
    try:
        # An entry that is not applied yet may have committed it.
        if await tools.participants.propose(led.number, Decide(0, index)) == Settled(True):
            for number in others:
                tools.recovery.discard(number, led.number, index)
    finally:
        del led.busy[index]
