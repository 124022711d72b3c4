"""Which nodes hold which partition: what other programs know of the cluster's topology.

`kvtwist.wire.values.read_topology` reads it from the answer of a node.
"""

from __future__ import annotations

from dataclasses import dataclass

from kvtwist.core.address import Address
from kvtwist.core.cluster.groups import EACH
from kvtwist.core.cluster.topology import ClusterSettings, Member
from kvtwist.core.ring import partition_of


@dataclass(frozen=True, slots=True)
class PartitionMap:
    """The members of a cluster, and the replicas and the leader of each partition.

    :ivar settings: with the number of replicas that people want now.
    :ivar replicas: for each partition, the members that hold it. The first one is its owner.
    :ivar leaders: for each partition, its leader, or ``None`` if the node did not know it.
    :ivar replicas_in_force: how many replicas each partition should have now.
    :ivar is_paused: whether no replica may be moved or repaired.
    :ivar engine: the external engine that has the data, for people. Empty if the members have it.
    :ivar suspects: the names of the members that are suspect or dead, according to the node.
    :ivar preferred: where leaders should be: ``node:NAME`` or ``zone:NAME``. Empty: spread.
    :ivar groups: the layout that people want: ``each``, ``one`` or ``auto``.
    :ivar is_shared: whether all partitions are in one Raft group now.
    :ivar is_stuck: whether writes pause, because a switch of the layout does not end.
    :ivar reserves_versions: whether a gateway skips a version for each put that a batch overwrites.
    """

    cluster_id: str
    epoch: int
    settings: ClusterSettings
    members: tuple[Member, ...]
    replicas: tuple[tuple[Member, ...], ...]
    leaders: tuple[Member | None, ...] = ()
    replicas_in_force: int = 0
    is_paused: bool = False
    engine: str = ""
    suspects: frozenset[str] = frozenset()
    preferred: str = ""
    groups: str = EACH
    is_shared: bool = False
    is_stuck: bool = False
    reserves_versions: bool = False

    def partition_of(self, key: bytes) -> int:
        """Return the number of the partition of `key`."""
        return partition_of(key, self.settings.partitions)

    def leader_address(self, partition: int) -> Address:
        """Return the address of the leader of `partition`.

        If the leader is unknown, it returns that of the first preferred replica. Unless it is
        suspect, that is the partition's owner, which usually leads.
        """
        leader = self.leaders[partition] if self.leaders else None
        return (leader or self.preferred_replicas(partition)[0]).address

    def preferred_replicas(self, partition: int) -> tuple[Member, ...]:
        """Return the replicas of `partition` that are not suspected to have failed.

        If those are not a majority, it returns all replicas, because the node that sent the map may
        be cut off.
        """
        row = self.replicas[partition]
        trusted = tuple(each for each in row if each.name not in self.suspects)
        return trusted if 2 * len(trusted) > len(row) else row

    def member(self, name: str) -> Member | None:
        """Return the member with this `name`, or ``None``."""
        return next((member for member in self.members if member.name == name), None)
