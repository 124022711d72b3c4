"""``kvcli queue schedules`` and ``unschedule``."""

from kvtwist.cli.queues.metrics import Exporter
from tests.cli.queues.case import QueueCommandCase
from tests.web.metrics import read_metrics


class ScheduleTests(QueueCommandCase):
    def setUp(self):
        super().setUp()
        repeating = self.client.with_prefix("app:").queue("q").repeat("a\x1bb", 1)
        self.cluster.run(2)
        repeating.cancel()

    def test_list(self):
        (found,) = self.objects("schedules")
        self.assertEqual(found.pop("next_at") - found.pop("fired_at"), 1)
        self.assertEqual((found.pop("skipped"), found.pop("skipped_at")), (0, None))
        self.assertEqual(
            found, {"queue": "app:q", "prefix": "app:", "name": "a\x1bb", "schedule": "every 1 s"}
        )
        self.assertRegex(self.kvcli("schedules")[1], r"app:q +a\\x1bb +1970\S+ +1970\S+ +every 1 s")

    def test_skipped_times(self):
        self.assertNotIn("SKIPPED", self.kvcli("schedules")[1])
        repeating = self.jobs.repeat("slow", 1, overlap=False)
        self.cluster.run(4.5)  # midway between two times
        repeating.cancel()
        (found,) = self.objects("schedules", "q")
        self.assertEqual((found["skipped"], found["skipped_at"] - found["fired_at"]), (3, 3))
        self.assertRegex(self.kvcli("schedules", "q")[1], r"LAST SKIPPED\n.*every 1 s +3  1970")
        values = read_metrics(self.result(Exporter(self.client, None, b"").scrape()).body)
        name = 'kvtwist_queue_schedule_skipped_%s{queue="q",prefix="",schedule="slow"}'
        self.assertEqual(values[name % "total"], 3)
        self.assertEqual(values[name % "timestamp_seconds"], found["skipped_at"])

    def test_remove(self):
        codes = [self.kvcli("unschedule", "app:q", name)[0] for name in ("", "a\x1bb", "a\x1bb")]
        self.assertEqual((codes, self.objects("schedules")), ([2, 0, 1], []))
        self.assertGreater(self.objects("list")[0]["waiting"], 0)
