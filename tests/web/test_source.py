"""What the page learns from the nodes."""

from __future__ import annotations

from kvtwist.core.address import Address
from kvtwist.core.events import Event
from kvtwist.core.status.dashboard_messages import ClusterView
from kvtwist.web.source import ClusterSource
from tests.cluster import CLIENT_IP, ip_of
from tests.durable import DurableCase


class SourceTests(DurableCase):
    """Three nodes."""

    size = 3

    def test_a_member_has_moved(self) -> None:
        """The page gets the events of a member that returns at another address."""
        host = self.cluster.network.host(CLIENT_IP)
        source = ClusterSource(host, self.client.ask, lambda: self.cluster.addresses)
        events: list[Event] = []
        stop = source.follow(events.append)
        self.cluster.run(3.0)
        events.clear()
        self.cluster.crash(3)
        self.cluster.start_node(3, listen=Address(ip_of(3), 9001))
        self.cluster.run(3.0)
        self.result(source.look())
        self.cluster.run(3.0)
        stop()
        self.assertIn(("node-3", "started"), {(each.node, each.kind) for each in events})

    def test_rates(self) -> None:
        """Each look shows the requests of the time since the last one."""
        client = self.client
        source = ClusterSource(
            self.cluster.network.host(CLIENT_IP), client.ask, lambda: self.cluster.addresses
        )
        views: list[ClusterView] = []
        for requests in (0, 10, 0):
            for number in range(requests):
                self.put(f"key{number}", "value")
            self.cluster.run(3.0)
            views.append(self.result(source.look()))
        self.assertEqual(
            [bool((view.rates or {})["writes"]) for view in views], [False, True, False]
        )
        self.assertGreater(views[1].rates["sync_ms"], 0)

    def test_details(self) -> None:
        """Of a node that is down, only the address is known. It stays down when all are."""
        host, down = self.cluster.network.host(CLIENT_IP), {"node-3": "down"}
        source = ClusterSource(host, self.client.ask, lambda: self.cluster.addresses, lambda: down)
        self.put("key", "v" * 50_000)
        self.cluster.run(0.5)
        self.cluster.crash(3)
        first, _, third = self.result(source.look()).details.values()
        self.assertEqual(
            (first["keys"], first["data_bytes"], first["uptime_minutes"]), (1, 50_000, 0)
        )
        self.assertEqual(third, {"address": str(self.cluster.addresses[2])})
        self.cluster.crash(1)
        self.cluster.crash(2)
        view = self.result(source.look())
        self.assertEqual((view.nodes["node-3"].state, view.rates["writes"]), ("down", 0))
