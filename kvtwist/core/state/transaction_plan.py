"""Divides a transaction among partitions, and joins their votes into one answer."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from kvtwist.core.ring import partition_of
from kvtwist.core.state.answers import NotWritten, WriteAnswer, Written
from kvtwist.core.state.operations import Operation, VersionCondition
from kvtwist.core.state.outcomes import (
    FOUND_BYTES_MAX,
    Failure,
    Found,
    FoundTooMuch,
    Result,
    without_large_values,
)
from kvtwist.core.state.steps import Part


def split(
    conditions: Sequence[VersionCondition], operations: Sequence[Operation], partitions: int
) -> dict[int, Part]:
    """The part of each partition that has one of the keys."""
    first = len(conditions)
    keys = [each.key for each in conditions] + [each.key for each in operations]
    positions: dict[int, list[int]] = {}
    for position, key in enumerate(keys):
        positions.setdefault(partition_of(key, partitions), []).append(position)
    return {
        number: Part(
            tuple([conditions[at] for at in own if at < first]),
            tuple([operations[at - first] for at in own if at >= first]),
            tuple(own),
        )
        for number, own in positions.items()
    }


def join(votes: Iterable[tuple[Sequence[int], WriteAnswer]], condition_count: int) -> WriteAnswer:
    """What a batch of these parts would answer.

    :param votes: of each part, the positions of its operations, and its answer.
    :param condition_count: of the whole transaction.
    """
    results: dict[int, Result] = {}
    failures: list[Failure] = []
    for positions, answer in votes:
        if isinstance(answer, Written):
            for position, result in zip(positions, answer.results):  # noqa: B905 (mypyc)
                results[position] = result
        else:
            failures += answer.failures
    found_bytes, order = 0, sorted(results)
    for position in order:
        result = results[position]
        if isinstance(result, Found) and result.value is not None:
            found_bytes += len(result.value)
            if found_bytes > FOUND_BYTES_MAX:
                failures.append(FoundTooMuch(position, result.version))
                break
    if not failures:
        return Written(tuple([results[position] for position in order]))
    failures.sort(key=lambda each: each.index)
    of_conditions = [each for each in failures if each.index < condition_count]
    return NotWritten(without_large_values(tuple(of_conditions or failures[:1])))
