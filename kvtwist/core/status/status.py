"""The status of a cluster, from the answers of its nodes.

`kvtwist.wire.survey` asks the nodes. ``kvcli status``, ``/status.json`` and the page show the
result.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from kvtwist.core.address import Address
from kvtwist.core.certificate_expiry import expiry_notes
from kvtwist.core.cluster.cluster_ids import Vote
from kvtwist.core.cluster.cluster_version import FIRST_VERSION, Support, blockers
from kvtwist.core.cluster.groups import meta_voters
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.cluster.target import Target, address_of
from kvtwist.core.cluster.topology import ACTIVE, Member
from kvtwist.core.events import CPU, DISK
from kvtwist.core.status.clocks import Skew, with_skews
from kvtwist.core.status.conflicts import (
    duplicate_members,
    duplicates,
    other_clusters,
    quarantines,
    refused_clones,
)
from kvtwist.core.status.eviction import eviction_of
from kvtwist.core.status.health import (
    Cause,
    ReplicaHealth,
    Verdict,
    by_problem,
    by_replica_problem,
    judge,
    judge_in_memory,
    late_followers,
    unless_leaderless,
    unless_out_of_reach,
)
from kvtwist.core.status.in_doubt import Doubt, doubts, with_doubts
from kvtwist.core.status.layouts import layout_notes, unless_stuck, with_layout
from kvtwist.core.status.links import Link, LinkFault, broken_links, link_faults, unconnected
from kvtwist.core.status.low_disks import (
    blame_low_disks,
    low_disk_notes,
    low_disks,
    refuses_growth,
    with_low_disks,
)
from kvtwist.core.status.member_notes import distance_notes, flapping_notes, notes
from kvtwist.core.status.overload import with_overload
from kvtwist.core.status.replica_status import ReplicaStatus
from kvtwist.core.status.rollbacks import divergence, rollback_notes
from kvtwist.core.status.slow_members import (
    late_follower_notes,
    slow_link_notes,
    slow_links,
    slow_member_notes,
    slow_members,
    starved_member_notes,
    starved_members,
    with_slow_links,
    with_slow_members,
    with_starved_members,
)
from kvtwist.core.status.snapshots import cannot_catch_up, copy_notes
from kvtwist.core.status.summary import (
    OUT_OF_REACH,
    UP,
    Summary,
    not_founded,
    summarize,
    summarize_gateway,
)
from kvtwist.core.status.unchecked import Unchecked, unchecked_disks, with_unchecked
from kvtwist.core.words import duration

IS_OPEN: Final = "open"
IS_FULL: Final = "the disk is full"
_STATES: Final = ("unknown", "alive", "silent", "suspect", "dead")
"""How a member is, from unknown to the worst."""
_OLD_COPY: Final = "its data directory is an old copy"
_OF_ANOTHER: Final = "it belongs to another cluster, or to none yet"

Answer: TypeAlias = dict[str, Any]
"""The answer of a node to `kvtwist.wire.commands.Status`."""


class MemberLiveness(NamedTuple):
    """How a member is, according to the others.

    :ivar state: "alive", "silent", "suspect", "dead", or "unknown" if no other member reports it.
    :ivar seconds: for how long it has been so.
    :ivar accusers: the members that call it silent, suspect or dead.
    """

    state: str = "unknown"
    seconds: float = 0.0
    accusers: Sequence[str] = ()

    def __str__(self) -> str:
        """For example ``dead for 12 s (node-1, node-2)``."""
        if self.state == "unknown":
            return "-"
        according_to = f" ({', '.join(self.accusers)})" if self.accusers else ""
        return f"{self.state} for {duration(self.seconds)}{according_to}"

    def as_object(self) -> dict[str, Any]:
        """The fields of a member's JSON object."""
        return {
            "liveness": self.state,
            "liveness_seconds": self.seconds,
            "according_to": [*self.accusers],
        }


