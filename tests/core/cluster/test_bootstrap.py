"""Bootstrap: a list of addresses becomes one cluster, and never two."""

from __future__ import annotations

import hashlib
from collections import deque
from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from itertools import permutations
from operator import itemgetter
from typing import Any, TypeAlias

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.address import Address
from kvtwist.core.cluster.bootstrap import BootstrapRules, BootstrapView
from kvtwist.core.cluster.topology import BootstrapRecord, ClusterSettings, Member
from kvtwist.errors import ConfigurationError
from tests.seeds import scaled


def address_of(number: int) -> Address:
    return Address(f"10.0.0.{number}", 8001)


def member(number: int, start: int = 1) -> Member:
    """node-*number*, started for the *start*-th time. Each start gives it a new identity."""
    return Member(f"node-{number}", f"{number:016x}{start:016x}", address_of(number))


def addresses(size: int) -> list[Address]:
    """The addresses of node-1 to node-*size*."""
    return [address_of(number) for number in range(1, size + 1)]


def founder(number: int, size: int, start: int = 1) -> BootstrapRules:
    """node-*number* of a cluster of *size* nodes."""
    return BootstrapRules(member(number, start), addresses(size), ClusterSettings())


def founders(size: int) -> list[BootstrapRules]:
    return [founder(number, size) for number in range(1, size + 1)]


def ask(one: BootstrapRules, other: BootstrapRules) -> None:
    """*one* asks *other*, and gets the answer at once."""
    one.receive_view(other.me.address, other.view())


def found(nodes: Sequence[BootstrapRules]) -> BootstrapRecord:
    """Let all nodes ask each other until they have a record."""
    for _ in range(3):
        for one in nodes:
            for other in nodes:
                if one is not other:
                    ask(one, other)
    record = nodes[0].record
    assert record is not None
    return record


