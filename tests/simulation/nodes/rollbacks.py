"""A fault: a machine starts from an earlier snapshot of its disk.

Here each other member has evidence, so the copy must never count for anything. For the ledger, the
disk is lost. `tests.node.membership.test_any_rollback` has the runs in which members lack evidence.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random

from kvtwist.core.cluster.sync_history import is_behind
from kvtwist.storage.directory import read_map, read_sync_histories
from kvtwist.testing.disk import Disk
from tests.simulation.nodes.invariants import Inspector
from tests.simulation.nodes.supervised import SupervisedMachine

ATTEMPTS = 6


class Rollbacks:
    """:param note: and *later*: as for `tests.simulation.nodes.operator.Operator`."""

    def __init__(
        self,
        random: Random,
        machines: Sequence[SupervisedMachine],
        inspector: Inspector,
        note: Callable[..., None],
        later: Callable[[float, Callable[[], None]], None],
    ) -> None:
        self._random = random
        self._machines = {each.name: each for each in machines}
        self._inspector = inspector
        self._note = note
        self._later = later

    def snapshot(self, machine: SupervisedMachine) -> None:
        """Copy the disk now, and put the copy back when the cluster can spare the disk."""
        disk, copy = machine.disk, machine.disk.copy()
        identity = self._inspector.ledger.identity_on_disk(machine.name)

        def attempt(left: int) -> None:
            is_same = identity == self._inspector.ledger.identity_on_disk(machine.name)
            if identity is None or machine.disk is not disk or machine.is_spare or not is_same:
                return
            if self._can_roll_back(machine, identity, copy):
                self._roll_back(machine, identity, copy)
            elif left:
                self._later(0.5, lambda: attempt(left - 1))

        self._later(0.2 + 3 * self._random.random() ** 2, lambda: attempt(ATTEMPTS))

    def _can_roll_back(self, machine: SupervisedMachine, identity: str, copy: Disk) -> bool:
        ledger, topology = self._inspector.ledger, read_map(copy.synced)
        if topology is None or not self._inspector.can_lose(machine.name, for_good=True):
            return False
        own = read_sync_histories(copy.synced).get(identity, ())
        return all(
            ledger.identity_on_disk(each.name) == each.identity not in ledger.rolled_back
            and is_behind(
                own, read_sync_histories(ledger.disks[each.name].synced).get(identity, ())
            )
            for each in topology.members
            if each.name != machine.name
        )

    def _roll_back(self, machine: SupervisedMachine, identity: str, copy: Disk) -> None:
        self._note("rollback", machine.name)
        machine.crash(self._random.choice(("killed", "power")))
        machine.disk = copy
        self._inspector.ledger.insert(machine.name, copy)
        self._inspector.ledger.rolled_back.add(identity)
        self._later(self._random.random() ** 2, machine.start)
