"""An application on a node in memory. The test itself is its worker."""

import logging
from contextlib import suppress
from unittest import mock

from celery import Celery
from celery.worker.request import Request
from twisted.trial.unittest import SynchronousTestCase

import kvtwist.celery  # noqa: F401
from kvtwist.blocking import Client
from kvtwist.celery import clients, process
from tests.client.node_thread import NodeThread

SECONDS = 20


class Records(logging.Handler):
    def __init__(self):
        super().__init__(logging.WARNING)
        self.lines = []

    def emit(self, record):
        self.lines.append(record.getMessage())


class CeleryCase(SynchronousTestCase):
    partitions = 1
    """With more, a node in memory refuses most transactions."""

    def setUp(self):
        self.node = NodeThread(partitions=self.partitions)
        self.addCleanup(self.node.stop)
        self.enterContext(mock.patch.dict(clients._clients, clear=True))
        self.patch(clients, "_django_client", lambda _: None)  # other tests configure Django
        self.addCleanup(lambda: [each.close() for each in clients._clients.values()])
        self.kv = self.enterContext(Client(self.node.peers))
        self.jobs = self.kv.with_prefix("celery:").queue("celery")
        self.url = f"kvtwist://127.0.0.1{self.node.peers}"
        self.app = self.new_app()
        self.app.set_current()
        self.connection = self.enterContext(self.app.connection())
        self.channel = self.connection.default_channel
        self.calls, self.log = [], Records()
        process.warn_once.cache_clear()
        for name in ("kvtwist", "celery"):
            logging.getLogger(name).addHandler(self.log)
            self.addCleanup(logging.getLogger(name).removeHandler, self.log)

        @self.app.task(name="echo", shared=False)
        def echo(value=None):
            self.calls.append(value)
            if value == "fail":
                raise ValueError(value)
            return value

        self.echo = echo

    def new_app(self, **settings):
        app = Celery("test", broker=self.url, backend=self.url, set_as_current=False, fixups=[])
        app.conf.update(settings)
        self.addCleanup(app.close)
        return app

    def request(self, queue="celery"):
        """The next message, as a worker has it; ``None`` if there is none."""
        if (message := self.channel.basic_get(queue)) is None:
            return None
        ack, reject = message.ack_log_error, message.reject_log_error
        return Request(message, on_ack=ack, on_reject=reject, app=self.app)

    def work(self):
        while request := self.request():
            request.execute()

    def drain(self, messages, count, connection=None):
        """Deliver until *messages* has so many, and then whatever else comes soon."""
        for _ in range(20 * SECONDS):
            with suppress(TimeoutError):
                while True:
                    (connection or self.connection).drain_events(timeout=0.05)
            if len(messages) >= count:
                return
        self.fail(f"only {len(messages)} of {count} have come")

    def settled(self):
        """The jobs, once all acknowledgements are stored."""
        self.channel.close()
        return self.jobs.list()
