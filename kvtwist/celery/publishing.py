"""Routes a message, and stores it: as a job in each of its queues, and as a broadcast."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from operator import methodcaller
from typing import Any, NamedTuple

from kombu.entity import TRANSIENT_DELIVERY_MODE

from kvtwist.blocking import Client
from kvtwist.celery import envelopes, exchanges, gathering, process
from kvtwist.celery.exchanges import Table
from kvtwist.celery.jobs import queue_of
from kvtwist.celery.outages import is_in_task, persist_in_task, try_briefly
from kvtwist.celery.process import warn_once

_Request = Callable[[Callable[[Client], Any]], Any]


class Exchange(NamedTuple):
    """As one connection has declared it. Somebody may have deleted its `Table` since.

    :ivar name: empty for the default exchange, whose routing keys are names of queues.
    :ivar type: ``None`` if the connection has not declared it.
    """

    name: str
    type: str | None
    bindings: set[tuple[str, str]]


def publish(kv: Client, message: dict[str, Any], exchange: Exchange, routing_key: str) -> None:
    if message["properties"].get("priority"):
        warn_once("kvtwist ignores priorities: send urgent tasks to a queue of their own")
    is_transient = message["properties"].get("delivery_mode") == TRANSIENT_DELIVERY_MODE
    is_task = "task" in message["headers"]

    def store(request: _Request) -> None:
        envelope = envelopes.encode(message, exchange.name, routing_key)
        queues, is_broadcast = [routing_key], False
        if exchange.name:
            table = request(lambda kv: exchanges.read_table(kv, exchange.name))
            queues, is_broadcast = _route(exchange, table, routing_key or "", is_task)
        for queue in queues:
            job = queue_of(kv, queue).enqueue(envelope, due_at=envelopes.due_at(message))
            if not gathering.takes(kv, job):
                request(methodcaller("batch", job))
        if is_broadcast:
            request(lambda kv: exchanges.broadcast(kv, exchange.name, envelope))

    if is_transient and not is_task and process.is_worker and not is_in_task():
        try_briefly(kv, lambda brief: store(lambda call: call(brief)))  # an event or a reply
    else:
        store(partial(persist_in_task, kv))


def _route(
    exchange: Exchange, table: Table, routing_key: str, is_task: bool
) -> tuple[list[str], bool]:
    """Return the queues that get a job, and whether subscriptions may want the message."""
    bindings = table.bindings | exchange.bindings
    queues = exchanges.matching(exchange.type or table.type, bindings, routing_key)
    if (bindings or is_task) and not (queues or table.has_subscribers):
        warn_once(f"the exchange {exchange.name!r} drops messages with the key {routing_key!r}")
    return queues, table.has_subscribers or not bindings
