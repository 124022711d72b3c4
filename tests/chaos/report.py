"""All results of a run, and whether the run was valid."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any

from tests.chaos.faults import Happened
from tests.chaos.outages import Outage
from tests.chaos.schedule import Schedule
from tests.linearizability.history import Kind, Operation, Outcome

FAULTS_SHARE_MIN = 0.8
"""The smallest share of the scheduled faults that must have found a target."""
STALLS_SHARE_MAX = 0.1
"""The largest share of the time in which this process, with all its clients, may have been
delayed."""
CHANGE_SECONDS = 150.0
"""In each time of this length, one change of each kind must have ended. An absence and a removal
take some 130 seconds with faults."""
SNAPSHOT_SECONDS = 120.0
"""In a run of this length, at least one replica must have installed a snapshot."""
_SWITCHES = "switches of the layout: {done} done, {cancelled} cancelled"


@dataclass(slots=True)
class Report:
    """The results of one run.

    :ivar network: why the network was not cut; empty if it was.
    :ivar operations: counts by kind and outcome, such as ``"put: answered"``.
    :ivar transactions: the same for the requests of `tests.chaos.transactions`.
    :ivar answered_per_second: during the faults.
    :ivar errors: the errors of clients, counted by name.
    :ivar visit_errors: the errors of visitors, which never retry.
    :ivar faults: counts of the faults that happened.
    :ivar skipped: counts of the faults that found no target.
    :ivar changes: how many moves of replicas and changes of members ended, by kind.
    :ivar switches: how many switches of the layout were done and cancelled, if it asks for any.
    :ivar outages_seconds: the longest outage of each partition.
    :ivar outages_in_good_times_seconds: the longest part of an outage in good times (see
        `outages`).
    :ivar stops_seconds: the duration of each stop after SIGTERM.
    :ivar starts_seconds: for each start, the time until the node was part of the cluster.
    :ivar stalls_seconds: how long the campaign's own process was delayed.
    :ivar snapshots: how many snapshots the replicas installed; ``None`` for gateways.
    :ivar engine: what is behind the nodes, if they are gateways.
    :ivar watched: what the watcher of gateways saw.
    :ivar cache: what happened to the evictable keys, if any were written.
    :ivar problems: errors of the cluster or its clients.
    :ivar wrong: errors in the history.
    :ivar too_little: why the run is invalid (X1).
    """

    seed: int
    seconds: float
    nodes: int
    clients: int
    partitions: int
    network: str
    operations: dict[str, int] = field(default_factory=dict)
    transactions: dict[str, int] = field(default_factory=dict)
    answered_per_second: float = 0.0
    errors: dict[str, int] = field(default_factory=dict)
    visit_errors: dict[str, int] = field(default_factory=dict)
    error_examples: dict[str, str] = field(default_factory=dict)
    faults: dict[str, int] = field(default_factory=dict)
    skipped: dict[str, int] = field(default_factory=dict)
    changes: dict[str, int] = field(default_factory=dict)
    switches: dict[str, int] = field(default_factory=dict)
    outages_seconds: list[float] = field(default_factory=list)
    outages_in_good_times_seconds: list[float] = field(default_factory=list)
    longest_outage: str = ""
    longest_in_good_times: str = ""
    recovery_seconds: float | None = None
    stops_seconds: list[float] = field(default_factory=list)
    starts_seconds: list[float] = field(default_factory=list)
    stalls_seconds: list[float] = field(default_factory=list)
    snapshots: int | None = 0
    engine: str = ""
    watched: str = ""
    cache: str = ""
    judged: str = ""
    remains: str = ""
    problems: list[str] = field(default_factory=list)
    wrong: list[str] = field(default_factory=list)
    too_little: list[str] = field(default_factory=list)

    @property
    def verdict(self) -> str:
        """``PASSED``, ``FAILED`` or ``INVALID``."""
        if self.problems or self.wrong:
            return "FAILED"
        return "INVALID" if self.too_little else "PASSED"

    def count(self, outcome: Outcome) -> int:
        """Return the number of operations with this outcome, of any kind."""
        end = f": {outcome.value}"
        return sum(count for name, count in self.operations.items() if name.endswith(end))

    def as_json(self) -> dict[str, Any]:
        """Return the report as JSON."""
        outcomes = {outcome.value: self.count(outcome) for outcome in Outcome}
        return {"verdict": self.verdict, "outcomes": outcomes, **asdict(self)}

    def __str__(self) -> str:
        counts = ", ".join(f"{self.count(outcome):,} {outcome.value}" for outcome in Outcome)
        nodes = f"gateways over {self.engine}" if self.engine else "nodes"
        of_nodes = [
            f"snapshots that replicas have taken: {self.snapshots}",
            f"on the disks: {self.remains}",
        ]
        lines = [
            f"seed {self.seed}, {self.seconds:g} s, {self.nodes} {nodes}, {self.clients} clients, "
            f"{self.partitions} partitions, network: {self.network}",
            f"operations: {counts}; {self.answered_per_second:.0f} answered a second",
            *(f"  {name:<32} {count:>8,}" for name, count in sorted(self.operations.items())),
            *(["on the keys of transactions:"] if self.transactions else []),
            *(f"  {name:<32} {count:>8,}" for name, count in sorted(self.transactions.items())),
            "clients were told:" if self.errors else "clients were told of no error",
            *self._told(self.errors),
            "visitors were told:" if self.visit_errors else "visitors were told of no error",
            *self._told(self.visit_errors),
            f"faults: {sum(self.faults.values())}",
            *(f"  {count:>6,} {name}" for name, count in sorted(self.faults.items())),
            *(f"  {count:>6,} skipped: {name}" for name, count in sorted(self.skipped.items())),
            "changes that ended: "
            + (", ".join(f"{count:,} {kind}" for kind, count in self.changes.items()) or "none"),
            *([_SWITCHES.format(**self.switches)] if self.switches else []),
            f"no write of a partition: {_spread(self.outages_seconds)}{self.longest_outage}",
            f"  in good times: {_spread(self.outages_in_good_times_seconds)}"
            f"{self.longest_in_good_times}",
            f"stops after SIGTERM: {_spread(self.stops_seconds)}",
            f"starts: {_spread(self.starts_seconds)}",
            f"after the last fault all partitions took writes within {self.recovery_seconds} s",
            *(f"this process was held up for {each:.1f} s" for each in self.stalls_seconds),
            *([f"cache: {self.cache}"] if self.cache else []),
            f"checked: {self.judged}",
            *([f"watched: {self.watched}"] if self.engine else of_nodes),
            *(f"PROBLEM {problem}" for problem in self.problems),
            *(f"WRONG {wrong}" for wrong in self.wrong),
            *(f"TOO LITTLE {little}" for little in self.too_little),
            self.verdict,
        ]
        return "\n".join(lines)

    def _told(self, errors: dict[str, int]) -> list[str]:
        return [
            f"  {count:>6,} {name}, first: {self.error_examples[name][:160]}"
            for name, count in sorted(errors.items())
        ]


def _spread(seconds: Sequence[float]) -> str:
    if not seconds:
        return "not measured"
    ordered = sorted(seconds)
    middle = ordered[len(ordered) // 2]
    return f"{ordered[-1]:.2f} s at the worst of {len(ordered)}, {middle:.2f} s median"


def counted(operations: Iterable[Operation]) -> dict[str, int]:
    """Count operations by kind and outcome. Failed conditions count separately."""
    counts: Counter[str] = Counter()
    for each in operations:
        failed = each.answer is not None and not each.answer.done
        counts[f"{each.kind.value}{' (failed)' if failed else ''}: {each.outcome.value}"] += 1
    return dict(counts)


def told(outages: Iterable[Outage], happened: Iterable[Happened]) -> str:
    """Describe the worst of *outages*: when it was, and which faults happened then."""
    worst = max(outages, key=lambda each: each.seconds)
    met = ", ".join(
        each.fault.kind.value for each in happened if worst.meets(each.began, each.ended)
    )
    return f" (partition {worst.partition} from {worst.began:.1f} s on; {met or 'no fault then'})"


def too_little(
    report: Report, schedule: Schedule, operations: Iterable[Operation], answers_min: int
) -> list[str]:
    """X1: return what should have happened in the run, but did not."""
    little = []
    if (answers := report.count(Outcome.ANSWERED)) < answers_min:
        little.append(f"{answers} answers: {answers_min}")
    happened, scheduled = sum(report.faults.values()), len(schedule)
    if happened < FAULTS_SHARE_MIN * scheduled or not happened:
        little.append(f"{happened} faults: {FAULTS_SHARE_MIN:.0%} of {scheduled}")
    little += [
        f"no {kind}"
        for kind in {fault.kind.value for fault in schedule}
        if kind not in report.faults
    ]
    changes_min = max(1, int(report.seconds / CHANGE_SECONDS))
    little += [
        f"{count} times {kind}: {changes_min}"
        for kind, count in report.changes.items()
        if count < changes_min
    ]
    if report.switches and report.switches["done"] < changes_min:
        little.append(f"{report.switches['done']} switches of the layout: {changes_min}")
    written = Counter(each.kind for each in operations if each.is_change)
    kinds = {each.kind for each in operations} - {Kind.GET}
    little += [f"no {kind.value} was done" for kind in kinds if not written[kind]]
    if sum(report.stalls_seconds) > STALLS_SHARE_MAX * report.seconds:
        little.append(f"held up for {sum(report.stalls_seconds):.0f} s: {STALLS_SHARE_MAX:.0%}")
    if report.seconds >= SNAPSHOT_SECONDS and report.snapshots == 0:
        little.append("no snapshot was taken")
    if not any(" (failed): answered" in name for name in report.operations):
        little.append("no condition failed")
    return little
