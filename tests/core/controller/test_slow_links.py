"""When a leader gives up leadership because of its link."""

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.controller.slow_links import (
    FAST_BYTES_PER_SECOND,
    LinkJudge,
    LinkReport,
    LinkSample,
)

FAST, NARROW = FAST_BYTES_PER_SECOND, 50_000
CONGESTED = LinkSample(round_trip_ms=900, commit_ms=900, committed_bytes=10_000)
OK = LinkReport()


def probed(bytes_per_second):
    return [LinkReport(bytes_per_second=bytes_per_second)] * 2


def loaded(*loads):
    return [LinkReport(bytes_per_second=FAST, load_bytes_per_second=each) for each in loads]


class LinkJudgeTests(SynchronousTestCase):
    def setUp(self):
        self.judge, self.now = LinkJudge(), 0.0
        self.state_after(1, LinkSample())

    def state_after(self, seconds, own, others=(OK, OK)):
        for _ in range(round(2 * seconds)):
            self.now += 0.5
            self.judge.measured(self.now, own, others)
        return self.judge.report.state

    def begin_trial(self):
        self.assertEqual(self.state_after(1.5, CONGESTED), "congested")
        self.assertEqual(self.state_after(0.5, CONGESTED), "trial")

    def test_what_begins_no_trial(self):
        cases = {
            "distance": (LinkSample(499, 499), [OK, OK]),
            "nothing waits": (LinkSample(round_trip_ms=900), [OK, OK]),
            "a busy reactor": (CONGESTED._replace(lag_ms=101), [OK, OK]),
            "a link that carries much": (CONGESTED._replace(committed_bytes=FAST // 4), [OK, OK]),
            "all are far apart": (CONGESTED, [LinkReport(round_trip_ms=226)] * 2),
            "another is congested": (CONGESTED, [OK, LinkReport("congested")]),
            "another has handed over": (CONGESTED, [OK, LinkReport("slow")]),
            "the links were equal": (CONGESTED, [OK, LinkReport("equal")]),
            "no reports": (CONGESTED, []),
        }
        for case, (own, others) in cases.items():
            self.setUp()
            self.assertIn(self.state_after(60, own, others), ("ok", "congested"), case)

    def test_one_long_pause_is_no_congestion(self):
        self.now += 30
        self.assertEqual(self.state_after(0.5, CONGESTED), "ok")

    def test_good_moments_do_not_hide_it(self):
        for _ in range(4):
            self.state_after(0.5, LinkSample())
            state = self.state_after(1, CONGESTED)
        self.assertEqual(state, "trial")

    def test_it_is_blamed_only_when_all_have_probed(self):
        self.begin_trial()
        own = LinkSample(bytes_per_second=NARROW)
        self.assertEqual(self.state_after(60, own, [OK, *probed(FAST)[:1]]), "trial")
        self.assertEqual(self.state_after(3600, own, probed(FAST)), "slow")

    def test_it_gets_a_chance_after_five_quiet_minutes_and_the_next_after_an_hour(self):
        own, quiet = LinkSample(bytes_per_second=NARROW), loaded(NARROW // 2, 1)
        for seconds in (300, 3600, 3600):
            self.begin_trial()
            self.assertEqual(self.state_after(seconds - 1, own, quiet), "slow")
            self.assertEqual(self.state_after(1, own, quiet), "ok")

    def test_a_repair_needs_no_hour_and_is_a_new_beginning(self):
        own, quiet = LinkSample(bytes_per_second=NARROW), loaded(1, 1)
        for seconds, sample in ((300, own), (21, LinkSample(bytes_per_second=FAST)), (300, own)):
            self.begin_trial()
            self.assertEqual(self.state_after(seconds, sample, quiet), "ok")

    def test_a_moment_of_load_begins_the_quiet_again(self):
        own, quiet = LinkSample(bytes_per_second=NARROW), loaded(1, 1)
        self.begin_trial()
        self.state_after(200, own, quiet)
        self.state_after(0.5, own, loaded(1, NARROW // 2 + 1))
        self.assertEqual(self.state_after(299, own, quiet), "slow")
        self.assertEqual(self.state_after(1, own, quiet), "ok")

    def test_what_is_never_quiet(self):
        cases = {
            "a member has not reported its load": (LinkSample(0, 0, 0, 0, NARROW), loaded(1, 0)),
            "a long round trip": (LinkSample(500, 0, 0, 0, NARROW), loaded(1, 1)),
            "many have some load": (LinkSample(0, 0, 0, 0, NARROW), loaded(*[NARROW // 2] * 3)),
            "no probe has ended": (LinkSample(), loaded(1, 1)),
            "no other member is alive": (LinkSample(0, 0, 0, 0, NARROW), []),
        }
        for case, (own, others) in cases.items():
            self.setUp()
            self.begin_trial()
            self.assertIn(self.state_after(700, own, others), ("trial", "slow"), case)

    def test_a_long_round_trip_is_slow_at_any_rate(self):
        self.begin_trial()
        own = LinkSample(round_trip_ms=600, bytes_per_second=FAST)
        self.assertEqual(self.state_after(60, own, probed(NARROW)), "slow")

    def test_it_leads_again_later_after_each_relapse(self):
        repaired = LinkSample(round_trip_ms=499, bytes_per_second=FAST)
        for seconds in (10, 20, 40):
            self.begin_trial()
            self.assertEqual(self.state_after(seconds, repaired, probed(FAST)), "trial")
            self.assertEqual(self.state_after(0.5, repaired, probed(FAST)), "ok")

    def test_no_second_trial_for_an_hour_if_the_others_do_no_better(self):
        for others in (probed(2 * NARROW - 1), [OK, LinkReport("congested")]):
            self.setUp()
            self.begin_trial()
            self.state_after(0.5, LinkSample(bytes_per_second=NARROW), others)
            self.assertEqual(self.state_after(3599, CONGESTED), "equal")
            self.assertEqual(self.state_after(2, CONGESTED), "trial")

    def test_trials_that_begin_together_end(self):
        self.begin_trial()
        self.assertEqual(self.state_after(0.5, LinkSample(), [LinkReport("trial")] * 2), "equal")

    def test_a_link_just_under_the_limit_of_the_probes_is_no_worse(self):
        self.begin_trial()
        own = LinkSample(bytes_per_second=FAST - 1)
        self.assertEqual(self.state_after(0.5, own, probed(FAST)), "equal")

    def test_a_bulk_load_at_the_successor_does_not_excuse_a_much_worse_link(self):
        self.begin_trial()
        others = [LinkReport("congested", 900, FAST), LinkReport("ok", 0, FAST)]
        self.assertEqual(self.state_after(60, LinkSample(bytes_per_second=NARROW), others), "slow")

    def test_the_only_other_member_measures_the_same_round_trip(self):
        self.begin_trial()
        own = LinkSample(round_trip_ms=600, bytes_per_second=FAST)
        self.assertEqual(self.state_after(1, own, probed(FAST)), "slow")
        self.assertEqual(self.state_after(60, own, [LinkReport("ok", 600, FAST)]), "slow")

    def test_all_round_trips_have_become_long(self):
        self.begin_trial()
        own = LinkSample(round_trip_ms=510, bytes_per_second=FAST)
        self.assertEqual(self.state_after(0.5, own, [LinkReport("ok", 510, FAST)] * 2), "equal")
