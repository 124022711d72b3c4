"""Loads the replicas of a node from its disk, or creates them if they are new.

This waits for the disk. It happens when the node starts, and when its store is opened again after a
full disk. A replica that a later map gives to a running node is empty, so nothing is read for it.

The map of the cluster says which nodes have a replica of a group (`kvtwist.core.cluster.groups`).
Everything else comes from the disk. A disk is refused if it is older than the watermarks beside it
(S7).

**A new replica** begins with the voters that its group had when the cluster was founded. Its log
brings all later changes. It is not one of the first voters, so it cannot start an election before
its group has made it a voter.

**A layout successor** begins with the states that the replicas of the other layout have sealed
(`kvtwist.core.controller.layout`). They stay where they are, on the disk and in memory. A voter
that a switch leaves empty begins like a new replica.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace

from twisted.logger import Logger

from kvtwist.core.cluster.groups import FIRST_GENERATION, Group, group_of, replicas_at
from kvtwist.core.cluster.topology import Topology
from kvtwist.core.cluster.version_floor import floor_of
from kvtwist.core.raft import (
    Configuration,
    HardState,
    Raft,
    RaftSettings,
    Restored,
    SnapshotMetadata,
)
from kvtwist.errors import StoreDamaged
from kvtwist.storage import logs
from kvtwist.storage.directory import DataDirectory
from kvtwist.storage.engine import Batch
from kvtwist.storage.layout import BASE, group_key
from kvtwist.storage.record_cache import cache_bytes_of_group
from kvtwist.storage.snapshots import remove_orphans
from kvtwist.storage.states import (
    StoredState,
    load_header,
    load_state,
    new_state,
    remove_group,
    remove_log,
    save_header,
)

_log = Logger(namespace="kvtwist.node")

SETTINGS = RaftSettings(
    stall_ticks=40, eager_commit=False, narrow_reads=True, quiesce_after_ticks=20
)
"""The Raft settings of all replicas.

