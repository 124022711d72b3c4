"""Runs groups of tests with trial, and prints only the failures and a summary.

    python -m tests.run [GROUP[,GROUP ...] [PART ...]] [--slowest N] [--random] [--short]
    python -m tests.run --record

A part is a path or a dotted name; without one, the groups are taken from all tests. `tests.groups`
describes the groups.

A run with any test of ``isolated``, ``interop`` or ``processes`` runs one test at a time.
"""

from __future__ import annotations

import argparse
import inspect
import os
import re
import signal
import sys
import time
import unittest
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cache, partial
from pathlib import Path

from twisted.scripts.trial import DistTrialRunner
from twisted.trial.reporter import Reporter
from twisted.trial.runner import ErrorHolder, TestLoader, TestSuite, TrialRunner

from tests import properties  # noqa: F401
from tests.groups import GROUPS, PROCESSES, SLOW, group_of, recorded
from tests.tiers import is_in_short_tier

HEADING = "# Seconds of the tests that `make test` leaves out. `make slow-list` writes this file.\n"
QUICK_SECONDS_MAX = 0.25
FASTEST_SECONDS_MAX = 1.5
"""For the fastest test of a module, so that nearly every module has a quick one."""
JOBS = min(os.cpu_count() or 1, 8)


def load(parts: Iterable[str]) -> list[unittest.TestCase]:
    """The tests of these parts. One that cannot be loaded gives a test that fails."""
    suite = TestLoader().loadByNames([*parts], recurse=True)
    return [*{test.id(): test for test in _flat(suite)}.values()]


def is_random(test: unittest.TestCase) -> bool:
    """Whether the module of its class, or of a base, uses Hypothesis or `tests.seeds`."""
    return any(_draws(each.__module__) for each in type(test).__mro__)


@cache
def _draws(module: str) -> bool:
    source = inspect.getsource(sys.modules[module]) if module.startswith("tests.") else ""
    return bool(re.search(r"(?m)^from (hypothesis|tests\.seeds)\b", source))


def _flat(suite) -> Iterator[unittest.TestCase]:
    if isinstance(suite, Iterable):
        for each in suite:
            yield from _flat(each)
    else:
        yield suite


def arranged(
    tests: Sequence[unittest.TestCase], slow: Mapping[str, float]
) -> tuple[Sequence[unittest.TestCase], int]:
    """The order of the tests, and how many may run at once."""
    groups = {group_of(test.id(), slow) for test in tests}
    if len(tests) == 1 or groups & {"isolated", "interop", "processes"}:
        return tests, 1
    # The longest first, so that the workers end together.
    return sorted(tests, key=lambda test: -slow.get(test.id(), 0)), JOBS


def listing(seconds: Mapping[str, float]) -> str:
    """The text of ``slow.txt`` after a run with these times."""
    fastest = {name.rsplit(".", 2)[0]: name for name, _ in Counter(seconds).most_common()}
    limits = dict.fromkeys(fastest.values(), FASTEST_SECONDS_MAX)
    return HEADING + "".join(
        f"{name} {float(f'{seconds[name]:.1g}'):g}\n"  # one digit, so that few lines change
        for name in sorted(seconds)
        if seconds[name] > limits.get(name, QUICK_SECONDS_MAX)
    )


class Brief(Reporter):
    """Prints no test that has passed.

    Trial reports a test only when it is over. But the workers take the tests in order, so each end
    is the start of the next test that has not begun.

    :ivar seconds: of each test that is over.
    """

    def __init__(self, names: Sequence[str], jobs: int, *arguments, **options) -> None:
        super().__init__(*arguments, **options)
        self._began = dict.fromkeys(names[:jobs], time.monotonic())
        self._waiting = iter(names[jobs:])
        self.seconds: dict[str, float] = {}
        # With workers, trial would go on after Ctrl-C. They clean up, and end after it.
        signal.signal(signal.SIGINT, signal.SIG_DFL if jobs > 1 else self._interrupt)

    def _interrupt(self, *_) -> None:
        """A test may catch the exception, as ``assertRaises`` does."""
        self.stop()
        raise KeyboardInterrupt

    def stopTest(self, test) -> None:
        super().stopTest(test)
        now = time.monotonic()
        self.seconds[test.id()] = now - self._began[test.id()]
        if following := next(self._waiting, None):
            self._began[following] = now


def run(tests: Sequence[unittest.TestCase], jobs: int, slowest: int = 0) -> dict[str, float]:
    """Return the seconds of each test, or exit if not all have passed."""
    reporter = partial(Brief, [test.id() for test in tests], jobs)
    runner = DistTrialRunner(reporter, jobs, []) if jobs > 1 else TrialRunner(reporter)
    result = runner.run(TestSuite(tests))
    for name, seconds in Counter(result.seconds).most_common(slowest):
        print(f"{seconds:6.1f} s  {name}")
    if result.shouldStop or result.testsRun < len(tests):
        sys.exit(f"interrupted after {result.testsRun} of {len(tests)} tests")
    if not result.wasSuccessful():
        sys.exit(1)
    return result.seconds


def _exists(part: str) -> bool:
    """What follows the name of a module is left to trial."""
    path = Path(part)
    if path.exists():
        return path.suffix == ".py" or (path / "__init__.py").exists()
    path = Path()
    for name in part.split("."):
        if (path / f"{name}.py").exists():
            return "/" not in part
        path /= name
    return (path / "__init__.py").exists()


def record() -> None:
    """Write ``slow.txt`` anew."""
    tests = [test for test in load(["tests"]) if not test.id().startswith(PROCESSES)]
    SLOW.write_text(listing(run(tests, JOBS)))


def main(everything: Sequence[str] = ("tests",)) -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("groups", nargs="?", default=",".join(GROUPS))
    parser.add_argument("parts", nargs="*", default=everything)
    parser.add_argument("--slowest", type=int, default=0, help="print so many tests' times")
    parser.add_argument("--record", action="store_true", help="write slow.txt anew")
    parser.add_argument("--random", action="store_true", help="only modules with random tests")
    parser.add_argument("--short", action="store_true", help="only the tests of CI's short tier")
    asked = parser.parse_args()
    groups, slow = {*asked.groups.split(",")}, recorded()

    def is_wanted(test: unittest.TestCase) -> bool:
        name = test.id()
        group = group_of(name, slow)
        return (
            group in groups
            and (not asked.random or is_random(test))
            and (not asked.short or is_in_short_tier(name, group))
        )

    if asked.record:
        record()
    elif not groups <= {*GROUPS}:
        parser.error(f"the groups are {', '.join(GROUPS)}")
    elif missing := [each for each in asked.parts if not _exists(each)]:
        sys.exit(f"there is no test file, folder or module {missing[0]}")
    elif tests := [
        each for each in load(asked.parts) if isinstance(each, ErrorHolder) or is_wanted(each)
    ]:
        run(*arranged(tests, slow), asked.slowest)
    else:
        sys.exit(f"no tests in {' '.join(asked.parts)}")


if __name__ == "__main__":
    main()