class ClusterStatus:
    """What the nodes have answered, and what follows from it.

    :ivar partition_map: the topology; ``None`` if no node that answered belongs to a cluster.
    :ivar answers: the status of each node that was asked, or the reason why there is none. The
        first nodes are asked by address, and the rest as members of their map.
    :ivar described: the replicas of each member that described them, by its name.
    :ivar undescribed: why other members did not describe their replicas.
    :ivar out_of_reach: the silent members that other members hear. Only the asker is cut off.
    :ivar skews: the members whose wall clocks differ from the others.
    :ivar unread_clocks: why members that answer did not tell their time.
    :ivar foreign: the nodes without an answer whose handshake shows another cluster.
    """

    def __init__(self) -> None:
        self.partition_map: PartitionMap | None = None
        self.answers: dict[Target, Answer | str] = {}
        self.described: dict[str, list[ReplicaStatus]] = {}
        self.undescribed: dict[str, str] = {}
        self.out_of_reach: set[str] = set()
        self.skews: list[Skew] = []
        self.unread_clocks: dict[str, str] = {}
        self.foreign: dict[Address, Vote] = {}

    def answered(self) -> dict[Target, Answer]:
        return {at: each for at, each in self.answers.items() if isinstance(each, dict)}

    def _of_cluster(self) -> dict[Target, Answer]:
        """If a member runs twice, only the process at its address in the map counts."""
        known, answers = self.partition_map, self.answered()
        cluster_id = known.cluster_id if known else ""
        twice = duplicates(answers.values())
        places = {(each.name, str(each.address)) for each in known.members} if known else set()
        return {
            address: answer
            for address, answer in answers.items()
            if answer["cluster_id"] == cluster_id
            and (answer["name"] not in twice or (answer["name"], answer["address"]) in places)
        }

    def votes(self) -> list[Vote]:
        """Return the cluster of each node that has answered, and belongs to one."""
        return [
            Vote(address_of(target), each["identity"], each["cluster_id"])
            for target, each in self.answered().items()
            if each["cluster_id"]
        ]

    def conflicts(self) -> list[Summary]:
        """Return the signs of another cluster, or of a copy of this one."""
        return [
            *other_clusters([*self.votes(), *self.foreign.values()]),
            *refused_clones(self.by_name().values()),
            *quarantines(self.by_name().values()),
            *duplicate_members(self.answered().values()),
        ]

    def alarm(self) -> Summary | None:
        """Return what makes status fail even if all partitions work."""
        return self.divergence() or next(iter(self.conflicts()), None)

    def by_name(self) -> dict[str, Answer]:
        """Return the answers of the members, by name. A node counts as the member whose name it
        gives, at any address."""
        return {answer["name"]: answer for answer in self._of_cluster().values()}

    def _old_copies(self) -> dict[str, Answer]:
        """Return the answers of the nodes that were rolled back. They belong to no cluster now."""
        return {each["name"]: each for each in self.answered().values() if each.get("rolled_back")}

    def divergence(self) -> Summary | None:
        """Return the state of the cluster if members have diverged. Nothing is more important."""
        return divergence(self.by_name().values())

    def doubts(self) -> list[Doubt]:
        """Return the transactions in doubt, by the partition that they wait for."""
        return doubts(self.by_name().values())

    def unchecked(self) -> list[Unchecked]:
        """Return the checks that could not be made, although their members answer."""
        clocks = (Unchecked(name, "clock", why) for name, why in self.unread_clocks.items())
        return [*unchecked_disks(self.by_name()), *sorted(clocks)]

    def overloaded(self) -> dict[str, str]:
        """Return the nodes that have just refused requests, each with what it lacks."""
        return {
            each["name"]: DISK if each.get("is_disk_overloaded") else CPU
            for each in self._of_cluster().values()
            if each.get("is_overloaded")
        }

    def lacks_free_space(self, verdicts: Sequence[Verdict]) -> bool:
        """Whether any of these partitions refuses new values, to keep the reserves of disks."""
        low = low_disks(self.by_name())
        return any(refuses_growth(each, low) for each in verdicts)

    def waiting(self) -> dict[str, list[str]]:
        """Return for each node that answers which other founders it waits for."""
        return {
            answer["name"]: answer["waiting_for"]
            for answer in self.answers.values()
            if isinstance(answer, dict)
        }

    def silent(self) -> dict[str, str]:
        """Return the members that did not answer everything, with the reasons."""
        assert self.partition_map is not None
        answers, old_copies = self.by_name(), self._old_copies()
        silent = dict(self.undescribed)
        for member in self.partition_map.members:
            if member.name not in answers:
                answer = self.answers.get(member) or self.answers.get(member.address, "not asked")
                if isinstance(answer, dict):
                    has_moved = answer["name"] in answers
                    answer = f"{answer['name']} is there now" if has_moved else _OF_ANOTHER
                if member.name in old_copies:
                    answer = _OLD_COPY
                silent[member.name] = answer
        return silent

    def disks(self) -> dict[str, str]:
        """Return the members that cannot write to their disks, with the reasons."""
        return {
            name: answer["trouble"] or answer["condition"]
            for name, answer in self.by_name().items()
            if answer["condition"] not in (None, IS_OPEN)
        }

    def states(self) -> dict[str, str]:
        """Return the state of each member, for `kvtwist.core.status.summary`."""
        assert self.partition_map is not None
        states = {member.name: UP for member in self.partition_map.members}
        for name, answer in self.by_name().items():
            if answer["condition"] not in (None, IS_OPEN):
                states[name] = "full" if answer["condition"] == IS_FULL else "failed"
        silent = self.silent().items()
        states |= {name: "old" if why == _OLD_COPY else "silent" for name, why in silent}
        return states | dict.fromkeys(sorted(self.out_of_reach), OUT_OF_REACH)

    def heard_by_others(self) -> set[str]:
        """Return the members that did not answer the asker, but that an answering member reaches
        and hears."""
        assert self.partition_map is not None
        answers = self.by_name()
        lost = unconnected(self.partition_map.members, answers)
        return {
            member.name
            for member in self.partition_map.members
            for name, each in answers.items()
            if member.name not in {*answers, *self._old_copies(), *each["silent"]}
            and each["epoch"] == self.partition_map.epoch
            and (name, member.name) not in lost
            and not self.partition_map.engine
        }

    def _current_answers(self) -> dict[str, Answer]:
        """Return the answers that count for news about other members. A node with a full disk can
        have an old map for long. Its news can be about an earlier node with the same name."""
        answers, full = self.by_name(), self.disks()
        epoch = max((each["epoch"] for each in answers.values()), default=0)
        return {
            name: each
            for name, each in answers.items()
            if name not in full or each["epoch"] == epoch
        }

    def _links(self) -> tuple[set[Link], list[LinkFault]]:
        """Return the broken links, and their likely causes."""
        assert self.partition_map is not None
        members = self.partition_map.members
        known = {member.name for member in members}
        answers = {name: each for name, each in self._current_answers().items() if name in known}
        broken = broken_links(members, answers, self.partition_map.settings.durable)
        return broken, link_faults(members, answers, broken)

    def _unexplained_faults(self, verdicts: Sequence[Verdict]) -> list[LinkFault]:
        """A slow link also loses connections, and advice about firewalls would mislead."""
        problems = (each for verdict in verdicts for each in verdict.replica_problems)
        slow = {each.member for each in problems if each.cause is Cause.CONGESTED}
        slow.update(slow_links(self.by_name().values()), late_followers(verdicts))
        faults = self._links()[1]
        return [each for each in faults if not (each.member in slow or slow >= {*each.others})]

    def verdicts(
        self, partitions: Iterable[int], lost_members: Collection[str] = ()
    ) -> list[Verdict]:
        """Judge some partitions.

        :param lost_members: they certainly do nothing, even if others are still connected to them.
        """
        partition_map, silent, disks = self.partition_map, self.silent(), self.disks()
        connected, reports = self._connected() - {*lost_members}, self._by_partition()
        assert partition_map is not None
        settings = partition_map.settings
        wanted = partition_map.replicas_in_force
        verdicts, links = [], self._links()
        for partition in partitions:
            members = tuple(member.name for member in partition_map.replicas[partition])
            verdicts.append(
                judge(
                    partition,
                    members,
                    reports.get(partition, {}),
                    silent,
                    disks,
                    connected,
                    wanted,
                    *links,
                )
                if settings.durable
                else judge_in_memory(partition, members, silent)
            )
        low = low_disks(self.by_name())
        epoch = max((each["epoch"] for each in self.by_name().values()), default=0)
        verdicts = [
            unless_stuck(blame_low_disks(each, low), partition_map, epoch) for each in verdicts
        ]
        answers = self.by_name()
        unheard_by = {name: each for name, each in self.silent_for().items() if name in answers}
        verdicts = [unless_leaderless(each, unheard_by) for each in verdicts]
        return [unless_out_of_reach(each, self.out_of_reach) for each in verdicts]

    def verdict_of_meta(self) -> Verdict | None:
        """Return the state of the meta group, if any node has a replica of it."""
        reports = self._by_partition().get(None, {})
        if self.partition_map is None or not reports:
            return None
        held = {other.member for each in reports.values() for other in each.others} | {*reports}
        members = tuple(each.name for each in self.partition_map.members if each.name in held)
        wanted = meta_voters(sum(each.state == ACTIVE for each in self.partition_map.members))
        silent, disks = self.silent(), self.disks()
        verdict = judge(
            None, members, reports, silent, disks, self._connected(), wanted, *self._links()
        )
        return unless_out_of_reach(verdict, self.out_of_reach)

    def _connected(self) -> set[str]:
        """Return the silent members to which all members that answered have a connection. Such a
        node may have no free connection for this client."""
        assert self.partition_map is not None
        answers = self.by_name()
        lost = {name for _, name in unconnected(self.partition_map.members, answers)}
        return {each.name for each in self.partition_map.members} - {*answers, *lost}

    def _by_partition(self) -> dict[int | None, dict[str, ReplicaStatus]]:
        """Return for each partition what each member reports about its replica."""
        reports: dict[int | None, dict[str, ReplicaStatus]] = {}
        for name, rows in self.described.items():
            for row in rows:
                reports.setdefault(row.partition, {})[name] = row
        return reports

    def summary(
        self,
        verdicts: Sequence[Verdict],
        states: Mapping[str, str] | None = None,
        slowest_seconds: float = 0.0,
    ) -> Summary:
        """The state of a cluster that has been founded.

        :param verdicts: of all partitions.
        :param states: of the members, if more is known than the nodes have answered.
        :param slowest_seconds: as for `kvtwist.core.status.summary.summarize`.
        """
        assert self.partition_map is not None
        settings, engine = self.partition_map.settings, self.partition_map.engine
        if alarm := self.alarm():
            return alarm
        if engine and not self.silent():
            problem = next(iter(self.disks().values()), "")
            warning = next((each["trouble"] or "" for each in self.by_name().values()), "")
            summary = summarize_gateway(engine, problem, slowest_seconds, warning)
            return with_overload(summary, self.overloaded())
        states = states or self.states()
        faults = self._unexplained_faults(verdicts)
        summary = summarize(
            verdicts, states, settings.replicas, settings.durable, slowest_seconds, faults
        )
        summary = with_slow_members(summary, slow_members(self.by_name().values()))
        summary = with_low_disks(summary, verdicts, low_disks(self.by_name()))
        summary = with_doubts(summary, self.doubts())
        summary = with_layout(summary, self.partition_map, verdicts, self.by_name())
        summary = with_unchecked(with_skews(summary, self.skews), self.unchecked())
        summary = with_starved_members(summary, starved_members(self.by_name().values()))
        summary = with_slow_links(summary, slow_links(self.by_name().values()))
        return with_overload(summary, self.overloaded())

    def notes(self, verdicts: Sequence[Verdict]) -> list[str]:
        """What people should know about members that come, go or stay away, about their links, and
        about the security of each node.

        :param verdicts: of all partitions.
        """
        assert self.partition_map is not None
        about_security = [answer.get("security") or "" for answer in self.by_name().values()]
        about_security += expiry_notes(self.by_name().values())
        old_copies, has_diverged = self._old_copies(), self.divergence() is not None
        about_rollbacks = [*rollback_notes(old_copies.values(), has_diverged)]
        alarm = self.alarm()
        about_rollbacks += [each.text for each in self.conflicts() if each != alarm]
        if has_diverged:  # all other advice would destroy data, or be in vain
            return [*filter(None, about_security), *about_rollbacks]
        is_quarantined = any(
            quarantines(self.by_name().values())
        )  # such a node closes its links itself
        faults = [] if is_quarantined else self._unexplained_faults(verdicts)
        groups = [*verdicts, *filter(None, [self.verdict_of_meta()])]
        starved = starved_members(self.by_name().values())
        links = slow_links(self.by_name().values())
        stopped = self.silent().keys() - {*self.out_of_reach, *starved, *links, *self.by_name()}
        return [
            *filter(None, about_security),
            *about_rollbacks,
            *(f"{each.fact}: {each.advice}" for each in faults),
            *map(str, self.doubts()),
            *map(str, self.skews),
            *map(str, self.unchecked()),
            *slow_member_notes(self.by_name().values()),
            *starved_member_notes(starved),
            *slow_link_notes(links),
            *late_follower_notes(late_followers(verdicts), {*links, *starved}),
            *low_disk_notes(low_disks(self.by_name())),
            *notes(self.partition_map, stopped, groups, old_copies),
            *copy_notes(verdicts),
            *layout_notes(self.partition_map, verdicts, self.by_name(), sum(self.sizes().values())),
            *distance_notes(self.by_name()),
            *flapping_notes(self.by_name()),
        ]

    def cluster_version(self) -> int:
        answers = self.by_name().values()
        return max((each.get("cluster_version") or FIRST_VERSION for each in answers), default=1)

    def version_blockers(self) -> str:
        """Return why the cluster version is below that of the latest release among the members;
        empty if it is not, or if it is about to rise."""
        assert self.partition_map is not None
        supports: dict[str, Support | None] = {
            each.name: None for each in self.partition_map.members
        }
        for name, answer in self.by_name().items():
            version = answer.get("cluster_version_supported") or FIRST_VERSION
            supports[name] = Support(version, answer.get("cluster_version_max") or 0)
        highest = max((each.version for each in supports.values() if each), default=FIRST_VERSION)
        has_map = self.partition_map.settings.durable and not self.partition_map.engine
        return blockers(highest, supports) if has_map and highest > self.cluster_version() else ""

    def silent_for(self) -> dict[str, list[str]]:
        """Return for each member the other members that hear nothing from it."""
        answers = self.by_name()
        assert self.partition_map is not None
        return {
            member.name: [name for name, each in answers.items() if member.name in each["silent"]]
            for member in self.partition_map.members
        }

    def liveness(self) -> dict[str, MemberLiveness]:
        """Return for each member how it is, according to the others.

        The nodes may differ for a moment. Then the worst news counts.
        """
        silent_for = self.silent_for()
        found = dict.fromkeys(silent_for, MemberLiveness())
        for answer in self._current_answers().values():
            for each in answer["seen"]:
                name, state, seconds = each["name"], each["state"], each["for_ms"] / 1000
                accusers = silent_for.get(name, []) if state == "silent" else each["accusers"]
                known = found.get(name, MemberLiveness())
                if (_STATES.index(state), seconds) > (_STATES.index(known.state), known.seconds):
                    found[name] = MemberLiveness(state, seconds, sorted(accusers))
        return found

    def sizes(self) -> dict[int, int]:
        """Return the bytes of each partition, as far as its replicas are known."""
        return {
            partition: max(each.data_bytes for each in reports.values())
            for partition, reports in self._by_partition().items()
            if partition is not None
        }

    def key_count(self, verdicts: Sequence[Verdict]) -> int:
        """Count the keys of the cluster, as far as its nodes answer."""
        assert self.partition_map is not None
        if self.partition_map.settings.durable:
            return sum(verdict.key_count for verdict in verdicts)
        return sum(answer["key_count"] for answer in self.by_name().values())


