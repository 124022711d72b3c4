"""A few cells of the matrix. ``make campaign`` runs all, with new seeds."""

from contextlib import redirect_stderr
from io import StringIO

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.testing.connections import SimulatedTransport
from tests.simulation.sick import matrix
from tests.simulation.sick.cell import Cell, Plan, Result
from tests.simulation.sick.checks import failed_checks


class CellTests(SynchronousTestCase):
    def passed(self, row, groups="one", seconds=0.0, severity=0.8):
        """Return the result of a cell whose checks hold."""
        plan = Plan(row, "leader", groups, 0, seconds, severity)
        result = Cell(plan).run()
        self.assertEqual(failed_checks(plan, result), [], result)
        return result

    def texts(self, *arguments, **options):
        return [text for _, _, text in self.passed(*arguments, **options).statuses]

    def test_reads_that_hang(self):
        self.passed("hung-reads", seconds=6)

    def test_a_starved_node_that_has_stepped_down_blocks_no_election(self):
        """One follower misses the new term, and keeps getting that node's late node heartbeats."""
        moves = Cell(Plan("cpu-limit", "leader", "each", 50, 9.0, 0.88)).run().moves
        self.assertEqual([max(each) < 7 for each in moves.values()], [True] * 3, moves)

    def test_an_overloaded_core_goes_on_serving_a_few_clients(self):
        """Their time slices let in less than the budget, so the backlog forms in the run queue."""
        for seed in (771610873, 771610876):
            plan = Plan("overloaded-slower-core", "leader", "one", seed, 0.0, 0.9)
            self.assertEqual(failed_checks(plan, Cell(plan).run()), [], seed)

    def test_a_narrow_link(self):
        self.assertNotIn("--advertise", self.texts("narrow-link", seconds=16, severity=0.6)[-1])

    def test_a_narrow_link_that_only_the_other_leaders_fill(self):
        """The sick node's own pings are fast, but its followers' answers wait behind entries."""
        row, severity = "narrow-link-large-values", 0.4229566381778995
        result = Cell(Plan(row, "leader", "each", 927497587, 25.0, severity)).run()
        self.assertEqual([each for each in result.failures if each > 15], [])
        self.assertEqual(result.lost_locks, [])
        self.assertIn(f"{result.sick} carries only", result.statuses[-1][2])

    def test_a_link_that_is_narrow_only_inbound_stays_slow_while_it_is_full(self):
        """Probes measure the other direction, in which all links are equal, and none is fast."""

        def rate(sender):
            return sender.host.network.slow_hosts.get(sender.other.host.ip, 2_000_000)

        self.patch(SimulatedTransport, "_rate", rate)
        result = Cell(Plan("narrow-link-large-values", "leader", "each", 927497587, 25, 0.7)).run()
        self.assertIn(f"{result.sick} has a slow link", result.statuses[-1][2])

    def test_a_long_delay(self):
        self.passed("long-delay", "each", seconds=16)

    def test_a_short_delay_that_makes_each_answer_slower_than_a_first_attempt(self):
        result = Cell(Plan("short-delay", "leader", "one", 269482383, 45.0, 0.89)).run()
        self.assertEqual(result.failures, [])

    def test_a_lossy_link_gets_no_leadership_back(self):
        result = self.passed("lossy-link", "each")
        self.assertEqual({len(each) for each in result.moves.values()}, {1})

    def test_a_replay_beside_a_slow_sync(self):
        self.assertNotIn("hangs", str(self.texts("replay-beside-slow-sync")))

    def test_a_replay_that_wins_an_election(self):
        self.passed("replay-wins-election")

    def test_a_restart_during_a_replay(self):
        self.passed("restart-during-replay")

    def test_a_node_that_leads_one_group_while_it_replays_others(self):
        plan = Plan("restart-during-replay", "leader", "each", 222878344, 0.0, 0.9)
        result = Cell(plan).run()
        first_move = min(min(each) for each in result.moves.values())
        self.assertIn(
            "is replaying", next(text for at, _, text in result.statuses if at > first_move)
        )
        self.assertEqual(result.failures, [])

    def test_a_wrong_mtu_promises_no_election(self):
        for text in self.texts("wrong-mtu", seconds=6):
            self.assertIn("MTU", text)
            self.assertNotRegex(text, "no leader|--replace")

    def test_equal_links_in_bursts(self):
        result = self.passed("equal-links-in-bursts", seconds=150, severity=0.5)
        self.assertEqual([len(each) for each in result.moves.values()], [2])


