"""Records that were read from the disk stay in memory only while reads need them."""

from __future__ import annotations

from twisted.internet.defer import gatherResults

from kvtwist.node.replication.serving import reads
from tests.durable import DurableCase

BATCH = 4
KEYS = [f"key-{number}" for number in range(10 * BATCH)]


class ColdReadTests(DurableCase):
    partitions = 1

    def test_reads_that_always_wait_for_the_disk(self) -> None:
        """After each fetch another read misses its record, so the queue is never empty."""
        self.patch(reads, "READS_PER_FETCH", BATCH)
        self.result(self.client.put_many({key: key for key in KEYS}))
        self.cluster.run(5.0)
        self.cluster.go_cold(1)
        replica = self.replicas().partition(0)
        counts = []

        def count(record):
            counts.append(len(replica.state.records._fetched))
            return record[0].decode()

        # Each batch also needs a record that was fetched for the batch before it.
        keys = [each for key in KEYS for each in (key, KEYS[0])]
        reading = [replica.read(key.encode()).addCallback(count) for key in keys]
        self.assertEqual(self.result(gatherResults(reading)), keys)
        self.assertLessEqual(max(counts), 2 * BATCH)
