"""Groups of replicas on simulated disks, without the other parts of their nodes.

Each node has a host, a disk, a `MultiRaft`, and the sender and receiver of snapshots. Messages
between the nodes take a moment, as in the simulated network.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.interfaces import IDelayedCall
from twisted.protocols import amp
from twisted.python.failure import Failure

from kvtwist.core.address import Address
from kvtwist.core.cluster import groups as core_groups
from kvtwist.core.cluster.bootstrap import BootstrapRules
from kvtwist.core.cluster.topology import ClusterSettings, Member
from kvtwist.core.raft import Configuration, Raft, RaftSettings, Role, SnapshotMetadata
from kvtwist.core.raft.messages import Message
from kvtwist.core.state.commands import Command, Write
from kvtwist.core.state.operations import Put
from kvtwist.errors import KvtwistError, NoAnswer, NotSent, Refused
from kvtwist.node.events import NodeEvents
from kvtwist.node.membership.cluster import Cluster
from kvtwist.node.membership.handshakes import Handshakes
from kvtwist.node.membership.rollback_detector import RollbackDetector
from kvtwist.node.replication.driving.lagging_followers import LaggingFollowers
from kvtwist.node.replication.driving.multiraft import MultiRaft
from kvtwist.node.replication.driving.replica import Replica
from kvtwist.node.replication.log.compaction import HeldLogs
from kvtwist.node.snapshots.receiver import SnapshotReceiver
from kvtwist.node.snapshots.sender import SnapshotSender
from kvtwist.storage import logs
from kvtwist.storage.engine import Engine
from kvtwist.storage.layout import (
    BASE,
    ENTRY,
    HARD,
    STATE,
    VERSIONED_KINDS,
    data_version_of,
    group_key,
)
from kvtwist.storage.snapshots import read_snapshot, remove_orphans
from kvtwist.storage.states import load_state, new_state
from kvtwist.wire import commands
from kvtwist.wire.write_batch import WriteBatch
from tests.durable import SteadyDisk
from tests.simulated import LATENCY_SECONDS, Network

GENERATION = 1


class FakeConnection:
    """The connection that a responder gets."""

    def __init__(self, caller: int) -> None:
        self.caller = caller
        self._when_lost: list[Callable[[Any], None]] = []

    def when_lost(self, notify: Callable[[Any], None]) -> None:
        self._when_lost.append(notify)

    def lose(self) -> None:
        for notify in self._when_lost:
            notify(None)


class Link:
    """The bulk link between two nodes: `kvtwist.node.snapshots.sender.BulkLink`."""

    def __init__(self, group: Group, here: int, there: int) -> None:
        self._group = group
        self._here, self._there = here, there
        self._free_at = 0.0

    def call(
        self, command: type[amp.Command], arguments: dict[str, Any], timeout_seconds: float
    ) -> Deferred[dict[str, Any]]:
        group, host = self._group, self._group.nodes[self._here].host
        asked: Deferred[dict[str, Any]] = Deferred()
        group.calls.append((self._here, self._there, command, arguments))

        def answered(result: Any) -> None:
            if timer.active():
                timer.cancel()
            if not asked.called:
                asked.callback(result)  # of a failure, its errback

        timer: IDelayedCall = host.callLater(
            timeout_seconds, answered, Failure(NoAnswer("no answer"))
        )
        group.asked.append((host, self._there, answered))

        size_bytes = len(arguments.get("piece", b""))
        sending_seconds = size_bytes / group.network.bytes_per_second
        self._free_at = max(self._free_at + 1e-9, host.seconds()) + sending_seconds  # in order
        seconds = LATENCY_SECONDS + self._free_at - host.seconds()
        host.callLater(seconds, self._arrive, command, arguments, answered)
        return asked

    def _arrive(
        self, command: type[amp.Command], arguments: dict[str, Any], answered: Callable[[Any], None]
    ) -> None:
        there = self._group.nodes.get(self._there)
        if there is None or (self._here, self._there) in self._group.cuts:
            if there is None:
                answered(Failure(NotSent("connection refused")))
            return
        here = self._group.nodes[self._here].host
        connection = there.connection(self._here, self._group.nodes[self._here])
        respond: Any = there.snapshot_receiver.responders()[command]
        done: Deferred[Any] = maybeDeferred(respond, connection, arguments)
        done.addBoth(lambda result: here.callLater(LATENCY_SECONDS, answered, result))


class FakeTransport:
    """Sends no node heartbeats: `kvtwist.node.replication.driving.multiraft.Transport`."""

    has_unsent = False

    def flush(self) -> None:
        pass

    def tick(self) -> None:
        pass


def _unexpected(evidence: str) -> None:
    raise AssertionError(f"no disk was rolled back, but {evidence}")


def lone_rollback_detector(number: int) -> RollbackDetector:
    """The rollback detector of a node that belongs to no cluster, and so compares no sync
    histories."""
    me = Member(f"node-{number}", f"{number:032x}", Address("127.0.0.1", 1))
    cluster = Cluster(me, (), BootstrapRules(me, (), ClusterSettings(durable=True)))
    callbacks = _unexpected, lambda: None, lambda _: None, lambda: 0.0
    return RollbackDetector(cluster, Handshakes(cluster, 0), None, number, (), *callbacks)


class GroupNode:
    def __init__(self, group: Group, number: int) -> None:
        self.group = group
        self.number = number
        self.host = group.network.host(f"10.0.0.{number}")
        self.failed: KvtwistError | None = None
        storage = group.disks[number].open(self.host, Path("."), f"node-{number}", f"{number:032x}")
        self.directory, self.store = storage.directory, storage.store
        events = NodeEvents(self.host, f"node-{number}", self.host.seconds)
        names = tuple(f"node-{each}" for each in group.disks)
        events.groups = {each: core_groups.first_group(each, names) for each in group.groups}
        self.replicas = MultiRaft(
            self.host,
            self.store,
            FakeTransport(),
            lone_rollback_detector(number),
            WriteBatch(),
            self._make,
            self._failed,
            lambda _: None,
            events,
        )
        self.store.on_reopened(lambda: self.replicas.restart(group.groups))
        self.snapshot_sender = SnapshotSender(
            self.host, self.store, lambda _, to: Link(group, number, to), self.host.seconds, events
        )
        self.snapshot_receiver = SnapshotReceiver(
            self.host, self.store, self._find, self.host.seconds
        )
        self._connections: dict[int, tuple[GroupNode, FakeConnection]] = {}
        engine = self.directory.engine
        batch = remove_orphans(engine)
        for each in group.groups:
            if logs.load(engine, each, 0) is None:
                logs.save_base(batch, each, SnapshotMetadata(0, 0, group.configuration))
                state = new_state(each, engine, engine.get_cached, GENERATION, 0)
                batch.extend(state.take_batch()[0])
        engine.commit(batch, sync=True)
        self.held_logs = HeldLogs()
        self.replicas.start(group.groups)
        self.snapshot_sender.start()

    def _failed(self, error: KvtwistError) -> None:
        self.failed = error

    def _make(self, group: int, changed: Callable[[Replica], None]) -> Replica:
        engine = self.directory.engine
        state = load_state(group, engine, engine.get_cached)
        restored = logs.load(engine, group, 0)
        assert state is not None and restored is not None
        restored = replace(restored, applied=state.machine.applied_index)
        start_count = self.directory.record.start_count
        random = self.group.timeout_factors[self.number]
        raft = Raft(self.number, self.group.settings, restored, lambda: random, start_count)
        last, seconds = raft.last_index, self.host.seconds
        replica = Replica(
            group, raft, [state], last, seconds, changed, self._send, self._wanted, self.held_logs
        )
        changed(replica)
        return replica

    def _wanted(self, followers: LaggingFollowers, to: int) -> None:
        self.snapshot_sender.request(followers, to)

    def _send(self, group: int, message: Message) -> None:
        if (self.number, message.to) not in self.group.cuts:
            self.host.callLater(LATENCY_SECONDS, self._deliver, group, message)

    def _deliver(self, group: int, message: Message) -> None:
        there = self.group.nodes.get(message.to)
        if there is not None:
            there.replicas.replica(group).step(message)

    def _find(self, connection: Any, group: int, sender: int, to: int) -> Replica:
        if connection.caller != sender or to != self.number or group not in self.group.groups:
            raise Refused("that is somebody else's")
        return self.replicas.replica(group)

    def connection(self, caller: int, caller_node: GroupNode) -> FakeConnection:
        """The connection from node *caller*. A restarted *caller* gets a new one."""
        known = self._connections.get(caller)
        if known is None or known[0] is not caller_node:
            if known is not None:
                known[1].lose()
            self._connections[caller] = caller_node, FakeConnection(caller)
        return self._connections[caller][1]

    def lose_connection(self, caller: int) -> None:
        """Node *caller* has crashed: its connection is lost."""
        known = self._connections.pop(caller, None)
        if known is not None:
            self.host.callLater(LATENCY_SECONDS, known[1].lose)


class Group:
    """Nodes that each have a replica of the same groups.

    :ivar cuts: pairs (from, to) of nodes between which no message passes.
    :ivar calls: all commands that were sent: from, to, command, arguments.
    """

    def __init__(
        self, size: int = 3, groups: int = 1, settings: RaftSettings | None = None
    ) -> None:
        self.network = Network()
        self.settings = settings or RaftSettings()
        self.configuration = Configuration(tuple(range(1, size + 1)))
        self.groups = tuple(range(2, 2 + groups))
        self.disks = {number: SteadyDisk() for number in range(1, size + 1)}
        # Node 1 is the first candidate, unless it has crashed.
        self.timeout_factors = {number: 0.3 * (number - 1) for number in range(1, size + 1)}
        self.nodes: dict[int, GroupNode] = {}
        self.cuts: set[tuple[int, int]] = set()
        self.asked: list[tuple[Any, int, Callable[[Any], None]]] = []
        self.calls: list[tuple[int, int, type[amp.Command], dict[str, Any]]] = []
        for number in self.disks:
            self.start(number)
        self.run(2.0)

    def start(self, number: int) -> GroupNode:
        self.nodes[number] = GroupNode(self, number)
        return self.nodes[number]

    def crash(self, number: int, kept: int = 0) -> None:
        """Kill a node. Of the batches that were not synced, its disk keeps the first *kept*."""
        self.network.crash(f"10.0.0.{number}")
        del self.nodes[number]
        self.disks[number].crash(kept)
        for node in self.nodes.values():
            node.lose_connection(number)
        lost = Failure(NoAnswer("the connection was lost"))
        for host, there, answered in self.asked:
            if there == number:
                host.callLater(LATENCY_SECONDS, answered, lost)
        self.asked.clear()

    def run(self, seconds: float) -> None:
        self.network.run(seconds)

    def run_until(self, is_so: Callable[[], bool], seconds: float = 60.0) -> None:
        """Advance the clock from one timer to the next until *is_so* is true."""
        clock = self.network.clock
        end = clock.now + seconds
        while not is_so():
            assert clock.now < end, f"not so within {seconds} s"
            clock.run_next()

    def leader(self, group: int = 2) -> int:
        """The number of the node that leads *group*."""
        (number,) = (
            number
            for number, node in self.nodes.items()
            if node.replicas.replica(group).raft.role is Role.LEADER
        )
        return number

    def replica(self, number: int, group: int = 2) -> Replica:
        return self.nodes[number].replicas.replica(group)

    def propose(self, command: Callable[[int], Command], group: int = 2) -> Any:
        """Propose a command, and return its answer."""
        replica = self.replica(self.leader(group), group)
        return self.network.result_of(replica.partitions[0].propose(command))

    def put(self, *pairs: tuple[bytes, bytes], group: int = 2) -> None:
        """Write the pairs at the same time, each in an entry of its own."""
        replica = self.replica(self.leader(group), group)
        answers = [replica.partitions[0].propose(partial(_put, key, value)) for key, value in pairs]
        for answer in answers:
            self.network.result_of(answer)

    def get(self, number: int, key: bytes, group: int = 2) -> bytes | None:
        """The answer of one replica to a linearizable read."""
        record = self.network.result_of(self.replica(number, group).partitions[0].read(key))
        return None if record is None else bytes(record[0])

    def digest(self, number: int, group: int = 2) -> tuple[int, bytes]:
        """The digest of the state in a node's store, and the last entry that is applied in it."""
        with self.nodes[number].directory.engine.view() as view:
            snapshot = read_snapshot(view, group)
            assert snapshot is not None
            return snapshot.applied_index, snapshot.digest()

    def pieces(self, to: int | None = None) -> list[dict[str, Any]]:
        """The arguments of the snapshot pieces that were sent."""
        return [
            arguments
            for _, there, command, arguments in self.calls
            if command is commands.SnapshotPiece and arguments["piece"] and to in (None, there)
        ]


def generations(engine: Engine, group: int = 2) -> set[int]:
    found: set[int] = set()
    for kind in VERSIONED_KINDS:
        scan = engine.scan(group_key(kind, group), group_key(kind, group + 1))
        found |= {data_version_of(key) for key, _ in scan}
    return found


def stored_keys(engine: Engine, group: int = 2) -> list[bytes]:
    """All keys of a group's log and state."""
    return [
        key
        for kind in (HARD, BASE, ENTRY, STATE, *VERSIONED_KINDS)
        for key, _ in engine.scan(group_key(kind, group), group_key(kind, group + 1))
    ]


def _put(key: bytes, value: bytes, stamp_ms: int) -> Write:
    return Write(stamp_ms, GENERATION, 0, 0, 0, (Put(key, value),))
