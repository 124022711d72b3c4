"""The pages of several partitions in an answer to `ScanMany`, `ReadChanges` or `ReadSnapshot`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import accumulate, chain, pairwise, repeat, starmap
from typing import Any, Final, NamedTuple, TypeAlias

from kvtwist.core.state.fields import KEY_BYTES_MAX
from kvtwist.core.state.scan import FoundPage, KeyRange
from kvtwist.errors import KvtwistError, MalformedRequest, OutcomeUnknown
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.codecs.error_codec import pack_error, unpack_error

ANSWER_RECORDS_MAX: Final = 16_000
ANSWER_BYTES_MAX: Final = 2 << 20
"""The pages of an answer share these. The page that goes over the bytes is the last with keys."""
RANGES_MAX: Final = 4

WRITTEN: Final = 1
"""A key of the ranges was put or deleted. Without it, the keys of the page have only expired."""
MORE: Final = 2
"""There may be further changes."""
FORGOTTEN: Final = 4
"""The changes are unknown. The page has no keys, and the present revision and log time."""
ATOMIC: Final = 8
"""With these changes, the ranges are as they were at one moment in this partition. Of `ScanMany`:
the pages of all partitions are complete, and of one moment."""


class Page(NamedTuple):
    """Records of one partition, in columns.

    :ivar values: empty if they were not wanted.
    :ivar versions: 0 for a key that is gone.
    :ivar ttls: in ms, 0 for a key that stays. Empty if all do.
    :ivar time_ms: with *revision*, where `ReadChanges` goes on.
    :ivar note: the flags of `ReadChanges`, or the number of keys that `ScanMany` has counted.
    :ivar locked: see ``passes_locks`` of `ScanMany`. Such an answer has only one page.
    """

    keys: Sequence[bytes] = ()
    values: Sequence[bytes] = ()
    versions: Sequence[int] = ()
    ttls: Sequence[int] = ()
    next_key: bytes | None = None
    revision: int = 0
    time_ms: int = 0
    note: int = 0
    locked: Sequence[bytes] = ()

    @property
    def size_bytes(self) -> int:
        return sum(map(len, self.keys)) + sum(map(len, self.values))


Paged: TypeAlias = Page | KvtwistError

_FAILED: Final = Page()
_NUMBERS: Final = 4
_joined: Final = chain.from_iterable


def page_of(found: FoundPage, keys_only: bool, note: int = 0) -> Page:
    ends = found.next_key, found.revision, found.log_time_ms, note, found.locked
    if not found.records:
        return Page((), (), (), (), *ends)
    keys, records = zip(*found.records, strict=True)
    values, versions, ttls = zip(*records, strict=True)
    return Page(keys, () if keys_only else values, versions, ttls if any(ttls) else (), *ends)


def answer_of(results: Sequence[Paged]) -> Values:
    pages = [each if isinstance(each, Page) else _FAILED for each in results]
    answer: Values = {
        "keys": [key for each in pages for key in each.keys],
        "values": [value for each in pages for value in each.values] or None,
        "versions": [version for each in pages for version in each.versions],
        "next_keys": [each.next_key for each in pages],
        "numbers": [n for p in pages for n in (len(p.keys), p.revision, p.time_ms, p.note)],
    }
    if any(each.ttls for each in pages):
        answer["ttls"] = [ttl for each in pages for ttl in each.ttls or (0,) * len(each.keys)]
    if pages and pages[0].locked:
        answer["locked"] = pages[0].locked
    if any(each is _FAILED for each in pages):
        answer["errors"] = [None if isinstance(r, Page) else pack_error(r) for r in results]
    return answer


def scan_answer(
    pages: Sequence[FoundPage], errors: Mapping[int, KvtwistError], keys_only: bool, note: int
) -> Values:
    """Return `answer_of` the *pages* of a scan. It makes the columns once, not for each page.

    :param errors: by place in *pages*, where the page is empty.
    """
    records, next_keys, revisions, times, locked, *_ = zip(*pages, strict=True)
    whole = page_of(FoundPage([*_joined(records)], None, 0), keys_only)
    answer: Values = {
        "keys": whole.keys,
        "values": whole.values or None,
        "versions": whole.versions,
        "ttls": whole.ttls or None,
        "next_keys": next_keys,
        "numbers": [*_joined(zip(map(len, records), revisions, times, repeat(note)))],
        "locked": locked[0] or None,
    }
    if errors:
        places = range(len(pages))
        answer["errors"] = [pack_error(errors[at]) if at in errors else None for at in places]
    return answer


def pages_of(answer: Values, count: int) -> list[Paged]:
    """The reverse of `answer_of`.

    :raises OutcomeUnknown: when its lists do not fit together, or are not those of *count* pages.
    """
    numbers, next_keys = answer["numbers"], answer["next_keys"]
    errors = answer["errors"] or (None,) * count
    keys, values, versions, ttls = checked_columns(answer)
    is_whole = len(numbers) / _NUMBERS == len(next_keys) == len(errors) == count
    if not is_whole or sum(numbers[::_NUMBERS]) != len(keys):
        raise OutcomeUnknown("the node's answer contradicts itself: another number of pages")
    sizes, *others = [numbers[at::_NUMBERS] for at in range(_NUMBERS)]
    slices = [*starmap(slice, pairwise(accumulate(sizes, initial=0)))]
    columns = [map(each.__getitem__, slices) for each in (keys, values, versions, ttls)]
    rows = zip(*columns, next_keys, *others, repeat(answer.get("locked") or ()))
    pages: list[Paged] = [*map(tuple.__new__, repeat(Page), rows)]  # skips its `__new__` in Python
    for at, error in enumerate(answer["errors"] or ()):
        if error is not None:
            pages[at] = unpack_error(error)
    return pages


def checked_columns(answer: Values) -> tuple[Any, Any, Any, Any]:
    """Keys, values, versions and TTLs.

    :raises OutcomeUnknown: when they do not fit together.
    """
    keys, versions = answer["keys"], answer["versions"]
    values, ttls = answer["values"] or (), answer["ttls"] or ()
    if not len(keys) == len(versions) == len(values or keys) == len(ttls or keys):
        raise OutcomeUnknown("the lists in the node's answer have different lengths")
    return keys, values, versions, ttls


def range_arguments(ranges: Sequence[KeyRange]) -> Values:
    return {"starts": [each.start for each in ranges], "ends": [each.end for each in ranges]}


def ranges_of(arguments: Values) -> list[KeyRange]:
    """The reverse of `range_arguments`.

    :raises MalformedRequest: when they are too many, or not whole.
    """
    starts, ends = arguments["starts"], arguments["ends"]
    if len(starts) != len(ends) or len(starts) > RANGES_MAX or None in starts:
        raise MalformedRequest(f"a request has up to {RANGES_MAX} starts, and an end for each")
    return [*map(cut_range, starts, ends, strict=False)]


def cut_range(start: bytes, end: bytes | None) -> KeyRange:
    """The same keys. A node copies the bounds for each partition, so they must not be huge."""
    return KeyRange(start[: KEY_BYTES_MAX + 1], end and end[: KEY_BYTES_MAX + 1])
