"""Calls with one attempt, on new TLS connections with a long round trip."""

from kvtwist.cli.cluster.events import events
from kvtwist.cli.cluster.members import member_list, show_settings
from kvtwist.cli.cluster.ring import where
from kvtwist.cli.cluster.status import status
from kvtwist.cli.cluster.top import top
from kvtwist.cli.cluster.top_output import View
from kvtwist.cli.policies import Known, ask_members
from kvtwist.cli.show import Printer
from kvtwist.core.rights import Kind, Principal
from kvtwist.wire import commands
from tests.cli.test_show import Console
from tests.client.connections.test_reach import ReachCase
from tests.cluster import CLIENT_IP, ip_of


class DistantTests(ReachCase):
    round_trip_seconds = 0.3

    def setUp(self):
        super().setUp()
        self.found(is_secure=True)
        self.cluster.run(3)
        self.cert = self.cluster.certificates.file(Principal(Kind.ADMIN, "admin"))
        self.far = {ip_of(at) for at in (1, 2, 3)}
        self.network.delay_seconds = lambda *ends: (
            self.round_trip_seconds / 2 if CLIENT_IP in ends and self.far & {*ends} else 0.001
        )

    def client(self, *numbers):
        return self.cluster.client(*numbers, cert=self.cert, timeout_seconds=30)

    def answering(self, client):
        return [each["answers"] for each in self.status(client)["nodes"]]

    def test_commands(self):
        host, peers = self.network.host(CLIENT_IP), str(self.cluster.addresses[0])
        for command, *arguments in (
            (status, peers, False),
            (events, peers, False, False, host, host.seconds),
            (member_list, peers),
            (top, peers, View(), host),
            (where, b"key", peers),
            (show_settings, peers),
        ):
            console, client = Console(self), self.client(1)
            self.assertEqual(self.result(command(client, Printer(False), *arguments)), 0)
            self.assertEqual(console.err, "")
            self.assertNotIn("no answer", console.out)
            client.close()

    def test_calls(self):
        address = self.cluster.addresses[0]
        if self.round_trip_seconds < 0.5:  # its limit for TCP
            self.result(self.client(1).status(address))
        self.result(self.client(1).ask(address, commands.Ping, {}))
        client = self.client(1)
        answers = self.result(ask_members(client, self.result(client.topology()).members))
        self.assertEqual([*map(type, answers.values())], [Known] * 3)
        began = self.network.clock.now
        self.result(client.topology())
        self.assertLess(self.network.clock.now - began, 1.5 * self.round_trip_seconds)

    def test_only_one_member_is_distant(self):
        self.far = {ip_of(3)}
        self.assertEqual(self.answering(self.client()), [True] * 3)

    def test_tunnels(self):
        self.wall(2, 3)
        self.assertEqual(self.answering(self.client(1)), [True] * 3)

    def test_a_frozen_member_does_not_get_the_timeout(self):
        self.network.host(ip_of(3)).freeze()
        began = self.network.clock.now
        self.assertEqual(self.answering(self.client()), [True, True, False])
        self.assertLess(self.network.clock.now - began, 1.5 + 8 * self.round_trip_seconds)


class VeryDistantTests(DistantTests):
    round_trip_seconds = 0.6
