"""A run of nodes with transactions and backups, in addition to the usual load."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

from twisted.internet.defer import Deferred, TimeoutError, gatherResults

from kvtwist.cli.exit_codes import EXIT_OK, EXIT_UNAVAILABLE
from kvtwist.client import Client, Delete
from tests.chaos.campaign import RECOVERY_SECONDS_MAX, WATCH_SECONDS, Plan
from tests.chaos.cluster import Cluster
from tests.chaos.network import Network
from tests.chaos.node_campaign import NodeCampaign
from tests.chaos.report import Report
from tests.serializability.banks import Banks, unbalanced, values_in
from tests.serializability.teller import WITH_BURSTS, Teller

FILE = "transactions.txt"
LANES = 2
"""Of each client."""
LANES_PER_BANK = 5
SHARE = 0.25
"""Their pace, compared with the usual load. Most of their actions are several requests."""
BACKUP_PAUSE_SECONDS = 3.0
BACKUP_SECONDS = 150.0
"""In each time of this length, one backup must have succeeded. Most that meet a fault fail."""
END_SECONDS_MAX = 90.0
"""For the last backup, which makes several attempts."""


class TransactionCampaign(NodeCampaign):
    def __init__(
        self,
        reactor: Any,
        plan: Plan,
        cluster: Cluster,
        network: Network | None,
        say: Callable[[str], None],
    ) -> None:
        super().__init__(reactor, plan, cluster, network, say)
        self._banks = Banks(self._clock)
        self._is_ending = False
        self._torn: list[str] = []
        self._least = {"transaction: done": int(plan.seconds), "transaction: condition failed": 1}

    def judge(self) -> Report:
        report, counts = super().judge(), self._banks.counts
        began = time.monotonic()
        report.wrong += self._banks.violations() + self._torn
        size = sum(len(bank.history) for bank in self._banks.all)
        report.judged += (
            f"; {size:,} in {len(self._banks.all)} banks, {time.monotonic() - began:.1f} s"
        )
        report.transactions = dict(counts)
        least = {
            **self._least,
            "backup: checked": max(1, int(report.seconds / BACKUP_SECONDS)),
        }
        report.too_little += [
            f"{counts[name]} times {name}: {count}"
            for name, count in least.items()
            if counts[name] < count
        ]
        return report

    def keep(self, directory: Path) -> None:
        super().keep(directory)
        with (directory / FILE).open("w") as file:
            for bank in self._banks.all:
                print(*bank.history.transactions(), bank.history.versions, sep="\n", file=file)

    def _has_enough(self) -> bool:
        counts, least = self._banks.counts, self._least
        return super()._has_enough() and all(counts[name] >= least[name] for name in least)

    async def _begin(self) -> None:
        """The cluster version can rise only while all members run."""
        await self._control.with_timeout(RECOVERY_SECONDS_MAX).transaction(Delete("any"))
        await super()._begin()

    async def _disturb(self) -> None:
        work = [*map(self._serve, range(self._plan.clients)), self._back_up()]
        working = gatherResults([*map(Deferred.fromCoroutine, work)], consumeErrors=True)
        await super()._disturb()
        self._is_ending = True
        try:
            await working.addTimeout(END_SECONDS_MAX, self._reactor)
        except TimeoutError:
            self._problems.append(
                f"no backup, or no end of a request, within {END_SECONDS_MAX:g} s"
            )

    async def _end(self) -> None:
        client = Client(self._reactor, self._cluster.peers, insecure=True)
        try:
            await Deferred.fromCoroutine(self._read_all(client)).addTimeout(
                RECOVERY_SECONDS_MAX, self._reactor
            )
        except TimeoutError:
            self._problems.append("in the end a key was locked, or its TTL did not end")
        await client.close()
        await super()._end()

    async def _read_all(self, client: Client) -> None:
        teller = Teller("last", client, self._banks, Random(0))
        for bank in self._banks.all:
            while (seen := await teller.read_all(bank)) is None or any(
                map(seen.get, bank.ttl_seconds)
            ):
                await self._sleep(WATCH_SECONDS)
            if totals := unbalanced({key: each.value for key, each in seen.items() if each}):
                self._torn.append(f"in the end the totals are {totals}")

    async def _serve(self, number: int) -> None:
        plan, random = self._plan, Random(f"teller {self._plan.seed} {number}")
        peers = random.sample(self._cluster.peers, len(self._cluster.peers))
        client = Client(self._reactor, peers, insecure=True, random=random.random)
        teller = Teller(f"t{number}", client, self._banks, random, actions=WITH_BURSTS)
        seconds = LANES / (SHARE * plan.pace * plan.partitions)

        async def lane(place: int) -> None:
            while not self._is_ending:
                due = self._clock() + 2 * seconds * random.random()
                await teller.act(place)
                await self._sleep(due - self._clock())

        lanes = [lane((at * plan.clients + number) // LANES_PER_BANK) for at in range(LANES)]
        await gatherResults([*map(Deferred.fromCoroutine, lanes)], consumeErrors=True)
        await client.close()

    async def _back_up(self) -> None:
        """The last one must succeed. One that is torn stays as evidence."""
        number, has_failed = 0, True
        while has_failed or not self._is_ending:
            await self._sleep(1.0 if has_failed else BACKUP_PAUSE_SECONDS)
            number += 1
            file = self._cluster.directory / f"backup-{number}"
            program = self._cluster.kvcli(file.name, "backup", str(file))
            while program.status is None:
                await self._sleep(WATCH_SECONDS)
            has_failed = program.status != EXIT_OK
            if not has_failed:
                self._check(file)
            elif program.status == EXIT_UNAVAILABLE and not file.exists():
                self._banks.counts["backup: unavailable"] += 1
                self._say(f"no {file.name}: {program.output.strip()}")
            else:
                self._problems.append(f"{file.name} ended with {program.status}: {program.output}")

    def _check(self, file: Path) -> None:
        with file.open("rb") as stream:
            values = values_in(stream)
        self._banks.counts["backup: checked"] += bool(values)
        if totals := unbalanced(values):
            self._torn.append(f"{file.name} has half a transaction: the totals are {totals}")
        else:
            file.unlink()
