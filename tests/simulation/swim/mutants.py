"""Bugs of gossip, most of them from other systems. The simulator must find each of them (X4).

`without_lifeguard` is no bug. It makes plain SWIM of the code, to compare the two.
"""

from __future__ import annotations

from typing import Any

from kvtwist.core.swim import GossipUpdate, Message, State, Swim, awareness, members
from kvtwist.core.swim.members import Members
from kvtwist.core.swim.suspicion import shortest_ticks
from tests.simulation.planting import Mutants, Patch, instead

MUTANTS = Mutants()
mutant = MUTANTS.add


@mutant
def old_incarnation_kept(patch: Patch) -> None:
    """A gossip update that leaves the state as it is does not raise the incarnation. Then a late
    "alive" revives a dead member (al8n/memberlist #197)."""

    def made(before: Any) -> Any:
        def merge(known: GossipUpdate, told: GossipUpdate) -> GossipUpdate:
            merged: GossipUpdate = known if told.state is known.state else before(known, told)
            return merged

        return merge

    patch.replace(members, "merge", made)


@mutant
def incarnation_not_limited(patch: Patch) -> None:
    """A gossip update can have the highest possible incarnation. The member cannot refute it,
    because no number is higher (memberlist #359)."""
    patch.replace(members, "merge", instead(lambda known, told: max(known, told, key=_rank)))


def _rank(gossip_update: GossipUpdate) -> tuple[int, State]:
    return gossip_update.rank


@mutant
def accused_is_not_told(patch: Patch) -> None:
    """No message has the suspicion of its receiver, and no answer has newer gossip updates
    (memberlist #311)."""

    def made(before: Any) -> Any:
        def send(self: Swim, to: str, kind: Any, subject: str, first: Any = ()) -> None:
            before(self, to, kind, subject)
            receiver, message = self._messages.pop()
            others = tuple(each for each in message.gossip_updates if each.identity != to)
            self._messages.append((receiver, Message(kind, subject, others)))

        return send

    patch.replace(Swim, "_send", made)


@mutant
def dead_members_are_forgotten(patch: Patch) -> None:
    """Nobody pings a dead member. So the two halves of a network never find each other again (W4;
    qubership-apihub #749)."""

    def made(before: Any) -> Any:
        def probe(self: Swim, identity: str) -> None:
            if self._is_not_dead(identity):
                before(self, identity)

        return probe

    patch.replace(Swim, "_probe", made)


@mutant
def late_node_accuses(patch: Patch) -> None:
    """A node that was frozen makes up for the ticks that it has missed (W7)."""

    def made(before: Any) -> Any:
        def tick(self: Swim, missed: int = 0) -> None:
            for _ in range(missed + 1):
                before(self)

        return tick

    patch.replace(Swim, "tick", made)


@mutant
def gossip_brings_members_back(patch: Patch) -> None:
    """A gossip update about an unknown member adds it (W6; mimir #13810)."""

    def made(before: Any) -> Any:
        def learn(self: Members, told: GossipUpdate) -> bool:
            if told.identity not in self._members:
                self._add(told.identity, told.incarnation)
            is_outdated: bool = before(self, told)
            return is_outdated

        return learn

    patch.replace(Members, "learn", made)


def without_lifeguard(patch: Patch) -> None:
    """Time limits are fixed. All time counts, also while a node was frozen."""
    late_node_accuses(patch)
    patch.replace(awareness, "stretched", instead(lambda ticks, score: ticks))
    patch.replace(members, "suspicion_ticks", instead(lambda count, _: shortest_ticks(count)))