class FoundTests(SynchronousTestCase):
    """Founders that can reach each other."""

    def test_lone_founder(self) -> None:
        """A single node forms a cluster at once."""
        alone = founder(1, 1)
        self.assertEqual(alone.record, BootstrapRecord((member(1),), ClusterSettings()))
        self.assertEqual(alone.waiting_for(), ())
        self.assertEqual(alone.others, ())

    def test_two(self) -> None:
        """A node accepts a record only after the other node has proposed it, too."""
        one, two = founders(2)
        ask(one, two)
        self.assertIsNone(one.record)
        self.assertEqual(
            one.view().cluster_id,
            BootstrapRecord((member(1), member(2)), ClusterSettings()).cluster_id,
        )
        ask(two, one)
        self.assertIsNotNone(two.record)
        ask(one, two)
        self.assertEqual(one.record, two.record)

    def test_three_in_any_order(self) -> None:
        """Three nodes form the same cluster, whatever the order of their questions."""
        pairs = [(one, other) for one in range(3) for other in range(3) if one != other]
        expected = BootstrapRecord((member(1), member(2), member(3)), ClusterSettings())
        for order in permutations(pairs):
            nodes = founders(3)
            for one, other in order * 3:
                ask(nodes[one], nodes[other])
            self.assertEqual([node.record for node in nodes], [expected] * 3, order)

    def test_not_without_all_founders(self) -> None:
        """Two of three nodes do not form a cluster without the third (S6)."""
        one, two, three = founders(3)
        for _ in range(5):
            ask(one, two)
            ask(two, one)
        self.assertEqual((one.record, two.record), (None, None))
        ask(three, one)
        ask(three, two)
        for _ in range(5):
            ask(one, two)
            ask(two, one)
        self.assertEqual((one.record, two.record, three.record), (None, None, None))

    def test_members_are_sorted_by_name(self) -> None:
        """The order of the questions does not change the cluster's id."""
        nodes = founders(3)
        record = found(nodes[::-1])
        self.assertEqual([each.name for each in record.members], ["node-1", "node-2", "node-3"])

    def test_order_of_the_list(self) -> None:
        """``--peers`` may have another order on each node."""
        nodes = [
            BootstrapRules(
                member(number), addresses(3)[number:] + addresses(3)[:number], ClusterSettings()
            )
            for number in (1, 2, 3)
        ]
        self.assertEqual(nodes[0].founders, nodes[1].founders)
        found(nodes)

    def test_others(self) -> None:
        """A node asks every other founder, and not itself."""
        self.assertEqual(founder(2, 3).others, (address_of(1), address_of(3)))

    def test_list_lacks_itself(self) -> None:
        """A node refuses a ``--peers`` list without its own address."""
        with self.assertRaises(ConfigurationError) as caught:
            founder(3, 2)
        message = str(caught.exception)
        self.assertEqual(len(message.splitlines()), 1)
        for part in ("10.0.0.1:8001, 10.0.0.2:8001", "10.0.0.3:8001", "--peers", "--advertise"):
            self.assertIn(part, message)

    def test_restart_before_the_bootstrap(self) -> None:
        """If a founder restarts early, the record has its new identity."""
        one, two = founders(2)
        ask(two, one)
        one = founder(1, 2, start=2)
        self.assertEqual(found([one, two]).members, (member(1, 2), member(2)))
        self.assertEqual(two.record, one.record)

    def test_agreement_of_a_node_that_has_restarted(self) -> None:
        """The agreement of a node that has restarted since does not count (R11)."""
        one, two, three = founders(3)
        for node, other in ((one, two), (one, three), (two, one), (two, three), (three, two)):
            ask(node, other)
        ask(one, two)
        three = founder(3, 3, start=2)
        ask(one, three)
        self.assertIsNone(one.record)
        ask(one, two)
        self.assertIsNone(one.record)
        record = found([one, two, three])
        self.assertEqual(record.members[2], member(3, 2))
        self.assertEqual([one.record, two.record, three.record], [record] * 3)

    def test_record_stays(self) -> None:
        """Once a node has a record, nothing that it receives changes it."""
        nodes = founders(2)
        record = found(nodes)
        newcomer = founder(2, 2, start=2)
        ask(newcomer, founder(1, 2, start=2))
        ask(nodes[0], newcomer)
        other = BootstrapRecord((member(1), member(2, 2)), ClusterSettings())
        nodes[0].receive_view(
            address_of(2),
            BootstrapView(member(2, 2), tuple(addresses(2)), ClusterSettings(), "", other),
        )
        nodes[0].note_unreachable(address_of(2), "connection refused")
        self.assertIs(nodes[0].record, record)
        self.assertEqual(nodes[0].view().record, record)
        self.assertEqual(nodes[0].view().cluster_id, record.cluster_id)
        self.assertEqual(nodes[0].waiting_for(), ())


class ViewTests(SynchronousTestCase):
    """What a node reports to the other founders."""

    def test_before_any_answer(self) -> None:
        """At first a node proposes no record."""
        node = founder(2, 3)
        self.assertEqual(
            node.view(), BootstrapView(member(2), tuple(addresses(3)), ClusterSettings(), "", None)
        )

    def test_proposes_a_record_when_all_have_answered(self) -> None:
        """A node proposes a record when it has a view from every founder."""
        one, two, three = founders(3)
        ask(one, two)
        self.assertEqual(one.view().cluster_id, "")
        ask(one, three)
        self.assertEqual(
            one.view().cluster_id,
            BootstrapRecord((member(1), member(2), member(3)), ClusterSettings()).cluster_id,
        )
        self.assertIsNone(one.view().record)

    def test_once_founded(self) -> None:
        """A member of a cluster reports its record, so that late founders can join."""
        nodes = founders(2)
        record = found(nodes)
        self.assertEqual(nodes[1].view().record, record)
        self.assertEqual(nodes[1].view().cluster_id, record.cluster_id)


