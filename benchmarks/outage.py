"""Measures how long partitions accept no writes after their leader's node is killed or frozen."""

from __future__ import annotations

import argparse
import random
import signal
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from harness.cluster import Cluster
from harness.generator import quantile_ms
from harness.machine import facts
from harness.nodes import Nodes
from harness.script import Failed, progress, react, script
from harness.writers import Writers
from kvtwist.client import Client

KILLED_SECONDS = 3.0
FROZEN_SECONDS = 5.0
PAUSE_SECONDS_MAX = 0.5
"""A random part of this passes before each outage, so that outages hit any phase of the
heartbeats."""
DRAIN_SECONDS_MAX = 30.0
KEYS_PER_READ = 200
TITLES = {"killed": "kill -9", "frozen": "SIGSTOP"}


@dataclass(slots=True)
class Outages:
    """The results of one kind of outage. Gaps are in seconds.

    :ivar led: for each partition that the node led, the longest gap until the cluster had
        recovered.
    :ivar away: the same, but only until the node came back.
    :ivar others: of partitions that other nodes led, until the cluster had recovered.
    :ivar recovered: from the node's return until the cluster had recovered.
    :ivar unbalanced: outages after which some owners did not lead again in time. The next outage
        began anyway.
    """

    count: int = 0
    led: list[float] = field(default_factory=list)
    away: list[float] = field(default_factory=list)
    others: list[float] = field(default_factory=list)
    recovered: list[float] = field(default_factory=list)
    unbalanced: int = 0


class Run:
    """One cluster with its writers, and its outages."""

    def __init__(self, reactor: Any, nodes: Nodes, client: Client, every_seconds: float) -> None:
        self._reactor = reactor
        self._nodes = nodes
        self._client = client
        self._cluster = Cluster(reactor, client, nodes.peers)
        self._every_seconds = every_seconds
        self._random = random.Random(1)
        self._victims = 0
        self.writers: Writers
        self.outages: dict[str, Outages] = {}

    async def make(self, counts: Mapping[str, int]) -> None:
        """Make all outages, then check that no acknowledged write is lost.

        :raises Failed: the cluster does not recover.
        """
        await self._cluster.settled()
        partitions = self._cluster.partitions
        self.writers = Writers(self._reactor, self._client, partitions, self._every_seconds)
        self.writers.start()
        try:
            await self._written()
            self.writers.late_seconds = 0.0
            for kind, count in counts.items():
                if count:
                    self.outages[kind] = Outages()
                for number in range(count):
                    progress(f"{TITLES[kind]}, {number + 1} of {count}")
                    await self._outage(kind, self.outages[kind])
        finally:
            self.writers.stop()
        progress("reading everything back")
        await self._read_back()
        progress("")

    async def _written(self) -> None:
        """Wait until each partition has an acknowledged write, because gaps are measured between
        two writes."""
        end = self._reactor.seconds() + DRAIN_SECONDS_MAX
        while waiting := self.writers.waiting:
            if self._reactor.seconds() > end:
                raise Failed(f"{waiting} partitions take no writes at all")
            await self._sleep(0.1)

    async def _outage(self, kind: str, seen: Outages) -> None:
        leaders = self._cluster.leaders
        victim = self._next_victim(leaders)
        await self._sleep(self._random.uniform(0, PAUSE_SECONDS_MAX))
        for writer in self.writers.each:
            writer.begin()
        process = self._nodes.nodes[victim + 1]
        if kind == "killed":
            process.signal(signal.SIGKILL)
            await self._sleep(KILLED_SECONDS)
            process.wait()
        else:
            process.signal(signal.SIGSTOP)
            await self._sleep(FROZEN_SECONDS)
        led = [w for w, at in zip(self.writers.each, leaders, strict=True) if at == victim]
        seen.away += [writer.gap_seconds() for writer in led]
        if kind == "killed":
            self._nodes.start(victim + 1)
        else:
            process.signal(signal.SIGCONT)
        began = self._reactor.seconds()
        seen.unbalanced += not await self._cluster.settled()
        seen.recovered.append(self._reactor.seconds() - began)
        seen.led += [writer.gap_seconds() for writer in led]
        seen.others += [writer.gap_seconds() for writer in self.writers.each if writer not in led]
        seen.count += 1

    def _next_victim(self, leaders: list[int]) -> int:
        """Choose the nodes that lead in turns."""
        leading = sorted(set(leaders))
        self._victims += 1
        return leading[self._victims % len(leading)]

    async def _read_back(self) -> None:
        end = self._reactor.seconds() + DRAIN_SECONDS_MAX
        while self.writers.under_way:
            if self._reactor.seconds() > end:
                raise Failed(f"{self.writers.under_way} writes have neither answer nor error")
            await self._sleep(0.1)
        for writer in self.writers.each:
            for at in range(0, len(writer.keys), KEYS_PER_READ):
                keys = writer.keys[at : at + KEYS_PER_READ]
                for key, record in (await self._client.get_many(keys)).items():
                    writer.check(key, record)

    def _sleep(self, seconds: float) -> Deferred[None]:
        return deferLater(self._reactor, seconds, lambda: None)


