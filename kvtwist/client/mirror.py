"""A local copy of the keys with a prefix: scan, watch from there, and after any error scan again.

Rule 1: a scan fills a new dictionary, which replaces the old one in one step.

Rule 2: readers in other threads take no lock. Each reads one entry, or copies the dictionary, and
both are atomic.

Rule 3: after an error, the follower looks for a restored cluster (`kvtwist.client.kv.successor`).

Rule 4: a snapshot mirror takes all its values from a `RangeCopy`. Its watch only says when to
refresh that.

Rule 5: a plain mirror applies a change only after ``on_change`` has returned for the one before.
The thread that calls ``on_change`` may apply the changes of a run, while the follower waits.
"""

from __future__ import annotations

from collections import deque
from collections.abc import (
    Callable,
    ItemsView,
    Iterable,
    Iterator,
    KeysView,
    Mapping,
    ValuesView,
)
from contextlib import suppress
from itertools import chain, takewhile
from typing import Any, Final, Self

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from kvtwist.client.connections.links import abandon, log_if_bug
from kvtwist.client.kv.kv import KV
from kvtwist.client.kv.snapshots.copy import RangeCopy
from kvtwist.client.kv.updating.user_functions import ForEach
from kvtwist.client.kv.watching.watch import Run
from kvtwist.client.operations import HELPER_KEY, checked_bytes
from kvtwist.client.records import Change, Item
from kvtwist.core.state.scan import SNAPSHOT_BYTES_MAX
from kvtwist.core.text import quoted
from kvtwist.errors import Compacted, InvalidValue, KvtwistError, Overloaded, TooLarge, Unavailable

PAUSES_SECONDS: Final = (0.25, 0.5, 0.75, 1.0)
"""One of these comes before each new scan, so that not all mirrors of a cluster scan at once."""
OVERLOADED_FACTOR: Final = 10
"""The pause is so much longer if a node has no room for the watch, or a snapshot is too large."""
SETTLED_SECONDS: Final = 2.0
"""Such a node still serves scans. So the log hears of the end only when a watch has lasted."""
REFRESH_PAUSE_FACTOR: Final = 10
"""A refresh can make writers wait. So a snapshot mirror pauses for this multiple of its time."""
REFRESH_PAUSE_SECONDS_MAX: Final = 2.0


