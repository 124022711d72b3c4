"""A run of nodes that have the data themselves, while replicas, members or layout change."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from random import Random
from typing import Any

from twisted.internet.defer import Deferred, DeferredList, FirstError, TimeoutError, succeed

from kvtwist.client.client import Client
from kvtwist.core.address import parse_address
from kvtwist.core.cluster.groups import EACH, ONE
from kvtwist.errors import KvtwistError, StorageError
from kvtwist.wire import commands
from tests.chaos.cache import Cache
from tests.chaos.campaign import RECOVERY_SECONDS_MAX, WATCH_SECONDS, Campaign, Plan
from tests.chaos.cluster import Cluster
from tests.chaos.faults import Faults
from tests.chaos.members import KINDS, Changes, Members
from tests.chaos.moves import AT_ONCE, Moves, number_of
from tests.chaos.network import Network
from tests.chaos.outages import Condition, Span, good_times
from tests.chaos.remains import survey
from tests.chaos.report import Report
from tests.chaos.switches import Switches
from tests.chaos.verdict import wrong_with
from tests.linearizability.history import Operation

CHANGE_SECONDS_MAX = 90.0
"""After that, the last change of the members must have ended."""
MOVES_SECONDS_MAX = 30.0
"""After that, all moves and the last switch must have ended."""


class NodeCampaign(Campaign):
    def __init__(
        self,
        reactor: Any,
        plan: Plan,
        cluster: Cluster,
        network: Network | None,
        say: Callable[[str], None],
    ) -> None:
        super().__init__(reactor, plan, cluster, network, say)
        self._control = Client(reactor, cluster.peers, timeout_seconds=1.0, insecure=True)
        random = Random(f"moves {plan.seed}")
        self._moves = Moves(reactor, self._clock, cluster, self._control, self._leaders, random)
        self._faults = Faults(
            reactor, self._clock, cluster, network, self._leaders, self._moves.targets, self._say
        )
        random = Random(f"members {plan.seed}")
        self._members = Members(
            reactor, cluster, self._moves, self._control, self._faults.note, self._say, random
        )
        random = Random(f"switches {plan.seed}")
        self._switches = Switches(reactor, self._moves, self._control, self._say, random)
        self._cache = Cache(reactor, cluster.peers, plan.partitions, Random(f"cache {plan.seed}"))

    def judge(self) -> Report:
        report = super().judge()
        if self._plan.cache:
            self._cache.judge(report)
        return report

    def stop(self) -> None:
        """Also compare the data of the nodes."""
        super().stop()
        self.report.snapshots = self._cluster.snapshots()
        try:
            remains = survey(self._cluster.data_directories())
        except StorageError as error:
            self._problems.append(f"what is left cannot be looked at: {error}")
        else:
            self.report.remains = str(remains)
            self._problems += remains.problems

    async def _begin(self) -> None:
        self._moves.begin(await self._control.topology())
        if self._plan.switches:
            # With a spare node, the first switch moves most replicas. Faults would hold that up.
            first = self._switches.begin(ONE if self._plan.changes else EACH)
            await Deferred.fromCoroutine(first).addTimeout(CHANGE_SECONDS_MAX, self._reactor)

    async def _disturb(self) -> None:
        plan = self._plan
        at_once = AT_ONCE if plan.changes is Changes.MOVES else 0
        moving = Deferred.fromCoroutine(self._moves.run(at_once))
        changing = Deferred.fromCoroutine(self._members.run(plan.changes))
        switching = Deferred.fromCoroutine(self._switches.run()) if plan.switches else succeed(None)
        caching = Deferred.fromCoroutine(self._cache.run()) if plan.cache else succeed(None)
        aim = self._switches.aim if plan.switches else None
        await self._faults.run(plan.schedule, self._began, aim)
        await self._last()
        self._switches.end()
        self._moves.end()
        self._members.end()
        await moving
        await self._recover()
        await switching
        if plan.changes is not None or plan.switches:
            await self._end_changes(changing)
        self._cache.end()
        try:
            await caching.addTimeout(RECOVERY_SECONDS_MAX, self._reactor)
        except (TimeoutError, FirstError, KvtwistError) as error:
            self._problems.append(f"the cache writers did not end well: {error!r}")

    async def _end(self) -> None:
        await self._control.close()
        plan, report = self._plan, self.report
        if plan.changes is not None:
            kinds = {kind: self._members.ended[kind] for kind in KINDS[plan.changes]}
            report.changes = {"move": self._moves.ended, **kinds}
        if plan.switches:
            report.switches = {"done": self._switches.done, "cancelled": self._switches.cancelled}

    def _good_times(self, conditions: list[Condition]) -> list[list[Span]]:
        return [good_times(row, conditions, self._ended) for row in self._moves.rows]

    def _wrong_with(self, operations: tuple[Operation, ...]) -> list[str]:
        return wrong_with(operations, self._plan.partitions)

    async def _leaders(self) -> tuple[int, ...]:
        """Return the node that leads each partition, according to most nodes; 0 if none does. In
        memory, it is the owner."""
        up = [number for number in self._cluster.numbers if self._cluster.is_up(number)]
        asked = [
            self._control.ask(
                parse_address(self._cluster.peers[number - 1]), commands.DescribeTopology, {}
            )
            for number in up
        ]
        answers: Any = await DeferredList(asked, consumeErrors=True)
        votes: list[Counter[int]] = [Counter() for _ in range(self._plan.partitions)]
        for answer in (answer for is_told, answer in answers if is_told):
            numbers = [0, *(number_of(member["name"]) for member in answer["members"])]
            owners = [row[0] + 1 for row in answer["placement"]]
            for vote, leader in zip(votes, answer.get("leaders") or owners, strict=True):
                vote.update([numbers[leader]] if leader else [])
        return tuple(vote.most_common(1)[0][0] if vote else 0 for vote in votes)

    async def _end_changes(self, changing: Deferred[None]) -> None:
        """Wait until the members do not change any more, all replicas are at their places, and all
        nodes know that."""
        try:
            await changing.addTimeout(CHANGE_SECONDS_MAX, self._reactor)
        except TimeoutError:
            self._problems.append(
                f"{self._members.doing}: this did not end within {CHANGE_SECONDS_MAX:g} s"
            )
            return
        end = self._clock() + MOVES_SECONDS_MAX
        while problem := await self._moves.problem():
            if self._clock() > end:
                self._problems.append(
                    f"moves did not end within {MOVES_SECONDS_MAX:g} s: {problem}"
                )
                return
            await self._sleep(WATCH_SECONDS)
