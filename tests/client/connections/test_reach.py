"""A client reaches one node only, or members are not where it has last seen them."""

from __future__ import annotations

from dataclasses import replace
from io import StringIO
from itertools import cycle
from pathlib import Path
from tempfile import TemporaryDirectory

from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.internet.protocol import Factory, Protocol
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli.cluster.survey import survey_of
from kvtwist.cli.files.backup import backup
from kvtwist.cli.progress import ProgressLine
from kvtwist.cli.show import Printer
from kvtwist.client import Client
from kvtwist.client.sending.map_cache import Maps
from kvtwist.core.address import Address
from kvtwist.core.status.status import status_object
from kvtwist.errors import Forbidden, NotDone, Refused
from kvtwist.node.monitoring.responders import StatusResponders
from kvtwist.node.port.tunnels import Tunnels
from kvtwist.testing.garbage import uncollected
from kvtwist.wire import commands
from kvtwist.wire.net.endpoint import Dialer, OneProtocol
from tests.certificates import Certificates
from tests.cluster import CLIENT_IP, PORT, MemoryCluster, ip_of
from tests.durable import DurableCluster
from tests.gateway.gateways import Gateways

BALANCER_IP = "10.0.2.1"
KEYS = {f"k{number:02}".encode(): b"v" for number in range(24)}


class _Half(Protocol):
    """One of the two connections of a load balancer."""

    other = None

    def dataReceived(self, data):
        self.other.transport.write(data)

    def connectionLost(self, reason=None):
        if self.other is not None:
            self.other.transport.loseConnection()


class Balancer(Factory):
    """Sends each connection to the next node."""

    def __init__(self, network, numbers):
        self._host, self._numbers = network.host(BALANCER_IP), cycle(numbers)
        self._host.listenTCP(PORT, self)

    def buildProtocol(self, addr):
        near, far = _Half(), _Half()
        near.connectionMade = lambda: near.transport.pauseProducing()

        def join(_):
            near.other, far.other = far, near
            near.transport.resumeProducing()

        there = TCP4ClientEndpoint(self._host, ip_of(next(self._numbers)), PORT)
        there.connect(OneProtocol(far)).addCallbacks(
            join, lambda _: near.transport.abortConnection()
        )
        return near


class ReachCase(SynchronousTestCase):
    def found(self, cluster=None, is_secure=False):
        self.cluster = cluster or DurableCluster(3, 8)
        self.network = self.cluster.network
        if is_secure:
            self.cluster.certificates = Certificates()
        self.cluster.found()

    def setUp(self):
        self.enterContext(uncollected())

    def wall(self, *numbers):
        self.network.walls = frozenset((CLIENT_IP, ip_of(number)) for number in numbers)

    def result(self, work):
        is_deferred = isinstance(work, Deferred)
        return self.network.result_of(work if is_deferred else Deferred.fromCoroutine(work))

    def scanned(self, client, prefix=b""):
        async def scan():
            return {item.key: item.value async for item in client.scan(prefix)}

        return self.result(scan())

    def status(self, client, *addresses):
        survey = survey_of(client)
        self.result(survey.ask_everything(addresses or client._kv.links.named))
        return status_object(survey)

    def connections(self, number):
        return len(self.network.transports(CLIENT_IP, ip_of(number)))

    def assert_works(self, client):
        mirror = self.result(client.mirror("k"))
        self.result(client.put_many(KEYS))
        self.assertEqual(self.scanned(client), KEYS)
        self.cluster.run(0.5)
        self.assertEqual(mirror.copy(), KEYS)
        mirror.close()