class Follower:
    """Keeps the copy up to date, on the client's thread.

    :param running: the followers of the client. This one is in it from `start` to `stop`.
    """

    def __init__(
        self,
        prefix: bytes,
        helper_keys: bool,
        on_change: Callable[[Change], object] | None,
        kv: KV,
        running: list[Follower],
    ) -> None:
        self.values: dict[bytes, bytes] = {}
        self.error: KvtwistError | None = None
        self.is_closed = False
        self.links = kv.links
        self._versions: dict[bytes, int] = {}
        self._prefix = prefix
        self._helper_keys = helper_keys
        self._what = f"the mirror of {quoted(prefix)}"
        self._errors = 0  # since the log has last heard that it is in sync
        self._on_change = on_change
        self._first = self._kv = kv
        self._running = running
        self._following: Deferred[None] | None = None

    def start(self) -> Deferred[None]:
        """Fires after the first scan, or fails with its error."""
        return Deferred.fromCoroutine(self._start())

    def stop(self) -> None:
        self.is_closed = True
        if self in self._running:
            self._running.remove(self)
            if self._following and not (self.links.is_inherited or self.links.has_no_reactor):
                abandon(self._following)

    async def _start(self) -> None:
        cursor = await self._scan()
        self._running.append(self)
        self._following = Deferred.fromCoroutine(self._follow(cursor)).addErrback(self._ended)

    def _ended(self, failure: Failure) -> None:
        if not self.is_closed:
            log_if_bug(failure)
            self.stop()

    def _goes_on(self) -> bool:
        return not (self.is_closed or self.links.is_stopped)

    async def _follow(self, cursor: bytes | None) -> None:
        while self._goes_on():
            try:
                await self._watch(cursor or await self._scan())
            except KvtwistError as error:
                self.error = error
                self._errors += 1
                if self._errors == 1 and not self.is_closed:
                    self.links.log_change(self._what, f"is out of sync: {error}")
            cursor = None
            if self._goes_on():
                factor = OVERLOADED_FACTOR if isinstance(self.error, Overloaded | TooLarge) else 1
                await self.links.pause(factor * self.links.draw(PAUSES_SECONDS))
                if not isinstance(self.error, Compacted | Overloaded):
                    with suppress(KvtwistError):
                        self._kv = await self._first.latest()

    async def _scan(self) -> bytes | None:
        """Replace the copy. Returns the cursor."""
        if isinstance(self.error, Unavailable):  # scans can work while a gateway's watches do not
            async with self._kv.watch(self._prefix, after=None, helper_keys=True):
                pass
        values, versions, cursor = await self._read()
        old_values, old_versions = self.values, self._versions
        error, self.values, self._versions, self.error = self.error, values, versions, None
        if isinstance(error, Overloaded) and self.links.log.wants_changes:
            self.links.pause(SETTLED_SECONDS).addCallback(self._recovered, self._errors)
        elif error is not None:
            self._recovered(None, self._errors)
        await self._tell(Change("deleted", key, b"", 0) for key in old_values if key not in values)
        await self._tell(
            Change("put", key, value, versions[key])
            for key, value in values.items()
            if (value, versions[key]) != (old_values.get(key), old_versions.get(key))
        )
        return cursor

    async def _read(self) -> tuple[dict[bytes, bytes], dict[bytes, int], bytes | None]:
        """Return the values and the versions of all keys, and the cursor."""
        scan = self._kv.scan(self._prefix, helper_keys=self._helper_keys)
        values, versions = {}, {}
        async for item in scan:
            values[item.key], versions[item.key] = item.value, item.version
        return values, versions, scan.cursor

    def _recovered(self, _: None, errors: int) -> None:
        if errors == self._errors and not self.is_closed:
            self._errors = 0
            self.links.log_change(self._what, "is in sync again")

    async def _watch(self, cursor: bytes | None) -> None:
        watch = self._kv.watch(self._prefix, after=cursor, helper_keys=self._helper_keys)
        try:
            while not self.is_closed:
                run: Run = deque()
                await watch._fill(run)
                if not run:
                    break
                await self._apply(self._while_open(change for change, _ in run))
        except Exception:  # not `finally`, which the garbage collector would run, too
            await watch.aclose()
            raise
        await watch.aclose()

    def _while_open(self, changes: Iterable[Change]) -> Iterator[Change]:
        return takewhile(lambda _: not self.is_closed, changes)

    async def _apply(self, changes: Iterable[Change]) -> None:
        await self._tell(filter(self._apply_one, changes))

    def _apply_one(self, change: Change) -> bool:
        """Returns whether the copy has changed."""
        kind, key, value, version = change
        if version <= self._versions.get(key, 0):
            return False  # the scan has seen this change, or a later one
        if kind == "put":
            self.values[key], self._versions[key] = value, version
        elif key in self.values:
            del self.values[key], self._versions[key]
        else:
            return False
        return True

    async def _tell(self, changes: Iterable[Change]) -> None:
        on_change, rest = self._on_change, self._while_open(changes)
        for change in rest:
            try:
                if isinstance(on_change, ForEach):
                    await on_change(chain([change], rest))
                elif on_change is not None:
                    on_change(change)
            except CancelledError:
                raise
            except InvalidValue as error:
                self.links.log.report("a mirror has found that", str(error))
            except Exception as error:
                self.links.log.callback_failed(f"on_change of {self._what}", error)


