"""The verdict on the cache of a chaos run."""

from twisted.trial.unittest import SynchronousTestCase

from tests.chaos.cache import PREFIX, judge, value_of
from tests.chaos.report import Report

VALUES = {key: value_of(key) for key in (PREFIX + b"%d" % at for at in range(100))}


def first(count):
    return dict([*VALUES.items()][:count])


def verdict(written, found):
    report = Report(seed=1, seconds=60, nodes=3, clients=1, partitions=1, network="")
    judge(report, {key: len(key) + len(value) for key, value in written.items()}, found)
    return report.verdict


class VerdictTests(SynchronousTestCase):
    def test_bounded(self):
        self.assertEqual(verdict(VALUES, first(10)), "PASSED")

    def test_over_the_bound(self):
        self.assertEqual(verdict(VALUES, first(50)), "FAILED")

    def test_wrong_value(self):
        self.assertEqual(verdict(VALUES, {PREFIX + b"0": b"other"}), "FAILED")

    def test_too_little(self):
        self.assertEqual(verdict(first(10), first(10)), "INVALID")
        self.assertEqual(verdict(first(30), first(10)), "INVALID")