class WaitingForTests(SynchronousTestCase):
    """What an operator reads while there is no cluster yet."""

    def waiting(self, *views: BootstrapView, number: int = 1, size: int = 2) -> tuple[str, ...]:
        """What node-*number* waits for after it has received *views* from node-2, node-3 and so
        on."""
        node = founder(number, size)
        for at, view in enumerate(views, start=2):
            node.receive_view(address_of(at), view)
        self.assertIsNone(node.record)
        return node.waiting_for()

    def test_no_answer_yet(self) -> None:
        """A node names the addresses that have not answered."""
        self.assertEqual(founder(2, 3).waiting_for(), ("10.0.0.1:8001", "10.0.0.3:8001"))

    def test_problem(self) -> None:
        """The text says why a node cannot be reached."""
        node = founder(1, 3)
        node.note_unreachable(address_of(2), "connection refused")
        self.assertEqual(
            node.waiting_for(), ("10.0.0.2:8001 (connection refused)", "10.0.0.3:8001")
        )

    def test_problem_is_over(self) -> None:
        """The reason disappears when the node answers."""
        one, two = founders(2)
        one.note_unreachable(address_of(2), "connection refused")
        ask(one, two)
        (text,) = one.waiting_for()
        self.assertNotIn("refused", text)

    def test_lost_connection_after_an_answer(self) -> None:
        """A lost connection does not undo an earlier answer."""
        one, two = founders(2)
        ask(one, two)
        one.note_unreachable(address_of(2), "connection lost")
        self.assertEqual(one.waiting_for(), ("node-2 at 10.0.0.2:8001 (connection lost)",))
        self.assertNotEqual(one.view().cluster_id, "")
        ask(two, one)
        ask(one, two)
        self.assertEqual(one.record, two.record)

    def test_peer_that_waits_for_others(self) -> None:
        """A founder that waits for others itself is shown as healthy."""
        one, two = founders(2)
        ask(one, two)
        self.assertEqual(
            one.waiting_for(),
            ("node-2 at 10.0.0.2:8001 (it has not reached every initial member yet)",),
        )

    def test_differing_peers(self) -> None:
        """The text shows the other node's ``--peers`` if they differ."""
        other = BootstrapRules(member(2), [*addresses(2), address_of(9)], ClusterSettings())
        self.assertEqual(
            self.waiting(other.view()),
            (
                "node-2 at 10.0.0.2:8001 (its --peers differ, "
                "10.0.0.1:8001,10.0.0.2:8001,10.0.0.9:8001: give every node the same list)",
            ),
        )

    def test_differing_settings(self) -> None:
        """Nodes with different settings form no cluster, and the text shows the difference."""
        other = BootstrapRules(
            member(2), addresses(2), ClusterSettings(partitions=64, durable=True)
        )
        (text,) = self.waiting(other.view())
        self.assertEqual(
            text,
            "node-2 at 10.0.0.2:8001 (its settings differ, "
            "partitions: 64 there, 16 here, durable: True there, False here)",
        )

    def test_different_backups(self) -> None:
        """If only some founders were restored, the text names the backup to restore (S6)."""
        one, other = "1a" * 32, "2b" * 32
        advice = ": restore the same file at every initial member)"
        for mine, theirs, difference in (
            (one, "", "it is empty, and this node was restored from backup 1a1a1a1a"),
            ("", one, "it was restored from backup 1a1a1a1a, and this node is empty"),
            (one, other, "it was restored from backup 2b2b2b2b, and this node from 1a1a1a1a"),
        ):
            node = BootstrapRules(member(1), addresses(2), ClusterSettings(), restored=mine)
            node.receive_view(
                address_of(2),
                BootstrapView(member(2), tuple(addresses(2)), ClusterSettings(), restored=theirs),
            )
            self.assertEqual(
                node.waiting_for(), (f"node-2 at 10.0.0.2:8001 ({difference}{advice}",)
            )

    @settings(max_examples=scaled(60), deadline=None)
    @given(st.lists(st.sampled_from(["", "a", "b"]), min_size=2, max_size=4))
    def test_the_same_backup_or_none(self, restored: list[str]) -> None:
        """Founders form a cluster only if all have the same backup, or none has one (S6)."""
        size = len(restored)
        nodes = [
            BootstrapRules(member(number), addresses(size), ClusterSettings(), restored=digest)
            for number, digest in enumerate(restored, start=1)
        ]
        for _ in range(3):
            for one in nodes:
                for other in nodes:
                    if one is not other:
                        ask(one, other)
        is_one = len(set(restored)) == 1
        self.assertEqual([node.record is not None for node in nodes], [is_one] * size)

    def test_one_name_at_two_addresses(self) -> None:
        """Two nodes with one name do not become members."""
        duplicate = replace(member(3), name="node-2")
        node = founder(1, 3)
        node.receive_view(
            address_of(2), BootstrapView(member(2), tuple(addresses(3)), ClusterSettings())
        )
        node.receive_view(
            address_of(3), BootstrapView(duplicate, tuple(addresses(3)), ClusterSettings())
        )
        self.assertEqual(node.view().cluster_id, "")
        reason = "(the name node-2 is used at two addresses: give each node its own --id)"
        self.assertEqual(
            node.waiting_for(),
            (f"node-2 at 10.0.0.2:8001 {reason}", f"node-2 at 10.0.0.3:8001 {reason}"),
        )

    def test_own_name_at_another_address(self) -> None:
        """A node refuses to form a cluster with another node that has its name."""
        duplicate = replace(member(2), name="node-1")
        self.assertEqual(
            self.waiting(BootstrapView(duplicate, tuple(addresses(2)), ClusterSettings())),
            (
                "node-1 at 10.0.0.2:8001 "
                "(the name node-1 is used at two addresses: give each node its own --id)",
            ),
        )

    def test_name_is_corrected(self) -> None:
        """After a node restarts with a correct ``--id``, the cluster forms."""
        one, two = founders(2)
        duplicate = replace(member(2), name="node-1")
        one.receive_view(
            address_of(2), BootstrapView(duplicate, tuple(addresses(2)), ClusterSettings())
        )
        self.assertEqual(found([one, two]).members, (member(1), member(2)))

    def test_wrong_advertise(self) -> None:
        """A node that reports an unexpected address does not become a member."""
        lost = replace(member(2), address=Address("172.17.0.2", 8001))
        self.assertEqual(
            self.waiting(BootstrapView(lost, tuple(addresses(2)), ClusterSettings())),
            (
                "node-2 at 10.0.0.2:8001 "
                "(it says that its address is 172.17.0.2:8001: correct its --advertise)",
            ),
        )