class OneNodeTests(ReachCase):
    def test_durable_with_tls(self):
        self.found(is_secure=True)
        self.wall(2, 3)
        self.assert_works(self.cluster.client(1))

    def test_memory(self):
        self.found(MemoryCluster(3, partitions=8))
        self.wall(2, 3)
        self.assert_works(self.cluster.client(1))

    def test_load_balancer(self):
        """A connection for a tunnel may land at any member, even at the wanted one."""
        self.found(is_secure=True)
        self.wall(1, 2, 3)
        cert = self.cluster.certificates.client()
        for numbers in ((1, 2, 3), (1, 3, 2), (1, 1, 1)):
            self.network.host(BALANCER_IP).ports.clear()
            Balancer(self.network, numbers)
            host = self.network.host(CLIENT_IP)
            client = Client(host, f"{BALANCER_IP}:{PORT}", cert=cert, random=lambda: 0.5)
            self.assertEqual(self.status(client)["summary"]["text"], "Everything works.")
            self.assert_works(client)
            self.result(client.close())

    def test_an_idle_client_fetches_the_map_once(self):
        """Its only address is no member's, as with the name of a Kubernetes service."""
        self.found(MemoryCluster(1, partitions=1))
        Balancer(self.network, (1,))
        asked, describe = [], StatusResponders._topology
        self.patch(StatusResponders, "_topology", lambda it: asked.append(it) or describe(it))
        client = Client(self.network.host(CLIENT_IP), f"{BALANCER_IP}:{PORT}", insecure=True)
        self.cluster.run(10.0)
        self.assertEqual(len(asked), 1)
        self.result(client.close())

    def test_gateways_behind_a_load_balancer(self):
        """Each has a map of its own, and the next connection leads to another one."""
        for advertise in (None, Address(BALANCER_IP, PORT)):
            gateways = Gateways(0)
            self.network = gateways.network
            for number in (1, 2):
                gateways.start(number, advertise=advertise)
            self.wall(1, 2)
            Balancer(self.network, (1, 2))
            client = Client(self.network.host(CLIENT_IP), f"{BALANCER_IP}:{PORT}", insecure=True)
            mirror = self.result(client.mirror("k"))
            self.network.crash(ip_of(1))
            self.network.run(0.01)
            self.result(client.put_many(KEYS))
            self.assertEqual(self.scanned(client), KEYS)
            self.network.run(3.0)
            self.assertEqual(mirror.copy(), KEYS)

    def test_rights_are_the_callers(self):
        self.found(is_secure=True)
        self.wall(2, 3)
        cert = self.cluster.certificates.client(write=(b"a:",))
        client, there = self.cluster.client(1, cert=cert), self.cluster.addresses[1]
        self.assertEqual(self.scanned(client, b"a:"), {})
        self.assertEqual(self.result(client.status(there))["name"], "node-2")
        for command, arguments in (
            (commands.Get, {"key": b"b:1"}),
            (commands.ReadTopology, {}),
            (commands.GetBootstrapState, {}),
        ):
            self.assertRaises(Forbidden, self.result, client.ask(there, command, arguments))

    def test_back_to_direct_connections(self):
        self.found()
        self.wall(2, 3)
        client = self.cluster.client(1)
        self.assert_works(client)
        self.assertEqual([*map(self.connections, (1, 2, 3))], [3, 0, 0])
        self.wall()
        self.cluster.run(4.0)
        self.assertEqual([*map(self.connections, (1, 2, 3))], [1, 1, 1])
        self.assert_works(client)

    def test_a_backup_keeps_its_connection(self):
        self.found()
        self.wall(2, 3)
        client, there = self.cluster.client(1), self.cluster.addresses[1]
        number = self.result(client.topology()).partition_of(self.cluster.key_of(2).encode())
        opened = self.result(client.ask(there, commands.OpenBackup, {"partition": number}))
        self.wall()
        self.cluster.run(4.0)
        self.result(
            client.ask(there, commands.ReadBackup, {"backup": opened["backup"], "number": 0})
        )

    def test_a_dead_member_costs_no_connections(self):
        self.found()
        client = self.cluster.client()
        self.assert_works(client)
        self.cluster.crash(3)
        self.cluster.run(2.0)
        before = self.network.counts["connections"]
        self.cluster.run(5.0)
        self.assertEqual(self.network.counts["connections"], before)
        self.assert_works(client)


