"""Status and the metrics show wall clocks that differ."""

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli.cluster.survey import survey_of
from kvtwist.core.address import Address
from kvtwist.core.status.clocks import skews
from kvtwist.core.status.status import status_object
from kvtwist.service import parts
from kvtwist.wire.commands import ReadClock
from tests.client.recipes.case import start
from tests.cluster import ip_of
from tests.durable import DurableCase
from tests.web.metrics import read_metrics
from tests.web.test_node import HTTP_PORT, get


class SkewTests(SynchronousTestCase):
    def test_slow_and_missing_answers_are_no_skew(self):
        self.assertEqual(skews({"a": 0, "b": 5, "c": 9}, {"a": 20, "b": 9, "c": 14}), [])
        self.assertEqual(skews({"a": 0, "b": 50}, {}), [])


class ClusterTests(DurableCase):
    size = 3

    def status(self):
        survey = survey_of(self.client)
        self.result(start(survey.ask_everything(self.cluster.addresses)))
        found = status_object(survey)
        return found["summary"]["level"], "\n".join(n for n in found["notes"] if "clock" in n)

    def test_status(self):
        for seconds, level, note in (
            (86_400, "warn", r"\Athe clock of node-2 is 24 h ahead of that of node-[13]: .*\Z"),
            (-3, "warn", r"\Athe clock of node-2 is 3 s behind .*\Z"),
            (0.5, "good", r"\A\Z"),
        ):
            self.cluster.wall_errors[2] = seconds
            seen_level, notes = self.status()
            self.assertEqual(seen_level, level)
            self.assertRegex(notes, note)

    def test_a_node_that_does_not_tell_its_time(self):
        real = parts._responders

        def without(*args):
            return {c: r for c, r in real(*args).items() if c is not ReadClock}

        self.patch(parts, "_responders", without)
        self.cluster.crash(3)
        self.restart(3)
        self.cluster.wall_errors[2] = 60
        self.assertIn("node-2 is 60 s ahead of that of node-1", self.status()[1])

    def test_metric(self):
        self.cluster.crash(1)
        self.cluster.start_node(1, http=Address(ip_of(1), HTTP_PORT))
        self.cluster.wall_errors[1] = 1_800_000_000.5
        values = read_metrics(get(self.cluster, 1, "/metrics")[1])
        seconds = values["kvtwist_clock_timestamp_seconds"] - self.cluster.network.clock.now
        self.assertApproximates(seconds, 1_800_000_000.5, 0.1)
