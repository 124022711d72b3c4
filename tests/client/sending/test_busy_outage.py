"""A client whose nodes are busy while some partitions are down."""

from itertools import cycle, islice

from kvtwist.errors import NotDone, OutcomeUnknown, Unavailable
from tests.client.sending.test_busy_nodes import BusyCase


class CutOffNodeTests(BusyCase):
    size, groups = 3, "one"

    def test_a_short_call_leaves_a_busy_node_that_knows_no_leader(self):
        self.be_busy(0.05)
        self.put("a", "1")
        partition = self.client._kv.runner.leaders.locate(b"a")
        busy, call = partition.route, self.client.with_timeout(1).get("a")
        busy.link.reroute(call, Unavailable("there is no leader"))
        self.assertIsNot(partition.route, busy)
        self.assertEqual(self.result(call).value, b"1")


class DeadPartitionTests(BusyCase):
    size, copies, partitions, groups = 3, 1, 16, "each"

    def test_they_do_not_throttle_the_others(self):
        keys, locate = [b"%d" % at for at in range(100)], self.client._kv.runner.leaders.locate
        self.result(self.client.put_many(dict.fromkeys(keys, "")))
        dead = [key for key in keys if locate(key).route.member == "node-3"]
        healthy = [key for key in keys if key not in dead]
        self.cluster.crash(3)
        self.be_busy(0.3)
        calls = []
        for bad, good in islice(zip(cycle(dead), cycle(healthy)), 80):
            self.client.put(bad, "").addErrback(
                lambda failure: failure.trap(NotDone, OutcomeUnknown)
            )
            began = self.clock.now
            calls.append(self.client.put(good, "").addCallback(self.seconds_since, began))
            self.cluster.run(0.1)
        self.cluster.run(5.5)
        seconds = [*map(self.successResultOf, calls)]
        self.assertLess(max(seconds), 1.0)

    def seconds_since(self, _, began):
        return self.clock.now - began
