"""Lets earlier atomic reads take the place of the first round.

They have seen each partition at some revision. A key whose version is not above that revision had
this version before the present round began. If a linearizable round finds only such *unchanged*
records, they all existed together at its beginning.

1. **Only what was seen before the round began counts.** An answer that arrives later can include a
   transaction that another part of the round has missed.
2. **A touch gets no revision**, so the log index of the partition's last touch is compared too.
3. **An expiry gets no revision until the record is removed.** Until then, it counts as changed.
4. **Nothing counts that was seen before a connection opened**, also in a round under way. All nodes
   may have restarted from old copies of their disks, and then assign the same revisions again.

A restore makes another cluster, which the client does not accept. Log indexes keep growing when the
layout changes, because the nodes send none during the switch.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, TypeAlias

from kvtwist.wire.observations import Observation

Progress: TypeAlias = tuple[int, int]
"""The applied log index and the revision of a partition."""

_UNSEEN: Final = (-1, -1)


class SeenRevisions:
    """How far each partition had come when an atomic read of this client last saw it.

    :ivar were_enough: whether the last first round across logs found only unchanged records.
    """

    def __init__(self) -> None:
        self.by_partition: dict[int, Progress] = {}
        self.were_enough = False

    def snapshot(self) -> Mapping[int, Progress]:
        """Return a copy for a round that has sent nothing yet (rule 1)."""
        return self.by_partition.copy()

    def note(
        self, before: Mapping[int, Progress], rows: Iterable[tuple[int, Observation, int, int]]
    ) -> bool:
        """Remember the progress in an answer, and return whether all its records are unchanged.

        :param before: the `snapshot` of the round.
        :param rows: for each key, its partition, what was found, and its two ``log_indexes``.
        """
        are_unchanged, seen = True, self.by_partition
        for number, (version, _, _, mark, revision), touched, applied in rows:
            old_index, old_revision = before.get(number, _UNSEEN)
            if not (
                touched <= old_index <= applied and (version or mark) <= old_revision <= revision
            ):
                are_unchanged = False
            seen[number] = applied, revision
        return are_unchanged
