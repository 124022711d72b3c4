"""The metrics of a node: `kvtwist.web.metrics` writes them for Prometheus.

Most numbers are counters that the parts of the node keep anyway. They are put together only for a
request to ``/metrics``. A node never asks other nodes for its metrics: each leader counts its own
partitions, so the sum over all nodes describes the cluster.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any, Final

from twisted.internet.task import LoopingCall

from kvtwist import __version__, is_compiled
from kvtwist.core.cluster.topology import Member
from kvtwist.core.events import Event
from kvtwist.core.eviction import EvictionStats, NoBound
from kvtwist.core.raft import Cause
from kvtwist.core.status.histogram import Histogram
from kvtwist.core.status.metrics import COUNTER, GAUGE, HISTOGRAM, Labels, Metric, counter, gauge
from kvtwist.daemon.process import process_metrics
from kvtwist.node.events import NodeEvents
from kvtwist.node.membership.cluster import Cluster
from kvtwist.node.membership.peers import Peers, leads_to
from kvtwist.node.monitoring.durable import DurableReports
from kvtwist.node.monitoring.tallies import Tallies
from kvtwist.node.partitions.status import PartitionStats
from kvtwist.node.port.expiring_certificates import ExpiringCertificates
from kvtwist.node.port.server import Server
from kvtwist.node.requests.router import Router
from kvtwist.node.transactions.recovery import InDoubt
from kvtwist.wire.tls import Tls

TIMER_SECONDS: Final = 0.1
LEADER: Final = "leader"
_COUNTED: Final = (
    ("won", Cause.TIMEOUT.value),
    ("won", Cause.HAND_OVER.value),
    ("lost", Cause.HAND_OVER.value),
    ("lost", Cause.TERM.value),
    ("lost", Cause.NO_MAJORITY.value),
    ("lost", Cause.DISK.value),
    ("snapshot", "done"),
    ("snapshot", "failed"),
    ("refused", "connections_max"),
    ("refused", "connections_per_address_max"),
    ("refused", "cpu"),
    ("refused", "disk"),
    ("refused", "requests_in_flight_max"),
    ("refused", "request_bytes_in_flight_max"),
)
"""These counters begin at 0. Otherwise Prometheus would not see their first event."""


class NodeMetrics:
    """Puts the numbers of a node together.

    :param problem: says why the node is not ready; empty if it is.
    :param started_ms: when the node was started, by the wall clock.
    :param durable: ``None`` for a node without a disk.
    """

    def __init__(
        self,
        reactor: Any,
        *,
        cluster: Cluster,
        peers: Peers,
        router: Router,
        tallies: Tallies,
        server: Server,
        events: NodeEvents,
        stats: Callable[[], PartitionStats],
        eviction: Callable[[], EvictionStats | NoBound | None],
        problem: Callable[[], str],
        started_ms: int,
        wall_seconds: Callable[[], float],
        tls: Tls | None,
        expiring: ExpiringCertificates,
        durable: DurableReports | None,
    ) -> None:
        self._cluster = cluster
        self._peers = peers
        self._router = router
        self._tallies = tallies
        self._server = server
        self._stats = stats
        self._eviction = eviction
        self._problem = problem
        self._started_ms = started_ms
        self._wall_seconds = wall_seconds
        self._tls = tls
        self._expiring = expiring
        self._durable = durable
        self._counts = Counter(dict.fromkeys(_COUNTED, 0))
        self._led: set[int] = set()
        self._applied = self._synced = self._last_applied = self._last_synced = 0
        self._seconds = reactor.seconds
        self._late = Histogram()
        self._expected_at = 0.0
        self._timer = LoopingCall(self._tick)
        self._timer.clock = reactor
        self._stop_listening = events.listen(self._on_event)

    def start(self) -> None:
        """Start to measure how late timers are."""
        self._expected_at = self._seconds() + TIMER_SECONDS
        self._timer.start(TIMER_SECONDS, now=False)
        if self._durable is not None:
            self._durable.measure_disk()

    def stop(self) -> None:
        self._timer.stop()
        self._stop_listening()

    def all(self) -> Iterator[Metric]:
        """All metrics, as they are now."""
        durable = self._durable
        yield Metric(
            "kvtwist_build_info",
            GAUGE,
            "The version of the node. Always 1.",
            {(__version__, "yes" if is_compiled() else "no"): 1},
            ("version", "compiled"),
        )
        ready = not self._problem()
        yield gauge("kvtwist_ready", "1 if the node is ready, as in /health/ready.", int(ready))
        meaning = "1 if the node has an old copy of its data directory, and is not rebuilt yet."
        yield gauge("kvtwist_rolled_back", meaning, int(bool(self._cluster.rolled_back)))
        meaning = "Members that this node refuses, because their histories of writes have diverged."
        diverged = durable.refused_members() if durable else ()
        yield gauge("kvtwist_diverged_members", meaning, len(diverged))
        meaning = "Unix time by this node's wall clock. Subtract the sample's time to get its skew."
        yield gauge("kvtwist_clock_timestamp_seconds", meaning, self._wall_seconds())
        if self._tls is not None:
            meaning = "Unix time at which this node's certificate expires."
            end_seconds = self._tls.credentials().own.end_seconds
            yield gauge("kvtwist_certificate_expiry_timestamp_seconds", meaning, end_seconds)
            yield self._expiring.metric()
        yield from self._partition_metrics()
        yield from self._eviction_metrics()
        yield from self._transaction_metrics(durable.in_doubt() if durable else [])
        yield from self._member_metrics()
        yield from self._request_metrics()
        yield from durable.disk_metrics() if durable else ()
        meaning = "Event loop lag: how late timers fire. High values mean overload."
        yield Metric("kvtwist_timer_delay_seconds", HISTOGRAM, meaning, {(): self._late})
        yield from process_metrics(self._started_ms / 1000)

    # -- partitions -----------------------------------------------------------------------------

    def _partition_metrics(self) -> Iterator[Metric]:
        topology = self._cluster.topology
        total = topology.settings.partitions if topology is not None else 0
        now = self._stats()
        complete, missing = now.complete, now.missing
        if topology is not None and topology.is_too_small:
            complete, missing = 0, complete + missing
        yield gauge("kvtwist_partitions", "Partitions of the whole cluster.", total)
        yield Metric(
            "kvtwist_led_partitions",
            GAUGE,
            "Partitions that this node leads and can use, by the state of their replicas.",
            {("complete",): complete, ("missing",): missing},
            ("replicas",),
        )
        yield gauge("kvtwist_keys", "Keys in the partitions that this node leads.", now.key_count)
        meaning = "1 if a gateway cannot delete expired keys, although its database takes writes."
        yield gauge("kvtwist_sweep_failing", meaning, int(now.is_sweep_failing))
        meaning = "Uncommitted log entries of the partitions led here."
        yield gauge("kvtwist_waiting_entries", meaning, now.waiting_entries)
        yield Metric(
            "kvtwist_replica_lag_entries",
            GAUGE,
            "Replication lag of a member: the maximum over the partitions led here.",
            {(name,): now.lags.get(name, 0) for name in self._other_names()},
            ("member",),
        )
        # A counter must not fall, but replicas leave, and logs are replaced.
        self._applied += max(0, now.applied_entries - self._last_applied)
        self._synced += max(0, now.synced_entries - self._last_synced)
        self._last_applied, self._last_synced = now.applied_entries, now.synced_entries
        meaning = "Entries that this node has applied to its partitions."
        yield counter("kvtwist_applied_entries_total", meaning, self._applied)
        meaning = "Entries that this node has written to its logs."
        yield counter("kvtwist_synced_entries_total", meaning, self._synced)

    def _eviction_metrics(self) -> Iterator[Metric]:
        if not isinstance(now := self._eviction(), EvictionStats):
            return
        meaning = "The bound for the evictable keys of the whole cluster, as this node applies it."
        yield gauge("kvtwist_evictable_max_bytes", meaning, now.bytes_max)
        meaning = "Size of the evictable keys led here, as of the last scan and the writes since."
        yield gauge("kvtwist_evictable_bytes", meaning, now.size_bytes)
        meaning = "Keys that this node has evicted."
        yield counter("kvtwist_evicted_keys_total", meaning, now.evicted_keys)
        meaning = "Keys evicted at once, because they were larger than their partition's share."
        yield counter("kvtwist_evicted_oversized_keys_total", meaning, now.oversized_keys)

    def _transaction_metrics(self, in_doubt: list[InDoubt]) -> Iterator[Metric]:
        waiting = {(number, each.id) for each in in_doubt for number in each.waits_for}
        counts = Counter(number for number, _ in waiting)  # if empty, `sum` shall still give 0
        yield Metric(
            "kvtwist_transactions_in_doubt",
            GAUGE,
            "Transactions open for over 1 s in partitions led here, by the partition that they "
            "wait for.",
            {(f"{number}",): count for number, count in sorted(counts.items())} or {("",): 0},
            ("waits_for",),
        )
        meaning = "Keys that transactions in doubt lock in the partitions led here."
        yield gauge("kvtwist_keys_in_doubt", meaning, sum(each.key_count for each in in_doubt))

    def _on_event(self, event: Event) -> None:
        """Count what has happened. `NodeEvents` tells each event once."""
        fields = event.fields
        match event.kind:
            case "role":
                partition, is_leader = fields["partition"], fields["role"] == LEADER
                if is_leader:
                    self._led.add(partition)
                    self._counts["won", fields["cause"]] += 1
                elif partition in self._led:
                    self._led.remove(partition)
                    self._counts["lost", fields["cause"]] += 1
            case "refused":
                self._counts["refused", fields["limit"]] += fields["count"]
            case "snapshot":
                result = "done" if fields["result"] == "done" else "failed"
                self._counts["snapshot", result] += 1

    def _counted(self, name: str, kind: str, label: str, meaning: str) -> Metric:
        values: dict[Labels, float | Histogram] = {
            (what,): count for (each, what), count in self._counts.items() if each == kind
        }
        return Metric(name, COUNTER, meaning, values, (label,))

    # -- members and requests -------------------------------------------------------------------

    def _others(self) -> list[Member]:
        topology, me = self._cluster.topology, self._cluster.me.name
        return [each for each in topology.members if each.name != me] if topology else []

    def _other_names(self) -> list[str]:
        return [member.name for member in self._others()]

    def _member_metrics(self) -> Iterator[Metric]:
        links = {member.name: self._peers.control_to(member.address) for member in self._others()}
        is_alive = self._router.is_alive
        yield Metric(
            "kvtwist_member_alive",
            GAUGE,
            "Whether this node hears from the member.",
            {(name,): int(leads_to(link, name) and is_alive(name)) for name, link in links.items()},
            ("member",),
        )
        yield Metric(
            "kvtwist_round_trip_seconds",
            GAUGE,
            "Round-trip time of the last ping to the member.",
            {
                (name,): link.round_trip_seconds
                for name, link in links.items()
                if leads_to(link, name) and link.round_trip_seconds is not None
            },
            ("member",),
        )
        meaning = "How often a replica here became the leader of its partition."
        yield self._counted("kvtwist_leaderships_total", "won", "cause", meaning)
        meaning = "How often a replica here stopped leading its partition."
        yield self._counted("kvtwist_leaderships_lost_total", "lost", "cause", meaning)
        meaning = "Full copies of a partition that this node has sent to another replica."
        yield self._counted("kvtwist_snapshots_total", "snapshot", "result", meaning)

    def _request_metrics(self) -> Iterator[Metric]:
        tallies = self._tallies.by_label
        yield Metric(
            "kvtwist_requests_total",
            COUNTER,
            "Requests of clients, by their outcome. Refused means that the request was invalid, "
            "or that the client was sent to another node.",
            {
                (name, outcome): count
                for name, tally in tallies.items()
                for outcome, count in tally.outcomes().items()
            },
            ("command", "outcome"),
        )
        yield Metric(
            "kvtwist_request_seconds",
            HISTOGRAM,
            "Latency of client requests, measured on this node. Long polls are left out.",
            {(name,): tally.durations() for name, tally in tallies.items()},
            ("command",),
        )
        meaning = "Requests that this node has sent to the leader of their partition."
        yield counter("kvtwist_forwarded_requests_total", meaning, self._router.forwarded_count)
        load = self._server.load()
        yield gauge("kvtwist_requests_in_flight", "Unanswered requests.", load.requests)
        yield Metric(
            "kvtwist_connections",
            GAUGE,
            "Inbound connections.",
            {("client",): load.clients, ("member",): load.members},
            ("kind",),
        )
        meaning = "Memory for requests and answers: see the limit held_bytes_max."
        yield gauge("kvtwist_held_bytes", meaning, load.held_bytes)
        meaning = "Requests and connections refused because of a limit."
        yield self._counted("kvtwist_refused_total", "refused", "limit", meaning)

    def _tick(self) -> None:
        now = self._seconds()
        self._late.add(max(0.0, now - self._expected_at))
        self._expected_at = now + TIMER_SECONDS
