"""A person who changes the members of the cluster while it works, as ``kvcli member`` does."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from random import Random
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from kvtwist.client import Client
from kvtwist.core.cluster.groups import LEAVING, META
from kvtwist.core.cluster.topology import ACTIVE, JOINING, LOST
from kvtwist.errors import ConfigurationError, HasLeft, KvtwistError, Refused
from kvtwist.testing.disk import Disk
from kvtwist.testing.network import Network
from kvtwist.wire.commands import ChangeMap
from tests.simulation.nodes.invariants import Inspector
from tests.simulation.nodes.supervised import SupervisedMachine

OPERATOR_IP: Final = "10.0.3.2"
ANSWER_MS: Final = 2000
PAUSE_SECONDS: Final = 0.3


class Operator:
    """Such a person. Each method is one kind of change.

    :param note: notes that something was done: what, at which machine, and how.
    :param later: calls a function after so many seconds, unless the faults have ended before.
    :param members_changed: called when a machine runs a member from now on, or does not any more.
    """

    def __init__(
        self,
        random: Random,
        network: Network,
        machines: Sequence[SupervisedMachine],
        inspector: Inspector,
        note: Callable[..., None],
        later: Callable[[float, Callable[[], None]], None],
        members_changed: Callable[[], None],
    ) -> None:
        self._random = random
        self._network = network
        self._machines = machines
        self._inspector = inspector
        self._note = note
        self._later = later
        self._members_changed = members_changed
        self._tasks = 0
        self._other_disks: dict[str, list[Disk]] = {}
        for machine in machines:
            machine.on_end = self._has_ended

    def begin(self) -> None:
        """The cluster is founded."""
        self._host = self._network.boot(OPERATOR_IP)
        addresses = [str(each.address) for each in self._machines if not each.is_spare]
        self._client = Client(self._host, addresses, insecure=True, random=self._random.random)

    @property
    def is_busy(self) -> bool:
        """Whether this person still waits for the result of a change."""
        return self._tasks > 0

    # -- the changes ----------------------------------------------------------------------------

    def join(self) -> None:
        """One or two spare machines join."""
        for machine in self._spares()[: self._count()]:
            self._note("join", machine.name)
            self._renew(machine)
            machine.start()

    def finish(self) -> None:
        """There are no more faults. Nodes that could not join yet are started again with the
        addresses that the members have now. So are those whose log asks for it."""
        for disks in self._other_disks.values():  # `_exchange` may still put one back
            for disk in disks:
                calm(disk)
                disk.problem = None
        to_restart = self._inspector.to_restart()
        for machine in self._machines:
            if machine.is_up and (machine.node.cluster.saved is None or machine.name in to_restart):
                machine.crash("killed")
                machine.start()

    def decommission(self) -> None:
        """One or two members leave."""
        names = [machine.name for machine in self._machines if self._state(machine) == ACTIVE]
        leaving = names and self._random.sample(names, min(len(names), self._count()))
        if leaving:
            self._begin("decommission", *leaving)

    def prefer_leaders(self) -> None:
        """Move the leaders to a node or a zone, and soon to another one."""
        config = self._random.choice([each.config for each in self._machines if not each.is_spare])
        place = f"zone:{config.zone}" if config.zone else f"node:{config.name}"
        self._begin("set", "leaders", place)
        self._later(1 + 5 * self._random.random(), self.prefer_leaders)

    def switch_layout(self) -> None:
        """Mostly to the other one."""
        assert self._inspector.topology is not None
        other = "each" if self._inspector.topology.is_shared else "one"
        self._begin("set", "groups", self._random.choice((other, other, other, "auto")))

    def join_or_leave(self) -> None:
        """Let replicas move."""
        if self._spares():
            self.join()
        else:
            self.decommission()

    def recommission(self) -> None:
        """A member leaves, and soon it has to stay."""
        running = [each for each in self._machines if not each.is_spare]
        leaving = [each.name for each in running if self._state(each) == LEAVING]
        if leaving:
            self._begin("recommission", self._random.choice(leaving))
            return
        names = [machine.name for machine in running if self._state(machine) == ACTIVE]
        if names:
            name = self._random.choice(names)
            self._begin("decommission", name)
            seconds = 2 * self._random.random() ** 2
            self._later(seconds, lambda: self._begin("recommission", name))

    def replace(self, machine: SupervisedMachine | None = None) -> None:
        """A member loses its disk. It comes back with an empty one. Sometimes the old disk is found
        again, and somebody puts it back."""
        machine = machine or self._expendable()
        if machine is not None:
            self._note("replace", machine.name)
            self._inspector.will_lose(machine.name)
            machine.crash(self._random.choice(("killed", "power")))
            old = machine.disk
            self._renew(machine, replaces=True)
            self._later(2 * self._random.random(), machine.start)
            if self._random.random() < 0.4:
                self._later(1 + 3 * self._random.random(), lambda: self._put_back(machine, old))

    def _put_back(self, machine: SupervisedMachine, disk: Disk) -> None:
        """Exchange the disk of a machine for one that it had before, if it can be spared."""
        if not machine.is_spare and self._inspector.can_lose(machine.name):
            self._note("old disk", machine.name)
            self._inspector.will_lose(machine.name)
            machine.crash("power")
            self._other_disks.setdefault(machine.name, []).append(machine.disk)
            self._insert(machine, disk)
            machine.start()

    def remove(self) -> None:
        """A machine is gone for good. Others get its replicas: at once, or when it has been silent
        for long."""
        machine = self._expendable()
        if machine is not None:
            self._note("remove", machine.name)
            self._inspector.will_lose(machine.name)
            machine.crash(self._random.choice(("killed", "power")))
            self._insert(machine, machine.empty_disk())
            machine.is_spare = True
            self._members_changed()
            self._tasks += 1
            seconds = self._random.choice((0.0, 1.0, 6.0))
            removing = deferLater(self._host, seconds, lambda: None)
            removing.addCallback(lambda _: Deferred.fromCoroutine(self._remove(machine)))
            removing.addBoth(self._task_ended)

    def can_retire(self, machine: SupervisedMachine) -> bool:
        """Whether this is an active member that the cluster can do without from now on."""
        return (
            self._state(machine) == ACTIVE
            and not machine.is_spare
            and not self._other_disks.get(machine.name)
            and self._inspector.ledger.map_on_disk(machine.name) is not None
            and self._inspector.can_lose(machine.name, for_good=True)
        )

    def retire(self, machine: SupervisedMachine) -> None:
        """Decommission a member whose disk is full. Make room only if the cluster refuses."""
        self._tasks += 1
        Deferred.fromCoroutine(self._retire(machine)).addBoth(self._task_ended)

    async def _retire(self, machine: SupervisedMachine) -> None:
        while not machine.is_spare:
            state = self._state(machine)
            if state is None and not machine.is_up:  # it cannot start, so it never learns of it
                machine.is_spare = True
                self._members_changed()
            elif state not in (None, LEAVING) and await self._ask("decommission", machine.name):
                machine.disk.problem = None
                return
            await deferLater(self._host, PAUSE_SECONDS, lambda: None)
        self._note("left with a full disk", machine.name)

    def absence(self, until_lost: bool = False) -> None:
        """A member stays away for long. Others get its replicas. Sometimes it is removed. It comes
        back with its disk.

        :param until_lost: it stays away until the others can give it up, and nobody removes it.
        """
        machine = self._choose(ACTIVE)
        if machine is None:
            return
        seconds = (8 if until_lost else 3) + 4 * self._random.random()
        self._note("absence", machine.name, round(seconds, 3))
        if self._random.random() < 0.4:
            host = machine.host
            host.freeze()
            self._later(seconds, lambda: host.thaw() if host.is_frozen else None)
        else:
            machine.crash(self._random.choice(("killed", "power")))
            self._later(seconds, machine.start)
        if not until_lost and self._random.random() < 0.3:
            self._later(seconds / 2, lambda: self._begin("remove", machine.name))

    def unheard(self) -> None:
        """The controller does not hear a member, and all others do."""
        machine, controller = self._choose(ACTIVE), self._controller()
        if machine is not None and controller is not None and controller is not machine:
            self._note("unheard", machine.name, controller.name)
            self._network.cuts = cut = frozenset({(machine.ip, controller.ip)})
            self._later(4 + 3 * self._random.random(), lambda: self._mend(cut))

    def _controller(self) -> SupervisedMachine | None:
        """The machine of the node that changes the map now."""
        leading = (
            machine
            for machine in self._machines
            for replica in self._inspector.present(machine.name)
            if replica.group == META and replica.leads
        )
        return next(leading, None)

    def _mend(self, cut: frozenset[tuple[str, str]]) -> None:
        if self._network.cuts is cut:
            self._network.cuts = frozenset()

    # -- requests -------------------------------------------------------------------------------

    def _begin(self, change: str, *names: str) -> None:
        """Ask for a change, in the background."""
        self._note(change, " ".join(names))
        self._tasks += 1
        asking = Deferred.fromCoroutine(self._ask(change, *names))
        asking.addBoth(self._task_ended)

    def _task_ended(self, result: object) -> None:
        self._tasks -= 1
        if isinstance(result, Failure):
            self._inspector.wrong("operator_gets_answers", result.getTraceback())

    async def _ask(self, change: str, *names: str) -> str:
        """Ask any member until there is an answer. Returns the reason if the cluster refuses, and
        nothing if it agrees."""
        subjects = [*names] if change in ("recommission", "set") else [*map(self._full_name, names)]
        while True:
            machine = self._random.choice([each for each in self._machines if not each.is_spare])
            asked = {"change": change, "subjects": subjects, "timeout_ms": ANSWER_MS}
            try:
                await self._client.ask(machine.address, ChangeMap, asked, 2 * ANSWER_MS / 1000)
            except Refused as error:
                self._note(f"refused: {change}", " ".join(names), error)
                return str(error)
            except KvtwistError:
                await deferLater(self._host, PAUSE_SECONDS, lambda: None)
            else:
                return ""

    async def _remove(self, machine: SupervisedMachine) -> None:
        """Remove a member whose machine is gone. An earlier request to let it stay may still be
        under way, so look until the map lacks it. If too few would remain, it gets a new machine.
        """
        while machine.is_spare and self._state(machine) is not None:
            if "would remain" in await self._ask("remove", machine.name):
                self._renew(machine, replaces=True)
                machine.start()
                return
            await deferLater(self._host, PAUSE_SECONDS, lambda: None)

    # -- the nodes ------------------------------------------------------------------------------

    def _count(self) -> int:
        return self._random.choice((1, 1, 2))

    def _state(self, machine: SupervisedMachine) -> str | None:
        """The state of the member in the map; ``None`` if it is none."""
        topology = self._inspector.topology
        members = topology.members if topology is not None else ()
        return next((each.state for each in members if each.name == machine.name), None)

    def _full_name(self, name: str) -> str:
        """The full name of a member, as ``kvcli member`` sends it."""
        assert self._inspector.topology is not None
        members = self._inspector.topology.members
        return next((each.full_name for each in members if each.name == name), name)

    def _spares(self) -> list[SupervisedMachine]:
        """The machines that can join."""
        return [
            each
            for each in self._machines
            if each.is_spare and not each.is_up and self._state(each) is None
        ]

    def _choose(self, *states: str) -> SupervisedMachine | None:
        """A running member in one of these states."""
        running = [
            each
            for each in self._machines
            if each.is_up and not each.is_frozen and self._state(each) in states
        ]
        return self._random.choice(running) if running else None

    def _expendable(self) -> SupervisedMachine | None:
        """A member whose disk can be lost. Each group has a majority without it."""
        machine = self._choose(JOINING, ACTIVE, LOST, LEAVING)
        if machine is None or not self._inspector.can_lose(machine.name):
            return None
        return machine

    def _insert(self, machine: SupervisedMachine, disk: Disk) -> None:
        machine.disk = disk
        self._inspector.ledger.insert(machine.name, disk)

    def _renew(self, machine: SupervisedMachine, replaces: bool = False) -> None:
        """Give a machine an empty disk. Its node joins the cluster at its next start."""
        self._insert(machine, machine.empty_disk())
        self._other_disks.pop(machine.name, None)
        running = (each for each in self._machines if not each.is_spare)
        others = [each.address for each in running if each is not machine]
        known = self._random.sample(others, self._random.randrange(1, len(others) + 1))
        machine.config = replace(
            machine.config, founders=(), join=tuple(known), replace=replaces, advertise=None
        )
        machine.is_spare = False
        self._members_changed()

    def _has_ended(self, machine: SupervisedMachine, error: KvtwistError) -> None:
        """A node has ended by itself. That is right if it is no member any more, or if the cluster
        does not let it join yet."""
        topology = self._inspector.committed or self._inspector.topology
        cluster = machine.node.cluster
        assert topology is not None
        is_member = any(each.identity == cluster.me.identity for each in topology.members)
        if is_member or not isinstance(error, HasLeft | ConfigurationError):
            what = f"{machine.name}: {type(error).__name__}: {error}"
            self._inspector.wrong("nodes_do_not_give_up", what)
        if "leave out --replace" in str(error):  # the member has left in the meantime
            machine.config = replace(machine.config, replace=False)
        if self._other_disks.get(machine.name):
            self._network.clock.after(0.0, self._exchange, machine)
        elif cluster.saved is not None or "removed or replaced" in str(error):
            machine.is_spare = True
            self._members_changed()

    def _exchange(self, machine: SupervisedMachine) -> None:
        """The cluster does not accept the disk of a machine any more. Insert another one."""
        machine.crash("killed")
        self._insert(machine, self._other_disks[machine.name].pop())
        machine.start()


def calm(disk: Disk) -> None:
    """End all that makes *disk* slow."""
    disk.stalled_until = disk.slow_seconds = 0.0
    disk.quality = replace(disk.quality, late=0.0)
