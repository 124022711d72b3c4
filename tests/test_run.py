"""The runner behind ``make test``, and the stages of CI."""

from __future__ import annotations

import os
import re
import runpy
import signal
import subprocess
import sys
from functools import cache
from pathlib import Path

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from kvtwist.testing.processes import Processes, Program
from tests import compiled, run, tiers
from tests.groups import ISOLATED, QUICK_START, REAL_TIME

CHECKOUT = Path(__file__).resolve().parents[1]

SAMPLE = """
import os, signal
from twisted.trial.unittest import SynchronousTestCase

class Good(SynchronousTestCase):
    def test_one(self): pass
    def test_two(self): pass

class Bad(Good):
    def test_two(self): self.fail("as planned")

class Interrupted(Good):
    def test_one(self): os.killpg(0, signal.SIGINT)
"""
ESCAPING = "sh -c 'setsid sleep 60 & echo $! > pid'"


@cache
def groups() -> dict[str, str]:
    """The group of each test."""
    slow = run.recorded()
    return {test.id(): run.group_of(test.id(), slow) for test in run.load(["tests"])}


def module_of(path: Path) -> str:
    return ".".join(path.relative_to(CHECKOUT).with_suffix("").parts)


class GroupTests(SynchronousTestCase):
    def test_new_tests_are_quick(self) -> None:
        slow = {"tests.core.test_a.A.test_old": 1.0, "tests.client.test_forms.A.test_old": 1.0}
        for name, group in (
            ("tests.core.test_a.A.test_old", "slow"),
            ("tests.core.test_a.A.test_older", "quick"),
            ("tests.client.test_forms.A.test_old", "processes"),
            ("tests.processes.test_a.A.test_new", "processes"),
            ("tests.interop.test_a.A.test_new", "interop"),
        ):
            self.assertEqual(run.group_of(name, slow), group, name)

    def test_the_short_tier(self):
        for name, group, is_in in (
            ("tests.client.test_a", "quick", True),
            ("tests.client.test_a", "slow", False),
            ("tests.simulation.test_a", "slow", True),
            ("tests.simulation.nodes.test_mutants", "slow", False),
            ("tests.processes.test_chaos.A", "processes", True),
            ("tests.processes.test_layouts.A.a", "processes", False),
            ("tests.releases.test_stored.Backup070Tests.a", "slow", False),
            ("tests.releases.test_stored.BackupLastTests.a", "slow", True),
        ):
            self.assertEqual(tiers.is_in_short_tier(name, group), is_in, name)

    def test_only_a_run_without_arguments_is_short(self):
        ci = runpy.run_path(str(CHECKOUT / ".ci/stages.py"))
        self.assertEqual(ci["chosen"](["--all"]), ([*ci["STAGES"]], ci["STAGES"]))
        self.assertEqual(ci["chosen"](["slow"]), (["slow"], ci["STAGES"]))
        names, stages = ci["chosen"]([])
        self.assertLess({"test", "check", "slow", "isolated", "processes", "django"}, {*names})
        self.assertEqual(stages["slow"].command, "make test-slow SHORT=1")
        self.assertIn("interop", ci["STAGES"].keys() - names)

    def test_every_file_is_found(self) -> None:
        """Trial passes over a folder without ``__init__.py``."""
        files = {module_of(path) for path in (CHECKOUT / "tests").rglob("test_*.py")}
        self.assertEqual(files - {name.rsplit(".", 2)[0] for name in groups()}, set())

    def test_named_tests_exist(self) -> None:
        """After a rename, change the name in ``slow.txt``, or in the module that lists it."""
        self.assertEqual([each for each in groups().values() if each == "start"], ["start"])
        self.assertEqual(run.recorded().keys() - groups().keys(), set())
        for start in (*ISOLATED, *REAL_TIME, *compiled.NAMES):
            self.assertTrue(any(name.startswith(start) for name in groups()), start)
        for pattern in tiers.PATTERNS:
            self.assertTrue(any(tiers.matches(pattern, name) for name in groups()), pattern)

    def test_every_package_has_quick_tests(self) -> None:
        """Each package of tests has some, and their modules import from each package of kvtwist."""
        quick = {name.rsplit(".", 2)[0] for name, group in groups().items() if group == "quick"}
        folders = {
            name.rsplit(".", 3)[0] for name in groups() if not name.startswith(run.PROCESSES)
        }
        self.assertEqual(folders - {name.rpartition(".")[0] for name in quick}, set())
        text = "".join((CHECKOUT / f"{name.replace('.', '/')}.py").read_text() for name in quick)
        packages = {path.parent.name for path in CHECKOUT.glob("kvtwist/*/__init__.py")}
        self.assertEqual(packages - {*re.findall(r"(?m)^from kvtwist\.(\w+)", text)}, set())

    def test_no_group_is_left_out(self) -> None:
        """``make test-all`` runs each once. So does ``.ci/run --all``, also with the wheel."""
        full = runpy.run_path(str(CHECKOUT / ".ci/stages.py"))["STAGES"].values()
        stages = re.findall(r"make (test.*)", "\n".join(each.command for each in full))
        for targets, program in (["test-all"], "run"), (stages, "run"), (stages, "compiled"):
            script = "unset MAKEFLAGS; " + "; ".join(f"make --dry-run {each}" for each in targets)
            commands = subprocess.check_output(script, shell=True, cwd=CHECKOUT, text=True)
            found = ",".join(re.findall(rf"-m tests\.{program} (\S+)", commands))
            self.assertEqual(sorted(found.split(",")), sorted(run.GROUPS), (targets, program))

    def test_listing(self) -> None:
        """A module keeps its fastest test among the quick ones, unless that is far too slow."""
        seconds = {"a.A.x": 0.1, "a.A.y": 0.52, "b.A.x": 0.7, "b.B.x": 0.6, "c.A.x": 248}
        lines = run.listing(seconds).splitlines()[1:]
        self.assertEqual(lines, ["a.A.y 0.5", "b.A.x 0.7", "c.A.x 200"])


