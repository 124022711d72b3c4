"""Which configurations of a group still count."""

from __future__ import annotations

from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.raft import Configuration
from tests.simulation.nodes.ledger import GroupLedger


class ConfigurationTests(SynchronousTestCase):
    def test_possible_until_overwritten(self):
        """A leader of term 2 has added a learner at index 3."""
        first, second = Configuration((1, 2, 3)), Configuration((1, 2, 3), (4,))
        for terms, possible in (
            ((), (first, second)),
            ((1, 1), (first, second)),
            ((1, 2), (first, second)),
            ((1, 2, 2, 3), (first, second)),
            ((1, 3), (first,)),
            ((1, 2, 3), (first,)),
            ((1, 1, 1), (first,)),
        ):
            group = GroupLedger(first)
            group.used(3, 2, second)
            group.committed = {at: SimpleNamespace(term=term) for at, term in enumerate(terms, 1)}
            group.highest = len(terms)
            self.assertEqual(group.possible_configurations, possible, terms)
            self.assertEqual(group.configurations, (first, second))
