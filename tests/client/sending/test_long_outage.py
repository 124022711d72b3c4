"""Calls with a long timeout wait through a long outage."""

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Increment
from tests.durable import DurableCluster


class LongOutageTests(SynchronousTestCase):
    def test_each_kind_of_call(self):
        """After 1,024 attempts, a doubled delay does not fit into a float."""
        cluster = DurableCluster(1, partitions=1)
        cluster.found()
        client = cluster.client(timeout_seconds=3600)
        cluster.network.result_of(client.get("key"))
        cluster.crash(1)
        cluster.run(1)  # so no write is sent, whose outcome would be unknown
        calls = [
            client.get("key"),
            client.put("key", "value"),
            client.get_many(["a", "b"]),
            client.transaction(Increment("count")),
            client.update("other", lambda _: "value"),
        ]
        cluster.run(2400)
        for call in calls:
            self.assertNoResult(call)
        cluster.start()
        cluster.run(30)
        for call in calls:
            self.successResultOf(call)
