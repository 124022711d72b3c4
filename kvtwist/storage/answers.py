"""The answers that sessions keep, in the store.

An answer has a key of its own, which ends with its seq. But the answers of bulk writes share a
*pack*, because a key for each would cost as much as the records do. A pack has the key of its
highest seq. Sessions discard answers from the lowest seq up, so the pack goes with its last answer.

Only a `kvtwist.core.state.commands.BulkWrite` leads to a pack, so packs need cluster version 6.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping
from typing import Final

from kvtwist.core.state.answers import (
    WriteAnswer,
    Written,
    decode_answer,
    encode_answer,
    only_version,
)
from kvtwist.core.state.fields import KIND, MalformedBytes, UnknownKind
from kvtwist.core.state.outcomes import Changed, Unchanged
from kvtwist.core.state.records import ABSENT
from kvtwist.errors import StoreDamaged
from kvtwist.storage.checksums import decode_frame, encode_frame
from kvtwist.storage.engine import Batch
from kvtwist.storage.layout import DATA_PREFIX_BYTES

_PACK_KIND: Final = KIND.pack(3, 1)
_UNCHANGED: Final = Written((Unchanged(),))
_PACKED: Final = struct.Struct(">QQ")
"""A seq, and the version of its one change; `ABSENT` if it has changed nothing."""


class SavedAnswers:
    """What the store has of one session's answers.

    :param prefix: of their keys.
    :param seqs: of those that it has now. Any of them may have a key.
    """

    def __init__(self, prefix: bytes, seqs: set[int]) -> None:
        self._prefix = prefix
        self._seqs = seqs
        self._keyed = set(seqs)

    def save(self, batch: Batch, answers: Mapping[int, WriteAnswer], may_pack: bool) -> None:
        """An answer never changes, so only those that have come or gone are written."""
        kept = set(answers)
        for seq in self._keyed - kept:
            self._keyed.remove(seq)
            batch.delete(self._key(seq))
        packed: list[int] = []
        for seq in sorted(kept - self._seqs):
            answer = answers[seq]
            if may_pack and (version := only_version(answer)) is not None:
                packed += seq, version
            elif may_pack and answer == _UNCHANGED:
                packed += seq, ABSENT
            else:
                self._put(batch, seq, encode_answer(answer))
        if packed:
            self._put(batch, packed[-2], _PACK_KIND + struct.pack(f">{len(packed)}Q", *packed))
        self._seqs = kept

    def _put(self, batch: Batch, seq: int, payload: bytes) -> None:
        self._keyed.add(seq)
        key = self._key(seq)
        batch.put(key, encode_frame(key, payload))

    def _key(self, seq: int) -> bytes:
        return self._prefix + seq.to_bytes(8, "big")


def read_answers(key: bytes, frame: bytes) -> tuple[int, dict[int, WriteAnswer]]:
    """Decode a session's id, and answers by seq. A pack may have some that are discarded.

    :raises StoreDamaged: it is damaged.
    """
    payload, rest = decode_frame(key, frame), key[DATA_PREFIX_BYTES:]
    id, seq = int.from_bytes(rest[:8], "big"), int.from_bytes(rest[8:], "big")
    try:
        if not payload.startswith(_PACK_KIND):
            return id, {seq: decode_answer(payload)}
        answers: dict[int, WriteAnswer] = {}
        for each, version in _PACKED.iter_unpack(payload[KIND.size :]):
            answers[each] = _UNCHANGED if version == ABSENT else Written((Changed(version),))
        if max(answers, default=None) != seq:
            raise MalformedBytes("a pack is not under the key of its highest seq")
    except (MalformedBytes, UnknownKind, struct.error) as error:
        raise StoreDamaged(f"the answer of a session cannot be decoded: {error}") from error
    return id, answers