class JoinTests(SynchronousTestCase):
    """A node that finds an existing cluster."""

    def record(self, size: int = 3) -> BootstrapRecord:
        """The record of a cluster of node-1 to node-*size*."""
        return BootstrapRecord(
            tuple(member(number) for number in range(1, size + 1)), ClusterSettings()
        )

    def answer(self, record: BootstrapRecord) -> BootstrapView:
        """The view of node-2 after it has accepted *record*."""
        return BootstrapView(
            member(2), tuple(addresses(3)), ClusterSettings(), record.cluster_id, record
        )

    def refusal_of(self, me: Member, listed: Iterable[Address]) -> str:
        """The error that *me* gets from an existing cluster of three."""
        node = BootstrapRules(me, listed, ClusterSettings())
        try:
            node.receive_view(address_of(2), self.answer(self.record()))
        except ConfigurationError as error:
            self.assertIsNone(node.record)
            message = str(error)
            self.assertEqual(len(message.splitlines()), 1)
            self.assertIn(f"the cluster at 10.0.0.2:8001 ({self.record().cluster_id[:8]})", message)
            return message
        raise AssertionError(f"{me} was accepted")

    def test_restarted_founder(self) -> None:
        """A founder that restarts joins its cluster again."""
        node = founder(1, 3, start=2)
        node.receive_view(address_of(2), self.answer(self.record()))
        self.assertEqual(node.record, self.record())
        self.assertEqual(node.waiting_for(), ())

    def test_founder_that_is_late(self) -> None:
        """A founder that missed the last answer takes over the record."""
        one, two, three = founders(3)
        for _ in range(2):
            ask(two, one)
            ask(two, three)
            ask(three, one)
            ask(three, two)
            ask(one, two)
        ask(one, three)
        self.assertIsNotNone(one.record)
        self.assertEqual(one.record, three.record or one.record)
        ask(two, one)
        ask(three, one)
        self.assertEqual(one.record, two.record)
        self.assertEqual(one.record, three.record)

    def test_other_peers_and_settings(self) -> None:
        """A member in memory can restart with a shorter ``--peers`` list."""
        node = BootstrapRules(member(1, 2), addresses(2), ClusterSettings())
        node.receive_view(address_of(2), self.answer(self.record()))
        self.assertEqual(node.record, self.record())

    def test_node_without_a_place(self) -> None:
        """A node that is not in the record gets an error, and does not wait."""
        message = self.refusal_of(member(4), addresses(4))
        self.assertIn("was created without node-4 at 10.0.0.4:8001", message)

    def test_known_name_elsewhere(self) -> None:
        """A node cannot take the name of a member at another address."""
        message = self.refusal_of(replace(member(3), address=address_of(4)), addresses(4))
        self.assertIn("knows node-3 at 10.0.0.3:8001, not at 10.0.0.4:8001", message)
        self.assertIn("--id", message)

    def test_known_address_by_another_name(self) -> None:
        """A member that restarts with a wrong ``--id`` learns the right one."""
        message = self.refusal_of(replace(member(3), name="node-9"), addresses(3))
        self.assertIn("knows 10.0.0.3:8001 as node-3, not node-9", message)
        self.assertIn("--id", message)

    def test_swapped_names(self) -> None:
        """Two members cannot exchange their names."""
        message = self.refusal_of(replace(member(3), name="node-1"), addresses(3))
        self.assertIn("knows node-1 at 10.0.0.1:8001, not at 10.0.0.3:8001", message)


