"""The keys of an exchange, which have its name as their hash tag.

=========================  ============================================================
``exchange:{NAME}``        its `Table`, as JSON
``exchange:{NAME}:RANDOM`` a broadcast, with a TTL (`kvtwist.celery.subscriptions`)
=========================  ============================================================
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple
from uuid import uuid4

from kombu.transport.virtual.exchange import STANDARD_EXCHANGE_TYPES

from kvtwist.blocking import Client, Record
from kvtwist.celery.clients import escaped

BROADCAST_SECONDS: Final = 30.0


class Table(NamedTuple):
    """Where the messages of an exchange go.

    :ivar bindings: the routing key and the name of each queue that has jobs.
    :ivar has_subscribers: whether a subscription was ever bound. Those store no bindings, which
        would outlive a killed process.
    """

    type: str = "direct"
    bindings: frozenset[tuple[str, str]] = frozenset()
    has_subscribers: bool = False


def matching(type: str, bindings: Iterable[tuple[str, str]], routing_key: str) -> list[str]:
    """The queues of those *bindings* that an exchange of this *type* chooses."""
    kind = STANDARD_EXCHANGE_TYPES[type](channel=None)
    table = [kind.prepare_bind(queue, "", key, None) for key, queue in bindings]
    return sorted({*kind.lookup(table, "", routing_key, None)})


def read_table(kv: Client, exchange: str) -> Table:
    return _decoded(kv.get(_key(exchange)))


def change_table(kv: Client, exchange: str, change: Callable[[Table], Table]) -> None:
    """Most calls change nothing, and then cost one read."""
    if change(table := read_table(kv, exchange)) != table:
        kv.update(_key(exchange), lambda record: _encoded(change(_decoded(record))))


def delete_table(kv: Client, exchange: str) -> None:
    kv.delete(_key(exchange))


def broadcast(kv: Client, exchange: str, envelope: str) -> None:
    """A watch may skip a value that is overwritten, so each message has its own key."""
    kv.put(broadcast_prefix(exchange) + uuid4().hex, envelope, ttl_seconds=BROADCAST_SECONDS)


def broadcast_prefix(exchange: str) -> str:
    return _key(exchange) + ":"


def _key(exchange: str) -> str:
    return f"exchange:{{{escaped(exchange)}}}"


def _encoded(table: Table) -> str:
    return json.dumps(table._asdict() | {"bindings": sorted(table.bindings)})


def _decoded(record: Record | None) -> Table:
    if record is None:
        return Table()
    fields = json.loads(record.value)
    bindings = frozenset((key, queue) for key, queue in fields["bindings"])
    return Table(fields["type"], bindings, fields["has_subscribers"])