class LostMembersTests(ReachCase):
    """A running client loses all members but one, whose connections just fall silent."""

    def cut(self, *numbers):
        pairs = [(CLIENT_IP, ip_of(number)) for number in numbers]
        self.network.cuts = frozenset((*pairs, *(pair[::-1] for pair in pairs)))

    def test_tunnels_follow_at_once(self):
        """The client asks no silent relay, and does not wait for a restart of the member."""
        self.found(MemoryCluster(5, partitions=8))
        client = self.cluster.client()
        self.assert_works(client)
        self.cut(1, 2, 3, 4)
        while all(each.direct.connection for each in client._kv.links.all()):
            self.cluster.run(0.05)
        self.cluster.run(0.2)
        vias = [each.via for each in client._kv.links.all() if each.connection]
        self.assertEqual(vias, [*["10.0.0.5:8001"] * 4, ""])

    def test_close_when_a_tunnel_fails_at_once(self):
        """As an error handler does. The links end, and no other tunnel begins."""
        self.found(MemoryCluster(3, partitions=8))
        client = self.cluster.client()
        self.assert_works(client)
        links = client._kv.links
        self.wall(1, 2, 3)
        for route in links.all():
            route.direct.disconnect("for a test")
        self.cluster.run(0.5)
        for route in links.all():
            route.tunnel.stop()
        closing = links.all()[0].when_changed(1.0).addCallback(lambda _: client.close())
        links._choose(links.all())
        self.result(closing)
        self.assertEqual([route.tunnel.link for route in links.all()], [None] * 3)

    def test_a_short_timeout_ends_no_connection(self):
        self.found(MemoryCluster(1, partitions=1))
        client = self.cluster.client()
        self.assert_works(client)
        before = self.network.counts["connections"]
        self.network.delay_seconds = lambda *_: 0.1
        self.assertRaises(NotDone, self.result, client.with_timeout(0.1).topology())
        self.cluster.run(2.0)
        self.assertEqual(self.network.counts["connections"], before)

    def test_a_scan_follows_the_leader_and_remembers_it(self):
        self.found(DurableCluster(3, 1))
        client = self.cluster.client()
        self.result(client.put_many(KEYS))
        known = client._kv.runner.leaders.maps.current
        leader = client._kv.runner.leaders.partitions[0].route.member
        other = next(each for each in known.members if each.name != leader)
        client._kv.runner.set_leader(b"", other.name, False)
        asked, ask = [], client._kv.calls.ask
        client._kv.calls.ask = lambda route, *rest: asked.append(route.address) or ask(route, *rest)
        client._kv.runner.leaders.maps.fetch = client._kv.links.pause = None
        self.assertEqual([self.scanned(client), self.scanned(client)], [KEYS, KEYS])
        self.assertEqual(asked, [other.address, *[known.member(leader).address] * 2])


class StatusTests(ReachCase):
    def test_through_one_node(self):
        """Also if the user has named the addresses that fail."""
        self.found()
        self.wall(2, 3)
        for numbers in ((1,), (1, 2, 3)):
            status = self.status(self.cluster.client(*numbers))
            self.assertEqual(status["summary"]["text"], "Everything works.")
            vias = [each.get("via") for each in status["nodes"]]
            self.assertEqual(vias, [None, "10.0.0.1:8001", "10.0.0.1:8001"])

    def test_another_member_at_the_named_address(self):
        """As when a forwarded port has the number of a member's port."""
        self.found()
        self.wall(2, 3)
        first = self.network.host(ip_of(1))
        own = first.ports[PORT].buildProtocol
        Balancer(self.network, (2,))
        elsewhere = self.network.host(BALANCER_IP).ports[PORT].buildProtocol
        first.ports[PORT].buildProtocol = lambda peer: (
            elsewhere if peer.host == CLIENT_IP else own
        )(peer)
        status = self.status(self.cluster.client(1))
        self.assertEqual(status["summary"]["text"], "Everything works.")
        self.assert_works(self.cluster.client(1))

    def without_tunnels(self):
        def refuse(*_):
            raise Refused("no tunnel")

        self.patch(Tunnels, "_tunnel", refuse)
        self.found()
        self.wall(2, 3)

    def test_nodes_that_do_not_relay(self):
        self.without_tunnels()
        status = self.status(self.cluster.client(1))
        self.assertIn("node-2 and node-3 cannot be reached from here", status["summary"]["text"])
        self.assertEqual(status["out_of_reach"], ["node-2", "node-3"])
        for words in ("Nothing can", "cannot be read", "salvage", "--replace"):
            self.assertNotIn(words, str(status))

    def test_members_that_are_down(self):
        self.without_tunnels()
        for number in (2, 3):
            self.network.host(ip_of(number)).freeze()
        status = self.status(self.cluster.client(1))
        self.assertIn("Nothing can be read or written", status["summary"]["text"])
        self.assertEqual(status["out_of_reach"], [])


