"""The messages that one channel has from queues of jobs, until they are acknowledged.

Their claims are renewed on the client's I/O thread. No method but `get` and `close` waits for the
cluster, and an outage is no error: Celery would reconnect, and so give up all its messages.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from twisted.internet.defer import Deferred, DeferredList, ensureDeferred
from twisted.internet.defer import TimeoutError as TimedOut

from kvtwist.blocking import Client, Queue, calls
from kvtwist.celery.clients import escaped, on_io_thread
from kvtwist.celery.inbox import Inbox
from kvtwist.celery.process import log
from kvtwist.client import Client as TwistedClient
from kvtwist.client.queues.claiming.attempt import Attempt
from kvtwist.client.queues.managing import retry_and_cancel
from kvtwist.client.queues.source import Source
from kvtwist.client.queues.working.feed import Feed, Supply, unisolated
from kvtwist.client.recipes.acquisition import unique_name
from kvtwist.workers.reporter import Reporter

CLOSE_SECONDS: Final = 5.0
"""A channel that closes waits so long for its last acknowledgements."""


def queue_of(kv: Client, name: str) -> Queue:
    """Celery decides about retries, so the queue has no limit on attempts."""
    return kv.queue(escaped(name), attempts_max=None)


def purge(kv: Client, name: str) -> int:
    queue = queue_of(kv, name)
    return int(on_io_thread(kv, lambda _: retry_and_cancel.purge(queue._twisted()._source)))


class Jobs:
    """Any thread may call its methods. In a forked child they do nothing."""

    def __init__(self, kv: Client, inbox: Inbox) -> None:
        self._kv, self._inbox, self._thread = kv, inbox, calls.worker
        self._feed = Feed()
        self._prefetch_count = 0
        self._name = unique_name().decode()
        self._supplies: dict[str, tuple[Supply, Reporter]] = {}
        self._undelivered: dict[str, dict[Attempt, None]] = {}
        self._unlisting: list[Deferred[None]] = []

    def set_prefetch_count(self, count: int) -> None:
        self._prefetch_count = count
        self._soon(self._feed.set_limit, count)

    def consume(self, tag: str, queue: str, consumer: Callable[[Attempt], bool]) -> None:
        """Post a call of *consumer* for each job of *queue*."""

        def add(_: TwistedClient) -> None:
            source = self._source(queue)
            supply = Supply(source, post, self._inbox.fail)
            names, slots = (source.whole.name,), self._prefetch_count
            reporter = Reporter(source, supply.activity, slots, self._name, names)
            self._supplies[tag] = supply, reporter
            self._feed.add(supply)
            reporter.start()

        def post(attempt: Attempt) -> None:
            undelivered[attempt] = None
            self._inbox.post(partial(deliver, attempt))

        def deliver(attempt: Attempt) -> bool:
            # If `cancel` was first, it releases the job.
            is_open = self._undelivered.get(tag) is undelivered
            return is_open and undelivered.pop(attempt, False) is None and consumer(attempt)

        undelivered = self._undelivered[tag] = {}
        on_io_thread(self._kv, add)

    def cancel(self, tag: str) -> None:
        """End a consumer. The messages that it has not got yet go back to their queue.

        A cold shutdown calls this in a signal handler, which under gevent cannot wait.
        """

        def remove() -> None:
            supply, reporter = self._supplies.pop(tag)
            self._feed.remove(supply)
            self._unlisting = [each for each in self._unlisting if not each.called]
            self._unlisting.append(reporter.stop())
            while undelivered:
                with suppress(KeyError):
                    self._feed.release(undelivered.popitem()[0])

        undelivered = self._undelivered.pop(tag)
        self._soon(remove)

    def get(self, queue: str) -> Attempt | None:
        return self._thread.call(lambda: ensureDeferred(self._feed.take(self._source(queue))))

    def done(self, attempt: Attempt) -> None:
        self._soon(self._feed.done, attempt)

    def retry(self, attempt: Attempt) -> None:
        self._soon(self._feed.retry, attempt)

    def dead_letter(self, attempt: Attempt, cause: BaseException | str) -> None:
        log.error("%s becomes a dead letter: %s", attempt.source.name_job(attempt.sort_key), cause)
        self._soon(self._feed.dead_letter, attempt, cause)

    def close(self) -> None:
        """Put back what is not acknowledged. All consumers must be cancelled."""

        def close() -> Deferred[None]:
            closing = Deferred.fromCoroutine(self._close())
            return closing.addTimeout(CLOSE_SECONDS, self._kv._twisted()._kv.reactor)

        try:
            self._thread.end(close)
        except TimedOut:
            log.warning("the cluster does not answer, so some messages may be delivered again")

    async def _close(self) -> None:
        await self._feed.close()
        await DeferredList(self._unlisting)

    def _source(self, queue: str) -> Source:
        return unisolated(queue_of(self._kv, queue)._twisted()._source)

    def _soon(self, function: Callable[..., None], *arguments: Any) -> None:
        if not self._thread.is_inherited:
            self._thread.loop.call_soon_threadsafe(function, *arguments)
