"""What the controller sees of the members and their replicas.

The map says what should be. `Seen` says what is. `kvtwist.core.controller.members` and
`kvtwist.core.controller.planner` need both to decide how the map changes.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

from kvtwist.core.cluster.cluster_version import Support
from kvtwist.core.cluster.groups import NEW, Group, WantedReplica
from kvtwist.core.raft_terms import majority


@dataclass(frozen=True, slots=True)
class Sealed:
    """A member has the states of all partitions at this seal on its disk. Its logs have no higher
    *index*, and it is in no higher *term*."""

    generation: int
    index: int
    term: int


@dataclass(frozen=True, slots=True)
class Seen:
    """What the controller sees now. Times of life and silence begin when it took this role.

    :ivar reached: pairs of a group and a generation. The group has committed a configuration that
        equals its row of this generation. Only rows that are under way matter.
    :ivar stopped: pairs of a group and the id of a replica that has stopped because of an error,
        or that needs the space of its own data for a snapshot.
    :ivar alive_seconds: for how long each alive member has been alive, with the controller itself.
    :ivar silent_seconds: for how long each silent member has been silent.
    :ivar dead: the members that are dead, as all members say together (`kvtwist.core.swim`).
    :ivar voters: the ids of the voters that each group has now, as its leader says. It has only
        groups whose row is under way. The row does not say which of its replicas vote already.
    :ivar full_seconds: for how long each alive member has accepted no data. Its disk is full, or
        it is stopping.
    :ivar supports: what each member says of its cluster version; ``None`` without a connection.
    :ivar is_new: whether the controller has bootstrapped the cluster in the last seconds.
    :ivar first_layout: its ``--groups`` or the default, if the cluster has named no layout yet.
    :ivar awaits_layout: whether the new cluster accepts no write until it shares a log.
    :ivar outrun: the members whose copy of the shared log was outdated when it arrived.
    :ivar was_outrun: whether there was such a member a short time ago.
    :ivar ready: the members that would soon apply a seal (`kvtwist.core.controller.layout`).
    :ivar sealed: the last report of each member.
    :ivar sealed_seconds: for how long the map has had its seal.
    :ivar unsealed_seconds: for how long it has had none.
    :ivar small_seconds: for how long the cluster has been small; ``None`` if it is not.
    :ivar slow: the members whose disks are too slow for a switch.
    :ivar blocking_seconds: for how long members have kept a shared log from spreading out
        (`kvtwist.core.controller.layout_blockers`).
    """

    reached: Collection[tuple[int, int]] = ()
    stopped: Collection[tuple[int, int]] = ()
    alive_seconds: Mapping[str, float] = field(default_factory=dict)
    silent_seconds: Mapping[str, float] = field(default_factory=dict)
    dead: Collection[str] = ()
    voters: Mapping[int, Collection[int]] = field(default_factory=dict)
    full_seconds: Mapping[str, float] = field(default_factory=dict)
    supports: Mapping[str, Support | None] = field(default_factory=dict)
    is_new: bool = False
    first_layout: str = ""
    awaits_layout: bool = False
    outrun: Collection[str] = ()
    was_outrun: bool = False
    ready: Collection[str] = ()
    sealed: Mapping[str, Sealed] = field(default_factory=dict)
    sealed_seconds: float = 0.0
    unsealed_seconds: float = 0.0
    small_seconds: float | None = None
    slow: Collection[str] = ()
    blocking_seconds: Mapping[str, float] = field(default_factory=dict)

    def is_silent(self, member: str) -> bool:
        return member in self.silent_seconds

    def is_present(self, group: Group, replica: WantedReplica) -> bool:
        """Whether a replica runs, and its member is not silent."""
        return (
            replica.member is not None
            and replica.member not in self.silent_seconds
            and (group.id, replica.id) not in self.stopped
        )

    def present_voters(self, group: Group) -> list[WantedReplica]:
        """The voters that take part now."""
        voters = self._voters(group)
        return [
            each for each in group.replicas if each.id in voters and self.is_present(group, each)
        ]

    def has_majority(self, group: Group) -> bool:
        """Whether the group can elect a leader, and change its voters."""
        return len(self.present_voters(group)) >= majority(len(self._voters(group)))

    def _voters(self, group: Group) -> Collection[int]:
        """The voters of a group now. If its leader has not said that, a new replica is no voter."""
        known = self.voters.get(group.id) if group.is_under_way else None
        return known or {each.id for each in group.replicas if each.role != NEW}
