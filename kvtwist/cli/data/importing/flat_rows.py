"""Reads flat JSON objects, such as ``{"banner": "Sale", "cart_max": 20}``: each member is a key."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from kvtwist.cli.data.importing.json_rows import Members
from kvtwist.cli.data.importing.rows import Row, plain_name

_OF_RECORDS: Final = frozenset(("key", "keybase64", "value", "valuebase64"))


def flat_rows(objects: Iterator[Row]) -> Iterator[Row]:
    for row in objects:
        for number, (name, value) in enumerate(row.fields, 1):
            place = f"{row.place} (member {number})"
            yield Row(place, [("key", name), ("value", value)], "", "flat")


def flat_if_detected(objects: Iterator[Row]) -> Iterator[Row]:
    """Only a lone object is taken for a flat one. Others are more likely records with a mistake,
    or a document with records inside."""
    first = next(objects, None)
    if first is None:
        return
    if _may_be_flat(first) and next(objects, None) is None:
        yield from flat_rows(iter([first]))
    else:
        yield first  # if it may be flat it has no key, and ends the import
        yield from objects


def is_failure(row: Row) -> bool:
    """Whether it is what ``kvcli --json`` prints after an error."""
    return [name for name, _ in row.fields[:2]] == ["error", "message"]


def _may_be_flat(row: Row) -> bool:
    is_item = not row.place.isdigit()
    if is_item or not row.fields or is_failure(row):
        return False
    return not any(
        plain_name(name[:100]) in _OF_RECORDS or _has_object(value) for name, value in row.fields
    )


def _has_object(value: object) -> bool:
    items = value if type(value) is list else [value]
    return any(isinstance(each, Members) for each in items)
