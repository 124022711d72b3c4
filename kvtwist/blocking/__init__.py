"""The client for blocking programs: Django, Flask, Celery, scripts, the Python prompt::

    from kvtwist.blocking import Client

    with Client(":8001,:8002,:8003") as kv:
        kv.put("user:42", "alice")

Any number of threads can share one client: their requests travel together. It works on one thread
of its own in each process, also after a fork.

`kvtwist.client.Client` does the work. ``make references`` copies its docstrings into this package.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Generator, Iterable, Iterator
from importlib import import_module
from typing import TYPE_CHECKING, Any, Self, TypeAlias, cast

from twisted.internet.defer import Deferred

from kvtwist.blocking import calls, direct_gets, recent_reads
from kvtwist.blocking.blocks import decorating
from kvtwist.blocking.calls import blocked, wrapped
from kvtwist.blocking.log import thread_log
from kvtwist.blocking.recipes import Election, Leader, entered, entered_lock
from kvtwist.client import (
    BatchResult,
    CallReport,
    Change,
    Condition,
    Consistency,
    Counted,
    Delete,
    Duration,
    Enqueue,
    Get,
    HeldLock,
    Increment,
    Item,
    Lease,
    Mirror,
    Operation,
    Put,
    Record,
    Registration,
    Touch,
    TransactionResult,
)
from kvtwist.client import Client as TwistedClient
from kvtwist.client import Scan as TwistedScan
from kvtwist.client import Watch as TwistedWatch
from kvtwist.client.batch_types import BlockingBatch, typed_as
from kvtwist.client.json_values import from_json
from kvtwist.client.kv.kv import KeyOrText, unique_keys
from kvtwist.client.kv.watching.watch import Run, close_with
from kvtwist.client.lazy_imports import queue_names
from kvtwist.client.loop_client import Batches, LoopClient, described
from kvtwist.client.operations import checked_bytes
from kvtwist.client.queues.model.policy import ATTEMPTS_MAX, JITTER
from kvtwist.client.transaction_types import BlockingTransaction
from kvtwist.client.typed import view as _view
from kvtwist.client.typed.codecs import T, TypedChange, TypedItem
from kvtwist.client.typed.forms import Blocking
from kvtwist.client.typed.mirror import TypedMirror
from kvtwist.errors import KvtwistError

__all__ = [
    "BatchResult",
    "CallReport",
    "Change",
    "Client",
    "Condition",
    "Consistency",
    "Counted",
    "Delete",
    "Duration",
    "Election",
    "Enqueue",
    "Get",
    "HeldLock",
    "Increment",
    "Item",
    "Job",
    "JobInfo",
    "JobState",
    "Leader",
    "Lease",
    "Mirror",
    "Operation",
    "Put",
    "Queue",
    "QueueStats",
    "Record",
    "Registration",
    "Scan",
    "Schedule",
    "ScheduleInfo",
    "Touch",
    "TransactionResult",
    "TypedChange",
    "TypedItem",
    "TypedJob",
    "TypedMirror",
    "TypedQueue",
    "TypedView",
    "Watch",
    "WorkerInfo",
]

TypedView: TypeAlias = _view.TypedView[Blocking, T]

if TYPE_CHECKING:
    from kvtwist.blocking.queues import (
        Job,
        JobInfo,
        JobState,
        Queue,
        QueueStats,
        Schedule,
        ScheduleInfo,
        TypedJob,
        TypedQueue,
        WorkerInfo,
    )
else:
    __getattr__, __dir__ = queue_names(__name__, "queues")


class Scan(Iterator[Item]):
    """An iterator over the `Item` of each key, in the order of the keys.

    `Client.scan` returns it.
    """

    def __init__(self, scan: TwistedScan) -> None:
        self._scan = scan
        self._worker = calls.worker
        self._items = self._take(Batches(scan))

    @property
    def cursor(self) -> bytes | None:
        """The position to pass as `after` to `watch`, or ``None`` before the first item.

        That watch reports every change that the scan has missed, and possibly some that it has
        seen.
        """
        return self._scan.cursor

    def __next__(self) -> Item:
        return next(self._items)

    def close(self) -> None:
        """End the scan early."""
        self._items.close()

    def _take(self, batches: Batches) -> Generator[Item]:
        try:
            while not batches.is_over:
                yield from self._worker.call(batches.take)
        finally:
            if not batches.is_over:
                self._worker.end(batches.close)


class Watch(Iterator[Change]):
    """An iterator over each `Change` to the keys with a prefix. A ``with`` block closes it."""

    def __init__(self, watch: TwistedWatch) -> None:
        self._watch = watch
        self._worker = calls.worker
        close_with(self, watch)
        self._error: KvtwistError | None = None
        self._run: Run = deque()  # the I/O thread fills it, so an interrupted call loses nothing
        try:
            self._worker.call(lambda: Deferred.fromCoroutine(watch.__aenter__()))
        except KvtwistError as error:  # programs expect the errors of a watch from its loop
            self._error = error

    @property
    def cursor(self) -> bytes | None:
        """The position after the last change that you have received, for ``watch(after=...)``.

        It also advances while only other keys change. It is ``None`` until the watch has reached
        the cluster.
        """
        return self._watch._cursor_before(self._run)

    def __next__(self) -> Change:
        error, self._error = self._error, None
        if error is not None:
            raise error
        watch, run = self._watch, self._run
        self._worker.check()
        while not watch._polls.is_closed:
            if run:  # no call comes before the return, so no signal handler and no other thread
                change = run[0][0]
                del run[0]
                return change
            self._worker.call(lambda: Deferred.fromCoroutine(watch._fill(run)))
        raise StopIteration

    def close(self) -> None:
        """End the watch."""
        self._worker.end(lambda: Deferred.fromCoroutine(self._watch.aclose()))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


_get_on_io_thread = blocked(TwistedClient.get)
_get_json_on_io_thread = blocked(TwistedClient.get_json)
_queues_on_io_thread = blocked(TwistedClient.queues)
_get_many_on_io_thread = blocked(TwistedClient.get_many)


class Client(LoopClient, _view.HasTypedViews):
    """A blocking client of one cluster, which any number of threads can share::

        with Client(":8001,:8002,:8003") as kv:
            kv.put("user:42", "alice")

    It connects at its first call. `close`, or the end of the block, closes its connections.

    Keys and values are ``bytes``, or ``str``, which is encoded as UTF-8. A duration is a number of
    seconds, or a ``timedelta``. An invalid argument raises `TypeError` or `ValueError` before
    anything is sent.

    Any request can raise `Unavailable` if no node serves it in time, or `Refused` if the cluster
    does not accept it. Such a request had no effect. A write that got no answer raises
    `OutcomeUnknown`, and may still be applied.

    :param peers: the addresses of some nodes, as a string such as ``":8001,:8002"``, or as a list.
        The client discovers the other nodes. The default is ``KVTWIST_PEERS`` in the environment.
    :param timeout_seconds: the deadline of each call, including connecting, queueing and retries.
        See docs/guides/production.md#timeouts.
    :param consistency: the default for `get` and `get_many`. Recent reads are faster, and can
        miss the writes of the last 0.4 s. Stale reads work without a majority, but they can be
        hours old. See docs/reference/guarantees.md#recent-reads.
    :param cert: the path of a certificate from ``kvcli cert client``. The default is
        ``KVTWIST_CERT``. Without a certificate, the client connects only to loopback addresses. See
        docs/operations/security.md#client-certificates.
    :param insecure: if true, the client connects without TLS, even to other machines. Anyone on the
        network path can then read and change the data.
    :param cluster_id: connect only to the cluster whose id begins with these 8 to 32 hex digits.
        The default is ``KVTWIST_CLUSTER_ID``. Without an id, or with ``""``, the client uses the
        cluster of most of the `peers` that answer. See
        docs/guides/production.md#pin-the-cluster-id.
    :param on_call: a function that gets a `CallReport` of each finished call. It must not be
        a coroutine function. The blocking client calls it on a separate thread, and the others on
        the event loop. See docs/guides/slow-calls.md.
    :raises ConfigurationError: if `peers` or `cluster_id` is invalid. The first call raises it if
        the certificate is missing or invalid.
    """

    _form = Blocking()

    _log = thread_log

    @described(TwistedClient.get)
    def get(self, key: bytes | str, *, consistency: Consistency | None = None) -> Record | None:
        """Return the `Record` of `key`, or ``None`` if the key does not exist.

        The record has the attributes `value`, `version` and `ttl_seconds`.

        :param consistency: ``"linearizable"``, ``"recent"`` or ``"stale"``, or else the client's.
        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
        if (self._consistency if consistency is None else consistency) != "recent":
            return _get_on_io_thread(self, key, consistency=consistency)
        return recent_reads.read(
            self,
            "get",
            self._own_prefix + checked_bytes("key", key),
            direct_gets.get,
            lambda kv: _get_on_io_thread(kv, key, consistency="recent"),
        )

    put = blocked(TwistedClient.put)
    delete = blocked(TwistedClient.delete)
    touch = blocked(TwistedClient.touch)
    add = blocked(TwistedClient.add)
    compare_and_set = blocked(TwistedClient.compare_and_set)
    increment = blocked(TwistedClient.increment)
    batch = typed_as(BlockingBatch)(blocked(cast("Any", TwistedClient.batch)))
    """Apply `operations` atomically to keys with one hash tag, and return the result of each.

    For example, ``{cart:7}:total`` and ``{cart:7}:items`` have the same hash tag. Each
    operation, such as a `Get` or a `Put`, sees the effects of those before it.

    :param when: a list of `Condition` objects that must hold before the first operation.
    :param held: write only if this `HeldLock` is still held, and raise `LockLost` otherwise.
    :raises DifferentTags: if the hash tags differ. Use `transaction` for such keys.
    :raises ConditionsFailed: if a condition is false. Nothing is changed.
    :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
    """
    transaction = typed_as(BlockingTransaction)(blocked(cast("Any", TwistedClient.transaction)))
    """Apply `operations` atomically to any keys, and return the result of each.

    Transactions are strictly serializable. The results have no new versions: a `Put` gives
    ``None``, an `Increment` gives the sum, and a `Get` of a key that the transaction has
    written has version 0. A read-only transaction needs no log entry and no write permission,
    and its records have TTLs. See docs/guides/transactions.md.

    :param when: a list of `Condition` objects that must hold before the first operation.
    :param held: write only if this `HeldLock` is still held, and raise `LockLost` otherwise.
    :raises KeyLocked: if another transaction blocks a key until the deadline.
    :raises ConditionsFailed: if a condition is false. Nothing is changed.
    :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
    """
    update = blocked(TwistedClient.update)
    update_many = blocked(TwistedClient.update_many)

    @described(TwistedClient.get_json)
    def get_json(
        self, key: bytes | str, default: Any = None, *, consistency: Consistency | None = None
    ) -> Any:
        """Return the value of `key` decoded as JSON, or `default` if the key does not exist.

        :param consistency: ``"linearizable"``, ``"recent"`` or ``"stale"``, or else the client's.
        :raises ValueError: if the value is not JSON.
        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
        if (self._consistency if consistency is None else consistency) != "recent":
            return _get_json_on_io_thread(self, key, default, consistency=consistency)
        record = Client.get(self, key, consistency="recent")  # not that of a subclass
        return default if record is None else from_json(key, record.value)

    put_json = blocked(TwistedClient.put_json)
    update_json = blocked(TwistedClient.update_json)

    @described(TwistedClient.get_many)
    def get_many(
        self, keys: Iterable[KeyOrText], *, consistency: Consistency | None = None
    ) -> dict[KeyOrText, Record | None]:
        """Return a dictionary with the `Record` of each key, or ``None`` if it does not exist.

        The dictionary has the `keys` as you passed them. The read is not atomic.

        :param consistency: ``"linearizable"``, ``"recent"`` or ``"stale"``, or else the client's.
        :raises ManyFailed: if some keys fail. The error has the results of the others.
        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
        if (self._consistency if consistency is None else consistency) != "recent":
            return _get_many_on_io_thread(self, keys, consistency=consistency)
        names = unique_keys("get", keys)
        return recent_reads.get_many(
            self, names, lambda kv: _get_many_on_io_thread(kv, names, consistency="recent")
        )

    put_many = blocked(TwistedClient.put_many)
    delete_many = blocked(TwistedClient.delete_many)
    delete_prefix = blocked(TwistedClient.delete_prefix)
    count = blocked(TwistedClient.count)
    wait = blocked(TwistedClient.wait)
    mirror = blocked(TwistedClient.mirror)
    scan = wrapped(TwistedClient.scan, Scan)
    watch = wrapped(TwistedClient.watch, Watch)
    lock = decorating(wrapped(TwistedClient.lock, entered_lock))
    semaphore = decorating(wrapped(TwistedClient.semaphore, entered_lock))
    lease = decorating(wrapped(TwistedClient.lease, entered))
    register = decorating(wrapped(TwistedClient.register, entered))

    def election(self, key: bytes | str) -> Election:
        """Return the `Election` whose leader holds the lock `key`. This sends no request."""
        checked_bytes("key", key)
        return Election(lambda: self._twisted().election(key))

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
        from kvtwist.blocking.queues import Queue
        from kvtwist.client.queues.queue import checked_queue

        layout, policy = checked_queue(name, attempts_max, backoff, strict_attempts, jitter)
        pauses = policy.pauses_seconds or None
        return Queue(
            lambda: self._twisted().queue(
                name,
                attempts_max=attempts_max,
                backoff=pauses,
                strict_attempts=strict_attempts,
                jitter=jitter,
            ),
            lambda: layout._replace(prefix=self._prefix + layout.prefix),
            policy.is_once,
        )

    @described(TwistedClient.queues)
    def queues(self, prefix: bytes | str = b"", *, scan_all: bool = False) -> list[QueueStats]:
        """Return the `QueueStats` of the queues whose names begin with `prefix`.

        It lists those that were used in the last 30 days, and that your certificate may read.

        :param scan_all: if true, read all keys with the prefix. That also finds queues that were
            not used for longer.
        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
        import_module("kvtwist.client.queue_exports")  # on the I/O thread, it would delay renewals
        return _queues_on_io_thread(self, prefix, scan_all=scan_all)

    def close(self) -> None:
        """Close all connections. Calls in flight raise `Unavailable` or `OutcomeUnknown`."""
        client = self._made
        if client is not None and not client.is_inherited:
            calls.worker.end(client.close)
            thread_log.flush()  # a child of `multiprocessing` runs nothing at its exit

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