class ListedTests(SynchronousTestCase):
    """How ``--peers`` limits the clusters that a node joins."""

    def node(self, listed: int, founded: int, durable: bool) -> BootstrapRules:
        """node-1, with *listed* addresses in ``--peers``, after it has met a cluster of *founded*
        members.

        :raises ConfigurationError: when it refuses that cluster.
        """
        settings = ClusterSettings(durable=durable)
        record = BootstrapRecord(tuple(member(each) for each in range(1, founded + 1)), settings)
        node = BootstrapRules(member(1), addresses(listed), settings, data_dir="/data/node-1")
        view = BootstrapView(
            member(2), tuple(addresses(founded)), settings, record.cluster_id, record
        )
        node.receive_view(address_of(2), view)
        return node

    def test_a_record_with_an_address_outside_peers_is_refused(self) -> None:
        """A node with a disk refuses a cluster that has an unlisted member. Otherwise a program at
        a listed address could bring it into any cluster."""
        error = self.assertRaises(ConfigurationError, self.node, 2, 3, True)
        self.assertIn("10.0.0.1:8001,10.0.0.2:8001,10.0.0.3:8001", str(error))
        self.assertIn("--peers", str(error))
        self.assertIsNotNone(self.node(3, 3, True).record)

    def test_a_record_without_a_listed_address_is_refused(self) -> None:
        """A node refuses a cluster that lacks a listed address."""
        for durable in (True, False):
            self.assertRaises(ConfigurationError, self.node, 3, 2, durable)

    def test_a_shorter_list_in_memory(self) -> None:
        """A node in memory may restart with fewer ``--peers``."""
        self.assertIsNotNone(self.node(2, 3, False).record)

    def test_a_late_founder_has_moved(self) -> None:
        """A founder that missed the bootstrap takes over the record at another address, too, if it
        has the identity that the record lists."""
        settings = ClusterSettings(durable=True)
        record = BootstrapRecord((member(1), member(2)), settings)
        listed = (address_of(2), address_of(9))
        view = BootstrapView(member(2), listed, settings, record.cluster_id, record)
        moved = replace(member(1), address=address_of(9))
        node = BootstrapRules(moved, listed, settings)
        node.receive_view(address_of(2), view)
        self.assertEqual(node.record, record)
        other = BootstrapRules(replace(moved, identity="f" * 32), listed, settings)
        self.assertRaises(ConfigurationError, other.receive_view, address_of(2), view)


