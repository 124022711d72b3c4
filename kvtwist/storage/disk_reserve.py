"""The reserve of a disk: free space that only deletes, cleanups, compaction and restarts may use.

| free space | the disk is | what follows (`kvtwist.node.replication.free_space`) |
| --- | --- | --- |
| under the reserve | *low* | no growth, if a quorum needs this disk; compaction at once |
| under half | *low* | no new locks and no steps of jobs either |
| under a third, until three quarters | *exhausted* | replication to it pauses if others suffice |
"""

from __future__ import annotations

from typing import Final

RESERVE_BYTES_MAX: Final = 1 << 30


def default_reserve_bytes(capacity_bytes: int) -> int:
    """RocksDB's files and compactions are sized to fit into it (`kvtwist.storage.rocks`)."""
    return min(capacity_bytes // 4, RESERVE_BYTES_MAX)


def compaction_bytes_max(capacity_bytes: int) -> int:
    """About the most that one step of a compaction writes before it deletes its input."""
    return default_reserve_bytes(capacity_bytes) // 5


def _exhausted_bytes(reserve_bytes: int, is_exhausted: bool) -> int:
    return reserve_bytes * 3 // 4 if is_exhausted else reserve_bytes // 3


class DiskSpace:
    """The latest measurement of a disk.

    :param free_bytes_min: the reserve; 0 for the default.

    :ivar capacity_bytes: 0 if the file system does not tell it. Then there is no reserve.
    :ivar cleanup_bytes: what the writes of `kvtwist.core.state.cleanup` may take of a low disk.
    :ivar exhausted_bytes: the disk is exhausted, or stays so, with less free space than this.
    """

    def __init__(self, free_bytes_min: int = 0) -> None:
        self._free_bytes_min = free_bytes_min
        self.free_bytes = self.capacity_bytes = self.reserve_bytes = self.cleanup_bytes = 0
        self.exhausted_bytes = 0
        self.is_low = self.is_exhausted = False

    def update(self, free_bytes: int, capacity_bytes: int) -> bool:
        """Returns whether `is_low` or `is_exhausted` has changed."""
        before = self.is_low, self.is_exhausted
        reserve = capacity_bytes and (self._free_bytes_min or default_reserve_bytes(capacity_bytes))
        self.free_bytes, self.capacity_bytes = free_bytes, capacity_bytes
        self.reserve_bytes = reserve
        self.is_low = free_bytes < reserve
        # A large reserve is for the operator: the store itself needs no more than the default.
        needed = min(reserve, default_reserve_bytes(capacity_bytes))
        self.is_exhausted = free_bytes < _exhausted_bytes(needed, self.is_exhausted)
        self.exhausted_bytes = _exhausted_bytes(needed, self.is_exhausted)
        self.cleanup_bytes = max(0, free_bytes - needed // 2)
        return before != (self.is_low, self.is_exhausted)

    @property
    def usable_bytes(self) -> int | None:
        """What writes in flight may take; ``None`` if it is unknown. It includes half of the
        reserve, so that writes keep their pace until the disk is low."""
        if not self.capacity_bytes:
            return None
        return 0 if self.is_low else self.free_bytes - self.reserve_bytes // 2
