"""A switch of the layout begins after the highest index and term that any member reports."""

from itertools import permutations, product
from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.cluster.groups import SEAL, SHARED
from kvtwist.core.controller import layout
from kvtwist.core.controller.seen import Sealed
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
