"""Applies the log on a disk to its states, in memory. The disk is only read."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from kvtwist.core.raft import Entry, EntryKind
from kvtwist.core.state import entries
from kvtwist.core.state.commands import Expire
from kvtwist.errors import StoreDamaged
from kvtwist.storage import logs
from kvtwist.storage.engine import Engine
from kvtwist.storage.states import StoredState, load_state


def catch_up(states: Sequence[StoredState], engine: Engine, log: Iterable[Entry]) -> None:
    """Apply those entries that the *states* of a group lack.

    :raises StoreDamaged: an entry is missing.
    """
    machines = [each.machine for each in states]
    applied = machines[0].applied_index
    if any(each.applied_index != applied for each in machines):
        raise StoreDamaged("the partitions of its group are at different entries")
    for entry in log:
        if entry.index <= applied:
            continue
        if entry.index != applied + 1:
            raise StoreDamaged(f"entry {applied + 1} is missing")
        applied = entry.index
        if entry.kind is EntryKind.DATA:
            command, first = entries.route(entry.data, len(states))
            while isinstance(command, Expire) and machines[first].lacks_expiries_for(command):
                records = states[first].records
                records.add_expiries(records.expiries.begin_read()(engine))
            needed = entries.needed_keys(machines, command, first)
            for position, keys in needed:
                records = states[position].records
                states[position].add_fetched(records.fetch(engine, records.missing(keys)))
            entries.apply(machines, entry.index, command, first)
            for position, _ in needed:
                states[position].records.forget_fetched()
    for machine in machines:
        machine.skip(applied)


def last_states(engine: Engine, ids: range) -> list[StoredState]:
    """The states of one group, which have these *ids*, after the last entry of its log."""
    restored = logs.load(engine, ids[0], 0)
    loaded = (load_state(id, engine, engine.get_cached) for id in ids)
    states = [each for each in loaded if each is not None]
    if len(states) < len(ids) or restored is None:
        raise StoreDamaged("its state is missing")
    catch_up(states, engine, restored.entries)
    applied = states[0].machine.applied_index
    last = restored.compacted_index + len(restored.entries)
    if applied != last:
        raise StoreDamaged(f"its state is at entry {applied}, and its log ends at {last}")
    return states
