"""Causes failures of members, disks and network during the first part of a run."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from random import Random

from tests.simulation.raft.member import Member
from tests.simulation.raft.network import SHAPES, Cut, Network, between
from tests.simulation.raft.plan import Plan
from tests.simulation.raft.schedule import TICK, Schedule
from tests.simulation.raft.trace import Trace


class Nemesis:
    """Causes one of the plan's faults now and then.

    :param members: all members that exist now.
    :ivar counts: the number of each fault.
    """

    def __init__(
        self,
        plan: Plan,
        schedule: Schedule,
        random: Random,
        trace: Trace,
        network: Network,
        members: Callable[[], list[Member]],
    ) -> None:
        self.counts: Counter[str] = Counter()
        self._plan = plan
        self._schedule = schedule
        self._random = random
        self._trace = trace
        self._network = network
        self._members = members
        self._is_over = False
        self._cuts = 0

    def begin(self) -> None:
        """Start to cause faults."""
        if self._plan.faults:
            self._later()

    def _later(self) -> None:
        pause = 1 + self._random.randrange(2 * self._plan.fault_ticks * TICK)
        self._schedule.after(pause, self._act)

    def _act(self) -> None:
        if self._is_over:
            return
        fault = self._random.choice(self._plan.faults)
        getattr(self, f"_{fault}")()
        self._later()

    def _note(self, fault: str, replica: int = 0, ticks: int = 0, shown: object = None) -> None:
        self.counts[fault] += 1
        self._trace.add(fault, replica, ticks, 0, shown)

    def _ticks(self, most: int) -> int:
        return 1 + self._random.randrange(most)

    def _someone(self) -> Member | None:
        """A running member. Often it is a leader, where a fault has more effect."""
        members = [each for each in self._members() if each.is_up and not each.is_paused]
        leaders = [each for each in members if each.is_leading]
        if leaders and self._random.random() < 0.3:
            members = leaders
        return self._random.choice(members) if members else None

    # -- members ------------------------------------------------------------------------------

    def _crash(self) -> None:
        member = self._someone()
        if member is not None:
            self.down(member, self._ticks(40), "crash")

    def down(self, member: Member, ticks: int, fault: str) -> None:
        """Let *member* crash, and restart it after *ticks*."""
        if member.crash():
            self.counts["writes lost"] += 1
        self._note(fault, member.replica, ticks)
        self._schedule.after(ticks * TICK, self._up, member)

    def _up(self, member: Member) -> None:
        if not member.is_up and not member.is_retired:
            member.start()

    def _power_cut(self) -> None:
        """All members crash at once, and restart in any order."""
        for member in self._members():
            if member.is_up:
                self.down(member, self._ticks(15), "power_cut")

    def _pause(self) -> None:
        member = self._someone()
        if member is not None:
            ticks = self._ticks(40)
            member.pause()
            self._note("pause", member.replica, ticks)
            self._schedule.after(ticks * TICK, self._resume, member, member.epoch)

    def _resume(self, member: Member, epoch: int) -> None:
        if member.is_paused and member.epoch == epoch:
            self._trace.add("resume", member.replica)
            member.resume()

    def _slow_applier(self) -> None:
        member = self._someone()
        if member is not None:
            member.apply_moments = self._ticks(6) * TICK
            ticks = self._ticks(60)
            self._note("slow_applier", member.replica, ticks)
            self._schedule.after(ticks * TICK, self._fast, member)

    def _fast(self, member: Member) -> None:
        member.apply_moments = 0

    # -- disks --------------------------------------------------------------------------------

    def _disk_stall(self) -> None:
        member = self._someone()
        if member is not None:
            ticks = self._ticks(30)
            member.disk.stall_moments = ticks * TICK
            self._note("disk_stall", member.replica, ticks)
            self._schedule.after(ticks * TICK, self._unstall, member)

    def _unstall(self, member: Member) -> None:
        member.disk.stall_moments = 0

    def _disk_failure(self) -> None:
        member = self._someone()
        if member is not None:
            member.disk.fails = True
            self._note("disk_failure", member.replica)

    def disk_failed(self, member: Member) -> None:
        """The disk of *member* has failed, so it stops at once (S1)."""
        self.down(member, self._ticks(30), "fail-stop")

    # -- the network --------------------------------------------------------------------------

    def _partition(self) -> None:
        self.cut()
        ticks = self._ticks(60)
        self._schedule.after(ticks * TICK, self._mend, self._cuts)

    def cut(self) -> None:
        """Partition the network in some way for a while."""
        replicas = [each.replica for each in self._members()]
        if len(replicas) < 2:
            return
        shape = self._random.choice((*SHAPES, "deposition"))
        self._cuts += 1
        if shape == "deposition":
            self._network.cut = self._deposition(replicas)
        else:
            self._network.cut = SHAPES[shape](replicas, self._random)
        self._note(f"partition: {shape}", 0, self._cuts, sorted(self._network.cut))

    def _deposition(self, replicas: list[int]) -> Cut:
        """The leader is in the smaller part of the network. It continues for a while, but cannot
        commit anything."""
        rest = list(replicas)
        self._random.shuffle(rest)
        leaders = [each.replica for each in self._members() if each.is_leading]
        rest.sort(key=lambda replica: replica not in leaders)
        at = self._random.randrange(1, (len(rest) + 1) // 2 + 1)
        return between(rest[:at], rest[at:]) | between(rest[at:], rest[:at])

    def _mend(self, cut: int) -> None:
        if cut == self._cuts and not self._is_over:
            self._network.cut = frozenset()
            self._trace.add("mend", 0)

    def _loss_burst(self) -> None:
        ticks = self._ticks(15)
        self._network.links = replace(self._plan.links, loss=0.7)
        self._note("loss_burst", 0, ticks)
        self._schedule.after(ticks * TICK, self._calm)

    def _calm(self) -> None:
        if not self._is_over:
            self._network.links = self._plan.links

    # -- the end ------------------------------------------------------------------------------

    def stop(self) -> None:
        """End all faults. Stopped members restart, and paused members continue."""
        self._is_over = True
        for member in self._members():
            member.disk.stall_moments = 0
            member.disk.fails = False
            member.apply_moments = 0
            if member.is_paused:
                self._resume(member, member.epoch)
            if not member.is_up:
                self._up(member)
