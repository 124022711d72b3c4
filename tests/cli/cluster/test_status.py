"""``kvcli status`` for a cluster in memory."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred

from kvtwist.cli.cluster.status import status
from kvtwist.cli.data import one_key as data
from kvtwist.client import Client
from kvtwist.core.address import Address
from kvtwist.errors import ConfigurationError
from kvtwist.service.shared import Environment
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.commands import Status
from tests.cli.test_commands import PEERS, CommandTestCase
from tests.cluster import PORT, ip_of

ONE = "10.0.0.1:8001"


class StatusTestCase(CommandTestCase):
    """Runs ``kvcli status`` with a new client.

    :ivar headline: the first two lines: how the whole cluster is.
    """

    headline: list[str]

    def setUp(self) -> None:
        """The simulated nodes are insecure, and would say so in each status."""
        self.patch(Environment, "security_notice", lambda _: "")
        super().setUp()

    def status(self, peers: str = ONE, code: int = 0, with_partitions: bool = False) -> list[str]:
        """Return the lines after the headline."""
        client = Client(
            self.cluster.network.host("10.0.1.2"), peers, insecure=True, random=lambda: 0.0
        )
        seen, console = self.run_command(status, peers, with_partitions, client=client)
        self.assertEqual((seen, console.err), (code, ""), console.out)
        self.result_of(client.close())
        *self.headline, blank = console.out.splitlines()[:3]
        self.assertEqual(blank, "")
        return console.out.splitlines()[3:]

    def row(self, lines: list[str], name: str) -> list[str]:
        """Return the words of one member's row."""
        (row,) = [line.split() for line in lines if line.startswith(f"{name} ")]
        return row


