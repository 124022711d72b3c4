"""What a leader reports about followers that it cannot use."""

from __future__ import annotations

from kvtwist.cli.cluster.status import status
from kvtwist.errors import DiskFull
from tests.cli.cluster.test_replicated_status import PARTITIONS
from tests.cli.cluster.test_status_evidence import USABLE, EvidenceCase
from tests.cli.test_commands import PEERS


class LeaderTests(EvidenceCase):
    def test_stalled_follower(self):
        """A follower that accepts no entries is not "catching up"."""
        key, partition = self.key_led_by(1)
        self.refuse_entries(3, partition)
        self.put(key)
        self.cluster.run(4.0)
        text = self.said(status, PEERS, False)["summary"]["text"]
        self.assertIn(f"{USABLE} node-3 answers, but stores no new entries", text)
        self.assertEqual(self.stats(), (PARTITIONS - 1, 1))

    def test_wrong_advertise(self):
        """The metrics count no follower that is heard but cannot be reached."""
        self.misadvertise(3)
        for _ in range(20):
            self.cluster.run(0.37)
            self.assertEqual(self.stats(), (0, PARTITIONS))

    def test_full_follower(self):
        """Nor do they count one with a full disk, even in idle partitions."""
        self.cluster.disks[3].problem = DiskFull("the disk is full")
        self.put("a")
        self.cluster.run(5.0)
        self.assertEqual(self.stats(), (0, PARTITIONS))
