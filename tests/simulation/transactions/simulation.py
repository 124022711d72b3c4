"""One run. After the faults no transaction may stay open, and all histories must be strictly
serializable."""

from __future__ import annotations

from collections import Counter
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from kvtwist.client.fanout.rounds import Round
from kvtwist.client.fanout.scatter import Scatter
from kvtwist.core.cluster.cluster_version import SINCE
from kvtwist.core.cluster.groups import META
from kvtwist.core.state.answers import Locked, Settled, Voted, WriteAnswer, Written
from kvtwist.core.state.entries import command_in
from kvtwist.core.state.joint import JointCommit
from kvtwist.core.state.steps import ABORT, Commit, Resolve, Step
from kvtwist.node.transactions.coordinator import Coordinator
from kvtwist.node.transactions.messenger import Messenger
from kvtwist.node.transactions.participant import Participants
from kvtwist.node.transactions.recovery import Recovery
from kvtwist.testing.connections import REPEAT_SECONDS
from tests.serializability.banks import Banks, unbalanced
from tests.serializability.teller import Teller
from tests.simulation.nodes.ledger import Violation
from tests.simulation.nodes.plan import Plan
from tests.simulation.nodes.simulation import RECOVERY_SECONDS, Simulation
from tests.simulation.planting import Patch
from tests.simulation.transactions.backups import Backups
from tests.simulation.transactions.clients import TellerProcess
from tests.simulation.transactions.faults import Saboteur


