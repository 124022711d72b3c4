"""The methods of the client that make recipes."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import inf
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from kvtwist.client.kv.kv import KV
from kvtwist.client.operations import Duration, checked_bytes
from kvtwist.client.queues.model.layout import Layout
from kvtwist.client.queues.model.policy import ATTEMPTS_MAX, JITTER
from kvtwist.client.recipes.acquisition import Acquisition
from kvtwist.client.recipes.arguments import TTL_SECONDS, check_not_evictable
from kvtwist.client.recipes.elections import Election
from kvtwist.client.recipes.held_lock import HeldLock
from kvtwist.client.recipes.leases import Lease, Leasing
from kvtwist.client.recipes.locks import Lock
from kvtwist.client.recipes.registrations import Registering, Registration
from kvtwist.client.recipes.semaphores import Permit
from kvtwist.runtime.gather import all_of
from kvtwist.runtime.semaphore import Semaphore

if TYPE_CHECKING:  # `kvtwist.client.lazy_imports` says why
    from kvtwist.client.queues.inspection import QueueStats
    from kvtwist.client.queues.managing.stats import CappedStats
    from kvtwist.client.queues.queue import Queue


class Recipes:
    """The methods of `kvtwist.client.Client` that make locks, leases and queues."""

    _kv: KV

    def lock(
        self,
        key: bytes | str,
        *,
        ttl_seconds: Duration = TTL_SECONDS,
        wait_seconds: Duration | None = None,
        value: bytes | str | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> Lock:
        """Return a context manager that holds the lock `key`, and gives its block a `HeldLock`.

        Only one client holds a lock at a time. The client renews it until the block ends. If it
        cannot, the lock is lost, which a paused process notices too late. Pass the `HeldLock` as
        ``held=`` to fence a write. See docs/guides/locks.md.

        Locks need a cluster on disk. In memory, a restart of a node frees its locks, and the next
        fencing token may be lower.

        :param ttl_seconds: how long the lock outlasts a holder that has died.
        :param wait_seconds: how long to wait. ``None`` means for ever, and 0 tries once. In an
            outage, the last try can take longer.
        :param value: the value of the key, which others can read. By default it names this host and
            process.
        :param on_lost: called without arguments if the lock is lost. It runs on a new thread in the
            blocking client, and on the event loop in the others.
        :raises LockTaken: if the lock is not free within `wait_seconds`.
        :raises Unavailable: if an outage lasts that long.
        :raises LockLost: at the end of the block, if the lock was lost.
        """
        check_not_evictable(self._kv, "lock", checked_bytes("key", key))
        return Lock(self._kv, key, ttl_seconds, wait_seconds, value, on_lost)

    def lease(
        self, *, ttl_seconds: Duration = TTL_SECONDS, on_lost: Callable[[], object] | None = None
    ) -> Acquisition[Lease]:
        """Return a context manager with a `Lease`, whose keys are deleted when its block ends.

        Pass the lease as ``lease=`` to a write, and the client keeps renewing that key. A key that
        someone overwrites or deletes leaves the lease. If a key cannot be renewed in time, the
        lease is lost with all its keys. See docs/guides/locks.md#delete-keys-when-a-process-ends.

        :param ttl_seconds: how long the keys outlast a process that has died.
        :param on_lost: called without arguments if the lease is lost. It runs on a new thread in
            the blocking client, and on the event loop in the others.
        :raises LockLost: at the end of the block, if the lease was lost.
        """
        return Leasing(self._kv.without_prefix(), ttl_seconds, on_lost)

    def register(
        self,
        key: bytes | str,
        value: bytes | str,
        *,
        ttl_seconds: Duration = TTL_SECONDS,
        wait_seconds: Duration | None = None,
    ) -> Acquisition[Registration]:
        """Return a context manager that keeps `key` in the cluster, with `value`, during its block.

        The block gets a `Registration`. The client renews the key, and creates it again after an
        outage or a restore. It never overwrites the key, so a program that has crashed waits for
        its earlier registration to expire. See docs/guides/locks.md#register-a-service.

        :param ttl_seconds: how long the key outlasts a process that has died.
        :param wait_seconds: how long to wait for the key. ``None`` means for ever.
        :raises LockTaken: if another process has the key for all of `wait_seconds`.
        :raises Unavailable: if an outage lasts that long.
        """
        check_not_evictable(self._kv, "registration", checked_bytes("key", key))
        return Registering(self._kv, key, value, ttl_seconds, wait_seconds)

    def election(self, key: bytes | str) -> Election:
        """Return the `Election` whose leader holds the lock `key`. This sends no request."""
        check_not_evictable(self._kv, "election", checked_bytes("key", key))
        return Election(self._kv, key)

    def semaphore(
        self,
        name: bytes | str,
        limit: int,
        *,
        ttl_seconds: Duration = TTL_SECONDS,
        wait_seconds: Duration | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> Acquisition[HeldLock]:
        """Return a context manager that holds one of the `limit` permits of the semaphore `name`.

        Its block gets a `HeldLock`, which the client renews. See
        docs/guides/locks.md#limit-concurrency.

        :param ttl_seconds: how long the permit outlasts a holder that has died.
        :param wait_seconds: how long to wait. ``None`` means for ever, and 0 tries once. In an
            outage, the last try can take longer.
        :param on_lost: called without arguments if the permit is lost. It runs on a new thread in
            the blocking client, and on the event loop in the others.
        :raises LockTaken: if no permit is free within `wait_seconds`.
        :raises Unavailable: if an outage lasts that long.
        :raises LockLost: at the end of the block, if the permit was lost.
        :raises Refused: if the semaphore is held with another limit.
        """
        check_not_evictable(self._kv, "semaphore", checked_bytes("name", name))
        return Permit(self._kv, name, limit, ttl_seconds, wait_seconds, on_lost)

    def queue(
        self,
        name: bytes | str,
        *,
        attempts_max: int | None = ATTEMPTS_MAX,
        backoff: Duration | Iterable[Duration] | None = None,
        strict_attempts: bool | None = None,
        jitter: float = JITTER,
    ) -> Queue:
        """Return the durable `Queue` with this `name`. This sends no request.

        A job's effects in the store happen exactly once. The options affect only `work` and `take`
        on the returned object, except that jobs which it adds with one strict attempt run at
        most once on any worker. See docs/guides/queues.md#retries-and-dead-letters.

        :param attempts_max: after this many failures, a job is a dead letter. ``None`` means never.
        :param backoff: the pause after a failure, or a list of pauses whose last one repeats.
            ``None`` selects the default of `work` or `take`.
        :param strict_attempts: if true, each run that you do not `release` counts as an attempt,
            even if a stop, an outage or a crash ends it. With ``None``, that holds only with
            ``attempts_max=1``.
        :param jitter: lengthens each pause after a failure by up to this fraction, from 0 to 1, so
            that jobs which have failed together do not return together.
        """
        from kvtwist.client.queues.queue import Queue, checked_queue
        from kvtwist.client.queues.source import source_of

        layout, policy = checked_queue(name, attempts_max, backoff, strict_attempts, jitter)
        check_not_evictable(self._kv, "queue", checked_bytes("name", name))
        return Queue(source_of(self._kv, name, layout, policy))

    def queues(
        self, prefix: bytes | str = b"", *, scan_all: bool = False
    ) -> Deferred[list[QueueStats]]:
        """Return the `QueueStats` of the queues whose names begin with `prefix`.

        It lists those that were used in the last 30 days, and that your certificate may read.

        :param scan_all: if true, read all keys with the prefix. That also finds queues that were
            not used for longer.
        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
        counting = self._queue_stats(checked_bytes("prefix", prefix), scan_all, inf)
        return Deferred.fromCoroutine(counting).addCallback(
            lambda found: [each.stats for each in found]
        )

    async def _queue_stats(
        self, prefix: bytes, scan_all: bool, count_max: float
    ) -> list[CappedStats]:
        from kvtwist.client.queues.inspection import QUEUES_AT_ONCE, prefixes
        from kvtwist.client.queues.managing.stats import stats_of

        found = await prefixes(self._kv, prefix, scan_all)
        layouts, turns = map(Layout, found), Semaphore(QUEUES_AT_ONCE)
        return [*await all_of(turns.run(stats_of, self._kv, each, count_max) for each in layouts)]
