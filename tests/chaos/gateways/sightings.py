"""Checks the changes that a watch has reported against each other, and against the history."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Container, Iterable, Iterator, Sequence

from kvtwist.client.kv.watching.watch import Change
from tests.linearizability.history import Kind, Operation


def wrong_with_watch(
    changes: Sequence[Change], operations: Sequence[Operation], complete: Container[bytes] = ()
) -> list[str]:
    """Return the first error of each kind.

    :param changes: of one watch, with the names of their values.
    :param complete: the keys of which it must have all acknowledged changes. A watch may skip a
        value, but a gateway skips a short one only if the same commit has overwritten it. Each
        change is its key's last for a while, so this finds what a comparison at the end would miss.
    """
    found = [[*_out_of_order(changes)], [*_never_made(changes, operations)]]
    found.append([*_missed(changes, [each for each in operations if each.key in complete])])
    return [f"a watch went wrong {len(those)} times, first: {those[0]}" for those in found if those]


def _out_of_order(changes: Iterable[Change]) -> Iterator[str]:
    latest: dict[bytes, Change] = {}
    for change in changes:
        before = latest.get(change.key, change)
        if change != before and change.version <= before.version:
            yield f"{change} came after {before}"
        latest[change.key] = change


def _missed(changes: Iterable[Change], operations: Sequence[Operation]) -> Iterator[str]:
    """A change shares its commit with the next one that was seen only if that had begun before
    this one's answer, and no get has found this one."""
    found = {(e.key, e.answer.version) for e in operations if e.kind is Kind.GET and e.answer}
    seen = sorted({(change.key, change.version, change.value) for change in changes})
    began = {(e.key, e.answer.version): e.invoked for e in operations if e.is_change and e.answer}
    for each in reversed(operations):  # of an unknown increment, the first is the mildest guess
        if each.may_change and not each.is_answered:
            began[each.key, each.value] = each.invoked
    for each in operations:
        if each.is_change and each.answer:
            at = bisect_left(seen, (each.key, each.answer.version))
            key, version, value = seen[at] if at < len(seen) else (None, 0, b"")
            guesses = (began.get((key, what)) for what in (version, value, None))
            invoked = next((guess for guess in guesses if guess is not None), None)
            is_shared = key == each.key and invoked is not None and invoked <= each.returned
            was_found = (key, each.answer.version) in found and version != each.answer.version
            if was_found or not is_shared:
                yield f"it missed version {each.answer.version} of {each.key!r}"


def _never_made(changes: Iterable[Change], operations: Sequence[Operation]) -> Iterator[str]:
    """Each value but a sum is written once, so it has one version, and each version one value."""
    values: dict[tuple[bytes, int], bytes | None] = {}
    versions: dict[bytes | None, int] = {}
    for each in operations:
        if each.answer is not None and each.answer.version:
            value = each.value if each.is_change and each.value else each.answer.value
            if value is not None:
                values[each.key, each.answer.version] = value
                versions[value] = each.answer.version
    writes = [each for each in operations if each.may_change]
    written = {(each.key, each.value) for each in writes}
    counters = {each.key for each in writes if each.kind is Kind.INCREMENT}
    deleted = {each.key for each in writes if each.kind is Kind.DELETE}
    for change in changes:
        kind, key, value, version = change
        if kind != "put":
            is_possible = kind == "deleted" and key in deleted
        elif key in counters:
            is_possible = True
        else:
            is_possible = (key, value) in written and versions.setdefault(value, version) == version
        if not is_possible or values.get((key, version), value) != value:
            yield f"no client has made {change}"
