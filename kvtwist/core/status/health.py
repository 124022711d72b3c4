"""Finds out whether a partition can be read and written, and if not, why.

`judge` takes the replicas' status (`ReplicaStatus`), the nodes that did not answer, and the nodes
whose disk does not work. It returns a `Verdict` for one partition. A node that your machine cannot
reach may still work for the other nodes. So a leader's information about its followers has
priority.

A partition is available if one of its replicas

1. is the leader (if several say so, the one in the highest term counts),
2. gets answers from a majority of the voters, itself included,
3. has committed an entry of its own term, so that it can answer reads (R4),
4. has a disk that accepts writes, as a majority of the voters has,
5. and has a commit index that is not stuck, and a majority that needs no snapshot.

It is *complete* only on positive evidence. Each voter answers, has acknowledged the leader's recent
entries in this term, follows that leader in the same configuration, and has working links to all
other voters. Only then can the rest elect a leader and commit, whichever node fails.

A replica that has stopped after an error never counts. If the others have a majority, the cluster
replaces it by itself. Otherwise its node needs a restart.

**While a replica moves,** a partition can have one voter more than wanted, or one less. It can have
learners, too. Only voters count: a partition is complete when it has the wanted number of them.

If the leader does not answer, the partition is available if all other replicas follow the leader,
and their nodes are connected to it. So a leader that has just frozen counts until they notice.

The reasons are for users. The cluster decides nothing by them, because a verdict is already some
hundred milliseconds old. In that time an election can take place.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import Final, NamedTuple

from kvtwist.core.raft_terms import Role, majority
from kvtwist.core.status.links import Link, LinkFault
from kvtwist.core.status.replica_status import (
    OUTDATED_SNAPSHOTS_MAX,
    FollowerProgress,
    OtherReplica,
    ReplicaStatus,
)
from kvtwist.core.words import names

BEHIND: Final = "is behind"
NEEDS_SNAPSHOT: Final = "needs a snapshot, which is on its way"
SNAPSHOT_FAILS: Final = "needs a snapshot, whose transfer keeps failing"
REPLAYS: Final = "is replaying the log after a snapshot"
REPLAYS_MISSED: Final = "is replaying the writes that it has missed"
CONGESTED: Final = "sends its log to the other replicas too slowly (the network is congested)"
OUTRUN: Final = "cannot catch up: raise kvcli cluster set rate, or write less"
UNHEARD: Final = "does not answer its leader"
UNCONFIRMED: Final = "has not confirmed its log to its leader yet"
STALL_CAUSES: Final = "a disk hangs, packets are lost, or an older release cannot read the entries"
NO_LINK: Final = "has a broken link to another replica"
NEW: Final = "waits for a new replica"
PLANNED: Final = "a new replica will follow"
"""The map does not say yet which member gets it."""
DISK_LOST: Final = "the disk of a replica is lost, and a new one will follow"


class Cause(Enum):
    """The causes that other modules tell apart, so that they need not read a sentence."""

    OTHER = auto()
    CONGESTED = auto()
    """The log waits for the link of the leader."""
    STALLED = auto()
    """A replica answers, but stores no entries, for one of the `STALL_CAUSES`."""
    UNHEARD = auto()
    """A replica runs, but its leader does not hear it."""
    NO_VOTER = auto()
    """The group has fewer voters than it should have."""


class _Problem(NamedTuple):
    """The fields of a `Verdict` that say why its partition is unavailable."""

    text: str = ""
    cause: Cause = Cause.OTHER
    leader_problem: str = ""


@dataclass(frozen=True, slots=True)
class ReplicaHealth:
    """One replica of a partition.

    :ivar replica: its id; 0 if it is not known.
    :ivar status: its own status; ``None`` if its node did not answer, or has no such replica.
    :ivar lag: the number of entries that it lacks; ``None`` if that is not known. Those that wait
        for the link of a leader count at that leader.
    :ivar progress: what its leader knows about it.
    :ivar absent: why it does not take part; empty if it does.
    """

    member: str
    replica: int
    is_voter: bool
    status: ReplicaStatus | None
    lag: int | None = None
    progress: FollowerProgress | None = None
    absent: str = ""

    @property
    def copy_state(self) -> str:
        """How it is catching up by a snapshot, in words; empty if it is not."""
        progress = self.progress
        if progress is None or self.absent:
            return ""
        if progress.needs_snapshot:
            return SNAPSHOT_FAILS if progress.is_snapshot_failing else NEEDS_SNAPSHOT
        return REPLAYS if progress.is_catching_up and not progress.is_stalled else ""

    @property
    def catch_up_state(self) -> str:
        """`copy_state`, or else whether it catches up from the log."""
        replays = self.status is not None and self.status.is_replaying and not self.absent
        return self.copy_state or (REPLAYS_MISSED if replays else "")


@dataclass(frozen=True, slots=True)
class ReplicaProblem:
    """A replica that could not replace its leader now, or that does not exist yet.

    :ivar member: empty if the problem is `PLANNED` or `DISK_LOST`.
    :ivar entries: the number of missing entries, if it is behind.
    :ivar is_stopped: whether it has stopped by an error, so that a new one replaces it.
    :ivar reporter: for `Cause.UNHEARD`, the leader, unless other members confirm its view.
    """

    member: str
    why: str
    entries: int = 0
    is_stopped: bool = field(default=False, compare=False)
    cause: Cause = field(default=Cause.OTHER, compare=False)
    reporter: str = field(default="", compare=False)

    @property
    def ends_by_itself(self) -> bool:
        """Whether nobody needs to do anything."""
        passing = (BEHIND, UNCONFIRMED, NEEDS_SNAPSHOT, NEW, PLANNED, DISK_LOST)
        return self.why in passing or self.is_stopped


@dataclass(frozen=True, slots=True)
class Verdict:
    """The health of a partition.

    :ivar members: the members that should hold it, its owner first.
    :ivar group: its Raft group; 0 if no node has reported it.
    :ivar problem: why it is unavailable; empty if it is available.
    :ivar leader: the member that leads; empty if none is known.
    :ivar term: the highest term that a replica has reported.
    :ivar commit: the commit index of the leader, or of the most current replica.
    :ivar voters: the number of voters.
    :ivar replica_problems: only of an available partition.
    :ivar is_stuck: whether the problem is a leader that has a majority, but commits nothing.
    :ivar is_unknown: whether the problem may be only that the asker cannot reach its replicas.
    :ivar is_led: whether it is unavailable although its followers hear their leader.
    :ivar cause: the kind of *problem*.
    :ivar leader_problem: if the leader is the subject of *problem*, that clause from its name on.
    """

    partition: int | None
    members: tuple[str, ...]
    group: int = 0
    problem: str = ""
    leader: str = ""
    term: int = 0
    commit: int = 0
    voters: int = 0
    key_count: int = 0
    replicas: tuple[ReplicaHealth, ...] = ()
    replica_problems: tuple[ReplicaProblem, ...] = ()
    is_stuck: bool = False
    is_unknown: bool = False
    is_led: bool = False
    cause: Cause = Cause.OTHER
    leader_problem: str = ""

    @property
    def is_available(self) -> bool:
        return not self.problem

    @property
    def owner(self) -> str:
        """The member that should lead it."""
        return self.members[0]

    @property
    def is_led_by_owner(self) -> bool:
        return self.leader == self.owner

    @property
    def needed(self) -> int:
        """The number of voters that are a majority."""
        return majority(self.voters)

    @property
    def present(self) -> int:
        """The number of voters that take part."""
        return sum(each.is_voter and not each.absent for each in self.replicas)

    @property
    def needs_salvage(self) -> bool:
        """Whether the disks of so many voters were replaced that no majority can ever form."""
        left = sum(each.is_voter and bool(each.member) for each in self.replicas)
        return not self.is_available and left < self.needed


def judge(
    partition: int | None,
    members: tuple[str, ...],
    statuses: Mapping[str, ReplicaStatus],
    unreachable: Mapping[str, str],
    disks: Mapping[str, str],
    connected: Collection[str] = (),
    voters_wanted: int = 0,
    broken: Collection[Link] = (),
    faults: Iterable[LinkFault] = (),
) -> Verdict:
    """Find out whether a partition is available.

    :param members: the members that should hold it, its owner first. While a replica is replaced,
        they are fewer than *voters_wanted*.
    :param statuses: the status of each member's replica.
    :param unreachable: the members that did not answer, with the reason.
    :param disks: the members whose disk accepts no writes, with the reason.
    :param connected: the members that did not answer, but have connections to the other members.
    :param voters_wanted: 0 if it is the number of *members*.
    :param broken: the links between members that do not work.
    :param faults: the members that are blamed for them.
    """
    running = {name: each for name, each in statuses.items() if not each.stopped}
    leader = _leader(running)
    source = (
        statuses[leader]
        if leader
        else _most_current(running.values()) or _most_current(statuses.values())
    )
    replicas = _replicas(members, statuses, unreachable, source, bool(leader), broken)
    voters = [each for each in replicas if each.is_voter]
    problem = (
        _problem_with_leader(leader, statuses[leader], voters, disks)
        if leader
        else _problem_without_leader(running, voters, unreachable, connected)
    )
    is_stuck = (
        not problem.text
        and bool(leader)
        and (statuses[leader].is_stuck or _waits_for_snapshot(voters))
    )
    if is_stuck:
        problem = _stuck_commit(leader, statuses[leader], voters)
    holders = {each.member for each in voters}
    unlinked = {each.member: each for each in faults if holders.intersection(each.others)}
    problems = (
        _replica_problem(each, leader, statuses.get(leader), unreachable, disks, unlinked)
        for each in voters
    )
    missing = _missing_replicas(members, voters, voters_wanted or len(members))
    return Verdict(
        partition=partition,
        members=members,
        group=source.group if source else 0,
        problem=problem.text,
        leader=leader or ("" if problem.text else _followed(running)),
        term=max((each.term for each in statuses.values()), default=0),
        commit=source.commit if source else 0,
        voters=len(voters),
        key_count=source.key_count if source else 0,
        replicas=replicas,
        replica_problems=() if problem.text else (*filter(None, problems), *missing),
        is_stuck=is_stuck,
        cause=problem.cause,
        leader_problem=problem.leader_problem,
    )


def judge_in_memory(
    partition: int, members: tuple[str, ...], unreachable: Mapping[str, str]
) -> Verdict:
    """Like `judge`, for a cluster in memory. There only the owner has the partition."""
    owner, *_ = members
    why = unreachable.get(owner, "")
    return Verdict(
        partition,
        members,
        problem=f"{owner}, which has the only replica, cannot be reached ({why})" if why else "",
        leader="" if why else owner,
        voters=1,
        replicas=(ReplicaHealth(owner, 0, is_voter=True, status=None, absent=why),),
    )


def unless_out_of_reach(verdict: Verdict, out_of_reach: Collection[str]) -> Verdict:
    """Do not call a partition unavailable if it may work without the asker.

    :param out_of_reach: the members that did not answer, but that other members hear.
    """
    unseen = {each.member for each in verdict.replicas if each.member in out_of_reach}
    may_work = sum(
        each.is_voter and (each.member in unseen or not each.absent) for each in verdict.replicas
    )
    if verdict.is_available or verdict.is_stuck or not unseen or may_work < verdict.needed:
        return verdict
    problem = f"{names(unseen)} cannot be reached from here, but from other members"
    return replace(verdict, problem=problem, is_unknown=True)


def unless_leaderless(verdict: Verdict, unheard_by: Mapping[str, Collection[str]]) -> Verdict:
    """Mark an unavailable partition whose followers hear their leader, and so elect no other.

    :param unheard_by: for each member that has told its status, the members that do not hear it.
    """
    statuses = {
        each.member: each.status for each in verdict.replicas if each.status and each.is_voter
    }
    leader = _followed(statuses)
    if verdict.is_available or leader not in unheard_by:
        return verdict
    followers = [
        name
        for name, each in statuses.items()
        if _followed({name: each}) == leader and name not in unheard_by[leader]
    ]
    if 1 + len(followers) < verdict.needed:
        return verdict
    return replace(verdict, is_led=leader == verdict.leader or leader not in statuses)


# -- the replicas -----------------------------------------------------------------------------


def _leader(statuses: Mapping[str, ReplicaStatus]) -> str:
    """The member that leads, by its own status, in the highest term; empty if there is none. A
    leader that is cut off still believes that it leads, but a majority has gone to a later term."""
    leading = [name for name, each in statuses.items() if each.role is Role.LEADER]
    leader = max(leading, key=lambda name: statuses[name].term, default="")
    if leader:
        status = statuses[leader]
        voters = status.is_voter + sum(each.is_voter for each in status.others)
        later = sum(each.is_voter and each.term > status.term for each in statuses.values())
        if later >= majority(voters):
            return ""
    return leader


def _most_current(statuses: Iterable[ReplicaStatus]) -> ReplicaStatus | None:
    """The replica whose log and configuration are most likely the group's."""
    return max(statuses, key=lambda each: (each.term, each.commit, each.last), default=None)


