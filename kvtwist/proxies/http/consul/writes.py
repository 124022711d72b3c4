"""Carries out PUT, DELETE and ``txn``, with optimistic concurrency.

1. Read the keys at one moment, and run the verbs on them. If they change nothing, that is all.
2. Commit the changes, on condition that what they rest on is unchanged.
3. After a conflict, begin again.

Plain writes skip the first read, and assume that their keys have no sidecars, and that a lock which
fences them is as it was last seen. They do read if they seem to change nothing.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from kvtwist.client import Condition, Delete, DeleteRecord, Put, Record, Touch
from kvtwist.client.queues.model.layout import is_queue_key
from kvtwist.core.backoff import backoff
from kvtwist.core.ring import tag
from kvtwist.errors import ConditionsFailed, NotDone, OutcomeUnknown, TooLarge, Unavailable
from kvtwist.proxies.http.consul.listings import ENTRY_BYTES, keys_from
from kvtwist.proxies.http.consul.parsing import Rejected
from kvtwist.proxies.http.consul.sessions import Sessions
from kvtwist.proxies.http.consul.store import KEYS_MAX, Snapshot, Store
from kvtwist.proxies.http.consul.verbs import (
    BLIND,
    ON_TREES,
    READING,
    WRITING,
    Entry,
    Operation,
    Outcome,
    View,
)
from kvtwist.runtime.group_commit import Batch, Call, GroupCommit
from kvtwist.wire.connection.timeouts import Timeouts

BATCH_KEYS_MAX: Final = 32
SHARED_KEYS_MAX: Final = 60
"""The most keys of the requests that share a commit. With their sidecars, these keys fit into a
transaction of etcd."""
PAUSE_SECONDS: Final = 0.002
PAUSE_SECONDS_MAX: Final = 0.1
CONTENDED: Final = "the time is up: the cluster is slow, or others keep changing these keys"


class _Job(Call):
    """It queues for the keys that it writes. If it also did for a lock that it only checks, all
    writes under that lock would be one serial stream."""

    late_text = "no answer within {:g} s: the cluster has no quorum, or is too busy"

    def __init__(
        self, store: Store, keys: tuple[bytes, ...], operations: Sequence[Operation], is_txn: bool
    ) -> None:
        super().__init__(keys, store.seconds(), store.settings.timeout_seconds)
        self.operations, self.keys = operations, keys
        self.kind = self.needs_indexes = is_txn
        if is_txn:
            written = {each.key for each in operations if each.verb in WRITING}
            trees = tuple([each.key for each in operations if each.verb == "delete-tree"])
            own = [key for key in keys if key in written or key.startswith(trees)]
            self.keys = [(keys, bool(written)), *own]  # the first is for requests with equal keys


class Writes:
    """Concurrent requests that write a common key share a commit, and equal reads share a read."""

    def __init__(self, store: Store, sessions: Sessions) -> None:
        self._store = store
        self._sessions = sessions
        timer = Timeouts(store.reactor)
        self._commits = GroupCommit(timer, self._run, self._probe, SHARED_KEYS_MAX)

    def one(self, operation: Operation) -> Deferred[Outcome]:
        return self._commits.run(_Job(self._store, (operation.key,), (operation,), False))

    async def transaction(self, operations: Sequence[Operation]) -> Outcome:
        writes, deadline = any(each.verb in WRITING for each in operations), self._store.deadline()
        keys = await self._keys_of(operations)
        while True:
            job = _Job(self._store, keys, operations, True)
            outcome: Outcome = await self._commits.run(job)
            if writes or {*job.all_keys}.issuperset(keys := await self._keys_of(operations)):
                return outcome
            self._store.check_time(deadline, CONTENDED)

    async def _keys_of(self, operations: Sequence[Operation]) -> tuple[bytes, ...]:
        keys = {each.key for each in operations if each.verb not in ON_TREES}
        for prefix in sorted({each.key for each in operations if each.verb in ON_TREES}):
            found = await keys_from(self._store, prefix, prefix, KEYS_MAX + 1)
            if any(each.verb == "delete-tree" and each.key == prefix for each in operations):
                _refuse_queues(prefix, found)
            keys.update(found)
            if len(keys) > KEYS_MAX:
                raise TooLarge(
                    f"a transaction has at most {KEYS_MAX} keys, with those of its trees"
                )
        return tuple(sorted(keys))

    async def delete_tree(self, prefix: bytes) -> None:
        """In as few transactions as the cluster takes."""
        start, limit, operations = prefix, KEYS_MAX, (Operation("delete-tree", prefix),)
        record, deleted = DeleteRecord(self._store.client, prefix), 0
        try:
            await self._check_tree(prefix)
            while keys := tuple(await keys_from(self._store, prefix, start, limit)):
                own = tuple(key for key in keys if not is_queue_key(prefix, key))  # or put since
                await record.begin()
                try:
                    await self._commits.run(_Job(self._store, own, operations, False))
                except TooLarge:
                    if not (limit := len(keys) // 2):
                        raise
                    continue
                deleted += len(own)
                if len(keys) < limit:
                    break
                start = keys[-1] + b"\0"
        except NotDone as error:
            if start == prefix:
                raise
            raise OutcomeUnknown(
                f"only some keys were deleted, so send it again: {error}", advice=""
            ) from error
        await record.end(deleted)

    async def _check_tree(self, prefix: bytes) -> None:
        start = prefix
        while keys := await keys_from(self._store, prefix, start, KEYS_MAX):
            _refuse_queues(prefix, keys)
            if len(keys) < KEYS_MAX:
                break
            start = keys[-1] + b"\0"

    async def _probe(self, job: _Job) -> None:
        await self._store.get_each(job.all_keys, job.deadline)
        names = [each.session for each in job.operations if each.verb == "lock"]
        await self._sessions.behaviors(names, job.deadline)

    async def _run(self, batch: Batch[_Job]) -> None:
        store, batch.deadline = self._store, self._store.deadline()
        for attempt in count():
            try:
                batch.end(await self._attempt(batch, not attempt))
                return
            except ConditionsFailed as conflict:
                if attempt:
                    key = conflict.failures[0][0]
                    if len({key in each.all_keys for each in batch.calls}) > 1:
                        raise Unavailable(CONTENDED) from None  # the others go on without them
                    seconds = backoff(attempt, PAUSE_SECONDS, PAUSE_SECONDS_MAX)
                    await deferLater(store.reactor, store.random() * seconds)
                store.check_time(batch.deadline, CONTENDED)

    async def _attempt(self, batch: Batch[_Job], is_first: bool) -> list[Outcome]:
        store, layout, jobs, deadline = self._store, self._store.layout, batch.calls, batch.deadline
        keys = sorted({key for job in jobs for key in job.all_keys})
        operations = [each for job in jobs for each in job.operations]
        looking = [each for each in operations if each.verb not in BLIND]
        locks = [each for each in looking if each.verb == "lock"]
        delays = {each.key: layout.delay(each.key) for each in locks}
        before = self._assumed(keys, operations) if is_first else None
        if before is None:
            before = await batch.read(store.read(keys, deadline, [*delays.values()]))
        view = View(
            before.entries.copy(),
            await self._sessions.behaviors([each.session for each in locks], deadline),
            [key for key, delay in delays.items() if before.records[delay]],
            {key for key, each in before.records.items() if each and each.ttl_seconds is not None},
            store.settings.always_write,
        )
        outcomes = [view.run(job.operations, job.all_keys) for job in jobs]
        for each in outcomes if looking else ():
            _check_size(each, store.settings.listing_bytes_max)
        if not view.changed:
            return outcomes
        decisive = self._decisive(before, looking, view.kept - view.changed)
        when = [*map(before.unchanged, (*decisive, *delays.values()))]
        if looking and len(keys) > 1:  # the end of a holder changes its key, before any settling
            holders = [each.extras.session for each in before.entries.values() if each]
            view.sessions.update(filter(None, holders))
        when += [Condition(layout.session(each), None) for each in sorted(view.sessions)]
        store.check_time(deadline, CONTENDED)
        versions = await batch.send(partial(self._commit, before, view, when))
        for key in view.changed:
            new = view.entries[key] if versions else None
            store.note(key, new and Entry(*new[:3], 2 * versions[key]))
        if jobs[0].needs_indexes:
            versions = versions or await self._read_back(view, deadline)
            for results, _ in outcomes:
                for at, (verb, entry) in enumerate(results):
                    if entry.key in versions and entry is view.entries[entry.key]:
                        results[at] = verb, entry._replace(index=2 * versions[entry.key])
        return outcomes

    def _assumed(self, keys: Sequence[bytes], operations: Sequence[Operation]) -> Snapshot | None:
        """What stands in for the first read; ``None`` if that is needed.

        On it every operation succeeds and some key changes, so a commit checks the assumption.
        """
        hints, assumed, is_blind = self._store.hints, Snapshot(dict.fromkeys(keys), {}), False
        may_skip = not self._store.settings.always_write
        for verb, key, value, flags, _, session in operations:
            seems_equal = may_skip and verb == "set" and hints.has_value(key, value)
            if verb == "check-session" and (lock := hints.lock(key, session)):
                assumed.entries[key], assumed.records[key] = lock, Record(b"", lock.index // 2)
            elif verb not in BLIND or flags or seems_equal:
                return None
            else:
                is_blind = True
        if assumed.records and any(
            verb in ON_TREES or (verb in BLIND and key in assumed.records)
            for verb, key, *_ in operations
        ):
            return None  # to write a lock, its value and its sidecar must be known
        return assumed if is_blind else None

    def _decisive(
        self, before: Snapshot, looking: Sequence[Operation], kept: set[bytes]
    ) -> list[bytes]:
        """For each key, the record that must not change. Extras change only with the value."""
        seen = kept.union([each.key for each in looking])
        trees = tuple([each.key for each in looking if each.verb in ON_TREES])
        decisive = []
        for key in before.entries:
            sidecar = self._store.layout.sidecar(key)
            if key in seen or key.startswith(trees) or before.records.get(sidecar):
                decisive.append(key)
            elif sidecar:
                decisive.append(sidecar)
        return decisive

    async def _commit(
        self, before: Snapshot, view: View, when: list[Condition], deadline: float
    ) -> dict[Any, Any]:
        """Returns the new versions, if the cluster tells them."""
        store, operations = self._store, list[Put | Delete]()
        for key in sorted(view.changed):
            has_sidecar = bool(before.records and before.records.get(store.layout.sidecar(key)))
            operations += store.operations(key, view.entries[key], has_sidecar)
        # A native client may have set a TTL since the read, which no condition would notice.
        touches = [Touch(key, None) for key in sorted(view.kept - view.changed)]
        client = store.within(deadline)
        keys = [*view.entries, *map(store.layout.session, view.sessions)]
        if len(keys) > BATCH_KEYS_MAX or len({*map(tag, keys)}) > 1:
            await client.transaction(*operations, *touches, when=when)
            return {}
        results = await client.batch(*operations, *touches, when=when)
        return {each.key: result for each, result in zip(operations, results, strict=False)}

    async def _read_back(self, view: View, deadline: float) -> dict[bytes, int]:
        """The versions of the keys that are still as they were written."""
        written = {key: entry for key in sorted(view.changed) if (entry := view.entries[key])}
        with suppress(NotDone):
            found = filter(None, (await self._store.read(written, deadline)).entries.values())
            return {
                each.key: each.index // 2 for each in found if each[:3] == written[each.key][:3]
            }
        return {}


def _check_size(outcome: Outcome, limit: int) -> None:
    """Operations can read the same keys again and again."""
    read = [entry for verb, entry in outcome.results if verb in READING]
    if sum(len(each.key) + len(each.value) + ENTRY_BYTES for each in read) > limit:
        raise TooLarge(f"the results are over --listing-bytes-max={limit}")


def _refuse_queues(prefix: bytes, keys: Sequence[bytes]) -> None:
    if any(is_queue_key(prefix, key) for key in keys):
        raise Rejected(
            "the prefix covers a kvtwist queue, so nothing was deleted: use a longer prefix, or "
            "kvcli delete --prefix with --helper-keys or --no-helper-keys"
        )
