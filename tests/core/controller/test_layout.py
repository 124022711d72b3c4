"""A switch of the layout begins after the highest index and term that any member reports."""

from dataclasses import replace
from itertools import permutations, product
from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.cluster.groups import (
    LEAVING,
    META,
    NEW,
    SEAL,
    SHARED,
    VOTER,
    Group,
    WantedReplica,
)
from kvtwist.core.cluster.meta import decode, encode
from kvtwist.core.controller import layout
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

    def decided(
        self, *replicas, outrun=("node-3",), version=6, reporters=("node-1", "node-2"), silent=()
    ):
        voters = (1, "node-1", VOTER), (2, "node-2", VOTER)
        row = Group(SHARED, SEAL, tuple(WantedReplica(*each) for each in (*voters, *replicas)), 9)
        groups = {META: self.first.groups[META], SHARED: row}
        sealed = replace(self.first, groups=groups, cluster_version=version)
        reports = dict.fromkeys(reporters, Sealed(SEAL, 5, 1))
        return layout.next_step(
            sealed, Seen(sealed=reports, outrun=outrun, silent_seconds=dict(silent))
        )

    def test_the_outrun_member_begins_empty(self):
        for replicas in ([(3, "node-3", VOTER)], [(3, None, LEAVING), (4, "node-3", NEW)]):
            after = self.decided(*replicas)
            self.assertEqual([after.is_heir(SHARED, id) for id in (9, 10, 11)], [True, True, False])
            self.assertEqual(decode(encode(after), after.epoch), after)

    def test_it_may_replace_one_silent_member(self):
        replicas, silent = ((3, "node-4", LEAVING), (4, "node-3", NEW)), {"node-4": 9, "node-5": 9}
        self.assertEqual(self.decided(*replicas, silent=silent).origin.empty, (11,))
        self.assertIsNone(self.decided(*replicas, (5, "node-5", LEAVING), silent=silent).origin)

    def test_otherwise_all_must_report(self):
        third = 3, "node-3", VOTER
        for after in (
            self.decided(third, outrun=()),
            self.decided(third, version=5),
            self.decided(third, reporters=["node-1"]),
            self.decided(third, reporters=["node-1"], outrun=["node-2", "node-3"]),
            self.decided((3, "node-4", LEAVING), (4, "node-3", NEW)),
        ):
            self.assertEqual((after.seal, after.origin), (SEAL, None))
