"""The results of `kvtwist.client.Client.transaction`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeAlias

from kvtwist.client.results import BatchResult, Record
from kvtwist.core.state import operations as log
from kvtwist.core.state.outcomes import Counted

TransactionResult: TypeAlias = int | bool | Record | None


def without_new_versions(
    results: Sequence[BatchResult], operations: Sequence[log.Operation]
) -> tuple[TransactionResult, ...]:
    """Most partitions assign them after the answer. No result should depend on where a key is."""
    plain: list[TransactionResult] = []
    written: set[bytes] = set()
    for operation, result in zip(operations, results, strict=True):
        if isinstance(operation, log.Put | log.Increment):
            written.add(operation.key)
        if isinstance(result, Counted):
            plain.append(result.number)
        elif isinstance(result, Record) and operation.key in written:
            plain.append(Record(result.value, 0))
        else:
            plain.append(None if isinstance(operation, log.Put) else result)
    return tuple(plain)
