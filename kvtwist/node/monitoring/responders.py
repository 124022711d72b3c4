"""Answers the commands with which every kind of node describes itself and its cluster."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from twisted.protocols import amp

from kvtwist import __version__
from kvtwist.core.events import FOR_ADMINS
from kvtwist.core.eviction import EvictionStats, NoBound
from kvtwist.core.rights import Kind
from kvtwist.node.events import NodeEvents
from kvtwist.node.membership.cluster import Cluster
from kvtwist.node.membership.handshakes import Handshakes
from kvtwist.node.membership.peers import Peers
from kvtwist.node.monitoring.tallies import Tallies
from kvtwist.node.partitions.status import PartitionStats, StatusPage
from kvtwist.node.port.expiring_certificates import ExpiringCertificates
from kvtwist.node.requests.router import Router
from kvtwist.wire import commands
from kvtwist.wire.codecs.event_codec import write_events
from kvtwist.wire.codecs.replica_status import write_replicas
from kvtwist.wire.connection.connection import Arguments, Connection, Parked, Responder
from kvtwist.wire.values import write_member, write_topology, write_view


class Reports(NamedTuple):
    """What depends on the kind of the node. The defaults are those of a node without replicas.

    :ivar status: more fields of `Status`, with ``key_count``.
    :ivar stats: for the metrics.
    :ivar describe: the status of at most so many replicas, from a group on.
    :ivar problem: why the node should get no requests, although the cluster is founded; or empty.
    :ivar suspects: the members that clients should ask last.
    :ivar sync_ms: of the disks that writes wait for; 0 if they are fast.
    :ivar syncs: the counts of the histogram of its own syncs.
    :ivar is_switch_stuck: whether a switch of the layout does not end.
    :ivar why_behind: why the node has not caught up; or empty.
    :ivar copying: the members that it knows to lack a snapshot, by group.
    :ivar eviction: ``None`` at a gateway, which cannot evict.
    """

    status: Callable[[], Arguments]
    stats: Callable[[], PartitionStats]
    describe: Callable[[int, int], StatusPage] = lambda first, count: StatusPage([], 0)
    problem: Callable[[], str] = lambda: ""
    suspects: Callable[[], list[str]] = list
    sync_ms: Callable[[], int] = int
    syncs: Callable[[], list[int] | None] = lambda: None
    is_switch_stuck: Callable[[], bool] = bool
    why_behind: Callable[[], str] = str
    copying: Callable[[], dict[int, set[str]]] = dict
    eviction: Callable[[], EvictionStats | NoBound | None] = lambda: None


class StatusResponders:
    """The responder of these commands.

    :param problem: says why the node is not ready; empty if it is.
    :param security_notice: says what is insecure about this node, if anything is.
    """

    def __init__(
        self,
        *,
        cluster: Cluster,
        handshakes: Handshakes,
        peers: Peers,
        router: Router,
        tallies: Tallies,
        events: NodeEvents,
        reports: Reports,
        problem: Callable[[], str],
        uptime_ms: Callable[[], int],
        wall_seconds: Callable[[], float],
        security_notice: Callable[[], str],
        expiring: ExpiringCertificates,
        wants_rare_pings: Callable[[], bool],
    ) -> None:
        self._cluster = cluster
        self._handshakes = handshakes
        self._peers = peers
        self._router = router
        self._tallies = tallies
        self._events = events
        self._reports = reports
        self._problem = problem
        self._uptime_ms = uptime_ms
        self._wall_seconds = wall_seconds
        self._security_notice = security_notice
        self._expiring = expiring
        self._wants_rare_pings = wants_rare_pings

    def responders(self) -> dict[type[amp.Command], Responder]:
        return {
            commands.Ping: lambda _, __: {},
            commands.GetBootstrapState: lambda _, __: write_view(self._cluster.view()),
            commands.DescribeTopology: lambda _, __: self._topology(),
            commands.GetEpoch: lambda _, __: {
                "epoch": self._epoch(),
                "wants_rare_pings": self._wants_rare_pings() or None,
            },
            commands.ReadClock: lambda _, __: {"wall_ms": int(self._wall_seconds() * 1000)},
            commands.Status: self._status,
            commands.DescribeReplicas: self._describe,
            commands.DescribeDisks: lambda _, __: {"sync_ms": self._reports.sync_ms()},
            commands.ReadEvents: self._read_events,
        }

    def _epoch(self) -> int:
        return self._cluster.topology.epoch if self._cluster.topology else 0

    def _topology(self) -> Arguments:
        topology = self._cluster.founded()
        partitions = range(topology.settings.partitions)
        leaders = [self._router.partitions.leader(each) for each in partitions]
        return write_topology(
            topology, leaders, self._reports.suspects(), self._reports.is_switch_stuck()
        )

    def _status(self, caller: Connection | None, arguments: Arguments) -> Arguments:
        topology, me, support = self._cluster.topology, self._cluster.me, self._handshakes.support
        expiring = self._expiring.status(None if caller is None else caller.principal)
        return {
            **write_member(me),
            "software": __version__,
            "uptime_ms": self._uptime_ms(),
            "cluster_id": topology.cluster_id if topology else "",
            "epoch": self._epoch(),
            "owned": topology.placement.owned(me.name) if topology else 0,
            "waiting_for": list(self._cluster.waiting_for()),
            "unreachable": self._peers.unreachable(),
            "silent": sorted(self._events.silent_members),
            "seen": [],
            "security": self._security_notice(),
            "expiring_certificates": expiring or None,
            "unknown_peers": [str(address) for address in self._cluster.unknown_peers],
            "cluster_version": topology.cluster_version if topology else None,
            "cluster_version_supported": support.version,
            "cluster_version_max": support.hold or None,
            "rolled_back": self._cluster.rolled_back or None,
            "not_ready": self._problem() or None,
            "is_overloaded": self._events.is_overloaded or None,
            "is_disk_overloaded": self._events.is_disk_overloaded or None,
            "syncs": self._reports.syncs() if arguments.get("with_syncs") else None,
            **self._tallies.status(),
            **self._eviction_fields(),
            **self._reports.status(),
        }

    def _eviction_fields(self) -> Arguments:
        if (stats := self._reports.eviction()) is None:
            return {}
        if isinstance(stats, NoBound):
            return {"has_seen_evictable_keys": stats.has_seen_keys}
        return {
            "evictable_bytes_max": stats.bytes_max,
            "evictable_bytes": stats.size_bytes,
            "evicted_keys": stats.evicted_keys,
            "evicted_oversized_keys": stats.oversized_keys,
        }

    def _describe(self, _: Connection, arguments: Arguments) -> Arguments:
        self._cluster.founded()
        count = min(max(1, arguments["count"]), commands.DESCRIPTIONS_MAX)
        page = self._reports.describe(arguments["first"], count)
        return {"following": page.following, "statuses": write_replicas(page.descriptions)}

    def _read_events(self, caller: Connection | None, arguments: Arguments) -> Arguments | Parked:
        """:param caller: ``None`` for this node itself."""
        after, events = arguments["after"], self._events
        is_admin = caller is None or caller.principal.kind >= Kind.ADMIN
        if after != events.latest:
            return self._events_after(after, is_admin)
        waiting = events.next_event()
        return Parked(waiting.addCallback(lambda _: self._events_after(after, is_admin)))

    def _events_after(self, number: int, is_admin: bool) -> Arguments:
        events = (
            each if is_admin or each.kind not in FOR_ADMINS else each._replace(kind="", fields={})
            for each in self._events.after(number)
        )
        return {
            "name": self._cluster.me.name,
            "started_ms": self._handshakes.started_ms,
            "latest": self._events.latest,
            "events": write_events(events, self._router.seconds()),
        }