class ClusterIdTests(SynchronousTestCase):
    """The cluster's id is a hash of its record."""

    RECORD = BootstrapRecord(
        (
            Member("node-1", "00112233445566778899aabbccddeeff", Address("127.0.0.1", 8001)),
            Member("node-2", "ffeeddccbbaa99887766554433221100", Address("::1", 8002)),
        ),
        ClusterSettings(partitions=64),
    )

    def test_vector(self) -> None:
        """All releases compute the same id from the same record."""
        difference = (
            '{"format":1,"members":['
            '["node-1","00112233445566778899aabbccddeeff"],'
            '["node-2","ffeeddccbbaa99887766554433221100"]],'
            '"settings":{"durable":false,"partitions":64,"replicas":3,"tokens_per_member":128}}'
        )
        self.assertEqual(
            self.RECORD.cluster_id, hashlib.sha256(difference.encode()).hexdigest()[:32]
        )
        self.assertEqual(self.RECORD.cluster_id, "29639f47181116e410a252beea9a81df")

    def test_depends_on(self) -> None:
        """Records with different names, identities or settings have different ids."""
        one, two = self.RECORD.members
        others = [
            replace(self.RECORD, members=(one,)),
            replace(self.RECORD, members=(one, two, replace(two, name="node-3"))),
            replace(self.RECORD, members=(one, replace(two, name="node-3"))),
            replace(self.RECORD, members=(one, replace(two, identity="0" * 32))),
            replace(
                self.RECORD,
                members=(
                    replace(one, identity=two.identity),
                    replace(two, identity=one.identity),
                ),
            ),
            replace(self.RECORD, settings=ClusterSettings(partitions=32)),
            replace(self.RECORD, settings=ClusterSettings(replicas=2)),
            replace(self.RECORD, settings=ClusterSettings(tokens_per_member=64)),
            replace(self.RECORD, settings=ClusterSettings(durable=True)),
        ]
        ids = {record.cluster_id for record in [self.RECORD, *others]}
        self.assertEqual(len(ids), len(others) + 1)

    def test_does_not_depend_on_addresses(self) -> None:
        """A cluster keeps its id when its members get new addresses."""
        moved = tuple(
            replace(each, address=Address("10.9.9.9", 9000 + at))
            for at, each in enumerate(self.RECORD.members)
        )
        self.assertEqual(replace(self.RECORD, members=moved).cluster_id, self.RECORD.cluster_id)

    def test_does_not_depend_on_the_order_of_founders(self) -> None:
        """Every order of founders gives the same id."""
        ids = set()
        for order in permutations(range(3)):
            nodes = founders(3)
            ids.add(found([nodes[at] for at in order]).cluster_id)
        self.assertEqual(len(ids), 1)

    def test_topology(self) -> None:
        """The first topology has epoch 1, and the members and settings of the record."""
        topology = self.RECORD.topology()
        self.assertEqual(topology.cluster_id, self.RECORD.cluster_id)
        self.assertEqual(topology.epoch, 1)
        self.assertEqual(topology.members, self.RECORD.members)
        self.assertEqual(topology.settings, self.RECORD.settings)


Step: TypeAlias = tuple[Any, ...]
"""The name of a method of `World`, and the numbers of the nodes that it is called with."""