def _replicas(
    members: Sequence[str],
    statuses: Mapping[str, ReplicaStatus],
    unreachable: Mapping[str, str],
    source: ReplicaStatus | None,
    leads: bool,
    broken: Collection[Link],
) -> tuple[ReplicaHealth, ...]:
    """The health of all replicas in the configuration of *source*. Without a source, it is that of
    the partition's members. The order is that of the placement, so the owner is the first."""
    if source is None:
        return tuple(_without_status(name, 0, True, unreachable) for name in members)
    member = next(name for name, each in statuses.items() if each is source)
    lag = source.unsent if leads else None
    replicas = [
        ReplicaHealth(member, source.replica, source.is_voter, source, lag, absent=source.stopped)
    ]
    for other in source.others:
        status = statuses.get(other.member)
        if status is None or status.replica != other.replica:  # the old replica of that member
            health = _without_status(other.member, other.replica, other.is_voter, unreachable)
        else:
            health = ReplicaHealth(
                other.member, other.replica, other.is_voter, status, absent=status.stopped
            )
        is_cut = (member, other.member) in broken or (other.member, member) in broken
        replicas.append(_as_its_leader_sees(health, source, other, is_cut) if leads else health)
    places = {name: at for at, name in enumerate(members)}
    return tuple(sorted(replicas, key=lambda each: places.get(each.member, len(places))))


