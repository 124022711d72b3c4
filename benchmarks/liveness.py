"""Measures how soon all members know that one is silent, suspect and dead, what that costs an idle
node, and whether a healthy member is ever taken for dead."""

from __future__ import annotations

import argparse
import signal
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from statistics import mean
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from harness.cluster import Cluster
from harness.machine import cpu_seconds, facts
from harness.nodes import Nodes
from harness.script import Failed, progress, react, script
from kvtwist.client import Client
from kvtwist.core.address import parse_address
from kvtwist.core.events import Event
from kvtwist.wire.event_reader import EventReader

STATES = ("silent", "suspect", "dead")
OUTAGES = {"killed": "kill -9", "frozen": "SIGSTOP"}
HEALTHY_MEMBERS = 5
TOLD_SECONDS_MAX = 60.0
LOOK_SECONDS = 0.05
TURN_SECONDS, RUN_SECONDS = 0.1, 0.01
"""A slow node runs for 10 ms, and then stands still until 100 ms are over."""


@dataclass(slots=True)
class Findings:
    """The results of a run.

    :ivar outages: by number of members and kind of outage. Each outage has the seconds until all
        others knew that the member was silent, then suspect, then dead.
    :ivar idle: by number of members: the share of a core that each idle node takes.
    :ivar healthy: for each run without an outage: how often a node took another one for dead.
    :ivar with_slow: the same, while one member was slow.
    """

    options: argparse.Namespace
    outages: dict[tuple[int, str], list[dict[str, float]]] = field(default_factory=dict)
    idle: dict[int, list[float]] = field(default_factory=dict)
    healthy: list[int] = field(default_factory=list)
    with_slow: list[int] = field(default_factory=list)

    def lines(self) -> Iterator[str]:
        yield "seconds until all other members know it, at most"
        yield f"{'members':>7}{'outages':>21}" + "".join(f"{each:>12}" for each in STATES)
        for (members, kind), outages in self.outages.items():
            worst = {state: max(each[state] for each in outages) for state in STATES}
            row = f"{members:>7}{len(outages):>12} {OUTAGES[kind]}"
            figures = "".join(f"{worst[state]:12.2f}" for state in STATES)
            yield f"{row:<28}{figures}"
        yield ""
        yield "processor time of an idle node, in % of a core"
        alone = mean(self.idle[1])
        yield f"{'members':>7}{'all of it':>21}{'for the others':>24}"
        for members, shares in self.idle.items():
            yield f"{members:>7}{mean(shares):>21.2%}{mean(shares) - alone:>24.2%}"
        yield ""
        yield f"living members that others took for dead, of {HEALTHY_MEMBERS}"
        for title, seconds, deaths in (
            ("all are healthy", self.options.healthy_seconds, self.healthy),
            ("one has a tenth of a core", self.options.slow_seconds, self.with_slow),
        ):
            yield f"{f'{title}, {len(deaths)} times {seconds:g} s':<44}{sum(deaths):>8}"


