"""Read-modify-write: what `update` and `update_many` read, ask of their function, and write.

`kvtwist.client.kv.updating.batches` runs them. `update_many` reads each key on its own, because a
transaction can read only 4 MiB. So its function may see a state that never existed, and whatever it
concludes counts only if the versions still hold together. That includes an exception, and the
decision to change nothing.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Generic, TypeAlias, TypeVar

from twisted.internet.defer import Deferred

from kvtwist.client.fanout.bulk_request import BulkRequest
from kvtwist.client.kv.transactions import Transaction
from kvtwist.client.kv.updating.user_functions import result_of_call
from kvtwist.client.kv.view import View
from kvtwist.client.operations import Condition, Delete, Duration, Put, checked_bytes, checked_ttl
from kvtwist.client.records import Record
from kvtwist.client.sending.tracing import Trace
from kvtwist.core.state.records import KEEP_TTL
from kvtwist.core.state.steps import PARTS_MAX
from kvtwist.core.text import quoted
from kvtwist.errors import ManyFailed, Refused, TooLarge, VersionMismatch
from kvtwist.wire import commands
from kvtwist.wire.amp.codec import Values

_Key = TypeVar("_Key", bytes, str)
Records: TypeAlias = dict[bytes, Record | None]
Changes: TypeAlias = dict[bytes, bytes | None]
Guard: TypeAlias = Callable[[Callable[[Condition], Deferred[Any]]], Deferred[Any]]
"""Calls its argument with the current fence of a lock:
`kvtwist.client.recipes.held_lock.HeldLock.guard`."""


@dataclass(frozen=True, slots=True)
class Write:
    """One change of one key. Without *ttl_seconds*, the key expires as before.

    :ivar needs_version: whether a caller gets its version, even if the same commit overwrites it.
    """

    key: bytes
    value: bytes | None
    ttl_seconds: Duration | None
    needs_version: bool

    def operation(self) -> Put | Delete:
        if self.value is None:
            return Delete(self.key)
        return Put(self.key, self.value, self.ttl_seconds, keep_ttl=self.ttl_seconds is None)

    def record_after(self, before: Record | None, version: int) -> Record | None:
        if self.value is None:
            return None
        if ttl_ms := checked_ttl(self.ttl_seconds):
            return Record(self.value, version, ttl_ms / 1000)
        return Record(self.value, version, None if before is None else before.ttl_seconds)


class CallEnded(Exception):
    """A commit was not sent again, because one of its calls has ended."""


@dataclass(eq=False)
class Update(ABC):
    """One call. It can read and commit for all calls of its type, prefix and lock.

    :ivar needs_version: whether the caller gets a record, and not only values.
    :ivar has_ended_call: whether any call of the commit that it sends has ended.
    """

    view: View
    trace: Trace
    ttl_seconds: Duration | None
    guard: Guard | None
    needs_version: bool = field(default=False, kw_only=True)
    has_ended_call: Callable[[], bool] = field(default=bool, kw_only=True)

    @property
    @abstractmethod
    def keys(self) -> Collection[bytes]:
        """The keys of this call, without the prefix of its view."""

    @abstractmethod
    async def read(self, keys: Collection[bytes], deadline: float, is_retry: bool) -> Records: ...

    @abstractmethod
    async def changes(self, records: Records) -> Changes:
        """Call the program's function."""

    @abstractmethod
    async def commit(
        self, read: Records, writes: Sequence[Write], has_result: bool, deadline: float
    ) -> Sequence[int]:
        """Write the changes, and return the version of each, or nothing if no write needs one.

        :param has_result: whether any function has returned, and not raised.
        :raises VersionMismatch: when a key has changed since it was *read*.
        """

    @abstractmethod
    def result(self, records: Records) -> object:
        """Return what the caller gets, from the *records* after its changes."""

    def can_version_each_write(self, read: Records) -> bool:
        """Whether several writes of a key in one commit get a version each (`_own_versions`).

        Through a gateway an absent key does not, because its earlier versions are unknown.
        """
        known = self.view.runner.leaders.maps.current
        if known is None:
            return False
        return not known.engine or all(read.values())

    def _operations(self, writes: Sequence[Write]) -> list[Put | Delete]:
        known = self.view.runner.leaders.maps.current
        if known is not None and known.engine and not any(each.needs_version for each in writes):
            writes = _without_overwritten(writes)  # a gateway would reserve versions for them
        return [each.operation() for each in writes]

    def _request(
        self, command: type[commands.DataCommand], key: bytes, deadline: float, **more: Any
    ) -> Deferred[Any]:
        view = self.view
        arguments: Values = {"key": view.prefix + key, **more}
        request = view.runner.request(command, arguments, view.timeout_seconds, deadline)
        self.trace.follow(request)
        return request

    def _fenced(self, send: Callable[[Condition | None], Deferred[Any]]) -> Deferred[Any]:
        def send_if_wanted(fence: Condition) -> Deferred[Any]:
            if self.has_ended_call():
                raise CallEnded
            return send(fence)

        return send(None) if self.guard is None else self.guard(send_if_wanted)


