"""The verdict accepts a good run, and finds each kind of violation."""

from collections import Counter
from dataclasses import replace

from twisted.trial.unittest import SynchronousTestCase

from tests.chaos.celery.verdict import Evidence, violations

GOOD = Evidence(
    results={0: 0, 1: 1, 2: 2},
    chords={"a": [1, 2], "b": [3, 4]},
    doubtful={"b"},
    bodies=[("a", [1, 2])],
    runs=Counter([0, 1, 1, 2, 3]),
)


class VerdictTests(SynchronousTestCase):
    def test_a_task_may_run_again_and_a_doubtful_chord_may_end_or_not(self):
        self.assertEqual(violations(GOOD), [])
        self.assertEqual(violations(replace(GOOD, bodies=[*GOOD.bodies, ("b", [3, 4])])), [])

    def test_violations(self):
        cases = {
            "task 2 is lost": {"runs": Counter([0, 1])},
            "task 0 has the result 'PENDING'": {"results": {0: "PENDING"}},
            "the body a is enqueued 0 times": {"bodies": []},
            "the body a is enqueued 2 times": {"bodies": GOOD.bodies * 2},
            "the body b is enqueued 2 times": {"bodies": GOOD.bodies + [("b", [3, 4])] * 2},
            "the body a gets [1, 1], not [1, 2]": {"bodies": [("a", [1, 1])]},
            "the body c gets [], not None": {"bodies": [*GOOD.bodies, ("c", [])]},
            "a worker has ended": {"problems": ["a worker has ended"]},
        }
        for expected, changes in cases.items():
            self.assertEqual(violations(replace(GOOD, **changes)), [expected])