def _without_status(
    member: str, replica: int, is_voter: bool, unreachable: Mapping[str, str]
) -> ReplicaHealth:
    why = unreachable.get(member, "it has no replica of it") if member else "its disk is lost"
    return ReplicaHealth(member, replica, is_voter, None, absent=why)


def _as_its_leader_sees(
    health: ReplicaHealth, leader: ReplicaStatus, other: OtherReplica, is_cut: bool
) -> ReplicaHealth:
    """Add what the leader knows about a replica, which has priority. But a quiescent leader sends
    nothing, so it does not notice lost replicas.

    :param is_cut: whether a link between the two is broken.
    """
    progress = other.progress
    if progress is None:
        return health
    absent = health.absent
    if is_cut or not progress.is_alive or not other.member:
        absent = absent or "it does not answer its leader"
    elif not leader.is_quiescent and (health.status is None or not health.status.stopped):
        absent = ""
    return ReplicaHealth(
        health.member,
        health.replica,
        health.is_voter,
        health.status,
        None if (lag := leader.lag(other)) is None else max(0, lag - leader.unsent),
        progress,
        absent,
    )


# -- the reasons ------------------------------------------------------------------------------


def _of_leader(clause: str) -> _Problem:
    return _Problem(f"its leader {clause}", leader_problem=clause)


