"""Applies the changes of an update to the stored JSON, so that all other parts stay as they are.

It is a three-way merge. *before* and *after* are the type's encodings of the object that the
function got, and of the one that it returned. What *stored* has beyond *before* is unknown to the
type, and stays unless the function has removed the part that contains it.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from kvtwist.recipes.typed.comparing import field_name

_Path = tuple[object, ...]


@dataclass(frozen=True, slots=True)
class _Number:
    """A JSON number as it is written, because a float has fewer digits."""

    text: str


def merged(stored: bytes, before: bytes, after: bytes) -> bytes:
    """:raises ValueError: when it is unclear to which element of a list an unknown part belongs."""
    found = _merged(_parse(stored), _parse(before), _parse(after), ())
    return _text(found).encode(errors="backslashreplace")  # the JSON escape of a lone surrogate


def _merged(stored: Any, before: Any, after: Any, path: _Path) -> Any:
    """A field that the stored value lacks is added, so that a random default stays the same.

    It comes first. If it is stored in another spelling, that one then wins, and is not hidden.
    """
    if all(isinstance(each, dict) for each in (stored, before, after)):
        kept = dict.fromkeys(name for name in after if name in before and name not in stored)
        kept |= {name: each for name, each in stored.items() if name in after or name not in before}
        for name, new in after.items():
            is_known = name in stored and name in before
            kept[name] = (
                _merged(stored[name], before[name], new, (*path, name)) if is_known else new
            )
        return kept
    if before == after and not _lacks_fields(stored, before):
        return stored
    if all(isinstance(each, list) for each in (stored, before, after)):
        return _merged_list(stored, before, after, path)
    return after


def _merged_list(stored: list[Any], before: list[Any], after: list[Any], path: _Path) -> list[Any]:
    """An unchanged element may move. A changed one must keep its index."""
    if len(stored) != len(before):  # the type has dropped or added elements
        if any(isinstance(each, dict) for each in stored):
            raise ValueError(f"{field_name(path)} has other elements than are stored")
        return after
    originals, sources = _equal_pairs(before, stored), _equal_pairs(after, before)
    unequal = iter(sorted({*range(len(stored))} - {*originals.values()}))  # a set has no order
    stored = [
        stored[originals[at] if at in originals else next(unequal)] for at in range(len(before))
    ]
    old = {at: _fields(before[at]) for at in sorted({*range(len(before))} - {*sources.values()})}
    new = {at: _fields(each) for at, each in enumerate(after) if at not in sources}
    _check_removals(stored, before, old.keys() - new.keys(), sources.values(), path)
    for at in old if new else ():
        if _lacks_fields(before[at], stored[at]) and not _is_edited_in_place(at, old, new):
            raise ValueError(
                f"{field_name((*path, at))} has parts that the type does not know, and it is "
                "unclear which new element they belong to: remove, change and add the elements "
                "of this list in separate updates"
            )
    sources |= {at: at for at in old.keys() & new.keys()}
    return [
        _merged(stored[sources[at]], before[sources[at]], each, (*path, at))
        if at in sources
        else each
        for at, each in enumerate(after)
    ]


def _check_removals(
    stored: list[Any], before: list[Any], removed: set[int], kept: Iterable[int], path: _Path
) -> None:
    """Refuse to choose between elements that differ only in their unknown parts."""
    by_text: dict[str, dict[str, int]] = {}
    for at in sorted(removed):
        by_text.setdefault(_text(before[at]), {})[_text(stored[at])] = at
    for at in kept if removed else ():
        for twin in by_text.get(_text(before[at]), {}).values():
            pair = stored[at], stored[twin]
            if pair[0] != pair[1] and any(_lacks_fields(before[at], each) for each in pair):
                raise ValueError(
                    f"{field_name((*path, twin))} equals another element in all parts that the "
                    "type knows, so it is unclear which of them was removed"
                )


def _is_edited_in_place(at: int, old: dict[int, set[str]], new: dict[int, set[str]]) -> bool:
    """Whether the old and the new element at an index share at least as many fields with each other
    as with any other changed element."""
    if at not in new:
        return False
    rivals = [
        *(old[at] & each for each in new.values()),
        *(new[at] & each for each in old.values()),
    ]
    return len(old[at] & new[at]) == max(map(len, rivals))


def _equal_pairs(ones: list[Any], others: list[Any]) -> dict[int, int]:
    """Map indexes of *ones* to those of equal *others*. The same index comes first, and equal
    elements keep their order."""
    pairs = {
        at: at for at, (one, other) in enumerate(zip(ones, others, strict=False)) if one == other
    }
    free: dict[str, deque[int]] = {}
    for at, other in enumerate(others):
        if at not in pairs:
            free.setdefault(_text(other), deque()).append(at)
    for at, one in enumerate(ones):
        if at not in pairs and (equal := free.get(_text(one))):
            pairs[at] = equal.popleft()
    groups: dict[str, list[int]] = {}
    for at in sorted(pairs):
        groups.setdefault(_text(ones[at]), []).append(at)
    for group in groups.values():
        pairs.update(zip(group, sorted(pairs[at] for at in group), strict=True))
    return pairs


def _lacks_fields(one: Any, other: Any) -> bool:
    """Whether *other* has a field, at any depth, that *one* lacks."""
    if isinstance(one, dict) and isinstance(other, dict):
        return any(
            name not in one or _lacks_fields(one[name], each) for name, each in other.items()
        )
    return isinstance(one, list) and isinstance(other, list) and any(map(_lacks_fields, one, other))


def _fields(element: Any) -> set[str]:
    parts = enumerate(element) if isinstance(element, list) else ()
    return {_text([*each]) for each in (element.items() if isinstance(element, dict) else parts)}


def _parse(text: bytes) -> Any:
    return json.loads(text, parse_int=_Number, parse_float=_Number, parse_constant=_Number)


def _text(value: Any) -> str:
    if isinstance(value, dict):
        return "{" + ",".join(f"{_text(name)}:{_text(each)}" for name, each in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ",".join(map(_text, value)) + "]"
    return value.text if isinstance(value, _Number) else json.dumps(value, ensure_ascii=False)
