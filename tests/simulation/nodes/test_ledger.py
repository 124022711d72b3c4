"""Which configurations of a group still count, and which requests have its generation."""

from __future__ import annotations

from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.raft import Configuration
from kvtwist.core.state.answers import AnsweredEach, GenerationMismatch, Written
from kvtwist.core.state.commands import BulkWrite, SinglePut
from tests.simulation.nodes.invariants import Inspector
from tests.simulation.nodes.ledger import GroupLedger, Ledger, Violation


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
            group = GroupLedger(2, first, None)
            group.used(3, 2, second)
            group.committed = {at: SimpleNamespace(term=term) for at, term in enumerate(terms, 1)}
            group.highest = len(terms)
            self.assertEqual(group.possible_configurations, possible, terms)
            self.assertEqual(group.configurations, (first, second))

    def test_the_committed_one_counts_without_its_term(self):
        """A leader that has compacted its entry reports term 0."""
        group, second = GroupLedger(2, Configuration((1,)), None), Configuration((1, 2))
        group.committed, group.highest = {1: SimpleNamespace(term=1)}, 1
        group.used(1, 0, second)
        group.is_configured(1, 0)
        self.assertEqual(group.possible_configurations, (second,))

    def test_the_map_must_keep_a_replica_that_may_be_added(self):
        group = GroupLedger(2, Configuration((1,)), None)
        group.used(1, 1, Configuration((1,), (2,)))
        replicas = [SimpleNamespace(id=id) for id in (1, 2)]
        before, after = (SimpleNamespace(id=4, replicas=replicas[:count]) for count in (2, 1))
        inspector = Inspector(Ledger({}), SimpleNamespace(clock=None))
        error = self.assertRaises(Violation, inspector._dropped, group, before, after)
        self.assertEqual(error.invariant, "replica_is_removed_before_it_is_dropped")


class GenerationTests(SynchronousTestCase):
    def check(self, *answers):
        """The group has generation 2, and the second write of a bulk entry has 1."""
        group, wrong = SimpleNamespace(generations={0: 2}), []
        inspector = SimpleNamespace(
            ledger=SimpleNamespace(group_of=lambda _: group),
            wrong=lambda invariant, _: wrong.append(invariant),
            _answer=AnsweredEach(answers),
        )
        bulk = BulkWrite(0, tuple(SinglePut(0, each, 7, each, 0, b"k", b"", 0) for each in (2, 1)))
        replica, entry = SimpleNamespace(group=2), SimpleNamespace(index=1)
        Inspector._is_of_its_generation(inspector, "node-1", replica, entry, bulk)
        return wrong

    def test_each_write_of_a_bulk_entry_is_checked(self):
        self.assertEqual(self.check(Written(()), GenerationMismatch(1, 2)), [])
        self.assertEqual(self.check(Written(()), Written(())), ["generation_is_checked"])
