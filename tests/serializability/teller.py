"""The requests of one client: transactions, and plain requests on the same keys."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from itertools import permutations
from random import Random
from typing import Any, Final

from twisted.internet.defer import Deferred, gatherResults

from kvtwist.client import Client, Condition, Delete, Get, Increment, Put, Record, Touch
from kvtwist.client.operations import Operation, checked_batch
from kvtwist.core.state.records import UNASSIGNED
from kvtwist.errors import ConditionsFailed, ManyFailed, NotDone, OutcomeUnknown, VersionMismatch
from tests.serializability.banks import STAMP_MAX, UNIT, Bank, Banks
from tests.serializability.history import PRESENT

TTL_SECONDS: Final = 0.25
"""Of every lease, so a touch never shortens one."""
EARLY: Final = 0.9
"""A key can expire after this share of its TTL, because clocks drift."""

Seen = Mapping[bytes, Record | None]


class Teller:
    """:param timed: gets the Deferred of each call that must end by the client's timeout."""

    def __init__(
        self,
        name: str,
        client: Client,
        banks: Banks,
        random: Random,
        timed: Callable[[Deferred[Any]], Deferred[Any]] = lambda call: call,
    ) -> None:
        self._name = name
        self._client = client
        self._banks = banks
        self._random = random
        self._timed = timed
        self._values = 0

    async def act(self, place: int) -> None:
        """Send one request, or a few that belong together."""
        actions = {
            self._transfer: 4,
            self._blind_transfer: 5,
            self._write_skew: 2,
            self._overwrite: 4,
            self._audit: 2,
            self._batch: 1,
            self._plain_write: 6,
            self._plain_read: 4,
            self._scan: 1,
        }
        (action,) = self._random.choices([*actions], [*actions.values()])
        await action(self._banks.at(place))

    async def read_all(self, bank: Bank) -> Seen | None:
        """``None`` if a key could not be read."""
        return await self._get_many(bank, bank.keys)

    # -- what it does ---------------------------------------------------------------------------

    async def _transfer(self, bank: Bank) -> None:
        """On the versions that it has read. Some are fenced by the lease."""
        deltas = self._deltas(self._some(bank.accounts, 2, 3))
        fence = [bank.lease] if self._random.random() < 0.3 else []
        if seen := await self._get_many(bank, [*deltas, *fence]):
            puts = [Put(key, _plus(seen[key], delta)) for key, delta in deltas.items()]
            await self._send(bank, "transaction", puts, seen)

    async def _blind_transfer(self, bank: Bank) -> None:
        """It often reads an account at once, which may be before that is resolved."""
        deltas = self._deltas(self._some(bank.accounts, 2, 4))
        await self._send(bank, "transaction", [Increment(*each) for each in deltas.items()])
        drawn = self._random.random()
        if drawn < 0.4:
            await self._get(bank, self._random.choice([*deltas]))
        elif drawn < 0.5:
            await self._scan(bank)

    async def _write_skew(self, bank: Bank) -> None:
        """Two at once, each with a condition on the key that the other one writes."""
        if seen := await self._get_many(bank, self._some([*bank.registers, bank.lease], 2, 2)):
            early = self._random.random() < 0.7  # then each begins at its condition
            both = [
                self._send(bank, "transaction", [self._put(bank, key)], {other: seen[other]}, early)
                for key, other in permutations(seen)
            ]
            await gatherResults([*map(Deferred.fromCoroutine, both)], consumeErrors=True)

    async def _overwrite(self, bank: Bank) -> None:
        operations: list[Operation] = []
        for key in self._some([*bank.registers, bank.lease], 2, 4):
            put = self._put(bank, key)
            other = Touch(key, TTL_SECONDS) if key == bank.lease else Delete(key)
            operations += self._random.choice(([put], [Get(key), put], [Get(key)], [other]))
        await self._send(bank, "transaction", operations)

    async def _audit(self, bank: Bank) -> None:
        await self._send(bank, "transaction", [*map(Get, self._some(bank.keys, 2, 6))])

    async def _batch(self, bank: Bank) -> None:
        """Within one partition."""
        operations: Sequence[Operation] = self._random.choice(
            (
                [Increment(*each) for each in self._deltas(bank.accounts[:2]).items()],
                [Get(bank.registers[0]), self._put(bank, bank.registers[1])],
            )
        )
        await self._send(bank, self._random.choice(("batch", "transaction")), operations)

    async def _plain_write(self, bank: Bank) -> None:
        key, drawn = self._random.choice([*bank.keys, *bank.registers]), self._random.random()
        is_account = key in bank.accounts
        if drawn < 0.25 and key != bank.lease:
            if seen := await self._get(bank, key):
                stamped = Put(key, _plus(seen[key], self._stamp())) if is_account else None
                await self._send(bank, "compare_and_set", [stamped or self._put(bank, key)], seen)
        elif is_account:
            await self._send(bank, "increment", [Increment(key, self._stamp())])
        elif drawn < 0.35:
            await self._send(bank, "delete", [Delete(key)])
        else:
            await self._send(bank, "put", [self._put(bank, key)])

    async def _plain_read(self, bank: Bank) -> None:
        """One key after the other shows half a transaction best."""
        keys = self._some(bank.keys, 2, 3)
        if self._random.random() < 0.4:
            await self._get_many(bank, keys)
        elif await self._get(bank, keys[0]):
            await self._get(bank, keys[1])

    def _some(self, keys: list[bytes], least: int, most: int) -> list[bytes]:
        return self._random.sample(keys, self._random.randint(least, most))

    def _stamp(self) -> int:
        return self._random.randrange(1, STAMP_MAX)

    def _deltas(self, keys: list[bytes]) -> dict[bytes, int]:
        amounts = [self._random.randrange(1, 100) for _ in keys[1:]]
        return {
            key: amount * UNIT + self._stamp()
            for key, amount in zip(keys, [-sum(amounts), *amounts], strict=True)
        }

    def _put(self, bank: Bank, key: bytes) -> Put:
        self._values += 1
        value = b"%s:%d" % (self._name.encode(), self._values)
        return Put(key, value, TTL_SECONDS if key == bank.lease else None)

    # -- reads of keys at different moments -----------------------------------------------------

    async def _get(self, bank: Bank, key: bytes) -> Seen | None:
        async def get() -> Seen:
            return {key: await self._timed(self._client.get(key))}

        return await self._read(bank, "get", get)

    async def _get_many(self, bank: Bank, keys: list[bytes]) -> Seen | None:
        return await self._read(bank, "get_many", lambda: self._timed(self._client.get_many(keys)))

    async def _scan(self, bank: Bank) -> None:
        async def scan() -> Seen:
            items = [each async for each in self._client.scan(bank.prefix)]
            found = {each.key: Record(each.value, each.version) for each in items}
            assert [each.key for each in items] == sorted(found), items
            return dict.fromkeys(bank.keys) | found

        await self._read(bank, "scan", scan)

    async def _read(self, bank: Bank, kind: str, call: Callable[[], Any]) -> Seen | None:
        invoked, is_whole = bank.history.now(), False
        try:
            seen, is_whole = await call(), True
        except ManyFailed as error:
            seen = error.results
        except NotDone:
            seen = {}
        for key, record in seen.items():
            bank.history.read(f"{self._name} {kind}", invoked, key, _value(bank, key, record))
        self._banks.counts[f"{kind}: {'done' if is_whole else 'not done'}"] += 1
        return seen if is_whole else None

    # -- requests that take place at one moment -------------------------------------------------

    async def _send(
        self,
        bank: Bank,
        kind: str,
        operations: Sequence[Any],
        when: Seen | None = None,
        fails_early: bool | None = None,
    ) -> None:
        """Call the method *kind*. Each key is written once at most, and not read afterwards.

        :param when: the records that must still be there.
        :param fails_early: by chance, if it is ``None``.
        """
        history, when = bank.history, when or {}
        held = {key: record and record.value for key, record in when.items()}
        if fails_early is None:
            fails_early = kind == "transaction" and self._random.random() < 0.3
        writes = _writes(operations)
        ticket = history.begin(f"{self._name} {kind}", held, writes)
        if isinstance(value := writes.get(bank.lease), bytes):
            history.may_expire(bank.lease, value, EARLY * TTL_SECONDS)
        conditions = [Condition(key, each.version if each else 0) for key, each in when.items()]
        try:
            results = await self._timed(self._call(kind, operations, conditions, fails_early))
        except VersionMismatch as error:
            found = _mismatches(bank, error, conditions)
            history.answered(ticket, found if fails_early else held | found, {})
            outcome = "condition failed"
        except NotDone:
            history.not_done(ticket)
            outcome = "not done"
        except OutcomeUnknown:
            outcome = "unknown"
        else:
            history.answered(ticket, *_effects(bank, operations, results, held))
            outcome = "done"
        self._banks.counts[f"{kind}: {outcome}"] += 1

    def _call(
        self, kind: str, operations: Sequence[Any], when: list[Condition], fails_early: bool
    ) -> Deferred[Any]:
        """Fires with a result for each operation."""
        client, first = self._client, operations[0]
        if fails_early:  # also with any home, and the new versions there, as for ``held=``
            parts, conditions = checked_batch(operations, when, kind)
            key = self._random.choice([*conditions] or [*parts]).key
            asked = {"key": key, "conditions": conditions, "operations": parts, "fails_early": True}
            return client._transactions._send(asked, None)
        call: Deferred[Any]
        match kind:
            case "transaction":
                return client.transaction(*operations, when=when)
            case "batch":
                return client.batch(*operations, when=when)
            case "put":
                call = client.put(first.key, first.value, ttl_seconds=first.ttl_seconds)
            case "compare_and_set":
                call = client.compare_and_set(first.key, first.value, when[0].version or 0)
            case "increment":
                call = client.increment(first.key, first.delta)
            case _:
                call = client.delete(first.key)
        return call.addCallback(lambda result: (result,))


