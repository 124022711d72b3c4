"""Clients and nodes before the oldest supported release are refused, and told what to upgrade."""

from dataclasses import replace

from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.logger import formatEvent, globalLogPublisher
from twisted.protocols import amp

from kvtwist import __version__
from kvtwist.client.connections import links
from kvtwist.errors import HelloRefused, NotDone
from kvtwist.wire.commands import Hello
from kvtwist.wire.connection.connection import Connection
from kvtwist.wire.handshake import PROGRESS_NOTICES, Handshake
from tests.cluster import CLIENT_IP, PORT, MemoryCluster, ip_of
from tests.durable import DurableCase, DurableCluster

NEEDS = f"and kvtwist {__version__} needs 0.11.0 or later: upgrade"
OLD_NODE = f"node-3 at 10.0.0.3:{PORT} runs kvtwist 0.7.0 or older, {NEEDS} the nodes"
NOTICES = ("fragments", "busy-notices", PROGRESS_NOTICES)


class HelloTests(DurableCase):
    def setUp(self):
        self.cluster = MemoryCluster(1)
        self.cluster.found()

    def hello(self, **fields):
        there = TCP4ClientEndpoint(self.cluster.network.host(CLIENT_IP), ip_of(1), PORT)
        program = self.result(connectProtocol(there, amp.AMP()))
        return self.result(program.callRemote(Hello, **Handshake().arguments() | fields))

    def test_who_is_refused(self):
        node = {"name": "node-3", "address": f"10.0.0.3:{PORT}"}
        for said, fields in (
            ("client runs kvtwist 0.3.0 or older", {"features": ["fragments"], "zone": None}),
            ("client runs kvtwist 0.3.0 or older", {"features": ["fragments"]}),
            ("client runs kvtwist 0.4.0", {"features": ["fragments"], "library": "kvtwist 0.4.0"}),
            ("client runs kvtwist 0.10.0", {"features": NOTICES, "library": "kvtwist 0.10.0"}),
            (OLD_NODE, node | {"features": ["fragments"], "zone": None}),
            (OLD_NODE, node | {"features": ["fragments", "cluster-version=5"]}),
            ("runs kvtwist 0.9.0", node | {"features": NOTICES, "library": "kvnode 0.9.0"}),
        ):
            refusal = str(self.assertRaises(HelloRefused, self.hello, **fields))
            self.assertIn(said, refusal)
            self.assertIn(NEEDS, refusal)

    def test_who_is_accepted(self):
        for fields in (
            {},
            {"zone": None},
            {"name": "my program"},
            {"features": [PROGRESS_NOTICES]},
            {"features": ["fragments"], "library": "kvtwist-go 0.1.0"},
            {"library": "kvtwist ².1.0"},
            {"library": "kvtwist 0.11.0"},
            {"features": NOTICES, "library": "kvtwist 0.100.0.dev1"},
            {"features": NOTICES, "library": "kvtwist 1.0.0"},
            {"features": ["fragments", PROGRESS_NOTICES], "name": "node-3"},
        ):
            self.assertEqual(self.hello(**fields)["library"], f"kvnode {__version__}")

    def test_the_client_and_the_log_say_what_to_upgrade(self):
        events = []
        globalLogPublisher.addObserver(events.append)
        self.addCleanup(globalLogPublisher.removeObserver, events.append)
        self.patch(links, "LIBRARY", "kvtwist 0.10.0")
        self.client = self.cluster.client()
        said = f"this client runs kvtwist 0.10.0, {NEEDS} the client's kvtwist"
        self.assertIn(said, str(self.assertRaises(NotDone, self.get, "key")))
        self.assertIn(f"from {CLIENT_IP}: {said}", "".join(map(formatEvent, events)))

    def test_nodes_are_not_taken_for_clients(self):
        """A flooded node closes the connections of clients without busy notices."""
        marked = []
        self.patch(Connection, "drop_when_overdue", marked.append)
        MemoryCluster(2).found()
        self.assertEqual(marked, [])


class OldMemberTests(DurableCase):
    """The handshakes of node-3 name no release, and lack a feature."""

    def setUp(self):
        self.cluster = DurableCluster(3, 4)
        self.found()
        self.old = {"node-3"}

        def as_old(theirs):
            if theirs.name not in self.old:
                return theirs
            return replace(theirs, library="", features=("fragments", "cluster-version=5"))

        def arguments(mine, before=Handshake.arguments):
            return before(as_old(mine))

        self.patch(Handshake, "arguments", arguments)
        self.cluster.crash(3)
        self.restart(3)

    def test_both_nodes_say_what_to_upgrade(self):
        for number in (1, 3):
            self.assertIn(OLD_NODE, self.cluster.nodes[number].peers.unreachable()[0])
        self.assertEqual(self.cluster.fatal_errors, {})

    def test_a_client_says_what_to_upgrade(self):
        self.client = self.cluster.client(3)
        self.assertIn(OLD_NODE, str(self.assertRaises(NotDone, self.get, "key")))

    def test_a_client_uses_the_other_nodes(self):
        for numbers in ((3, 1), (3, 2, 1)):
            self.client = self.cluster.client(*numbers)
            for key in "abcdefgh":
                self.put(key, "value")
                self.assertEqual(self.get(key), b"value")

    def test_after_its_upgrade(self):
        self.put("key", "value")
        self.old.clear()
        self.cluster.crash(3)
        self.restart(3)
        self.cluster.crash(1)
        self.assertEqual(self.get("key"), b"value")
