"""What must hold for the members in the map, whoever comes and goes.

`MemberRules` compares each map that a controller proposes with the one before it. It knows which
nodes really run, and which of them hear each other.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final

from kvtwist.core.cluster.groups import LEAVING
from kvtwist.core.cluster.topology import ACTIVE, JOINING, LOST, Member, Topology
from kvtwist.storage.directory import read_rolled_back
from kvtwist.testing.clock import Clock
from tests.simulation.nodes.ledger import Ledger

NEXT_STATES: Final = {
    JOINING: (ACTIVE, LEAVING),
    ACTIVE: (LOST, LEAVING),
    LOST: (ACTIVE, LEAVING),
    LEAVING: (ACTIVE,),
}
"""The possible next states of a member."""
SILENT_SECONDS: Final = 0.5
"""After so long without a message, a member is silent."""
NEWS_SECONDS: Final = 2.0
"""A controller may not know yet what has changed in this time: reports come each second."""


class MemberRules:
    """These rules.

    :param wrong: called with the name of a rule that does not hold, and an explanation.

    :ivar counts: how many members have joined, were lost, and so on.
    """

    def __init__(
        self,
        clock: Clock,
        ledger: Ledger,
        wrong: Callable[[str, str], None],
    ) -> None:
        self._clock = clock
        self._ledger = ledger
        self._wrong = wrong
        self._gone: set[str] = set()
        self._came_at: dict[str, float] = {}
        self._down_since: dict[str, float] = {}
        self._heard: dict[tuple[str, str], tuple[float, float]] = {}
        self.counts: Counter[str] = Counter()

    # -- what really happens --------------------------------------------------------------------

    def started(self, name: str) -> None:
        self._down_since.pop(name, None)

    def stopped(self, name: str) -> None:
        self._down_since[name] = self._clock.now

    def heard(self, name: str, sender: str) -> None:
        """A node has got a message from another one."""
        now = self._clock.now
        since, last = self._heard.get((name, sender), (now, now))
        self._heard[name, sender] = (since if now - last < SILENT_SECONDS else now), now

    def _is_down(self, name: str) -> bool:
        """Whether a node has not run for so long that all others can know it."""
        return self._clock.now - self._down_since.get(name, self._clock.now) > NEWS_SECONDS

    def _hears(self, name: str, sender: str) -> bool:
        """Whether a node hears another one, and has done so for long enough to report it."""
        now = self._clock.now
        since, last = self._heard.get((name, sender), (now, 0.0))
        return now - last < SILENT_SECONDS and now - since > NEWS_SECONDS

    # -- the map --------------------------------------------------------------------------------

    def changed(self, before: Topology | None, after: Topology) -> None:
        """There is a later map."""
        identities = {each.identity: each.state for each in before.members} if before else {}
        for member in after.members:
            known = identities.pop(member.identity, None)
            if known is None:
                self._came_at[member.identity] = self._clock.now
            if known != member.state and before is not None:
                self.counts[f"members: {known or 'new'} to {member.state}"] += 1
        self.counts["members: gone"] += len(identities)
        self._gone.update(identities)

    def proposed(self, controller: str, before: Topology, after: Topology) -> None:
        """A controller wants another map."""
        identities = {each.identity: each for each in before.members}
        if len({each.name for each in after.members}) < len(after.members):
            self._wrong("member_joins_once", f"{[each.name for each in after.members]}")
        for member in after.members:
            known = identities.pop(member.identity, None)
            if known is None:
                self._comes(member, before)
            elif member.state != known.state:
                if member.state not in NEXT_STATES[known.state]:
                    what = f"{member.name} is {member.state} after {known.state}"
                    self._wrong("members_change_in_order", what)
                if member.state == LOST:
                    self._is_lost(controller, known, before)
        for member in identities.values():
            self._goes(member, after)

    def _comes(self, member: Member, before: Topology) -> None:
        """A data directory with a map joins once. If it takes the place of another one, it has the
        same share of the data. The map in an old copy does not belong to its next identity."""
        old_copy = read_rolled_back(self._ledger.disks[member.name].synced)
        is_next = old_copy is not None and old_copy.identity == member.identity
        if member.identity in self._gone and self._ledger.map_on_disk(member.name) and not is_next:
            self._wrong("member_joins_once", f"{member.name} {member.identity}")
        states = {each.name: each.state for each in before.members}
        wanted = ACTIVE if states.get(member.name) == ACTIVE else JOINING
        if member.state != wanted:
            self._wrong("members_change_in_order", f"{member.name} comes as {member.state}")

    def _goes(self, member: Member, after: Topology) -> None:
        """A member goes when it has no replica any more, or another disk takes its place. Then no
        member has its replicas (R11)."""
        names = {each.name for each in after.members}
        if member.name not in names and (
            member.state != LEAVING or after.has_replicas(member.name)
        ):
            self._wrong("member_goes_without_replicas", f"{member.name} was {member.state}")
        for id, row in after.groups.items():
            replica = row.replica_of(member.name)
            holder = self._ledger.group_in(after, id).holders.get(replica or 0)
            if holder == (member.name, member.identity):
                self._wrong("lost_disk_never_counts", f"{member.name} keeps {replica} of {row}")

    def _is_lost(self, controller: str, member: Member, topology: Topology) -> None:
        """Others get the replicas of a member. One node alone must not decide that (R19)."""
        name, now = member.name, self._clock.now
        _, heard = self._heard.get((controller, name), (0.0, 0.0))
        silent_seconds = now - max(heard, self._came_at[member.identity])
        if silent_seconds < 0.9 * topology.replace_after_seconds:
            self._wrong("member_is_silent_for_long", f"{name}: {silent_seconds} s")
        others = [each.name for each in topology.members if each.name != name]
        hearing = [each for each in others if self._hears(each, name)]
        if 2 * len(hearing) >= len(others):
            self._wrong("member_is_lost_for_most", f"{hearing} of {others} hear {name}")
        down = [each for each in others if self._is_down(each)]
        if len(down) > len(topology.members) // 3:
            self._wrong("network_is_sound", f"{down} are down, and {name} is given up")
        for id, row in topology.groups.items():
            voters = self._ledger.group_in(topology, id).configuration.voters
            present = [each for each in voters if row.member_of(each) not in {None, name, *down}]
            if 2 * len(present) < len(voters):  # one of them may be new
                what = f"group {id}: {present} of {voters} without {name} and {down}"
                self._wrong("all_groups_have_a_majority", what)
