"""A short run of the fuzzer, to see that it works. Long runs are started by hand."""

from __future__ import annotations

import random
from itertools import islice

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.wire.commands import COMMANDS, Ping
from tests.fuzz.wire import FuzzedNode, run_random, valid_streams
from tests.wire.boxes import request_box


class FuzzTests(SynchronousTestCase):
    def test_some_inputs(self) -> None:
        """The fuzzer runs."""
        self.assertEqual(run_random(seconds=60.0, seed=7, inputs_max=500), 500)

    def test_a_bug_is_noticed(self) -> None:
        """The fuzzer reports a bug."""
        node = FuzzedNode()
        ping = request_box(Ping, b"1", {})
        node.check(ping, [])
        node.bugs.append("a responder has raised")
        self.assertRaises(AssertionError, node.check, ping, [])

    def test_every_command_is_among_the_inputs(self) -> None:
        """The fuzzer tries every command."""
        seen: set[bytes] = set()
        for stream in _streams():
            seen |= {each.commandName for each in COMMANDS if each.commandName in stream}
            if len(seen) == len(COMMANDS):
                break
        self.assertEqual(seen, {each.commandName for each in COMMANDS})


def _streams() -> list[bytes]:
    return list(islice(valid_streams(random.Random(1)), 1500))
