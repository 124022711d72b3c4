"""The processes that send requests."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from kvtwist.client import Client
from kvtwist.core.address import Address
from kvtwist.testing.network import Network
from tests.serializability.banks import Banks
from tests.serializability.teller import Teller
from tests.simulation.nodes.history import LATE_SECONDS, History
from tests.simulation.nodes.plan import Plan


class TellerProcess:
    """Takes the place of `tests.simulation.nodes.clients.ClientProcess`.

    :param history: only checks that each call ends in time. *banks* have the answers.
    """

    def __init__(
        self,
        number: int,
        plan: Plan,
        network: Network,
        history: History,
        banks: Banks,
        peers: Sequence[Address],
    ) -> None:
        self.name, self.ip = f"c{number}", f"10.0.1.{number + 1}"
        self.is_up = False
        self.acting_count = 0
        self._timeout_seconds = plan.timeouts_seconds[number % len(plan.timeouts_seconds)]
        self._plan = plan
        self._network = network
        self._history = history
        self._banks = banks
        self._peers = peers
        self._random = Random(f"{self.name} {plan.seed}")
        self._life = 0
        self._is_resting = False
        self._tickets: list[int] = []

    def start(self) -> None:
        self._life += 1
        self.is_up = True
        self.host = self._network.boot(self.ip)
        client = Client(
            self.host,
            [str(each) for each in self._peers],
            timeout_seconds=self._timeout_seconds,
            insecure=True,
            random=self._random.random,
        )
        name = f"{self.name}.{self._life}"
        choices = self._plan.actions, self._plan.value_bytes
        teller = Teller(name, client, self._banks, self._random, self._timed, *choices)
        for _ in range(self._plan.lanes):
            Deferred.fromCoroutine(self._lane(self.host, teller)).addErrback(self._history.is_bug)

    def crash(self) -> None:
        self.is_up, self.acting_count = False, 0
        self.host.die(self._random.choice(("killed", "reset", "power")))
        while self._tickets:
            self._history.ended(self._tickets.pop(), "killed")

    def rest(self) -> None:
        self._is_resting = True

    async def _lane(self, host: Any, teller: Teller) -> None:
        while not self._is_resting:
            self.acting_count += 1
            await teller.act(0)
            self.acting_count -= 1
            await deferLater(host, 2 * self._plan.think_seconds * self._random.random())

    def _timed(self, call: Deferred[Any]) -> Deferred[Any]:
        deadline = self._network.clock.now + self._timeout_seconds + LATE_SECONDS
        ticket = self._history.expect(f"{self.name}.{self._life}", deadline)
        self._tickets.append(ticket)

        def ended(result: Any) -> Any:
            self._tickets.remove(ticket)
            self._history.ended(ticket, "ended", repr(getattr(result, "value", result)))
            return result

        return call.addBoth(ended)
