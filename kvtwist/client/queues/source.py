"""A queue, as one view of a client has it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf
from typing import Final, NamedTuple

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.python.failure import Failure

from kvtwist.client.kv.kv import KV
from kvtwist.client.operations import Put
from kvtwist.client.queues.finding.clock import AGE_SECONDS, DELAY_AGE_SECONDS, ClusterClock
from kvtwist.client.queues.finding.finder import Finder
from kvtwist.client.queues.model.layout import (
    INDEX_CHECK_SECONDS,
    INDEX_TTL_SECONDS,
    Layout,
    id_of,
    shown,
    sort_key_of,
)
from kvtwist.client.queues.model.metadata import JobMetadata
from kvtwist.client.queues.model.policy import Policy
from kvtwist.core.rights import INDEX_PREFIX
from kvtwist.core.text import quoted
from kvtwist.errors import KvtwistError, Refused

QUEUES_MAX: Final = 1024
"""A client remembers so many queues."""
INDEX_SECONDS: Final = 600.0
"""A client that uses a queue writes its key in the index so often."""
OVERLOAD_INDEX_SECONDS: Final = 10.0
"""During an overload it only writes, and at most so often for all its queues together. Otherwise
the index would get as many requests as the jobs."""


@dataclass(slots=True)
class Known:
    """What a client remembers of one queue."""

    clock: ClusterClock = field(default_factory=ClusterClock)
    finder: Finder = field(default_factory=Finder)
    indexed_seconds: float = -inf
    next_check_seconds: float = -inf


class Source(NamedTuple):
    """A queue, with the client that uses it.

    :ivar layout: has the keys as *kv* names them.
    :ivar root: the same client without a prefix.
    :ivar what: names the queue in errors.
    :ivar first_write: makes a put for a job's id, which the job's first claim also commits.
    """

    kv: KV
    root: KV
    known: Known
    layout: Layout
    policy: Policy = Policy()
    what: str = ""
    first_write: Callable[[str], Put] | None = None

    @property
    def whole(self) -> Layout:
        return self.layout._replace(prefix=self.kv.prefix + self.layout.prefix)

    def policy_of(self, metadata: JobMetadata) -> Policy:
        """The policy for the job with this *metadata*. The dead letters have no limit on
        attempts."""
        if metadata.is_once and self.layout != self.layout.dead:
            return self.policy._replace(attempts_max=1, strict_attempts=True)
        return self.policy

    def name_job(self, sort_key: bytes) -> str:
        """Name the job at *sort_key*, for errors."""
        return f"the job {shown(id_of(sort_key))!r} of {self.what}"

    def seconds(self) -> float:
        """The cluster's probable time, to the millisecond."""
        return round(self.known.clock.seconds(self.kv), 3)

    async def read_clock(self, is_exact: bool = False) -> None:
        """Read the cluster's clock, which `new_sort_key` needs. For a delay it must be exact."""
        age_seconds = DELAY_AGE_SECONDS if is_exact else AGE_SECONDS
        await self.known.clock.read(self.kv, self.layout.prefix, age_seconds)

    def new_sort_key(self, stored_id: bytes, delay_seconds: float = 0) -> bytes:
        return sort_key_of(self.known.clock.due_us(self.kv, delay_seconds), stored_id)

    def register(self) -> Deferred[object]:
        """Let the queue be listed. A failure must not fail a job, so the next call tries again."""
        known, now = self.known, self.kv.seconds()
        is_due = now - known.indexed_seconds >= INDEX_SECONDS
        if not is_due and now < known.next_check_seconds:
            return succeed(None)
        if self.kv.runner.is_overloaded:
            if not is_due or now < self.kv.caches.get(Source, -inf):
                return succeed(None)
            self.kv.caches[Source] = now + OVERLOAD_INDEX_SECONDS
        known.next_check_seconds = now + INDEX_CHECK_SECONDS
        root, key = self.root, INDEX_PREFIX + self.whole.prefix

        async def write_if_needed() -> object:
            if not is_due and await root.get(key):
                return None
            known.indexed_seconds = now
            return await root.put(key, b"", ttl_seconds=INDEX_TTL_SECONDS)

        def failed(failure: Failure) -> None:
            failure.trap(KvtwistError, CancelledError)
            if failure.check(Refused):  # a retry would be refused too
                known.next_check_seconds = inf
            elif known.indexed_seconds == now:  # a failed read must not add a write to an overload
                known.indexed_seconds = -inf
            else:
                known.next_check_seconds = -inf

        return Deferred.fromCoroutine(write_if_needed()).addErrback(failed)


def known_queue(kv: KV, whole: Layout) -> Known:
    """Return what the client remembers of a queue."""
    queues: dict[bytes, Known] = kv.caches.setdefault(Known, {})
    known = queues[whole.sort_keys] = (
        queues.pop(whole.sort_keys) if whole.sort_keys in queues else Known()
    )
    if len(queues) > QUEUES_MAX:
        del queues[next(iter(queues))]
    return known


def source_of(kv: KV, name: bytes | str, layout: Layout, policy: Policy) -> Source:
    """Return the queue with this *layout* under the prefix of *kv*."""
    known = known_queue(kv, layout._replace(prefix=kv.prefix + layout.prefix))
    return Source(kv, kv.without_prefix(), known, layout, policy, f"the queue {quoted(name)}")