def _problem_with_leader(
    leader: str, status: ReplicaStatus, voters: Sequence[ReplicaHealth], disks: Mapping[str, str]
) -> _Problem:
    absent = [each for each in voters if each.absent]
    if len(voters) - len(absent) < majority(len(voters)):
        return _of_leader(f"{leader} gets no answer from {_without_majority(voters, absent)}")
    if leader in disks:
        return _of_leader(f"{leader} cannot write: {disks[leader]}")
    full = [each.member for each in voters if each.member in disks and not each.absent]
    if len(voters) - len(absent) - len(full) < majority(len(voters)):
        return _Problem(f"no majority can write: {names(full)}: {disks[full[0]]}")
    if status.is_replaying:
        return _of_leader(f"{leader} {REPLAYS_MISSED}")
    if not (status.has_confirmed or status.is_stuck or _waits_for_snapshot(voters)):
        return _of_leader(f"{leader} has not confirmed its term yet")
    return _Problem()


def _waits_for_snapshot(voters: Sequence[ReplicaHealth]) -> bool:
    """Whether the next write cannot commit until a snapshot has arrived."""
    present = (each.progress for each in voters if not each.absent)
    return sum(not (each and each.needs_snapshot) for each in present) < majority(len(voters))


def _stuck_commit(leader: str, status: ReplicaStatus, voters: Sequence[ReplicaHealth]) -> _Problem:
    if status.is_congested:
        text = f"its commit index is stuck: its leader {leader} {CONGESTED}"
        return _Problem(text, Cause.CONGESTED)
    causes = [f"{each.member} {each.catch_up_state}" for each in voters if each.catch_up_state]
    late = [
        each.member for each in voters if each.lag != 0 and not (each.absent or each.catch_up_state)
    ]
    cause = Cause.OTHER
    if late or not causes:
        cause = Cause.STALLED
        stores = "store" if len(late) > 1 else "stores"
        entries = "new entries" if late in ([], [leader]) else f"new entries from {leader}"
        causes.append(f"{names(late or [leader])} {stores} no {entries} ({STALL_CAUSES})")
    return _Problem(f"its commit index is stuck: {'; '.join(causes)}", cause)


