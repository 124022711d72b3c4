"""Read-modify-write: read, call the user's function, and write on the versions read, or retry.

`update_many` reads each key on its own, because a transaction can read only 4 MiB. So its function
may see a state that never existed, and whatever it concludes counts only if the versions still hold
together. That includes an exception, and the decision to change nothing.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from functools import partial
from itertools import count
from typing import Any, Final, TypeAlias, TypeVar

from twisted.internet.defer import CancelledError, Deferred

from kvtwist.api.operations import (
    Condition,
    Delete,
    Duration,
    Put,
    checked_bytes,
    checked_ttl,
)
from kvtwist.api.records import Record
from kvtwist.client.transactions import Transactions, endless_lock
from kvtwist.client.turns import Turns
from kvtwist.client.user_functions import result_of_call
from kvtwist.core.backoff import backoff
from kvtwist.core.state.records import KEEP_TTL
from kvtwist.core.state.steps import PARTS_MAX
from kvtwist.core.text import quoted
from kvtwist.errors import (
    ConditionsFailed,
    KvtwistError,
    ManyFailed,
    Refused,
    TooLarge,
    VersionMismatch,
)
from kvtwist.recipes.held import HeldLock
from kvtwist.wire import commands
from kvtwist.wire.amp.codec import Values

PAUSE_ATTEMPTS: Final = 8
"""The first pause of `update_many` lasts up to as long as so many attempts. Later ones double."""
PAUSE_SECONDS_MAX: Final = 1.5
PAUSE_PART_MAX: Final = 0.4
"""Of the time that is left. So the oldest calls of `update_many` try most often."""
RESERVE_PART_MAX: Final = 0.05
"""Of the timeout."""

_Key = TypeVar("_Key", bytes, str)
_Changes: TypeAlias = dict[bytes, bytes | None]


@dataclass(frozen=True, slots=True)
class Update:
    """One call of `kvtwist.client.Client.update` or ``update_many``.

    :ivar seconds: the clock of *deadline*.
    """

    transactions: Transactions
    ttl_seconds: Duration | None
    held: HeldLock | None
    seconds: Callable[[], float]
    deadline: float

    async def one(
        self, key: bytes, change: Callable[[Record | None], Awaitable[bytes | str | None]]
    ) -> Record | None:
        ttl_ms = checked_ttl(self.ttl_seconds)
        for attempt in count():
            record: Record | None = await self._request(commands.Get, {"key": key})
            value = await change(record)
            try:
                if value is None:
                    if record is not None:
                        await self._write(key, None, record.version)
                    elif self.held is not None:
                        self.held.check()
                    return None
                value = checked_bytes("value", value)
                version = await self._write(key, value, 0 if record is None else record.version)
                left_seconds = None if record is None else record.ttl_seconds
                return Record(value, version, ttl_ms / 1000 if ttl_ms else left_seconds)
            except VersionMismatch:
                # The first pauses are short, because another client has just finished.
                await self.transactions.runner.pause(attempt - 3, self.deadline)
                if self.seconds() >= self.deadline:
                    raise
        raise AssertionError("unreachable: counting never ends")

    async def many(
        self,
        turns: Turns,
        keys: Mapping[_Key, bytes],
        read: Callable[[], Awaitable[dict[_Key, Record | None]]],
        function: Callable[[dict[_Key, Record | None]], object],
    ) -> dict[_Key, bytes | None]:
        """:param keys: as the caller has passed them, and as bytes."""
        limit = PARTS_MAX - (self.held is not None)
        if len(keys) > limit:
            raise TooLarge(
                f"update_many takes at most {limit:,} keys, not {len(keys):,}",
                limit=limit,
                actual=len(keys),
            )
        wait_seconds = (1 - RESERVE_PART_MAX) * self.transactions.timeout_seconds
        work = partial(self._many, keys, read, function)
        return await turns.run(
            frozenset(self.transactions.prefix + each for each in keys.values()), wait_seconds, work
        )

    async def _many(
        self,
        keys: Mapping[_Key, bytes],
        read: Callable[[], Awaitable[dict[_Key, Record | None]]],
        function: Callable[[dict[_Key, Record | None]], object],
    ) -> dict[_Key, bytes | None]:
        for attempt in count():
            began = self.seconds()
            if attempt and keys:
                # Below cluster version 4 the home is locked first. Without this wait for it, the
                # other keys would be read before a commit and the home after it, all in vain.
                await self._request(commands.Get, {"key": min(keys.values())})
            try:
                records = await read()
            except ManyFailed as failed:
                raise _error_of_one_key(failed) from None
            when = [Condition(key, each.version if each else 0) for key, each in records.items()]
            raised = None
            try:
                result = await result_of_call(function, dict(records))
                changes = _checked_changes(result, {*keys.values()})
            except CancelledError:
                raise
            except Exception as error:
                changes, raised = {}, error
            try:
                await self._commit(changes, when)
            except ConditionsFailed:
                if not await self._back_off(attempt, self.seconds() - began):
                    raise
                continue
            if raised is not None:
                raise raised
            return {
                key: changes.get(keys[key], each.value if each else None)
                for key, each in records.items()
            }
        raise AssertionError("unreachable: counting never ends")

    async def _back_off(self, attempt: int, took_seconds: float) -> bool:
        """Pause after a conflict. Returns whether there is time for another attempt.

        Each attempt that fails delays the one that wins. So the pause is a multiple of the time
        that an attempt takes, which grows with the number of rivals and the latency of the disks.
        """
        sender = self.transactions
        # An attempt that the deadline cuts short would have an unknown outcome.
        reserve_seconds = min(2 * took_seconds, RESERVE_PART_MAX * sender.timeout_seconds)
        left_seconds = self.deadline - reserve_seconds - self.seconds()
        if left_seconds <= 0:
            return False
        seconds_max = min(PAUSE_PART_MAX * left_seconds, PAUSE_SECONDS_MAX)
        await sender.runner.pause_up_to(
            backoff(attempt, PAUSE_ATTEMPTS * took_seconds, seconds_max)
        )
        return True

    async def _commit(self, changes: _Changes, when: list[Condition]) -> None:
        if not when and self.held is None:
            return
        operations = [self._operation(key, value) for key, value in changes.items()]
        await self.transactions.transaction(
            operations, when, self.held, self.deadline, fails_early=True
        )

    def _write(self, key: bytes, value: bytes | None, version: int) -> Deferred[Any]:
        if self.held is not None:
            operation, when = self._operation(key, value), Condition(key, version)
            return self.transactions.write_held(self.held, operation, when, deadline=self.deadline)
        arguments: Values = {"key": key, "version": version}
        if value is None:
            return self._request(commands.Delete, arguments)
        if self.ttl_seconds is None and self.transactions.prefix + key in self.transactions.locks:
            raise endless_lock(key)
        arguments |= {"value": value, "ttl_ms": checked_ttl(self.ttl_seconds) or KEEP_TTL}
        return self._request(commands.CompareAndSet, arguments)

    def _operation(self, key: bytes, value: bytes | None) -> Put | Delete:
        if value is None:
            return Delete(key)
        return Put(key, value, self.ttl_seconds, keep_ttl=self.ttl_seconds is None)

    def _request(self, command: type[commands.DataCommand], arguments: Values) -> Deferred[Any]:
        sender = self.transactions
        arguments["key"] = sender.prefix + arguments["key"]
        return sender.runner.request(command, arguments, sender.timeout_seconds, self.deadline)


def _error_of_one_key(failed: ManyFailed) -> KvtwistError:
    """So that the caller sees one of the three outcomes. A refusal says most."""
    errors = [*failed.errors.values()]
    return next((each for each in errors if isinstance(each, Refused)), errors[0])


def _checked_changes(result: object, keys: set[bytes]) -> _Changes:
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
