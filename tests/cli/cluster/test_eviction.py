"""Status and the metrics show eviction, but only a cluster with evictable keys gets more lines."""

import json
from contextlib import redirect_stdout
from io import StringIO

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli.cluster.status import status
from kvtwist.cli.exit_codes import EXIT_OK
from kvtwist.cli.show import Printer
from kvtwist.core.address import Address
from kvtwist.core.eviction import EVICTABLE_PREFIX
from kvtwist.core.words import size
from kvtwist.errors import ConfigurationError
from kvtwist.node.limits import Limits
from kvtwist.service import Node, NodeConfig
from tests.client.recipes.case import start
from tests.cluster import MemoryCluster, ip_of
from tests.gateway.gateways import Gateways
from tests.web.test_node import HTTP_PORT, get

BOUND = 4_000_000
SHARE = BOUND // 4


class StatusCase(SynchronousTestCase):
    def status(self, as_json=False):
        with redirect_stdout(StringIO()) as out:
            call = start(status(self.client, Printer(as_json=as_json), self.peers, False))
            self.assertEqual(self.network.result_of(call), EXIT_OK)
        return json.loads(out.getvalue()).get("eviction") if as_json else out.getvalue()

    def put(self, name, size_bytes):
        self.network.result_of(self.client.put(EVICTABLE_PREFIX + name, bytes(size_bytes)))
        self.network.run(1)


class MemberTests(StatusCase):
    def start(self, *bounds):
        self.cluster = cluster = MemoryCluster(len(bounds), partitions=4)
        for number, bound in enumerate(bounds, 1):
            http = Address(ip_of(number), HTTP_PORT)
            cluster.start_node(number, limits=Limits(evictable_bytes_max=bound), http=http)
        self.network, self.client = cluster.network, cluster.client()
        self.peers = ",".join(map(str, cluster.addresses))
        self.network.run(3)
        self.network.result_of(self.client.put("other", ""))

    def metrics(self):
        lines = get(self.cluster, 1, "/metrics")[1].splitlines()
        pairs = (each.split() for each in lines if each.startswith("kvtwist_evict"))
        return {name.removeprefix("kvtwist_"): float(value) for name, value in pairs}

    def test_bound_size_and_evictions(self):
        self.start(BOUND)
        self.assertNotIn("evict", self.status())
        self.assertIsNone(self.status(True))
        for number in range(15):  # the bound holds thirteen
            self.put(b"{tag}%d" % number, 300_000)
        found = self.status(True)
        evicted = 15 - self.network.result_of(self.client.count(EVICTABLE_PREFIX))
        self.assertGreaterEqual(evicted, 2)
        self.assertEqual(found["size_bytes"] // 300_000, 15 - evicted)
        self.assertEqual((found["bytes_max"], found["evicted_keys"]), (BOUND, evicted))
        self.assertEqual((found["not_evicting"], found["notes"]), ([], []))
        used = size(found["size_bytes"])
        self.assertIn(f"\nevictable keys: {used} of 4 MB, {evicted} evicted\n", self.status())
        self.assertEqual(
            self.metrics(),
            {
                "evictable_max_bytes": BOUND,
                "evictable_bytes": found["size_bytes"],
                "evicted_keys_total": evicted,
                "evicted_oversized_keys_total": 0,
            },
        )

    def test_a_value_over_the_share(self):
        self.start(BOUND)
        self.put(b"a", SHARE + 1)
        text = self.status()
        self.assertIn("\nevictable keys: 0 KB of 4 MB, 1 evicted\n", text)
        self.assertRegex(
            text, "1 value was evicted at once .* 1,000,000 bytes: .*raise --evictable"
        )
        self.assertEqual(self.status(True)["oversized_keys"], 1)
        self.assertEqual(self.metrics()["evicted_oversized_keys_total"], 1)

    def test_bounds_that_differ(self):
        self.start(BOUND, 2 * BOUND)
        self.assertNotIn("evict", self.status())
        self.put(b"a", 10)
        self.assertIn(
            "differ (4,000,000 bytes on node-1; 8,000,000 bytes on node-2)", self.status()
        )
        self.assertEqual(self.status(True)["bytes_max"], 2 * BOUND)

    def test_members_without_a_bound(self):
        self.start(0, 0)
        self.patch(self.client, "with_timeout", None)  # status looks for no key
        self.assertNotIn("evict", self.status())
        self.assertIsNone(self.status(True))
        self.put(b"a", 10)
        self.assertIn(
            "nothing is evicted in the partitions led by node-1 and node-2, so evictable keys can "
            "take all the room: give all nodes the same --evictable-bytes-max\n",
            self.status(),
        )
        found = self.status(True)
        self.assertEqual((found["is_in_use"], found["bytes_max"]), (True, None))
        self.assertEqual(self.metrics(), {})

    def test_one_member_without_a_bound(self):
        self.start(BOUND, 0)
        self.put(b"a", 10)
        self.assertIn("nothing is evicted in the partitions led by node-2, so", self.status())


class GatewayTests(StatusCase):
    def setUp(self):
        gateways = Gateways(1)
        self.network, self.client = gateways.network, gateways.client(1)
        self.peers = str(gateways.nodes[1].cluster.me.address)
        self.engine = gateways.engine
        self.network.run(2)

    def test_nothing_is_evicted(self):
        self.assertNotIn("evict", self.status())
        self.assertEqual(self.status(True)["not_evicting"], ["gate-1"])
        self.put(b"a", 10)
        self.assertIn("\na gateway evicts nothing, so evictable keys can fill", self.status())

    def test_a_bound_is_refused(self):
        limits = Limits(evictable_bytes_max=BOUND)
        with self.assertRaisesRegex(ConfigurationError, "leave out --evictable-bytes-max"):
            address = Address(ip_of(2), 8001)
            config = NodeConfig("gate-2", address, engine="etcd://x", limits=limits, insecure=True)
            host = self.network.host(address.host)
            Node(host, config, open_engine=lambda *_: self.engine).startService()
