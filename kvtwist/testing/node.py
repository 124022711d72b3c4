"""One node of a simulated cluster, and what can happen to it."""

from __future__ import annotations

from twisted.internet.defer import Deferred

from kvtwist.errors import KvtwistError, StoreFailed
from kvtwist.testing.disk import failed, full
from kvtwist.testing.machine import Machine


class SimulatedNode:
    """A node on its own machine. `SimulatedCluster.node` returns it.

    Its data survives everything that can happen here: when the node starts again, it has all writes
    that it had acknowledged.
    """

    def __init__(self, machine: Machine) -> None:
        self._machine = machine

    def __repr__(self) -> str:
        return f"<{self.name}: {self.state}>"

    @property
    def name(self) -> str:
        """The name of the node, such as ``"node-1"``."""
        return self._machine.name

    @property
    def state(self) -> str:
        """The state of the node: ``"up"``, ``"down"`` or ``"frozen"``."""
        machine = self._machine
        return "frozen" if machine.is_frozen else "up" if machine.is_up else "down"

    @property
    def error(self) -> KvtwistError | None:
        """Why the node has stopped by itself, such as a failed disk, or ``None``."""
        return self._machine.error

    def start(self) -> None:
        """Start the node again.

        :raises KvtwistError: when it cannot start, for example because its disk is full.
        """
        machine = self._machine
        if machine.is_frozen:
            raise RuntimeError(f"{self.name} is frozen, and not stopped: use wake()")
        if isinstance(machine.disk.problem, StoreFailed):
            machine.disk.problem = None
        machine.start()
        if machine.error is not None:
            raise machine.error

    def stop(self) -> Deferred[None]:
        """Shut the node down cleanly, as SIGTERM does.

        It first hands its partitions to other nodes. The Deferred fires when it has stopped.
        """
        if self._machine.is_frozen:
            raise RuntimeError(f"{self.name} is frozen, so it cannot stop: use wake() or kill()")
        return self._machine.stop()

    def kill(self) -> None:
        """Kill the node, as ``kill -9`` does. Its peers see their connections close."""
        self._machine.crash("killed")

    def cut_power(self) -> None:
        """Cut the node's power. Its peers notice only that it no longer answers."""
        self._machine.crash("power")

    def freeze(self) -> None:
        """Pause the node until you call `wake`. Its connections stay open."""
        self._check_up("freeze")
        self._machine.host.freeze()

    def wake(self) -> None:
        """Resume a frozen node. It first runs everything that is overdue."""
        if self._machine.is_frozen:
            self._machine.host.thaw()

    def fill_disk(self) -> None:
        """Fill the disk until `free_disk_space`. The node refuses writes, and others take over."""
        self._machine.disk.problem = full()

    def free_disk_space(self) -> None:
        """Make room on the disk again. The node soon continues by itself."""
        self._machine.disk.problem = None

    def break_disk(self) -> None:
        """Make the next disk write fail, which stops the node. `start` gives it a working disk."""
        self._check_up("break the disk of")
        self._machine.disk.problem = failed()

    def _check_up(self, what: str) -> None:
        if not self._machine.is_up:
            raise RuntimeError(f"cannot {what} {self.name}, because it is down: use start() first")
