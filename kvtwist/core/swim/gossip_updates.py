"""Which gossip update counts, and how often it is repeated.

**Incarnations.** Each member has a number that only it can raise. It does so at each start, and to
refute a gossip update that it is suspect or dead. So of two gossip updates about a member, the one
with the higher incarnation is newer. If these are equal, dead overrides suspect, and suspect
overrides alive. `merge` is this rule. All nodes come to the same result, in whatever order the
gossip updates arrive.

The incarnation is made from the count of starts, which is on the disk of the member. So a member
that was declared dead begins above that gossip update when it starts again (W3).
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import replace
from math import ceil, log10
from typing import Final

from kvtwist.core.swim.messages import ACCUSERS_MAX, GossipUpdate, State

REFUTATIONS_PER_START: Final = 1 << 20
PLAUSIBLE_MAX: Final = 1 << 52
"""The incarnation after four billion starts."""
REPEATS: Final = 4


def first_incarnation(start_count: int) -> int:
    """The incarnation of a member that has started so many times."""
    return start_count * REFUTATIONS_PER_START


def merge(known: GossipUpdate, told: GossipUpdate) -> GossipUpdate:
    """Return the gossip update that counts: *known* itself if *told* has nothing new.

    The incarnation of *known* rises even if its state stays the same. Otherwise a late gossip
    update from between the two could revive a dead member.
    """
    told = plausible(known, told)
    if told.rank > known.rank:
        return told
    if told.rank < known.rank or told.state is not State.SUSPECT:
        return known
    accusers = tuple(dict.fromkeys(known.accusers + told.accusers))[:ACCUSERS_MAX]
    return known if accusers == known.accusers else replace(known, accusers=accusers)


def plausible(known: GossipUpdate, told: GossipUpdate) -> GossipUpdate:
    """Limit the incarnation of *told* (W3).

    A false gossip update with the highest possible number could never be refuted. Above
    `PLAUSIBLE_MAX`, each gossip update raises the incarnation by one start at most, so there is
    always a higher one.
    """
    highest = max(known.incarnation + REFUTATIONS_PER_START, PLAUSIBLE_MAX)
    return told if told.incarnation <= highest else replace(told, incarnation=highest)


def repeats(members: int) -> int:
    """How often each member repeats a gossip update, so that it reaches all (SWIM, 4.1)."""
    return REPEATS * ceil(log10(members + 1))


class GossipUpdateQueue:
    """The members about whom this node has news. New ones come first, then those that were told
    least recently.

    It keeps identities only, so there is one entry for each member at most (W6).
    """

    def __init__(self) -> None:
        self._told: OrderedDict[str, int] = OrderedDict()

    def __len__(self) -> int:
        return len(self._told)

    def add(self, identity: str) -> None:
        """There is news about this member."""
        self._told[identity] = 0
        self._told.move_to_end(identity, last=False)

    def discard(self, identity: str) -> None:
        self._told.pop(identity, None)

    def take(self, count: int, repeats: int) -> list[str]:
        """Return up to *count* members to tell about now. Forget those that were taken *repeats*
        times."""
        taken = [self._told.popitem(last=False) for _ in range(min(count, len(self._told)))]
        for identity, told in taken:
            if told + 1 < repeats:
                self._told[identity] = told + 1
        return [identity for identity, _ in taken]
