"""kombu's channel: it declares, consumes and acknowledges. `kvtwist.celery.publishing` sends.

A queue is either a queue of jobs (`kvtwist.celery.jobs`), or a subscription
(`kvtwist.celery.subscriptions`). `Declared.is_subscription` decides.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property, partial
from itertools import count
from types import SimpleNamespace
from typing import Any, NamedTuple
from uuid import uuid4

from celery.exceptions import ImproperlyConfigured
from kombu.transport import virtual

from kvtwist.blocking import Client
from kvtwist.celery import envelopes, exchanges, jobs
from kvtwist.celery.exchanges import Table
from kvtwist.celery.jobs import Jobs, queue_of
from kvtwist.celery.outages import persist_in_task
from kvtwist.celery.process import log, warn_once
from kvtwist.celery.publishing import Exchange, publish
from kvtwist.celery.subscriptions import Subscription
from kvtwist.client.queues.claiming.attempt import Attempt

_Callback = Callable[[envelopes.Message], object]


class Declared(NamedTuple):
    """How a connection has declared a queue."""

    is_durable: bool = True
    is_exclusive: bool = False
    is_auto_delete: bool = False
    arguments: tuple[str, ...] = ()

    def is_subscription(self, exchange_type: str) -> bool:
        """Whether the queue is meant to end with its consumer. `Broadcast` counts as durable."""
        is_transient = not self.is_durable or exchange_type == "fanout"
        return self.is_exclusive or (self.is_auto_delete and is_transient)


class Counted:
    """What `Channel.queue_declare` returns. kombu declares a queue before it publishes, and
    counting reads all jobs, so this counts only on demand."""

    consumer_count = 0

    def __init__(self, queue: str, size: Callable[[str], int]) -> None:
        self.queue, self._size = queue, size

    @cached_property
    def message_count(self) -> int:
        return self._size(self.queue)

    def __getitem__(self, index: int) -> Any:
        return getattr(self, ("queue", "message_count", "consumer_count")[index])


class Channel(virtual.Channel):
    """Its `connection` is a `kvtwist.celery.transport.Transport`."""

    Message = envelopes.Message
    supports_fanout = True
    do_restore = False  # `Jobs.close` does that

    def __init__(self, connection: Any, **options: Any) -> None:
        super().__init__(connection, **options)
        self._kv: Client = connection.kv
        self._declared: dict[str, Declared] = connection.declared
        self._subscriptions: dict[str, Subscription] = connection.subscriptions
        self._cancels: dict[str, Callable[[], None]] = {}
        self._unacknowledged: dict[int, tuple[Attempt, envelopes.Message]] = {}
        self._tags = count(1)

    @cached_property
    def _jobs(self) -> Jobs:
        return Jobs(self._kv, self.connection.inbox)

    @property
    def client(self) -> SimpleNamespace:
        """Health checks of applications ask any broker for a queue's length as if it were Redis."""
        return SimpleNamespace(llen=self._size)

    # -- declare ------------------------------------------------------------------------------

    def exchange_declare(
        self, exchange: str | None = None, type: str = "direct", *more: Any, **options: Any
    ) -> None:
        if type and type not in self.exchange_types:
            raise ImproperlyConfigured(
                f"the exchange {exchange!r} has the type {type!r}, but kvtwist has only "
                + ", ".join(self.exchange_types)
            )
        super().exchange_declare(exchange, type, *more, **options)

    def exchange_delete(self, exchange: str, **_: Any) -> None:
        persist_in_task(self._kv, lambda kv: exchanges.delete_table(kv, exchange))
        self.state.exchanges.pop(exchange, None)

    def prepare_queue_arguments(self, arguments: dict[str, Any], **more: Any) -> dict[str, Any]:
        return arguments | {name: value for name, value in more.items() if value is not None}

    def queue_declare(
        self,
        queue: str | None = None,
        passive: bool = False,
        durable: bool = True,
        exclusive: bool = False,
        auto_delete: bool = False,
        arguments: dict[str, Any] | None = None,
        **_: Any,
    ) -> Counted:
        queue = queue or f"amq.gen-{uuid4()}"
        if not passive:
            self._declared[queue] = Declared(durable, exclusive, auto_delete, (*(arguments or ()),))
        return Counted(queue, self._size)

    def queue_bind(
        self, queue: str, exchange: str | None = None, routing_key: str = "", **_: Any
    ) -> None:
        name = exchange or "amq.direct"
        if self.state.has_binding(queue, name, routing_key):
            return
        kind = self.typeof(name).type
        is_subscription = self._declared.get(queue, Declared()).is_subscription(kind)

        def bound(table: Table) -> Table:
            if is_subscription:
                return table._replace(type=kind, has_subscribers=True)
            return table._replace(type=kind, bindings=table.bindings | {(routing_key or "", queue)})

        persist_in_task(self._kv, lambda kv: exchanges.change_table(kv, name, bound))
        if is_subscription:
            new = Subscription(self._kv, self.connection.inbox)
            self._subscriptions.setdefault(queue, new).bind(name, routing_key or "")
        self.state.binding_declare(queue, name, routing_key, None)

    def queue_unbind(
        self, queue: str, exchange: str | None = None, routing_key: str = "", **_: Any
    ) -> None:
        def unbound(table: Table) -> Table:
            return table._replace(bindings=table.bindings - {(key, queue)})

        name, key = exchange or "amq.direct", routing_key or ""
        if queue in self._subscriptions:
            self._subscriptions[queue].routing_keys.get(name, set()).discard(key)
        else:
            persist_in_task(self._kv, lambda kv: exchanges.change_table(kv, name, unbound))
        self.state.binding_delete(queue, name, routing_key)

    def queue_delete(self, queue: str, if_empty: bool = False, **_: Any) -> None:
        if queue in self._subscriptions:
            return self._unsubscribe(queue)
        if if_empty and queue_of(self._kv, queue).count():
            return None
        for binding in [*self.state.queue_bindings(queue)]:
            self.queue_unbind(queue, binding.exchange, binding.routing_key)
        self._purge(queue)
        return None

    def after_reply_message_received(self, queue: str) -> None:
        """A subscription has ended with its consumer, and a durable queue stays."""

    def _unsubscribe(self, queue: str) -> None:
        if subscription := self._subscriptions.pop(queue, None):
            subscription.close()
            self.state.queue_bindings_delete(queue)
            self._declared.pop(queue, None)

    def _size(self, queue: str) -> int:
        if subscription := self._subscriptions.get(queue):
            return len(subscription.messages)
        if self._declared.get(queue, Declared()).is_subscription(""):  # it is not bound yet
            return 0
        return queue_of(self._kv, queue).stats().waiting

    def _purge(self, queue: str) -> int:
        return 0 if queue in self._subscriptions else jobs.purge(self._kv, queue)

    # -- publish ------------------------------------------------------------------------------

    def basic_publish(
        self, message: dict[str, Any], exchange: str, routing_key: str, **_: Any
    ) -> None:
        if not exchange and routing_key in self._subscriptions:
            raise _no_task_queue(routing_key)
        kind = self.state.exchanges.get(exchange, {}).get("type")
        bindings = {
            (each.routing_key or "", each.queue)
            for each in self.state.bindings
            if each.exchange == exchange and each.queue not in self._subscriptions
        }
        publish(self._kv, message, Exchange(exchange, kind, bindings), routing_key)

    # -- consume ------------------------------------------------------------------------------

    def basic_qos(
        self, prefetch_size: int = 0, prefetch_count: int = 0, *_: Any, **__: Any
    ) -> None:
        super().basic_qos(prefetch_size, prefetch_count)
        self._jobs.set_prefetch_count(prefetch_count)

    def basic_consume(
        self, queue: str, no_ack: bool, callback: _Callback, consumer_tag: str, **_: Any
    ) -> None:
        if subscription := self._subscriptions.get(queue):
            kinds = {self.typeof(each).type for each in subscription.routing_keys}
            if not no_ack and kinds != {"fanout"}:
                raise _no_task_queue(queue)
            subscription.consume(partial(self._deliver_broadcast, subscription, callback))
            self._cancels[consumer_tag] = partial(self._unsubscribe, queue)
            return
        declared = self._declared.get(queue, Declared())
        if ignored := [*declared.arguments, *["auto_delete"] * declared.is_auto_delete]:
            warn_once(f"kvtwist ignores these options of a queue: {', '.join(sorted(ignored))}")
        self._jobs.consume(consumer_tag, queue, partial(self._deliver_job, no_ack, callback))
        self._cancels[consumer_tag] = partial(self._jobs.cancel, consumer_tag)

    def basic_cancel(self, consumer_tag: str) -> None:
        if cancel := self._cancels.pop(consumer_tag, None):
            cancel()

    def basic_get(self, queue: str, no_ack: bool = False, **_: Any) -> envelopes.Message | None:
        if subscription := self._subscriptions.get(queue):
            while subscription.messages:
                if message := self._open_broadcast(subscription, subscription.messages.popleft()):
                    return message
            return None
        while attempt := self._jobs.get(queue):
            if message := self._open_job(attempt, no_ack):
                return message
        return None

    def _deliver_broadcast(
        self, subscription: Subscription, callback: _Callback, envelope: bytes
    ) -> bool:
        if message := self._open_broadcast(subscription, envelope):
            callback(message)
        return message is not None

    def _open_broadcast(
        self, subscription: Subscription, envelope: bytes
    ) -> envelopes.Message | None:
        """``None`` unless a binding matches it."""
        try:
            message = envelopes.decode(envelope, self, next(self._tags))
            exchange, key = message.delivery_info["exchange"], message.delivery_info["routing_key"]
            bindings = [(each, "") for each in subscription.routing_keys[exchange]]
            is_bound = exchanges.matching(self.typeof(exchange).type, bindings, key or "")
            return message if is_bound else None
        except (KeyError, TypeError, ValueError) as error:
            log.error("a broadcast is dropped: %r", error)
            return None

    def _deliver_job(self, no_ack: bool, callback: _Callback, attempt: Attempt) -> bool:
        if (message := self._open_job(attempt, no_ack)) is None:
            return False
        try:
            callback(message)
        except Exception as error:  # such as a missing header, which would stop each worker in turn
            if self._unacknowledged.pop(message.delivery_tag, None) is None:
                raise
            self._jobs.dead_letter(attempt, error)
        return True

    def _open_job(self, attempt: Attempt, no_ack: bool) -> envelopes.Message | None:
        """``None`` if the job is no message."""
        tag = next(self._tags)
        try:
            message = envelopes.decode(attempt.value, self, tag, attempt.metadata.attempt > 1)
        except ValueError as error:
            self._jobs.dead_letter(attempt, str(error))
            return None
        if no_ack:
            self._jobs.done(attempt)
        else:
            self._unacknowledged[tag] = attempt, message
        return message

    # -- acknowledge --------------------------------------------------------------------------

    def basic_ack(self, delivery_tag: int, multiple: bool = False) -> None:
        earlier = [tag for tag in [*self._unacknowledged] if tag < delivery_tag] if multiple else []
        for tag in (*earlier, delivery_tag):
            if held := self._unacknowledged.pop(tag, None):
                attempt, message = held
                if message.fault is None:
                    self._jobs.done(attempt)
                else:
                    self._jobs.dead_letter(attempt, message.fault)

    def basic_reject(self, delivery_tag: int, requeue: bool = False) -> None:
        if held := self._unacknowledged.pop(delivery_tag, None):
            attempt, message = held
            if requeue:
                self._jobs.retry(attempt)
            else:
                self._jobs.dead_letter(
                    attempt, message.fault or "rejected: the worker's log says why"
                )

    def basic_recover(self, requeue: bool = False) -> None:
        for tag in [*self._unacknowledged]:
            self.basic_reject(tag, requeue=True)

    def close(self) -> None:
        for tag in [*self._cancels]:
            self.basic_cancel(tag)
        self._unacknowledged.clear()
        if not self.closed and "_jobs" in vars(self):
            self._jobs.close()
        super().close()


def _no_task_queue(queue: str) -> Any:
    return ImproperlyConfigured(
        f"each consumer of the queue {queue!r} would get its own copy of each task: "
        "declare it as durable, and not as exclusive"
    )
