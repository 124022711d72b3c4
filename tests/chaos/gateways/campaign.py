"""A run of gateways over one database."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred, gatherResults

from tests.chaos.campaign import RECOVERY_SECONDS_MAX, Campaign, Plan
from tests.chaos.cluster import Cluster
from tests.chaos.faults import Faults, Happened
from tests.chaos.gateways.schedule import ServerKind
from tests.chaos.gateways.servers import Servers
from tests.chaos.gateways.sightings import wrong_with_watch
from tests.chaos.gateways.watcher import Watcher
from tests.chaos.load import ERASED
from tests.chaos.outages import Condition, Row, Span, good_times, without_stalls
from tests.chaos.schedule import Fault
from tests.chaos.values import PADDED_PARTITIONS
from tests.chaos.verdict import wrong_with
from tests.linearizability.history import Operation

_LOOK_SECONDS = 0.05


class GatewayCampaign(Campaign):
    def __init__(
        self,
        reactor: Any,
        plan: Plan,
        cluster: Cluster,
        servers: Servers,
        say: Callable[[str], None],
    ) -> None:
        super().__init__(reactor, plan, cluster, None, say)
        self._servers = servers
        self._faults = Faults(reactor, self._clock, cluster, None, _nobody, _nobody, self._say)
        self._at_servers: list[Happened] = []
        self._watcher = Watcher(reactor, cluster.peers)
        self.report.engine, self.report.snapshots = plan.engine, None

    def keep(self, directory: Path) -> None:
        super().keep(directory)
        self._servers.keep(directory)
        (directory / "watched.txt").write_text("".join(f"{c}\n" for c in self._watcher.changes))

    async def _begin(self) -> None:
        await self._watcher.begin()

    async def _disturb(self) -> None:
        schedule = self._plan.schedule
        of_servers = [fault for fault in schedule if isinstance(fault.kind, ServerKind)]
        of_gateways = tuple(fault for fault in schedule if fault not in of_servers)
        tracks = self._faults.run(of_gateways, self._began), self._hit_servers(of_servers)
        await gatherResults([*map(Deferred.fromCoroutine, tracks)], consumeErrors=True)
        await self._last()
        await self._recover()

    async def _hit_servers(self, faults: list[Fault]) -> None:
        """If a fault lasts longer than planned, the next one still comes after a calm second."""
        for fault in faults:
            await self._sleep(max(1.0, self._began + fault.at_seconds - self._clock()))
            began = self._clock()
            self._say(fault.kind.value)
            self._faults.can_start = not self._servers.stops_writes(fault.kind)
            making = self._servers.make(fault)
            while not making.done():
                await self._sleep(_LOOK_SECONDS)
            self._faults.can_start = True
            making.result()
            self._say("the database is whole")
            self._at_servers.append(Happened(fault, (), began, self._clock()))

    async def _end(self) -> None:
        watcher = self._watcher
        self._problems += await watcher.end(RECOVERY_SECONDS_MAX)
        errors = "".join(f", {count} times {name}" for name, count in watcher.errors.items())
        self.report.watched = f"{len(watcher.changes):,} changes{errors}"

    def _happened(self) -> list[Happened]:
        return self._faults.happened + self._at_servers

    def _good_times(self, conditions: list[Condition]) -> list[list[Span]]:
        """While the database can accept writes, and one gateway is up."""
        stops = self._servers.stops_writes
        down = [(each.began, each.ended) for each in self._at_servers if stops(each.fault.kind)]
        conditions = without_stalls(conditions, down)
        good = [
            span
            for number in self._cluster.numbers
            for span in good_times([Row(0.0, (number,))], conditions, self._ended)
        ]
        return [good] * self._plan.partitions

    def _wrong_with(self, operations: tuple[Operation, ...]) -> list[str]:
        short = self._keys.by_partition[PADDED_PARTITIONS:]
        complete = {key for keys in short for key in keys if not key.startswith(ERASED)}
        of_watch = wrong_with_watch(self._watcher.changes, operations, complete)
        return wrong_with(operations, None) + of_watch


async def _nobody(*_: object) -> tuple[int, ...]:
    """No gateway leads, or takes part in a move."""
    return ()
