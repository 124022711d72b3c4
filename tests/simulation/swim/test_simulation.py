"""Many members in virtual time: what `docs/internals/failure-detection.md` promises, and the
traps of other systems."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.swim import GossipUpdate, Kind, Message, State
from tests.seeds import seeds
from tests.simulation.planting import planted
from tests.simulation.swim.mutants import MUTANTS, without_lifeguard
from tests.simulation.swim.simulation import CheckedWorld, Violation, run
from tests.simulation.swim.world import TICKS_PER_SECOND, World

CHECKOUT = Path(__file__).resolve().parents[3]
SEEDS = range(20)


class RandomTests(SynchronousTestCase):
    """Random faults."""

    def test_seeds(self) -> None:
        """After any faults, all members agree about who is alive."""
        for seed in seeds(len(SEEDS)):
            run(seed)

    def test_every_hash_seed(self) -> None:
        """Runs with different hash seeds of Python are equal."""
        program = (
            "from tests.simulation.swim.simulation import run\n"
            "print(*[run(seed).random.random() for seed in range(5)])"
        )
        outputs = {
            subprocess.run(
                [sys.executable, "-c", program],
                cwd=CHECKOUT,
                env={**os.environ, "PYTHONHASHSEED": hash_seed},
                capture_output=True,
                check=True,
                timeout=600,
            ).stdout
            for hash_seed in ("1", "4242")
        }
        self.assertEqual(len(outputs), 1, outputs)

    def test_planted_bugs_are_found(self) -> None:
        """One of a few seeds finds each bug (X4)."""
        for name, plant in MUTANTS.items():
            with planted(plant):
                self.assertTrue(any(map(self.fails, SEEDS)), f"{name} was not found")

    def fails(self, seed: int) -> bool:
        try:
            run(seed)
        except Violation:
            return True
        return False


class DeathTests(SynchronousTestCase):
    """How soon the others know that a member has failed."""

    def seconds_until_known(self, members: int, is_frozen: bool = False) -> dict[State, float]:
        """Return the time until the last other member has reported each state."""
        world = World(members, seed=1)
        world.run(30)
        self.assertEqual(world.changes, [])
        failed = world.machines["m1"]
        failed.is_frozen, failed.is_down = is_frozen, not is_frozen
        began = world.step_count
        world.run(30)
        self.assertTrue(world.is_dead_everywhere("m1"))
        self.assertEqual({change.identity for _, _, change in world.changes}, {"m1"})
        return {change.state: (at - began) / TICKS_PER_SECOND for at, _, change in world.changes}

    def test_few_members(self) -> None:
        """With 3, 5 and 10 members, it takes less than 10 s until a member is dead everywhere."""
        for members in (3, 5, 10):
            for is_frozen in (False, True):
                seconds = self.seconds_until_known(members, is_frozen)
                self.assertLessEqual(seconds[State.SILENT], 0.6)
                self.assertLessEqual(seconds[State.SUSPECT], 2)
                self.assertLessEqual(seconds[State.DEAD], 10)

    def test_two_members(self) -> None:
        """W2: nobody can confirm the suspicion of a single node, so it waits for 24 s."""
        seconds = self.seconds_until_known(2)
        self.assertEqual(round(seconds[State.DEAD] - seconds[State.SUSPECT]), 24)

    def test_three_members(self) -> None:
        """W2: of three members, one confirms what the other one says. That is enough."""
        seconds = self.seconds_until_known(3)
        self.assertEqual(round(seconds[State.DEAD] - seconds[State.SUSPECT]), 4)


class HealthyTests(SynchronousTestCase):
    """Healthy members are not declared dead."""

    def test_idle(self) -> None:
        """Five idle members send each other no gossip, and find no fault."""
        world = World(5, seed=1)
        world.run(300)
        self.assertEqual((world.changes, world.message_count), ([], 0))

    def test_slow_member(self) -> None:
        """W7: one of five members has 10 % of a core for a minute. All stay alive."""
        for seed in range(3):
            world = World(5, seed)
            world.machines["m1"].is_slow = True
            world.run(60)
            self.assertEqual({change.identity for _, _, change in world.changes}, {"m1"})
            self.assertNotIn(State.DEAD, {change.state for _, _, change in world.changes})

    def test_lifeguard(self) -> None:
        """Members that stand still for seconds accuse nobody. Without Lifeguard, they do."""

        def healthy_called_dead() -> set[str]:
            world = World(10, seed=1, pause_seconds=5)
            world.machines["m0"].is_slow = True
            world.run(60)
            dead = {each.identity for _, _, each in world.changes if each.state is State.DEAD}
            return dead - {"m0"}

        self.assertEqual(healthy_called_dead(), set())
        with planted(without_lifeguard):
            self.assertGreater(len(healthy_called_dead()), 5)


class ReturnTests(SynchronousTestCase):
    """Members that were away."""

    def assert_all_alive(self, world: World, seconds: float) -> None:
        world.run(seconds)
        self.assertEqual({state for each in world.machines for state in world.views(each)}, {0})

    def test_two_islands(self) -> None:
        """W4: the network is cut until each half takes the other one for dead. After it has healed,
        all members find each other again (qubership-apihub #749)."""
        world = World(10, seed=1, has_node_heartbeats=False)
        world.island = [f"m{number}" for number in range(5)]
        world.run(120)
        self.assertEqual(world.views("m0"), {State.ALIVE, State.DEAD})
        world.island = ()
        self.assert_all_alive(world, 30)

    def test_all_restart(self) -> None:
        """W3: all members restart at once, and are all alive again, although old messages say that
        they are dead (memberlist #311, #345)."""
        world = World(5, seed=1, has_node_heartbeats=False)
        for machine in world.machines.values():
            world.start(machine)
            machine.inbox += [
                (
                    "m1",
                    Message(Kind.GOSSIP_UPDATES, "m1", (GossipUpdate(name, State.DEAD, 3 << 20),)),
                )
                for name in world.machines
            ]
        world.run(0.1)
        self.assertIn(State.DEAD, world.views("m0"))
        self.assert_all_alive(world, 30)

    def test_huge_incarnation(self) -> None:
        """W3: a false gossip update with the highest incarnation does not evict a healthy member
        for ever (memberlist #359). Its answer still fits on the wire."""
        world = CheckedWorld(5, seed=1)
        gossip_update = GossipUpdate("m0", State.DEAD, (1 << 63) - 1)
        for _ in range(3):
            for machine in world.machines.values():
                machine.inbox.append(("m1", Message(Kind.GOSSIP_UPDATES, "m1", (gossip_update,))))
            world.step()
            self.assertIn(State.DEAD, world.views("m0"))
            self.assert_all_alive(world, 5)

    def test_restart_of_dead(self) -> None:
        """A member that was declared dead is alive again soon after its start."""
        world = World(3, seed=1)
        world.kill(world.machines["m1"])
        world.run(10)
        self.assertEqual(world.views("m1"), {State.DEAD})
        world.start(world.machines["m1"])
        self.assert_all_alive(world, 2)