# -- as JSON ------------------------------------------------------------------------------------


def status_object(status: ClusterStatus, with_partitions: bool = False) -> dict[str, Any]:
    """Return the status of a cluster as a JSON object."""
    partition_map = status.partition_map
    if partition_map is None:
        summary = not_founded(status.waiting(), bool(status.foreign))
        return {"founded": False, "summary": summary._asdict(), "nodes": _nodes(status)}
    verdicts = status.verdicts(range(partition_map.settings.partitions))
    lags, eviction = lag_by_member(verdicts), eviction_of(partition_map, status.by_name())
    return {
        "founded": True,
        "summary": status.summary(verdicts)._asdict(),
        "cluster_id": partition_map.cluster_id,
        "epoch": partition_map.epoch,
        "cluster_version": status.cluster_version(),
        "cluster_version_blocked_by": status.version_blockers() or None,
        "partitions": partition_map.settings.partitions,
        "groups": partition_map.groups,
        "is_shared": partition_map.is_shared,
        "key_count": status.key_count(verdicts),
        "available": sum(each.is_available for each in verdicts),
        "complete": _complete_count(partition_map, verdicts),
        "led_by_owner": sum(each.is_led_by_owner for each in verdicts),
        "unavailable": [
            {"why": why, "partitions": partitions}
            for why, partitions in by_problem(verdicts).items()
        ],
        "short": [
            {
                "member": short.member or None,
                "why": short.why,
                "entries": short.entries,
                "partitions": partitions,
            }
            for short, partitions in by_replica_problem(verdicts).items()
        ],
        "out_of_reach": sorted(status.out_of_reach),
        "diverged": status.divergence() is not None,
        "conflicts": [each.text for each in status.conflicts()],
        "in_doubt": [each._asdict() for each in status.doubts()],
        "cannot_catch_up": cannot_catch_up(verdicts),
        **({"eviction": eviction._asdict()} if eviction.is_in_use is not False else {}),
        "nodes": [{**node, "lag": lags.get(node["name"])} for node in _nodes(status)],
        "notes": status.notes(verdicts),
        "meta": None if (meta := status.verdict_of_meta()) is None else partition_object(meta),
        **({"partition_list": [*map(partition_object, verdicts)]} if with_partitions else {}),
    }