class PytestTests(SynchronousTestCase):
    """Pytest sees only two files here, because it takes long to collect all."""

    FILES = ("tests/test_run.py", "tests/processes/test_quick_start.py")

    def collected(self, *arguments):
        files = f"--override-ini=python_files={' '.join(self.FILES)}"
        command = (sys.executable, "-m", "pytest", "--collect-only", "-q", files, *arguments)
        lines = subprocess.check_output(command, cwd=CHECKOUT, text=True).splitlines()
        return {re.sub(r"/|(\.py)?::", ".", each) for each in lines if "::" in each}

    def of_trial(self, *wanted):
        tests, slow = run.load(module_of(CHECKOUT / each) for each in self.FILES), run.recorded()
        return {each.id() for each in tests if run.group_of(each.id(), slow) in wanted}

    def test_plain_pytest_runs_the_quick_tests(self):
        self.assertEqual(self.collected(), {QUICK_START, *self.of_trial("quick")})

    def test_a_marker_chooses_a_group(self):
        self.assertEqual(self.collected("-m", "slow"), self.of_trial("slow"))

    def test_temporary_files_stay_out_of_the_checkout(self):
        if "PYTEST_CURRENT_TEST" in os.environ:
            self.assertFalse(Path(self.mktemp()).resolve().is_relative_to(CHECKOUT))
            return
        itself = f"{__file__}::PytestTests::{self._testMethodName}"
        command = (sys.executable, "-m", "pytest", "-q", itself)
        self.assertIn(b"1 passed", subprocess.check_output(command, cwd=CHECKOUT))

    def test_a_path_runs_all_its_tests(self):
        self.assertEqual(self.collected("tests"), self.of_trial(*run.GROUPS))


class ProgramCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.processes = Processes(nodes=0)
        self.addCleanup(self.processes.close)

    def start(self, program: str) -> Program:
        return self.processes.run((sys.executable, "-c", program), "program")


