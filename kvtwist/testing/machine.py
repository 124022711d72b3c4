"""A machine with one node, which can crash and restart."""

from __future__ import annotations

from random import Random

from twisted.internet.defer import Deferred, succeed

from kvtwist.errors import KvtwistError, StorageError
from kvtwist.service import Node, NodeConfig
from kvtwist.testing.disk import Disk, DiskQuality
from kvtwist.testing.network import Host, Network

FAILED_SECONDS_MAX = 0.2
"""A process runs at most this long after its node has stopped by itself."""


class Machine:
    """A machine.

    :param random: decides what the node and the disk do by chance.
    :ivar config: the settings of the node at its next start.
    :ivar node: the running node, or the last one.
    :ivar is_up: whether it runs. It can be frozen.
    :ivar is_stopping: whether it is being stopped properly.
    :ivar error: why the last node has stopped by itself, if it has.
    :ivar wall_error_seconds: how far its wall clock is ahead.
    """

    host: Host
    node: Node

    def __init__(
        self,
        config: NodeConfig,
        network: Network,
        random: Random,
        disks: DiskQuality,
        clock_rate: float = 1.0,
    ) -> None:
        self.name = config.name
        self.address = config.listen
        self.ip = config.listen.host
        self.config = config
        self.random = random
        self.disk = Disk(random, disks)
        self.is_up = False
        self.is_stopping = False
        self.start_count = 0
        self.error: KvtwistError | None = None
        self.wall_error_seconds = 0.0
        self.network = network
        self._clock_rate = clock_rate

    @property
    def is_frozen(self) -> bool:
        return self.is_up and self.host.is_frozen

    def start(self) -> None:
        """Start the machine and its node."""
        if self.is_up:
            return
        self.start_count += 1
        self.is_up, self.is_stopping, self.error = True, False, None
        self.network.trace.add("start", self.name, self.start_count)
        self.host = self.network.boot(self.ip, self._clock_rate)
        start_count = self.start_count

        def on_fatal_error(error: KvtwistError) -> None:
            if start_count == self.start_count and self.is_up:
                self.gave_up(error)

        self.node = Node(
            self.host,
            self.config,
            on_fatal_error=on_fatal_error,
            identity=f"{self.random.getrandbits(128):032x}",
            random=self.random.random,
            wall_seconds=lambda: 1e9 + self.network.clock.now + self.wall_error_seconds,
            open_storage=self.disk.open,
        )
        try:
            self.node.privilegedStartService()
            self.node.startService()
        except StorageError as error:
            self.gave_up(error)
            self.end_process(start_count)

    def gave_up(self, error: KvtwistError) -> None:
        """The node has stopped by itself. Its process ends a little later."""
        self.error = error
        self.network.trace.add("gave up", self.name, error)
        seconds = FAILED_SECONDS_MAX * self.random.random()
        self.network.clock.after(seconds, self.end_process, self.start_count)

    def end_process(self, start_count: int) -> None:
        """End the process that was started as number *start_count*, if it still runs."""
        if start_count == self.start_count and self.is_up:
            self.crash("killed")

    def crash(self, how: str) -> None:
        """The machine stops at once: see `kvtwist.testing.network.Host.die`."""
        if self.is_up:
            self.is_up = False
            self.host.die(how)
            self.disk.crash()
            self.network.trace.add("down", self.name, how)

    def stop(self) -> Deferred[None]:
        """Stop the node properly, and then its process."""
        if not self.is_up or self.is_stopping or self.host.is_frozen:
            return succeed(None)
        self.is_stopping = True
        start_count = self.start_count
        self.network.trace.add("stop", self.name)

        def ended(_: object) -> None:
            if start_count == self.start_count and self.is_up:
                self.crash("killed")

        ending: Deferred[None] = self.node.stopService()
        return ending.addBoth(ended)