class Findings:
    """The results of a run, as a table."""

    def __init__(self, run: Run, every_ms: float) -> None:
        self._run = run
        self._every_ms = every_ms

    @property
    def lost(self) -> int:
        """The number of acknowledged writes that are lost."""
        return sum(writer.lost for writer in self._run.writers.each)

    def lines(self) -> Iterator[str]:
        yield "longest gap between acknowledged writes to a partition, ms"
        heads = ("partitions", "best", "p50", "p99", "worst")
        yield " " * 44 + "".join(head.rjust(12) for head in heads)
        for kind, seen in self._run.outages.items():
            title = f"{TITLES[kind]} of its leader, {seen.count} times"
            yield _row(title, seen.led)
            yield _row("    of these, while the node was away", seen.away)
            yield _row("    partitions that others led", seen.others)
        writers = self._run.writers.each
        yield ""
        yield f"acknowledged writes lost: {self.lost}"
        yield (
            f"{sum(w.acknowledged for w in writers):,} writes acknowledged, "
            f"{sum(w.refused for w in writers):,} not done, "
            f"{sum(w.unknown for w in writers):,} of unknown outcome; to {len(writers)} "
            f"partitions, one every {self._every_ms:g} ms to each"
        )
        yield f"A write began {self._run.writers.late_seconds * 1000:.0f} ms late at most."
        for kind, seen in self._run.outages.items():
            recovered = summary(seen.recovered)
            yield (
                f"{TITLES[kind]}: all was as before {recovered['p50']:,.0f} ms after its end at "
                f"the median, {recovered['worst']:,.0f} at most; {seen.unbalanced} times not quite"
            )
        errors = {writer.last_error for writer in writers if writer.last_error}
        yield from (f"an error: {error}" for error in sorted(errors)[:3])


def summary(gaps: list[float]) -> dict[str, float]:
    """Return quantiles in ms, from gaps in seconds."""
    gaps = sorted(gaps)
    shares = {"best": 0.0, "p50": 0.5, "p99": 0.99, "worst": 1.0}
    return {name: round(quantile_ms(gaps, share)) for name, share in shares.items()}


def _row(title: str, gaps: list[float]) -> str:
    figures = summary(gaps).values()
    return f"{title:<44}{len(gaps):12,}" + "".join(f"{figure:12,.0f}" for figure in figures)


def main() -> None:
    options, about = parse_options(), facts()
    with script(), Nodes.running(3, "--groups=each") as nodes:
        react(measure, nodes, options)
    print(about)


async def measure(reactor: Any, nodes: Nodes, options: argparse.Namespace) -> None:
    """Print what was measured, also if something fails.

    :raises Failed: acknowledged writes are lost, or the cluster does not recover.
    """
    client = Client(reactor, nodes.peers)
    run = Run(reactor, nodes, client, options.every_ms / 1000)
    findings = Findings(run, options.every_ms)
    try:
        await run.make({"killed": options.kills, "frozen": options.freezes})
    finally:
        await client.close()
        if run.outages:
            print("\n".join(findings.lines()))
    if findings.lost:
        raise Failed("acknowledged writes are lost")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="How long partitions take no writes")
    parser.add_argument("--kills", type=int, default=30, metavar="N", help="kill -9 (30)")
    parser.add_argument("--freezes", type=int, default=15, metavar="N", help="SIGSTOP (15)")
    parser.add_argument(
        "--every-ms", type=float, default=50.0, metavar="MS", help="a put to each partition (50)"
    )
    return parser.parse_args()


if __name__ == "__main__":
    main()
