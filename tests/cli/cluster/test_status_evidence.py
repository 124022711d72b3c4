"""Status and metrics call a partition healthy only on positive evidence of replication."""

from __future__ import annotations

from kvtwist.cli.cluster.status import status
from kvtwist.core.address import Address
from kvtwist.core.cluster.groups import group_of
from kvtwist.core.raft import InvalidMessage
from kvtwist.errors import DiskFull
from tests.cli.cluster.test_replicated_status import PARTITIONS, ReplicatedTestCase
from tests.cli.test_commands import PEERS
from tests.cluster import PORT, ip_of
from tests.durable import replicas_of
from tests.inside import partitions_of

USABLE = "Everything can be read and written, but"


class EvidenceCase(ReplicatedTestCase):
    def stats(self):
        """The sums of the metric of led partitions: complete, and missing a replica."""
        stats = [partitions_of(node)._host.stats() for node in self.cluster.nodes.values()]
        return sum(each.complete for each in stats), sum(each.missing for each in stats)

    def wall(self, caller, to):
        """A firewall drops the connections that one node opens to another."""
        self.cluster.crash(caller)
        self.cluster.network.walls |= {(ip_of(caller), ip_of(to))}
        self.cluster.start_node(caller)

    def misadvertise(self, number):
        self.cluster.crash(number)
        self.cluster.run(1.0)
        self.cluster.start_node(number, advertise=Address(ip_of(number), PORT + 1))
        self.cluster.run(5.0)

    def key_led_by(self, number):
        """A key, and its partition."""
        key = self.cluster.key_of(number)
        return key, self.cluster.nodes[1].cluster.founded().partition_of(key.encode())

    def refuse_entries(self, number, partition):
        """Like an older release that cannot decode them."""

        def refuse(request):
            raise InvalidMessage("unknown operation")

        replica = replicas_of(self.cluster.nodes[number]).replica(group_of(partition))
        self.patch(replica, "_append", refuse)


class LinkTests(EvidenceCase):
    def test_wrong_advertise(self):
        """No look finds a complete partition, and each names the option."""
        self.misadvertise(3)
        for _ in range(20):
            self.cluster.run(0.37)
            said = self.said(status, PEERS, False)
            self.assertEqual((said["available"], said["complete"]), (PARTITIONS, 0))
            text = f"{USABLE} node-1 and node-2 cannot reach node-3 at 10.0.0.3:8002."
            self.assertEqual(said["summary"]["text"], text)
            self.assertIn("check --advertise of node-3", said["summary"]["more"])
        self.assertNotIn("--peers", "".join(self.status(PEERS)))
        (row,) = [line for line in self.status(PEERS) if line.startswith("node-3  ")]
        self.assertIn("others cannot reach it at this address", row)

    def test_wrong_advertise_and_no_answer(self):
        """kvcli knows only the wrong address, but the others hear the node."""
        self.misadvertise(3)
        said = self.said(status, f"{ip_of(1)}:{PORT}", False)
        self.assertEqual(said["complete"], 0)
        self.assertIn("check --advertise of node-3", said["summary"]["more"])

    def test_wrong_advertise_of_a_majority(self):
        self.misadvertise(2)
        self.misadvertise(3)
        said = self.said(status, PEERS, False, code=3)
        self.assertEqual(said["available"], 0)
        self.assertIn("cannot reach", said["summary"]["text"])

    def test_between_followers(self):
        """node-1 reaches both followers, but they could not elect its successor."""
        self.wall(2, 3)
        self.cluster.run(10.0)
        said = self.said(status, PEERS, False)
        self.assertEqual((said["available"], said["complete"]), (PARTITIONS, 0))
        text = f"{USABLE} node-2 cannot reach node-3 at 10.0.0.3:8001."
        self.assertEqual(said["summary"]["text"], text)
        self.assertIn("check the link between node-2 and node-3", said["summary"]["more"])
        self.assertNotIn("advertise", str([said["summary"], said["notes"]]))
        unheard = {f"does not answer its leader node-{number}" for number in (2, 3)}
        no_link = "has a broken link to node-2"
        self.assertEqual({each["why"] for each in said["short"]} - unheard, {no_link})
        self.assertIn("; node-2 cannot reach it at this address", "".join(self.status(PEERS)))
        self.cluster.network.walls = frozenset()
        self.cluster.run(10.0)
        self.assertEqual(self.said(status, PEERS, False)["summary"]["text"], "Everything works.")

    def test_outgoing(self):
        self.wall(3, 1)
        self.wall(3, 2)
        self.cluster.run(5.0)
        summary = self.said(status, PEERS, False)["summary"]
        self.assertEqual(summary["text"], f"{USABLE} node-3 cannot reach node-1 and node-2.")
        self.assertIn("outgoing firewall rules of node-3", summary["more"])

    def test_a_dead_node(self):
        """A node that nobody hears is down. Its address is not suspected."""
        self.cluster.crash(3)
        self.cluster.run(3.0)
        self.assertNotIn("advertise", str(self.said(status, PEERS, False)))


class StuckTests(EvidenceCase):
    def test_majority(self):
        """Heartbeats succeed and the leader stays, but it commits nothing."""
        key, partition = self.key_led_by(1)
        self.put(key)
        for number in (2, 3):
            self.refuse_entries(number, partition)
        self.client.put(key, "w").addErrback(lambda _: None)
        self.cluster.run(4.0)
        said = self.said(status, PEERS, False, code=3)
        (unavailable,) = said["unavailable"]
        self.assertEqual(unavailable["partitions"], [partition])
        self.assertIn("its commit index is stuck: node-2 and node-3 store no", unavailable["why"])
        self.assertIn("1 of 8 partitions cannot be written", said["summary"]["text"])
        self.assertIn("older release", said["summary"]["more"])
        self.assertEqual(self.stats(), (PARTITIONS - 1, 0))

    def test_full_followers(self):
        """A leader with room cannot commit alone."""
        for number in (2, 3):
            self.cluster.disks[number].problem = DiskFull("the disk is full")
        self.client.put(self.cluster.key_of(1), "v").addErrback(lambda _: None)
        self.cluster.run(4.0)
        said = self.said(status, PEERS, False, code=3)
        self.assertEqual(said["available"], 0)
        self.assertIn("their disks are full", said["summary"]["text"])

    def test_load(self):
        """Entries are always in flight on slow disks, and no look finds a problem."""

        def write(_, key):
            self.client.put(key, "v").addCallback(write, key)

        for disk in self.cluster.disks.values():
            disk.quality = type(disk.quality)(sync_seconds=0.05)
        for at in range(24):
            write(None, f"key-{at}")
        for _ in range(20):
            self.cluster.run(0.23)
            self.assertEqual(self.said(status, PEERS, False)["summary"]["level"], "good")
            self.assertEqual(self.stats(), (PARTITIONS, 0))
