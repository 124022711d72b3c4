"""A fault: copies of all disks run as a cluster apart, and then one of its nodes calls the members.

The copies are real nodes in another network, which no invariant watches. The caller only sends the
`Hello` of one of them. So it checks nothing itself. A member that
cannot refute it is quarantined, until the operator dismisses the rollback evidence.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from random import Random

from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.protocols import amp

from kvtwist.core.address import Address
from kvtwist.core.cluster import sync_history
from kvtwist.storage.directory import read_sync_histories
from kvtwist.testing.disk import DiskQuality
from kvtwist.testing.machine import Machine
from kvtwist.testing.network import Network, NetworkQuality
from kvtwist.wire.commands import Hello
from kvtwist.wire.handshake import Handshake
from tests.inside import partitions_of
from tests.simulation.nodes.invariants import Inspector
from tests.simulation.nodes.supervised import PORT, SupervisedMachine
from tests.simulation.nodes.world import World

CLONE_IP = "10.0.8.200"
REHEARSAL_SECONDS = 2.5
OPERATOR_SECONDS = 1.5
"""The operator looks so often for quarantined members, and dismisses rollback evidence when it
sees it again. Most of it is refuted before that."""


def rehearse(members: Sequence[SupervisedMachine], random: Random) -> list[Handshake]:
    """Run copies of the members at other addresses. Returns what they say in `Hello` by then."""
    apart = World(random, NetworkQuality())
    apart.fails = True  # the names of the members are unknown there
    addresses = tuple(Address(f"10.0.8.{at + 1}", PORT) for at in range(len(members)))
    copies = []
    for member, address in zip(members, addresses, strict=True):
        config = replace(
            member.config,
            listen=address,
            advertise=None,
            founders=addresses,
            join=(),
            replace=False,
        )
        copies.append(copy := Machine(config, apart, random, DiskQuality()))
        copy.disk = member.disk.copy()
        copy.start()
    apart.clock.run_until(REHEARSAL_SECONDS)
    links = [link for each in copies if each.is_up for link in each.node.peers.control()[:1]]
    handshakes = [link._make_handshake() for link in links]
    for copy in copies:
        copy.crash("power")
    apart.close()
    return [each for each in handshakes if each.cluster_id]


class Clone:
    """Calls each member that it accuses of a rollback, until the faults end.

    :param note: and *later*: as for `tests.simulation.nodes.operator.Operator`.
    """

    def __init__(
        self,
        hello: Handshake,
        network: Network,
        machines: Sequence[SupervisedMachine],
        inspector: Inspector,
        note: Callable[..., None],
        later: Callable[[float, Callable[[], None]], None],
    ) -> None:
        self._hello = hello
        self._told = sync_history.decode(hello.lineages)
        self._host = network.boot(CLONE_IP)
        self._random = network.random
        self._machines = machines
        self._inspector = inspector
        self._note = note
        self._later = later
        self._clock = network.clock
        self._clock.after(OPERATOR_SECONDS, self._dismiss, set())

    def _dismiss(self, seen_before: set[str]) -> None:
        """Follow the runbook, also after the faults have ended. Only this clone is dismissed."""
        seen = set()
        for machine in self._machines:
            if machine.is_up and not machine.host.is_frozen:
                accuser = partitions_of(machine.node)._clones.undecided.get(self._hello.identity)
                if accuser is None or accuser.told != self._told:
                    continue
                seen.add(machine.name)
                if machine.name in seen_before:
                    self._note("clone: dismissed", machine.name)
                    machine.config = replace(machine.config, dismiss=(accuser.evidence_id,))
                    machine.crash("killed")
                    machine.start()
        self._clock.after(OPERATOR_SECONDS, self._dismiss, seen)

    def call_all(self) -> None:
        for machine in self._machines:
            if machine.is_up and machine.name != self._hello.name:
                self._call(machine)
        self._later(0.2 + self._random.random(), self.call_all)

    def _call(self, machine: SupervisedMachine) -> None:
        """It may claim its namesake's address once the member's disk has evidence against it."""
        hello, known, start_count = (
            self._hello,
            read_sync_histories(machine.disk.synced),
            machine.start_count,
        )
        identity = self._inspector.ledger.identity_on_disk(machine.name) or ""
        if not sync_history.is_behind(known.get(identity, ()), self._told.get(identity, ())):
            return
        told = self._told.get(hello.identity, ())
        if (
            sync_history.contradicts(told, known.get(hello.identity, ()))
            and self._random.random() < 0.5
        ):
            namesake = next(each for each in self._machines if each.name == hello.name)
            hello = replace(hello, address=str(namesake.address))

        def greet(protocol: amp.AMP) -> None:
            if machine.is_up and machine.start_count == start_count:
                self._note("clone: call", machine.name, hello.address)
                answer = protocol.callRemote(Hello, **hello.arguments())
                answer.addBoth(lambda _: protocol.transport and protocol.transport.loseConnection())

        endpoint = TCP4ClientEndpoint(self._host, machine.ip, machine.address.port, 1.0)
        connectProtocol(endpoint, amp.AMP()).addCallbacks(greet, lambda _: None)
