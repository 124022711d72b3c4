"""The methods of the client that make recipes."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import inf
from typing import Final

from twisted.internet.defer import Deferred

from kvtwist.api.operations import Duration, checked_bytes
from kvtwist.concurrency.gather import all_of
from kvtwist.concurrency.semaphore import Semaphore
from kvtwist.kv.kv import KV
from kvtwist.recipes.acquisition import Acquisition
from kvtwist.recipes.arguments import TTL_SECONDS
from kvtwist.recipes.elections import Election
from kvtwist.recipes.held import HeldLock
from kvtwist.recipes.leases import Lease, Leasing
from kvtwist.recipes.locks import Lock
from kvtwist.recipes.queues.inspection import QueueStats, prefixes
from kvtwist.recipes.queues.layout import Layout
from kvtwist.recipes.queues.policy import ATTEMPTS_MAX, Policy
from kvtwist.recipes.queues.queue import Queue, checked_queue
from kvtwist.recipes.queues.source import source_of
from kvtwist.recipes.queues.stats import CappedStats, capped_stats
from kvtwist.recipes.registrations import Registering, Registration
from kvtwist.recipes.semaphores import Permit

QUEUES_AT_ONCE: Final = 16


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
        """A lock that only one client has at a time::

            async with client.lock("{report}:lock") as held:
                await client.put("{report}:state", "begun", held=held)
                await upload(report, fencing_token=held.token)

        The client renews the lock until the block ends. If it cannot, the lock is lost before
        another client can take it (`HeldLock`). At its end the block then raises `LockLost`.

        Locks need a cluster on disk. In memory, a lock is free when its node restarts, and the next
        token may be lower.

        :param ttl_seconds: after a crash of this program, the lock is free after this time.
        :param wait_seconds: how long to wait if another client has the lock. Then the block raises
            `LockTaken`. ``None`` means for ever, and 0 means not at all. It also waits so long
            for the end of an outage, and then raises `Unavailable`.
        :param value: of the key. Other clients can read it, for example to find the elected one. By
            default it names this process.
        :param on_lost: called without arguments when the lock is lost: on the event loop, or by the
            blocking client on a new thread.
        """
        return Lock(self._kv, key, ttl_seconds, wait_seconds, value, on_lost)

    def lease(
        self, *, ttl_seconds: Duration = TTL_SECONDS, on_lost: Callable[[], object] | None = None
    ) -> Acquisition[Lease]:
        """Keys that end with the block, or *ttl_seconds* after this process::

            async with client.lease() as lease:
                await client.put("hosts/web-1/http", "10.0.0.1:80", lease=lease)

        A key that somebody overwrites or deletes leaves the lease. If one cannot be renewed in
        time, the lease is lost with all its keys, and the block raises `LockLost` at its end.

        :param on_lost: as for `lock`.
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
        """A key that ends as that of a `lease`, but comes back after an outage or a restore::

            async with client.register("services/web/1", "10.0.0.1:80"):
                await serve()

        :param wait_seconds: as for `lock`. The key is never overwritten, so a program that has
            crashed waits for its earlier registration to expire.
        """
        return Registering(self._kv, key, value, ttl_seconds, wait_seconds)

    def election(self, key: bytes | str) -> Election:
        """Elects one of many processes, and tells the others about it::

            async with client.election("scheduler").lead("10.0.0.1:80") as leader:
                await client.put("schedule", plan, held=leader)

        It is the `lock` with this key.
        """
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
        """A `lock` that up to *limit* holders have at a time::

            async with client.semaphore("crawler", 4):
                await crawl()

        While it is held with another limit, the block raises `Refused`.
        """
        return Permit(self._kv, name, limit, ttl_seconds, wait_seconds, on_lost)

    def queue(
        self,
        name: bytes | str,
        *,
        attempts_max: int | None = ATTEMPTS_MAX,
        backoff: Duration | Iterable[Duration] | None = None,
        strict_attempts: bool | None = None,
    ) -> Queue:
        """A durable queue, whose jobs have their effects in the store exactly once::

            jobs = client.queue("mail")
            await jobs.put("order 7", Put("order:7", "paid"))
            async with jobs.take() as job:
                await job.done(Increment("mails-sent"))

        :param attempts_max: after so many failures a job is a dead letter. ``None``: never.
        :param backoff: the pause after the first failure, the second, and so on. The last repeats.
        :param strict_attempts: whether each run counts that the program does not ``release``, also
            one that a stop, an outage or a crash ends. By default, only under ``take`` with
            ``attempts_max=1``.
        """
        layout, policy = checked_queue(name, attempts_max, backoff, strict_attempts)
        return Queue(source_of(self._kv, name, layout, policy))

    def queues(
        self, prefix: bytes | str = b"", *, scan_all: bool = False
    ) -> Deferred[list[QueueStats]]:
        """The `Queue.stats` of the queues whose names begin with *prefix*, as far as the client's
        certificate may read them.

        :param scan_all: also find those that no client of this release has used for 30 days. That
            reads all keys with the prefix.
        """
        counting = self._queue_stats(checked_bytes("prefix", prefix), scan_all, inf)
        return Deferred.fromCoroutine(counting).addCallback(
            lambda found: [each.stats for each in found]
        )

    async def _queue_stats(
        self, prefix: bytes, scan_all: bool, count_max: float
    ) -> list[CappedStats]:
        found = await prefixes(self._kv, prefix, scan_all)
        layouts, turns = map(Layout, found), Semaphore(QUEUES_AT_ONCE)
        sources = (source_of(self._kv, each.name, each, Policy()) for each in layouts)
        return [*await all_of(turns.run(capped_stats, each, count_max) for each in sources)]