class SnapshotFollower(Follower):
    """Keeps a copy that goes from one snapshot to the next."""

    _copy: RangeCopy

    async def _read(self) -> tuple[dict[bytes, bytes], dict[bytes, int], bytes | None]:
        self._copy = self._kv.range_copy([(self._prefix, None, None)], SNAPSHOT_BYTES_MAX)
        items = await self._refresh()
        values = {key: item.value for key, item in items.items() if item}
        versions = {key: item.version for key, item in items.items() if item}
        return values, versions, self._copy.position.cursor

    async def _apply(self, changes: Iterable[Change]) -> None:
        for change in changes:
            if not self._copy.includes(self._kv.prefix + change.key, change.version):
                await self._advance()

    async def _advance(self) -> None:
        began = self.links.timeouts.seconds()
        items = await self._refresh()
        pause_seconds = REFRESH_PAUSE_FACTOR * (self.links.timeouts.seconds() - began)
        if self.is_closed:
            return
        values, changes = self.values.copy(), []
        for key, item in sorted(items.items()):
            if item is None and key in values:
                del values[key], self._versions[key]
                changes.append(Change("deleted", key, b"", 0))
            elif item and (item.value, item.version) != (values.get(key), self._versions.get(key)):
                values[key], self._versions[key] = item.value, item.version
                changes.append(Change("put", key, item.value, item.version))
        self.values = values
        await self._tell(changes)
        await self.links.pause(min(pause_seconds, REFRESH_PAUSE_SECONDS_MAX))

    async def _refresh(self) -> dict[bytes, Item | None]:
        """Return the keys that may have changed, as the program names them."""
        return {
            key.removeprefix(self._kv.prefix): item
            for key, item in (await self._copy.refresh()).items()
            if self._helper_keys or not HELPER_KEY.search(key)
        }


class Mirror(Mapping[bytes | str, bytes]):
    """A read-only, thread-safe mapping of the keys with a prefix. `Client.mirror` returns it.

    It is the same in all clients, and no method waits. Look keys up as ``bytes`` or ``str``. A loop
    gets ``bytes``, from a copy that it makes at its start. A ``with`` block closes the mirror.
    """

    def __init__(self, follower: Follower, reactor: Any) -> None:
        self._follower = follower
        self._reactor = reactor

    @property
    def is_in_sync(self) -> bool:
        """Whether the mirror follows the cluster, as far as it knows. If not, its contents stay."""
        return self.error is None

    @property
    def error(self) -> KvtwistError | None:
        """Why the mirror is not in sync, or ``None``."""
        follower, links = self._follower, self._follower.links
        if links.is_stopped:
            return Unavailable(links.why_stopped)
        if follower.is_closed or links.has_no_reactor:
            return Unavailable("the mirror is closed")
        return follower.error

    def copy(self) -> dict[bytes, bytes]:
        """Return a copy of the present contents, as a dictionary whose keys are ``bytes``."""
        return self._values().copy()

    def close(self) -> None:
        """Stop following the cluster. The contents stay readable."""
        self._follower.is_closed = True
        if not self._follower.links.is_stopped:
            with suppress(RuntimeError):  # the event loop is closed
                self._reactor.callFromThread(self._follower.stop)

    def __getitem__(self, key: bytes | str) -> bytes:
        return self._values()[checked_bytes("key", key)]

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.copy())

    def __len__(self) -> int:
        return len(self._values())

    def keys(self) -> KeysView[bytes]:
        """Return a copy of the present keys, so that later changes do not disturb your loop."""
        return self.copy().keys()

    def values(self) -> ValuesView[bytes]:
        """Return a copy of the present values."""
        return self.copy().values()

    def items(self) -> ItemsView[bytes, bytes]:
        """Return a copy of the present items."""
        return self.copy().items()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _values(self) -> dict[bytes, bytes]:
        if self._follower.links.is_inherited:  # it would be out of date for ever, and silently
            raise Unavailable("this mirror belongs to the parent process: make one after the fork")
        return self._follower.values
