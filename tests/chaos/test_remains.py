"""The comparison of stopped nodes finds differences between replicas."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.address import Address
from kvtwist.core.cluster.groups import META, SHARED, Origin, first_group, group_of
from kvtwist.core.cluster.topology import BootstrapRecord, ClusterSettings, Member, Topology
from kvtwist.core.raft import Configuration, Entry, EntryKind, HardState, Ready, SnapshotMetadata
from kvtwist.core.state.commands import Write, encode
from kvtwist.core.state.operations import Put
from kvtwist.storage import logs
from kvtwist.storage.directory import put_map
from kvtwist.storage.engine import Batch
from kvtwist.storage.layout import HARD, RECORD, data_prefix, group_key
from kvtwist.storage.states import new_state
from kvtwist.testing.memory_engine import MemoryEngine
from tests.chaos.remains import Remains, compare, misplaced

GROUP = 3


def write(index: int, value: bytes = b"v", term: int = 1) -> Entry:
    """Return an entry that writes its own key."""
    return Entry(index, term, EntryKind.DATA, encode(of(index, value)))


def of(index: int, value: bytes = b"v") -> Write:
    """Return the command of the entry at *index*. Each entry writes its own key."""
    return Write(0, 1, 0, 0, 0, (Put(b"key-%d" % index, value),))


LOG = [write(index) for index in range(1, 9)]


def node(
    entries: Sequence[Entry] = LOG,
    *,
    base: int = 0,
    commit: int = 8,
    applied: int = 4,
    value: bytes = b"v",
) -> MemoryEngine:
    """Return a node's store: the entries after *base*, and a state that has applied some of them.

    :param value: the value that the state machine stored.
    """
    engine, batch = MemoryEngine(), Batch()
    logs.save_base(batch, GROUP, SnapshotMetadata(base, min(base, 1), Configuration((1, 2, 3))))
    ready = Ready(1, HardState(2, 1, commit), None, tuple(entries[base:]))
    logs.save(batch, GROUP, ready, 0)
    state = new_state(GROUP, engine, engine.get_cached, 1, 0)
    for index in range(1, applied + 1):
        command = of(index, value)
        state.records.missing(state.machine.needed_keys(command))
        state.machine.apply_command(index, command)
        state.note(index, command)
    batch.extend(state.take_batch()[0])
    engine.commit(batch, sync=True)
    return engine


class RemainsTests(SynchronousTestCase):
    """Compares replicas of one group."""

    def compared(self, *nodes: MemoryEngine) -> Remains:
        """Return the results for these nodes."""
        return compare({f"node-{number}": each for number, each in enumerate(nodes, 1)})

    def test_of_one_opinion(self) -> None:
        """Equal replicas have no problems, however many entries each has applied or compacted."""
        found = self.compared(
            node(),
            node(commit=6, applied=6),
            node(LOG[:5], commit=5, applied=0),
            node(base=4, applied=8),
        )
        self.assertEqual(found, Remains(replicas=4, entries=8, states=4))

    def test_nothing_to_compare(self) -> None:
        """X1: a single replica does not count as compared."""
        self.assertEqual(self.compared(node()).states, 0)

    def test_too_far_behind(self) -> None:
        """A replica whose missing entries no log has is counted, and is no problem."""
        found = self.compared(node(base=6, applied=7), node(LOG[:3], commit=3, applied=2))
        self.assertEqual((found.behind, found.problems), (1, []))

    def test_uncommitted_entries(self) -> None:
        """Uncommitted entries may differ."""
        other = [*LOG[:7], write(8, b"w", term=2)]
        self.assertEqual(self.compared(node(), node(other, commit=7)).problems, [])

    def test_another_entry(self) -> None:
        """Different committed entries at one index are a problem (the Raft paper, 5.4.3)."""
        other = [*LOG[:5], write(6, term=2), *(write(index, term=2) for index in (7, 8))]
        found = self.compared(node(), node(other))
        self.assertEqual(len(found.problems), 3)
        self.assertIn("node-2 and node-1 have committed other entries at 6", found.problems[0])

    def test_another_state(self) -> None:
        """R17: different states after the same entries are a problem."""
        (problem,) = self.compared(node(), node(value=b"w"), node()).problems
        self.assertIn("group 3: at 8 the states differ", problem)
        self.assertIn("['node-1', 'node-3']", problem)
        self.assertIn("['node-2']", problem)


class LayoutTests(SynchronousTestCase):
    """Two partitions on three nodes, before and after they have begun to share a log."""

    def setUp(self) -> None:
        members = tuple(Member(f"node-{at}", f"{at:032x}", Address("", at)) for at in (1, 2, 3))
        self.each = BootstrapRecord(members, ClusterSettings(partitions=2, durable=True)).topology()
        groups = {id: self.each.groups[id] for id in (META, SHARED)}
        self.one = replace(self.each, epoch=2, groups=groups, origin=Origin(2, 5, 1, (1, 2, 3)))

    def disk(self, topology: Topology, value: bytes = b"v") -> MemoryEngine:
        """Return a store in which the last partition has *value*."""
        engine, batch = MemoryEngine(), Batch()
        put_map(batch, topology)
        index = topology.origin.index if topology.origin else 1
        for group in topology.groups:
            at = 1 if group == META else index
            logs.save_base(batch, group, SnapshotMetadata(at, 1, Configuration((1, 2, 3))))
            for id in topology.stored_ids(group):
                state = new_state(id, engine, engine.get_cached, 1, 0)
                command = of(1, value if id == group_of(1) else b"v")
                state.records.missing(state.machine.needed_keys(command))
                state.machine.apply_command(1, command)
                state.note(1, command)
                state.machine.skip(at)
                batch.extend(state.take_batch()[0])
        engine.commit(batch, sync=True)
        return engine

    def named(self, *disks: MemoryEngine) -> dict[str, MemoryEngine]:
        return {f"node-{number}.kvtwist": each for number, each in enumerate(disks, 1)}

    def test_each_partition_of_a_shared_log_is_compared(self) -> None:
        disks = self.named(self.disk(self.one), self.disk(self.one), self.disk(self.one, b"w"))
        (problem,) = compare(disks).problems
        self.assertIn("group 2: at 5 the states differ", problem)
        self.assertEqual(misplaced(disks), [])

    def test_a_node_has_missed_the_switch(self) -> None:
        """Only its meta group is compared."""
        disks = self.named(self.disk(self.one), self.disk(self.one), self.disk(self.each, b"w"))
        self.assertEqual(compare(disks), Remains(replicas=7, states=5))
        self.assertEqual(misplaced(disks), [])


class MisplacedTests(SynchronousTestCase):
    """Compares stores with the map."""

    def test_misplaced(self) -> None:
        """Each node must have the groups that the latest map gives it, and no others."""
        members = tuple(Member(f"node-{at}", f"{at:032x}", Address("", at)) for at in (1, 2))
        settings = ClusterSettings(partitions=1, replicas=1, durable=True)
        first = BootstrapRecord(members, settings).topology()
        data = group_of(0)
        rows = [first_group(META, ["node-1"]), first_group(data, ["node-2"])]
        later = replace(first, epoch=2, groups={row.id: row for row in rows})
        views = {name: MemoryEngine() for name in ("node-1.kvtwist", "node-2.kvtwist")}
        for view, topology, group in zip(views.values(), (first, later), (META, data), strict=True):
            batch = Batch()
            put_map(batch, topology)
            batch.put(group_key(HARD, group), b"")
            view.commit(batch, sync=True)
        self.assertEqual(misplaced(views), [])
        self.assertEqual(misplaced({}), [])
        (problem,) = misplaced({"node-2.kvtwist": views["node-2.kvtwist"]})
        self.assertIn("there are ['node-2.kvtwist'], and the members have ['node-1", problem)
        batch = Batch()
        batch.put(data_prefix(RECORD, data, 1) + b"key", b"")
        batch.delete(group_key(HARD, META))
        views["node-1.kvtwist"].commit(batch, sync=True)
        self.assertEqual(
            misplaced(views),
            [
                "node-1 has data of groups [2], and no replica",
                "node-1 has no data of groups [1]",
            ],
        )