def _problem_without_leader(
    statuses: Mapping[str, ReplicaStatus],
    voters: Sequence[ReplicaHealth],
    unreachable: Mapping[str, str],
    connected: Collection[str],
) -> _Problem:
    """Empty if the leader did not answer, but all other replicas follow it."""
    absent = [each for each in voters if each.absent]
    if len(voters) - len(absent) < majority(len(voters)):
        return _Problem(f"cannot use {_without_majority(voters, absent)}")
    followed = _followed(statuses)
    if followed in connected and all(each.leader for each in statuses.values()):
        return _Problem()
    if followed in unreachable:
        return _of_leader(f"{followed} cannot be reached ({unreachable[followed]})")
    if any(each.role in (Role.CANDIDATE, Role.PRE_CANDIDATE) for each in statuses.values()):
        return _Problem("no leader: an election is under way")
    return _Problem("no leader: an election is due")


def _without_majority(voters: Sequence[ReplicaHealth], absent: Sequence[ReplicaHealth]) -> str:
    """The replicas that are missing, with the reasons."""
    by_name = sorted(absent, key=lambda each: each.member)
    why = ", ".join(
        f"{each.member or 'a replica'}: {_remedy(each)}{each.absent}" for each in by_name
    )
    of = f"{len(absent)} of {len(voters)} replicas" if len(voters) > 1 else "its only replica"
    return f"{of} ({why})" + (
        f"; a majority of {majority(len(voters))} is needed" if len(voters) > 1 else ""
    )


def _remedy(health: ReplicaHealth) -> str:
    """A stopped replica can be replaced only by a majority of the others."""
    is_stopped = health.status is not None and health.status.stopped
    return "needs a restart, because " if is_stopped else ""


def _followed(statuses: Mapping[str, ReplicaStatus]) -> str:
    """The member that most replicas in the highest term follow."""
    term = max((each.term for each in statuses.values()), default=0)
    leaders = Counter(
        other.member
        for each in statuses.values()
        for other in each.others
        if each.term == term and each.leader == other.replica
    )
    return leaders.most_common(1)[0][0] if leaders else ""


def _missing_replicas(
    members: Sequence[str], voters: Sequence[ReplicaHealth], voters_wanted: int
) -> list[ReplicaProblem]:
    """The voters that do not exist yet."""
    if len(voters) >= voters_wanted:
        return []
    held = {each.member for each in voters}
    new = [ReplicaProblem(name, NEW, cause=Cause.NO_VOTER) for name in members if name not in held]
    return new or [ReplicaProblem("", PLANNED, cause=Cause.NO_VOTER)]


def _replica_problem(
    health: ReplicaHealth,
    leader_name: str,
    leader: ReplicaStatus | None,
    unreachable: Mapping[str, str],
    disks: Mapping[str, str],
    unlinked: Mapping[str, LinkFault],
) -> ReplicaProblem | None:
    """Why a voter could not replace its leader now.

    What only one other member reports may be that member's fault, so the reason names both.
    """
    name = health.member
    fault = unlinked.get(name)
    if not name:
        return ReplicaProblem("", DISK_LOST)
    if health.absent:
        is_confirmed = fault is not None and not fault.is_one_link
        return _absence(health, unreachable, "" if is_confirmed else leader_name)
    if name in disks:
        return ReplicaProblem(name, f"cannot write: {disks[name]}")
    if fault is not None:
        why = f"has a broken link to {fault.others[0]}" if fault.is_one_link else NO_LINK
        return ReplicaProblem(name, why)
    if health.catch_up_state == REPLAYS_MISSED:
        return ReplicaProblem(name, REPLAYS_MISSED)
    return None if leader is None else _progress_problem(health, leader_name, leader, unreachable)


def _progress_problem(
    health: ReplicaHealth, leader_name: str, leader: ReplicaStatus, unreachable: Mapping[str, str]
) -> ReplicaProblem | None:
    """The part of `_replica_problem` that only a leader knows."""
    name, progress = health.member, health.progress
    if progress is None:  # the leader itself
        return ReplicaProblem(name, CONGESTED, cause=Cause.CONGESTED) if leader.unsent else None
    if leader.unsent and health.status is not None and not progress.needs_snapshot:
        return ReplicaProblem(name, BEHIND, health.lag) if health.lag else None
    if problem := _lag_problem(name, leader_name, progress, health.lag or 0):
        return problem
    if health.status is None:  # its leader hears it, but knows nothing of its disk and links
        return _absence(health, unreachable)
    agrees = _follows(health.status, leader)
    return None if progress.has_caught_up and agrees else ReplicaProblem(name, UNCONFIRMED)