@dataclass
class World:
    """Founders that ask each other, in a simulated network where any node can crash at any moment.

    An answer leaves when the other node gives it, and arrives later. Answers on one connection keep
    their order. They can be lost, or arrive after the node that gave them has crashed. A node that
    restarts has lost everything, so it has a new identity.

    :ivar start_count: how many times nodes were started.
    :ivar alive: the nodes that run.
    :ivar in_flight: the answers that have not arrived yet, oldest first, by (asker, asked).
    :ivar received: the last answer that arrived since the asker started, by (asker, asked).
    :ivar history: all steps so far, for error messages.
    """

    size: int
    start_count: int = 0
    alive: dict[int, BootstrapRules] = field(default_factory=dict)
    in_flight: dict[tuple[int, int], tuple[BootstrapView, ...]] = field(default_factory=dict)
    received: dict[tuple[int, int], BootstrapView] = field(default_factory=dict)
    history: tuple[Step, ...] = ()

    def __post_init__(self) -> None:
        for number in range(1, self.size + 1):
            self.start(number)

    def pairs(self) -> list[tuple[int, int]]:
        numbers = range(1, self.size + 1)
        return [(one, other) for one in numbers for other in numbers if one != other]

    def start(self, number: int) -> None:
        """Start a node, unless it runs already."""
        if number not in self.alive:
            self.start_count += 1
            self.alive[number] = founder(number, self.size, self.start_count)

    def crash(self, number: int) -> None:
        """Stop a node. Answers *to* it are lost; answers *from* it still arrive."""
        self.alive.pop(number, None)
        for asker, asked in self.pairs():
            if asker == number:
                self.in_flight.pop((asker, asked), None)
                self.received.pop((asker, asked), None)

    def restart(self, number: int) -> None:
        self.crash(number)
        self.start(number)

    def ask(self, asker: int, asked: int) -> None:
        """Send a question. It is answered at once if the other node runs."""
        if asker in self.alive and asked in self.alive:
            answers = self.in_flight.get((asker, asked), ())
            self.in_flight[asker, asked] = (*answers, self.alive[asked].view())
        elif asker in self.alive:
            self.alive[asker].note_unreachable(address_of(asked), "connection refused")

    def hear(self, asker: int, asked: int) -> None:
        """The oldest answer arrives."""
        first, *rest = self.in_flight.get((asker, asked)) or (None,)
        if first is not None:
            self.in_flight[asker, asked] = tuple(rest)
            self.received[asker, asked] = first
            self.alive[asker].receive_view(address_of(asked), first)

    def ask_and_hear(self, asker: int, asked: int) -> None:
        """Send a question, and let the oldest answer arrive."""
        self.ask(asker, asked)
        self.hear(asker, asked)

    def ask_everybody(self, asker: int) -> None:
        for one, other in self.pairs():
            if one == asker:
                self.ask_and_hear(one, other)

    def lose(self, asker: int, asked: int) -> None:
        """Break a connection. All answers on it are lost."""
        self.in_flight.pop((asker, asked), None)
        if asker in self.alive:
            self.alive[asker].note_unreachable(address_of(asked), "connection lost")

    def do(self, name: str, *numbers: int) -> None:
        """Run one step, then check what must always hold."""
        self.history = (*self.history, (name, *numbers))
        before = {number: (node, node.record) for number, node in self.alive.items()}
        getattr(self, name)(*numbers)
        for number, (node, record) in before.items():
            if record is not None and self.alive.get(number) is node:
                assert node.record == record, self.problem("an accepted record has changed")
        self.check()

    def check(self) -> None:
        """There is at most one cluster, and each node without one says what it waits for."""
        records = {node.record for node in self.alive.values() if node.record is not None}
        assert len(records) <= 1, self.problem("two clusters were formed")
        for node in self.alive.values():
            assert bool(node.waiting_for()) == (node.record is None), self.problem(
                "the node does not say what it waits for"
            )

    def settle(self) -> None:
        """When all nodes run and reach each other, they form one cluster."""
        for number in range(1, self.size + 1):
            self.do("start", number)
        for _ in range(3):
            for asker, asked in self.pairs():
                self.do("ask", asker, asked)
                while self.in_flight[asker, asked]:
                    self.do("hear", asker, asked)
        records = [node.record for node in self.alive.values()]
        assert None not in records, self.problem("no cluster was formed")

    def state(self) -> Hashable:
        """Everything that can influence the following steps."""
        records = {number: (node.me, node.record) for number, node in self.alive.items()}
        in_flight = {pair: answers for pair, answers in self.in_flight.items() if answers}
        parts = (records, in_flight, self.received)
        return (
            self.start_count,
            *(tuple(sorted(part.items(), key=itemgetter(0))) for part in parts),
        )

    def problem(self, what: str) -> str:
        """An error message with the steps that led to the error."""
        events = "\n  ".join(f"{name} {numbers}" for name, *numbers in self.history)
        held = "\n  ".join(f"{number}: {node.record}" for number, node in self.alive.items())
        return f"{what}:\n  {held}\nafter\n  {events}"