class CheckTests(SynchronousTestCase):
    def failed(self, row, place="leader", **changes):
        statuses = [(9.0, "warn", "node-1 does not answer")]
        result = Result("node-1", 1.0, 100, [], [], {}, statuses)
        return failed_checks(Plan(row, place), result._replace(**changes))

    def test_one_sick_node(self):
        self.assertEqual(self.failed("dead", failures=[4.9]), [])
        self.assertEqual(self.failed("dead", failures=[5.0]), ["calls succeed"])
        self.assertEqual(self.failed("dead", lost_locks=[1.0]), ["locks are kept"])
        self.assertEqual(self.failed("dead", sick="node-2"), ["status names the cause"])

    def test_a_bad_link_gets_longer(self):
        self.assertEqual(self.failed("short-delay", failures=[9.9], lost_locks=[9.9]), [])
        self.assertEqual(len(self.failed("short-delay", failures=[10], lost_locks=[10])), 2)

    def test_a_sickness_without_a_cure(self):
        for place, allowed in (("leader", [6] * 85), ("follower", [6] * 5)):
            self.assertEqual(self.failed("wrong-mtu", place, failures=[4.9, *allowed]), [])
            self.assertEqual(len(self.failed("wrong-mtu", place, failures=[5, *allowed])), 1)

    def test_no_sick_node(self):
        self.assertEqual(self.failed("none", moves={1: [3]}), ["leaders stay"])
        self.assertEqual(self.failed("equal-links", moves={1: [3, 20]}), [])
        self.assertEqual(
            self.failed("equal-links", moves={1: [3, 20, 900]}), ["leaders settle soon"]
        )
        self.assertIn("leaders stay", self.failed("equal-links", moves={1: [3] * 5}))
        for row, seconds in (("none", 1), ("equal-links", 30)):
            statuses = [(seconds, "warn", "node-1 has a slow link")]
            self.assertEqual(self.failed(row, statuses=statuses), ["nobody is blamed"])

    def points(self, row, text):
        failed = self.failed(row, statuses=[(1.0, "warn", text)])
        return "status points at no healthy node" in failed

    def test_status_points_only_at_the_sick_node(self):
        for text in (
            "check --advertise of NODE, and any firewall in front of it",
            "check the routes and the outgoing firewall rules of NODE",
            "NODE has no contact with node-3 and node-4",
            "NODE has a broken link to another replica",
            "NODE does not answer its leader | leaders prefer node:node-3",
            "some replicas on NODE may be out of date.",
            "NODE answers, but stores no new entries (a disk hangs)",
            "NODE gets no leaderships, because it falls silent again and again: it restarts",
            "pings to NODE take 0.7 s",
        ):
            sick, other = text.replace("NODE", "node-1"), text.replace("NODE", "node-2")
            for row, expected in (
                ("lossy-link", (False, True)),
                ("none", (True, True)),
                ("followers-pause-in-turn", (True, False)),
            ):
                self.assertEqual((self.points(row, sick), self.points(row, other)), expected, text)
        self.assertTrue(self.points("lossy-link", "node-2 has a slow link"))

    def test_status_may_name_a_link(self):
        for text in (
            "node-1 cannot reach node-2 at 10.0.0.2:8001: check the link between node-1 and node-2",
            "node-2 has no contact with node-1: check the network between them",
            "node-2 has a broken link to node-1",
            "node-2 does not answer its leader node-1",
            "some replicas on node-2 may be out of date, because node-1 does not hear them",
            "node-2 gets no leaderships, because it falls silent again and again, as node-1 sees",
            "node-1's pings to node-2 take 0.7 s",
        ):
            self.assertFalse(self.points("lossy-link", text) or self.points("none", text), text)

    def test_bad_arguments(self):
        for argument in ("sneezes", "dead/boss", "--severity=2", "--seconds=-1", "--jobs=0"):
            with redirect_stderr(StringIO()):
                self.assertEqual(self.assertRaises(SystemExit, matrix.main, [argument]).code, 2)
