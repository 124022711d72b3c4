"""``kvcli queue schedules`` and ``unschedule``."""

from tests.cli.queues.case import QueueCommandCase


class ScheduleTests(QueueCommandCase):
    def setUp(self):
        super().setUp()
        repeating = self.client.with_prefix("app:").queue("q").repeat("a\x1bb", 1)
        self.cluster.run(2)
        repeating.cancel()

    def test_list(self):
        (found,) = self.objects("schedules")
        self.assertEqual(found.pop("next_at") - found.pop("fired_at"), 1)
        self.assertEqual(
            found, {"queue": "app:q", "prefix": "app:", "name": "a\x1bb", "schedule": "every 1 s"}
        )
        self.assertRegex(self.kvcli("schedules")[1], r"app:q +a\\x1bb +1970\S+ +1970\S+ +every 1 s")

    def test_remove(self):
        codes = [self.kvcli("unschedule", "app:q", name)[0] for name in ("", "a\x1bb", "a\x1bb")]
        self.assertEqual((codes, self.objects("schedules")), ([2, 0, 1], []))
        self.assertGreater(self.objects("list")[0]["waiting"], 0)