class TransactionSimulation(Simulation):
    nemesis_type = Saboteur
    nemesis: Saboteur

    def __init__(self, plan: Plan) -> None:
        self.banks = Banks(lambda: self.clock.now)
        self._recovered: Counter[str] = Counter()
        super().__init__(plan)
        self._backups = Backups(plan.seed, self.network, self.inspector, self.banks, self.addresses)
        self._programs: list[Deferred[None]] = []

    def _client(self, number: int) -> Any:
        plan, network = self.plan, self.network
        return TellerProcess(number, plan, network, self.history, self.banks, self.addresses)

    def _is_founded(self) -> bool:
        topology = self.inspector.topology
        return bool(
            super()._is_founded() and topology and topology.cluster_version >= SINCE[Commit]
        )

    def _start_programs(self) -> None:
        self.watcher.start()
        if self.plan.backups:
            self._start(self._backups.run())

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        self._programs.append(Deferred.fromCoroutine(work).addErrback(self.history.is_bug))

    def _last_round(self) -> None:
        self._backups.is_ending = True
        self._rest()
        tellers: Any = self.clients  # an action can pause between its requests
        if not self._run_until(lambda: not any(t.acting_count for t in tellers), RECOVERY_SECONDS):
            raise Violation(
                "keys_are_served_and_expire", "the last action of a client does not end"
            )
        self._must_end_transactions()
        self._must_finish("backups_succeed")
        self._must_read_banks()
        if self.network.counts["packets held up"]:
            # TCP may still deliver a write whose outcome is unknown, which then has its whole time.
            self._run_for(4 * REPEAT_SECONDS + max(self.plan.timeouts_seconds))
        self._must_expire()
        self._must_converge()
        self._must_end_transactions()
        self._judge([])

    def _must_expire(self) -> None:
        """The watcher is compared with one scan, after which no key of a bank may still expire."""

        def expiring() -> list[bytes]:
            states = [
                p.state for _, each in self._replicas() if each.leads for p in each.partitions
            ]
            return [k for e in states for k, held in e.records.items(b"bank/", b"bank0") if held[2]]

        if not self._run_until(lambda: not expiring(), RECOVERY_SECONDS):
            raise Violation("keys_are_served_and_expire", f"{expiring()} have not expired")

    def _must_end_transactions(self) -> None:
        if not self._run_until(lambda: not any(self._open()), RECOVERY_SECONDS):
            raise Violation("no_key_stays_locked", ", ".join(self._open()))

    def _open(self) -> Iterator[str]:
        for name, replica in self._replicas():
            for each in replica.partitions:
                held = each.transactions
                if held.locks or held.intents or held.coordinated:
                    yield f"{name}: partition {each.number}: {held.locks}, {held.coordinated}"
                if each.lock_queue.held:
                    yield f"{name}: partition {each.number}: locks on {[*each.lock_queue.held]}"

    def _must_read_banks(self) -> None:
        """Until all leases have expired, which a lock may have put off."""
        teller, values = Teller("last", self.visitor, self.banks, self.random), {}

        async def read() -> None:
            for bank in self.banks.all:
                while (seen := await teller.read_all(bank)) is None or seen[bank.lease]:
                    await deferLater(self.host, 0.1)
                values.update({key: each.value for key, each in seen.items() if each})

        self._start(read())
        self._must_finish("keys_are_served_and_expire")
        self._judge([])
        if totals := unbalanced(values):
            raise Violation("totals_stay", str(totals))

    def _must_finish(self, invariant: str) -> None:
        """All programs end."""
        if not self._run_until(
            lambda: all(each.called for each in self._programs), RECOVERY_SECONDS
        ):
            raise Violation(invariant, f"not within {RECOVERY_SECONDS} s")
        self._look()

    def _judge(self, counters: list[bytes]) -> None:
        if wrong := self.banks.violations():
            raise Violation("strict_serializability", wrong[0])
        super()._judge([])

    def _made_run(self, before: Any) -> Any:
        async def run(first: Any) -> None:
            await before(first)
            if isinstance(first, Round) and first._wanted and not (first._before or first._options):
                is_last = first.is_unchanged and not first.last_errors
                self.banks.counts["atomic read: one round across logs"] += is_last

        return run

    @contextmanager
    def _listening(self) -> Iterator[None]:
        """Also count what recovery does."""

        def counted(name: str) -> Any:
            def made(before: Any) -> Any:
                def method(*arguments: Any) -> Any:
                    self._recovered[f"recovery: {name}"] += 1
                    return before(*arguments)

                return method

            return made

        def made_look(before: Any) -> Any:
            def look(recovery: Recovery, led: Any, is_urgent: bool) -> None:
                for index, each in led.replica.transactions.coordinated.items():
                    if each.votes and index not in led.busy:
                        self._recovered["recovery: commits taken over"] += 1
                before(recovery, led, is_urgent)

            return look

        patch = Patch()
        try:
            patch.replace(Participants, "_tell_of_wound", counted("wounds"))
            patch.replace(Coordinator, "when_its_turn", counted("plain writes queued"))
            patch.replace(Messenger, "_relay", counted("steps relayed"))
            patch.replace(Recovery, "_ask_home", counted("questions about old intents"))
            patch.replace(Recovery, "look", made_look)
            patch.replace(Scatter, "run", self._made_run)
            with super()._listening(), self.nemesis.watching():
                yield
        finally:
            patch.undo()

    def _counts(self) -> Counter[str]:
        counts = super()._counts() + self._recovered
        counts.update({f"request: {name}": count for name, count in self.banks.counts.items()})
        for (_, id), group in self.ledger.history.items():
            for index, answer in group.answers.items():
                if id != META and isinstance(answer, Voted | Settled | Locked | WriteAnswer):
                    entry = command_in(group.committed[index].data)
                    if isinstance(entry, Step | JointCommit) or isinstance(answer, Locked):
                        counts[f"log: {_told(entry, answer)}"] += 1
        return counts


def _told(entry: object, answer: object) -> str:
    """What an entry has done."""
    kind = type(entry).__name__
    if isinstance(answer, Locked):
        return f"{kind if isinstance(entry, Step | JointCommit) else 'plain write'} met a lock"
    if answer == Settled(False):
        return f"{kind} came too late"
    if isinstance(entry, Commit) and entry.others:
        return f"Commit {'committed' if isinstance(answer, Written) else 'failed'}"
    return "Resolve discarded" if isinstance(entry, Resolve) and entry.vote == ABORT else kind
