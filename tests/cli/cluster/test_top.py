"""``kvcli top`` and the nodes' samples, with a simulated cluster."""

import json

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist import __version__
from kvtwist.cli.cluster.top import top
from kvtwist.cli.cluster.top_output import View
from kvtwist.cli.show import Printer
from kvtwist.client import Get, Put
from kvtwist.core.rights import Kind, Principal
from kvtwist.errors import Forbidden, MalformedRequest, Overloaded
from kvtwist.node.monitoring.load_shares import of_request, prefix_of
from kvtwist.node.monitoring.sampler import SAMPLES_MAX
from kvtwist.wire import commands
from kvtwist.wire.codecs.load_codec import read_sample
from kvtwist.wire.handshake import Handshake
from tests.certificates import Certificates
from tests.cli.test_commands import PEERS
from tests.cli.test_show import Console
from tests.cluster import CLIENT_IP, MemoryCluster
from tests.durable import DurableCluster
from tests.gateway.gateways import Gateways


class TopTestCase(SynchronousTestCase):
    def start(self, client, as_json=True, **view):
        self.console = Console(self)
        reactor = self.cluster.network.host(CLIENT_IP)
        running = Deferred.fromCoroutine(
            top(client, Printer(as_json), PEERS, View(**view), reactor)
        )
        self.cluster.network.run(0.3)
        return running

    def result(self, work):
        return self.cluster.network.result_of(work)

    def sample(self, running):
        self.assertEqual(self.result(running), 0)
        self.found = json.loads(self.console.out)
        return self.found

    def counts(self, row):
        names = ("requests", "bytes_in", "bytes_out")
        return tuple(round(row[f"{each}_per_second"] * self.found["seconds"]) for each in names)

    def keys(self):
        return {(each["kind"], each["key"]): self.counts(each) for each in self.found["keys"]}


class MemoryTests(TopTestCase):
    def setUp(self):
        self.cluster = MemoryCluster(3)
        self.cluster.found()
        self.client = self.cluster.client()

    def ask(self, command, **arguments):
        return self.client.ask(self.cluster.addresses[0], command, arguments)

    def test_forwarded_requests(self):
        """Each node gets one, and two of them forward it."""
        self.result(self.client.put("k", "12345"))
        running = self.start(self.client)
        for address in self.cluster.addresses:
            self.result(self.client.ask(address, commands.Get, {"key": b"k"}))
        found = self.sample(running)
        rows = [found, *found["callers"], *found["keys"], *found["partitions"]]
        self.assertEqual([*map(self.counts, rows)], [(3, 3, 15)] * 4)
        self.assertEqual(found["callers"][0]["library"], f"kvtwist {__version__}")
        partition = self.result(self.client.topology()).partition_of(b"k")
        self.assertEqual(found["partitions"][0]["partition"], partition)

    def test_many_keys_and_ranges(self):
        running = self.start(self.client)
        self.result(self.client.put_many({"a:1": "x", "a:2": "yy"}))
        self.result(self.ask(commands.GetMany, keys=[b"a:1", b"a:2"]))
        self.result(self.client.batch(Put("{b}1", "zzz"), Get("{b}1")))
        self.result(self.client.delete_prefix("a:2"))
        self.sample(running)
        self.assertEqual(
            self.keys(),
            {
                ("key", "a:1"): (2, 7, 1),
                ("key", "a:2"): (3, 11, 2),
                ("key", "{b}1"): (1, 11, 3),
                ("scan", "a:2"): (6, 0, 6),  # the first scan looks for queues
                ("scan", "kvtwist-index:a:2"): (3, 0, 0),
            },
        )

    def test_text_stays_text(self):
        running = self.start(self.client, as_json=False)
        self.result(self.ask(commands.Hello, **Handshake(library="\x1b[2J").arguments()))
        self.result(self.ask(commands.Get, key=b"\x1b]0;\n" + b"k" * 500))
        self.result(running)
        self.assertNotIn("\x1b", self.console.out)
        self.assertIn(r"\x1b[2J", self.console.out)
        self.assertIn(r"\x1b]0;\n" + "k" * 123 + "...\n", self.console.out)

    def test_node_is_down(self):
        self.cluster.crash(3)
        found = self.sample(self.start(self.client))
        self.assertEqual((found["nodes"], [*found["missing"]]), (["node-1", "node-2"], ["node-3"]))
        self.assertIn("the load of node-3 is missing", self.console.err)

    def test_live_during_an_outage(self):
        """It goes on at its pace without any node."""
        running = self.start(self.client, as_json=False, is_live=True, seconds=1.0)
        self.cluster.run(2.0)
        for number in (1, 2, 3):
            self.cluster.crash(number)
        self.cluster.run(10.0)
        self.assertNoResult(running)
        self.assertIn(self.console.out.count("(0 nodes"), range(3, 12))

    def test_two_viewers(self):
        """Each has the requests of its own time."""
        first = self.ask(commands.SampleLoad, limit=9, timeout_ms=1000)
        self.result(self.ask(commands.Get, key=b"1"))
        second = self.ask(commands.SampleLoad, limit=9, timeout_ms=3000)
        self.result(self.ask(commands.Get, key=b"2"))
        samples = [self.result(first)]
        self.result(self.ask(commands.Get, key=b"3"))
        samples.append(self.result(second))
        keys = [sorted(key for _, key in read_sample(each).keys) for each in samples]
        self.assertEqual(keys, [[b"1", b"2"], [b"2", b"3"]])

    def test_viewers_that_die(self):
        """Their number is limited, and nothing of them stays on the way of requests."""
        parts = self.cluster.nodes[1]._parts
        table = parts.server._responders[Kind.NODE]
        usual = {**table}
        for _ in range(SAMPLES_MAX):
            self.ask(commands.SampleLoad, limit=1, timeout_ms=60_000).addErrback(lambda _: None)
        self.assertRaises(Overloaded, self.result, self.ask(commands.SampleLoad, limit=1))
        self.assertNotEqual(table, usual)
        for connection in [*parts.assembly.admission.addresses]:
            connection.abort()
        self.cluster.run(0.1)
        self.assertEqual(table, usual)
        self.assertEqual({tally.on_answer for _, _, tally in table.values()}, {None})

    def test_unknown_order(self):
        self.assertRaises(
            MalformedRequest, self.result, self.ask(commands.SampleLoad, limit=1, by="x")
        )