def _plus(record: Record | None, delta: int) -> bytes:
    return b"%d" % (int(record.value if record else 0) + delta)


def _value(bank: Bank, key: bytes, record: Record | None) -> bytes | None:
    """Also notes its version."""
    if record is None:
        return None
    bank.history.has_version(key, record.value, record.version)
    return record.value


def _writes(operations: Sequence[Any]) -> dict[bytes, Any]:
    writes: dict[bytes, Any] = {}
    for each in operations:
        if isinstance(each, Put):
            writes[bytes(each.key)] = each.value  # type: ignore[arg-type]
        elif isinstance(each, Increment | Delete):
            writes[bytes(each.key)] = getattr(each, "delta", None)  # type: ignore[arg-type]
    return writes


def _mismatches(bank: Bank, error: VersionMismatch, when: list[Condition]) -> dict[bytes, Any]:
    """The values that have failed their conditions."""
    failures: Sequence[Any] = [(when[0].key, error.version, error.value)]
    if isinstance(error, ConditionsFailed):
        failures = error.failures
    found = {}
    for key, version, value in failures:
        assert Condition(key, version) not in when, f"{error}, although the conditions are {when}"
        found[key] = _value(bank, key, Record(value, version) if version else None)
    return found


def _effects(
    bank: Bank, operations: Sequence[Any], results: Sequence[Any], held: Mapping[bytes, Any]
) -> tuple[dict[bytes, Any], dict[bytes, Any]]:
    """What a request that was done has found, and written."""
    found, writes = {**held}, _writes(operations)
    for operation, result in zip(operations, results, strict=True):
        key, version = operation.key, None
        if isinstance(operation, Get):
            found[key] = _value(bank, key, result)
        elif isinstance(operation, Put):
            version = result
        elif isinstance(operation, Increment):
            total, version = getattr(result, "number", result), getattr(result, "version", None)
            before = total - operation.delta
            found[key], writes[key] = b"%d" % before if before else None, b"%d" % total
        else:
            found[key] = PRESENT if result else None
        if version not in (None, UNASSIGNED):
            bank.history.has_version(key, writes[key], version)
    return found, writes
