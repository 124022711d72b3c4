"""Which writes wait through an outage, which fail, and which are dropped."""

from celery import chord
from celery.utils.log import in_sighandler
from celery.worker import state
from kombu import Exchange, Queue
from kombu.exceptions import OperationalError

from kvtwist.blocking import Client
from kvtwist.celery import exchanges, outages, process
from kvtwist.errors import Unavailable
from tests.celery.case import CeleryCase


class OutageTests(CeleryCase):
    def fail_calls(self, owner, name, times):
        errors, function = [Unavailable("down")] * times, getattr(owner, name)

        def call(*arguments, **options):
            if errors:
                raise errors.pop()
            return function(*arguments, **options)

        self.patch(owner, name, call)
        self.patch(outages, "PAUSE_SECONDS", 0)

    def test_only_a_worker_repeats_a_write(self):
        self.fail_calls(Client, "compare_and_set", 50)
        self.assertRaises(Unavailable, self.app.backend.mark_as_done, "id", 1)
        self.patch(process, "is_worker", True)
        limited = self.new_app(result_backend_max_retries=3)
        self.assertRaises(Unavailable, limited.backend.mark_as_done, "id", 1)
        self.app.backend.mark_as_done("id", 1)
        self.assertEqual(self.app.AsyncResult("id").get(timeout=0), 1)

    def test_an_outage_breaks_no_chain(self):
        result = (self.echo.s(1) | self.echo.s())()
        self.patch(process, "is_worker", True)
        self.fail_calls(Client, "batch", 50)
        self.work()
        self.assertEqual((result.get(timeout=0), self.calls), (1, [1, 1]))

    def test_an_outage_fails_no_chord_that_ends_outside_of_a_task(self):
        Queue("bodies", Exchange("x", "topic"), "#")(self.channel).declare()
        chord([self.echo.s(1), self.echo.s(2)])(self.echo.s().set(exchange="x", routing_key="k"))
        self.patch(process, "is_worker", True)
        self.fail_calls(exchanges, "read_table", 50)
        for part in [*iter(self.request, None)]:
            self.app.backend.mark_as_done(part.id, part.args[0], part._context)
        self.assertEqual(self.request("bodies").args, [[1, 2]])

    def test_a_cold_shutdown_ends_the_wait(self):
        self.patch(process, "is_worker", True)
        self.fail_calls(Client, "compare_and_set", 50)
        with in_sighandler():
            self.assertRaises(Unavailable, self.app.backend.mark_as_done, "id", 1)
        self.patch(state, "should_terminate", 0)  # an exit code
        self.assertRaises(Unavailable, self.app.backend.mark_as_done, "id", 1)

    def send_event(self):
        with self.app.events.default_dispatcher() as dispatcher:
            dispatcher.send("worker-heartbeat")

    def test_a_worker_drops_its_own_events_but_not_those_of_a_task(self):
        self.patch(process, "is_worker", True)
        self.fail_calls(exchanges, "broadcast", 50)
        for _ in range(2):
            self.send_event()
        (line,) = self.log.lines
        self.assertIn("drops its events", line)
        self.assertEqual(self.kv.count("celery:exchange:{celeryev}:"), 0)

        @self.app.task(shared=False)
        def event():
            self.send_event()

        event.delay()
        self.work()
        self.assertEqual(self.kv.count("celery:exchange:{celeryev}:"), 1)

    def test_a_worker_drops_no_transient_task(self):
        self.patch(process, "is_worker", True)
        self.fail_calls(Client, "batch", 1)
        self.assertRaises(OperationalError, self.echo.apply_async, delivery_mode=1, retry=False)
