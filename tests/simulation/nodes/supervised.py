"""A machine on which a supervisor starts the node again when it has stopped by itself."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from random import Random

from kvtwist.core.address import Address
from kvtwist.errors import DiskFull, KvtwistError, StoreFailed
from kvtwist.node.limits import Limits
from kvtwist.service import NodeConfig
from kvtwist.testing.disk import Disk
from kvtwist.testing.machine import Machine
from tests.simulation.nodes.plan import Plan
from tests.simulation.nodes.world import DOMAIN, World

PORT = 8001
RESTART_SECONDS_MAX = 1.5
"""The longest time until the node is started again."""


def address_of(number: int, plan: Plan) -> Address:
    return Address(f"host-{number}{DOMAIN}" if plan.has_names else f"10.0.0.{number}", PORT)


def swap_ips(one: SupervisedMachine, other: SupervisedMachine) -> None:
    """Two machines that are down exchange their IP addresses. Host names move with them."""
    first, second, ips = one.address, other.address, one.network.ips
    if ips:
        ips[first.host], ips[second.host] = ips[second.host], ips[first.host]
        first, second = second, first
    one.move(second)
    other.move(first)


class SupervisedMachine(Machine):
    """Such a machine.

    :param number: the first machines are founders. The others are spare ones.
    :param gone: called with the machine's name when its node has stopped.

    :ivar is_spare: whether its node does not run, and must not be started.
    :ivar on_end: called when the node has ended by itself, and its disk works. It raises an error
        if that is a bug.
    """

    def __init__(
        self,
        number: int,
        plan: Plan,
        network: World,
        founders: Sequence[Address],
        clock_rate: float,
        gone: Callable[[str], None],
    ) -> None:
        limits = Limits(watch_bytes_max=plan.watch_bytes)
        if plan.cache_share_bytes:
            limits = replace(limits, evictable_bytes_max=plan.cache_share_bytes * plan.partitions)
        config = NodeConfig(
            name=f"node-{number}",
            listen=address_of(number, plan),
            founders=tuple(founders),
            zone=f"zone-{number % plan.zones}" if plan.zones else "",
            partitions=plan.partitions,
            replicas=plan.replicas,
            limits=limits,
            insecure=True,
            groups=plan.groups,
        )
        random = Random(f"{config.name} {plan.seed}")
        super().__init__(config, network, random, plan.disks, clock_rate)
        if plan.has_names:
            self.ip = network.ips[self.address.host] = f"10.0.0.{number}"
        self.is_spare = number > len(founders)
        self.on_end: Callable[[SupervisedMachine, KvtwistError], None] = lambda machine, error: None
        self._gone = gone

    def move(self, address: Address) -> None:
        """Let the node have another address from its next start on. The machine is down."""
        join = tuple(self.address if each == address else each for each in self.config.join)
        self.address, self.ip = address, self.network.ip_of(address.host)
        self.config = replace(self.config, listen=address, advertise=None, join=join)

    def advertise(self, address: Address | None) -> None:
        """Restart the node with this ``--advertise``, or without the option."""
        self.config = replace(self.config, advertise=address)
        if self.is_up:
            self.crash("killed")
            self.start()

    def know(self, members: Sequence[Address]) -> None:
        """Name these members in the command line of the next start."""
        if self.config.join:
            others = tuple(each for each in members if each != self.address)
            self.config = replace(self.config, join=others or self.config.join)
        else:
            self.config = replace(self.config, founders=tuple(members))

    def empty_disk(self) -> Disk:
        """A new disk for this machine."""
        disk = Disk(self.random, self.disk.quality)
        disk.counts = self.disk.counts
        return disk

    def start(self) -> None:
        if not self.is_spare:
            super().start()

    def gave_up(self, error: KvtwistError) -> None:
        super().gave_up(error)
        if not isinstance(error, StoreFailed | DiskFull) or self.disk.problem is None:
            self.on_end(self, error)

    def end_process(self, start_count: int) -> None:
        was_up = self.is_up
        super().end_process(start_count)
        if was_up and not self.is_up and self.error is not None:
            seconds = RESTART_SECONDS_MAX * self.random.random()
            self.network.clock.after(seconds, self._restart, start_count)

    def _restart(self, start_count: int) -> None:
        if start_count == self.start_count and not self.is_up:
            if isinstance(self.disk.problem, StoreFailed):
                self.disk.problem = None
            self.start()

    def crash(self, how: str) -> None:
        if self.is_up:
            super().crash(how)
            self._gone(self.name)
