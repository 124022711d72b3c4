"""The end of a run in which a double fault has left a group without a majority of its disks."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from io import BytesIO
from pathlib import Path

from kvtwist.core.cluster.groups import partition_of_group
from kvtwist.core.cluster.topology import Topology
from kvtwist.core.status.status import ClusterStatus
from kvtwist.storage.offline.salvage import Salvage, read_disk
from tests.simulation.nodes.ledger import Ledger, Violation
from tests.simulation.nodes.supervised import SupervisedMachine


def must_ask_for_salvage(status: ClusterStatus, groups: Collection[int]) -> None:
    """Status calls these groups unavailable, and names the command."""
    assert status.partition_map is not None
    verdicts = status.verdicts(range(status.partition_map.settings.partitions))
    notes = status.notes(verdicts)
    for group in groups:
        partition = partition_of_group(group)
        verdict = status.verdict_of_meta() if partition is None else verdicts[partition]
        if verdict is None or verdict.is_available or "kvcli salvage" not in " ".join(notes):
            raise Violation("status_asks_for_salvage", f"{notes} about {verdict}")


def salvaged(machines: Sequence[SupervisedMachine], ledger: Ledger, latest: Topology) -> bytes:
    """Stop all nodes, and return the backup that salvage makes of their disks.

    Each committed entry was on two disks at least, and one of them is left. So none is missing.
    """
    for machine in machines:
        machine.crash("killed")
    disks = [
        read_disk(Path(each.name), each.disk.synced, each.disk.marks)
        for each in machines
        if ledger.map_on_disk(each.name) is not None
    ]
    file = BytesIO()
    found = Salvage(disks, lambda _: None, lambda _, __: None).write(file, 0, False)
    for partition, source in enumerate(found.sources):
        assert source.disk is not None
        group, name = source.disk.topology.row_of(partition).id, source.disk.name
        replica = ledger.replica_on_disk(name, group)
        assert replica is not None
        known = ledger.groups[latest.row_of(partition).id]
        last = known.committed.get(known.highest)
        is_current = ledger.group_with(group, replica) is known
        if last is not None and not (
            is_current and ledger.has(replica, known, last.index, last.term)
        ):
            what = f"partition {partition} is from {name}, which lacks entry {last.index}"
            raise Violation("salvage_loses_nothing", what)
    return file.getvalue()
