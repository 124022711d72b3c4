"""Requests to change the map, when the controller fails."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred

from kvtwist.core.cluster.groups import META
from kvtwist.core.cluster.topology import Topology
from kvtwist.core.controller import members
from kvtwist.core.controller.seen import Seen
from kvtwist.errors import ConfigurationError, OutcomeUnknown, Refused, Unavailable
from kvtwist.node.controller.map_requests import MapRequests
from kvtwist.wire.commands import ChangeMap
from tests.cluster import ip_of
from tests.durable import DurableCase, replicas_of
from tests.inside import controller_of


class MapRequestTests(DurableCase):
    size = 3

    def setUp(self) -> None:
        super().setUp()
        controls = {
            number: replicas_of(node).all()[META].leads
            for number, node in self.cluster.nodes.items()
        }
        self.first, self.second, self.controller = sorted(controls, key=controls.__getitem__)

    def pause(self, *numbers: int) -> None:
        self.result(self.cluster.client(*numbers).change_map("pause"))

    def test_the_controller_is_new(self) -> None:
        """The client asks again until there is one."""
        self.cluster.crash(self.controller)
        self.pause(self.first)
        self.cluster.run(1.5)
        self.assertTrue(self.cluster.nodes[self.first].cluster.founded().is_paused)

    def test_without_a_majority(self) -> None:
        """The controller may have written the map already. So the outcome is unknown."""
        for number in (self.first, self.second):
            self.cluster.network.host(ip_of(number)).freeze()
        with self.assertRaises(OutcomeUnknown):
            self.pause(self.controller)

    def test_without_a_controller(self) -> None:
        """If no node has taken the request, nothing was done."""
        self.cluster.crash(self.controller)
        self.cluster.crash(self.first)
        self.cluster.run(5.0)
        with self.assertRaises(Unavailable):
            self.pause(self.second)

    def test_a_refusal_after_an_unknown_attempt(self) -> None:
        """A change can become impossible after it was written, as when another member is lost."""
        node, pause = self.cluster.nodes[self.controller], members.pause
        lose = replicas_of(node).all()[META].lose_proposals

        def only_once(topology: Topology) -> Topology:
            if topology.is_paused:
                raise Refused("not any more")
            host = self.cluster.network.host(ip_of(self.controller))
            host.callLater(0, lose, OutcomeUnknown("the leader was deposed"))
            return pause(topology)

        self.patch(members, "pause", only_once)
        address = self.cluster.addresses[self.first - 1]
        with self.assertRaisesRegex(OutcomeUnknown, "not any more"):
            self.result(self.client.ask(address, ChangeMap, {"change": "pause", "subjects": []}))
        self.assertTrue(node.cluster.founded().is_paused)

    def test_a_faulty_request(self) -> None:
        """A request that causes an error fails alone. The next ones are carried out."""

        def faulty(topology: Topology, _: Seen) -> Topology:
            raise ConfigurationError(f"epoch {topology.epoch}")

        controller: Any = controller_of(self.cluster.nodes[self.controller])
        with self.assertRaises(ConfigurationError):
            self.result(controller._meta_group.change(faulty))
        self.pause(self.controller)
        self.assertEqual(self.cluster.fatal_errors, {})


class FrozenControllerTests(DurableCase):
    size = 6

    def test_a_node_without_the_meta_group(self) -> None:
        """It asks a frozen member last, because that one would not answer."""
        voters = self.cluster.nodes[1].cluster.founded().groups[META].members
        (outside,) = (number for number in self.cluster.nodes if f"node-{number}" not in voters)
        self.cluster.network.host(ip_of(int(voters[0][-1]))).freeze()
        self.cluster.run(2.0)
        changed = self.cluster.client(outside).change_map("pause")
        self.cluster.run(0.5)
        self.successResultOf(changed)


class LeavingVoterTests(DurableCase):
    size = 4

    def test_it_leaves_while_another_one_is_asked(self) -> None:
        """The request goes on to the next voter."""
        voters = self.cluster.nodes[1].cluster.founded().groups[META].members
        ask, held, asked = MapRequests._ask, Deferred(), []

        async def late(requests, name, arguments, *rest):
            if arguments["change"] == "pause":
                asked.append(name)
                if len(asked) == 2:
                    await held
                if len(asked) <= 2:
                    raise Unavailable("for a test")
            return await ask(requests, name, arguments, *rest)

        self.patch(MapRequests, "_ask", late)
        number = int(voters[0][-1])
        client, node = self.cluster.client(number, timeout_seconds=60), self.cluster.nodes[number]
        pause = {"change": "pause", "subjects": [], "timeout_ms": 60_000}
        pausing = client.ask(self.cluster.addresses[number - 1], ChangeMap, pause)
        self.cluster.run(0.5)
        self.result(client.change_map("decommission", voters[1]))
        while len(node.cluster.founded().members) == self.size:
            self.assertNoResult(pausing)
            self.cluster.run(0.1)
        held.callback(None)
        self.result(pausing)
        self.assertEqual(asked[1:4], [*voters[:3]])