Writing a large value may take longer than an election timeout. So a leader with a busy disk steps
down only after ``stall_ticks``."""


LOADS_MAX = 1 << 12
"""How often a replica can be loaded between two starts of its node. Further loads would use the
read numbers of the next start. A lower value could also repeat the numbers of earlier starts."""


class ReplicaRecovery:
    """Loads the replicas of one node.

    :param name: of the node.
    :param random: numbers from 0 to 1, for election timeouts.

    :ivar inherited: the states that layout successors will begin with, by stored id.
    """

    def __init__(self, name: str, directory: DataDirectory, random: Callable[[], float]) -> None:
        self._name = name
        self._directory = directory
        self._random = random
        self._topology: Topology
        self._loaded: dict[int, Restored | None] = {}
        self._is_new: set[int] = set()
        self._load_counts: Counter[int] = Counter()
        self._cache_bytes_max = 0
        self.inherited: dict[int, StoredState] = {}

    def load(self, topology: Topology) -> list[int]:
        """Load or create the logs of this node's replicas, and return the ids of their groups.

        1. Finish the restore of a backup, if there was one.
        2. Load each log. A missing log is created empty, unless its replica is a layout successor.
        3. Sync the new logs, together with the removal of unfinished snapshots.
        4. Check all logs against their watermarks, which detect a store that was rolled back.

        :raises StorageError: when the store is damaged, or older than its watermarks.
        """
        self.follow(topology)
        local = self.held()
        self._remove_restored(local)
        loaded = {group: self._load(group) for group in local}
        batch = remove_orphans(self._directory.engine)
        new = [group for group, restored in loaded.items() if restored is None]
        # A layout successor gets its log together with the map that names it, so a missing log was
        # lost. An empty log would not match the states that the layout successor has inherited.
        if lost := [group for group in new if topology.is_layout_successor(group, local[group])]:
            raise StoreDamaged(f"the log of group {lost[0]} is missing")
        self._create(batch, topology, new)
        # An ordinary restart changes nothing, and needs no sync.
        if batch:
            self._directory.engine.commit(batch, sync=True)
        # The logs that were just created are read back, so that they are checked too.
        self._loaded = {group: restored or self._load(group) for group, restored in loaded.items()}
        self._directory.check_watermarks(
            {group: (local[group], each) for group, each in self._loaded.items() if each}
        )
        return [*local]

    def follow(self, topology: Topology, added: Iterable[int] = ()) -> None:
        """From now on this is the map.

        :param added: groups of which this node has a new replica. Their first records are stored.
        """
        self._topology = topology
        held = self.held()
        self._is_new = {
            group for group in added if not topology.is_layout_successor(group, held[group])
        }
        count = sum(len(topology.stored_ids(group)) for group in held)
        self._cache_bytes_max = cache_bytes_of_group(count)

    def held(self) -> dict[int, int]:
        """The replicas of this node, by group."""
        return replicas_at(self._name, self._topology.groups)

    def _new_layout_successors(self, topology: Topology) -> list[int]:
        held = self.held()
        return [
            group
            for group, id in replicas_at(self._name, topology.groups).items()
            if topology.is_layout_successor(group, id) and held.get(group) != id
        ]

    def has_legacy_for(self, topology: Topology) -> bool:
        """Whether the disk has the sealed states for all layout successors that the later
        *topology* adds."""
        ids = [
            id
            for group in self._new_layout_successors(topology)
            for id in topology.stored_ids(group)
        ]
        headers = [load_header(id, self._directory.engine) for id in ids]
        seal = topology.origin.generation - 1 if topology.origin else 0
        return all(each is not None and each.generation == seal for each in headers)

    def change(
        self,
        batch: Batch,
        topology: Topology,
        ended: Iterable[int],
        added: Iterable[int],
        states: Mapping[int, StoredState],
    ) -> list[int]:
        """Put into *batch* what the later *topology* changes in the replicas of this node.

        First the *ended* replicas are deleted, except for the states that layout successors take
        over. Then each layout successor gets a log that continues those states. The other *added*
        replicas begin empty.

        :param states: of the partitions that have run until now, by stored id.
        :returns: the stored ids of the states that it deletes.
        """
        layout_successors = self._new_layout_successors(topology)
        kept = {id for group in layout_successors for id in topology.stored_ids(group)}
        ids = [id for group in ended for id in self._topology.stored_ids(group)]
        for id in ids:
            # A state that a layout successor takes over stays on the disk, and loses only its old
            # log.
            (remove_log if id in kept else remove_group)(batch, id)
        # This follows the deletions, because a new log may have the id of an ended one.
        for group in layout_successors:
            self._inherit(batch, topology, group, states)
        self._create(batch, topology, [group for group in added if group not in layout_successors])
        return [id for id in ids if id not in kept]

    def _inherit(
        self, batch: Batch, topology: Topology, group: int, states: Mapping[int, StoredState]
    ) -> None:
        origin = topology.origin
        assert origin is not None
        generation, index = origin.generation, origin.index
        logs.begin(batch, group, SnapshotMetadata(index, origin.term, Configuration(origin.voters)))
        for id in topology.stored_ids(group):
            header = load_header(id, self._directory.engine)
            assert header is not None, "see `has_legacy_for`"
            save_header(batch, id, header._replace(generation=generation, applied_index=index))
            if id in states:
                states[id].follow_log(generation, index)
                self.inherited[id] = states[id]

    def _create(self, batch: Batch, topology: Topology, groups: Iterable[int]) -> None:
        """Put into *batch* the first records of replicas that begin empty."""
        for group in groups:
            configuration = Configuration(topology.first_voters(group))
            logs.save_base(batch, group, SnapshotMetadata(0, 0, configuration))
            for id in topology.stored_ids(group):
                changes, _ = self._new_state(id).take_batch()
                batch.extend(changes)

    def replica(self, group: Group) -> tuple[Raft, list[StoredState]]:
        """The Raft core and the states of this node's replica of *group*.

        :raises StoreDamaged: when they are not at one index.
        """
        me = group.replica_of(self._name)
        restored, states = self._restored(group.id)
        assert me is not None
        applied = states[0].machine.applied_index
        if any(each.machine.applied_index != applied for each in states):
            raise StoreDamaged(f"the partitions of group {group.id} are at different entries")
        restored = replace(restored, applied=applied)
        raft = Raft(me, SETTINGS, restored, self._random, self._start_number(group.id))
        if self._topology.candidates(group)[0] == self._name and me in raft.configuration.voters:
            raft.campaign()  # this does no harm: replicas that have a leader refuse to vote
        return raft, states

    def _restored(self, group: int) -> tuple[Restored, list[StoredState]]:
        """The log and the states of a replica. Those of a new one are empty: do not read them."""
        ids = self._topology.stored_ids(group)
        if group in self._is_new:
            self._is_new.discard(group)
            configuration = Configuration(self._topology.first_voters(group))
            return Restored(configuration, HardState()), [*map(self._new_state, ids)]
        restored = self._loaded.pop(group, None) or self._load(group)
        assert restored is not None
        return restored, [*map(self._state, ids)]

    def _state(self, id: int) -> StoredState:
        if id in self.inherited:
            return self.inherited.pop(id)
        engine = self._directory.engine
        state = load_state(id, engine, engine.get_cached, self._cache_bytes_max)
        return state or self._new_state(id)

    def _start_number(self, group: int) -> int:
        """A number that grows each time the replica is loaded, also without a restart of the node.

        The replica numbers its reads with it. A number that is used twice could confirm a wrong
        read (R5).
        """
        self._load_counts[group] += 1
        return self._directory.record.start_count * LOADS_MAX + self._load_counts[group]

    def _load(self, group: int) -> Restored | None:
        return logs.load(self._directory.engine, group, applied=0)

    def _new_state(self, group: int) -> StoredState:
        engine = self._directory.engine
        cached, bytes_max = engine.get_cached, self._cache_bytes_max
        return new_state(group, engine, cached, FIRST_GENERATION, 0, bytes_max)

    def _remove_restored(self, local: Iterable[int]) -> None:
        """After the restore of a backup, keep the partitions that this node has a replica of, and
        remove the others.

        Each restored node has all partitions. Only now it is known which nodes have which
        partition, where the new versions begin, and how old the backup is.
        """
        restored = self._directory.record.restored
        if restored is None:
            return
        clock_us = floor_of(member.identity for member in self._topology.bootstrap_record.members)
        floor = max(clock_us, restored.versions_above)
        age_ms = max(0, clock_us // 1000 - restored.created_ms) if restored.created_ms else 0
        if local and not floor:
            _log.warn(
                "kvcli 0.1.0 restored this cluster, so it will reuse versions and fencing tokens "
                "that were issued after the backup: restore it again with this release"
            )
        batch = Batch()
        for group in map(group_of, range(restored.partitions)):
            if group in local:
                self._configure_restored(batch, group)
                self._advance(batch, group, floor, age_ms)
            else:
                remove_group(batch, group)
        self._directory.finish_restore(batch)

    def _advance(self, batch: Batch, group: int, floor: int, age_ms: int) -> None:
        if (header := load_header(group, self._directory.engine)) is not None:
            revision, log_time_ms = max(header.revision, floor), header.log_time_ms + age_ms
            save_header(batch, group, header._replace(revision=revision, log_time_ms=log_time_ms))

    def _configure_restored(self, batch: Batch, group: int) -> None:
        key = group_key(BASE, group)
        frame = self._directory.engine.get(key)
        if frame is not None:
            base = logs.read_base(key, frame)
            configuration = Configuration(self._topology.first_voters(group))
            logs.save_base(batch, group, replace(base, configuration=configuration))
