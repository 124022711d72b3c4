"""How long the syncs and the reads of this node and of the other members take.

The members tell each other in `Gossip`. `kvtwist.core.controller.slow_disks` draws the conclusions.
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from typing import Final, NamedTuple

from kvtwist.core.cluster.groups import Group
from kvtwist.core.controller.slow_disks import (
    LAG_FACTOR,
    SYNC_MS_MAX,
    DiskJudge,
    ReadJudge,
    commit_sync_ms,
)
from kvtwist.errors import KvtwistError
from kvtwist.node.events import NodeEvents
from kvtwist.node.replication.leadership.cpu_share import CpuShare
from kvtwist.storage.engine import Batch
from kvtwist.storage.store import Store

PROBE_SECONDS: Final = 1.0
"""A disk that was not fast gets an empty sync after so long without one."""
OPEN_READ_SECONDS: Final = 1.0
"""A read that has run for longer counts by its age."""
IDLE_SECONDS: Final = 2.0
"""After so long without a read, a slow disk counts as fast, so that it gets another chance."""
REPORT_SECONDS: Final = 300.0
"""A member reports the speed of its reads for so long after they have saturated its disk. With
less, the next leader has nothing to compare with, and blames a disk that is only as slow."""
EQUAL_REPORT_SECONDS: Final = 3600.0
"""`REPORT_SECONDS` while another member reports the speed of its reads too. With less, equally slow
disks hand leadership over again sooner."""


class DiskSpeed(NamedTuple):
    """What a member reports about its disk.

    :ivar is_slow: also for a starved member, and in `Gossip` for one with a slow link, so that no
        member hands leaderships to it.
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
    :ivar open_read_ms: if a read that does not end is the cause of that, its age; else 0.
    :ivar slow_members: those that give up leadership, perhaps this one.
    :ivar commit_sync_ms: by group, the sync that its writes wait for. Fast groups are left out.
    :ivar fixed_sync_ms: the highest of these, without the time that is due to load.
    """

    def __init__(self, name: str, store: Store, events: NodeEvents, cpu: CpuShare) -> None:
        self._cpu = cpu
        self._name = name
        self._store = store
        self._events = events
        self._judge, self._read_judge = DiskJudge(), ReadJudge()
        self.slow_record_us = self.open_read_ms = self._record_us = self._read_count = 0
        self._read_at = self._saturated_at = 0.0
        self._measured_at = 0.0
        self._has_hung = False  # since the reads have become slow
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
    def delays_sharing(self) -> bool:
        """Whether this node is too slow for a switch to a shared log.

        Slow reads count only while they saturate the disk. Among equal disks, the only one that was
        ever saturated counts as slow for as long as it reads at all. After a read that has hung,
        they count until the disk is fast again: the next such read would hold up the seal.
        """
        is_saturated = self._read_judge.is_slow and self._store.read_load.is_saturated
        return is_saturated or self._has_hung or self._judge.is_slow or self._cpu.is_starved

    @property
    def is_very_slow(self) -> bool:
        return self._judge.is_very_slow or self._cpu.is_starved or self.open_read_ms > 0

    def look(
        self,
        now: float,
        lag_ms: int | None,
        alive: Mapping[str, DiskSpeed | None],
        groups: Mapping[int, Group],
        slow_links: Container[str],
    ) -> None:
        """Judge this node's disk by its syncs and reads since the last call, and update the
        attributes.

        1. Compare the new sync time with those of the other members. Without one, probe a disk that
           was not fast.
        2. Judge the reads, and record an event if the verdict on the disk has changed.
        3. List the slow members, and compute the sync time for which the commits of each group
           wait.

        :param lag_ms: see `CpuShare.take_lag_ms`.
        :param alive: the other members that are. ``None`` until a member has reported.
        :param slow_links: the members whose `DiskSpeed.is_slow` says nothing about their disks.
        """
        others = {name: each for name, each in alive.items() if each is not None}
        judge, was_slow = self._judge, self._is_slow
        others_ms = [min(each.sync_ms, SYNC_MS_MAX) for each in others.values()]
        if (seconds := self._store.take_sync_seconds()) is not None:
            self._measured_at = now
            judge.measured(
                now, round(seconds * 1000), others_ms, self._store.take_commit_bytes(), lag_ms
            )
            self._fixed_ms = min(judge.sync_ms, round(self._store.fixed_sync_seconds * 1000))
        elif (judge.sync_ms or judge.is_slow) and now - self._measured_at >= PROBE_SECONDS:
            # A node that has given up leadership may write nothing, and so would never see its disk
            # recover. The store reports its own failures.
            self._store.write(Batch()).addErrback(lambda failure: failure.trap(KvtwistError))
        # A slow link is gossiped as a slow disk. That must not excuse a read that hangs here.
        is_another_slow = any(e.is_slow for name, e in others.items() if name not in slow_links)
        self._judge_reads(
            now, [each.record_us for each in others.values()], is_another_slow, lag_ms
        )
        if self._is_slow != was_slow:
            reads = {"record_us": self.slow_record_us, "open_read_ms": self.open_read_ms}
            # The event names figures of reads only if reads are a cause.
            more = {name: each for name, each in reads.items() if each}
            self._events.add("disk_speed", is_slow=self._is_slow, sync_ms=judge.sync_ms, **more)
        speeds = {**others, self._name: self.own}
        self.slow_members = {name for name, each in speeds.items() if each.is_slow}
        self.commit_sync_ms, self.fixed_sync_ms = {}, 0
        # Usually all disks are fast and report 0, so no group needs a look.
        if judge.sync_ms or any(others_ms):
            # A member that is alive but reports nothing counts as fast. A dead one is left out,
            # because it is in no majority.
            alive_ms = dict.fromkeys(alive, 0)
            alive_ms |= {name: min(each.sync_ms, SYNC_MS_MAX) for name, each in speeds.items()}
            fixed_ms = alive_ms | {name: each.fixed_ms for name, each in speeds.items()}
            for id, group in groups.items():
                if sync_ms := commit_sync_ms(group.members, alive_ms):
                    self.commit_sync_ms[id] = sync_ms
                    sync_ms = min(sync_ms, commit_sync_ms(group.members, fixed_ms))
                    self.fixed_sync_ms = max(self.fixed_sync_ms, sync_ms)

    def _judge_reads(
        self, now: float, others_us: list[int], is_another_slow: bool, lag_ms: int | None
    ) -> None:
        """Decide whether the reads of this node are too slow, and which read time it reports.

        Slow reads matter only once they saturate the disk, or one of them does not end. The first
        case that applies gives the sample for the `ReadJudge`, where 0 means that the disk keeps
        up:

        1. A read is overdue: its age for each of its records.
        2. Reads have ended: their time for each record if the disk is saturated or slow; else 0.
        3. A read is under way, or one has ended lately: no sample, and nothing changes.
        4. The disk has been idle for `IDLE_SECONDS`: 0, so that it gets another chance.
        """
        load, judge = self._store.read_load, self._read_judge
        own_us, open_seconds = 0, load.open_seconds
        # A busy reactor notices the end of a read late, which is not the fault of the disk.
        is_overdue = open_seconds > OPEN_READ_SECONDS + LAG_FACTOR * (lag_ms or 0) / 1000
        # The age shows only the least time for a record, so it cannot tell two slow disks apart.
        # So it starts no verdict while another member is slow, but it keeps up an existing one.
        if is_overdue and (judge.is_slow or not is_another_slow):
            own_us = self._record_us = round(1e6 * open_seconds / load.open_records)
            self._read_at = self._saturated_at = now
        elif load.read_count != self._read_count:
            self._read_count, self._read_at = load.read_count, now
            record_us = round(1e6 * load.record_seconds)
            # A slow disk loses its load with its leaderships. It must then show fast reads, and not
            # merely be unsaturated.
            if load.is_saturated or judge.is_slow:
                own_us = self._record_us = record_us
                self._saturated_at = now
            else:
                # Light load may lower the reported time, or an old figure would hide another
                # member's slow disk. Only saturation may raise it.
                self._record_us = min(self._record_us, record_us)
        elif load.is_reading or now - self._read_at < IDLE_SECONDS:
            return  # nothing new is known
        # The report expires, but later if others report too: equal disks would hand over again.
        if now - self._saturated_at > (EQUAL_REPORT_SECONDS if any(others_us) else REPORT_SECONDS):
            self._record_us = 0
        was_slow = judge.is_slow
        judge.measured(now, own_us, others_us, lag_ms)
        if was_slow and not judge.is_slow and not any(others_us):
            self._record_us = 0  # it was the only slow disk, and must not hide the next one
        # The verdict outlasts the slow samples, so keep the last time that explains it.
        self.slow_record_us = (own_us or self.slow_record_us) if judge.is_slow else 0
        self.open_read_ms = round(1000 * open_seconds) if judge.is_slow and is_overdue else 0
        self._has_hung = judge.is_slow and (self._has_hung or is_overdue)
