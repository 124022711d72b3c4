"""A signal handler that raises never ends a program of the compiled wheel.

"Compiled code" in CONTRIBUTING.md names the two operations that would. A storm misses rare paths,
so each function that has one of them is listed here too.
"""

import re
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SkipTest, SynchronousTestCase

import kvtwist
from kvtwist.testing.processes import Processes
from tests.processes.layouts import found_with_layout
from tests.processes.signal_storm import CALLS, NODES

SMALL_FACTORS = {
    "constants": """
        expiries:__top_level__ idle_check:__top_level__ window:for_boxes
        raft_codec:entry_bytes_for""",
    "a constant or a size of one request, and a count of objects in memory": """
        admission_control:wait backlog:tick bulk_requests:_submit bulk_requests:_subset
        bulk_requests:_values compaction:_replay_cost expiry:_entries_per_round leader:propose
        log:total_bytes atomic_reads:__init__ atomic_reads:found outages:_without_quorum
        partition_map:preferred_replicas partitions:found raft_codec:_read_append
        range_cache:size_bytes reader:_keep_waiting reader:_leaves_peer_idle requests:held_bytes
        rounds:_note_revisions run_queue:_next_iteration scatter:_conclude
        sorted_map:_merge state:__call__ window:wait""",
    "at most 4,096 partitions, and constants up to 1 MiB": """
        compaction:_exceeds compaction:_find_cut compaction:_is_large compaction:compact
        regrouping:add storage:count_page""",
    "ticks": "raft:excuse raft:expect_syncs_of raft:suspect",
    "a client's limits are at most 256 MiB, and so are a node's unless its options raise them": """
        boxes:for_values_of calls:__init__ calls:_waits_as_large record_cache:put
        free_space:admits""",
}
SMALL_NUMBERS = {
    "constants, and the size of a value": "fast_codec:__top_level__ page_answers:_without_values",
    "milliseconds, at most 10^15": "fast_codec:_timeout_pair fast_codec:_ttl_and_end",
    "versions, which begin below 2^52": "fast_codec:get_answer fast_codec:put_answer",
}
REVIEWED = {"CPyTagged_Multiply_?": SMALL_FACTORS, "CPyTagged_AsciiBytes": SMALL_NUMBERS}
"""By the function of mypyc's runtime, or its inline wrapper, which ``-Og`` leaves as a call. Each
entry has a bound, and the callers that keep it."""

_FUNCTION = re.compile(r"[0-9a-f]+ <_?CPyDef_(\w+?)___(?:\w*?[^_]___)*(\w+)[^>]*>:")


def callers(listing, callee):
    """The compiled functions that call *callee*, by the first and last part of their names."""
    found, caller = set(), None
    for line in listing.splitlines():
        if line.endswith(">:"):
            caller = _FUNCTION.match(line)
        elif caller and re.search(rf"<_?{callee}(@plt)?>", line):
            found.add(":".join(caller.groups()))
    return found


def skip_unless_compiled():
    if not kvtwist.is_compiled():
        raise SkipTest("only the wheel has compiled code: make compiled test-compiled")


class StormTests(SynchronousTestCase):
    def setUp(self):
        skip_unless_compiled()
        self.node = Processes(1)
        self.addCleanup(self.node.close)

    def assert_survives(self, form, calls, groups="each"):
        found_with_layout(self.node, groups)
        command = sys.executable, "-m", "tests.processes.signal_storm", form, self.node.peers
        root = Path(__file__).parents[2]
        ended = subprocess.run(
            command, capture_output=True, text=True, timeout=900, check=False, cwd=root
        )
        outcome = ended.returncode, ended.stdout.splitlines()
        self.assertEqual(outcome, (0, [*calls]), ended.stderr[-2000:])

    def test_blocking(self):
        """With a shared log, so that `get_many` runs on the caller's thread."""
        self.assert_survives("blocking", CALLS, "one")

    def test_asyncio(self):
        self.assert_survives("asyncio", CALLS)

    def test_asyncio_with_a_shared_log(self):
        self.assert_survives("asyncio", CALLS, "one")

    def test_nodes(self):
        self.assert_survives("nodes", NODES)


class OperandTests(SynchronousTestCase):
    def test_each_unsafe_operation_has_small_operands(self):
        """For a new one, find the bound of its operands, and list it. Or avoid the operation."""
        skip_unless_compiled()
        (library,) = Path(kvtwist.__file__).parents[1].glob("*__mypyc.*")
        listing = subprocess.check_output(("objdump", "-d", library), text=True)
        for callee, bounds in REVIEWED.items():
            found = callers(listing, callee)
            self.assertTrue(found, f"nothing calls {callee}: has the compiler changed?")
            self.assertEqual(found - {*" ".join(bounds.values()).split()}, set(), callee)