class MoveTests(ReachCase):
    def move(self, places):
        """Restart nodes, each at the address that another number has."""
        for number in places:
            self.cluster.crash(number)
        for number, place in places.items():
            self.cluster.start_node(number, listen=Address(ip_of(place), PORT))
        self.cluster.run(6.0)

    def assert_backs_up(self, client):
        printer, path = Printer(as_json=True), Path(self.enterContext(TemporaryDirectory()), "all")
        printer.object = (summaries := []).append
        host, progress = self.network.host(CLIENT_IP), ProgressLine(StringIO())
        self.result(backup(host, client, printer, path, False, 0, progress))
        self.assertEqual([each["keys"] for each in summaries], [len(KEYS)])

    def assert_follows(self, places):
        self.found()
        busy, idle = self.cluster.client(), self.cluster.client()
        self.result(idle.put_many(KEYS))
        mirror = self.result(busy.mirror("k"))
        self.move(places)
        known = {
            each.name: each.address.host for each in idle._kv.runner.leaders.maps.current.members
        }
        self.assertEqual(known, {f"node-{at}": ip_of(places.get(at, at)) for at in (1, 2, 3)})
        for number, place in places.items():
            answer = self.result(idle.status(Address(ip_of(place), PORT)))
            self.assertEqual((answer["name"], answer.get("via")), (f"node-{number}", None))
        self.assertEqual(self.scanned(idle), KEYS)
        self.result(idle.put_many(dict.fromkeys(KEYS, b"new")))
        self.cluster.run(2.0)
        self.assertEqual(mirror.copy(), dict.fromkeys(KEYS, b"new"))

    def test_two_swap(self):
        self.assert_follows({2: 3, 3: 2})

    def test_all_rotate(self):
        self.assert_follows({1: 2, 2: 3, 3: 1})

    def test_new_addresses(self):
        self.assert_follows({2: 8, 3: 9})

    def test_a_member_takes_the_address_of_a_dead_one(self):
        """The map then has both at that address."""
        for moved, dead in ((2, 3), (3, 2)):
            self.found()
            before = self.cluster.client()
            self.result(before.put_many(KEYS))
            self.cluster.crash(dead)
            self.move({moved: dead})
            self.cluster.run(20)
            shared = Address(ip_of(dead), PORT)
            for client in (before, self.cluster.client()):
                self.assert_works(client)
                found = self.result(client.topology())
                self.assertIn(f"node-{moved}", [each.name for each in found.leaders])
                self.assertEqual([each.address for each in found.members[1:]], [shared] * 2)
                self.assertEqual(self.result(client.status(shared))["name"], f"node-{moved}")
            self.assert_backs_up(before)

    def test_an_idle_client_dials_both_members_of_one_address(self):
        self.found()
        self.cluster.crash(2)
        self.move({3: 2})
        client = self.cluster.client(1)
        self.cluster.run(5)
        self.cluster.crash(1)
        self.cluster.run(1)
        self.cluster.start_node(1)
        self.cluster.run(10)
        self.assert_works(client)

    def test_a_map_that_has_only_half_of_a_swap(self):
        """Its sender has not heard that node-3 has moved too, and suspects nobody."""

        def ask(maps, link, before=Maps.ask):
            def outdated(found):
                members = (*found.members[:2], replace(found.members[2], address=shared))
                named = {each.name: each for each in members}
                rows = tuple(tuple(named[each.name] for each in row) for row in found.replicas)
                leaders = tuple(named[each.name] for each in found.leaders)
                return replace(found, members=members, replicas=rows, leaders=leaders)

            return Deferred.fromCoroutine(before(maps, link)).addCallback(outdated)

        self.found()
        self.move({2: 3, 3: 2})
        self.cluster.run(20)
        shared = Address(ip_of(3), PORT)
        self.patch(Maps, "ask", ask)
        client = self.cluster.client()
        self.assertEqual(len({each.name for each in self.result(client.topology()).leaders}), 3)
        self.assert_works(client)
        self.assert_backs_up(client)
        reports = []
        client._kv.links.on_call = reports.append
        for key in KEYS:
            self.result(client.get(key))
        self.assertEqual({each.address for each in reports if each.node != "node-1"}, {shared})

    def test_a_request_goes_to_its_member(self):
        """Even before the client has the new map."""
        self.found()
        client = self.cluster.client()
        self.assert_works(client)
        client._kv.links.on_ping = client._kv.runner.leaders.maps.look_for_changes = lambda: None
        self.move({2: 3, 3: 2})
        answer = self.result(client.status(self.cluster.addresses[1]))
        self.assertEqual((answer["name"], answer["via"]), ("node-2", "10.0.0.3:8001"))

    def found_with_names(self, ip):
        """Returns the addresses, and the answers of DNS that are stale at *ip*."""
        names, stale = [Address(f"pod-{number}", PORT) for number in (1, 2, 3)], {}

        async def resolve(dialer, name, seconds):
            now = ip_of(int(name[-1]))
            return [stale.get(name, now) if dialer.ip == ip else now]

        self.patch(Dialer, "resolve", resolve)
        self.cluster = MemoryCluster(3, partitions=8)
        self.network = self.cluster.network
        for number, name in enumerate(names, start=1):
            self.cluster.start_node(number, founders=tuple(names), advertise=name)
        self.cluster.run(2.0)
        return names, stale

    def test_names_that_lag(self):
        """The map does not change when pods get each other's IP addresses: only DNS does."""
        names, stale = self.found_with_names(CLIENT_IP)
        stale["pod-2"] = ip_of(3)
        client = self.cluster.client(1)
        self.assert_works(client)
        self.assertEqual(self.connections(2), 0)
        stale.clear()
        self.cluster.run(4.0)
        answer = self.result(client.status(names[1]))
        self.assertEqual((answer["name"], answer.get("via")), ("node-2", None))

    def test_a_misled_link_stays_while_the_right_one_is_quiet(self):
        """It may be the client's last way into the cluster."""
        _, stale = self.found_with_names(CLIENT_IP)
        client = self.cluster.client(1)
        self.assert_works(client)
        misled, right = (client._kv.links.to(Address(f"pod-{at}", PORT)).direct for at in (2, 3))
        stale["pod-2"] = ip_of(3)
        misled.disconnect("for a test")
        self.cluster.run(0.2)
        right.is_quiet = True
        client._kv.links.redial_misled()
        self.assertEqual(misled.handshake.name, "node-3")
        right.is_quiet = False
        client._kv.links.redial_misled()
        self.assertIsNone(misled.handshake)

    def test_a_name_that_lags_at_the_relay(self):
        """Its own link is right, and a tunnel needs no lookup."""
        _, stale = self.found_with_names(ip_of(1))
        stale["pod-2"] = ip_of(3)
        self.wall(2, 3)
        self.assert_works(self.cluster.client(1))

    def test_the_name_of_the_relay_lags(self):
        names, stale = self.found_with_names(CLIENT_IP)
        client = Client(self.network.host(CLIENT_IP), str(names[0]), insecure=True)
        self.cluster.run(0.1)
        stale["pod-1"] = ip_of(3)
        self.wall(2, 3)
        self.assert_works(client)

    def test_the_relay_is_lost_after_it_has_agreed(self):
        """The tunnel goes to the IP address that has agreed: a lookup may be slow, or stale."""
        names, _ = self.found_with_names(CLIENT_IP)
        self.wall(2, 3)
        client = Client(self.network.host(CLIENT_IP), str(names[0]), insecure=True)
        self.assert_works(client)
        relay, agreed = client._kv.links.to(names[0]).direct, Deferred()
        relay.call = lambda *_: agreed
        finding = Deferred.fromCoroutine(client._kv.links.to(names[1]).tunnel._find_relay())
        relay.disconnect("for a test")
        agreed.callback({})
        self.assertEqual(self.result(finding), Address(ip_of(1), PORT))

    def test_a_guess_that_was_dropped(self):
        """After the replicas, a client tries any node that it knows. That one may leave."""
        self.found(MemoryCluster(1, partitions=1))
        client, other = self.cluster.client(), Address(BALANCER_IP, PORT)
        self.result(client.put_many(KEYS))
        Balancer(self.network, (1,))
        self.result(client.status(other))
        client._kv.runner.leaders.avoid(client._kv.runner.leaders.partitions[0].route)
        self.network.crash(BALANCER_IP)
        self.cluster.run(2.0)
        self.assertEqual(self.result(client.get("k00")).value, b"v")

    def test_another_cluster_where_a_member_was(self):
        """The client was never used, and its program has not named that address."""
        self.found(MemoryCluster(2, partitions=2))
        client = self.cluster.client(1)
        self.cluster.run(3.0)
        for number in (1, 2):
            self.cluster.crash(number)
        self.cluster.start_node(2, founders=())
        self.cluster.run(5.0)
        self.assertRaises(NotDone, self.result, client.put("k", "v"))
        self.cluster.crash(2)
        self.cluster.found()  # anew, so there is another cluster at the named address
        self.assert_works(client)

    def test_all_members_replaced(self):
        """One client was used before, and one never."""
        self.found(DurableCluster(1, 2, replicas=1))
        used, unused = self.cluster.client(1), self.cluster.client(1)
        self.result(used.put_many(KEYS))
        self.cluster.disks[2] = type(self.cluster.disks[1])()
        self.cluster.start_node(2, founders=(), join=self.cluster.addresses)
        self.cluster.run(15.0)
        admin = self.cluster.client(1)
        self.result(admin.change_map("decommission", "node-1"))
        while "node-1" not in self.cluster.fatal_errors:
            self.assertLess(self.network.clock.now, 120)
            self.cluster.run(0.1)
        self.cluster.crash(1)
        self.cluster.run(2.0)
        self.assertEqual(self.scanned(used), KEYS)
        self.assertEqual(self.scanned(unused), KEYS)
