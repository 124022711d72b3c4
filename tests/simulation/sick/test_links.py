"""The cells in which the link judge must return a leadership, or must leave it alone."""

from itertools import pairwise

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.node.replication.leadership.link_speeds import LinkSpeeds
from tests.simulation.sick.cell import Cell, Plan
from tests.simulation.sick.checks import failed_checks


class CellTests(SynchronousTestCase):
    def passed(self, row, seconds=0.0, severity=0.0, seed=0):
        plan = Plan(row, "leader", "one", seed, seconds, severity)
        result = Cell(plan).run()
        self.assertEqual(failed_checks(plan, result), [], result)
        return result

    def test_a_link_that_was_crowded_once_leads_again_and_probes_rarely(self):
        def probe(speeds, link):
            if speeds.is_slow:
                times.append(speeds._seconds())
            return real(speeds, link)

        times, real = [], LinkSpeeds._probe
        self.patch(LinkSpeeds, "_probe", probe)
        (moves,) = self.passed("crowded-once", seconds=360).moves.values()
        self.assertTrue(300 < moves[1] < 360, moves)
        self.assertLess(len(times), 12)
        self.assertApproximates([b - a for a, b in pairwise(times)][-1], 60, 3)

    def test_reads_are_load(self):
        self.passed("crowded-beside-readers", seconds=360)

    def test_a_marked_link_hides_no_hung_reads(self):
        self.passed("hung-reads-beside-a-slow-link", seconds=6)

    def test_followers_that_take_turns_move_no_leader(self):
        for row in ("followers-pause-in-turn", "followers-are-cut-off-in-turn"):
            self.passed(row, seconds=15, severity=1.0)

    def test_silences_count_against_a_lossy_leader(self):
        self.passed("lossy-link", seconds=13, severity=0.87, seed=1)
