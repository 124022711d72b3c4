"""``import --missing`` writes in bulk, and overwrites nothing on any kind of node."""

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli.show import Printer
from kvtwist.client import Client
from tests.cli.data.test_import import transfer_of
from tests.cli.test_show import Console
from tests.cluster import MemoryCluster
from tests.durable import DurableCluster, replicas_of
from tests.gateway.gateways import Gateways

VALUES = {f"k{number}": "old" for number in range(100)} | {"large": "x" * (2 << 20)}
EXISTING = dict.fromkeys(["k0", "k90", "k91", "large"], "new")


class MissingTests(SynchronousTestCase):
    def single_writes(self, client, network):
        """Import, check the result, and return the number of keys that went one by one."""
        add, singles, console = Client.add, [], Console(self)
        self.patch(Client, "add", lambda *given, **named: singles.append(1) or add(*given, **named))
        text = "".join(f"{key}={value}\n" for key, value in VALUES.items())
        importing = transfer_of(text, only_missing=True)
        self.addCleanup(importing.close)

        async def work():
            await client.put_many(EXISTING)
            await importing.write(client, Printer(False))
            return {item.key.decode(): item.value.decode() async for item in client.scan()}

        self.assertEqual(network.result_of(Deferred.fromCoroutine(work())), VALUES | EXISTING)
        self.assertEqual(console.out, "97 keys written, 4 skipped as existing\n")
        return len(singles)

    def through(self, cluster):
        cluster.found()
        return self.single_writes(cluster.client(), cluster.network)

    def test_disks(self):
        self.assertEqual(self.through(DurableCluster(3, partitions=4)), 0)

    def test_memory(self):
        self.assertEqual(self.through(MemoryCluster(1)), 0)

    def test_gateway(self):
        gateways = Gateways(1)
        self.assertEqual(self.single_writes(gateways.client(1), gateways.network), 0)

    def test_another_leader_takes_over(self):
        """The first leader has lost the request, or only its answer."""
        for is_done in (False, True):
            cluster = DurableCluster(3, partitions=1)
            cluster.found()
            client, result = cluster.client(), cluster.network.result_of
            result(client.put("a", "old"))
            replicas = {n: replicas_of(node).partition(0) for n, node in cluster.nodes.items()}
            (leader,) = (number for number, each in replicas.items() if each.leads)
            follower = replicas_of(cluster.nodes[1 + leader % 3]).partition(0).raft
            before, adding = follower.last_index, client._kv.add_many({b"a": b"new", b"b": b"new"})
            while is_done and follower.last_index == before:
                cluster.run(0.0001)
            self.assertNoResult(adding)
            cluster.crash(leader)
            self.assertEqual(result(adding), {b"a": 0, b"b": result(client.get("b")).version})
