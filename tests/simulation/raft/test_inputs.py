"""The simulator gives Raft every input that nodes give."""

import re
from contextlib import ExitStack
from inspect import getmembers, isfunction
from pathlib import Path
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from kvtwist import node
from kvtwist.core.raft import Raft
from tests.simulation.raft.simulation import run

QUERIES = {"check", "has_caught_up", "progress", "take_role_changes"}
"""They change nothing that Raft decides."""


class InputTests(SynchronousTestCase):
    def test_each_method_that_a_node_calls(self):
        source = "".join(each.read_text() for each in Path(node.__file__).parent.rglob("*.py"))
        methods = {name for name, _ in getmembers(Raft, isfunction)} - QUERIES
        missing, called = methods & {*re.findall(r"raft\.(\w+)", source)}, set()
        self.assertLessEqual({"step_down", "delay_campaigns", "tick"}, missing)

        def noting(name, method):
            return lambda *given, **named: called.add(name) or method(*given, **named)

        with ExitStack() as stack:
            for name in missing:
                stack.enter_context(
                    mock.patch.object(Raft, name, noting(name, getattr(Raft, name)))
                )
            for seed in range(60):
                run(seed)
                if missing <= called:
                    break
        self.assertEqual(missing - called, set())
