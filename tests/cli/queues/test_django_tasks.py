"""``kvcli queue`` with the jobs and ids of Django's tasks."""

import json
from urllib.parse import quote

from kvtwist.cli.show import Printer
from tests.cli.queues.case import QueueCommandCase

NAME = "wagtail.search.tasks.insert_or_update_object_task"


def task(name=NAME, args=(7,), **kwargs):
    fields = {"task": name, "args": args, "kwargs": kwargs, "enqueued_at": 1.0, "run_after": None}
    return json.dumps(fields, separators=(",", ":"))


class TaskTests(QueueCommandCase):
    def test_the_id_that_django_logs(self):
        for own in ("default", "a:b", "é" * 40):
            name, logged = f"django:{own}", f"{quote(own, safe='')}:nightly:7"
            self.jobs = self.client.queue(name, attempts_max=1)
            self.dead_letter("nightly:7", task())
            self.assertEqual(self.objects("show", name, logged)[0]["id"], "nightly:7")
            self.assertTrue(self.objects("retry", name, logged)[0]["retried"])
            self.assertTrue(self.objects("cancel", name, logged)[0]["cancelled"])
            self.assertEqual(self.result(self.jobs.list()), [])
        code, _, err = self.kvcli("show", name, logged)
        self.assertEqual(code, 2)
        self.assertIn("ID is no task of this queue", err)

    def test_no_other_job_is_taken_for_it(self):
        for job_id, value in (("q:1", "exact"), ("1", task()), ("2", "no task")):
            self.result(self.jobs.put(value, id=job_id))
        for job_id, code in (("q:1", 0), ("other:1", 1), (":1", 1), ("q:", 1), ("q:2", 1)):
            self.assertEqual(self.kvcli("cancel", "q", job_id)[0], code)
        self.assertEqual([each.id for each in self.result(self.jobs.list())], ["1", "2"])

    def test_a_task_that_is_done(self):
        self.result(self.jobs.put(task(), id="1"))
        self.result(self.result(self.jobs.take().take()).done(result=task()))
        self.assertIn("it is done, and its result is stored", self.kvcli("show", "q", "q:1")[2])

    def test_only_a_terminal_gets_the_name(self):
        others = '{"task":1}', '{"task":' + "[" * 5000, task("\x1b[2J\ud800", ["\x1b" * 99])
        for value in (task(to="é"), *others):
            self.result(self.jobs.put(value))
        self.assertIn(task()[:37] + "...", self.kvcli("show", "q")[1])
        self.patch(Printer, "columns_max", 300)
        _, first, second, _, hostile = self.kvcli("show", "q")[1].splitlines()
        self.assertIn(f'{NAME}(7, to="é")', first)
        self.assertIn(others[0], second)
        self.assertTrue(hostile.isprintable())
        self.assertEqual(self.objects("show", "q")[0]["value"], task(to="é"))

    def test_a_task_of_celery(self):
        self.patch(Printer, "columns_max", 300)
        for args, kwargs, shown in (
            ("((1, 2),)", "{}", "((1, 2))"),
            ("[7]", "{'to': 'é'}", "(7, {'to': 'é'})"),
            ("<hidden>", "{}", "(<hidden>)"),
        ):
            headers = {"task": NAME, "argsrepr": args, "kwargsrepr": kwargs}
            self.result(self.jobs.put(json.dumps({"task": NAME, "headers": headers})))
            self.assertIn(NAME + shown, self.kvcli("show", "q")[1])

    def test_the_id_that_celery_logs(self):
        name = "shop:celery:mail"
        jobs = self.client.with_prefix("shop:celery:").queue("mail")
        values = (json.dumps({"task": NAME, "headers": {"id": each}}) for each in ("a-1", "a-2"))
        first, second = (self.result(jobs.put(each, delay_seconds=60)) for each in values)
        self.assertEqual(self.objects("show", name, "a-1")[0]["id"], first)
        self.assertEqual([self.kvcli("cancel", name, "a-1")[0] for _ in range(2)], [0, 1])
        self.assertEqual([each.id for each in self.result(jobs.list())], [second])

    def test_a_task_of_celery_that_is_stored_twice(self):
        jobs = self.client.with_prefix("celery:").queue("mail")
        for id in ("a-1", "a-2", "a-1"):
            self.result(jobs.put(json.dumps({"task": NAME, "headers": {"id": id}})))
        self.assertEqual(self.kvcli("cancel", "celery:mail", "a-1")[0], 0)
        left = [json.loads(each.value)["headers"]["id"] for each in self.result(jobs.list())]
        self.assertEqual(left, ["a-2"])

    def test_an_id_of_celery_that_looks_like_one_of_django(self):
        jobs = self.client.with_prefix("celery:").queue("mail")
        self.result(jobs.put(json.dumps({"task": NAME, "headers": {"id": "mail:42"}})))
        self.assertEqual(self.kvcli("cancel", "celery:mail", "mail:42")[0], 0)
        self.assertEqual(self.result(jobs.list()), [])
