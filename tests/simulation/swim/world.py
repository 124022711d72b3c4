"""Members and a network between them.

A step is a tick of 50 ms. A message needs the same time.

A member is one of these:

* **running**: it counts every tick, and reads its messages.
* **slow**: it runs for a tenth of the time, as with 10 % of a core. Between that, it is frozen.
* **frozen**: it does nothing. Its messages wait, and it reads them afterwards.
* **down**: its messages are lost.

Members that share a Raft group send each other node heartbeats, as nodes do.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from itertools import permutations
from random import Random

from kvtwist.core.swim import Liveness, Message, State, Swim

TICKS_PER_SECOND = 20
NODE_HEARTBEAT_TICKS = 4
PARTITIONS, REPLICAS = 256, 3


class Machine:
    """A member and its machine.

    :ivar inbox: messages to read, with their senders. ``None`` is a node heartbeat.
    :ivar peers: the members that it sends node heartbeats to. A set would have another order in
        each run.
    """

    def __init__(self, identity: str) -> None:
        self.identity = identity
        self.peers: dict[str, None] = {}
        self.inbox: list[tuple[str, Message | None]] = []
        self.start_count = 0
        self.missed = 0
        self.is_down = self.is_frozen = self.is_slow = self.is_paused = False
        self.swim: Swim


class World:
    """A cluster that has just started.

    :param has_node_heartbeats: whether members of the same partition send each other node
        heartbeats.
    :param loss: the share of messages that the network loses.
    :param pause_seconds: how long slow members are frozen on average.

    :ivar step_count: the ticks that have passed.
    :ivar message_count: messages of gossip, without node heartbeats.
    :ivar called_dead: for each member, those that take it for dead.
    :ivar changes: all changes that members have reported: when, who, and which.
    """

    def __init__(
        self,
        members: int,
        seed: int,
        *,
        has_node_heartbeats: bool = True,
        loss: float = 0.0,
        pause_seconds: float = 0.5,
    ) -> None:
        self.random = Random(seed)
        self.pause_ticks = pause_seconds * TICKS_PER_SECOND
        self.loss = loss
        self.island: Collection[str] = ()
        self.step_count = self.message_count = 0
        self.machines = {name: Machine(name) for name in (f"m{n}" for n in range(members))}
        self.called_dead: dict[str, set[str]] = {name: set() for name in self.machines}
        self.changes: list[tuple[int, str, Liveness]] = []
        if has_node_heartbeats:
            self._connect()
        for machine in self.machines.values():
            self.start(machine)

    def _connect(self) -> None:
        """Each partition is on random members, which send each other node heartbeats."""
        names = list(self.machines)
        for _ in range(PARTITIONS):
            group = self.random.sample(names, min(REPLICAS, len(names)))
            for one, other in permutations(group, 2):
                self.machines[one].peers[other] = None

    def start(self, machine: Machine) -> None:
        """Start a member, or start it again. It has forgotten everything but its count of
        starts."""
        machine.start_count += 1
        machine.is_down, machine.missed = False, 0
        machine.inbox.clear()
        machine.swim = Swim(machine.identity, machine.start_count, self.random.random)
        machine.swim.follow(list(self.machines))
        for viewers in self.called_dead.values():
            viewers.discard(machine.identity)

    def kill(self, machine: Machine) -> None:
        machine.is_down = True

    def remove(self, machine: Machine) -> None:
        """Stop a member, and remove it from the map."""
        del self.machines[machine.identity], self.called_dead[machine.identity]
        for other in self.machines.values():
            other.peers.pop(machine.identity, None)
            other.swim.follow(list(self.machines))

    # -- time -------------------------------------------------------------------------------------

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds * TICKS_PER_SECOND)):
            self.step()

    def step(self) -> None:
        """Let each member do the work of one tick. It reads messages that were sent earlier."""
        self.step_count += 1
        running = [machine for machine in self.machines.values() if self._runs(machine)]
        inboxes = [machine.inbox for machine in running]
        for machine in running:
            machine.inbox = []
        for machine, inbox in zip(running, inboxes, strict=True):
            self.work(machine, inbox)

    def _runs(self, machine: Machine) -> bool:
        if machine.is_down:
            machine.inbox.clear()
            return False
        if machine.is_slow:
            mean_ticks = self.pause_ticks if machine.is_paused else self.pause_ticks / 10
            if self.random.random() * mean_ticks < 1:
                machine.is_paused = not machine.is_paused
        if machine.is_frozen or (machine.is_slow and machine.is_paused):
            machine.missed += 1
            return False
        return True

    def work(self, machine: Machine, inbox: Iterable[tuple[str, Message | None]]) -> None:
        """The timers of a reactor come first, then its messages."""
        swim, name = machine.swim, machine.identity
        swim.tick(machine.missed)
        machine.missed = 0
        for sender, message in inbox:
            if message is None:
                swim.heard(sender)
            else:
                self.receive(machine, sender, message)
        if self.step_count % NODE_HEARTBEAT_TICKS == 0:
            for peer in machine.peers:
                self._send(name, peer, None)
        for to, message in swim.take_messages():
            self.message_count += 1
            self._send(name, to, message)
        for change in swim.take_changes():
            self._note(name, change)

    def receive(self, machine: Machine, sender: str, message: Message) -> None:
        machine.swim.receive(sender, message)

    def _send(self, sender: str, to: str, message: Message | None) -> None:
        machine = self.machines.get(to)
        if machine is None or (sender in self.island) != (to in self.island):
            return
        if not self.loss or self.random.random() >= self.loss:
            machine.inbox.append((sender, message))

    def _note(self, viewer: str, change: Liveness) -> None:
        self.changes.append((self.step_count, viewer, change))
        if change.identity in self.called_dead:
            viewers = self.called_dead[change.identity]
            if change.state is State.DEAD:
                viewers.add(viewer)
            else:
                viewers.discard(viewer)

    # -- what the members see ---------------------------------------------------------------------

    def views(self, identity: str) -> set[State]:
        """How the other running members see this one."""
        return {
            machine.swim.liveness(identity).state
            for machine in self.machines.values()
            if machine.identity != identity and not machine.is_down
        }

    def is_dead_everywhere(self, identity: str) -> bool:
        viewers = {
            name
            for name, machine in self.machines.items()
            if name != identity and not machine.is_down
        }
        return viewers <= self.called_dead[identity]
