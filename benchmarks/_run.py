"""Runs the measurements of `throughput.py` and `replicated.py`: kvtwist and its peers alternate."""

from __future__ import annotations

import sys
from collections.abc import Mapping

from harness.options import progress
from _peers import Missing, Peer, Start
from harness.processes import PeerFailed, Processes
from _report import Report
from harness.workload import Cell, Plan


def start_peers(
    report: Report, processes: Processes, start_kvtwist: Start, others: Mapping[str, Start]
) -> list[Peer]:
    """Start kvtwist and the other peers. If another peer cannot start, the report gets the reason.

    :raises PeerFailed: kvtwist cannot start.
    """
    peers = [start_kvtwist(processes)]
    for name, start in others.items():
        try:
            peers.append(start(processes))
        except (Missing, PeerFailed) as reason:
            report.absent[name] = str(reason)
            print(f"without {name}: {reason}", file=sys.stderr)
    return peers


class Run:
    """All measurements. A peer that fails once is left out of the rest.

    If kvtwist fails, `PeerFailed` is raised.
    """

    def __init__(self, report: Report, peers: list[Peer]) -> None:
        self._report = report
        self._peers = peers

    def measure_all(self) -> None:
        plan = self._report.plan
        for value_bytes in plan.value_bytes:
            for peer in list(self._peers):
                self._fill(peer, value_bytes)
            for number in range(-plan.warm_up_rounds, plan.rounds):
                self._measure_round(number, plan, value_bytes)
        progress("")

    def _measure_round(self, number: int, plan: Plan, value_bytes: int) -> None:
        """Measure each cell once for each peer. Another peer begins in each round.

        Rounds with negative numbers warm up, and do not count.
        """
        for cell in plan.cells(value_bytes):
            where = f"round {number + 1} of {plan.rounds}, {cell.in_flight} in flight"
            progress(f"{value_bytes:,}-byte values, {where}")
            first = number % len(self._peers)
            for peer in [*self._peers[first:], *self._peers[:first]]:
                self._measure(peer, cell, plan.seconds, counts=number >= 0)

    def _fill(self, peer: Peer, value_bytes: int) -> None:
        try:
            peer.fill(value_bytes)
        except PeerFailed as reason:
            self._leave_out(peer, reason)

    def _measure(self, peer: Peer, cell: Cell, seconds: float, *, counts: bool) -> None:
        try:
            for series in peer.series:
                sample = peer.measure(series, cell, seconds)
                if sample is not None and counts:
                    self._report.samples.setdefault((series, cell), []).append(sample)
        except PeerFailed as reason:
            self._leave_out(peer, reason)

    def _leave_out(self, peer: Peer, reason: PeerFailed) -> None:
        if peer is self._peers[0]:
            raise reason
        self._peers.remove(peer)
        self._report.absent[peer.series[0]] = str(reason)
