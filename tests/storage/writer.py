"""Writes to a node's store until it is killed: ``python -m tests.storage.writer DIRECTORY FIRST``.

Add ``compact`` to compact the log all the time, and ``no-sync`` for a store that does not sync.

It writes numbered batches through a store and replicas, as a node does. It prints these lines:

* ``begun PID`` after its start,
* ``done N``, ``unknown N`` or ``refused N`` for each batch,
* ``read N`` when a finished batch could be read,
* ``failed WHY`` before it ends by itself.
"""

from __future__ import annotations

import os
import random
import sys
import time
from pathlib import Path
from typing import Any, cast

from twisted.internet import reactor
from twisted.internet.defer import maybeDeferred
from twisted.python.failure import Failure

from kvtwist.core.address import Address
from kvtwist.core.cluster.bootstrap import BootstrapRules
from kvtwist.core.cluster.groups import EACH, group_of
from kvtwist.core.cluster.topology import ClusterSettings, Member
from kvtwist.core.controller.layout import SPREAD_BYTES
from kvtwist.core.state.answers import Answer, Written
from kvtwist.core.state.changes import NodeHistory
from kvtwist.core.state.commands import NO_SESSION, Command, Write
from kvtwist.core.state.operations import Operation, Put
from kvtwist.core.state.records import RecordTuple
from kvtwist.errors import KvtwistError, OutcomeUnknown
from kvtwist.node.controller.controller import Controller
from kvtwist.node.events import NodeEvents
from kvtwist.node.membership.cluster import Cluster
from kvtwist.node.membership.handshakes import Handshakes
from kvtwist.node.membership.liveness import NodeLiveness
from kvtwist.node.membership.peers import Peers
from kvtwist.node.membership.revocations import Revocations
from kvtwist.node.membership.rollback_detector import RollbackDetector
from kvtwist.node.membership.versions import MemberVersions
from kvtwist.node.replication.host import ReplicaHost
from kvtwist.node.replication.log import compaction
from kvtwist.node.replication.messaging.transport import RaftTransport
from kvtwist.node.replication.raft_partitions import RaftPartitions
from kvtwist.storage.directory import DataDirectory
from kvtwist.storage.disk_threads import Thread
from kvtwist.storage.engine import Batch
from kvtwist.storage.opening import Storage
from kvtwist.storage.rocks import RocksEngine
from kvtwist.storage.store import Store
from kvtwist.wire.connection.limits import DEFAULT_LIMITS
from kvtwist.wire.connection.timeouts import Timeouts
from kvtwist.wire.write_batch import WriteBatch

PARTITIONS = 4
IN_FLIGHT = 16
NAME, IDENTITY = "a", "1" * 32
READ_EVERY = 50
RETRY_SECONDS = 0.05
FAILED = 3


def operations(number: int) -> tuple[Operation, ...]:
    """Return the operations of batch *number*. It writes two keys: one of its own, and one that it
    shares with its neighbours."""
    value = random.Random(number).randbytes(10 + number % 50 * 20)
    return (
        Put(b"first-%d" % number, value),
        Put(b"shared-%d" % (number % 100), b"%d" % number),
        Put(b"second-%d" % number, value),
    )


def place(number: int) -> int:
    """Return the group of batch *number*."""
    return group_of(number % PARTITIONS)


