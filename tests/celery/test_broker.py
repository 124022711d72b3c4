"""Queues, routes and broadcasts, as kombu uses them."""

import json
from datetime import UTC, datetime, timedelta
from select import select
from unittest import mock

from celery.exceptions import ImproperlyConfigured
from kombu import Exchange, Queue
from kombu.common import Broadcast

from kvtwist.celery.subscriptions import _Seen
from tests.celery.case import SECONDS, CeleryCase


class BrokerCase(CeleryCase):
    def consume(self, queue, connection=None, **options):
        """Returns the list that gets the messages."""
        messages = []
        consumer = (connection or self.connection).Consumer(
            [queue],
            on_message=messages.append,
            accept=["json", "pickle", "text/plain", "application/data"],
            **options,
        )
        consumer.consume()
        return messages

    def publish(self, body, exchange="", key="celery", **options):
        with self.app.connection() as other:
            other.Producer().publish(body, exchange=exchange, routing_key=key, **options)


class QueueTests(BrokerCase):
    def test_bodies_arrive_unchanged(self):
        messages = self.consume(Queue("a {queue} %"))
        for body, options in (
            ({"é": "\U0001f600"}, {}),
            ({b"\xff": {1}}, {"serializer": "pickle"}),
            (["x" * 2_000_000], {"compression": "zlib"}),
            (b"\xff\x00", {}),
            ("", {"content_type": "text/plain"}),
        ):
            when = datetime.now(UTC)
            self.publish(body, key="a {queue} %", headers={"when": when}, **options)
            self.connection.drain_events(timeout=SECONDS)
            message = messages.pop()
            self.assertEqual((message.payload or "", message.headers["when"]), (body, when))

    def test_prefetch_and_each_answer(self):
        for number in range(5):
            self.publish(number)
        messages = self.consume(Queue("celery"), prefetch_count=3)
        self.drain(messages, 3)
        done, again, rejected = messages
        done.ack()
        again.requeue()
        rejected.reject()
        self.drain(messages, 6)
        later = {each.payload: each.delivery_info["redelivered"] for each in messages[3:]}
        self.assertEqual(later, {3: False, 4: False, again.payload: True})
        self.assertEqual([each.state for each in self.settled()], ["waiting"] * 3 + ["dead"])

    def test_a_cancelled_consumer_gives_back_what_it_has_not_seen(self):
        for number in range(3):
            self.publish(number)
        with self.connection.Consumer([Queue("celery")], callbacks=[lambda *_: None]):
            self.connection.drain_events(timeout=SECONDS)
        with self.app.connection() as other:
            messages = self.consume(Queue("celery"), other)
            self.drain(messages, 2, other)
            self.assertEqual([each.delivery_info["redelivered"] for each in messages], [False] * 2)

    def test_nothing_is_delivered_after_a_cancel_that_the_io_thread_has_yet_to_see(self):
        self.publish(1)
        messages, later = self.consume(Queue("celery")), []
        self.assertTrue(select([self.connection.transport.inbox.bell], [], [], SECONDS)[0])
        with mock.patch.object(self.channel._jobs, "_soon", later.append):
            self.channel.basic_cancel(*self.channel._cancels)
        self.drain(messages, 0)
        self.channel._jobs._soon(*later)
        self.assertEqual((messages, [each.attempts for each in self.settled()]), ([], [0]))

    def test_no_ack_multiple_and_recover(self):
        for number in range(4):
            self.publish(number)
        self.channel.basic_get("celery", no_ack=True)
        _, second, last = (self.channel.basic_get("celery") for _ in range(3))
        second.ack(multiple=True)
        self.channel.basic_recover(requeue=True)
        (job,) = self.settled()
        self.assertEqual((job.state, json.loads(job.value)["body"]), ("waiting", str(last.payload)))

    def test_a_message_may_return_any_number_of_times(self):
        self.publish(1)
        messages = self.consume(Queue("celery"))
        for _ in range(10):
            self.connection.drain_events(timeout=SECONDS)
            messages.pop().requeue()
        self.assertEqual([each.state for each in self.settled()], ["waiting"])

    def test_an_eta_waits_in_the_cluster(self):
        due = datetime.now(UTC) + timedelta(hours=1)
        for eta in (due, due.replace(tzinfo=None), due.astimezone().isoformat()):
            self.echo.apply_async(eta=eta)
        self.assertIsNone(self.request())
        for job in self.jobs.list():
            self.assertEqual(job.state, "delayed")
            self.assertApproximates(job.due_at, due.timestamp(), 1)

    def test_count_and_purge(self):
        for countdown in (0, 0, 0, 100):
            self.echo.apply_async(countdown=countdown)
        held = self.request()
        _, count, _ = self.channel.queue_declare("celery", passive=True)
        self.assertEqual((count, self.channel.client.llen("celery")), (2, 2))
        self.assertEqual(self.app.control.purge(), 3)
        held.acknowledge()
        self.assertEqual(self.settled(), [])

    def test_what_is_invalid_becomes_a_dead_letter(self):
        def handle(message):
            try:
                self.calls.append(message.headers["id"] and message.decode())
            except KeyError:
                raise
            except Exception:
                message.ack()  # as Celery does
            else:
                message.ack()

        self.publish("good", headers={"id": "1"}, serializer="json")
        good = json.loads(self.jobs.list()[0].value)
        properties = good["properties"]
        bad = [b"", b"\xff", b"[]", b"{}", b"[" * 100_000] + [
            json.dumps(good | change)
            for change in (
                {"properties": 1},
                {"headers": [1]},
                {"headers": {}},
                {"body": "{"},
                {"headers": {"id": "1", "compression": "application/x-gzip"}},
                {"properties": properties | {"body_encoding": "rot13"}},
            )
        ]
        for value in bad:
            self.jobs.put(value)
        self.connection.Consumer(
            [Queue("celery")], on_message=handle, on_decode_error=lambda m, _: m.ack()
        ).consume()
        self.drain(self.log.lines, len(bad))
        self.drain(self.calls, 1)
        self.assertEqual([each.state for each in self.settled()], ["dead"] * len(bad))
        self.assertEqual((self.calls, len(self.log.lines)), (["good"], len(bad)))


