"""Observes keys in a replica, or in a partition in memory.

Each key is an ordinary linearizable read, which waits for intents and for log time. In a
tentative round only a locked key is: its record may look expired, while its transaction has found
it alive.
"""

from __future__ import annotations

from kvtwist.core.cluster.groups import is_seal
from kvtwist.core.state.changes import ChangeHistory
from kvtwist.core.state.machine import StateMachine
from kvtwist.core.state.records import FoundRecord, RecordTuple
from kvtwist.errors import KvtwistError
from kvtwist.node.atomic_reads.request import Moment, ObserveRequest
from kvtwist.node.partitions.memory import MemoryPartitions
from kvtwist.node.replication.raft_partitions import RaftPartitions
from kvtwist.node.replication.serving.partition import Partition
from kvtwist.wire.amp.arguments import NATURAL_MAX


def observe_memory(partitions: MemoryPartitions, request: ObserveRequest, number: int) -> None:
    history, partition = partitions.changes(number), partitions.partition(number)
    machine = partition.machine
    for position in request.positions[number]:
        key = request.keys[position]
        record = partition.get(key)
        mark = _mark(key, record, partition.stored(key), history)
        request.found(position, record, mark, machine.revision, (number, machine.applied_index))


def observe_replica(partitions: RaftPartitions, request: ObserveRequest, number: int) -> None:
    replica = partitions.leading_replica(number)
    records = replica.state.records
    may_forget = request.arguments["is_tentative"] and not records.has_fetched
    for position in request.positions[number]:
        read = _KeyRead(replica, request, position)
        if read.is_stale and (record := replica.record_in_memory(read.key)):
            read.found(record)
        elif error := replica.submit_read(read):
            raise error
    if may_forget:  # otherwise the applier is at work, and forgets them later
        records.forget_fetched()


class _KeyRead:
    """A `kvtwist.node.partitions.callbacks.ReadCallback`."""

    __slots__ = ("_position", "_replica", "_request", "is_stale", "key")

    def __init__(self, replica: Partition, request: ObserveRequest, position: int) -> None:
        self._replica = replica
        self._request = request
        self._position = position
        self.key = request.keys[position]
        self.is_stale = bool(request.arguments["is_tentative"])

    @property
    def is_wanted(self) -> bool:
        return not self._request.done.called

    def found(self, record: FoundRecord | None) -> None:
        replica, key = self._replica, self.key
        moment = _moment(replica, key)
        if self.is_stale and moment is None:
            self.is_stale = False
            if error := replica.submit_read(self):
                self.lost(error)
            return
        request, position, machine = self._request, self._position, replica.machine
        stored = replica.stored(key)
        mark = _mark(key, record, stored, machine.history)
        log = replica.log
        if not is_seal(log.applied_generation):  # the next log may reuse the indexes of elections
            request.log_indexes[2 * position] = _touched(record, stored, machine)
            request.log_indexes[2 * position + 1] = log.applied_index
        request.found(position, record, mark, machine.revision, moment)

    def lost(self, error: KvtwistError) -> None:
        self._request.fail([self._position], error)


def _moment(replica: Partition, key: bytes) -> Moment | None:
    """A read passes an intent that came after it. But that transaction may be decided by now, and
    other keys of this state may have later writes."""
    return None if key in replica.machine.locks else (replica.log, replica.log.applied_index)


def _touched(found: FoundRecord | None, stored: RecordTuple | None, machine: StateMachine) -> int:
    """Return a log index after which the key has had no change without a revision.

    :param stored: also a record that has expired, at an index that nobody knows.
    """
    return NATURAL_MAX if found is None and stored is not None else machine.touched_index


def _mark(
    key: bytes, found: FoundRecord | None, stored: RecordTuple | None, history: ChangeHistory | None
) -> int:
    """`kvtwist.wire.observations.Observation.mark`.

    :param stored: also a record that has expired. Its removal is not in the history yet.
    """
    if stored is None:
        assert history is not None, "only the meta group has none"
        return history.removed_by(key)
    _, version, expires_at_ms = stored
    return version if found is None else min(expires_at_ms, NATURAL_MAX)
