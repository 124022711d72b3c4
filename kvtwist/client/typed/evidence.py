"""Decides by further round trips whether a change shows a loss.

A change shows a loss if it is reproducible: the same trial changes the same part in the same way.
That is never so for a clock, wherever it ticks, because it does not make the same step twice. A
change of a number's last digits must also accumulate, which rounding does not. Order matters
only in a list that keeps duplicates.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Callable, Iterator
from decimal import Decimal
from enum import Enum
from functools import reduce
from itertools import islice, pairwise
from operator import getitem
from typing import Any, Final
from uuid import UUID

from kvtwist.client.typed.comparing import Difference, Path, changes

Changes = dict[Path, Difference]
Trial = Callable[[], tuple[Any, Any]]
"""Makes the two objects to compare."""

REPETITIONS: Final = 10
"""A random choice of two values makes the same change that often once in a million times."""
UPDATES: Final = 100
"""A number that moves the same way in so many updates in a row is drifting."""
SINGLE_PRECISION: Final = 1e-6
DOUBLE_PRECISION: Final = 1e-13
_PASSWORD_HASH: Final = re.compile(
    r"\$[\w./+=-]{20}|\{S[A-Z\d]+\}[\w/+]{20}|[\da-f]{8}:[\da-f]{40}|[\da-f]{40}:[\da-f]{8}"
)
"""As bcrypt, Argon2, Django, Werkzeug and LDAP write it, or a salt and a hash in hexadecimal."""


def reproducible(
    found: Changes, trial: Trial, repetitions: int = REPETITIONS, by_path: bool = False
) -> Changes:
    """Return those of the changes that each repetition of *trial* makes too.

    :param by_path: whether any change of the same part counts.
    """
    for _ in range(repetitions):
        if not found:
            break
        again = changes(*trial())
        found = {
            at: each
            for at, each in found.items()
            if at in again and (by_path or _recurs(each, again[at]))
        }
    return found


def without_rounding(found: Changes, later_values: Iterator[object]) -> Changes:
    """Leave out the changes of last digits that do not go on through the *later_values*."""
    small = {at: each for at, each in found.items() if is_rounding(each)}
    steps = islice(pairwise(later_values), UPDATES)
    while small and (step := next(steps, None)):
        later = changes(*step)
        small = {
            at: each for at, each in small.items() if at in later and _goes_on(each, later[at])
        }
    return {at: each for at, each in found.items() if at in small or not is_rounding(each)}


def without_conversion_error(found: Changes, converted: Changes) -> Changes:
    """Leave out the changes that correct the rounding of what the first read has *converted*.

    Subtracting a mean of 1000 leaves the rounding error of 1000 in a result near zero.
    """
    return {
        at: each
        for at, each in found.items()
        if not (at in converted and _distance(each) < _distance(converted[at]) * DOUBLE_PRECISION)
    }


def _distance(change: Difference) -> float:
    """Return how far a number has moved, or NaN for other changes."""
    are_numbers = isinstance(change.one, float | int) and isinstance(change.other, float)
    return abs(change.other - change.one) if are_numbers else math.nan


def without_set_order(found: Changes, text: bytes, rewrite: Callable[[bytes], bytes]) -> Changes:
    """Leave out the reorderings, unless *rewrite* reorders a list that can hold duplicates."""
    orders = {at for at, each in found.items() if each.is_reordering}
    unexplained = {at for at in orders if not _is_order_of_set(found[at])}
    if unexplained and _keeps_duplicates(text, rewrite):
        orders -= unexplained
    return {at: each for at, each in found.items() if at not in orders}


def _is_order_of_set(change: Difference) -> bool:
    """Recognize the usual ``list(set(values))`` without another round trip."""
    one, other = [*change.one], [*change.other]
    is_plain = all(isinstance(each, str | int | UUID | Enum) for each in one)
    return is_plain and ([*set(one)] == other or [*set(other)] == one)


def _keeps_duplicates(text: bytes, rewrite: Callable[[bytes], bytes]) -> bool:
    """Repeat an element in each list that *rewrite* reorders, and see whether both come back."""
    probe = json.loads(text)
    lists = [
        each for each in changes(probe, json.loads(rewrite(text))).values() if each.is_reordering
    ]
    for each in lists:
        each.one[-1] = each.one[0]
    try:
        result = json.loads(rewrite(json.dumps(probe).encode()))
        kept = [reduce(getitem, each.path, result) for each in lists]
        return any(len({*map(repr, each)}) < len(each) for each in kept)
    except Exception:  # the type refuses or drops the duplicates
        return False


def is_slight(change: Difference) -> bool:
    """Whether only the order of distinct elements, or the last digits of a number have changed."""
    return change.is_reordering or is_rounding(change)


def is_rounding(change: Difference, precision: float = SINGLE_PRECISION) -> bool:
    """Whether two numbers differ by no more than rounding at that relative *precision* explains."""
    pair = change.one, change.other
    if not all(isinstance(each, float | Decimal) for each in pair):
        return False
    # A number near zero can be the difference of larger ones, and then has their error.
    scales = (abs(each) for each in change.siblings if isinstance(each, float))
    is_element = bool(change.path) and isinstance(change.path[-1], int)  # fields differ in scale
    return math.isclose(*pair, rel_tol=precision) or (
        (is_element or math.isclose(*pair, abs_tol=precision))
        and any(math.isclose(*pair, rel_tol=0, abs_tol=each * DOUBLE_PRECISION) for each in scales)
    )


def _goes_on(first: Difference, later: Difference) -> bool:
    """Whether *later* is a step in the same direction, and the steps do not die away."""
    return not is_rounding(later) or (later.other - later.one) / (first.other - first.one) > 0.25


def _recurs(first: Difference, again: Difference) -> bool:
    """A part that grows by a timestamp has other contents in each trial, but always grows."""
    if _growth(first) and (_growth(first) == _growth(again) or _is_extended(again)):
        return True
    return not (_varies(first.one, again.one) or _varies(first.other, again.other))


def _is_extended(change: Difference) -> bool:
    one, other = change.one, change.other
    return isinstance(one, str) and isinstance(other, str) and one in other


def _growth(change: Difference) -> int:
    try:
        return len(change.other) - len(change.one)
    except TypeError:
        return 0


def _varies(one: Any, other: object) -> bool:
    """Whether two results differ by time or chance. Objects without equality cannot show that.

    No trial tells a random id from a password that is hashed again with a new salt, so secrets and
    the usual formats of such hashes are exempt.
    """
    if hasattr(one, "get_secret_value") or _PASSWORD_HASH.search(str(one)):
        return False
    cls: Any = type(one)
    is_comparable = cls.__eq__ is not object.__eq__ or isinstance(one, Enum)
    return is_comparable and (one == one) is True and (one == other) is False
