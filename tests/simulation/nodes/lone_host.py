"""A fault: a member's host comes back empty and without ``--peers``, as a cluster of its own.

Members and the new clients of this module reach it. Other programs do not, because nothing protects
a stock client, a node that has yet to join, or a new client that reaches no other node.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from kvtwist.client import Client
from kvtwist.client.connections.cluster_choice import WAIT_SECONDS
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.errors import Unavailable
from kvtwist.service import NodeConfig
from kvtwist.testing.disk import DiskQuality
from kvtwist.testing.machine import Machine
from kvtwist.wire.link.link import Link
from tests.simulation.nodes.invariants import Inspector
from tests.simulation.nodes.supervised import SupervisedMachine
from tests.simulation.nodes.world import World

CLIENT_IP = "10.0.8.201"


class LoneHost:
    """Runs in the place of *member*, which is down, until another host boots at its IP address.

    :param note: and *later*: as for `tests.simulation.nodes.operator.Operator`.
    """

    def __init__(
        self,
        member: SupervisedMachine,
        network: World,
        machines: Sequence[SupervisedMachine],
        inspector: Inspector,
        note: Callable[..., None],
        later: Callable[[float, Callable[[], None]], None],
    ) -> None:
        config = NodeConfig(name=member.name, listen=member.address, memory=True, insecure=True)
        self._machine = Machine(config, network, network.random, DiskQuality())
        self._machine.ip = member.ip
        self._machine.start()
        network.guests[member.ip] = self._machine, self._admits
        self._host = network.boot(CLIENT_IP)
        self._random = network.random
        self._machines = machines
        self._inspector = inspector
        self._cluster_id = inspector.topology.cluster_id
        self._note = note
        self._later = later

    def _admits(self, ip: str) -> bool:
        clusters = (each.node.cluster for each in self._machines if each.is_up and each.ip == ip)
        return ip == CLIENT_IP or any(
            each.topology and self._machine.address in each.others and len(each.others) > 1
            for each in clusters
        )

    def start_clients(self) -> None:
        if self._machine.is_up:
            self._start_client(self._random.choice(("", "", self._cluster_id)))
            self._later(0.3 * self._random.random(), self.start_clients)

    def _start_client(self, expected: str) -> None:
        """It must not take the lone host if it knows the id, or if a member answers in time."""
        peers = [str(each.address) for each in self._machines if not each.is_spare]
        self._random.shuffle(peers)
        options = {"cluster_id": expected, "insecure": True, "random": self._random.random}
        client = Client(self._host, peers, timeout_seconds=2.0, **options)
        links, end = client._kv.links, self._host.seconds() + WAIT_SECONDS * 0.9
        in_time: dict[Link, bool] = {}

        def changed(link: Link) -> None:
            seen = links._last_seen.get(link.address)
            if link not in in_time:
                is_member = seen is not None and seen.cluster_id == self._cluster_id
                in_time[link] = is_member and self._host.seconds() < end
            elif not links.cluster_id:
                in_time[link] = False  # it was lost before the choice

        def judge(found: PartitionMap) -> None:
            self._note("lone_host: choice", found.cluster_id[:8])
            if found.cluster_id != self._cluster_id and (expected or any(in_time.values())):
                self._inspector.wrong("clients_choose_their_cluster", f"with {peers} {expected}")

        for route in links.all():
            route.direct.on_change(changed)
        client.topology().addCallbacks(
            lambda found: self._host.callLater(WAIT_SECONDS, judge, found),
            lambda failure: failure.trap(Unavailable),
        ).addCallback(lambda _: self._host.callLater(WAIT_SECONDS, client.close))
