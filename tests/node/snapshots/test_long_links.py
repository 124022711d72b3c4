"""Snapshots between whole nodes, over links that are long or narrow."""

from kvtwist.node.replication.log import compaction
from kvtwist.node.snapshots import receiver, sender
from tests.durable import DurableCase, shorten_logs
from tests.inside import partitions_of

VALUE_BYTES = 1 << 16


class LinkCase(DurableCase):
    size = 3

    def leave_behind(self, count):
        """Returns the node that leads, and one that lacks so many values."""
        shorten_logs(self, 4)
        self.patch(compaction, "HELD_LOG_FACTOR", 1)
        self.cluster.run(3.0)
        hosts = {n: partitions_of(each)._host for n, each in self.cluster.nodes.items()}
        away, _, leader = sorted(hosts, key=lambda n: hosts[n].node_status().leads)
        self.cluster.crash(away)
        self.cluster.run(3.0)
        for at in range(count):
            self.put(f"key-{at}", "v" * VALUE_BYTES)
        self.cluster.run(1.0)
        return leader, away

    def snapshots(self, leader, away, seconds):
        events = []
        partitions_of(self.cluster.nodes[leader])._host._events.listen(events.append)
        self.cluster.start_node(away)
        self.cluster.run(seconds)
        return [each.fields for each in events if each.kind == "snapshot"]


class LongLinkTests(LinkCase):
    partitions = 1

    def copy(self, leader, away, seconds):
        """Returns the bytes per second of the snapshot."""
        (sent,) = self.snapshots(leader, away, seconds)
        self.assertEqual(sent["result"], "done")
        return sent["bytes"] / sent["seconds"]

    def test_a_long_round_trip(self):
        leader, away = self.leave_behind(400)
        self.cluster.network.delay_seconds = lambda *_: 0.075
        self.assertGreater(self.copy(leader, away, 8.0), 8 << 20)

    def test_a_narrow_link(self):
        """Pieces do not queue in front of other requests on the link."""
        leader, away = self.leave_behind(60)
        self.cluster.network.bytes_per_second = 500_000
        clock, send, seconds = self.cluster.network.clock, sender._send_piece, []

        def timed(*arguments, **options):
            def note(answer, began=clock.now):
                seconds.append(clock.now - began)
                return answer

            return send(*arguments, **options).addCallback(note)

        self.patch(sender, "_send_piece", timed)
        self.assertGreater(self.copy(leader, away, 15.0), 400_000)
        self.assertLess(max(seconds), 0.4)

    def test_a_receiver_that_names_no_limit(self):
        """It refuses a second piece."""
        leader, away = self.leave_behind(20)
        offer = receiver.SnapshotReceiver._offer
        self.patch(
            receiver.SnapshotReceiver,
            "_offer",
            lambda *arguments: {"transfer": offer(*arguments)["transfer"]},
        )
        self.patch(receiver, "PIECES_MAX", 0)
        self.copy(leader, away, 5.0)


class SharedLinkTests(LinkCase):
    partitions = 4

    def test_transfers_take_turns(self):
        """One that waited for the end of the other would be given up as idle."""
        leader, away = self.leave_behind(100)
        self.cluster.network.bytes_per_second = 500_000
        self.patch(receiver, "IDLE_SECONDS_MAX", 1.5)
        self.patch(receiver, "INCOMING_MAX", 4)  # the other leader has two, too
        results = [each["result"] for each in self.snapshots(leader, away, 20.0)]
        self.assertEqual(results, ["done"] * max(2, len(results)))
