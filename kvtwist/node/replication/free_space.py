"""Keeps space on each disk, so that deletes can be written (`kvtwist.storage.disk_reserve`).

* A leader refuses a write that stores a value, unless a quorum has free space for it. It decides
  before it proposes. Members tell their free space in their node heartbeats; one that tells none
  counts as having free space.
* A minority can get more data than it has free space for. Leaders therefore send no values to an
  exhausted disk while the group has a quorum without it: they *pause replication* to it. It stays
  current until the first entry with a value. After that, it takes only snapshots that shrink its
  data.
* A cleanup must write a little before it can delete (`kvtwist.core.state.cleanup`). It may use half
  of the reserve.
* A snapshot needs free space beside the data that it replaces. If there is free space for only one
  of the two, the node asks for a new replica, as for one that has stopped. The old one keeps its
  vote and its data until the group has committed a configuration without it (M5).
* The meta group is exempt: its data is small, and a change of the map can free space.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from math import ceil, inf
from typing import Final

from twisted.logger import Logger

from kvtwist.core.cluster.groups import META, Group
from kvtwist.core.raft import Entry, EntryKind, Raft
from kvtwist.core.raft.log import total_bytes
from kvtwist.core.raft_terms import majority
from kvtwist.core.state.cleanup import is_cleanup
from kvtwist.core.state.commands import Logged, stored_bytes
from kvtwist.core.state.entries import command_in
from kvtwist.core.words import names
from kvtwist.errors import DiskFull, KvtwistError, Unavailable
from kvtwist.node.membership.liveness import NodeLiveness
from kvtwist.node.replication.driving.replica import Replica
from kvtwist.storage.disk_reserve import DiskSpace
from kvtwist.wire.rate_limited_log import RateLimitedLog

AMPLIFICATION: Final = 8
"""The space that a byte in flight needs: it is in a log entry and in a record, each of them in the
write-ahead log and in a table, and other leaders write to the same disks."""
RECOUNT_SECONDS: Final = 0.005
"""The bytes in flight are counted again at most so often. Counting reads the unapplied entries of
all led groups, so a shorter interval costs CPU time."""
SMALL_SNAPSHOT_BYTES: Final = 64 << 10
"""A snapshot of at most this size is never refused for lack of space. With a lower limit, even a
nearly empty partition could not replace its old data there."""
SPARE_BYTES: Final = 2 << 20
"""A larger snapshot must leave so much of an exhausted disk free."""
REPLACE_AFTER_SECONDS = 10.0
"""A replica is replaced after it has lacked free space for so long. A shorter lack may end by a
compaction, or with the copy of another partition, so less would delete data needlessly."""
_ASK_SECONDS: Final = 2.0
"""A request for a new replica ends so long after the last refusal. Leaders offer each second. With
less, the request would lapse between two offers."""
_UNLIMITED: Final = 1 << 60


@dataclass(slots=True)
class _Shortage:
    """A replica has refused a snapshot for lack of free space, and has stayed at *applied_index*
    since.

    :ivar helps_since: since when each offered snapshot would have fitted without the old data.
    """

    applied_index: int
    refused_at: float = -inf
    helps_since: float = inf


class FreeSpace:
    """The free space on the disks of all members, as one node knows it.

    :param name: of this node.
    :param led: returns the replicas that this node leads.
    """

    def __init__(
        self,
        name: str,
        space: DiskSpace,
        liveness: NodeLiveness,
        led: Callable[[], Iterable[tuple[Group, Replica]]],
        seconds: Callable[[], float],
    ) -> None:
        self._name = name
        self._space = space
        self._liveness = liveness
        self._led = led
        self._seconds = seconds
        self._log = RateLimitedLog(Logger(namespace="kvtwist.node"), seconds)
        self._usable_bytes: dict[str, int] = {}
        self._cleanup_bytes: dict[str, int] = {}
        self._least_bytes = _UNLIMITED
        self.is_any_low = False
        self._in_flight_bytes = 0  # an upper bound: only `_recount` lowers it
        self._counted_at = -inf
        self._shortages: dict[Replica, _Shortage] = {}

    def note(self, name: str, usable_bytes: int | None, cleanup_bytes: int | None = None) -> None:
        """A member, or this node, has so much `DiskSpace.usable_bytes` and `cleanup_bytes`."""
        self._usable_bytes[name] = _UNLIMITED if usable_bytes is None else usable_bytes
        self._cleanup_bytes[name] = self._usable_bytes[name] or cleanup_bytes or 0
        self._compare()

    def keep_only(self, members: Iterable[str]) -> None:
        self._usable_bytes = {
            name: self._usable_bytes[name] for name in members if name in self._usable_bytes
        }
        self._cleanup_bytes = {name: self._cleanup_bytes[name] for name in self._usable_bytes}
        self._compare()

    def _compare(self) -> None:
        self._least_bytes = min(self._usable_bytes.values(), default=_UNLIMITED)
        self.is_any_low = not self._least_bytes

    def log_change(self) -> None:
        """This node's disk has crossed a threshold."""
        space = self._space
        free = f"{space.free_bytes >> 20:,} MiB of disk space are free"
        reserve = f"the reserve of {space.reserve_bytes >> 20:,} MiB (--free-bytes-min)"
        if space.is_low:
            self._log.warn(f"only {free}, under {reserve}")

    # -- as a leader ----------------------------------------------------------------------------

    def admits(self, command: Logged) -> bool:
        """Whether all disks have free space for *command*. If not, ask `refusal`."""
        size_bytes = stored_bytes(command)
        if size_bytes and AMPLIFICATION * (self._in_flight_bytes + size_bytes) > self._least_bytes:
            return False
        self._in_flight_bytes += size_bytes
        return True

    def refusal(self, group: Group, replica: Replica, command: Logged) -> KvtwistError | None:
        """Return why the disks do not allow *replica* to propose *command*; ``None`` if they do.

        1. The meta group is exempt, because a change of the map can free space.
        2. `DiskFull`: the command alone exceeds the free space of a majority of the voters.
        3. `Unavailable`: it exceeds that free space together with the writes in flight, so a retry
           may work.

        A command that passes is counted as in flight.
        """
        if group.id == META:
            return None
        size_bytes = stored_bytes(command)
        voters = _voters(group, replica)
        # A cleanup must write a little before it can delete, so it may use part of the reserve.
        known = self._cleanup_bytes if is_cleanup(command) else self._usable_bytes
        # A dead voter is in no quorum. One that has reported no free space counts as unlimited.
        allowances = {
            name: known.get(name, _UNLIMITED) // AMPLIFICATION
            for name in voters
            if self._is_alive(name)
        }
        # The least free space within the majority that has the most: a minority may run short.
        allowed_bytes = min(
            sorted(allowances.values())[-majority(len(voters)) :], default=_UNLIMITED
        )
        if size_bytes > allowed_bytes:
            short = names(
                [name for name, free_space in allowances.items() if free_space < size_bytes]
            )
            what = f"a write of {size_bytes:,} bytes" if allowed_bytes else "more data"
            return DiskFull(
                f"too little disk space on {short} for {what}: delete keys, let them expire, "
                "make room, or lower the reserve (--free-bytes-min)",
                setting="free_bytes_min",
            )
        if self._in_flight_bytes + size_bytes > allowed_bytes:
            # The count is only an upper bound, so correct it before it refuses a write.
            self._recount()
        if self._in_flight_bytes + size_bytes > allowed_bytes:
            return Unavailable("the writes in flight may need all disk space over --free-bytes-min")
        self._in_flight_bytes += size_bytes
        return None

    def _recount(self) -> None:
        now = self._seconds()
        if now - self._counted_at >= RECOUNT_SECONDS:
            self._counted_at = now
            self._in_flight_bytes = sum(_unapplied_bytes(each.raft) for _, each in self._led())

    # -- exhausted disks ------------------------------------------------------------------------

    def withholds(self, group: Group, replica: Replica, id: int, entries: Iterable[Entry]) -> bool:
        """Whether the leader *replica* must not send *entries* to its follower *id*."""
        return self._is_replication_paused(group, replica, id) and any(map(_stores_value, entries))

    def held_back(self, group: Group, replica: Replica) -> list[int]:
        """The followers of *replica* that need entries which it `withholds`."""
        return [
            id
            for id, progress in replica.raft.progress().items()
            if self.withholds(group, replica, id, _entries_after(replica.raft, progress.match))
        ]

    def _is_replication_paused(self, group: Group, replica: Replica, id: int) -> bool:
        """Whether replica *id* is on an exhausted disk, and *group* has a quorum without it."""
        name = group.member_of(id) or ""
        if group.id == META or self._usable_bytes.get(name) != 0:
            return False
        if self._is_able(name) or not self._is_alive(name):
            return False
        return self._has_quorum_without(name, _voters(group, replica))

    def _has_quorum_without(self, name: str, voters: Collection[str]) -> bool:
        return sum(self._is_able(each) for each in voters if each != name) >= majority(len(voters))

    def _is_alive(self, name: str) -> bool:
        return name == self._name or self._liveness.is_alive(name)

    def _is_able(self, name: str) -> bool:
        """A member with an exhausted disk says that it cannot lead."""
        if name == self._name:
            return not self._space.is_exhausted
        return self._liveness.is_alive(name) and self._liveness.can_lead(name)

    def check_snapshot(
        self, group: Group, replica: Replica, data_bytes: int, received_bytes: int
    ) -> None:
        """Decide whether this node's disk has free space for a snapshot that is offered or
        arriving.

        *received_bytes* is 0 for the offer, and counts the data so far for a later piece.

        1. A small snapshot always passes.
        2. The store compresses, so a first attempt runs until the disk is exhausted. After a
           refusal, each offer is checked too, and none begins unless all of its *data_bytes* fit.
        3. The rest of the snapshot must leave `SPARE_BYTES` free. It must also stay above the
           threshold of exhaustion, if it frees no space and the group can do without this replica.

        :raises DiskFull: the snapshot for *replica* must not go on.
        """
        space, size_bytes = self._space, max(data_bytes, received_bytes)
        if size_bytes <= SMALL_SNAPSHOT_BYTES:
            return
        shortage, now = self._shortage(replica), self._seconds()
        if shortage is not None and not received_bytes:
            # Note since when the snapshot would fit if the old data were deleted (`to_replace`).
            helps = space.free_bytes + replica.data_bytes - size_bytes >= space.exhausted_bytes
            shortage.helps_since = min(shortage.helps_since, now) if helps else inf
        elif not space.is_exhausted:
            return
        # Without an announced size, the bytes so far are the best estimate.
        grows = (data_bytes or received_bytes) >= replica.data_bytes
        # The last free space may go to a snapshot that shrinks the data, that restores a quorum, or
        # that belongs to the meta group.
        can_wait = group.id != META and self._has_quorum_without(
            self._name, _voters(group, replica)
        )
        kept_bytes = max(SPARE_BYTES, space.exhausted_bytes if grows and can_wait else 0)
        missing_bytes = size_bytes - received_bytes + kept_bytes - space.free_bytes
        if missing_bytes > 0:
            # Remember the refusal, so that the next offer is checked before its data is sent.
            shortage = self._shortages[replica] = shortage or _Shortage(replica.applied_index)
            shortage.refused_at = now
            raise DiskFull(
                f"too little disk space on {self._name} for a snapshot: it needs "
                f"{ceil(missing_bytes / (1 << 20)):,} MiB more"
            )

    def _shortage(self, replica: Replica) -> _Shortage | None:
        found = None if replica.stop_reason else self._shortages.get(replica)
        return found if found and found.applied_index == replica.applied_index else None

    def forget_shortages(self) -> None:
        """Forget the replicas that have stopped or caught up. Called regularly."""
        self._shortages = {key: old for key, old in self._shortages.items() if self._shortage(key)}

    @property
    def refused_groups(self) -> list[int]:
        """The groups whose replicas here lack a snapshot, because there was no free space for
        it."""
        return [each.group for each in self._shortages if self._shortage(each)]

    def to_replace(self, groups: Mapping[int, Group]) -> Iterator[Replica]:
        """Yield the replicas here that can catch up only if their old data is deleted first.

        Such a replica has refused snapshots for `REPLACE_AFTER_SECONDS` that would have fitted
        without its old data, and still refuses them. All other members of its group must be alive
        and have free space, and be a majority.
        """
        for replica in self._shortages:
            shortage, group = self._shortage(replica), groups.get(replica.group)
            # Skip a replica that has caught up, stopped or left the map, and one whose deletion
            # would free nothing. The meta group is exempt.
            if shortage is None or group is None or group.id == META or not replica.data_bytes:
                continue
            if (
                shortage.refused_at - shortage.helps_since >= REPLACE_AFTER_SECONDS
                # Without a recent offer, no leader may be there to fill a new replica.
                and self._seconds() - shortage.refused_at <= _ASK_SECONDS
                # The replacement deletes a copy of the data, so all other copies must be healthy.
                and self._has_quorum_without(self._name, group.members)
                and all(self._is_able(name) for name in group.members if name != self._name)
            ):
                yield replica


def _unapplied_bytes(raft: Raft) -> int:
    return total_bytes(_entries_after(raft, raft.applied_index))


def _entries_after(raft: Raft, index: int) -> tuple[Entry, ...]:
    return raft.log.entries(max(index + 1, raft.log.first_index), raft.last_index)


def _stores_value(entry: Entry) -> bool:
    return entry.kind is EntryKind.DATA and stored_bytes(command_in(entry.data)) > 0


def _voters(group: Group, replica: Replica) -> list[str]:
    return [group.member_of(each) or "" for each in replica.raft.configuration.voters]