def _lag_problem(
    name: str, leader: str, progress: FollowerProgress, lag: int
) -> ReplicaProblem | None:
    if progress.outdated_snapshots >= OUTDATED_SNAPSHOTS_MAX:
        return ReplicaProblem(name, OUTRUN)
    if progress.is_snapshot_failing:
        return ReplicaProblem(name, SNAPSHOT_FAILS)
    if progress.needs_snapshot:
        return ReplicaProblem(name, NEEDS_SNAPSHOT)
    if progress.is_stalled and not progress.may_await_entries:
        why = f"answers, but stores no new entries from {leader} ({STALL_CAUSES})"
        return ReplicaProblem(name, why, cause=Cause.STALLED)
    if progress.is_behind or progress.is_stalled:
        return ReplicaProblem(name, BEHIND, lag)
    return None


def _follows(status: ReplicaStatus, leader: ReplicaStatus) -> bool:
    """Indexes are not compared, because the two nodes have answered at different moments."""
    return (status.term, status.leader, status.voters) == (
        leader.term,
        leader.replica,
        leader.voters,
    )


def _absence(
    health: ReplicaHealth, unreachable: Mapping[str, str], reporter: str = ""
) -> ReplicaProblem:
    name = health.member
    if name in unreachable:
        return ReplicaProblem(name, f"cannot be reached ({unreachable[name]})")
    if health.status is None:
        return ReplicaProblem(name, "has no replica of it")
    if health.status.stopped:
        return ReplicaProblem(name, f"{NEW}, because {health.status.stopped}", is_stopped=True)
    why = f"{UNHEARD} {reporter}" if reporter else UNHEARD
    return ReplicaProblem(name, why, cause=Cause.UNHEARD, reporter=reporter)


# -- many partitions --------------------------------------------------------------------------


def by_problem(verdicts: Iterable[Verdict]) -> dict[str, list[int]]:
    """The unavailable partitions, by the reason."""
    found: dict[str, list[int]] = {}
    for verdict in verdicts:
        if verdict.problem and verdict.partition is not None:
            found.setdefault(verdict.problem, []).append(verdict.partition)
    return found


def late_followers(verdicts: Iterable[Verdict]) -> dict[str, dict[str, int]]:
    """The milliseconds of a ping to each congested follower, by follower and then by leader. A
    leader whose followers are all congested is left out: it is probably the cause."""
    found: dict[str, dict[str, int]] = {}
    for verdict in verdicts:
        if not any(each.status and each.status.is_congested for each in verdict.replicas):
            for each in verdict.replicas:
                if each.progress is not None and each.progress.is_congested:
                    found.setdefault(each.member, {})[verdict.leader] = each.progress.ping_ms
    return found


def by_endless_copy(
    verdicts: Iterable[Verdict], outdated_min: int = OUTDATED_SNAPSHOTS_MAX
) -> dict[str, list[int]]:
    """The partitions that change faster than their snapshots travel, by the receiving member.

    :param outdated_min: so many snapshots in a row must have been in vain.
    """
    found: dict[str, list[int]] = {}
    for verdict in verdicts:
        for each in verdict.replicas:
            outdated = each.progress.outdated_snapshots if each.progress else 0
            if outdated >= outdated_min and verdict.partition is not None:
                found.setdefault(each.member, []).append(verdict.partition)
    return found


def by_replica_problem(verdicts: Iterable[Verdict]) -> dict[ReplicaProblem, list[int]]:
    """The partitions with a missing or slow replica, by its problem. The number of missing entries
    is the highest of these partitions."""
    found: dict[tuple[str, str], tuple[int, list[int]]] = {}
    for verdict in verdicts:
        for problem in verdict.replica_problems:
            if verdict.partition is not None:
                entries, partitions = found.get((problem.member, problem.why), (0, []))
                partitions.append(verdict.partition)
                found[problem.member, problem.why] = max(entries, problem.entries), partitions
    return {
        ReplicaProblem(member, why, entries): partitions
        for (member, why), (entries, partitions) in found.items()
    }
