"""Which keys and partitions a request and its answer count for, and with how many bytes.

The arguments are not checked yet, so lists may have gaps, or lengths that do not fit together.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain, repeat
from os.path import commonprefix
from typing import Any, Final, NamedTuple

from twisted.protocols import amp

from kvtwist.core.ring import partition_of, partitions_of
from kvtwist.wire import commands
from kvtwist.wire.amp.codec import Values

_ATOMIC: Final = (commands.Batch, commands.Transaction)
_ONE_KEY: Final = frozenset(
    {*commands.DATA_COMMANDS, commands.Wait} - {*_ATOMIC, commands.OpenSession}
)
_MANY_KEYS: Final = (
    commands.GetMany,
    commands.ObserveKeys,
    commands.PutMany,
    commands.AddMany,
    commands.DeleteMany,
)
_RANGES: Final = (
    commands.Scan,
    commands.ScanReverse,
    commands.ScanMany,
    commands.ReadChanges,
    commands.ReadSnapshot,
    commands.Watch,
)
COUNTED: Final = frozenset((*_ONE_KEY, *_ATOMIC, *_MANY_KEYS, *_RANGES, commands.ReadBackup))
"""The commands that read or write data."""


class Shares(NamedTuple):
    """The bytes of keys and values in a request or an answer: all, and by what they count for."""

    size_bytes: int
    keys: dict[tuple[str, bytes], int]
    partitions: dict[int, int]


def of_request(command: type[amp.Command], arguments: Values, partitions: int) -> Shares:
    if command in _ONE_KEY:
        key = arguments["key"]
        return _of_key(key, len(key) + _size(arguments.get("value")), partitions)
    if command in _RANGES:
        numbers = arguments.get("numbers") or arguments.get("watched")
        known = [each for each in numbers or [arguments.get("partition", 0)] if each < partitions]
        return Shares(0, dict.fromkeys(_prefixes(command, arguments), 0), dict.fromkeys(known, 0))
    if command in _ATOMIC:
        parts = (*arguments["conditions"], *arguments["operations"])
        keys, values = [each.key for each in parts], _values_of(parts)
    else:
        keys, values = arguments.get("keys", ()), arguments.get("values") or ()
    return _of_keys(keys, values, partitions, with_keys=True)


def of_answer(
    command: type[amp.Command], arguments: Values, answer: Values, partitions: int
) -> Shares:
    if command in _ONE_KEY:
        return _of_key(arguments["key"], _size(answer.get("value")), partitions)
    if command in _RANGES:
        found = _of_keys(answer["keys"], answer.get("values"), partitions, with_keys=True)
        prefixes = _prefixes(command, arguments)
        by_prefix = {
            each: sum(size for (_, key), size in found.keys.items() if key.startswith(each[1]))
            for each in prefixes
        }
        return found._replace(keys=by_prefix)
    if command is commands.ReadBackup:
        return Shares(len(answer["piece"]), {}, {})
    if command in _ATOMIC:
        keys = [each.key for each in arguments["operations"]]
        values = _values_of(answer.get("outcomes") or ())
    else:
        keys, values = arguments["keys"], answer.get("values") or ()
    return _of_keys(keys if values else (), values, partitions, with_keys=False)


def prefix_of(start: bytes | None, end: bytes | None) -> bytes:
    """The prefix that all keys of a range have. It is the same for each page of a scan."""
    if not start or not end:
        return b""
    if end[-1] and start.startswith(prefix := end[:-1] + bytes((end[-1] - 1,))):
        return prefix
    return commonprefix((start, end)) or b""  # noqa: RUF071 - these are no paths


def _prefixes(command: type[amp.Command], arguments: Values) -> list[tuple[str, bytes]]:
    if command is commands.Watch:
        return [("watch", arguments["prefix"] or b"")]
    if "starts" in arguments:
        ranges = zip(arguments["starts"], arguments["ends"], strict=False)
        return [("scan", prefix_of(start, end)) for start, end in ranges]
    return [("scan", prefix_of(arguments["start"], arguments["end"]))]


def _of_key(key: bytes, size: int, partitions: int) -> Shares:
    return Shares(size, {("key", key): size}, {partition_of(key, partitions): size})


def _of_keys(
    keys: Sequence[bytes | None], values: Sequence[Any] | None, partitions: int, with_keys: bool
) -> Shares:
    present = [key or b"" for key in keys]
    by_key: dict[tuple[str, bytes], int] = {}
    by_partition: dict[int, int] = {}
    padded = chain(values or (), repeat(None))
    for key, number, value in zip(
        present, partitions_of(present, partitions), padded, strict=False
    ):
        size = len(key) * with_keys + _size(value)
        by_key["key", key] = by_key.get(("key", key), 0) + size
        by_partition[number] = by_partition.get(number, 0) + size
    return Shares(sum(by_partition.values()), by_key, by_partition)


def _values_of(parts: Sequence[object]) -> Sequence[bytes | None]:
    return [getattr(each, "value", None) for each in parts]


def _size(value: bytes | None) -> int:
    return len(value) if value else 0
