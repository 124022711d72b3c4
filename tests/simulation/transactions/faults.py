"""Failures between the entries of a transaction, in addition to those of any run."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import product
from typing import Any

from twisted.internet.task import deferLater

from kvtwist.core.state.steps import Begin, Commit, Decide, Forget, Prepare, Resolve
from kvtwist.errors import KvtwistError
from kvtwist.node.membership.versions import MemberVersions
from kvtwist.node.replication.replica import Replica
from kvtwist.node.transactions.participant import Participants
from tests.simulation.nodes.faults import Nemesis
from tests.simulation.nodes.supervised import SupervisedMachine
from tests.simulation.planting import Patch
from tests.simulation.raft.network import between

TARGETS = (*product((Prepare, Commit, Resolve, Forget), ("proposed", "applied")),)
"""An entry is applied first by its leader, which has not told anybody yet."""
OLD_TARGETS = ((Begin, "applied"), (Decide, "proposed"), (Decide, "applied"))
OLD_EVERY = 4
"""In one of so many runs, each node coordinates as at cluster version 3 for a time of its own."""
BLOWS = (*["crash"] * 4, "crash all", "freeze", "isolate", "hand over", "fill disk")
REPEATED_TRANSACTIONS = 4
"""At each fault, because the copies of most can change nothing."""


class Saboteur(Nemesis):
    """Each of its faults waits for the next step that suits it."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._targets: set[tuple[type, str]] = set()
        self._holding: Counter[type] = Counter()
        self._repeating = 0
        self._prepares: dict[tuple[int, int, int], Prepare] = {}
        is_old = self._plan.seed % OLD_EVERY == OLD_EVERY - 1
        self._old = {each.name for each in self._machines if is_old}

    def begin(self) -> None:
        super().begin()
        for name in sorted(self._old):
            seconds = 2 * self._plan.chaos_seconds * self._random.random()
            self._in(seconds, partial(self._old.discard, name))
        self._in(0.7 * self._plan.chaos_seconds * self._random.random(), self._aimed_fault)
        if "repeated_steps" in self._plan.faults:
            self._repeated_steps()

    @contextmanager
    def watching(self) -> Iterator[None]:
        """A context in which it sees the steps of all nodes."""

        def made_propose(before: Any) -> Any:
            def propose(participants: Participants, number: int, step: Any) -> Any:
                self._reached(participants._name, step, "proposed")
                return before(participants, number, step)

            return propose

        def made_carry_out(before: Any) -> Any:
            def _carry_out(replica: Replica, entry: Any, command: Any) -> None:
                before(replica, entry, command)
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
                self._sent(participants, before, number, step)
                return answer

            return _send

        def made_has(before: Any) -> Any:
            return lambda own, at: own._cluster.me.name not in self._old and before(own, at)

        patch = Patch()
        try:
            patch.replace(MemberVersions, "has", made_has)
            patch.replace(Participants, "propose", made_propose)
            patch.replace(Participants, "_send", made_send)
            patch.replace(Replica, "_carry_out", made_carry_out)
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

    # -- nodes ----------------------------------------------------------------------------------

    def _aimed_fault(self) -> None:
        """Hit the leader at an entry: before anything has left its memory, or soon after."""
        self._targets.add(self._random.choice(TARGETS + 3 * OLD_TARGETS * bool(self._old)))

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
            alone: Any = [machine.ip]
            rest: Any = [each.ip for each in self._machines if each is not machine]
            self._cuts = number = self._cuts + 1
            self._network.cuts = between(alone, rest) | between(rest, alone)  # type: ignore[assignment]
            self._in(seconds + 0.5, lambda: self._mend(number))
        elif blow == "hand over":
            machine.host.callLater(0, self._hand_over, machine.name)
        elif machine.disk.trouble is None:
            self._fill(machine, seconds)

    def _hand_over(self, name: str) -> None:
        for replica in self._inspector.present(name):
            others = [id for id in replica.raft.configuration.voters if id != replica.raft.replica]
            if replica.leads and others:
                replica.hand_over(self._random.choice(others))
