"""A switch of the layout begins after the highest index and term that any member reports."""

from dataclasses import replace
from itertools import permutations, product
from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.cluster.groups import (
    LEAVING,
    META,
    NEW,
    ONE,
    SEAL,
    SHARED,
    VOTER,
    Group,
    WantedReplica,
)
from kvtwist.core.cluster.meta import decode, encode
from kvtwist.core.controller import layout
from kvtwist.core.controller.rows import next_rows
from kvtwist.core.controller.seen import Sealed, Seen
from tests.durable import DurableCluster


class DecisionTests(SynchronousTestCase):
    def test_unequal_reports(self):
        cluster = DurableCluster(3, partitions=2)
        cluster.found()
        sealed = layout._with_generation(cluster.nodes[1].cluster.topology, SEAL)
        for indexes, terms in product(permutations((10, 20, 30)), permutations((2, 3, 7))):
            rows = zip(sealed.groups[SHARED].members, indexes, terms, strict=True)
            reports = {name: Sealed(sealed.seal, index, term) for name, index, term in rows}
            origin = layout._decided(sealed, SimpleNamespace(sealed=reports)).origin
            self.assertEqual((origin.index, origin.term), (31, 8), reports)


class OutrunTests(SynchronousTestCase):
    """node-1 and node-2 have reported the seal of a shared log."""

    def setUp(self):
        cluster = DurableCluster(3, partitions=2)
        cluster.found()
        self.first = cluster.nodes[1].cluster.topology

    def decided(self, *replicas, outrun=("node-3",), version=6, reporters=("node-1", "node-2")):
        voters = (1, "node-1", VOTER), (2, "node-2", VOTER)
        row = Group(SHARED, SEAL, tuple(WantedReplica(*each) for each in (*voters, *replicas)), 9)
        groups = {META: self.first.groups[META], SHARED: row}
        sealed = replace(self.first, groups=groups, cluster_version=version)
        reports = dict.fromkeys(reporters, Sealed(SEAL, 5, 1))
        return layout.next_step(sealed, Seen(sealed=reports, outrun=outrun))

    def test_the_outrun_member_begins_empty(self):
        after = self.decided((3, "node-3", VOTER))
        self.assertEqual(
            [after.is_layout_successor(SHARED, id) for id in (9, 10, 11)], [True, True, False]
        )
        self.assertEqual(decode(encode(after), after.epoch), after)

    def test_otherwise_all_must_report(self):
        third = 3, "node-3", VOTER
        for after in (
            self.decided(third, outrun=()),
            self.decided(third, version=5),
            self.decided(third, reporters=["node-1"]),
            self.decided(third, reporters=["node-1"], outrun=["node-2", "node-3"]),
            self.decided((3, "node-4", LEAVING), (4, "node-3", NEW)),
            self.decided((3, None, LEAVING), (4, "node-3", NEW)),
        ):
            self.assertEqual((after.seal, after.origin), (SEAL, None))


class GivenUpTests(SynchronousTestCase):
    """A copy of the shared log was outrun. Replica *n* is on node-*n*, of four nodes."""

    def setUp(self):
        cluster = DurableCluster(4, partitions=2)
        cluster.found()
        self.first = replace(cluster.nodes[1].cluster.topology, layout=ONE)

    def next_roles(self, *roles, voters=(1, 2, 3), **seen):
        replicas = [WantedReplica(id, f"node-{id}", role) for id, role in enumerate(roles, 1)]
        row = Group(SHARED, 5, tuple(replicas), 9)
        shared = replace(self.first, groups={META: self.first.groups[META], SHARED: row})
        rows = next_rows(shared, Seen(was_outrun=True, voters={SHARED: voters}, **seen))
        after = shared.with_groups(*rows).groups[SHARED]
        return tuple(each.role for each in sorted(after.replicas))

    def test_the_leaving_voter_stays(self):
        self.assertEqual(self.next_roles(VOTER, VOTER, LEAVING, NEW), (VOTER, VOTER, NEW, LEAVING))

    def test_a_change_that_needs_no_copy_goes_on(self):
        roles = VOTER, VOTER, LEAVING, NEW
        for voters in ((1, 2, 3, 4), (1, 2, 4), ()):
            self.assertEqual(self.next_roles(*roles, voters=voters), roles)

    def test_a_restart_costs_no_replica(self):
        roles = VOTER, VOTER, LEAVING, NEW
        self.assertEqual(self.next_roles(*roles, silent_seconds={"node-3": 30}), roles)
        after = self.next_roles(*roles, silent_seconds={"node-3": 61})
        self.assertEqual(after, (VOTER, VOTER, LEAVING, LEAVING))

    def test_a_voter_that_blocks_the_switch_keeps_its_replica(self):
        roles = VOTER, VOTER, VOTER
        self.assertEqual(self.next_roles(*roles, full_seconds={"node-1": 11}), roles)

    def test_no_copy_begins_while_a_voter_restarts(self):
        roles = VOTER, VOTER, VOTER
        seen = {"full_seconds": {"node-1": 11}, "silent_seconds": {"node-2": 5}}
        self.assertEqual(self.next_roles(*roles, **seen), roles)
