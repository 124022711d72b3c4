"""The status fields and metrics that only a node with a disk has."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping

from twisted.python.failure import Failure

from kvtwist.core.controller.slow_links import LinkReport
from kvtwist.core.status.metrics import HISTOGRAM, Metric, gauge
from kvtwist.node.events import COUNT_SECONDS, NodeEvents
from kvtwist.node.membership.liveness import NodeLiveness
from kvtwist.node.membership.rollback_detector import RollbackDetector
from kvtwist.node.replication.host import ReplicaHost
from kvtwist.node.transactions.coordinator import Coordinator
from kvtwist.node.transactions.recovery import InDoubt
from kvtwist.storage.store import DiskUse, Store
from kvtwist.wire.connection.connection import Arguments, Connection

DOUBTS_MAX = 256
WAITED_FOR_MAX = 8
"""With these two limits, the transactions in doubt fit into one value of a box."""


class DurableReports:
    """Also the responder of `BackupDone`, which only feeds an event and a metric."""

    def __init__(
        self,
        host: ReplicaHost,
        store: Store,
        liveness: NodeLiveness,
        rollback_detector: RollbackDetector,
        coordinator: Coordinator,
        events: NodeEvents,
        wall_seconds: Callable[[], float],
    ) -> None:
        self.in_doubt = coordinator.in_doubt
        self._rollback_detector = rollback_detector
        self._host = host
        self._store = store
        self._liveness = liveness
        self._events = events
        self._wall_seconds = wall_seconds
        self._backup_seconds = 0.0
        self._disk_use: DiskUse | Failure | None = None
        self._is_measuring_disk = False

    def status(self) -> Arguments:
        space, starved = self._store.space, self._host.starved_members()
        return {
            "key_count": self._host.key_count,
            "seen": [
                {
                    "name": name,
                    "state": view.state.name.lower(),
                    "for_ms": int(view.seconds * 1000),
                    "accusers": list(view.accusers),
                }
                for name, view in self._liveness.views().items()
            ],
            "diverged": self._rollback_detector.diverged_members() or None,
            "clones": self._rollback_detector.clones.refused() or None,
            "in_doubt": _oldest(self.in_doubt()) or None,
            "free_bytes": space.free_bytes if space.capacity_bytes else None,
            "free_bytes_min": space.reserve_bytes or None,
            "disk_unknown": self._store.why_unknown() or None,
            **self._host.node_status()._asdict(),
            "sync_ms": self._host.disk_speeds.own.sync_ms,
            "is_slow": self._host.disk_speeds.own.is_slow,
            "slow_record_us": self._host.disk_speeds.slow_record_us or None,
            "open_read_ms": self._host.disk_speeds.open_read_ms or None,
            "slow_links": _slow_links(self._host.slow_links()) or None,
            "starved": [{"name": name, "share": starved[name]} for name in sorted(starved)] or None,
            "distant": sorted(self._host.leader_balancer.distant) or None,
            "flapping": sorted(self._host.leader_balancer.flapping) or None,
        }

    def refused_members(self) -> set[str]:
        """The members that this node refuses for their history.

        A supposed clone counts, because it may have the only evidence of a real rollback.
        """
        clones = (str(each["name"]) for each in self._rollback_detector.clones.refused())
        return {*self._rollback_detector.diverged_members(), *clones}

    def syncs(self) -> list[int]:
        return [*self._store.syncs.counts]

    def backup_done(self, _: Connection, arguments: Arguments) -> Arguments:
        now = self._wall_seconds()
        if abs(now - self._backup_seconds) >= COUNT_SECONDS:
            self._events.add_counts()  # the requests for it come first
            self._events.add("backup", keys=arguments["key_count"])
            self._backup_seconds = now
        return {}

    def disk_metrics(self) -> Iterator[Metric]:
        self.measure_disk()
        meaning = "Latency of disk syncs; each covers a batch of log entries."
        yield Metric("kvtwist_sync_seconds", HISTOGRAM, meaning, {(): self._store.syncs})
        meaning = (
            "1 while the node gives up leadership, because its disk is much slower than others'."
        )
        yield gauge("kvtwist_slow_disk", meaning, int(self._host.disk_speeds.is_disk_slow))
        meaning = "1 while the node gives up leadership, because others get much more CPU time."
        yield gauge("kvtwist_cpu_starved", meaning, int(self._host.cpu.is_starved))
        meaning = (
            "1 while the node gives up leadership, because its link is much slower than others'."
        )
        is_slow = self._host.link_speeds.report.state == "slow"
        yield gauge("kvtwist_slow_link", meaning, int(is_slow))
        meaning = (
            "Unix time of the latest complete backup; 0 if there was none since this node started."
        )
        yield gauge("kvtwist_backup_timestamp_seconds", meaning, self._backup_seconds)
        meaning = "1 while the node cannot check its files or its free disk space."
        is_unknown = bool(self._store.why_unknown()) or isinstance(self._disk_use, Failure)
        yield gauge("kvtwist_disk_unknown", meaning, int(is_unknown))
        if isinstance(self._disk_use, DiskUse):
            data_bytes, free_bytes = self._disk_use
            yield gauge("kvtwist_data_bytes", "Disk space that the database uses.", data_bytes)
            yield gauge("kvtwist_free_bytes", "Disk space that is free.", free_bytes)
            meaning = "The reserve. With less free disk space, new values are refused."
            yield gauge("kvtwist_reserve_bytes", meaning, self._store.space.reserve_bytes)

    def measure_disk(self) -> None:
        """Have a thread of the store measure the disk, because a bad disk may not answer. The next
        call of `disk_metrics` has the result."""
        if self._is_measuring_disk:
            return
        self._is_measuring_disk = True

        def measured(result: DiskUse | Failure) -> None:
            self._is_measuring_disk = False
            self._disk_use = result

        self._store.disk_use().addBoth(measured)


def _slow_links(reports: Mapping[str, LinkReport]) -> list[Arguments]:
    return [
        {
            "name": name,
            "round_trip_ms": each.round_trip_ms,
            "bytes_per_second": each.bytes_per_second,
        }
        for name, each in sorted(reports.items())
    ]


def _oldest(in_doubt: list[InDoubt]) -> list[Arguments]:
    return [
        {
            "partition": each.partition,
            "home": each.id[0],
            "index": each.id[1],
            "waits_for": each.waits_for[:WAITED_FOR_MAX],
            "key_count": each.key_count,
            "for_ms": int(each.seconds * 1000),
        }
        for each in sorted(in_doubt, key=lambda each: -each.seconds)[:DOUBTS_MAX]
    ]
