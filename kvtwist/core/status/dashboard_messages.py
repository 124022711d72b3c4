"""The messages that the page gets: a cluster as JSON, and only what has changed.

In: a `ClusterView`, which is everything that is known about the cluster at one moment. Out: a
message with the differences from the view before. There are a few views a second. Elections are
faster, so each event changes the picture at once. A live page and a recording get the same
messages. `docs/internals/events.md` lists their fields.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from math import inf
from typing import Any, Final, NamedTuple, TypeAlias

from kvtwist.core.cluster.groups import ONE
from kvtwist.core.cluster.topology import ACTIVE
from kvtwist.core.events import Event
from kvtwist.core.raft_terms import majority
from kvtwist.core.status.eviction import eviction_of
from kvtwist.core.status.health import NEW, Cause, ReplicaHealth, Verdict
from kvtwist.core.status.links import broken_links, unconnected
from kvtwist.core.status.rates import Rates
from kvtwist.core.status.status import ClusterStatus
from kvtwist.core.status.summary import UP, election, not_founded
from kvtwist.core.timeline import TimelineItem

Message: TypeAlias = dict[str, Any]
"""A JSON object. ``t`` is its time in seconds."""

STARTING_SECONDS = 10.0
"""So long after its start, a node that is declared dead or lacks a link has another problem."""
INDEX_SECONDS: Final = 0.95
"""Under load the indexes of all partitions change all the time. A partition in which nothing else
has changed is sent once in so many seconds. So are the details of the nodes."""

_LEVELS: Final = {"suspect": "warn", "dead": "bad"}
"""By kind. A log warns once, when a node falls silent. On the page, worse news must look worse."""


class NodeView(NamedTuple):
    """One member.

    :ivar state: `kvtwist.core.status.summary.UP`, or one of its ``STATES``.
    :ivar held: the number of partitions of which it has a copy.
    :ivar membership: "joining", "leaving" or "lost"; empty for an active member.
    :ivar suspicion: "suspect" or "dead", if the other members say so.
    """

    state: str
    held: int = 0
    membership: str = ""
    suspicion: str = ""


@dataclass(frozen=True, slots=True)
class ClusterView:
    """Everything that is known about a cluster at one moment.

    :ivar copies: the wanted number of replicas of each partition.
    :ivar verdicts: one for each partition, in their order.
    :ivar cuts: pairs of members that do not reach each other.
    :ivar summary: level, sentence, second sentence.
    :ivar rates: requests per second; see `docs/internals/events.md`.
    :ivar unreached: the members that the program under test does not reach; ``None`` if there is no
        such program.
    :ivar details: address, keys, disk, version and uptime, by member.
    :ivar eviction: the evictable keys, if there are any; see `docs/internals/events.md`.
    """

    members: tuple[str, ...] = ()
    copies: int = 0
    nodes: Mapping[str, NodeView] = field(default_factory=dict)
    verdicts: Sequence[Verdict] = ()
    cuts: Iterable[tuple[str, str]] = ()
    summary: tuple[str, str, str] | None = None
    rates: Mapping[str, float | None] | None = None
    unreached: Collection[str] | None = None
    details: Mapping[str, Message] = field(default_factory=dict)
    is_shared: bool = False
    eviction: Message | None = None


def view_of(
    status: ClusterStatus,
    known_states: Mapping[str, str],
    known_cuts: Collection[tuple[str, str]] | None = None,
    rates: Rates | None = None,
) -> ClusterView:
    """What the nodes have answered, as the page shows it.

    :param known_states: what is known about nodes that do not answer, by name.
    :param known_cuts: the pairs of members that do not reach each other, each in the order of the
        alphabet. ``None``: only the nodes know.
    :param rates: how many requests there are; ``None`` if that is not known.
    """
    partition_map = status.partition_map
    if partition_map is None:
        waiting = status.waiting()
        nodes = {**known_states} | dict.fromkeys(waiting, "starting")
        return ClusterView(
            nodes={name: NodeView(state) for name, state in nodes.items()},
            summary=not_founded(waiting),
            rates=_rates_row(rates) if rates else None,
        )
    settings = partition_map.settings
    memberships = {
        member.name: member.state for member in partition_map.members if member.state != ACTIVE
    }
    lost = [name for name, state in known_states.items() if state in ("down", "frozen")]
    verdicts = status.verdicts(range(settings.partitions), lost)
    connecting = _connecting(status, verdicts) if known_cuts is None else set()
    cuts = _cuts(status, connecting) if known_cuts is None else known_cuts
    verdicts = [
        _without_deaf_leader(_with_moves(each, status.described, bool(memberships)), cuts)
        for each in verdicts
    ]
    states = {
        name: known_states.get(name, state) if state == "silent" else state
        for name, state in status.states().items()
    }
    states |= {name: "starting" for name in connecting if states.get(name) == UP}
    alone = [name for name in states if states[name] == UP and _is_cut_off(name, states, cuts)]
    states |= dict.fromkeys(alone, "cut off")
    held = Counter(member.name for row in partition_map.replicas for member in row)
    liveness, answers = status.liveness(), status.by_name()
    suspicions = {
        name: each.state for name, each in liveness.items() if each.state in ("suspect", "dead")
    }
    restarted = [  # the others still speak of its last life
        name
        for name in suspicions.keys() & answers.keys()
        if states[name] == UP
        and answers[name]["uptime_ms"] / 1000 < min(liveness[name].seconds, STARTING_SECONDS)
    ]
    return ClusterView(
        members=tuple(member.name for member in partition_map.members),
        copies=settings.replicas,
        nodes={
            name: NodeView("starting", held[name], memberships.get(name, ""))
            if name in restarted
            else NodeView(state, held[name], memberships.get(name, ""), suspicions.get(name, ""))
            for name, state in states.items()
        },
        verdicts=verdicts,
        cuts=cuts,
        summary=status.summary(verdicts, states, rates.slowest_seconds if rates else 0.0),
        rates=_rates_row(rates) if rates else None,
        details=_details(status),
        is_shared=partition_map.is_shared,
        eviction=_eviction(status, verdicts),
    )


def _eviction(status: ClusterStatus, verdicts: Sequence[Verdict]) -> Message | None:
    """Only leaders count the size, so it is unknown while one is missing."""
    assert status.partition_map is not None
    eviction = eviction_of(status.partition_map, status.by_name())
    if not eviction.is_in_use:
        return None
    is_counted = eviction.bytes_max is not None and all(each.leader for each in verdicts)
    return {
        "bytes": _roughly(eviction.size_bytes) if is_counted else None,
        "bytes_max": eviction.bytes_max,
        "evicted": eviction.evicted_keys,
        "notes": eviction.notes,
    }


def _with_moves(
    verdict: Verdict, described: Collection[str], are_members_changing: bool
) -> Verdict:
    """The nodes answer at different moments. So during a move, a leader can list a replica that its
    node does not have yet, or has no more."""
    moving = {
        each.member
        for each in verdict.replicas
        if each.status is None and each.member in described
        if are_members_changing or each.member not in verdict.members
    }
    problems = [
        replace(each, why=NEW) if each.member in moving else each
        for each in verdict.replica_problems
    ]
    return replace(verdict, replica_problems=tuple(problems)) if problems else verdict


def _details(status: ClusterStatus) -> dict[str, Message]:
    """Rounded, so that an idle cluster makes few messages."""
    assert status.partition_map is not None
    answers, details = status.by_name(), dict[str, Message]()
    for member in status.partition_map.members:
        row: Message = {"address": str(member.address)}
        details[member.name] = row
        if (answer := answers.get(member.name)) is None:
            continue
        row |= {"version": answer["software"], "uptime_minutes": answer["uptime_ms"] // 60_000}
        if not status.partition_map.engine:  # a gateway holds no keys
            row["keys"] = answer["key_count"]
        if replicas := status.described.get(member.name):
            held = (each.data_bytes for each in replicas if each.partition is not None)
            row["data_bytes"] = _roughly(sum(held))
        if answer.get("free_bytes") is not None:
            row["free_bytes"] = _roughly(answer["free_bytes"])
    return details


def _roughly(number: int) -> int:
    """With three significant digits."""
    return round(number, 3 - len(str(number)))


def _without_deaf_leader(verdict: Verdict, cuts: Collection[tuple[str, str]]) -> Verdict:
    """A leader that reaches no majority can serve nothing, also before it notices that."""
    leader = verdict.leader
    reached = [
        each
        for each in verdict.replicas
        if each.is_voter and (min(leader, each.member), max(leader, each.member)) not in cuts
    ]
    if verdict.problem or len(reached) >= verdict.needed:
        return verdict
    problem = f"its leader {leader} does not reach a majority of the replicas"
    return replace(verdict, problem=problem, replica_problems=())


def _rates_row(rates: Rates) -> dict[str, float | None]:
    """Rounded, so that a small change makes no message."""
    return {
        "writes": round(rates.writes),
        "reads": round(rates.reads),
        "slowest_ms": round(1000 * rates.slowest_seconds, 1) or None,  # none: there were none
        "sync_ms": round(1000 * rates.sync_seconds, 1) or None,
    }


def _connecting(status: ClusterStatus, verdicts: Sequence[Verdict]) -> set[str]:
    """The members that have just started, and still lack a link with an older one or a leader."""
    partition_map, answers = status.partition_map, status.by_name()
    assert partition_map is not None
    uptimes = {name: each["uptime_ms"] / 1000 for name, each in answers.items()}
    links = broken_links(partition_map.members, answers, partition_map.settings.durable)
    younger = {min(link, key=uptimes.__getitem__) for link in links if {*link} <= uptimes.keys()}
    problems = (each for verdict in verdicts for each in verdict.replica_problems)
    unheard = {each.member for each in problems if each.cause is Cause.UNHEARD}
    return {name for name in younger | unheard if uptimes.get(name, inf) < STARTING_SECONDS}


def _cuts(status: ClusterStatus, connecting: Collection[str]) -> set[tuple[str, str]]:
    """The pairs of members that answer, and do not reach each other, except those *connecting*."""
    assert status.partition_map is not None
    answers = status.by_name()
    settled = answers.keys() - connecting
    links = unconnected(status.partition_map.members, answers)
    return {(min(link), max(link)) for link in links if settled.issuperset(link)}


def _is_cut_off(name: str, states: Mapping[str, str], cuts: Collection[tuple[str, str]]) -> bool:
    """Whether a member that answers reaches none of the others that answer."""
    others = [other for other, state in states.items() if other != name and state == UP]
    return len(others) > 1 and all((min(name, each), max(name, each)) in cuts for each in others)


class Changes:
    """Compares each `ClusterView` with the one before.

    A new viewer has seen nothing, so it needs an object of its own, or `everything`.
    """

    def __init__(self) -> None:
        self._parts: Message = {}
        self._members: Mapping[str, NodeView] = {}
        self._nodes: dict[str, list[Any]] = {}
        self._partitions: dict[str, list[Any]] = {}
        self._sent_at: dict[str, float] = {}
        self._details_at = float("-inf")
        self._is_shared = False  # an event can tell it before a view does
        self._silent: dict[str, set[str]] = {}  # by member: the nodes that get no messages from it

    def message(self, at_seconds: float, view: ClusterView) -> Message | None:
        """The differences from the last view; ``None`` if there are none."""
        if view.eviction is None and (cache := self._parts.get("eviction")):
            view = replace(view, eviction=cache | {"bytes": None})  # a new leader has yet to count
        changed = _differences(self._parts, _parts(view))
        if view.members:  # a look that has failed tells no layout
            self._is_shared = view.is_shared
        if "shared" in changed:  # the terms of another layout do not compare
            self._partitions.clear()
        if partitions := self._changed_partitions(at_seconds, view.verdicts):
            changed["partitions"] = partitions
        if view.details and at_seconds - self._details_at >= INDEX_SECONDS:
            self._details_at = at_seconds
            changed |= _differences(self._parts, {"details": dict(view.details)})
        self._members = view.nodes
        changed |= self._changed_nodes()
        return {"t": _rounded(at_seconds), **changed} if changed else None

    def everything(self, at_seconds: float) -> Message:
        """All facts that were sent so far, in one message."""
        return {
            "t": _rounded(at_seconds),
            **self._parts,
            "nodes": dict(self._nodes),
            "partitions": dict(self._partitions),
        }

    def message_of(self, event: Event) -> Message | None:
        """What *event* changes at once: a new leader, or partitions whose leader is silent."""
        fields = event.fields
        match event.kind:
            case "role" if fields["role"] == "leader":
                return self._new_leader(event)
            case "layout":
                self._is_shared = fields["groups"] == ONE
            case "silent":
                observers = self._silent.setdefault(fields["member"], set())
                observers.add(event.node)
                if len(observers) >= majority(len(self._nodes)):
                    return self._without_leader(event.at_seconds, fields["member"])
            case "alive":
                self._silent.get(fields["member"], set()).discard(event.node)
        return None

    def _new_leader(self, event: Event) -> Message | None:
        """A shared log has one election, although each partition gets its event."""
        name, term = f"{event.fields['partition']}", event.fields["term"]
        before = self._partitions.get(name)
        if before is None or before[1] > term or (self._is_shared and name != "0"):
            return None
        won = self._partitions if self._is_shared else {name: before}
        changed = {each: [event.node, term, row[2], "", row[4]] for each, row in won.items()}
        self._partitions |= changed
        vote = [event.fields["partition"], term, event.node, [*event.fields["votes"]]]
        return {
            "t": _rounded(event.at_seconds),
            "partitions": changed,
            "votes": [vote],
            **self._changed_nodes(),
            **self._election(),
        }

    def _without_leader(self, at_seconds: float, member: str) -> Message | None:
        changed: Message = {}
        for name, (leader, term, commit, _, copies) in self._partitions.items():
            if leader == member:
                left = [[who, last, "away" if who == member else how] for who, last, how in copies]
                problem = f"its leader {member} is silent"
                self._partitions[name] = changed[name] = ["", term, commit, problem, left]
        if not changed:
            return None
        return {
            "t": _rounded(at_seconds),
            "partitions": changed,
            **self._changed_nodes(),
            **self._election(),
        }

    def _changed_nodes(self) -> Message:
        """The view may be older than an event. So the partitions say how many a node leads."""
        led = Counter(leader for leader, *_ in self._partitions.values())
        rows = {
            name: [node.state, led[name], node.held, node.membership, node.suspicion]
            for name, node in self._members.items()
        }
        for row in rows.values():
            while row[-1] == "":  # most members have neither, and a recording has many rows
                row.pop()
        changed = _differences(self._nodes, rows)
        return {"nodes": changed} if changed else {}

    def _election(self) -> Message:
        """The summary of this moment. The next view has a better one, but an election can be over
        by then."""
        waiting = sum(not leader for leader, *_ in self._partitions.values())
        summary = [*election(waiting, len(self._partitions))]
        return _differences(self._parts, {"summary": summary}) if waiting else {}

    def _changed_partitions(self, now: float, verdicts: Sequence[Verdict]) -> Message:
        changed: Message = {}
        for verdict in verdicts:
            name, row = f"{verdict.partition}", partition_row(verdict)
            before = self._partitions.get(name)
            if before is not None and not any(each.status for each in verdict.replicas):
                row[1:3] = before[1:3]  # no replica tells the term and the commit index
            if row == before or (before is not None and row[1] < before[1]):
                continue  # the view may be older than an event
            is_due = now - self._sent_at.get(name, float("-inf")) >= INDEX_SECONDS
            if is_due or before is None or _without_indexes(row) != _without_indexes(before):
                self._partitions[name] = changed[name] = row
                self._sent_at[name] = now
        return changed


def timeline_message(at_seconds: float, items: Iterable[TimelineItem]) -> Message:
    """New or changed items of the timeline. An item without text is removed."""
    rows = []
    for item in items:
        row: Message = {"id": item.id, "at": _rounded(item.at_seconds), "kind": item.kind}
        row |= {"level": _LEVELS.get(item.kind, item.level), "text": item.text}
        if item.took_seconds:
            row["took"] = item.took_seconds
        if item.details:
            row["more"] = [*item.details]
        if item.why:
            row["why"] = item.why
        rows.append(row)
    return {"t": _rounded(at_seconds), "story": rows}


def partition_row(verdict: Verdict) -> list[Any]:
    """Leader, term, commit index, problem, and for each copy its member, last entry and state."""
    copies = [
        [each.member, each.status.last if each.status else 0, _state_of_copy(each)]
        for each in verdict.replicas
    ]
    leader = "" if verdict.problem else verdict.leader
    return [leader, verdict.term, verdict.commit, verdict.problem, copies]


def _state_of_copy(replica: ReplicaHealth) -> str:
    if not replica.is_voter:
        return "new"
    if replica.absent:
        return "away"
    return "behind" if replica.progress is not None and replica.progress.is_behind else ""


def _without_indexes(row: Sequence[Any]) -> list[Any]:
    leader, term, _, problem, copies = row
    return [leader, term, problem, [(member, state) for member, _, state in copies]]


def _parts(view: ClusterView) -> Message:
    """The facts that are sent as a whole."""
    parts: Message = {"cuts": sorted([*sorted(pair)] for pair in view.cuts)}
    if view.members:
        parts |= {
            "members": [*view.members],
            "copies": view.copies,
            "count": len(view.verdicts),
            "shared": view.is_shared,
            "eviction": view.eviction,
        }
    if view.summary is not None:
        parts["summary"] = [*view.summary]
    if view.rates is not None:
        parts["rates"] = dict(view.rates)
    if view.unreached is not None:
        parts["unreached"] = sorted(view.unreached)
    return parts


def _differences(before: Message, now: Message) -> Message:
    """Return what is new in *now*, and remember it in *before*."""
    changed = {name: value for name, value in now.items() if (name, value) not in before.items()}
    before.update(changed)
    return changed


def _rounded(seconds: float) -> float:
    return round(seconds, 3)
