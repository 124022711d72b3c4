"""What must hold when the layout is switched (`kvtwist.core.controller.layout`)."""

from __future__ import annotations

from collections.abc import Callable

from kvtwist.core.cluster.cluster_version import EMPTY_VOTERS_SINCE
from kvtwist.core.cluster.groups import META, SHARED, group_of, is_seal
from kvtwist.core.cluster.topology import Topology
from kvtwist.core.raft import Entry
from kvtwist.core.state.commands import SetGeneration
from kvtwist.node.replication.driving.replica import Replica
from kvtwist.storage.states import load_header
from tests.simulation.nodes.ledger import GroupLedger, Holder, Ledger, digest_of


class LayoutRules:
    """:param wrong: called with the name of a rule that does not hold, and an explanation."""

    def __init__(self, ledger: Ledger, wrong: Callable[[str, str], None]) -> None:
        self._ledger = ledger
        self._wrong = wrong
        self._sealed: dict[tuple[int, int], tuple[Entry, bytes]] = {}  # by seal and partition

    def applied(
        self, replica: Replica, known: GroupLedger, entry: Entry, command: object, before: int
    ) -> None:
        """:param before: the generation."""
        if not isinstance(command, SetGeneration):
            if command is not None and is_seal(before):
                self._wrong("nothing_follows_a_seal", f"group {replica.group}: {command}")
            return
        generation = command.new_generation
        if is_seal(before) and generation not in known.wanted:
            self._wrong("only_the_map_ends_a_seal", f"group {replica.group}: {command}")
        if is_seal(generation):
            for each in replica.partitions:
                self._sealed.setdefault((generation, each.number), (entry, digest_of(each)))

    def proposed(self, before: Topology, after: Topology) -> None:
        """A controller wants another map."""
        origin, seal = after.origin, before.seal
        if origin is None or origin == before.origin:
            if seal and (before.members, after.seal) != (after.members, seal):
                self._is_cancelled(before, after)
            return
        if min(origin.voters) < max(e.next_replica for e in before.groups.values() if e.id != META):
            self._wrong("replica_id_is_allocated_once", f"{origin} after {before.groups}")
        row, holders = after.groups[SHARED], before.groups[SHARED].members
        layout_successors = [name for name in holders if row.replica_of(name) not in origin.empty]
        may_be_empty = before.is_shared and before.cluster_version >= EMPTY_VOTERS_SINCE
        if 2 * len(layout_successors) <= len(origin.voters) or (origin.empty and not may_be_empty):
            self._wrong(
                "switch_is_unanimous", f"only {layout_successors} are layout successors in {origin}"
            )
        for number in range(after.settings.partitions):
            for name in layout_successors:
                self._has_sealed(Holder(name, before.member(name).identity), number, seal)
            entry, _ = self._sealed[seal, number]
            if origin.index <= entry.index or origin.term <= entry.term:
                self._wrong("index_and_term_rise", f"partition {number}: {origin} after {entry}")

    def _is_cancelled(self, before: Topology, after: Topology) -> None:
        rows = [[each.replicas for each in one.groups.values()] for one in (before, after)]
        if rows[0] != rows[1]:
            self._wrong("sealed_map_keeps_its_rows", f"{rows}")

    def _has_sealed(self, holder: Holder, number: int, seal: int) -> None:
        if self._ledger.has_disk(holder):
            header = load_header(group_of(number), self._ledger.disks[holder.name].synced)
            if header is None or header.generation < seal:
                self._wrong("switch_is_unanimous", f"{holder.name}: partition {number}: {header}")

    def started(self, name: str, replica: Replica, topology: Topology) -> None:
        origin = topology.origin
        if origin is None or replica.group == META or replica.applied_index != origin.index:
            return
        for each in replica.partitions:
            _, digest = self._sealed[origin.generation - 1, each.number]
            if digest_of(each) != digest or each.machine.generation != origin.generation:
                self._wrong(
                    "layout_successors_begin_with_the_sealed_state", f"{name}: {each.number}"
                )
