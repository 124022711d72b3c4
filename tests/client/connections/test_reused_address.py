"""A member restarts at the address of a dead one: a column of the table, and all reports."""

import json
from dataclasses import replace

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli.cluster.events import events
from kvtwist.cli.cluster.survey import survey_of
from kvtwist.cli.cluster.top import top
from kvtwist.cli.cluster.top_output import View
from kvtwist.cli.show import Printer
from kvtwist.core.address import Address
from kvtwist.core.rights import Kind, Principal
from kvtwist.core.status.status import status_object
from kvtwist.errors import NotSent
from kvtwist.web.source import ClusterSource
from kvtwist.wire import commands
from kvtwist.wire.survey import Survey
from tests.cli.cert.test_revocation import RevocationCase
from tests.cli.test_commands import PEERS
from tests.cli.test_show import Console
from tests.client.connections import test_table
from tests.client.connections.test_reach import ReachCase
from tests.cluster import CLIENT_IP
from tests.inside import asker_of, router_of


def reuse(cluster):
    """Kill node-3, and restart node-2 at its address."""
    cluster.crash(3)
    cluster.crash(2)
    cluster.start_node(2, listen=cluster.addresses[2])
    cluster.run(10)


class ColumnTests(SynchronousTestCase):
    seed, seconds_max, may_fail = test_table.TableTests.seed, test_table.SECONDS_MAX, ()
    assert_all_go_on = test_table.TableTests.assert_all_go_on

    def test_reused_address(self):
        def strike(cluster, node):
            dead, moved = cluster._machines[node.name], cluster._machines["node-2"]
            dead.crash("killed")
            moved.crash("killed")
            moved.ip, moved.config = dead.ip, replace(moved.config, listen=dead.address)
            moved.start()

        self.assert_all_go_on(strike)


class ReportTests(ReachCase):
    def setUp(self):
        super().setUp()
        self.found()
        reuse(self.cluster)
        self.client, self.host = self.cluster.client(), self.network.host(CLIENT_IP)
        self.members = self.result(self.cluster.client().topology()).members

    def test_status(self):
        askers = [asker_of(each).ask for each in self.cluster.nodes.values()]
        for survey in (survey_of(self.client), *map(Survey, askers)):
            self.result(survey.ask_everything(self.cluster.addresses[::2]))
            nodes = sorted(
                (each["name"], each["answers"]) for each in status_object(survey)["nodes"]
            )
            self.assertEqual(nodes, [("node-1", True), ("node-2", True), ("node-3", False)])
            self.assertEqual(survey.silent(), {"node-3": "node-2 is there now"})
            self.assertEqual(survey._connected(), set())

    def test_a_caller_that_wakes_while_its_link_is_dropped(self):
        """Seed 583920463 of the simulator: each later ``ask`` there raised `KeyError`."""
        self.result(self.client.topology())
        links, nowhere = self.client._kv.links, Address(self.cluster.addresses[0].host, 9)
        self.assertRaises(NotSent, self.result, self.client.ask(nowhere, commands.Ping, {}))
        link = links.link_to(nowhere)
        stop = link.stop  # during a lookup of its name, that wakes the callers
        self.patch(link, "stop", lambda: (stop(), links.to(nowhere)))
        links.drop_unused()
        self.assertRaises(NotSent, self.result, self.client.ask(nowhere, commands.Ping, {}))

    def test_top(self):
        console = Console(self)
        self.result(top(self.client, Printer(True), PEERS, View(), self.host))
        self.assertEqual(json.loads(console.out)["missing"], {"node-3": "node-2 is there now"})

    def test_events(self):
        console, host = Console(self), self.host
        self.result(events(self.client, Printer(False), PEERS, False, False, host, host.seconds))
        self.assertRegex(console.err, "events of node-3 are missing: .* node-2 is there now")

    def test_ask(self):
        """The client has no map yet."""
        _, moved, dead = self.members
        for target in (moved, dead.address):
            answer = self.result(self.client.ask(target, commands.Status, {}))
            self.assertEqual(answer["name"], "node-2")
        self.assertRaises(NotSent, self.result, self.client.ask(dead, commands.Status, {}))

    def test_a_node_forwards_nothing_to_the_wrong_member(self):
        router = router_of(self.cluster.nodes[1])
        work = router.forward(
            commands.Get, {"key": b"k"}, self.members[2], [], router.seconds() + 1
        )
        error = self.assertRaises(NotSent, self.result, work)
        self.assertIn("node-2 is there now", str(error))


class DashboardTests(ReachCase):
    def test_each_event_arrives_once(self):
        self.found()
        seen, host = [], self.network.host(CLIENT_IP)
        source = ClusterSource(host, self.cluster.client().ask, lambda: self.cluster.addresses)
        source.follow(seen.append)
        self.result(source.look())
        self.cluster.run(2)
        seen.clear()
        reuse(self.cluster)
        self.result(source.look())
        self.cluster.run(2)
        numbers = [each.number for each in seen if each.node == "node-2"]
        self.assertEqual(numbers, [*range(1, max(numbers) + 1)])
        self.assertEqual([each.name for each in source._reader.problems], ["node-3"])


class RevocationTests(RevocationCase):
    def test_a_refusal_does_not_confirm_for_the_dead_member(self):
        reuse(self.cluster)
        cert = self.certificates.file(Principal(Kind.ADMIN, "self"))
        self.operator = self.cluster.client(cert=cert)
        self.assertEqual(self.revoke(self.note(cert)), 5)
        self.assertIn("node-3 (", self.console.err)
