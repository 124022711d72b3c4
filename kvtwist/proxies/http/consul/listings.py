"""The keys of a prefix. A listing is kept, so reading it again costs only a look at the changes."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing
from math import inf
from typing import Final, NamedTuple

from twisted.internet.task import deferLater

from kvtwist.client import Item
from kvtwist.errors import TooLarge
from kvtwist.proxies.http.consul import replies
from kvtwist.proxies.http.consul.indexes import exact_index, index_of, line_of, new_hash
from kvtwist.proxies.http.consul.layout import entry_of, unpack
from kvtwist.proxies.http.consul.replies import Form
from kvtwist.proxies.http.consul.store import Store, together
from kvtwist.proxies.http.consul.verbs import UNKNOWN_INDEX, Entry
from kvtwist.proxies.http.messages import Response

NAMES_FACTOR: Final = 3
"""A list of names may be so much larger than the limit: the proxy keeps nothing but its JSON."""
ENTRY_BYTES: Final = 128
"""A key counts so much more than its name and value."""
PAUSE_SECONDS: Final = 0.02
COPY_FACTOR: Final = 4
"""A copy needs so much more memory than it counts."""
RESTLESS: Final = "the time is up: the cluster is slow, or sessions and indexes keep changing"


class Listed(NamedTuple):
    """:ivar number: the index.
    :ivar sessions: which hold one of the keys.
    """

    response: Response
    number: int
    sessions: list[str]


class _Shown(NamedTuple):
    """What one key adds to the response, the hash and the size."""

    json: bytes
    line: bytes
    size_bytes: int


_NOT_READ: Final = Listed(Response(500, b""), 0, [])


class Listing:
    """Use one `read` at a time, and none after an error.

    :param stores_index: whether it stores a record of its index even if it has no keys.
    :ivar size_bytes: what counts for the limit.
    """

    def __init__(self, store: Store, prefix: bytes, form: Form, stores_index: bool) -> None:
        self._store = store
        self._stores_index = stores_index
        self._prefix = prefix
        self._form = form
        self._digest = b""
        self._last = _NOT_READ
        self.size_bytes = 0

    @property
    def memory_bytes(self) -> int:
        return len(self._last.response.body)

    async def read(self, bytes_max: int) -> Listed:
        """The index is looked up each time: another proxy may have raised it.

        :raises TooLarge: when it is over *bytes_max*. It reads twice as much at most.
        """
        raise NotImplementedError


class Entries(Listing):
    """Keys with their values and sidecars, or sessions.

    :param is_stale: each partition may be of another moment. A key is still of its sidecar's.
    """

    def __init__(
        self, store: Store, prefix: bytes, form: Form, is_stale: bool, stores_index: bool
    ) -> None:
        super().__init__(store, prefix, form, stores_index)
        ranges = [*_visible(store, prefix, prefix)]
        if form.name != "sessions":
            ranges.append((store.layout.sidecars + prefix, None, None))
        self._copy = store.client.range_copy(ranges, 0)
        self._is_atomic = not is_stale and form.name != "sessions"
        self._items: dict[bytes | None, Item] = {}
        self._shown: dict[bytes, _Shown] = {}
        self._held: dict[bytes, Entry] = {}
        self._key_bytes = 0

    @property
    def memory_bytes(self) -> int:
        return super().memory_bytes + COPY_FACTOR * self._copy.size_bytes

    async def read(self, bytes_max: int) -> Listed:
        """Only passes that are in vain count for the timeout."""
        store, deadline = self._store, inf
        while True:
            await self._refresh(bytes_max)
            if not await store.settle(self._held.values(), store.deadline()):
                if (number := await self._index()) is not None:
                    return self._last._replace(number=number)
                await deferLater(store.reactor, PAUSE_SECONDS)
            store.check_time(deadline, RESTLESS)
            deadline = min(deadline, store.deadline())

    async def _refresh(self, bytes_max: int) -> None:
        self._copy.bytes_max = 2 * bytes_max  # the sidecars have as much again
        try:
            changes = await self._copy.refresh(self._is_atomic)
        except TooLarge as error:
            is_own = error.limit == self._copy.bytes_max
            raise _too_large(self._store) if is_own else error from None
        has_changed = self._apply(changes)
        self.size_bytes = max(self._key_bytes, self._copy.size_bytes // 2)
        if self.size_bytes > bytes_max:
            raise _too_large(self._store)
        if has_changed or self._last is _NOT_READ:
            shown = [self._shown[key] for key in sorted(self._shown)]
            self._digest = new_hash(b"".join([each.line for each in shown])).digest()
            response = replies.listed(self._form, [each.json for each in shown if each.json])
            sessions = {each.extras.session for each in self._held.values()}
            self._last = Listed(response, 0, sorted(sessions))

    def _apply(self, changes: dict[bytes, Item | None]) -> bool:
        """Only the keys that have changed are encoded again. Returns whether there was one."""
        layout, items, keys = self._store.layout, self._items, set[bytes]()
        for key, item in changes.items():
            old = items.pop(key, None)
            if item is not None:
                items[key] = item
            if (old and old.version) != (item and item.version):
                keys.add(layout.key_of(key) if key.startswith(layout.sidecars) else key)
        for key in keys:
            if shown := self._shown.pop(key, None):
                self._key_bytes -= shown.size_bytes
            self._held.pop(key, None)
            if item := items.get(key):
                entry = entry_of(key, item, items.get(layout.sidecar(key) or None))
                json = replies.element(self._form, entry, layout.prefix)
                size_bytes = len(key) + len(item.value) + ENTRY_BYTES
                self._shown[key] = _Shown(json, line_of(key, entry.index), size_bytes)
                self._key_bytes += size_bytes
                if entry.extras.session:
                    self._held[key] = entry
        return bool(keys)

    async def _index(self) -> int | None:
        store, revision, deadline = self._store, self._copy.revision, self._store.deadline()
        if self._form.name == "tree":  # a transaction has none
            return UNKNOWN_INDEX
        digest, needs_record = self._digest, self._stores_index or bool(self._shown)
        if store.layout.has_tag and revision is not None:
            return await exact_index(store, self._prefix, digest, revision, deadline, needs_record)
        return await index_of(
            store, store.layout.view(self._prefix), digest, deadline, needs_record
        )


class Names(Listing):
    """One level or all of them, and not of one moment."""

    def __init__(self, store: Store, prefix: bytes, form: Form, stores_index: bool) -> None:
        super().__init__(store, prefix, form, stores_index)
        self._probe = store.client.change_probe(_visible(store, prefix, prefix))
        self._count = 0

    async def read(self, bytes_max: int) -> Listed:
        store, separator = self._store, self._form.argument.encode()
        has_changed = await self._probe.has_changed(self._count)
        if has_changed is not False or await self._dead(self._last.sessions):
            sessions = await self._settle(bytes_max)
            response = await self._scan(separator, bytes_max)
            self._last = Listed(response, 0, sessions)
        view = store.layout.view(self._prefix, separator)
        # As in Consul, a change inside a folder raises the index, though the names stay.
        rises = bool(separator and has_changed)
        needs_record = self._stores_index or self._count > 0
        return self._last._replace(
            number=await index_of(store, view, self._digest, store.deadline(), needs_record, rises)
        )

    async def _settle(self, bytes_max: int) -> list[str]:
        """The keys of dead sessions may have to go, at any depth. Returns the live sessions."""
        store, holders, size_bytes = self._store, dict[bytes, str](), 0
        async with aclosing(store.client.scan(store.layout.sidecars + self._prefix)) as sidecars:
            async for each in sidecars:
                if session := unpack(each.value).session:
                    holders[store.layout.key_of(each.key)] = session
                    if (size_bytes := size_bytes + len(each.key) + ENTRY_BYTES) > bytes_max:
                        raise _too_large(store)
        dead = await self._dead(sorted({*holders.values()}))
        await together(
            store.read([key], store.deadline()) for key in holders if holders[key] in dead
        )
        return sorted({*holders.values()} - dead)

    async def _dead(self, sessions: list[str]) -> set[str]:
        store, key_of = self._store, self._store.layout.session
        found = await store.get_each(map(key_of, sessions), store.deadline()) if sessions else {}
        return {each for each in sessions if not found[key_of(each)]}

    async def _scan(self, separator: bytes, bytes_max: int) -> Response:
        store, digest, last = self._store, new_hash(), None
        names = replies.Names(store.layout.prefix)
        async with aclosing(_scan(store, self._prefix, self._prefix, None, separator)) as items:
            async for key, _, version, _ in items:
                if key != last:  # a folder can be on both sides of the proxy's own records
                    names.add(last := key)
                    digest.update(line_of(key, 2 * version))
                    if names.size_bytes > NAMES_FACTOR * bytes_max:
                        raise _too_large(store, f"{NAMES_FACTOR} times ")
        self._digest, self._count = digest.digest(), names.count
        self.size_bytes = names.size_bytes // NAMES_FACTOR
        return names.response(is_root=self._prefix == store.layout.prefix)


async def keys_from(store: Store, prefix: bytes, start: bytes, limit: int) -> list[bytes]:
    return [each.key async for each in _scan(store, prefix, start, limit)][:limit]


async def _scan(
    store: Store, prefix: bytes, start: bytes, limit: int | None, separator: bytes = b""
) -> AsyncGenerator[Item]:
    for _, first, end in _visible(store, prefix, start):
        items = store.client.scan(
            prefix, start=first, end=end, limit=limit, keys_only=True, separator=separator or None
        )
        try:
            async for item in items:
                yield item
        except GeneratorExit:
            await items.aclose()
            raise


def _visible(
    store: Store, prefix: bytes, start: bytes
) -> Iterator[tuple[bytes, bytes | None, bytes | None]]:
    """The ranges around the proxy's own records, unless *prefix* is among them."""
    hidden = store.layout.hidden
    if not hidden.startswith(prefix):
        yield prefix, start, None
        return
    if start < hidden:
        yield prefix, start, hidden
    yield prefix, max(start, hidden + b"\xff"), None


def _too_large(store: Store, times: str = "") -> TooLarge:
    limit = store.settings.listing_bytes_max
    return TooLarge(f"the listing is over {times}--listing-bytes-max={limit}: use a longer prefix")
