"""Failures between the entries of a transaction, in addition to those of any run."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import product
from typing import Any

from twisted.internet.task import deferLater

from kvtwist.client.kv.snapshots.rounds import Rounds
from kvtwist.client.sending.runner import RequestRunner
from kvtwist.core.cluster.groups import group_of
from kvtwist.core.state.joint import JointCommit
from kvtwist.core.state.steps import Commit, Forget, Prepare, Resolve
from kvtwist.errors import KvtwistError, OutcomeUnknown
from kvtwist.node.replication.driving.applier import Applier
from kvtwist.node.replication.driving.replica import Replica
from kvtwist.node.transactions import recovery
from kvtwist.node.transactions.participant import Participants
from kvtwist.wire.commands import ObserveKeys
from tests.simulation.nodes.faults import Nemesis
from tests.simulation.nodes.supervised import SupervisedMachine
from tests.simulation.planting import Patch
from tests.simulation.raft.network import between

TARGETS = (*product((Prepare, Commit, Resolve, Forget), ("proposed", "applied")),)
"""An entry is applied first by its leader, which has not told anybody yet."""
HASTY_EVERY = 3
"""In one of so many runs, participants ask about each intent at once: safety needs no clock."""
BLOWS = (*["crash"] * 4, "crash all", "freeze", "isolate", "hand over", "fill disk")
LATE_VOTES = 8
LOST_COMMITS = 4
LATE_ROUNDS = 6
REPEATED_TRANSACTIONS = 4
"""At each fault, because the copies of most can change nothing."""


class Saboteur(Nemesis):
    """Each of its faults waits for the next step that suits it."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._targets: set[tuple[type, str]] = set()
        self._holding: Counter[type] = Counter()
        self._repeating = self._returning = self._losing = self._delaying = 0
        self._late_round_count = 0
        self._is_deposing = False
        self._stale: list[Replica] = []
        self._prepares: dict[tuple[int, int, int], Prepare] = {}

    def begin(self) -> None:
        super().begin()
        self._in(0.7 * self._plan.chaos_seconds * self._random.random(), self._aimed_fault)
        for fault in (self._late_votes, self._returning_leader, self._lost_commits):
            self._in(2 * self._plan.chaos_seconds * self._random.random(), fault)
        if "repeated_steps" in self._plan.faults:
            self._repeated_steps()

    @contextmanager
    def watching(self) -> Iterator[None]:
        """A context in which it sees the steps of all nodes."""

        def made_propose(before: Any) -> Any:
            def propose(participants: Participants, number: int, step: Any) -> Any:
                self._reached(participants._name, step, "proposed")
                proposed = before(participants, number, step)
                if isinstance(step, Commit) and self._losing and not proposed.called:
                    self._lose(participants, number)
                return proposed

            return propose

        def made_carry_out(before: Any) -> Any:
            def _carry_out(applier: Applier, entry: Any, command: Any, first: Any) -> None:
                before(applier, entry, command, first)
                replica = self._inspector.replica_of(applier)
                if replica.leads:
                    self._reached(self._inspector.name_of(replica), command, "applied")

            return _carry_out

        def made_send(before: Any) -> Any:
            async def _send(participants: Participants, number: int, step: Any, *more: Any) -> Any:
                host = self._machine(participants._name).host
                if self._holding[type(step)] and not self._is_over:
                    self._holding[type(step)] -= 1
                    self._note("held_up_step", participants._name, step)
                    await deferLater(host, 1.2 * self._random.random())
                answer = await before(participants, number, step, *more)
                await self._delay_vote(participants._name, step)
                await self._leave_and_return(participants._name, step)
                self._sent(participants, before, number, step)
                return answer

            return _send

        patch = Patch()
        try:
            is_hasty = self._plan.seed % HASTY_EVERY == 0
            patch.replace(recovery, "ORPHAN_SECONDS", lambda seconds: 0 if is_hasty else seconds)
            patch.replace(Participants, "propose", made_propose)
            patch.replace(Participants, "_send", made_send)
            patch.replace(Applier, "_carry_out", made_carry_out)
            patch.replace(Rounds, "read", self._made_read)
            patch.replace(RequestRunner, "call_once", self._made_call_once)
            patch.replace(Replica, "tick", self._made_tick)
            yield
        finally:
            patch.undo()

    def _machine(self, name: str) -> SupervisedMachine:
        return next(each for each in self._machines if each.name == name)

    # -- messages -------------------------------------------------------------------------------

    def _held_up_step(self) -> None:
        """One step is slow, as on a connection of its own, while all else goes on."""
        self._holding[self._random.choice((Prepare, Resolve, Resolve))] += 1

    def _repeated_steps(self) -> None:
        """Copies of a `Prepare`, and mostly of its `Resolve`, arrive when all is over. A node that
        was frozen would find them in the connections that the sender has given up."""
        self._repeating += REPEATED_TRANSACTIONS

    def _sent(self, participants: Participants, send: Any, number: int, step: Any) -> None:
        if isinstance(step, Prepare):
            self._prepares[number, step.home, step.index] = step
            return
        prepare = self._prepares.pop((number, step.home, step.index), None)
        if prepare is None or not self._repeating or self._is_over:
            return
        self._repeating -= 1
        self._note("repeated_steps", participants._name, step)
        host = self._machine(participants._name).host

        async def repeat() -> None:
            for each in (prepare, step) if self._random.random() < 0.93 else (prepare,):
                await deferLater(host, 0.2 * self._random.random() ** 3)
                with suppress(KvtwistError):
                    await send(participants, number, each, participants._router.seconds() + 0.5)

        participants._router.transactions._recovery.run(repeat())  # type: ignore[union-attr]

    # -- the home's leader ----------------------------------------------------------------------

    def _late_votes(self) -> None:
        """Keys stay locked for long before the commit, and may expire meanwhile."""
        self._delaying += LATE_VOTES

    async def _delay_vote(self, name: str, step: Any) -> None:
        if isinstance(step, Prepare) and self._delaying and not self._is_over:
            self._delaying -= 1
            self._note("late_votes", name, step)
            await deferLater(self._machine(name).host, 0.3 * self._random.random())

    def _returning_leader(self) -> None:
        """A vote is late. Meanwhile its home has another leader, and then the first one again."""
        self._returning += 1

    async def _leave_and_return(self, name: str, step: Any) -> None:
        if not isinstance(step, Prepare) or not self._returning or self._is_over:
            return
        self._returning -= 1

        def replicas(member: str) -> list[Replica]:
            return [r for r in self._inspector.present(member) if r.group == group_of(step.home)]

        for first in replicas(name):
            if first.leads and any(map(first.hand_over, first.closest_followers())):
                self._note("returning_leader", name, step)
                await deferLater(self._machine(name).host, 0.15)
                for machine in self._machines:
                    if machine.is_up and machine.name != name:
                        for each in replicas(machine.name):
                            machine.host.callLater(0, each.hand_over, first.raft.replica)
                await deferLater(self._machine(name).host, 0.1)

    def _lost_commits(self) -> None:
        """A leader reports unknown outcomes, but goes on, as soon after a re-election."""
        self._losing += LOST_COMMITS

    def _lose(self, participants: Participants, number: int) -> None:
        if not self._is_over:
            self._losing -= 1
            self._note("lost_commits", participants._name)
            lose = participants._partitions.leading_replica(number).log.proposals.fail_all
            self._machine(participants._name).host.callLater(0, lose, OutcomeUnknown("lost"))

    # -- snapshots ------------------------------------------------------------------------------

    def _late_rounds(self) -> None:
        """Keys change and expire between the scan of a snapshot and its rounds."""
        self._late_round_count += LATE_ROUNDS

    def _stale_leader(self) -> None:
        """Before a round, a node is cut off from the others, and its clock stands still. So it
        believes that it leads, while its successors take writes."""
        self._is_deposing = True

    def _made_read(self, before: Any) -> Any:
        async def read(rounds: Any, *arguments: Any, **options: Any) -> Any:
            if not self._is_over and (seconds := self._hold_round()):
                await deferLater(rounds.view.reactor, seconds)
            return await before(rounds, *arguments, **options)

        return read

    def _made_call_once(self, before: Any) -> Any:
        """In runs with late rounds, some requests of an atomic read are late too."""

        def call_once(runner: Any, link: Any, command: Any, values: Any, end: float, *more: Any):
            send = partial(before, runner, link, command, values, end, *more)
            is_aimed = command is ObserveKeys and "late_rounds" in self._plan.faults
            if not is_aimed or self._is_over or self._random.random() < 0.7:
                return send()
            seconds = min(0.1 * self._random.random(), max(0.0, end - runner.seconds()))
            return runner.links.pause(seconds).addCallback(lambda _: send())

        return call_once

    def _hold_round(self) -> float:
        """For how long."""
        if self._is_deposing and not self._stale and (leading := sorted(self._leading())):
            self._is_deposing = False
            machine, seconds = (
                self._machine(self._random.choice(leading)),
                self._random.uniform(1, 2),
            )
            self._note("stale_leader", machine.name)
            self._stale += self._inspector.present(machine.name)
            self._isolate(machine, seconds + 0.3)
            self._clock.after(seconds + 0.3, lambda _: self._stale.clear())
            return seconds
        if self._late_round_count:
            self._late_round_count -= 1
            self._note("late_rounds", "a client")
            return 0.3 * self._random.random() ** 2
        return 0

    def _made_tick(self, before: Any) -> Any:
        return lambda replica, *more: None if replica in self._stale else before(replica, *more)

    # -- nodes ----------------------------------------------------------------------------------

    def _aimed_fault(self) -> None:
        """Hit the leader at an entry: before anything has left its memory, or soon after."""
        topology = self._inspector.topology
        if topology is not None and topology.is_shared:
            self._targets.add((JointCommit, "applied"))
        self._targets.add(self._random.choice(TARGETS))

    def _reached(self, name: str, step: object, moment: str) -> None:
        if (type(step), moment) not in self._targets or self._is_over:
            return
        self._targets.remove((type(step), moment))
        machine, blow = self._machine(name), self._random.choice(BLOWS)
        delays = self._plan.disks.sync_seconds + 2 * self._plan.links.delay_seconds

        def strike() -> None:
            if machine.is_up and not machine.is_frozen:
                self.counts[f"aimed: {blow}"] += 1
                self._note(f"aimed at {type(step).__name__} {moment}", name, blow)
                self._strike(machine, blow)

        self._in(self._random.choice((0.0, 2 * delays * self._random.random())), strike)

    def _strike(self, machine: SupervisedMachine, blow: str) -> None:
        seconds = self._seconds(1.5)
        if blow == "crash":
            self._down(machine, seconds)
        elif blow == "crash all":
            for each in self._machines:
                if each.is_up:
                    self._down(each, self._seconds(0.3))
        elif blow == "freeze":
            self._freeze_for(machine, seconds + 0.5, "leader_freeze")
        elif blow == "isolate":
            self._isolate(machine, seconds + 0.5)
        elif blow == "hand over":
            machine.host.callLater(0, self._hand_over, machine.name)
        elif machine.disk.problem is None:
            self._fill(machine, seconds)

    def _isolate(self, machine: SupervisedMachine, seconds: float) -> None:
        """Clients still reach it."""
        alone: Any = [machine.ip]
        rest: Any = [each.ip for each in self._machines if each is not machine]
        self._cuts = number = self._cuts + 1
        self._network.cuts = between(alone, rest) | between(rest, alone)  # type: ignore[assignment]
        self._in(seconds, lambda: self._mend(number))

    def _hand_over(self, name: str) -> None:
        for replica in self._inspector.present(name):
            others = [id for id in replica.raft.configuration.voters if id != replica.raft.replica]
            if replica.leads and others:
                replica.hand_over(self._random.choice(others))
