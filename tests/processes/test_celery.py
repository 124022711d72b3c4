"""Celery's features, with real prefork workers on a default node."""

import time
from collections import Counter
from signal import SIGTERM

from celery.exceptions import TaskRevokedError

from tests.processes.celery_site import SECONDS_MAX, CeleryCase


class WorkerTests(CeleryCase):
    def test_prefetch_is_one_limit_for_all_queues(self):
        self.found(worker_prefetch_multiplier=1)
        queues, options = "xyz", ("--queues=x,y,z", "--without-mingle")
        for queue in queues:
            for number in "12":
                self.late.apply_async([queue + number, "go"], queue=queue)

        def states():
            return sum((Counter(self.states(each)) for each in queues), Counter())

        self.worker("busy", *options)
        self.until_begun(2)
        self.worker("idle", *options, "--concurrency=3")
        self.until_begun(5)
        workers = Counter(each.worker for each in self.site.notes("began"))
        self.assertEqual(workers, {"busy": 2, "idle": 3})
        self.assertEqual(states(), {"running": 5, "waiting": 1})
        self.site.open("go")
        self.until(states, {})
        self.assertEqual([*self.site.labels("ended").values()], [1] * 6)

    def test_new_pool_children_leave_the_messages_of_their_parent_alone(self):
        self.found()
        worker = self.worker("a", "--max-tasks-per-child=1", "--without-mingle")
        held = self.late.delay("held", "go")
        chains = [(self.late.si(each) | self.add.s(10)).delay() for each in range(3)]
        self.assertEqual([*map(self.result, chains)], [10, 11, 12])
        self.until(self.states, {"running": 1})
        self.site.open("go")
        self.assertEqual(self.result(held), "held")
        self.until(self.states, {})
        pids = [each.pid for each in self.site.notes("began")]
        self.assertEqual((len(pids), len({*pids})), (4, 4))
        self.assertTrue(self.app.control.ping(timeout=SECONDS_MAX, limit=1))
        self.assert_quiet(worker)

    def test_purge_and_expires(self):
        self.found()
        self.early.delay("purged")
        self.early.apply_async(["purged"], countdown=3600)
        purge = self.site.celery("purge", "--force")
        self.assert_ends(purge)
        self.assertIn("Purged 2 messages", purge.output)
        expired = self.early.apply_async(["expired"], countdown=0.2, expires=0.1)
        fresh = self.early.apply_async(["fresh"], expires=3600)
        self.worker("a", "--without-mingle")
        self.assertRaises(TaskRevokedError, self.result, expired)
        self.assertEqual(self.result(fresh), "fresh")
        self.until(self.states, {})
        self.assertEqual(self.site.labels("began"), {"fresh": 1})

    def test_revoke_and_terminate(self):
        self.found()
        self.worker("first")
        running = self.late.delay("running", "never")
        self.until_begun(1)
        running.revoke(terminate=True)
        self.assertRaises(TaskRevokedError, self.result, running)
        self.until(self.states, {})

        waiting = self.early.apply_async(["revoked"], queue="other")
        self.app.control.revoke(waiting.id, reply=True, timeout=SECONDS_MAX, limit=1)
        later = self.worker("later", "--queues=other")
        later.wait_for(rf"Discarding revoked task: early\[{waiting.id}")
        self.until(lambda: self.states("other"), {})
        self.assertEqual(self.site.labels("began"), {"running": 1})
        self.assertEqual(self.site.labels("ended"), {})

    def test_events_reach_a_receiver(self):
        self.found(task_send_sent_event=True)
        events, end = [], time.monotonic() + SECONDS_MAX

        def until_event(kind):
            while kind not in [each["type"] for each in events]:
                self.assertLess(time.monotonic(), end, events)
                connection.drain_events(timeout=SECONDS_MAX)

        connection = self.enterContext(self.app.connection())
        receiver = self.app.events.Receiver(connection, handlers={"*": events.append})
        with receiver.Consumer() as (connection, *_):
            worker = self.worker("a", "--task-events", "--without-mingle")
            result = self.add.delay(1, 2)
            until_event("task-succeeded")
            until_event("worker-heartbeat")
            worker.signal(SIGTERM)
            until_event("worker-offline")
        kinds = [each["type"] for each in events if each.get("uuid") == result.id]
        self.assertCountEqual(
            kinds, ["task-sent", "task-received", "task-started", "task-succeeded"]
        )
        self.assertEqual(events[0]["type"], "worker-online")
        self.assert_ends(worker)
        self.assertEqual([each.name for each in self.site.kv.queues()], [b"celery:celery"])

    def test_beat_alone_and_embedded(self):
        def every(label):
            return {"beat_schedule": {label: {"task": "early", "schedule": 0.3, "args": [label]}}}

        self.found()
        beat = self.site.celery("beat", "--schedule=alone", **every("alone"))
        worker = self.worker("a", "--beat", "--schedule=embedded", **every("embedded"))
        self.until(lambda: self.site.labels("ended") >= Counter(alone=3, embedded=3))
        for each in (beat, worker):
            each.signal(SIGTERM)
            self.assert_ends(each)
            self.assert_quiet(each)

    def test_topic_exchange_and_broadcast(self):
        self.found(is_routed=True)
        self.ready(
            self.site.start("a", "--queues=sport,everyone", "--without-mingle"),
            self.site.start("b", "--queues=urgent,everyone", "--without-mingle"),
        )
        for key in ("weather.dull", "sport.ski.jump", "weather.urgent", "sport.urgent"):
            self.early.apply_async([key], exchange="news", routing_key=key)
        self.early.apply_async(["all"], queue="everyone")
        expected = {
            "a": ["all", "sport.ski.jump", "sport.urgent"],
            "b": ["all", "sport.urgent", "weather.urgent"],
        }
        self.until(
            lambda: {
                name: sorted(e.label for e in self.site.notes("ended") if e.worker == name)
                for name in expected
            },
            expected,
        )
        self.assertEqual([self.states(each) for each in ("sport", "urgent", "celery")], [{}] * 3)

    def test_invalid_messages_become_dead_letters(self):
        self.found()
        values = b"\xff", "no JSON", "[]", "{}", '{"properties": {"delivery_info": {}}}'
        for value in values:
            self.jobs.put(value)
        task, plain = {"task": "add", "id": "1"}, "application/json"
        messages = (
            ("{", plain, task),
            (b"\xff", plain, task),
            ("3", plain, task),
            (b"refused", "application/x-python-serialize", task),
            ("{", plain, {}),
            ("{}", plain, {}),
            ("[[1, 2], {}, {}]", plain, {"task": "add"}),
            ("[[1, 2], {}, {}]", plain, task | {"task": "unknown"}),
            ("[[1, 2], {}, {}]", plain, task | {"eta": "soon"}),
            ("[[1, 2], {}, {}]", plain, task | {"compression": "application/x-gzip"}),
        )
        with self.app.producer_or_acquire() as producer:
            for body, kind, headers in messages:
                options = {"content_type": kind, "content_encoding": "utf-8", "headers": headers}
                producer.publish(body, routing_key="celery", **options)
        worker = self.worker("a", "--without-mingle")
        dead = len(values) + len(messages)
        self.until(self.states, {"dead": dead})
        self.assertEqual(self.result(self.add.delay(1, 2)), 3)
        self.assertEqual(worker.output.count("becomes a dead letter"), dead)
        self.assertNotIn("Connection to broker lost", worker.output)
        worker.signal(SIGTERM)
        self.assert_ends(worker)


class SettingsTests(CeleryCase):
    def test_a_bad_result_backend_stops_the_worker_before_its_first_task(self):
        self.found()
        self.site.app.send_task("any")
        for query in ("peer=:1", "peers=:1&cert=missing.pem"):
            worker = self.site.start("w", "--pool=solo", result_backend=f"kvtwist://?{query}")
            self.assert_ends(worker, 1)
            self.assertIn("result_backend: ", worker.output)
            self.assertNotIn("Traceback", worker.output)
        self.assertEqual(self.site.queue().stats().waiting, 1)
