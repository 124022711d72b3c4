"""``make campaign``."""

import sys
from contextlib import redirect_stderr, redirect_stdout
from io import StringIO

from twisted.trial.unittest import SynchronousTestCase

from tests import campaign
from tests.run import is_random, load
from tests.simulation.campaign import SIMULATORS


class CampaignTests(SynchronousTestCase):
    def test_it_goes_on_after_a_failure(self):
        commands = {
            name: (sys.executable, "-c", f"exit({code})") for name, code in (("a", 3), ("b", 0))
        }
        self.patch(campaign, "parts", lambda *_: commands)
        with redirect_stdout(StringIO()) as said:
            self.assertEqual([campaign.main(["--seed=7"]), campaign.main(["b"])], [1, 0])
        summary = "a +FAILED.*\nb +passed.*\nall +FAILED.*\n"
        summary += "FAILED: make campaign SEED=7 SIZE=1 PARTS='a'\n"
        self.assertRegex(said.getvalue(), summary)

    def test_the_summary_has_cpu_times(self):
        busy = (sys.executable, "-c", "import os\nwhile sum(os.times()[:2]) < 0.8: pass")
        with redirect_stdout(StringIO()) as said:
            campaign.run({"a": busy, "idle": ("true",), "b": busy})
        column = [line.split()[-1] for line in said.getvalue().splitlines()[-5:]]
        self.assertEqual(column, ["CPU", "0:01", "0:00", "0:01", "0:02"])

    def test_each_simulator_gets_the_seeds(self):
        for name in SIMULATORS:
            self.assertIn(f"--seeds=7:{7 + 2 * campaign.RUNS[name]}", campaign.parts(7, 2)[name])

    def test_bad_arguments(self):
        for argument in ("--size=0", "--size=nan", "--seed=-1", "rafts"):
            with redirect_stderr(StringIO()):
                self.assertEqual(self.assertRaises(SystemExit, campaign.main, [argument]).code, 2)

    def test_random_tests(self):
        modules = ("tests.core.test_ring", "tests.serializability.test_proxies", __name__)
        self.assertEqual([is_random(load([each])[0]) for each in modules], [True, True, False])
