"""Eviction at a node with a disk."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from kvtwist.core.cluster.groups import META
from kvtwist.core.eviction import EVICTABLE_PREFIX, Stored
from kvtwist.core.ring import partition_of
from kvtwist.core.state.answers import Answer
from kvtwist.core.state.commands import NO_SESSION, Logged, SinglePut, Write
from kvtwist.core.state.joint import JointCommit
from kvtwist.core.state.machine import StateMachine
from kvtwist.core.state.operations import Delete, Increment, Operation, Put, VersionCondition
from kvtwist.core.state.steps import Begin, Commit, Prepare
from kvtwist.errors import KvtwistError
from kvtwist.node.eviction.evictor import PREFIX_END, Evictor
from kvtwist.node.eviction.unbounded import Unbounded
from kvtwist.node.replication.host import ReplicaHost
from kvtwist.node.replication.raft_partitions import RaftPartitions
from kvtwist.storage.engine import Engine
from kvtwist.storage.layout import RECORD, data_prefix
from kvtwist.storage.records import read_record
from kvtwist.storage.store import Store

RECORD_BYTES: Final = 64
PAGE_RECORDS: Final = 256
PAGE_BYTES: Final = 1 << 20
"""The reactor waits while a page is read, because RocksDB's iterators hold the GIL."""
FILES_FACTOR: Final = 4
"""The files of a small cache can be so much larger than its bound."""

_log = Logger(namespace="kvtwist.node")


def durable_evictor(
    reactor: Any, host: ReplicaHost, partitions: RaftPartitions, store: Store, bytes_max: int
) -> Evictor | Unbounded:
    """Make the evictor of *host*, and let it see each write before it is proposed.

    :param bytes_max: 0 evicts nothing.
    """
    if not bytes_max:
        return Unbounded(host.history)

    def before_write(group: int, command: Logged) -> KvtwistError | None:
        if group == META:
            return None
        by_partition: dict[int, dict[bytes, int]] = {}
        for key, value_bytes in _evictable_values(command):
            by_partition.setdefault(partition_of(key, led.count), {})[key] = value_bytes
        for number, values in by_partition.items():
            if error := evictor.before_write(number, values):
                return error
        return None

    if 0 < store.space.capacity_bytes < FILES_FACTOR * bytes_max:
        _log.warn(
            f"--evictable-bytes-max is over 1/{FILES_FACTOR} of the disk, so the evictable keys "
            "may still fill it"
        )
    led = _Replicas(host, partitions, store)
    evictor = Evictor(reactor, led, host.history, bytes_max, RECORD_BYTES)
    host.before_write, host.on_second = before_write, evictor.tick
    return evictor


def _evictable_values(command: Logged) -> Iterator[tuple[bytes, int]]:
    """Yield each evictable key that *command* may store, with the size of its value."""
    operations: Sequence[Operation] = ()
    if isinstance(command, SinglePut):
        operations = [Put(command.key, command.value)]
    elif isinstance(command, Write):
        operations = command.operations
    elif isinstance(command, JointCommit):
        operations = [each for _, _, part in command.shares for each in part.operations]
    elif isinstance(command, Prepare | Commit | Begin):
        operations = command.part.operations
    for each in operations:
        if each.key.startswith(EVICTABLE_PREFIX) and isinstance(each, Put | Increment):
            yield each.key, len(each.value) if isinstance(each, Put) else 0


class _Replicas:
    """`kvtwist.node.eviction.evictor.Evictable` partitions on disk."""

    def __init__(self, host: ReplicaHost, partitions: RaftPartitions, store: Store) -> None:
        self._host = host
        self._partitions = partitions
        self._store = store

    @property
    def count(self) -> int:
        return self._host.topology.settings.partitions

    def led(self, number: int) -> StateMachine | None:
        replica = self._host.replicas.partitions.get(number)
        return replica.machine if replica is not None and replica.leads else None

    def indexes(self, number: int) -> tuple[int, int]:
        log = self._host.replicas.partitions[number].log
        return log.applied_index, log.raft.last_index

    def propose(
        self, number: int, conditions: tuple[VersionCondition, ...], deletes: tuple[Delete, ...]
    ) -> Deferred[Answer]:
        generation = self._partitions.leading_replica(number).log.generation
        return self._partitions.propose(
            number, lambda stamp: Write(stamp, generation, NO_SESSION, 0, 0, deletes, conditions)
        )

    def when_saved(self, number: int) -> Deferred[None]:
        return self._partitions.leading_replica(number).log.applied_is_saved()

    def read_page(self, number: int, start: bytes) -> Deferred[tuple[list[Stored], bytes | None]]:
        """Not by `Store.read_records`, whose times the judges of slow disks would take."""
        replica = self._partitions.leading_replica(number)
        prefix = data_prefix(RECORD, replica.stored_id, replica.state.data_version)

        def read(engine: Engine) -> tuple[list[Stored], bytes | None]:
            found: list[Stored] = []
            read_bytes = 0
            for db_key, frame in engine.scan_uncached(prefix + start, prefix + PREFIX_END):
                value, version, _ = read_record(db_key, frame)
                found.append((version, key := db_key[len(prefix) :], len(value)))
                read_bytes += len(frame)
                if len(found) == PAGE_RECORDS or read_bytes >= PAGE_BYTES:
                    return found, key + b"\0"
            return found, None

        return self._store.read(read)