class RunnerTests(ProgramCase):
    def outcome(self, *arguments: str, jobs: int = 2) -> tuple[int, str]:
        (self.processes.directory / "sample.py").write_text(SAMPLE)
        program = self.start(
            f"import sys; sys.path[:0] = '.', {str(CHECKOUT)!r}; sys.argv[1:] = {arguments}\n"
            f"from tests import run; run.JOBS = {jobs}; run.main()"
        )
        self.assertTrue(program.ends_within(300))
        return program.status, program.output

    def test_failure(self) -> None:
        """It names only the tests that fail."""
        status, output = self.outcome("quick", "sample.Good", "sample.Bad")
        self.assertEqual(status, 1)
        self.assertEqual(re.findall(r"sample\.\w+\.\w+", output), ["sample.Bad.test_two"])
        self.assertIn("FAILED (failures=1, successes=3)", output)

    def test_interrupted(self) -> None:
        """Ctrl-C ends the run, with or without workers."""
        status, output = self.outcome("quick", "sample.Interrupted", jobs=1)
        self.assertEqual(status, 1)
        self.assertIn("interrupted after 1 of", output)
        self.assertEqual(self.outcome("quick", "sample.Interrupted")[0], -signal.SIGINT)

    def test_no_tests(self) -> None:
        self.assertEqual(self.outcome("slow", "sample.Good"), (1, "no tests in sample.Good\n"))

    def test_no_such_part(self) -> None:
        for part in ("nosuch", "nosuch.py", "no/such", "no.such.Tests"):
            said = f"there is no test file, folder or module {part}\n"
            self.assertEqual(self.outcome("quick", part), (1, said))

    def test_an_import_error_is_in_every_group(self) -> None:
        (self.processes.directory / "broken.py").write_text("import nosuch")
        status, output = self.outcome("slow", "broken", "sample.Good")
        self.assertEqual(status, 1)
        self.assertIn("No module named 'nosuch'", output)

    def test_wrong_name(self) -> None:
        status, output = self.outcome("quick", "sample.Good.test_three")
        self.assertEqual(status, 1)
        self.assertIn("sample.Good.test_three does not exist", output)


class StageTests(ProgramCase):
    def setUp(self) -> None:
        if sys.platform != "linux":
            raise SkipTest("CI needs Linux")
        super().setUp()

    def start_stages(self, stages: str, *names: str) -> Program:
        return self.start(
            f"import sys; sys.path[:0] = [{str(CHECKOUT / '.ci')!r}]; from stages import *\n"
            f"sys.exit(main({names}, dict({stages}), patience_seconds=0))"
        )

    def test_alone(self) -> None:
        """A stage runs with what it needs, and without those that only come before it."""
        stages = "a=Stage('touch a', ''), b=Stage('false', ''), c=Stage('ls a', 'a', ('b',))"
        program = self.start_stages(stages, "c")
        self.assertEqual(program.wait(), 0, program.output)
        self.assertEqual(re.findall(r"(?m)^(\w) +passed +0:\d\d", program.output), ["a", "c"])

    def test_failure(self) -> None:
        """Only the stages that need a failed one are left out."""
        stages = "a=Stage('false', ''), b=Stage('true', 'a'), c=Stage('true', '', ('a',))"
        program = self.start_stages(stages)
        self.assertEqual(program.wait(), 1)
        self.assertRegex(program.output, r"\na +FAILED.*\nb +NOT RUN\nc +passed")

    def test_the_total_has_the_cpu_time_of_all_stages(self) -> None:
        busy = f"{sys.executable} -c 'import os\nwhile sum(os.times()[:2]) < 0.8: pass'"
        program = self.start_stages(f"a=Stage({busy!r}, ''), b=Stage({busy!r}, '')")
        self.assertEqual(program.wait(), 0, program.output)
        self.assertRegex(program.output, r" 0:01\n.* 0:01\nall +\d+:\d\d +0:02\n")

    def test_survivor(self) -> None:
        """It is found even in another session."""
        program = self.start_stages(f"a=Stage({ESCAPING!r}, '')")
        self.assertEqual(program.wait(), 1)
        self.assertIn(f"left behind, and killed: {self.ended_pid()} ", program.output)

    def test_interrupted(self) -> None:
        for number in (signal.SIGINT, signal.SIGTERM):
            stages = f"a=Stage({ESCAPING!r}, ''), b=Stage('tail -f /dev/null', 'a')"
            program = self.start_stages(stages)
            program.wait_for("b starts")
            program.signal(number)
            self.assertEqual(program.wait(), 1)
            self.assertIn("INTERRUPTED", program.output)
            self.ended_pid()

    def ended_pid(self) -> int:
        """The process of `ESCAPING`, which must have ended."""
        pid = int((self.processes.directory / "pid").read_text())
        self.assertRaises(ProcessLookupError, os.kill, pid, 0)
        return pid
