"""Clusters in which some or all disks are slow."""

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.controller.slow_disks import DiskJudge, commit_sync_ms
from kvtwist.core.status.status import status_object
from kvtwist.testing.disk import DiskQuality
from kvtwist.wire.survey import Survey
from tests.durable import DurableCase
from tests.inside import partitions_of


class JudgeTests(SynchronousTestCase):
    def setUp(self):
        self.judge, self.now = DiskJudge(), 0.0

    def seconds_until_change(self, sync_ms, others_ms=(0, 0)):
        was_slow, began = self.judge.is_slow, self.now
        while self.now - began < 1000:
            self.judge.measured(self.now, sync_ms, others_ms)
            if self.judge.is_slow != was_slow:
                return self.now - began
            self.now += 0.5
        return None

    def test_only_the_outlier(self):
        for sync_ms, others_ms in ((99, (0, 0)), (400, (300, 500)), (400, ())):
            self.assertIsNone(self.seconds_until_change(sync_ms, others_ms))
        self.assertEqual(self.seconds_until_change(400, (0, 400)), 1.5)

    def test_a_busy_reactor_is_no_slow_disk(self):
        for at in range(20):
            self.judge.measured(at / 2, 300 if at < 10 else 900, (0, 0), lag_ms=100)
            self.assertEqual(self.judge.is_slow, at >= 13)

    def test_short_stalls(self):
        for at in range(100):
            self.judge.measured(at / 2, 2 if at % 4 == 0 else 900, (0, 0))
            self.assertFalse(self.judge.is_slow)

    def test_no_flapping(self):
        """A disk near the limit stays slow, and each relapse doubles the wait."""
        waits = []
        for _ in range(8):
            self.seconds_until_change(400)
            self.assertIsNone(self.seconds_until_change(70))
            waits.append(self.seconds_until_change(2))
        self.assertEqual(waits, [10, 20, 40, 80, 160, 320, 600, 600])
        self.assertIsNone(self.seconds_until_change(2))
        self.seconds_until_change(400)
        self.assertEqual(self.seconds_until_change(2), 10)

    def test_outliers_do_not_keep_it_slow(self):
        self.seconds_until_change(400)
        for at in range(24):
            self.judge.measured(self.now + at / 2, 90 if at % 4 == 3 else 2, (0, 0))
        self.assertFalse(self.judge.is_slow)

    def test_what_a_commit_waits_for(self):
        """Only the members of the group count. "e" is dead."""
        alive_ms = {"a": 400, "b": 0, "c": 0, "d": 300}
        wanted = {"abc": 0, "abe": 400, "bce": 0, "abd": 300, "abcde": 300, "a": 400, "aef": 0}
        self.assertEqual({each: commit_sync_ms(each, alive_ms) for each in wanted}, wanted)


class LeadershipCase(DurableCase):
    size = 3

    def setUp(self):
        super().setUp()
        self.cluster.run(3.0)
        self.put("key", "")

    def slow_down(self, seconds, *numbers):
        for number in numbers:
            self.cluster.disks[number].quality = DiskQuality(sync_seconds=seconds)

    def write(self, seconds, rate=32):
        """Returns the errors."""
        errors = []
        for at in range(seconds * rate):
            self.client.put(f"key-{at}", "").addErrback(lambda each: errors.append(each.value))
            self.cluster.run(1 / rate)
        self.cluster.run(5.0)
        return errors

    def leads(self):
        return {
            n: partitions_of(each)._host.node_status().leads
            for n, each in self.cluster.nodes.items()
        }

    def status(self):
        survey = Survey(self.client.ask)
        self.result(Deferred.fromCoroutine(survey.ask_everything(self.cluster.addresses)))
        return status_object(survey)


class ClusterTests(LeadershipCase):
    def test_a_preferred_member_with_a_slow_disk(self):
        self.cluster.run(2.0)
        self.result(self.client.change_map("set", "leaders", "node:node-2"))
        self.cluster.run(4.0)
        self.assertGreaterEqual(self.leads()[2], self.partitions)
        self.slow_down(0.4, 2)
        self.assertEqual((self.write(8), self.leads()[2]), ([], 0))

    def test_one_slow_disk(self):
        before = self.leads()
        slow = max(before, key=before.get)
        self.slow_down(0.4, slow)
        self.assertEqual(self.write(8), [])
        self.assertEqual(self.leads()[slow], 0)
        status = self.status()
        self.assertIn(f"node-{slow} has a slow disk", status["summary"]["text"])
        self.assertIn("lack of CPU", str(status["summary"]))
        self.assertIn(f"the syncs of node-{slow} take", "".join(status["notes"]))
        self.slow_down(0.002, slow)
        self.cluster.run(8.0)
        self.assertEqual(self.leads()[slow], 0)
        self.cluster.run(8.0)  # no write tells it that the disk is fast
        self.assertEqual(self.leads(), before)
        self.assertEqual(self.status()["summary"]["level"], "good")

    def test_a_disk_that_hangs(self):
        self.cluster.disks[1].stalled_until = 1e9
        self.assertEqual(self.write(4, rate=8), [])
        self.assertIn("the syncs of node-1 take", "".join(self.status()["notes"]))

    def test_all_disks_are_slow(self):
        before = self.leads()
        self.slow_down(0.4, 1, 2, 3)
        self.assertEqual(self.write(10), [])
        self.assertEqual(self.leads(), before)

    def test_an_election_on_slow_disks(self):
        self.slow_down(1.0, 1, 2, 3)
        self.write(4, rate=2)
        self.cluster.crash(1)
        self.cluster.run(8.0)
        self.assertEqual(sum(self.leads().values()), self.partitions)
        self.restart(1)
        self.assertEqual(self.write(6, rate=1), [])
        self.assertEqual(self.leads()[1], 0)


class SharedClusterTests(ClusterTests):
    groups = "one"