def steps(size: int) -> list[Step]:
    """All steps that are possible with *size* nodes. Frequent steps are in the list several
    times."""
    numbers = range(1, size + 1)
    pairs = World(size).pairs()
    talk = [(name, *pair) for name in ("ask", "hear", "ask_and_hear") for pair in pairs]
    rounds = [("ask_everybody", number) for number in numbers]
    faults = [(name, number) for name in ("crash", "start", "restart") for number in numbers]
    lost = [("lose", *pair) for pair in pairs]
    return 2 * (talk + rounds) + faults + lost


PLAIN_STEPS = ("ask", "hear", "lose", "crash", "start")
"""The steps that all others consist of."""


class InterleavingTests(SynchronousTestCase):
    """Questions, answers, crashes and restarts in any order."""

    def run_steps(self, size: int, history: bytes) -> None:
        """Run one step for each byte, then let all nodes reach each other."""
        world = World(size)
        possible = steps(size)
        for byte in history:
            world.do(*possible[byte % len(possible)])
        world.settle()

    def every_state(self, size: int, start_count: int) -> int:
        """Try every sequence of steps with a limited number of starts, and one answer on each
        connection.

        Returns the number of different states.
        """
        possible = [step for step in dict.fromkeys(steps(size)) if step[0] in PLAIN_STEPS]
        seen = {World(size).state()}
        queue: deque[tuple[Step, ...]] = deque([()])
        while queue:
            history = queue.popleft()
            for step in possible:
                world = World(size)
                for name, *numbers in history:
                    getattr(world, name)(*numbers)
                world.history = history
                if step[0] == "ask" and world.in_flight.get(step[1:]):
                    continue
                world.do(*step)
                if world.start_count <= start_count and world.state() not in seen:
                    seen.add(world.state())
                    queue.append(world.history)
        return len(seen)

    def test_two_in_every_way(self) -> None:
        """Two nodes never form two clusters, in any possible order of events."""
        self.assertGreater(self.every_state(size=2, start_count=3), 500)

    @settings(deadline=None, max_examples=scaled(200))
    @given(st.integers(1, 4), st.binary(min_size=20, max_size=120))
    def test_any_size(self, size: int, history: bytes) -> None:
        """One list of addresses never becomes two clusters (R11, S6)."""
        self.run_steps(size, history)

    @settings(deadline=None, max_examples=scaled(700))
    @given(st.binary(min_size=12, max_size=50))
    def test_two(self, history: bytes) -> None:
        """Two nodes never form two clusters."""
        self.run_steps(2, history)

    @settings(deadline=None, max_examples=scaled(500))
    @given(st.binary(min_size=20, max_size=80))
    def test_three(self, history: bytes) -> None:
        """Three nodes never form two clusters."""
        self.run_steps(3, history)
