"""The arguments of the command `Batch`: conditions and operations, and their outcomes.

On the wire they have the same bytes as in the log (`kvtwist.core.state`), one after the other.
Client and node use the same check of the keys.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from kvtwist.core.ring import tag
from kvtwist.core.state.commands import (
    OPERATIONS_MAX,
    encode_condition,
    read_condition,
)
from kvtwist.core.state.fields import FieldReader
from kvtwist.core.state.operations import encode_operation, read_operation
from kvtwist.core.state.outcomes import encode_outcome, read_failure, read_result
from kvtwist.core.text import quoted
from kvtwist.errors import DifferentTags
from kvtwist.wire.amp.arguments import Blob


class Parts(Blob):
    """A list of at most `OPERATIONS_MAX` parts of a log entry or of its answer.

    :param encode: returns the bytes of a part, in pieces.
    :param read: reads the next part.
    """

    def __init__(
        self, encode: Callable[[Any], list[bytes]], read: Callable[[FieldReader], Any]
    ) -> None:
        super().__init__()
        self._encode = encode
        self._read = read

    def to_bytes(self, value: Sequence[Any]) -> bytes:
        return b"".join([piece for part in value for piece in self._encode(part)])

    def from_bytes(self, data: bytes) -> tuple[Any, ...]:
        reader = FieldReader(data)
        parts: list[Any] = []
        while reader.has_more:
            if len(parts) == OPERATIONS_MAX:
                raise ValueError(f"a batch has at most {OPERATIONS_MAX} of them")
            parts.append(self._read(reader))
        return tuple(parts)


CONDITIONS = Parts(encode_condition, read_condition)
OPERATIONS = Parts(encode_operation, read_operation)
OUTCOMES = Parts(encode_outcome, read_result)
FAILURES = Parts(encode_outcome, read_failure)


def check_tags(keys: Iterable[bytes]) -> None:
    """Check that all keys of a batch have the same tag.

    It is not enough that they are in the same partition: two keys can be there by chance.

    :raises DifferentTags: when they have not.
    """
    by_tag = {tag(key): key for key in keys}
    if len(by_tag) > 1:
        first, second, *_ = by_tag.values()
        raise DifferentTags(
            f"the keys of a batch need the same hash tag, but {quoted(first)} and "
            f"{quoted(second)} differ: "
            "write {cart:7}:total and {cart:7}:items, for example"
        )
