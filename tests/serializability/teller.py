"""The requests of one client: transactions, and plain requests on the same keys."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Mapping, Sequence
from itertools import permutations
from random import Random
from typing import Any, Final

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater

from kvtwist.client import Client, Condition, Delete, Get, Increment, Put, Record, Touch
from kvtwist.client.kv.transactions import Transaction
from kvtwist.client.kv.updating.pending_records import PendingRecord
from kvtwist.client.operations import Operation, checked_batch
from kvtwist.client.recipes.held_lock import HeldLock
from kvtwist.client.recipes.renewal import Renewal
from kvtwist.core.state.changes import VALUE_BYTES_MAX
from kvtwist.core.state.records import UNASSIGNED
from kvtwist.errors import (
    ConditionsFailed,
    LockLost,
    ManyFailed,
    NotDone,
    OutcomeUnknown,
    VersionMismatch,
)
from tests.serializability.banks import STAMP_MAX, Bank, Banks, transfer
from tests.serializability.history import PRESENT, Not

ACTIONS: Final = {
    "transfer": 3,
    "blind_transfer": 5,
    "write_skew": 2,
    "overwrite": 3,
    "update_many": 2,
    "updates": 1,
    "hold": 3,
    "shuttle": 1,
    "audit": 2,
    "batch": 1,
    "plain_write": 6,
    "plain_read": 4,
    "scan": 1,
    "snapshot": 2,
    "file": 1,
    "outlive": 1,
}
"""Methods of `Teller`, and their weights."""
WITH_BURSTS: Final = (*ACTIONS, "hot_transfers", "hot_sales", "reread", "bulk_write")
"""Also those that reach shared commits, atomic reads of one round, and entries of many writes."""
EARLY: Final = 0.9
"""A key can expire after this share of its TTL, because clocks drift."""

Seen = Mapping[bytes, Record | None]


class Declined(Exception):
    """A function of an update raises it. Its caller then believes what that function has seen."""


class Teller:
    """:param timed: gets the Deferred of each call that must end by the client's timeout.
    :param actions: only these, if there are any. They may be methods that `ACTIONS` lacks.
    :param document_bytes: by default, too long for a node's history of changes.
    """

    def __init__(
        self,
        name: str,
        client: Client,
        banks: Banks,
        random: Random,
        timed: Callable[[Deferred[Any]], Deferred[Any]] = lambda call: call,
        actions: Sequence[str] = (),
        document_bytes: int = VALUE_BYTES_MAX + 1,
    ) -> None:
        self._name = name
        self._client = client
        self._banks = banks
        self._random = random
        self._timed = timed
        self._actions = {name: ACTIONS.get(name, 2) for name in actions or ACTIONS}
        self._document_bytes = document_bytes
        self._values = 0
        self._planned: dict[object, dict[bytes, Any]] = {}  # the writes of running updates

    async def act(self, place: int) -> None:
        """Send one request, or a few that belong together."""
        (action,) = self._random.choices([*self._actions], [*self._actions.values()])
        await getattr(self, f"_{action}")(self._banks.at(place))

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
        elif drawn < 0.6:
            await self._snapshot(bank)

    async def _hot_transfers(self, bank: Bank) -> None:
        """Several at once between the same accounts, which share a commit across logs."""
        keys = [bank.accounts[0], bank.accounts[-1]]
        transfers = ([Increment(*each) for each in self._deltas(keys).items()] for _ in range(5))
        calls = together(
            *(self._send(bank, "transaction", e, fails_early=False) for e in transfers)
        )
        if len(self._client._kv.hot_transactions.queues.waiting()) > 1:
            self._count("transaction", None, "queued together")
        await calls

    async def _hot_sales(self, bank: Bank) -> None:
        """Like `_hot_transfers`, but each also writes a register that most others do not."""
        keys = [bank.accounts[0], bank.accounts[-1]]
        sales = (
            [*(Increment(*each) for each in self._deltas(keys).items()), self._put(bank, own)]
            for own in (*bank.registers, bank.registers[0])
        )
        calls = together(*(self._send(bank, "transaction", e, fails_early=False) for e in sales))
        if sum(bool(e.own_keys) for e in self._client._kv.hot_transactions.queues.waiting()) > 1:
            self._count("transaction", None, "queued with own keys")
        await calls

    async def _write_skew(self, bank: Bank) -> None:
        """Two at once, each with a condition on the key that the other one writes."""
        if seen := await self._get_many(bank, self._some([*bank.registers, bank.lease], 2, 2)):
            early = self._random.random() < 0.7  # then each begins at its condition
            both = [
                self._send(bank, "transaction", [self._put(bank, key)], {other: seen[other]}, early)
                for key, other in permutations(seen)
            ]
            await together(*both)

    async def _overwrite(self, bank: Bank) -> None:
        operations: list[Operation] = []
        for key in self._some([*bank.registers, bank.lease], 2, 4):
            put = self._put(bank, key)
            other = Touch(key, bank.ttl_seconds[key]) if key == bank.lease else Delete(key)
            operations += self._random.choice(
                ([put], [Get(key), put], [Get(key)], [other], [Get(key), other])
            )
        await self._send(bank, "transaction", operations)

    async def _update_many(self, bank: Bank, lock: Record | None = None) -> None:
        """A transfer, which also creates, deletes or only checks registers. Some change nothing."""
        deltas = self._deltas(self._some(bank.accounts, 2, 2))
        await self._update(bank, "update_many", deltas, self._some(bank.registers, 0, 2), lock)

    async def _updates(self, bank: Bank) -> None:
        """Calls of ``update`` on one account or register, which queue and share commits."""
        (key,) = self._some(self._random.choice((bank.accounts, bank.registers)), 1, 1)
        await together(*(self._update_one(bank, key) for _ in range(4)))

    async def _update_one(self, bank: Bank, key: bytes, lock: Record | None = None) -> None:
        if key in bank.accounts:
            await self._update(bank, "update", {key: self._stamp()}, [], lock)
        else:
            await self._update(bank, "update", {}, [key], lock)

    async def _update(
        self,
        bank: Bank,
        kind: str,
        deltas: dict[bytes, int],
        registers: list[bytes],
        lock: Record | None,
    ) -> None:
        """Call the method *kind*. A function that raises counts as a transaction that only reads.

        Half of the functions read every version, and so must get only stored records. The others
        can share a commit, and only that commit says that the values which they got have existed.
        """
        history, who = bank.history, f"{self._name} {kind}"
        fence = {bank.lock: lock.value} if lock else {}
        invoked = history.now()
        attempt: Any = None
        may_share, is_shared = self._random.random() < 0.5, False

        def change(seen: Seen) -> dict[bytes, Any]:
            nonlocal attempt, is_shared
            if attempt:
                history.not_done(attempt[0])
            attempt = None  # reading a version can interrupt this call
            is_shared = may_share and PendingRecord in map(type, seen.values())
            stored = {key: each for key, each in seen.items() if type(each) is Record}
            # A key that an earlier function of the batch has deleted is absent, but not stored so.
            self._planned.pop(change, None)
            deleted = {k for own in self._planned.values() for k, v in own.items() if v is None}
            known = {key: each for key, each in seen.items() if each or key not in deleted}
            _note_reads(bank, who, invoked, stored if is_shared else known)
            found = {key: record and record.value for key, record in seen.items()}
            writes: dict[bytes, Any] = {key: _plus(seen[key], by) for key, by in deltas.items()}
            writes |= {k: None if seen[k] else self._put(bank, k).value for k in registers[:1]}
            drawn = self._random.random()
            if drawn < 0.25:
                attempt = history.begin(who, found, {}), found, {}
                raise Declined(attempt[0])
            writes = {} if drawn < 0.4 and kind == "update_many" else writes
            attempt = history.begin(who, found | fence, writes), found | fence, writes
            self._planned[change] = writes
            return writes

        try:
            held = self._believing(bank, lock)
            values = await self._call_update(bank, kind, [*deltas, *registers], change, held)
        except Declined as error:
            assert error.args == attempt[:1], "it is the exception of an earlier attempt"
            _note_exception(bank, who, invoked, attempt)
            outcome = "shared and raised" if is_shared else "raised"
        except LockLost:
            _note_lost_lock(bank, who, invoked, attempt, fence[bank.lock])
            outcome = "lock lost"
        except VersionMismatch, NotDone:
            if attempt:
                history.not_done(attempt[0])
            outcome = "not done"
        except OutcomeUnknown:
            outcome = "unknown"
        else:
            assert values | fence == attempt[1] | attempt[2], (values, attempt)
            history.answered(*attempt)
            self._count(kind, lock, "shared" if is_shared else "stored")
            outcome = "done"
        self._planned.pop(change, None)
        self._count(kind, lock, outcome)

    async def _call_update(
        self, bank: Bank, kind: str, keys: list[bytes], change: Any, held: HeldLock | None
    ) -> Mapping[bytes, bytes | None]:
        """Returns the values after it. *change* takes and returns dicts."""
        if kind == "update_many":
            return await self._timed(self._client.update_many(keys, change, held=held))
        (key,) = keys

        def change_one(record):
            value = change({key: record})[key]
            return Delete(key) if value is None else value

        call = self._client.update(key, change_one, held=held)
        record = await self._timed(call)
        topology = self._client._kv.runner.leaders.maps.current
        if record and topology and topology.engine:
            # If a gateway has reserved too few versions, an overwritten result has the one read.
            known = bank.history.versions.items()
            if record.version in [version for (each, _), version in known if each == key]:
                return {key: record.value}
        return {key: _value(bank, key, record)}

    async def _overlapping_updates(self, bank: Bank) -> None:
        """Calls of one client with different keys, which queue and share commits."""
        await together(*(self._update_many(bank) for _ in range(6)))

    async def _hold(self, bank: Bank) -> None:
        """Writes with ``held=`` share the lock just as it expires, is renewed or is taken away."""
        seen = await self._get(bank, bank.lock)
        if seen and not seen[bank.lock]:
            await self._send(bank, "compare_and_set", [self._put(bank, bank.lock)], seen)
            seen = await self._get(bank, bank.lock)
        if not seen or not (lock := seen[bank.lock]):
            return
        assert lock.ttl_seconds is not None, "the lock has lost its TTL"
        ahead_seconds = lock.ttl_seconds * self._random.random() ** 2
        await deferLater(self._client._kv.reactor, lock.ttl_seconds - ahead_seconds)
        keys = self._some([*bank.registers, bank.accounts[-1]], 1, 2)
        if self._random.random() < 0.3:
            contender = self._change_lock(bank, keys[0])
        else:
            contender = self._look_at_lock(bank, keys[0], ahead_seconds)
        await together(*(self._write_held(bank, key, lock) for key in keys), contender)

    async def _write_held(self, bank: Bank, key: bytes, lock: Record) -> None:
        kinds = "put", "put", "delete", "batch", "transaction", "update_many", "update"
        kind = self._random.choice(kinds)
        if kind == "update":
            await self._update_one(bank, key, lock)
        elif kind == "update_many":
            await self._update_many(bank, lock)
        elif key in bank.accounts:
            await self._send(bank, "increment", [Increment(key, self._stamp())], lock=lock)
        else:
            operation = Delete(key) if kind == "delete" else self._put(bank, key)
            await self._send(bank, kind, [operation], fails_early=False, lock=lock)

    async def _change_lock(self, bank: Bank, fenced: bytes) -> None:
        key = bank.lock
        renewal = "batch", [Get(key), Touch(key, bank.ttl_seconds[key])]
        ways: Any = renewal, renewal, ("delete", [Delete(key)]), ("put", [self._put(bank, key)])
        await self._send(bank, *self._random.choice(ways))
        await self._get(bank, fenced)

    async def _look_at_lock(self, bank: Bank, fenced: bytes, after_seconds: float) -> None:
        """Whoever finds it expired, in any way, must also find all that was written under it."""
        await deferLater(self._client._kv.reactor, after_seconds)
        drawn = self._random.random()
        if drawn < 0.3:
            await self._send(bank, "transaction", [Get(bank.lock), Get(fenced)])
            return
        if drawn < 0.6:
            await self._get(bank, bank.lock)
        else:
            stamp = Increment(self._random.choice(bank.accounts), self._stamp())
            await self._send(bank, "transaction", [stamp], {bank.lock: None})
        await self._get(bank, fenced)

    async def _shuttle(self, bank: Bank) -> None:
        """A value moves between two keys and back. A reader can miss it in both, even twice."""
        keys = [self._random.choice(bank.registers[:2]), bank.registers[2]]

        async def move(source: bytes, target: bytes) -> None:
            await self._send(bank, "transaction", [Delete(source), self._put(bank, target)])

        async def there_and_back() -> None:
            await move(*reversed(keys))
            await move(*keys)

        async def read() -> None:
            for _ in range(2):
                await self._send(bank, "transaction", [*map(Get, keys)], fails_early=False)

        self._random.shuffle(keys)
        await move(*keys)
        await together(there_and_back(), read())

    async def _file(self, bank: Bank) -> None:
        """Documents come and go with a register of another partition, during a snapshot."""

        async def write() -> None:
            for key in self._some(bank.documents, 1, 2):
                change = self._put(bank, key) if self._random.random() < 0.7 else Delete(key)
                others = [self._put(bank, each) for each in self._some(bank.registers, 0, 1)]
                await self._send(bank, "transaction", [*others, change])

        await together(write(), self._snapshot(bank))

    async def _outlive(self, bank: Bank) -> None:
        """The lease expires during a snapshot, and a write depends on that."""
        await self._send(bank, "put", [self._put(bank, bank.lease)])
        seconds = bank.ttl_seconds[bank.lease]

        async def write() -> None:
            await deferLater(self._client._kv.reactor, seconds)
            put = self._put(bank, self._random.choice(bank.registers))
            await self._send(bank, "transaction", [put], {bank.lease: None})

        async def read() -> None:
            await deferLater(self._client._kv.reactor, seconds * (1 - self._random.random() ** 2))
            await self._snapshot(bank)

        await together(write(), read())

    async def _snapshot(self, bank: Bank) -> None:
        """A transaction that has read all keys with a prefix, also the absent ones."""
        prefix = self._random.choice((*[bank.prefix] * 4, bank.prefix + b"register", bank.shelf))
        ticket = bank.history.begin(f"{self._name} snapshot", {}, {})
        try:
            seen = await self._listing(bank, prefix, snapshot=True)
        except NotDone:
            bank.history.not_done(ticket)
            self._count("snapshot", None, "not done")
        else:
            bank.history.answered(ticket, {key: _value(bank, key, seen[key]) for key in seen}, {})
            self._count("snapshot", None, "done")

    async def _audit(self, bank: Bank) -> None:
        """It writes nothing. Some have conditions, and some nothing else."""
        keys = self._some(bank.keys, 2, self._random.choice((4, len(bank.keys))))
        if self._random.random() < 0.75:
            await self._send(bank, "transaction", [*map(Get, keys)])
        elif seen := await self._get_many(bank, keys[:2]):
            await self._send(bank, "transaction", [*map(Get, keys[2:])], seen)

    async def _reread(self, bank: Bank) -> None:
        """Reads of unchanged keys, which take one round, until a transaction comes between them."""
        keys = [self._random.choice(bank.registers[:2]), self._random.choice(bank.registers[2:])]
        kv = self._client._kv

        async def read() -> None:
            await self._send(bank, "transaction", [*map(Get, keys)], fails_early=False)

        async def soon(act: Callable[[], Any]) -> None:
            await deferLater(kv.reactor, self._random.uniform(0, 2 * read_seconds))
            await act()

        await read()
        began = kv.seconds()
        await read()
        read_seconds = min(0.1, kv.seconds() - began)
        puts = [self._put(bank, key) for key in keys]
        await together(self._send(bank, "transaction", puts), *map(soon, [read] * 4))

    async def _batch(self, bank: Bank) -> None:
        """Within one partition."""
        operations: Sequence[Operation] = self._random.choice(
            (
                [Increment(*each) for each in self._deltas(bank.accounts[:2]).items()],
                [Get(bank.registers[0]), self._put(bank, bank.registers[1])],
            )
        )
        await self._send(bank, self._random.choice(("batch", "transaction")), operations)

    async def _bulk_write(self, bank: Bank) -> None:
        """Each key is an operation of its own. Two of them are in one partition."""
        is_put, history = self._random.random() < 0.7, bank.history
        changes = [self._put(bank, key) if is_put else Delete(key) for key in bank.registers]
        tickets = [history.begin(f"{self._name} bulk", {}, _writes([each])) for each in changes]
        if is_put:
            call = self._client.put_many({each.key: each.value for each in changes})
        else:
            call = self._client.delete_many(bank.registers)
        try:
            results, errors = await self._timed(call), {}
        except ManyFailed as failed:
            results, errors = failed.results, failed.errors
        for each, ticket in zip(changes, tickets, strict=True):
            if each.key in results:
                history.answered(ticket, *_effects(bank, [each], [results[each.key]], {}))
            elif isinstance(error := errors[each.key], NotDone):
                history.not_done(ticket)
            elif not isinstance(error, OutcomeUnknown):
                raise error
        self._count("bulk write", None, "failed" if errors else "done")

    async def _plain_write(self, bank: Bank) -> None:
        key = self._random.choice([*bank.accounts, *bank.registers * 2, bank.lease])
        drawn = self._random.random()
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
        return transfer(keys, self._random)

    def _put(self, bank: Bank, key: bytes) -> Put:
        self._values += 1
        value = b"%s:%d" % (self._name.encode(), self._values)
        if key in bank.documents:
            value = value.ljust(self._document_bytes)
        return Put(key, value, bank.ttl_seconds.get(key))

    def _believing(self, bank: Bank, lock: Record | None) -> HeldLock | None:
        """A holder that neither renews nor doubts its lease, so only the cluster can stop it."""
        if lock is None:
            return None
        context = self._client._kv
        renewal = Renewal(context, "the lock", bank.lock, lock.version, 1e6, context.seconds())
        renewal._stop_timer()
        return HeldLock(renewal)

    def _count(self, kind: str, lock: Record | None, outcome: str) -> None:
        self._banks.counts[f"{'held' if lock else kind}: {outcome}"] += 1

    # -- reads of keys at different moments -----------------------------------------------------

    async def _get(self, bank: Bank, key: bytes) -> Seen | None:
        async def get() -> Seen:
            return {key: await self._timed(self._client.get(key))}

        return await self._read(bank, "get", get)

    async def _get_many(self, bank: Bank, keys: list[bytes]) -> Seen | None:
        return await self._read(bank, "get_many", lambda: self._timed(self._client.get_many(keys)))

    async def _scan(self, bank: Bank) -> None:
        await self._read(bank, "scan", lambda: self._listing(bank, bank.prefix, snapshot=False))

    async def _listing(self, bank: Bank, prefix: bytes, snapshot: bool) -> Seen:
        items = [each async for each in self._client.scan(prefix, snapshot=snapshot)]
        found = {each.key: Record(each.value, each.version) for each in items}
        assert [each.key for each in items] == sorted(found), items
        return dict.fromkeys(bank.under(prefix)) | found

    async def _read(self, bank: Bank, kind: str, call: Callable[[], Any]) -> Seen | None:
        invoked, is_whole = bank.history.now(), False
        try:
            seen, is_whole = await call(), True
        except ManyFailed as error:
            seen = error.results
        except NotDone:
            seen = {}
        _note_reads(bank, f"{self._name} {kind}", invoked, seen)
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
        lock: Record | None = None,
    ) -> None:
        """Call the method *kind*. Each key is written once at most, and not read afterwards.

        :param when: the records that must still be there.
        :param fails_early: by chance, if it is ``None``.
        :param lock: the record of the bank's lock, for ``held=``.
        """
        history, when = bank.history, when or {}
        fence = {bank.lock: lock.value} if lock else {}
        expected = {key: record and record.value for key, record in when.items()} | fence
        if fails_early is None:
            fails_early = kind == "transaction" and self._random.random() < 0.3
        writes, invoked = _writes(operations), history.now()
        ticket = history.begin(f"{self._name} {kind}", expected, writes)
        start_ttls(bank, writes, invoked)
        conditions = [Condition(key, each.version if each else 0) for key, each in when.items()]
        try:
            held = self._believing(bank, lock)
            results = await self._timed(self._call(kind, operations, conditions, fails_early, held))
        except LockLost:
            history.answered(ticket, {bank.lock: Not(fence[bank.lock])}, {})
            outcome = "lock lost"
        except VersionMismatch as error:
            found = _mismatches(bank, error, conditions)
            history.answered(ticket, found if fails_early else expected | found, {})
            outcome = "condition failed"
        except NotDone:
            history.not_done(ticket)
            outcome = "not done"
        except OutcomeUnknown:
            outcome = "unknown"
        else:
            found, writes = _effects(bank, operations, results, expected)
            history.answered(ticket, found, writes)
            touched = [each.key for each in operations if isinstance(each, Touch)]
            start_ttls(bank, {key: found[key] for key in found if key in touched}, invoked)
            outcome = "done"
        self._count(kind, lock, outcome)

    def _call(
        self,
        kind: str,
        operations: Sequence[Any],
        when: list[Condition],
        fails_early: bool,
        held: HeldLock | None,
    ) -> Deferred[Any]:
        """Fires with a result for each operation."""
        client = self._client
        if fails_early:  # also with any home, and the new versions there, as for ``held=``
            parts, conditions = checked_batch(operations, when, kind)
            key = self._random.choice([*conditions] or [*parts]).key
            asked = {"key": key, "conditions": conditions, "operations": parts, "fails_early": True}
            return Transaction(client._kv, client._kv.trace(kind, key))._send(asked, None)
        if kind == "transaction":
            return client.transaction(*operations, when=when, held=held)
        if kind == "batch":
            return client.batch(*operations, when=when, held=held)
        (only,) = operations
        call: Deferred[Any]
        match kind:
            case "put":
                call = client.put(only.key, only.value, ttl_seconds=only.ttl_seconds, held=held)
            case "compare_and_set":
                call = client.compare_and_set(
                    only.key, only.value, when[0].version or 0, ttl_seconds=only.ttl_seconds
                )
            case "increment":
                call = client.increment(only.key, only.delta, held=held)
            case _:
                call = client.delete(only.key, held=held)
        return call.addCallback(lambda result: (result,))


def together(*work: Coroutine[Any, Any, Any]) -> Deferred[Any]:
    return gatherResults([*map(Deferred.fromCoroutine, work)], consumeErrors=True)


def start_ttls(bank: Bank, values: Mapping[bytes, object], invoked: float) -> None:
    """Note when *values* can expire, which a request writes or has renewed."""
    for key, seconds in bank.ttl_seconds.items():
        if isinstance(value := values.get(key), bytes):
            bank.history.may_expire(key, value, invoked + EARLY * seconds)


def _plus(record: Record | None, delta: int) -> bytes:
    return b"%d" % (int(record.value if record else 0) + delta)


def _value(bank: Bank, key: bytes, record: Record | None) -> bytes | None:
    """Also notes its version."""
    if record is None:
        return None
    bank.history.has_version(key, record.value, record.version)
    return record.value


def _note_exception(bank, who, invoked, attempt):
    ticket, found, _ = attempt
    if len(found) == 1:  # one read, before the function ran, may be all that was sent
        bank.history.not_done(ticket)
        bank.history.read(who, invoked, *found.popitem())
    else:
        bank.history.answered(*attempt)


def _note_lost_lock(bank, who, invoked, attempt, value):
    if attempt:
        bank.history.answered(attempt[0], {bank.lock: Not(value)}, {})
    else:  # the lock was checked before the call joined a batch
        bank.history.read(who, invoked, bank.lock, Not(value))


def _note_reads(bank: Bank, who: str, invoked: float, seen: Seen) -> None:
    """All versions are read first, so that an interrupted function notes no read."""
    values = {key: _value(bank, key, record) for key, record in seen.items()}
    for key, value in values.items():
        bank.history.read(who, invoked, key, value)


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
    bank: Bank, operations: Sequence[Any], results: Sequence[Any], expected: Mapping[bytes, Any]
) -> tuple[dict[bytes, Any], dict[bytes, Any]]:
    """What a request that was done has found, and written."""
    found, writes = {**expected}, _writes(operations)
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
            before = found.setdefault(key, PRESENT if result else None)
            assert bool(before) == result, f"{operation} gave {result}, after {before!r}"
        if version not in (None, UNASSIGNED):
            bank.history.has_version(key, writes[key], version)
    return found, writes