@dataclass(eq=False)
class UpdateOne(Update):
    """A call of ``update``."""

    key: bytes
    change: Callable[[Record | None], Awaitable[bytes | str | Delete | None]]

    @property
    def keys(self) -> Collection[bytes]:
        return (self.key,)

    async def read(self, keys: Collection[bytes], deadline: float, is_retry: bool) -> Records:
        return {self.key: await self._request(commands.Get, self.key, deadline)}

    async def changes(self, records: Records) -> Changes:
        value = await self.change(records[self.key])
        if value is None:
            raise TypeError("change must return the new value, or Delete(key), not None")
        if isinstance(value, Delete):
            if checked_bytes("key", value.key) != self.key or value.version is not None:
                raise ValueError(
                    f"to delete the key, change must return Delete({quoted(self.key)})"
                )
            may_appear = self.view.runner.has_late_write({self.view.prefix + self.key})
            return {} if records[self.key] is None and not may_appear else {self.key: None}
        return {self.key: checked_bytes("value", value)}

    async def commit(
        self, read: Records, writes: Sequence[Write], has_result: bool, deadline: float
    ) -> Sequence[int]:
        (when,) = _unchanged(read)
        if len(writes) == 1 and self.guard is None:
            return [await self._write(writes[0], when.version, deadline)]
        if not writes and not (has_result and self.guard):
            return []  # one read is of one moment
        operations = self._operations(writes)
        send = Transaction(self.view, self.trace, deadline).batch
        results: Sequence[Any] = await self._fenced(partial(send, operations, [when]))
        return _own_versions(results, when.version or 0) if len(results) == len(writes) else []

    def result(self, records: Records) -> Record | None:
        return records[self.key]

    async def _write(self, write: Write, version: int | None, deadline: float) -> int:
        """Commit a single write, which is cheaper than a batch of one."""
        key, ttl_ms = self.key, checked_ttl(write.ttl_seconds) or KEEP_TTL
        if write.value is None:
            # A `Delete` of a missing key is no error. But the function has seen a record, so for
            # the update it is a conflict.
            if not await self._request(commands.Delete, key, deadline, version=version) and version:
                raise VersionMismatch(
                    f"the key was not changed: expected version {version}, but it does not exist"
                )
            return 0
        if error := self.view.refusal([self.view.prefix + key], ttl_ms):
            raise error
        written: int = await self._request(
            commands.CompareAndSet, key, deadline, version=version, value=write.value, ttl_ms=ttl_ms
        )
        return written


