"""Tells the other nodes which map this node has, and fetches later maps from them.

Each node sends `Gossip` to every node that it is connected to: once a second, and at once after a
new connection, a new map or a new report. So a change reaches all nodes, also those without a
replica of the meta group. Any node may hand on a committed map, so no majority is needed.

`Gossip` also carries the messages with which the members find out who is alive
(`kvtwist.node.membership.liveness`). These are sent at once.

`Gossip` also shows where a member is. A member that has moved calls the others, and they then call
it at its new address.

A cluster in memory needs none of this: its members and their addresses are fixed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import astuple
from typing import Any, Final, NamedTuple, get_args

from twisted.logger import Logger
from twisted.protocols import amp
from twisted.python.failure import Failure

from kvtwist.core.address import Address
from kvtwist.core.cluster.groups import SHARED, Group
from kvtwist.core.cluster.meta import decode, encode
from kvtwist.core.cluster.topology import Topology
from kvtwist.core.controller.seen import Sealed
from kvtwist.core.controller.slow_links import LinkReport, LinkState
from kvtwist.core.controller.starvation import CORE, CpuReport
from kvtwist.core.swim import Message
from kvtwist.errors import ConfigurationError, KvtwistError, Unavailable
from kvtwist.node.membership.cluster import Cluster
from kvtwist.node.membership.peers import Peers, leads_to
from kvtwist.node.replication.leadership.disk_speeds import DiskSpeed
from kvtwist.node.replication.log.compaction import Match
from kvtwist.wire.codecs.swim_codec import MESSAGES_MAX, read_swim, write_swim
from kvtwist.wire.commands import Gossip, ReadTopology
from kvtwist.wire.connection.connection import Arguments, Connection, Responder
from kvtwist.wire.link.link import Link

QUIET_ROUNDS_MAX: Final = 3
"""After so many rounds without a `Gossip` from a member that answers, a node asks for its map."""
ANSWER_TIMEOUT_SECONDS: Final = 5.0
MATCHES_MAX: Final = 1 << 14
"""Enough for a node that leads 4,096 groups of three."""
_NUMBER_END: Final = 1 << 61
"""No log gets so far. One that began there would overflow."""

_log = Logger(namespace="kvtwist.node")


class Report(NamedTuple):
    """What a member reports to the controller: see `kvtwist.wire.commands.Gossip`."""

    reached: tuple[tuple[int, int], ...] = ()
    voters: tuple[tuple[int, int], ...] = ()
    stopped: tuple[tuple[int, int], ...] = ()
    disk: DiskSpeed | None = None
    is_ready: bool = False
    sealed: Sealed | None = None
    lagging: tuple[int, ...] = ()
    spread_bytes: int | None = None
    cpu: CpuReport = CpuReport()
    matches: tuple[Match, ...] = ()
    stalled: frozenset[int] = frozenset()
    replaying: frozenset[int] = frozenset()
    link: LinkReport | None = None
    outrun: tuple[str, ...] = ()


class MapGossip:
    """The gossip of one node.

    :param follow: called with maps that other nodes have sent. It ignores those that are not later
        than the map of this node.
    :param on_liveness: called with the name of a member, and with its SWIM messages.

    :ivar reports: what each other member has reported last.
    :ivar matches: of this node's leaders. They change all the time, and wait for the next `Gossip`.
    """

    def __init__(
        self,
        cluster: Cluster,
        peers: Peers,
        follow: Callable[[Topology], None],
        on_liveness: Callable[[str, Sequence[Message]], None],
    ) -> None:
        self._on_liveness = on_liveness
        self._own_report = Report()
        self._quiet_rounds: dict[str, int] = {}  # by connected member
        self.reports: dict[str, Report] = {}
        self.matches: Sequence[Match] = ()
        self._cluster = cluster
        self._peers = peers
        self._follow = follow
        self._logged_problem = ""
        self._encoded: tuple[Topology, bytes] | None = None
        self._is_fetching = False

    def start(self) -> None:
        """The cluster is founded."""
        self._peers.on_change(self._tell)
        self._cluster.when_changed(self._map_changed)
        self._peers.ticker.add(self._look)
        self._look()

    def stop(self) -> None:
        self._peers.ticker.remove(self._look)

    def responders(self) -> Mapping[type[amp.Command], Responder]:
        return {Gossip: self._heard, ReadTopology: lambda _, __: self._read()}

    def report(self, report: Report) -> None:
        """Send this in each `Gossip`. A new one leaves at once: the controller waits for it."""
        if report != self._own_report:
            self._own_report = report
            self._tell_all()

    def needs_follower(self, leader: str, group: int) -> bool:
        """Whether the member *leader* may be unable to commit."""
        report = self.reports.get(leader)
        return report is not None and group in report.stalled

    def _look(self) -> None:
        """A member that answers, but sends no `Gossip`, may know that this node was removed.

        Each counts apart, because nodes that were removed together still gossip with each other.
        """
        self._tell_all()
        links = {
            each.handshake.name: each
            for each in self._peers.control()
            if each.connection is not None and each.handshake and not each.silence.is_noted
        }
        rounds = self._quiet_rounds = {name: self._quiet_rounds.get(name, 0) + 1 for name in links}
        name = max(rounds, key=rounds.__getitem__, default="")
        if name and rounds[name] > QUIET_ROUNDS_MAX and not self._is_fetching:
            rounds[name] = 0
            self._fetch(links[name].address)

    def _map_changed(self, topology: Topology) -> None:
        members = {member.name for member in topology.members}
        self.reports = {name: each for name, each in self.reports.items() if name in members}
        self._tell_all()

    def _tell_all(self) -> None:
        arguments = self._arguments()
        for link in self._peers.control():
            link.send_one_way(Gossip, arguments)

    def send(self, name: str, messages: Sequence[Message]) -> None:
        """Send messages about who is alive to a member. They are lost if there is no connection."""
        link = self._peers.control_to(self._cluster.founded().member(name).address)
        if leads_to(link, name):
            self._tell(link, write_swim(messages[:MESSAGES_MAX]))

    def _tell(self, link: Link, liveness: bytes = b"") -> None:
        link.send_one_way(Gossip, self._arguments(liveness))

    def _arguments(self, liveness: bytes = b"") -> Arguments:
        assert self._cluster.saved is not None
        report = self._own_report
        return {
            "epoch": self._cluster.saved.epoch,
            "reached": [number for pair in report.reached for number in pair],
            "voters": [number for pair in report.voters for number in pair],
            "stopped": [number for pair in report.stopped for number in pair],
            "liveness": liveness,
            "sync_ms": report.disk and report.disk.sync_ms,
            "is_slow": (report.disk and report.disk.is_slow) or None,
            "fixed_ms": (report.disk and report.disk.fixed_ms) or None,
            "record_us": (report.disk and report.disk.record_us) or None,
            "is_ready": report.is_ready or None,
            "sealed": report.sealed and astuple(report.sealed),
            "lagging": report.lagging or None,
            "outrun": report.outrun or None,
            "spread_bytes": report.spread_bytes,
            "cpu_share": report.cpu.share,
            "wants_shares": report.cpu.wants_shares or None,
            "is_starved": report.cpu.is_starved or None,
            "matches": [number for each in self.matches[:MATCHES_MAX] for number in each] or None,
            "stalled": sorted(report.stalled),
            "replaying": sorted(report.replaying),
            "link_state": report.link and report.link.state,
            "link_ms": (report.link and report.link.round_trip_ms) or None,
            "link_rate": (report.link and report.link.bytes_per_second) or None,
            "link_load": (report.link and report.link.load_bytes_per_second) or None,
            "lost_member": (report.link and report.link.lost_member) or None,
            "late_members": (report.link and report.link.late_members) or None,
        }

    def _heard(self, connection: Connection, arguments: Arguments) -> Arguments:
        theirs, saved = connection.handshake, self._cluster.saved
        if saved is not None and theirs is not None and self._cluster.has_member(theirs):
            self._cluster.member_heard(theirs)
            self._quiet_rounds[theirs.name] = 0
            self.reports[theirs.name] = _checked_report(theirs.name, arguments, saved)
            if arguments["liveness"]:
                self._on_liveness(theirs.name, read_swim(arguments["liveness"]))
            if arguments["epoch"] > saved.epoch and not self._is_fetching:
                self._fetch(self._cluster.founded().member(theirs.name).address)
        return {}

    def _read(self) -> Arguments:
        saved = self._cluster.saved
        if saved is None:
            raise Unavailable(f"{self._cluster.me.name} does not belong to a cluster yet")
        if self._encoded is None or self._encoded[0] is not saved:
            self._encoded = saved, encode(saved)  # this takes 50 ms with 4,096 partitions
        return {"epoch": saved.epoch, "topology": self._encoded[1]}

    def _fetch(self, address: Address) -> None:
        """Ask the node at *address* for its map. If that fails, the next `Gossip` leads here
        again."""
        self._is_fetching = True
        link = self._peers.bulk(address)
        asked = link.call(ReadTopology, {}, ANSWER_TIMEOUT_SECONDS)
        asked.addCallback(self._received)
        asked.addErrback(self._not_fetched)
        asked.addBoth(self._fetched)

    def _received(self, answer: Arguments) -> None:
        topology = decode(answer["topology"], answer["epoch"])
        if topology.cluster_id != self._cluster.founded().cluster_id:
            raise ConfigurationError(
                f"a member has sent the map of another cluster, {topology.cluster_id[:8]}"
            )
        self._follow(topology)

    def _fetched(self, _: None) -> None:
        self._is_fetching = False

    def _not_fetched(self, failure: Failure) -> None:
        """Keep the present map. A map that one member has damaged must not stop the others."""
        if isinstance(failure.value, ConfigurationError):
            problem = str(failure.value)
            if problem != self._logged_problem:  # the next attempt comes in a second
                self._logged_problem = problem
                _log.error("this node keeps its map of the cluster: {why}", why=problem)
        elif not isinstance(failure.value, KvtwistError):
            _log.failure("a bug in the gossip", failure)


def _checked_report(name: str, arguments: Arguments, topology: Topology) -> Report:
    """The part of a report that member *name* can know: it has a replica of each group.

    Otherwise a wrong report could make the controller drop replicas that are needed. And so a
    report is never larger than the map.
    """
    sync_ms, fixed_ms = arguments["sync_ms"], arguments["fixed_ms"] or 0
    is_slow, record_us = bool(arguments["is_slow"]), arguments.get("record_us") or 0
    disk = None if sync_ms is None else DiskSpeed(sync_ms, is_slow, fixed_ms, record_us)
    told = arguments.get("sealed") or ()
    sealed = Sealed(*told) if len(told) == 3 and max(told) < _NUMBER_END else None
    shared = topology.groups[SHARED]
    lagging = (arguments.get("lagging") or ()) if shared.replica_of(name) else ()
    outrun = (arguments.get("outrun") or ()) if shared.replica_of(name) else ()
    share = arguments.get("cpu_share")
    stalled, replaying = arguments.get("stalled") or (), arguments.get("replaying") or ()
    own = Report(
        disk=disk,
        is_ready=bool(arguments.get("is_ready")),
        sealed=sealed,
        lagging=tuple(id for id in shared.voters if id in lagging),
        outrun=tuple(each for each in shared.members if each in outrun),
        spread_bytes=arguments.get("spread_bytes"),
        cpu=CpuReport(
            CORE if share is None else share,
            bool(arguments.get("wants_shares")),
            bool(arguments.get("is_starved")),
        ),
        matches=_checked_matches(name, arguments.get("matches") or (), topology),
        stalled=frozenset(topology.groups.keys() & stalled),
        replaying=frozenset(topology.groups.keys() & replaying),
        link=_checked_link(arguments, topology),
    )
    if not (arguments["reached"] or arguments["voters"] or arguments["stopped"]):
        return own  # as always while no replica moves

    def pairs(field: str) -> Iterator[tuple[Group, int]]:
        numbers = arguments[field]
        for id, number in zip(numbers[::2], numbers[1::2], strict=False):
            row = topology.groups.get(id)
            if row is not None and row.replica_of(name) is not None:
                yield row, number

    reached = {(row.id, each) for row, each in pairs("reached") if each == row.generation}
    voters = {(row.id, each) for row, each in pairs("voters") if row.has_replica(each)}
    stopped = {(row.id, each) for row, each in pairs("stopped") if each == row.replica_of(name)}
    return own._replace(
        reached=tuple(sorted(reached)), voters=tuple(sorted(voters)), stopped=tuple(sorted(stopped))
    )


def _checked_link(arguments: Arguments, topology: Topology) -> LinkReport | None:
    """A state that this release does not know counts as no report."""
    state: Any = arguments.get("link_state")
    if state not in get_args(LinkState):
        return None
    trip_ms, rate, load = (
        arguments.get(each) or 0 for each in ("link_ms", "link_rate", "link_load")
    )
    lost = arguments.get("lost_member")
    is_member = lost and any(each.name == lost for each in topology.members)
    told = arguments.get("late_members") or ()
    late = tuple(each.name for each in topology.members if each.name in told)
    return LinkReport(state, trip_ms, rate, load, str(lost) if is_member else "", late)


def _checked_matches(name: str, numbers: Sequence[int], topology: Topology) -> tuple[Match, ...]:
    found = {}
    for match in map(Match, numbers[::3], numbers[1::3], numbers[2::3], strict=False):
        row = topology.groups.get(match.group)
        if row is not None and row.replica_of(name) is not None and row.has_replica(match.replica):
            found[match.group, match.replica] = match
    return tuple(found.values())
