"""A scan reads only the records that it needs.

These tests matter most on the compiled wheel, where a generator expression becomes a list.
"""

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.state.commands import Write
from kvtwist.core.state.operations import Put
from kvtwist.core.state.scan import ScanRange
from tests.storage.test_states import Node

FOLDERS = 20
KEYS_PER_FOLDER = 50


class ScanWorkTests(SynchronousTestCase):
    """The state machine is also that of ``--memory`` nodes. An engine under it counts the reads."""

    def setUp(self):
        node = Node(forgetful=lambda: False)
        for folder in range(1, FOLDERS + 1):
            puts = tuple(Put(b"%d/%d" % (folder, at), b"") for at in range(KEYS_PER_FOLDER))
            node.apply_command(folder, Write(0, 1, 0, 0, 0, puts))
        node.close()
        self.state, self.read_count, scan = node.state, 0, node.engine.scan

        def counting(*bounds):
            for each in scan(*bounds):
                self.read_count += 1
                yield each

        self.patch(node.engine, "scan", counting)

    def assert_reads_little(self, count, wanted):
        self.assertEqual(len(self.state.machine.scan(wanted).records), count)
        self.assertIn(self.read_count, (count, count + 1))  # one more shows where the next page is

    def test_the_first_key(self):
        self.assert_reads_little(1, ScanRange(records_max=1))

    def test_the_last_key(self):
        self.assert_reads_little(1, ScanRange(records_max=1, reverse=True))

    def test_folders(self):
        self.assert_reads_little(FOLDERS, ScanRange(separator=b"/"))

    def test_an_iteration_does_not_load_the_partition(self):
        next(iter(self.state.records))
        self.assertEqual(self.read_count, 1)
