"""The arguments of `Batch` and `Transaction`: conditions and operations, and their outcomes.

On the wire they have the same bytes as in the log (`kvtwist.core.state`), one after the other.
Client and node use the same check of the keys.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from kvtwist.core.ring import tag
from kvtwist.core.state.commands import OPERATIONS_MAX
from kvtwist.core.state.fields import FieldReader
from kvtwist.core.state.operations import (
    encode_condition,
    encode_operation,
    read_condition,
    read_operation,
)
from kvtwist.core.state.outcomes import encode_outcome, read_failure, read_result
from kvtwist.core.state.steps import BYTES_MAX, PARTS_MAX, size_bytes
from kvtwist.core.text import quoted
from kvtwist.errors import DifferentTags, TooLarge
from kvtwist.wire.amp.arguments import Blob


class Parts(Blob):
    """A list of at most *count_max* parts of a log entry or of its answer.

    :param encode: returns the bytes of a part, in pieces.
    :param read: reads the next part.
    """

    def __init__(
        self,
        encode: Callable[[Any], list[bytes]],
        read: Callable[[FieldReader], Any],
        count_max: int = OPERATIONS_MAX,
    ) -> None:
        super().__init__()
        self._encode = encode
        self._read = read
        self._count_max = count_max

    def to_bytes(self, value: Sequence[Any]) -> bytes:
        return b"".join([piece for part in value for piece in self._encode(part)])

    def from_bytes(self, data: bytes) -> tuple[Any, ...]:
        reader = FieldReader(data)
        parts: list[Any] = []
        while reader.has_more:
            if len(parts) == self._count_max:
                raise ValueError(f"there may be at most {self._count_max} of them")
            parts.append(self._read(reader))
        return tuple(parts)


CONDITIONS = Parts(encode_condition, read_condition)
OPERATIONS = Parts(encode_operation, read_operation)
OUTCOMES = Parts(encode_outcome, read_result)
FAILURES = Parts(encode_outcome, read_failure)
TRANSACTION_CONDITIONS = Parts(encode_condition, read_condition, PARTS_MAX)
TRANSACTION_OPERATIONS = Parts(encode_operation, read_operation, PARTS_MAX)
TRANSACTION_OUTCOMES = Parts(encode_outcome, read_result, PARTS_MAX)
TRANSACTION_FAILURES = Parts(encode_outcome, read_failure, PARTS_MAX)


def check_size(conditions: Sequence[Any], operations: Sequence[Any]) -> None:
    """:raises TooLarge: when a transaction has too many bytes."""
    actual = size_bytes(conditions, operations)
    if actual > BYTES_MAX:
        raise TooLarge(
            f"the keys and values of a transaction have at most {BYTES_MAX:,} bytes, not "
            f"{actual:,}",
            limit=BYTES_MAX,
            actual=actual,
        )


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
            "write {cart:7}:total and {cart:7}:items, for example, or use a transaction"
        )