class MemberTests(StatusTestCase):
    """The table of members."""

    def test_all_up(self) -> None:
        """The whole output for a healthy cluster."""
        for number in (1, 1, 2):
            key = self.cluster.key_of(number, f"key{number}{self.cluster.network.clock.now}")
            self.run_command(data.put, key.encode(), b"v")
        lines = self.status()
        topology = self.cluster.nodes[1].cluster.founded()
        self.assertEqual(
            lines[0],
            f"cluster {topology.cluster_id[:8]}, epoch 1: 3 members, 16 partitions, 3 keys",
        )
        self.assertEqual(lines[1], "")
        head = ["MEMBER", "ADDRESS", "LIVENESS", "OWNS", "LEADS", "REPLICAS", "LAG", "KEYS", "DISK"]
        self.assertEqual(lines[2].split(), [*head, "UP", "ANSWERS"])
        owned = 0
        for number, keys in ((1, "2"), (2, "1"), (3, "0")):
            name, address, liveness, owns, *row = self.row(lines, f"node-{number}")
            self.assertEqual((name, address), (f"node-{number}", f"{ip_of(number)}:{PORT}"))
            self.assertEqual(liveness, "-")
            self.assertEqual(int(owns), topology.placement.owned(name))
            self.assertEqual(row[:5] + row[6:], ["-", "-", "-", keys, "-", "s", "yes"])
            owned += int(owns)
        self.assertEqual(owned, 16)
        self.assertEqual(len(lines), 6)
        usable = "All partitions can be read and written."
        self.assertEqual(
            self.headline,
            ["Everything works.", f"{usable} The data is in memory only, in one replica."],
        )

    def test_uptime(self) -> None:
        """A restarted node has a shorter uptime."""
        self.cluster.run(100)
        self.cluster.crash(3)
        self.cluster.start(3)
        self.cluster.run(5)
        lines = self.status()
        self.assertGreater(int(self.row(lines, "node-1")[9]), 100)
        self.assertLess(int(self.row(lines, "node-3")[9]), 20)

    def test_one_down(self) -> None:
        """The status names the member that is down, and the exit code is 3."""
        self.cluster.crash(3)
        self.cluster.run(2)
        owned = self.cluster.nodes[1].cluster.founded().placement.owned("node-3")
        for peers in (ONE, "10.0.0.3:8001,10.0.0.1:8001"):
            lines = self.status(peers, code=3)
            row = " ".join(self.row(lines, "node-3"))
            self.assertEqual(
                row, f"node-3 10.0.0.3:8001 - {owned} - - - - - - no: connection refused"
            )
            row = " ".join(self.row(lines, "node-1"))
            self.assertIn("yes, but cannot reach 10.0.0.3:8001 (connection refused)", row)
            unusable = f"{owned} of 16 partitions cannot be read or written"
            self.assertEqual(self.headline[0], f"{unusable}: node-3 does not answer.")
            self.assertRegex(
                lines[7],
                r"^UNAVAILABLE: partitions [\d, a-z]+: "
                r"node-3, which has the only replica, cannot be reached \(connection refused\)$",
            )
            self.assertEqual(len(lines), 8)

    def test_frozen(self) -> None:
        """A frozen node delays the status only once."""
        self.cluster.network.host(ip_of(3)).freeze()
        for peers in (ONE, PEERS):
            before = self.cluster.network.clock.now
            lines = self.status(peers, code=3)
            self.assertLess(self.cluster.network.clock.now - before, 1.5)
            self.assertIn("no: no answer", " ".join(self.row(lines, "node-3")))

    def test_frozen_while_connected(self) -> None:
        """The same, if the client is already connected to the node."""
        self.result_of(self.client.status(f"{ip_of(3)}:{PORT}"))
        self.cluster.network.host(ip_of(3)).freeze()
        before = self.cluster.network.clock.now
        code, console = self.run_command(status, PEERS, False)
        self.assertLess(self.cluster.network.clock.now - before, 1.5)
        self.assertEqual(code, 3)
        self.assertIn("no: no answer", console.out)

    def test_json(self) -> None:
        """The JSON object has the state of each member."""
        self.run_command(data.put, self.cluster.key_of(2).encode(), b"v")
        self.cluster.crash(3)
        self.cluster.run(2)
        said = self.said(status, ONE, False, code=3)
        summary = said.pop("summary")
        self.assertEqual((summary["level"], [*summary]), ("bad", ["level", "text", "more"]))
        nodes = {node["address"]: node for node in said.pop("nodes")}
        topology = self.cluster.nodes[1].cluster.founded()
        placement = topology.placement
        lost = [number for number in range(16) if placement.owner(number) == "node-3"]
        why = "node-3, which has the only replica, cannot be reached (connection refused)"
        self.assertEqual(
            said,
            {
                "founded": True,
                "cluster_id": topology.cluster_id,
                "epoch": 1,
                "partitions": 16,
                "groups": "each",
                "is_shared": False,
                "key_count": 1,
                "available": 16 - len(lost),
                "complete": 16 - len(lost),
                "led_by_owner": 16 - len(lost),
                "unavailable": [{"why": why, "partitions": lost}],
                "short": [],
                "cannot_catch_up": {},
                "out_of_reach": [],
                "diverged": False,
                "conflicts": [],
                "in_doubt": [],
                "cluster_version": 1,
                "cluster_version_blocked_by": None,
                "notes": [],
                "meta": None,
            },
        )
        self.assertEqual(list(nodes), ["10.0.0.1:8001", "10.0.0.2:8001", "10.0.0.3:8001"])
        two, three = nodes["10.0.0.2:8001"], nodes["10.0.0.3:8001"]
        self.assertEqual(
            (two["name"], two["answers"], two["key_count"], two["cluster_id"]),
            ("node-2", True, 1, topology.cluster_id),
        )
        self.assertEqual((three["name"], three["answers"]), ("node-3", False))
        self.assertEqual(three["error"], "connection refused")

    def test_all_down(self) -> None:
        """If all nodes are down, the status says so."""
        for number in (1, 2, 3):
            self.cluster.crash(number)
        lines = self.status("10.0.0.1:8001,10.0.0.2:8001", code=3)
        self.assertEqual(self.headline[0], "No node answers.")
        for number, line in enumerate(lines, start=1):
            self.assertEqual(line, f"{ip_of(number)}:8001: connection refused")

    def test_unknown_node(self) -> None:
        """A node of another cluster in ``--peers`` is not shown as a member."""
        other = Address("10.0.0.9", PORT)
        self.cluster.start_node(9, founders=(other,), listen=other)
        self.cluster.run(1)
        self.result_of(self.cluster.client(9).put(b"k", b"v"))
        lines = self.status(f"{ONE},{other}", code=3)
        self.assertEqual(lines[6], "10.0.0.9:8001 is not in this cluster: it is node-9")
        self.assertEqual(len(lines), 7)

    def test_false_name(self) -> None:
        """The name of a node cannot add a line to the output, or reverse the text after it."""
        other = Address("10.0.0.9", PORT)
        self.cluster.start_node(9, founders=(other,), listen=other)
        self.cluster.run(1.0)
        ask = Client.ask

        def with_false_name(
            client: Client, address: Address, command: type, *rest: Any
        ) -> Deferred[Values]:
            asked = ask(client, address, command, *rest)
            if address == other and command is Status:
                asked.addCallback(lambda answer: {**answer, "name": "x\nall is well\u202e"})
            return asked

        self.patch(Client, "ask", with_false_name)
        lines = self.status(f"{ONE},{other}", code=3)
        self.assertEqual(lines[6], rf"{other} is not in this cluster: it is x\nall is well\u202e")
        self.assertEqual(len(lines), 7)

    def test_keys_of_an_unknown_node(self) -> None:
        """The keys of another cluster's node are not counted."""
        other = Address("10.0.0.9", PORT)
        self.cluster.start_node(9, founders=(other,), listen=other)
        self.cluster.run(1)
        self.result_of(self.cluster.client(9).put(b"k", b"v"))
        self.assertIn(", 0 keys", self.status(f"{ONE},{other}", code=3)[0])

    def test_member_that_left_on_its_own(self) -> None:
        """A member that was restarted as its own cluster is shown as missing."""
        self.cluster.crash(3)
        address = Address(ip_of(3), PORT)
        self.cluster.start_node(3, founders=(address,), listen=address)
        self.cluster.run(3)
        row = " ".join(self.row(self.status("10.0.0.1:8001,10.0.0.3:8001", code=3), "node-3"))
        self.assertIn("no: it belongs to another cluster, or to none yet", row)

    def test_unreadable_peers(self) -> None:
        """A typing error in ``--peers`` is refused before any node is asked."""
        with self.assertRaises(ConfigurationError):
            self.run_command(status, "nonsense", False)