class Members:
    """The nodes of one cluster, and what they report about each other."""

    def __init__(self, reactor: Any, nodes: Nodes) -> None:
        self._reactor = reactor
        self._nodes = nodes
        self._client = Client(reactor, nodes.peers)
        self._reader = EventReader(reactor, self._client.ask, self._told)
        self._events: list[Event] = []
        self._away = ""
        self._false_deaths = 0

    async def settle(self) -> None:
        await Cluster(self._reactor, self._client, self._nodes.peers).settled()

    async def idle_shares(self, seconds: float) -> list[float]:
        """Return the share of a core that each node takes. Nobody asks them anything meanwhile."""
        before = [cpu_seconds([each.pid]) for each in self._nodes.nodes.values()]
        began = self._reactor.seconds()
        await self._sleep(seconds)
        took = self._reactor.seconds() - began
        after = [cpu_seconds([each.pid]) for each in self._nodes.nodes.values()]
        self._check()
        return [(now - then) / took for then, now in zip(before, after, strict=True)]

    async def follow(self) -> None:
        """Read the events of all nodes from now on."""
        await self._reader.start(map(parse_address, self._nodes.peers.split(",")))

    async def outage(self, kind: str, victim: int) -> dict[str, float]:
        """Stop a node until it is dead for all others, and wait until it is alive again. Return
        after how many seconds the last of the others knew each state."""
        process, self._away = self._nodes.nodes[victim], f"node-{victim}"
        self._events.clear()
        began = self._reactor.seconds()
        process.signal(signal.SIGKILL if kind == "killed" else signal.SIGSTOP)
        await self._told_by_all("dead")
        seconds = {state: self._last_told(state) - began for state in STATES}
        if kind == "killed":
            process.wait()
            self._nodes.start(victim)
        else:
            process.signal(signal.SIGCONT)
        await self._told_by_all("contradicted")
        await self.settle()
        self._away = ""
        return seconds

    async def watch(self, seconds: float, slow: int | None = None) -> int:
        """Return how often a node takes another one for dead in this time.

        :param slow: a node that gets a tenth of a core.
        """
        self._false_deaths = 0
        end = self._reactor.seconds() + seconds
        while self._reactor.seconds() < end:
            if slow is None:
                await self._sleep(LOOK_SECONDS)
                continue
            process = self._nodes.nodes[slow]
            process.signal(signal.SIGSTOP)
            await self._sleep(TURN_SECONDS - RUN_SECONDS)
            process.signal(signal.SIGCONT)
            await self._sleep(RUN_SECONDS)
        await self._sleep(1.0)  # the last events need a moment
        self._check()
        return self._false_deaths

    async def close(self) -> None:
        self._reader.stop()
        await self._client.close()

    def _told(self, event: Event) -> None:
        if event.fields.get("member") == self._away:
            self._events.append(event)
        elif event.kind == "dead":
            self._false_deaths += 1

    def _last_told(self, state: str) -> float:
        """When the last of the others knew that the member is in this state, or in a worse one."""
        first: dict[str, float] = {}
        for event in self._events:
            if event.kind in STATES[STATES.index(state) :]:
                first.setdefault(event.node, event.at_seconds)
        return max(first.values())

    async def _told_by_all(self, kind: str) -> None:
        """Wait until all others have reported this about the member that is away.

        :raises Failed: it takes too long.
        """
        end = self._reactor.seconds() + TOLD_SECONDS_MAX
        others = len(self._nodes.nodes) - 1
        while len({event.node for event in self._events if event.kind == kind}) < others:
            if self._reactor.seconds() > end:
                raise Failed(f"{self._away} is not {kind} for all others")
            await self._sleep(LOOK_SECONDS)

    def _check(self) -> None:
        """:raises Failed: a node has ended by itself."""
        for number, process in self._nodes.nodes.items():
            if process.status is not None:
                raise Failed(f"node-{number} has ended")

    def _sleep(self, seconds: float) -> Deferred[None]:
        return deferLater(self._reactor, seconds, lambda: None)


@asynccontextmanager
async def cluster(reactor: Any, count: int) -> AsyncIterator[Members]:
    """Run so many nodes. More nodes have more partitions, so each node always has four or five
    replicas. That makes the processor times comparable."""
    progress(f"{count} members start")
    partitions = 1 << max(2, (count - 1).bit_length())
    with Nodes.running(count, f"--partitions={partitions}", "--groups=each") as nodes:
        members = Members(reactor, nodes)
        try:
            await members.settle()
            yield members
        finally:
            await members.close()


async def measure_outages(members: Members, count: int, findings: Findings) -> None:
    """Kill and freeze each member in turns."""
    await members.follow()
    for kind, title in OUTAGES.items():
        for number in range(findings.options.times):
            progress(f"{count} members, {title}, {number + 1}")
            seconds = await members.outage(kind, number % count + 1)
            findings.outages.setdefault((count, kind), []).append(seconds)


async def measure_false_deaths(members: Members, findings: Findings) -> None:
    """Look for members that are taken for dead although they are not."""
    options = findings.options
    await members.follow()
    for number in range(options.runs):
        progress(f"healthy members, run {number + 1} of {options.runs}")
        findings.healthy.append(await members.watch(options.healthy_seconds))
        progress(f"a slow member, run {number + 1} of {options.runs}")
        slow = number % HEALTHY_MEMBERS + 1
        findings.with_slow.append(await members.watch(options.slow_seconds, slow))


async def measure(reactor: Any, findings: Findings) -> None:
    """Measure each cluster, one after the other."""
    options = findings.options
    for count in (1, *options.members):
        async with cluster(reactor, count) as members:
            findings.idle[count] = await members.idle_shares(options.idle_seconds)
            if count > 1:
                await measure_outages(members, count, findings)
    if options.runs:
        async with cluster(reactor, HEALTHY_MEMBERS) as members:
            await measure_false_deaths(members, findings)
    progress("")


def main() -> None:
    findings, about = Findings(parse_options()), facts()
    with script():
        react(measure, findings)
    print(*findings.lines(), about, sep="\n")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="How soon members know that one is dead")
    add = parser.add_argument
    add("--members", type=int, nargs="*", default=[3, 5, 10], metavar="N", help="3, 5 and 10")
    add("--times", type=int, default=3, metavar="N", help="outages of each kind (3)")
    add("--idle-seconds", type=float, default=20.0, metavar="S", help="for processor time (20)")
    add("--runs", type=int, default=1, metavar="N", help="runs without an outage (1)")
    add("--healthy-seconds", type=float, default=60.0, metavar="S", help="length of a run (60)")
    add("--slow-seconds", type=float, default=60.0, metavar="S", help="with a slow node (60)")
    return parser.parse_args()


if __name__ == "__main__":
    main()