@dataclass(eq=False)
class UpdateMany(Update, Generic[_Key]):
    """A call of ``update_many``.

    :ivar given: the keys as the caller has passed them, and as bytes.
    """

    given: Mapping[_Key, bytes]
    function: Callable[[dict[_Key, Record | None]], object]

    @property
    def keys(self) -> Collection[bytes]:
        return dict.fromkeys(self.given.values())

    async def read(self, keys: Collection[bytes], deadline: float, is_retry: bool) -> Records:
        limit = PARTS_MAX - (self.guard is not None)
        if len(keys) > limit:
            raise TooLarge(
                f"update_many takes at most {limit:,} keys, not {len(keys):,}",
                limit=limit,
                actual=len(keys),
            )
        if is_retry and keys:
            # Below cluster version 4 the home is locked first. Without this wait for it, the
            # other keys would be read before a commit and the home after it, all in vain.
            await self._request(commands.Get, min(keys), deadline)
        view, whole = self.view, ([self.view.prefix + each for each in keys],)
        times = view.timeout_seconds, deadline
        request = BulkRequest(view.runner, self.trace, commands.GetMany, [*keys], whole, {}, *times)
        try:
            return await request.outcome()
        except ManyFailed as failed:
            key = _key_to_report(failed)
            (error,) = request.named({[*keys].index(key): failed.errors[key]}).values()
            raise error from None

    async def changes(self, records: Records) -> Changes:
        found = {key: records[each] for key, each in self.given.items()}
        return _checked_changes(await result_of_call(self.function, found), self.keys)

    async def commit(
        self, read: Records, writes: Sequence[Write], has_result: bool, deadline: float
    ) -> Sequence[int]:
        if read or self.guard is not None:
            operations, when = self._operations(writes), _unchanged(read)
            send = Transaction(self.view, self.trace, deadline).transaction
            await self._fenced(partial(send, operations, when, fails_early=True))
        return []

    def result(self, records: Records) -> dict[_Key, bytes | None]:
        found = {key: records[each] for key, each in self.given.items()}
        return {key: None if each is None else each.value for key, each in found.items()}


def _own_versions(results: Sequence[object], read_version: int) -> list[int]:
    """A version for each write of a batch on one key; 0 for a deletion.

    A gateway reports one version for all. With it, a caller could overwrite the later writes by
    compare-and-set. So the earlier ones get the numbers below, which the gateway has reserved.
    Should it have reserved too few, *read_version* is as safe: the key never has that again.
    """
    reported = [each if type(each) is int else 0 for each in results]
    versions, above = [], max(reported, default=0) + 1
    for version in reversed(reported):
        if version:
            version = above = max(min(version, above - 1), read_version)
        versions.append(version)
    return versions[::-1]


def _without_overwritten(writes: Sequence[Write]) -> list[Write]:
    """Leave out each put that has no effect on the last value and TTL of its key."""
    kept: list[Write] = []
    following: dict[bytes, Write] = {}
    for write in reversed(writes):
        later = following.get(write.key)
        if later is None or write.value is None or (write.ttl_seconds and not later.ttl_seconds):
            kept.append(write)
            following[write.key] = write
    return kept[::-1]


def _unchanged(read: Records) -> list[Condition]:
    return [Condition(key, each.version if each else 0) for key, each in read.items()]


def _key_to_report(failed: ManyFailed) -> Any:
    """Choose the key whose error the caller gets in place of `ManyFailed`. A refusal says most."""
    return max(failed.errors, key=lambda key: isinstance(failed.errors[key], Refused))


def _checked_changes(result: object, keys: Collection[bytes]) -> Changes:
    if not isinstance(result, Mapping):
        raise TypeError(
            f"function must return a dict of the keys to change, not {type(result).__name__}"
        )
    changes = {
        checked_bytes("key", key): None if value is None else checked_bytes("value", value)
        for key, value in result.items()
    }
    if len(changes) < len(result):
        raise ValueError("function changes a key twice: as str, and as bytes")
    for key in changes:
        if key not in keys:
            raise ValueError(f"function changes {quoted(key)}: add it to the keys of update_many")
    return changes
