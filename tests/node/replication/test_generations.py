"""The leader knows the generation that a write will find, also if it is not applied yet."""

from __future__ import annotations

from dataclasses import replace

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.cluster.groups import first_group
from kvtwist.core.controller.succession import Facts
from kvtwist.core.raft import Entry, EntryKind, Remove
from kvtwist.core.raft.messages import AppendRequest
from kvtwist.core.state.commands import SetGeneration, encode
from kvtwist.node.controller.reconfiguration import Reconfiguration
from kvtwist.node.events import NodeEvents
from tests.node.replication.groups import Group

ROW = first_group(2, ["node-1", "node-2", "node-3", "node-4"])


class EverybodyAlive:
    """`kvtwist.node.controller.reconfiguration.Liveness`."""

    def is_alive(self, name: str) -> bool:
        return True

    def alive_ticks(self, name: str) -> int:
        return 1000


def facts_of(row, replica) -> Facts:
    alive = dict.fromkeys(row.members, 1000)
    return Facts("node-1", [row.owner], replica.closest_followers(), alive, {}, ())


def reconfiguration_of(group: Group) -> Reconfiguration:
    events = NodeEvents(group.network.clock, "node-1", lambda: group.network.clock.now)
    events.groups = {ROW.id: ROW}
    return Reconfiguration(EverybodyAlive(), events, facts_of)


class GenerationTests(SynchronousTestCase):
    def test_two_maps_at_once(self) -> None:
        """A later map arrives before the generation of the one before is applied. All writes in
        between have the right generation."""
        group = Group()
        replica = group.replica(group.leader())
        reconfiguration = reconfiguration_of(group)
        for generation in (2, 3):
            reconfiguration.look([(replace(ROW, generation=generation), replica)])
            reconfiguration.tick()
            self.assertEqual(
                (replica.log.applied_generation, replica.log.generation), (1, generation)
            )
        group.run(1.0)
        self.assertEqual((replica.log.applied_generation, replica.log.generation), (3, 3))

    def test_old_map(self) -> None:
        """A leader with an older map than its group changes nothing (M4)."""
        group = Group()
        leader = group.leader()
        group.propose(lambda stamp_ms: SetGeneration(stamp_ms, 1, 3))
        reconfiguration = reconfiguration_of(group)
        replica = group.replica(leader)
        for generation, voters in ((2, {1, 2, 3}), (3, {1, 2, 3, 4})):
            reconfiguration.look([(replace(ROW, generation=generation), replica)])
            reconfiguration.tick()
            self.assertEqual({*replica.raft.configuration.replicas}, voters)

    def test_reached(self) -> None:
        """A leader reports a generation only after the removal of a replica is committed (M5)."""
        group = Group()
        replica = group.replica(1)
        row = first_group(ROW.id, ROW.members[:3]).without_voter(3)
        group.propose(lambda stamp_ms: SetGeneration(stamp_ms, 1, row.generation))
        reconfiguration = reconfiguration_of(group)

        def reached() -> tuple[tuple[int, int], ...]:
            reconfiguration.look([(row, replica)])
            return reconfiguration.reached

        self.assertEqual(reached(), ())
        self.assertTrue(replica.change_membership(Remove(3)))
        self.assertEqual(reached(), ())
        group.run(1.0)
        self.assertEqual(reached(), ((row.id, row.generation),))

    def test_replaced(self) -> None:
        """Another leader replaces the last change of the generation, and not the one before."""
        group = Group()
        leader = group.leader()
        other, follower = {1, 2, 3} - {leader}
        replica = group.replica(follower)
        log = replica.raft.log
        last, before, term = log.last_index, log.last_term, replica.raft.term
        changes = [encode(SetGeneration(0, at, at + 1)) for at in (1, 2)]
        entries = tuple(
            Entry(last + at, term, EntryKind.DATA, data) for at, data in enumerate(changes, start=1)
        )
        replica.step(AppendRequest(leader, follower, term, last, before, entries, last))
        self.assertEqual(replica.log.generation, 3)
        later = (Entry(last + 2, term + 1, EntryKind.NOOP),)
        replica.step(AppendRequest(other, follower, term + 1, last + 1, term, later, last))
        self.assertEqual((replica.log.applied_generation, replica.log.generation), (1, 2))

    def test_a_late_append(self) -> None:
        """A duplicate or an old leader's message hides no later change in the log."""
        replica = Group().replica(3)
        last, term = replica.raft.last_index, replica.raft.term
        entries = tuple(
            Entry(last + at, term, EntryKind.DATA, encode(SetGeneration(0, at, at + 1)))
            for at in (1, 2)
        )
        replica.step(AppendRequest(2, 3, term + 1, last, term, entries, last))
        for sender, its_term in (2, term + 1), (1, term):
            replica.step(AppendRequest(sender, 3, its_term, last, term, entries[:1], last))
            self.assertEqual(replica.log.generation, 3)
