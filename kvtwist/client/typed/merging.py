"""Applies the changes of an update to the stored JSON, so that all other parts stay as they are.

It is a three-way merge. *before* and *after* are the type's encodings of the object that the
function got, and of the one that it returned. What *stored* has beyond *before* is unknown to the
type, and stays unless the function has removed the part that contains it. An object that is
removed, and added unchanged at a free place, has moved with its unknown parts. Where that is
unclear, the update fails.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cache
from typing import Any

from kvtwist.client.typed.comparing import MISSING, field_name

_Path = tuple[object, ...]
_Fields = frozenset[str]


@dataclass(frozen=True, slots=True)
class _Number:
    """A JSON number as it is written, because a float has fewer digits."""

    text: str


class Merge:
    """One update of some keys.

    :param earlier: by key, the *stored* text and the one *before*.
    :param afters: by key, the text *after*. A deleted key has none, an unchanged one its *before*.
    :param is_strict: refuse to change a nested object that has unknown fields. It may have been
        replaced by another, which must not inherit them.
    """

    def __init__(
        self,
        earlier: Mapping[str, tuple[bytes, bytes]],
        afters: Mapping[str, bytes],
        is_strict: bool,
    ) -> None:
        self.is_strict = is_strict
        self._added: _Path | None = None  # an object that has not moved there
        self._earlier = {key: (*map(_parse, texts),) for key, texts in earlier.items()}
        self._afters = {key: _parse(text) for key, text in afters.items()}
        self._removed = self._find_removed()

    def text(self, key: str) -> bytes:
        """:raises ValueError: when it is unclear to which object an unknown part belongs."""
        stored, before = self._earlier.get(key, (MISSING, MISSING))
        found = self._merged(stored, before, self._afters[key], ())
        return _text(found).encode(errors="backslashreplace")  # the escape of a lone surrogate

    def check_moves(self) -> None:
        """After the last `text`, refuse what may be a move of a changed object, if `is_strict`.

        :raises ValueError: when an object with unknown fields is gone, and another one is new.
        """
        if not self.is_strict or self._added is None:
            return
        for text, forms in self._removed.items():
            if forms and any(each.keys() - _parse(text).keys() for each in forms):
                raise ValueError(
                    f"{field_name(self._added)} is new, and an object with fields that the type "
                    "does not know is gone, so it may have moved: move, remove and change objects "
                    "in separate updates"
                )

    def _find_removed(self) -> dict[str, list[Any]]:
        """Return the stored forms of the removed objects with unknown parts, by their text."""
        forms: dict[str, list[Any]] = {}
        for key, (stored, before) in self._earlier.items():
            if _lacks_fields(before, stored):
                for form, known in _removed(stored, before, self._afters.get(key, MISSING)):
                    forms.setdefault(_text(known), []).append(form)
        return {
            text: stored
            for text, stored in forms.items()
            if any(_lacks_fields(_parse(text), each) for each in stored)
        }

    def _merged(self, stored: Any, before: Any, after: Any, path: _Path) -> Any:
        is_added = isinstance(after, dict) and not isinstance(before, dict)
        if is_added and self._removed and (forms := self._removed.get(_text(after))) is not None:
            if not forms or any(each != forms[0] for each in forms):
                raise ValueError(
                    f"{field_name(path)} equals a removed object with parts that the type does not "
                    "know, and it is unclear whether they belong to it: move equal objects in "
                    "separate updates"
                )
            stored, before = forms.pop(), after
        elif is_added:
            self._added = path
        if before == after and not _lacks_fields(stored, before):
            return stored
        if not isinstance(after, dict | list):
            return after
        if not type(stored) is type(before) is type(after):
            stored = before = type(after)()
        merge = self._merged_object if isinstance(after, dict) else self._merged_list
        return merge(stored, before, after, path)

    def _merged_object(self, stored: Any, before: Any, after: Any, path: _Path) -> Any:
        """A field that the stored value lacks is added, so that a random default stays the same.

        It comes first. If it is stored in another spelling, that one then wins, and is not hidden.
        """
        if self.is_strict and path and _may_inherit(stored, before, after):
            raise ValueError(
                f"{field_name(path)} has changed or was replaced, and has fields that the type "
                "does not know: declare them, or pass keep_unknown=True to typed to keep them, or "
                "False to drop them"
            )
        kept = dict.fromkeys(name for name in after if name in before and name not in stored)
        kept |= {name: each for name, each in stored.items() if name in after or name not in before}
        for name, new in after.items():
            old = before.get(name, MISSING)
            kept[name] = self._merged(stored.get(name, old), old, new, (*path, name))
        return kept

    def _merged_list(self, stored: Any, before: Any, after: Any, path: _Path) -> list[Any]:
        """An unchanged element may move. A changed one must keep its index."""
        if len(stored) != len(before):  # the type has dropped or added elements
            if {*map(_text, stored)} - {*map(_text, before)}:
                raise ValueError(
                    f"{field_name(path)} has other elements than are stored: to drop those, pass "
                    "keep_unknown=False to typed"
                )
            return [*after]
        stored, sources = _in_order(stored, before), _equal_pairs(after, before)
        gone = sorted({*range(len(before))} - {*sources.values()})
        old = {at: _fields(before[at]) for at in gone}
        new = {at: _fields(each) for at, each in enumerate(after) if at not in sources}
        _check_removals(stored, before, old.keys() - new.keys(), sources.values(), path)
        moved = {source for at, source in sources.items() if source != at}
        edited = _edited_in_place(old, new)
        for at in sorted({*old, *moved}) if old and new else ():  # a move may be two changes
            if _lacks_fields(before[at], stored[at]) and at not in edited:
                raise ValueError(
                    f"{field_name((*path, at))} has parts that the type does not know, and it is "
                    "unclear which new element they belong to: remove, change and add the elements "
                    "of this list in separate updates"
                )
        sources |= {at: at for at in old.keys() & new.keys()}
        earlier = {at: (stored[source], before[source]) for at, source in sources.items()}
        return [
            self._merged(*earlier.get(at, (MISSING, MISSING)), each, (*path, at))
            for at, each in enumerate(after)
        ]


def _may_inherit(stored: dict[str, Any], before: dict[str, Any], after: dict[str, Any]) -> bool:
    """Whether *after* may be another object, and would get the unknown fields of *stored*.

    Those of its parts count if one of its plain values has changed, and not if it is only a
    container whose entries come and go.
    """
    if stored.keys() - before.keys():
        return before != after
    plain = (name for name in after.keys() & before if not isinstance(before[name], dict | list))
    return any(before[name] != after[name] for name in plain) and _lacks_fields(before, stored)


def _in_order(stored: list[Any], before: list[Any]) -> list[Any]:
    """Return the stored elements in the order of their encodings, which differs in a set."""
    originals = _equal_pairs(before, stored)
    unequal = iter(sorted({*range(len(stored))} - {*originals.values()}))
    return [
        stored[originals[at] if at in originals else next(unequal)] for at in range(len(before))
    ]


def _removed(stored: Any, before: Any, after: Any) -> Iterator[tuple[Any, Any]]:
    """Yield the objects whose place has no object any more, each as stored and as *before*."""
    if before == after:
        return
    if isinstance(stored, dict) and isinstance(before, dict):
        if not isinstance(after, dict):
            yield stored, before
            after = {}
        for name in before.keys() & stored.keys():
            yield from _removed(stored[name], before[name], after.get(name, MISSING))
    elif isinstance(stored, list) and isinstance(before, list) and len(stored) == len(before):
        after = after if isinstance(after, list) else []
        sources = _equal_pairs(after, before)
        changed = {at: each for at, each in enumerate(after) if at not in sources}
        stored = _in_order(stored, before)
        for at in sorted({*range(len(before))} - {*sources.values()}):
            yield from _removed(stored[at], before[at], changed.get(at, MISSING))


def _check_removals(
    stored: list[Any], before: list[Any], removed: set[int], kept: Iterable[int], path: _Path
) -> None:
    """Raise `ValueError` if it is unclear which element of a stored list the program has removed.

    That is so if a removed and a kept element differ only in fields that the program's type lacks.
    A guess could delete the wrong element's fields.
    """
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


def _edited_in_place(old: dict[int, _Fields], new: dict[int, _Fields]) -> set[int]:
    """The indexes whose old and new element share at least as many fields with each other as with
    any other changed element."""
    is_closer_to_old, is_closer_to_new = _search(old.values()), _search(new.values())
    return {
        at
        for at in old.keys() & new.keys()
        if not (is_closer_to_new(old[at], new[at]) or is_closer_to_old(new[at], old[at]))
    }


def _search(elements: Iterable[_Fields]) -> Callable[[_Fields, _Fields], bool]:
    """Return a test of whether one of *elements* shares more fields with a given element than its
    partner among them does. It compares only those that have a rare field of the element."""
    holders: dict[str, list[_Fields]] = {}
    for element in {*elements}:
        for field in element:
            holders.setdefault(field, []).append(element)

    @cache
    def shares_over(fields: _Fields, count: int) -> bool:
        # Such an element lacks fewer of the fields than are searched here.
        rarest = sorted(fields, key=lambda each: len(holders[each]))[: max(0, len(fields) - count)]
        return any(len(fields & each) > count for field in rarest for each in holders[field])

    def is_closer(element: _Fields, partner: _Fields) -> bool:
        of_others = (each for each in element if len(holders.get(each, ())) > (each in partner))
        return shares_over(frozenset(of_others), len(element & partner))

    return is_closer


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
    return (
        isinstance(one, list)
        and isinstance(other, list)
        and any(map(_lacks_fields, one, other, strict=False))
    )


def _fields(element: Any) -> _Fields:
    parts = enumerate(element) if isinstance(element, list) else ()
    pairs = element.items() if isinstance(element, dict) else parts
    return frozenset(_text([*each]) for each in pairs)


def _parse(text: bytes | str) -> Any:
    return json.loads(text, parse_int=_Number, parse_float=_Number, parse_constant=_Number)


def _text(value: Any) -> str:
    if isinstance(value, dict):
        return "{" + ",".join(f"{_text(name)}:{_text(each)}" for name, each in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ",".join(map(_text, value)) + "]"
    return value.text if isinstance(value, _Number) else json.dumps(value, ensure_ascii=False)