class Writer:
    """Keeps a fixed number of batches in flight."""

    def __init__(self, path: Path, engine: type[RocksEngine], first: int) -> None:
        self._clock = cast(Any, reactor)
        directory = DataDirectory(path, engine, NAME, IDENTITY)
        threads = (Thread(reactor, "writer"), Thread(reactor, "reader"))
        store = Store(self._clock, directory.engine, *threads, directory.watermarks)
        events = NodeEvents(self._clock, NAME, time.monotonic)
        me = Member(NAME, IDENTITY, Address("127.0.0.1", 1))
        settings, saved = ClusterSettings(partitions=PARTITIONS, durable=True), directory.topology
        rules = BootstrapRules(me, (), settings, saved and saved.bootstrap_record)
        self._cluster = Cluster(me, (), rules, saved=saved, save_first_map=directory.save_first_map)
        handshakes = Handshakes(self._cluster, 0)
        timeouts, greet = Timeouts(self._clock, time.monotonic), handshakes.own
        peers = Peers(self._clock, (), greet, random.random, timeouts, DEFAULT_LIMITS)
        liveness = NodeLiveness(
            NAME, IDENTITY, directory.record.start_count, events, time.monotonic, random.random
        )
        nonce = random.getrandbits(64)
        callbacks = say, peers.check, lambda _: None, time.monotonic
        rollback_detector = RollbackDetector(
            self._cluster, handshakes, directory, nonce, (), *callbacks
        )
        shared = {
            "storage": Storage(directory, store),
            "liveness": liveness,
            "versions": MemberVersions(self._cluster, peers, handshakes.support),
            "events": events,
            "on_fatal_error": self._failed,
            "seconds": time.monotonic,
        }
        transport = RaftTransport(NAME, peers, events, liveness, rollback_detector, time.monotonic)
        self._host = host = ReplicaHost(
            self._clock,
            NAME,
            transport=transport,
            rollback_detector=rollback_detector,
            write_batch=WriteBatch(),
            random=random.random,
            history=NodeHistory(0),
            **shared,
        )
        controller = Controller(
            self._clock,
            cluster=self._cluster,
            peers=peers,
            host=host,
            revocations=Revocations(self._cluster, shared["storage"], None),
            first_layout=EACH,
            spread_bytes=SPREAD_BYTES,
            **shared,
        )
        self._partitions = RaftPartitions(reactor, NAME, host, store, transport)
        host.on_tick = controller.tick
        self._cluster.when_founded(host.start)
        self._cluster.when_founded(controller.start)
        self._following = first

    def start(self) -> None:
        self._cluster.advance()
        say(f"begun {os.getpid()}")
        for _ in range(IN_FLIGHT):
            self._write()

    def _write(self) -> None:
        number, self._following = self._following, self._following + 1

        def stamped(stamp_ms: int) -> Command:
            return Write(stamp_ms, 1, NO_SESSION, 0, 0, operations(number))

        written = maybeDeferred(self._partitions.propose, number % PARTITIONS, stamped)
        written.addCallbacks(self._done, self._not_done, (number,), {}, (number,))

    def _done(self, answer: Answer, number: int) -> None:
        assert isinstance(answer, Written), answer
        say(f"done {number}")
        if number % READ_EVERY == 0:
            self._read(number)
        self._write()

    def _not_done(self, failure: Failure, number: int) -> None:
        failure.trap(KvtwistError)
        say(f"{'unknown' if failure.check(OutcomeUnknown) else 'refused'} {number}")
        self._read(READ_EVERY)
        self._clock.callLater(RETRY_SECONDS, self._write)

    def _read(self, number: int) -> None:
        """Reads must work even if the disk is full."""
        try:
            replica = self._host.replicas.replica(place(number))
            read = replica.partitions[0].read(b"first-%d" % number)
        except KeyError:
            return
        read.addCallbacks(_was_read, lambda _: None, (number,))

    def _failed(self, why: KvtwistError) -> None:
        say(f"failed {why}")
        os._exit(FAILED)


def _was_read(record: RecordTuple | None, number: int) -> None:
    if record is not None:
        say(f"read {number}")


class NoSync(RocksEngine):
    """An engine that never syncs."""

    def commit(self, batch: Batch, *, sync: bool) -> None:
        super().commit(batch, sync=False)


def say(line: str) -> None:
    """Print a line, but not with the system call ``write``, which some tests make fail."""
    os.writev(1, [line.encode() + b"\n"])


def main() -> None:
    """Write until the process is killed."""
    path, first = Path(sys.argv[1]), int(sys.argv[2])
    compaction.LOG_ENTRIES_MAX = 20 if "compact" in sys.argv[3:] else 1 << 60
    compaction.LOG_BYTES_MAX = 1 << 60
    engine = NoSync if "no-sync" in sys.argv[3:] else RocksEngine
    writer = Writer(path, engine, first)
    cast(Any, reactor).callWhenRunning(writer.start)
    cast(Any, reactor).run(installSignalHandlers=False)


if __name__ == "__main__":
    main()
