"""The commands that walk over a database, and long deletes. None of them is atomic.

A ``SCAN`` cursor is a hash of the next key, so that every proxy can go on from it. The proxy that
gave it out remembers the key. Any other searches for it, and starts over if it is gone: Redis
allows duplicates.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import aclosing, asynccontextmanager
from itertools import batched
from typing import Any, Final, Self

import mmh3
from twisted.internet.defer import TimeoutError as TimedOut
from twisted.internet.task import deferLater

from kvtwist.client import Client, DeleteRecord, Scan
from kvtwist.errors import KvtwistError, ManyFailed, OutcomeUnknown, Overloaded
from kvtwist.proxies.redis.commands.arguments import SYNTAX, integer
from kvtwist.proxies.redis.patterns import Pattern
from kvtwist.proxies.redis.resp import ARGUMENT_BYTES, OK, Error, Reply
from kvtwist.proxies.redis.view import check_used
from kvtwist.runtime.semaphore import Semaphore

WALKS_MAX: Final = 8
"""At the same time. Each holds pages of all partitions, and its reply."""
CURSORS_MAX: Final = 1024
CURSOR_MAX: Final = (1 << 53) - 1
"""JavaScript clients keep a cursor in a double."""
COUNT_MIN: Final = 100
COUNT_MAX: Final = 10_000
DELETED_AT_ONCE: Final = 500
PIECE_KEYS: Final = 2000
"""Of a long ``DEL``. Each piece costs a commit in every partition, and must fit the timeout."""
STEPS_AT_ONCE: Final = 4 << 20


class Keyspace:
    """Each method but `delete` takes the prefix of a database, and the arguments of its command."""

    def __init__(
        self, reactor: Any, client: Client, timeout_seconds: float, random: Callable[[], float]
    ) -> None:
        self._reactor = reactor
        self._client = client
        self._timeout_seconds = timeout_seconds
        self._random = random
        self._walks = Semaphore(WALKS_MAX)
        self._steps = 0
        self._cursors: dict[int, bytes] = {}

    async def keys(self, here: bytes, glob: bytes) -> Reply:
        pattern, size_bytes = Pattern(glob), 0
        names: list[Reply] = []
        async with self._walk(here + pattern.prefix) as items:
            async for item in items:
                if await self._matches(pattern, name := item.key[len(here) :]):
                    names.append(name)
                    size_bytes += len(name) + ARGUMENT_BYTES
                    check_used(size_bytes)
        return names

    async def scan(self, here: bytes, cursor: bytes, *words: bytes) -> Reply:
        if not (cursor.isdigit() and len(cursor) <= len(str(1 << 64))):
            raise Error("ERR invalid cursor")
        pattern, count, has_type = _scan_options(words)
        prefix, following = here + pattern.prefix, 0
        start = await self._find(prefix, int(cursor)) if int(cursor) else None
        async with self._walk(prefix, start=start, limit=count + 1) as items:
            keys = [item.key async for item in items]
        if len(keys) > count:
            following = self._remember(keys.pop())
        names = [key[len(here) :] for key in keys if has_type]
        return [b"%d" % following, [name for name in names if await self._matches(pattern, name)]]

    async def dbsize(self, here: bytes) -> Reply:
        size = 0
        async with self._walk(here) as items:
            async for _ in items:
                size += 1
        return size

    async def randomkey(self, here: bytes) -> Reply:
        chosen, size = None, 0
        async with self._walk(here) as items:
            async for item in items:
                size += 1
                if self._random() * size < 1:
                    chosen = item.key[len(here) :]
        return chosen

    async def flush(self, prefixes: list[bytes], *words: bytes) -> Reply:
        """``ASYNC`` waits, too: later commands must not see the keys."""
        if [word.upper() for word in words] not in ([], [b"SYNC"], [b"ASYNC"]):
            raise Error(SYNTAX)
        with _Deletion(self._client) as deletion:
            for prefix in prefixes:
                start, record, deleted = prefix, DeleteRecord(self._client, prefix), 0
                while keys := await self._page(prefix, start):
                    await record.begin()
                    deleted += len(await deletion.delete(keys))
                    start = keys[-1] + b"\0"
                await record.end(deleted)
        return OK

    async def delete(self, keys: Sequence[bytes]) -> set[bytes]:
        """Delete any number of *keys*, which have their prefix. Return those that existed."""
        deleted = set()
        with _Deletion(self._client) as deletion:
            for piece in batched(dict.fromkeys(keys), PIECE_KEYS, strict=False):
                deleted.update(await deletion.delete(piece))
        return deleted

    async def _matches(self, pattern: Pattern, name: bytes) -> bool:
        """Long patterns on long keys take milliseconds each: others get their turn in between."""
        self._steps += pattern.length * len(name)
        if self._steps > STEPS_AT_ONCE:
            self._steps = 0
            await deferLater(self._reactor, 0)
        return pattern.matches(name) is not None

    async def _page(self, prefix: bytes, start: bytes) -> list[bytes]:
        async with self._walk(prefix, start=start, limit=DELETED_AT_ONCE) as items:
            return [item.key async for item in items]

    @asynccontextmanager
    async def _walk(self, prefix: bytes, **bounds: Any) -> AsyncIterator[Scan]:
        try:
            await self._walks.acquire().addTimeout(self._timeout_seconds / 2, self._reactor)
        except TimedOut:
            raise Overloaded(f"{WALKS_MAX} other commands are walking over the keys") from None
        try:
            async with aclosing(self._client.scan(prefix, keys_only=True, **bounds)) as items:
                yield items
        finally:
            self._walks.release()

    def _remember(self, key: bytes) -> int:
        cursor = _cursor(key)
        self._cursors.pop(cursor, None)
        self._cursors[cursor] = key
        if len(self._cursors) > CURSORS_MAX:
            del self._cursors[next(iter(self._cursors))]
        return cursor

    async def _find(self, prefix: bytes, cursor: int) -> bytes | None:
        if cursor in self._cursors:
            return self._cursors[cursor]
        async with self._walk(prefix) as items:
            async for item in items:
                if _cursor(item.key) == cursor:
                    return item.key
        return None


class _Deletion:
    """A command that deletes in pieces. After its first piece, no error may say "not done"."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._has_deleted = False

    async def delete(self, keys: Sequence[bytes]) -> list[bytes]:
        """Return the keys that existed."""
        existed = await self._client.delete_many(keys)
        self._has_deleted = True
        return [key for key in keys if existed[key]]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if not isinstance(error, KvtwistError):
            return
        cause = error
        if isinstance(error, ManyFailed):
            errors = [*error.errors.values()]
            cause = next((e for e in errors if isinstance(e, OutcomeUnknown)), errors[0])
            self._has_deleted |= bool(error.results)
        if self._has_deleted:
            raise OutcomeUnknown(f"only some keys were deleted: {cause}", advice="") from error
        raise cause from None


def _cursor(key: bytes) -> int:
    return 1 + mmh3.hash128(key) % CURSOR_MAX


def _scan_options(words: tuple[bytes, ...]) -> tuple[Pattern, int, bool]:
    """The pattern, the number of keys to look at, and whether strings are wanted."""
    glob, count, kind = b"*", COUNT_MIN, b"string"
    if len(words) % 2:
        raise Error(SYNTAX)
    for name, value in zip(map(bytes.upper, words[::2]), words[1::2], strict=True):
        if name == b"MATCH":
            glob = value
        elif name == b"TYPE":
            kind = value.lower()
        elif name != b"COUNT" or (count := integer(value)) < 1:
            raise Error(SYNTAX)
    return Pattern(glob), min(max(count, COUNT_MIN), COUNT_MAX), kind == b"string"
