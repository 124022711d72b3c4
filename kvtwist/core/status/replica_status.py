"""The status of a Raft replica, as its node reports it. Values only.

`kvtwist.node.replication.status` makes these values, `kvtwist.wire.codecs.replica_status` sends
them, and `kvtwist.core.status.health` finds out from them whether a partition is available.
"""

from __future__ import annotations

from dataclasses import dataclass

from kvtwist.core.controller.slow_links import DISTANCE_MS_MAX
from kvtwist.core.raft_terms import Role, SendMode

NO_REPLICA = 0
STALL_MS = 2000
"""An index that has not moved for so long, although entries wait, is stuck."""
OUTDATED_SNAPSHOTS_MAX = 3
"""After so many in a row, a replica will probably never catch up by itself."""
FAILED_SNAPSHOTS_MAX = 3
"""After so many in a row, the cause is probably more than a restart or a lost connection."""


@dataclass(frozen=True, slots=True)
class FollowerProgress:
    """What a leader knows about another replica.

    :ivar match: the last entry that the replica has, as far as the leader knows.
    :ivar is_alive: whether it answered within the last one or two election timeouts.
    :ivar sending: how the leader sends entries to it.
    :ivar has_caught_up: whether it has all entries that the leader had a second ago.
    :ivar snapshot_index: the index of the snapshot that is being sent to it; 0 if there is none.
    :ivar outdated_snapshots: how many snapshots in a row it has got without catching up.
    :ivar stalled_ms: for how long it has answered, lacked entries, and accepted none.
    :ivar is_catching_up: whether a snapshot for it has begun, and it has not caught up since.
    :ivar snapshot_bytes: about the size of the snapshot that is being sent; 0 if it is not known.
    :ivar sent_bytes: of that snapshot.
    :ivar failed_snapshots: how many transfers in a row have failed. It is 0 again when one gets
        further than these.
    :ivar snapshot_error: why the last of them has failed.
    :ivar ping_ms: how long pings to its node take now.
    """

    match: int
    is_alive: bool
    sending: SendMode
    has_caught_up: bool
    snapshot_index: int = 0
    outdated_snapshots: int = 0
    stalled_ms: int = 0
    is_catching_up: bool = False
    snapshot_bytes: int = 0
    sent_bytes: int = 0
    failed_snapshots: int = 0
    snapshot_error: str = ""
    ping_ms: int = 0

    @property
    def needs_snapshot(self) -> bool:
        """Between two attempts the leader probes, so the mode alone does not tell."""
        return self.sending is SendMode.SNAPSHOT or self.failed_snapshots > 0

    @property
    def is_snapshot_failing(self) -> bool:
        return self.failed_snapshots >= FAILED_SNAPSHOTS_MAX

    @property
    def has_reported(self) -> bool:
        """Whether this leader knows which entries the replica has. If the replica did not answer
        since the election, ``match`` is 0 although it may have nearly all entries."""
        return self.match > 0 or self.sending is not SendMode.PROBE

    @property
    def is_behind(self) -> bool:
        """Whether the replica is slow, as far as the leader knows. Under load, some entries are
        always on their way."""
        return self.has_reported and not self.has_caught_up

    @property
    def is_stalled(self) -> bool:
        return self.stalled_ms >= STALL_MS

    @property
    def is_congested(self) -> bool:
        """Whether it answers, but later than any distance explains."""
        return self.is_alive and self.ping_ms >= DISTANCE_MS_MAX

    @property
    def may_await_entries(self) -> bool:
        """Whether its stall is so short that the entries may still be on their way."""
        return self.is_congested and self.stalled_ms < STALL_MS + 4 * self.ping_ms


@dataclass(frozen=True, slots=True)
class OtherReplica:
    """Another replica in the configuration of a `ReplicaStatus`.

    :ivar member: the node that has it; empty if that is not known.
    :ivar progress: ``None``, unless the `ReplicaStatus` is a leader's.
    """

    replica: int
    member: str
    is_voter: bool = True
    progress: FollowerProgress | None = None


@dataclass(frozen=True, slots=True)
class ReplicaStatus:
    """The status of one replica.

    :ivar partition: ``None`` for the meta group.
    :ivar replica: its id.
    :ivar leader: the id of its leader; `NO_REPLICA` if it knows none.
    :ivar has_confirmed: whether an entry of its current term is committed.
    :ivar others: the other replicas of its configuration.
    :ivar stopped: why the replica has stopped; empty while it runs.
    :ivar stalled_ms: for how long a leader has had uncommitted entries, and committed none.
    :ivar is_replaying: whether it has been applying entries that it missed for over a second.
    """

    group: int
    partition: int | None
    replica: int
    role: Role = Role.FOLLOWER
    term: int = 0
    leader: int = NO_REPLICA
    commit: int = 0
    applied: int = 0
    last: int = 0
    compacted: int = 0
    is_quiescent: bool = False
    is_voter: bool = True
    has_confirmed: bool = False
    key_count: int = 0
    data_bytes: int = 0
    others: tuple[OtherReplica, ...] = ()
    stopped: str = ""
    stalled_ms: int = 0
    is_replaying: bool = False

    @property
    def voters(self) -> set[int]:
        """The ids of the voters in its configuration."""
        others = {each.replica for each in self.others if each.is_voter}
        return others | {self.replica} if self.is_voter else others

    @property
    def is_stuck(self) -> bool:
        """Whether this leader cannot commit its entries."""
        return self.stalled_ms >= STALL_MS

    @property
    def is_congested(self) -> bool:
        """Whether several followers are congested, and no other answers. Then the cause is
        probably the link of this leader."""
        alive = [each.progress for each in self.others if each.progress and each.progress.is_alive]
        return len(alive) > 1 and all(each.is_congested for each in alive)

    @property
    def unsent(self) -> int:
        """The number of a leader's entries that wait for its link, while no follower keeps up."""
        keeps_up = any(each.progress and each.progress.has_caught_up for each in self.others)
        return self.last - self.commit if self.is_congested and not keeps_up else 0

    def lag(self, other: OtherReplica) -> int | None:
        """The number of a leader's entries that *other* lacks; ``None`` if that is not known."""
        known = other.progress
        return max(0, self.last - known.match) if known is not None and known.has_reported else None
