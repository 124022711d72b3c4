"""Each proposal is called back exactly once, and never as not done."""

from __future__ import annotations

from collections import defaultdict
from typing import Any

from kvtwist.errors import KvtwistError, OutcomeUnknown
from kvtwist.node.replication.driving.replica import Replica
from kvtwist.node.replication.log.proposals import DEPOSED_TICKS, Proposals
from tests.simulation.nodes.invariants import Inspector
from tests.simulation.planting import Patch

ONCE = "proposal_is_called_back_once"


class _Proposal:
    """Stands between a replica and a `WriteCallback`.

    :param waiting: those of its replica that are proposed, and not called back.
    """

    index = term = late_ticks = 0

    def __init__(self, inspector: Inspector, callback: Any, waiting: list[_Proposal]) -> None:
        self._inspector = inspector
        self._callback = callback
        self._waiting = waiting

    def __repr__(self) -> str:
        return f"{type(self._callback).__name__} at {self.index} in term {self.term}"

    def applied(self, answer: Any) -> None:
        self._end()
        self._callback.applied(answer)

    def lost(self, error: KvtwistError) -> None:
        self._end()
        if not isinstance(error, OutcomeUnknown):
            self._inspector.wrong("proposed_is_never_not_done", f"{self}: {error!r}")
        self._callback.lost(error)

    def _end(self) -> None:
        if self not in self._waiting:
            self._inspector.wrong(ONCE, f"{self} was refused, or called back before")
        self._waiting.remove(self)


def watch_proposals(patch: Patch, inspector: Inspector) -> None:
    waiting: defaultdict[Proposals, list[_Proposal]] = defaultdict(list)

    def made_propose(before: Any) -> Any:
        def propose(self: Proposals, entry: bytes, callback: Any) -> Any:
            proposal = _Proposal(inspector, callback, waiting[self])
            error = before(self, entry, proposal)
            if error is None:
                proposal.index, proposal.term = self._raft.last_index, self._raft.term
                waiting[self].append(proposal)
            return error

        return propose

    patch.replace(Proposals, "propose", made_propose)
    _watch_forgotten(patch, inspector, waiting)


def _watch_forgotten(
    patch: Patch, inspector: Inspector, waiting: dict[Proposals, list[_Proposal]]
) -> None:
    def made_tick(before: Any) -> Any:
        def tick(self: Replica, *when: Any) -> None:
            before(self, *when)
            for each in waiting[self._proposals]:
                is_current = self.leads and each.term == self.raft.term
                each.late_ticks += not is_current or each.index <= self.applied_index
                if each.late_ticks > DEPOSED_TICKS:
                    inspector.wrong(ONCE, f"group {self.group} has forgotten {each}")

        return tick

    def made_give_up(before: Any) -> Any:
        def give_up(self: Replica, why: KvtwistError) -> None:
            before(self, why)
            if left := waiting.pop(self._proposals, None):
                inspector.wrong(ONCE, f"group {self.group} has stopped without ending {left}")

        return give_up

    patch.replace(Replica, "tick", made_tick)
    patch.replace(Replica, "give_up", made_give_up)
