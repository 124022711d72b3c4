"""How long the syncs and the reads of this node and of the other members take.

The members tell each other in `Gossip`. `kvtwist.core.controller.slow_disks` draws the conclusions.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from kvtwist.core.cluster.groups import Group
from kvtwist.core.controller.slow_disks import SYNC_MS_MAX, DiskJudge, commit_sync_ms
from kvtwist.errors import KvtwistError
from kvtwist.node.events import NodeEvents
from kvtwist.node.replication.cpu_share import CpuShare
from kvtwist.node.ticks import TICK_SECONDS
from kvtwist.storage.engine import Batch
from kvtwist.storage.store import Store

PROBE_SECONDS: Final = 1.0
"""A disk that was not fast gets an empty sync after so long without one."""
RECORDS_PER_SYNC: Final = 400
"""The time to read so many records is judged like that of one sync."""
SLOW_READS_SECONDS: Final = 0.4
"""Slow reads end the leadership sooner than slow syncs, because their requests are refused."""
IDLE_SECONDS: Final = 2.0
"""After so long without a read, a slow disk counts as fast, so that it gets another chance."""
REPORT_SECONDS: Final = 300.0
"""A member reports the speed of its reads for so long after they have saturated its disk."""


class DiskSpeed(NamedTuple):
    """What a member reports about its disk.

    :ivar is_slow: also for a starved member, so that no release hands leaderships to it.
    :ivar fixed_ms: the part of *sync_ms* that less load would not save.
    :ivar record_us: the microseconds for each record when reads last saturated it; else 0.
    """

    sync_ms: int = 0
    is_slow: bool = False
    fixed_ms: int = 0
    record_us: int = 0


class DiskSpeeds:
    """What one node knows of all disks.

    :param name: of this node.

    :ivar slow_record_us: if this node's reads are too slow, their time for each record; else 0.
    :ivar slow_members: those that give up leadership, perhaps this one.
    :ivar commit_sync_ms: by group, the sync that its writes wait for. Fast groups are left out.
    :ivar fixed_sync_ms: the highest of these, without the time that is due to load.
    """

    def __init__(self, name: str, store: Store, events: NodeEvents, cpu: CpuShare) -> None:
        self._cpu = cpu
        self._tick = 0
        self._name = name
        self._store = store
        self._events = events
        self._judge, self._read_judge = DiskJudge(), DiskJudge(SLOW_READS_SECONDS)
        self.slow_record_us = self._record_us = self._read_count = 0
        self._read_at = self._saturated_at = 0.0
        self._measured_at = self._looked_at = 0.0
        self.slow_members: set[str] = set()
        self.commit_sync_ms: dict[int, int] = {}
        self.fixed_sync_ms = self._fixed_ms = 0

    @property
    def own(self) -> DiskSpeed:
        is_slow = self._is_slow or self._cpu.is_starved
        return DiskSpeed(self._judge.sync_ms, is_slow, self._fixed_ms, self._record_us)

    @property
    def _is_slow(self) -> bool:
        return self._judge.is_slow or self._read_judge.is_slow

    @property
    def is_disk_slow(self) -> bool:
        """Whether the disk is slow. A starved node cannot tell."""
        return self._is_slow and not self._cpu.is_starved

    @property
    def is_very_slow(self) -> bool:
        return self._judge.is_very_slow or self._cpu.is_starved

    def look(
        self,
        now: float,
        tick: int,
        alive: Mapping[str, DiskSpeed | None],
        groups: Mapping[int, Group],
    ) -> None:
        """Judge the syncs and reads since the last call, which was at an earlier *tick*.

        :param alive: the other members that are. Those of earlier releases report nothing.
        """
        others = {name: each for name, each in alive.items() if each is not None}
        judge, was_slow = self._judge, self._is_slow
        others_ms = [min(each.sync_ms, SYNC_MS_MAX) for each in others.values()]
        lag_seconds = (now - self._looked_at) / (tick - self._tick) - TICK_SECONDS
        lag_ms = SYNC_MS_MAX if self._cpu.is_starved else max(0, round(1000 * lag_seconds))
        self._looked_at, self._tick = now, tick
        if (seconds := self._store.take_sync_seconds()) is not None:
            self._measured_at = now
            judge.measured(
                now, round(seconds * 1000), others_ms, self._store.take_commit_bytes(), lag_ms
            )
            self._fixed_ms = min(judge.sync_ms, round(self._store.fixed_sync_seconds * 1000))
        elif (judge.sync_ms or judge.is_slow) and now - self._measured_at >= PROBE_SECONDS:
            self._store.write(Batch()).addErrback(lambda failure: failure.trap(KvtwistError))
        self._judge_reads(now, [each.record_us for each in others.values()], lag_ms)
        if self._is_slow != was_slow:
            more = {"record_us": self.slow_record_us} if self.slow_record_us else {}
            self._events.add("disk_speed", is_slow=self._is_slow, sync_ms=judge.sync_ms, **more)
        speeds = {**others, self._name: self.own}
        self.slow_members = {name for name, each in speeds.items() if each.is_slow}
        self.commit_sync_ms, self.fixed_sync_ms = {}, 0
        if judge.sync_ms or any(others_ms):
            alive_ms = dict.fromkeys(alive, 0)
            alive_ms |= {name: min(each.sync_ms, SYNC_MS_MAX) for name, each in speeds.items()}
            fixed_ms = alive_ms | {name: each.fixed_ms for name, each in speeds.items()}
            for id, group in groups.items():
                if sync_ms := commit_sync_ms(group.members, alive_ms):
                    self.commit_sync_ms[id] = sync_ms
                    sync_ms = min(sync_ms, commit_sync_ms(group.members, fixed_ms))
                    self.fixed_sync_ms = max(self.fixed_sync_ms, sync_ms)

    def _judge_reads(self, now: float, others_us: Sequence[int], lag_ms: int) -> None:
        """Slow reads matter only once they saturate the disk.

        A disk that was not saturated lately looks fast. So the slowest other disk counts,
        or equal disks would pass the leadership around.
        """
        load, judge = self._store.read_load, self._read_judge
        own_us = 0
        if load.read_count != self._read_count:
            self._read_count, self._read_at = load.read_count, now
            record_us = round(1e6 * load.record_seconds)
            if load.is_saturated or not record_us:
                self._record_us, self._saturated_at = record_us, now
            own_us = record_us if load.is_saturated or judge.is_slow else 0
        elif load.is_reading or now - self._read_at < IDLE_SECONDS:
            return  # nothing new is known
        if now - self._saturated_at > REPORT_SECONDS:
            self._record_us = 0
        slowest_ms = [_as_sync_ms(max(others_us))] if others_us else []
        judge.measured(now, _as_sync_ms(own_us), slowest_ms, lag_ms=lag_ms)
        self.slow_record_us = (own_us or self.slow_record_us) if judge.is_slow else 0


def _as_sync_ms(record_us: int) -> int:
    return min(SYNC_MS_MAX, record_us * RECORDS_PER_SYNC // 1000)
