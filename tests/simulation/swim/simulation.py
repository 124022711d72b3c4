"""Random runs: members fail in all ways, and unknown nodes tell lies. Then the faults end.

`run` raises `Violation` if a rule is broken. The name of the rule is that of the function or method
that checks it.
"""

from __future__ import annotations

from collections.abc import Iterable

from kvtwist.core.swim import GossipUpdate, Kind, Message, State
from kvtwist.core.swim.gossip_updates import PLAUSIBLE_MAX
from kvtwist.core.swim.messages import ACCUSERS_MAX, GOSSIP_UPDATES_MAX
from kvtwist.core.swim.swim import LATE_TICKS
from tests.simulation.swim.world import Machine, World

FAULTS = 12
SECONDS_BETWEEN = (3, 30)
"""Faults follow each other quickly in some runs. In the others, members are declared dead."""
PROBE_SECONDS_MAX = 9
"""A node with the worst health waits so long for an answer. So a probe that began during the faults
can still fail."""
RECOVERY_SECONDS_MAX = 180
"""Two members need 24 seconds for each death. A node with the worst health needs 45 to recover."""
CALM_SECONDS = 30
WIRE_MAX = (1 << 63) - 1


class Violation(AssertionError):
    """A rule was broken."""


class CheckedWorld(World):
    """Checks each message, and each tick."""

    def work(self, machine: Machine, inbox: Iterable[tuple[str, Message | None]]) -> None:
        if machine.missed >= LATE_TICKS:
            self.late_node_accuses_nobody(machine)
        super().work(machine, inbox)

    def late_node_accuses_nobody(self, machine: Machine) -> None:
        """W7: its messages are still unread."""
        machine.swim.tick(machine.missed)
        machine.missed = 0
        if changes := machine.swim.take_changes():
            raise Violation(f"late_node_accuses_nobody: {machine.identity} reports {changes}")

    def receive(self, machine: Machine, sender: str, message: Message) -> None:
        super().receive(machine, sender, message)
        if sender in self.machines:
            for told in message.gossip_updates[:GOSSIP_UPDATES_MAX]:
                self.newest_gossip_update_counts(machine, told)

    def newest_gossip_update_counts(self, machine: Machine, told: GossipUpdate) -> None:
        """W3: a gossip update that is older than another one must not have an effect later."""
        if (
            told.identity not in self.machines
            or told.state is State.SILENT
            or told.incarnation > PLAUSIBLE_MAX
        ):
            return  # a lie
        known = machine.swim._members.gossip_update(told.identity)
        if known.rank < told.rank:
            raise Violation(
                f"newest_gossip_update_counts: {machine.identity} has {known} after {told}"
            )

    def _send(self, sender: str, to: str, message: Message | None) -> None:
        if message is not None:
            self.message_is_limited(message)
        super()._send(sender, to, message)

    def message_is_limited(self, message: Message) -> None:
        """W6: members are in the map, and all fields fit on the wire."""
        gossip_updates = message.gossip_updates
        if (
            len(gossip_updates) > GOSSIP_UPDATES_MAX
            or any(len(each.accusers) > ACCUSERS_MAX for each in gossip_updates)
            or any(each.incarnation > WIRE_MAX for each in gossip_updates)
            or not {each.identity for each in gossip_updates} <= set(self.machines)
        ):
            raise Violation(f"message_is_limited: {message}")


def run(seed: int) -> CheckedWorld:
    """Let members fail for a while. Then each running member must see how the others are.

    :raises Violation: when a rule is broken.
    """
    world = CheckedWorld(
        members=2 + seed % 7, seed=seed, has_node_heartbeats=seed % 2 == 0, loss=(seed % 3) * 0.1
    )
    seconds = world.random.choice(SECONDS_BETWEEN)
    for _ in range(FAULTS):
        _fail(world)
        world.run(world.random.uniform(0, 2 * seconds))
    _end_faults(world)
    world.run(PROBE_SECONDS_MAX)
    for _ in range(RECOVERY_SECONDS_MAX):
        world.run(1)
        if not (wrong := _wrong_views(world)):
            break
    else:
        raise Violation(f"all_agree_in_the_end: {wrong}")
    world.changes.clear()
    world.run(CALM_SECONDS)
    if world.changes:
        raise Violation(f"nothing_changes_afterwards: {world.changes}")
    return world


def _fail(world: World) -> None:
    """A fault begins or ends."""
    random = world.random
    machines = list(world.machines.values())
    machine = random.choice(machines)
    match random.randrange(8):
        case 0 if not machine.is_down:
            world.kill(machine)
        case 0 | 1 if machine.is_down:
            world.start(machine)
        case 1:
            world.kill(machine)
            world.start(machine)
        case 2:
            machine.is_frozen = not machine.is_frozen
        case 3:
            machine.is_slow = not machine.is_slow
        case 4 | 5:
            names = list(world.machines)
            world.island = () if world.island else random.sample(names, len(names) // 2)
        case 6 if len(machines) > 2 and random.random() < 0.3:
            world.remove(machine)
        case _:
            _lie(world, machine)


def _lie(world: World, liar: Machine) -> None:
    """A member says what no correct member would: about another member, and about one that does not
    exist."""
    names = list(world.machines)
    gossip_updates = tuple(
        GossipUpdate(
            identity,
            world.random.choice(list(State)),
            world.random.choice([0, 1 << 20, 1 << 40, WIRE_MAX]),
            ("nobody", liar.identity, liar.identity, liar.identity),
        )
        for identity in (world.random.choice(names), "nobody")
    )
    for name in names:
        if name != liar.identity:
            world.machines[name].inbox.append(
                (liar.identity, Message(Kind.PING, "", gossip_updates))
            )


def _end_faults(world: World) -> None:
    """Members that are down stay so."""
    world.island, world.loss = (), 0.0
    for machine in world.machines.values():
        machine.is_frozen = machine.is_slow = False


def _wrong_views(world: World) -> dict[str, set[State]]:
    """The members that others see wrongly, and how they see them."""
    return {
        name: views
        for name, machine in world.machines.items()
        if (views := world.views(name)) - {State.DEAD if machine.is_down else State.ALIVE}
    }
