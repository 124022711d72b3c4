"""kombu's connection. It owns no connection to a node: those belong to the shared client."""

from __future__ import annotations

from functools import cached_property
from typing import Any, Final

from celery.exceptions import ImproperlyConfigured
from kombu.transport import virtual

from kvtwist import __version__
from kvtwist.blocking import Client
from kvtwist.celery.channel import Channel, Declared
from kvtwist.celery.clients import client_for, shown, warn_of_ignored
from kvtwist.celery.inbox import Inbox
from kvtwist.celery.outages import OUTAGES, is_in_task
from kvtwist.celery.process import warn_once
from kvtwist.celery.subscriptions import Subscription

PROBE_SECONDS: Final = 2.0
"""A new connection fails if the cluster does not answer in this time. kombu then tries again."""
KOMBU_OPTIONS: Final = (
    "callback",
    "connect_retries_timeout",
    "errback",
    "interval_max",
    "interval_start",
    "interval_step",
    "max_retries",
    "retry_errors",
)


class Transport(virtual.Transport):
    """The broker ``kvtwist://``."""

    Channel = Channel
    driver_type = driver_name = "kvtwist"
    can_parse_url = True
    implements = virtual.Transport.implements.extend(
        asynchronous=True, exchange_type=frozenset(Channel.exchange_types)
    )
    connection_errors = (*virtual.Transport.connection_errors, *OUTAGES)
    recoverable_connection_errors = connection_errors

    def __init__(self, client: Any, **options: Any) -> None:
        super().__init__(client, **options)
        self.declared: dict[str, Declared] = {}
        self.subscriptions: dict[str, Subscription] = {}
        self._loop: Any = None

    @cached_property
    def kv(self) -> Client:
        options = self.client.transport_options
        if len(self.client.alt) > 1:
            raise ImproperlyConfigured("kvtwist takes one URL: name its nodes as in ?peers=a:1,b:1")
        if options.get("global_keyprefix"):  # ignoring it would mix the queues of applications
            raise ImproperlyConfigured(
                "replace global_keyprefix with a path, as in kvtwist:///shop"
            )
        if self.client.ssl:
            warn_once("kvtwist ignores broker_use_ssl: it uses TLS if it has a certificate")
        warn_of_ignored(options, *KOMBU_OPTIONS)
        return client_for(self.client.hostname, options)

    @cached_property
    def inbox(self) -> Inbox:
        return Inbox()

    def driver_version(self) -> str:
        return __version__

    def as_uri(self, uri: str, *_: Any) -> str:
        return shown(uri)

    def establish_connection(self) -> Any:
        """Health checks rely on this, but a task waits through an outage later."""
        if not is_in_task():
            self.kv.with_timeout(PROBE_SECONDS).get("probe")
        return super().establish_connection()

    def close_connection(self, connection: Any) -> None:
        super().close_connection(connection)
        while self.subscriptions:
            self.subscriptions.popitem()[1].close()
        self.state.clear()
        if inbox := self.__dict__.pop("inbox", None):
            if self._loop is not None and inbox.is_own:
                self._loop.remove(inbox.bell)
            inbox.close()

    def register_with_event_loop(self, connection: Any, loop: Any) -> None:
        self._loop = loop
        loop.add_reader(self.inbox.bell, self.inbox.deliver)

    def drain_events(self, connection: Any, timeout: float | None = None) -> None:
        self.inbox.drain(timeout)
