"""A short run of the fuzzer for Redis requests."""

from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.proxies.redis.resp import Parser
from tests.fuzz.resp import run_random


class FuzzTests(SynchronousTestCase):
    def test_some_inputs(self):
        self.assertEqual(run_random(seconds=60.0, seed=7, inputs_max=1000), 1000)

    def test_a_bug_is_noticed(self):
        with mock.patch.object(Parser, "_join", return_value=False):
            self.assertRaises(AssertionError, run_random, 60.0, 7, 1000)
