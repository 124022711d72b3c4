"""The verdict of a run."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.chaos.report import Report, counted, too_little
from tests.chaos.schedule import Fault, Kind
from tests.linearizability.history import Outcome
from tests.linearizability.written import got, not_swapped, put, swapped
from tests.processes import test_chaos

SCHEDULE = (Fault(1, Kind.KILL, 1, (1,)), Fault(5, Kind.FREEZE, 1, (2,)))
HISTORY = [
    put("a", (1, 2), b"v", 1),
    got("b", (3, 4), 1, b"v"),
    swapped("a", (5, 6), 1, b"w", 2),
    not_swapped("a", (7, 8), 1, 2, b"w"),
]


def good() -> Report:
    """Return the report of a valid run without problems."""
    return Report(
        1,
        10.0,
        3,
        2,
        4,
        "not cut",
        operations=counted(HISTORY),
        answered_per_second=100.0,
        faults={Kind.KILL.value: 1, Kind.FREEZE.value: 1},
    )


class ReportTests(SynchronousTestCase):
    """X1: a run in which too little happened is invalid."""

    def test_passed(self) -> None:
        """A complete run without problems has passed."""
        report = good()
        report.too_little = too_little(report, SCHEDULE, HISTORY, 3)
        self.assertEqual((report.too_little, report.verdict), ([], "PASSED"))
        self.assertEqual(report.count(Outcome.ANSWERED), 4)
        self.assertTrue(str(report).endswith("PASSED"))

    def test_too_few_operations(self) -> None:
        """A run with too few answers is invalid."""
        self.assertEqual(too_little(good(), SCHEDULE, HISTORY, 5), ["4 answers: 5"])

    def test_too_few_faults(self) -> None:
        """A run in which a kind of fault never happened is invalid."""
        report = good()
        report.faults = {Kind.KILL.value: 1}
        report.too_little = too_little(report, SCHEDULE, HISTORY, 3)
        self.assertEqual(report.too_little, ["1 faults: 80% of 2", "no SIGSTOP of a node"])
        self.assertEqual(report.verdict, "INVALID")

    def test_no_faults_at_all(self) -> None:
        """A run without faults is invalid."""
        report = good()
        report.faults = {}
        self.assertEqual(too_little(report, (), HISTORY, 3), ["0 faults: 80% of 0"])

    def test_too_few_changes(self) -> None:
        """A run is invalid if the members did not change."""
        report = good()
        report.changes = {"join": 1, "leave": 0}
        self.assertEqual(too_little(report, SCHEDULE, HISTORY, 3), ["0 times leave: 1"])

    def test_no_switch(self) -> None:
        """A run that should switch the layout is invalid if all switches were cancelled."""
        report = good()
        report.switches = {"done": 0, "cancelled": 2}
        self.assertEqual(too_little(report, SCHEDULE, HISTORY, 3), ["0 switches of the layout: 1"])
        self.assertIn("switches of the layout: 0 done, 2 cancelled", str(report))

    def test_no_snapshots(self) -> None:
        """A long run without snapshots is invalid."""
        report = good()
        report.seconds = 180.0
        self.assertEqual(too_little(report, SCHEDULE, HISTORY, 3), ["no snapshot was taken"])
        report.snapshots = 1
        self.assertEqual(too_little(report, SCHEDULE, HISTORY, 3), [])

    def test_held_up(self) -> None:
        """A run whose own process was delayed too long is invalid."""
        report = good()
        report.stalls_seconds = [0.4, 0.7]
        self.assertEqual(too_little(report, SCHEDULE, HISTORY, 3), ["held up for 1 s: 10%"])

    def test_no_conditions(self) -> None:
        """A run is invalid if all comparisons failed, or none."""
        report, history = good(), HISTORY[:2] + HISTORY[3:]
        little = too_little(report, SCHEDULE, history, 3)
        self.assertEqual(little, ["no compare-and-set was done"])
        report.operations = counted(HISTORY[:3])
        little = too_little(report, SCHEDULE, HISTORY[:3], 3)
        self.assertEqual(little, ["no condition failed"])

    def test_failed(self) -> None:
        """A run with problems has failed, even if little happened."""
        for name in ("problems", "wrong"):
            report = good()
            getattr(report, name).append("something")
            report.too_little = ["something else"]
            self.assertEqual(report.verdict, "FAILED")
            self.assertEqual(report.as_json()["verdict"], "FAILED")


class FailureMessageTests(SynchronousTestCase):
    def test_reasons_come_first(self) -> None:
        """CI shows only the first lines of a failure."""
        report = Report(1, 18, 2, 4, 8, "", problems=["no start"], wrong=["a stale\nread"])
        case = test_chaos.ChaosCase()
        case.said = "the output"
        error = self.assertRaises(self.failureException, case.assert_passed, 1, report.as_json())
        lines = ["FAILED, exit code 1", "a stale read", "no start", "the output"]
        self.assertEqual(str(error).splitlines(), lines)