class RoutingTests(BrokerCase):
    partitions = 16

    def counts(self):
        return {
            each.name.removeprefix(b"celery:").decode(): each.waiting for each in self.kv.queues()
        }

    def test_each_type_of_exchange(self):
        for kind, keys, sent in (
            ("direct", ("a.b", "a.b", "a"), {"direct0": 1, "direct1": 1}),
            ("topic", ("a.*", "b.#", "#"), {"topic0": 1, "topic2": 1}),
            ("fanout", ("x", "y"), {"fanout0": 1, "fanout1": 1}),
        ):
            before = self.counts()
            for number, key in enumerate(keys):
                Queue(f"{kind}{number}", Exchange(kind, kind), key)(self.channel).declare()
            self.publish(1, kind, "a.b")  # by a connection that has declared nothing
            self.assertEqual(self.counts(), before | sent)

    def test_unbind_and_delete(self):
        exchange = Exchange("x")
        kept, unbound, deleted = (Queue(name, exchange, "k")(self.channel) for name in "abc")
        for each in (kept, unbound, deleted):
            each.declare()
        self.publish(1, "x", "k")
        unbound.unbind_from(exchange, "k")
        deleted.delete()
        kept.delete(if_empty=True)
        self.publish(2, "x", "k")
        self.assertEqual(self.counts(), {"a": 2, "b": 1, "c": 0})
        self.publish(3, "x", "other")
        self.assertIn("drops messages", self.log.lines[0])

    def test_a_task_for_an_exchange_without_queues_is_logged(self):
        self.app.control.revoke("id")  # that no worker listens is no fault
        self.echo.apply_async(exchange="x", routing_key="k")
        (line,) = self.log.lines
        self.assertIn("'x' drops messages", line)

    def test_a_producer_keeps_the_routes_that_it_has_declared(self):
        producer, queue = self.connection.Producer(), Queue("a", Exchange("x", "topic"), "#")
        for _ in range(2):
            producer.publish(1, exchange="x", routing_key="k", declare=[queue])
            self.kv.delete_prefix("celery:exchange:")
        self.assertEqual(self.counts(), {"a": 2})


class BroadcastTests(BrokerCase):
    def test_each_subscriber_gets_each_message_in_order(self):
        other = self.enterContext(self.app.connection())
        first, second = (self.consume(Broadcast("all"), each) for each in (self.connection, other))
        Queue("stored", Exchange("all", "fanout"))(self.channel).declare()
        self.kv.put("celery:exchange:{all}:junk", "[")
        for number in range(20):
            self.publish(number, "all")
        self.drain(first, 20)
        self.drain(second, 20, other)
        for messages in (first, second):
            self.assertEqual([each.payload for each in messages], [*range(20)])
        self.assertEqual(
            [(each.name, each.waiting) for each in self.kv.queues()], [(b"celery:stored", 20)]
        )

    def test_a_change_that_a_watch_repeats_is_no_new_message(self):
        changes, seen = ((1, b"a"), (1, b"b"), (1, b"a"), (2, b"c"), (1, b"b"), (2, b"c")), _Seen()
        new = [key for version, key in changes if seen.is_new(version, key)]
        self.assertEqual(new, [b"a", b"b", b"c"])

    def test_a_reply_before_its_consumer(self):
        mine = Queue(
            "mine", Exchange("reply", durable=False), "me", durable=False, auto_delete=True
        )
        mine(self.channel).declare()
        for key in ("other", "me"):
            self.publish(key, "reply", key)
        messages = self.consume(mine, no_ack=True)
        self.drain(messages, 1)
        self.assertEqual([each.payload for each in messages], ["me"])

    def test_events_leave_nothing_behind(self):
        receiver = self.app.events.Receiver(self.connection, routing_key="task.#")
        messages = self.consume(receiver.queue, no_ack=True)
        with self.app.events.default_dispatcher() as dispatcher:
            dispatcher.send("worker-heartbeat")
            dispatcher.send("task-started")
        self.drain(messages, 1)
        self.assertEqual([each.payload["type"] for each in messages], ["task-started"])
        lasting = [each.key for each in self.kv.scan() if each.ttl_seconds is None]
        self.assertEqual(lasting, [b"celery:exchange:{celeryev}"])

    def test_a_task_queue_that_would_copy_its_tasks_is_refused(self):
        queue = Queue("tasks", Exchange("tasks"), "tasks", durable=False, auto_delete=True)
        self.assertRaises(ImproperlyConfigured, self.consume, queue)
        self.assertRaises(ImproperlyConfigured, self.app.send_task, "echo", queue=queue)