class CertificateTests(TopTestCase):
    def test_callers(self):
        """Only admins see them, also idle ones. A transaction counts once."""
        self.cluster = DurableCluster(3, 4)
        certificates = self.cluster.certificates = Certificates()
        self.cluster.found()
        web, idle = (
            self.cluster.client(cert=certificates.file(Principal(Kind.CLIENT, name, (), (b"",))))
            for name in ("web", "idle")
        )
        self.assertRaises(Forbidden, self.result, self.start(idle))
        self.result(web.put_many(dict.fromkeys("abcdef", "")))
        running = self.start(self.cluster.client(cert=certificates.admin()), all_callers=True)
        self.result(web.transaction(*(Put(key, "12") for key in "abcdef")))
        self.assertEqual(
            {each["name"]: self.counts(each) for each in self.sample(running)["callers"]},
            {"client web": (1, 18, 0), "client idle": (0, 0, 0), "admin anna": (0, 0, 0)},
        )
        self.assertEqual(self.keys(), {("key", key): (1, 3, 0) for key in "abcdef"})


class GatewayTests(TopTestCase):
    def test_each_of_the_peers(self):
        """Gateways know nothing of each other."""
        self.cluster = Gateways(3)
        self.cluster.network.run(1)
        running = self.start(self.cluster.client(1))
        self.result(self.cluster.client(2).put("k", "12"))
        self.result(self.cluster.client(3).get("k"))
        self.sample(running)
        self.assertEqual(self.keys(), {("key", "k"): (2, 4, 2)})


class SharesTests(SynchronousTestCase):
    def test_prefix_of_a_page(self):
        pages = [(b"a:", b"a;"), (b"a:77", b"a;"), (b"a:", b"a:77"), (b"a:", None), (b"a", b"a\0")]
        self.assertEqual([prefix_of(*each) for each in pages], [b"a:", b"a:", b"a:", b"", b"a"])

    def test_malformed_requests(self):
        """The responder must get to refuse them."""
        found = of_request(commands.PutMany, {"keys": [None, b"k"], "values": [None]}, 1)
        self.assertEqual(found.keys, {("key", b""): 0, ("key", b"k"): 1})
        found = of_request(commands.Watch, {"watched": [0, 99], "prefix": None}, 4)
        self.assertEqual(found[1:], ({("watch", b""): 0}, {0: 0}))