def _nodes(status: ClusterStatus) -> list[dict[str, Any]]:
    members = status.partition_map.members if status.partition_map else ()
    states = {member.name: member.state for member in members}
    liveness = status.liveness() if status.partition_map else {}
    return [
        {
            **node,
            "state": states.get(node["name"]),
            **liveness.get(node["name"], MemberLiveness()).as_object(),
        }
        for node in _answers_and_errors(status, members)
    ]


def _answers_and_errors(status: ClusterStatus, members: Sequence[Member]) -> Iterator[Answer]:
    """Yield each answer, each member without one, and each other address that has failed."""
    heard = status.by_name()
    listed = {(each["name"], address_of(at)) for at, each in status.answered().items()}
    missing = [m for m in members if m.name not in heard and (m.name, m.address) not in listed]
    silent, places = status.silent() if members else {}, {each.address for each in members}
    for target, answer in status.answers.items():
        address = address_of(target)
        failed = {"name": None, "address": str(address), "answers": False}
        if isinstance(answer, dict):
            yield {"address": str(address), "answers": True, **answer}
        elif address not in places:
            yield failed | {"error": answer}
        for member in [each for each in missing if each.address == address]:
            missing.remove(member)
            yield failed | {"name": member.name, "error": silent[member.name]}


def partition_object(verdict: Verdict) -> dict[str, Any]:
    """Return a partition as a JSON object."""
    return {
        "partition": verdict.partition,
        "group": verdict.group or None,
        "available": verdict.is_available,
        "why": verdict.problem or None,
        "owner": verdict.owner,
        "leader": verdict.leader or None,
        "term": verdict.term,
        "commit": verdict.commit,
        "voters": verdict.voters,
        "needed": verdict.needed,
        "present": verdict.present,
        "key_count": verdict.key_count,
        "replicas": [*verdict.members],
        "replica_states": [
            {
                "member": seen.member,
                "replica": seen.replica or None,
                "voter": seen.is_voter,
                "role": seen.status.role.value if seen.status else None,
                "term": seen.status.term if seen.status else None,
                "commit": seen.status.commit if seen.status else None,
                "applied": seen.status.applied if seen.status else None,
                "last": seen.status.last if seen.status else None,
                "compacted": seen.status.compacted if seen.status else None,
                "quiescent": seen.status.is_quiescent if seen.status else None,
                "key_count": seen.status.key_count if seen.status else None,
                "bytes": seen.status.data_bytes if seen.status else None,
                "match": _match(seen),
                "lag": seen.lag,
                "sending": seen.progress.sending.value if seen.progress else None,
                "sent_bytes": seen.progress.sent_bytes if seen.progress else None,
                "snapshot_bytes": seen.progress.snapshot_bytes if seen.progress else None,
                "absent": seen.absent or None,
            }
            for seen in verdict.replicas
        ],
    }


def _match(seen: ReplicaHealth) -> int | None:
    known = seen.progress
    return known.match if known is not None and known.has_reported else None


# -- stats ------------------------------------------------------------------------------------


def _complete_count(partition_map: PartitionMap, verdicts: Sequence[Verdict]) -> int:
    """Count the partitions that have all replicas that ``--replicas`` asks for."""
    if _is_too_small(partition_map):
        return 0
    return sum(each.is_available and not each.replica_problems for each in verdicts)


def _is_too_small(partition_map: PartitionMap) -> bool:
    """Whether there are too few members for the wanted number of replicas. A cluster in memory has
    one copy of each partition, so it never is."""
    settings = partition_map.settings
    return settings.durable and partition_map.replicas_in_force < settings.replicas


def lag_by_member(verdicts: Iterable[Verdict]) -> dict[str, int]:
    """Return how many log entries each member lacks, in the partition where it lacks the most. Only
    leaders know this."""
    lags: dict[str, int] = {}
    for verdict in verdicts:
        for seen in verdict.replicas:
            if seen.lag is not None:
                lags[seen.member] = max(seen.lag, lags.get(seen.member, 0))
    return lags
