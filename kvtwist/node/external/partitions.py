"""The interface between a node and its external engine."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

from twisted.internet.defer import Deferred, TimeoutError
from twisted.internet.task import LoopingCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvtwist.core.cluster.groups import group_of
from kvtwist.core.cluster.topology import Topology
from kvtwist.core.raft import Role
from kvtwist.core.state.answers import Answer
from kvtwist.core.state.commands import OpenSession, SinglePut, Write
from kvtwist.core.state.scan import FoundPage, ScanRange
from kvtwist.core.state.steps import Commit
from kvtwist.core.status.replica_status import ReplicaStatus
from kvtwist.errors import KvtwistError, NodeFault, Unavailable
from kvtwist.node.external.feed import ChangeFeed
from kvtwist.node.external.records import ExternalRecords
from kvtwist.node.external.watches import GatewayWatches
from kvtwist.node.observing.request import ObserveRequest
from kvtwist.node.partitions.callbacks import ReadCallback, SubmittedRequest, WriteCallback
from kvtwist.node.partitions.interface import PAGES_AT_ONCE
from kvtwist.node.partitions.memory import GENERATION
from kvtwist.node.partitions.parked_reads import ParkedReads, WaitingRead
from kvtwist.node.partitions.status import NodeStatus, PartitionFigures, StatusPage
from kvtwist.semaphore import Semaphore
from kvtwist.storage.external.grouping import GroupedEngine
from kvtwist.wire.connection.connection import Arguments, Connection, Parked

POLL_SECONDS: Final = 0.25
"""How often a gateway reads the keys that clients wait for."""
KEYS_PER_READ: Final = 100
"""etcd allows 128."""
CHECK_SECONDS: Final = 1.0
"""How often a gateway checks that the engine takes writes, and deletes what has expired."""
SILENT_SECONDS: Final = 3.0
"""An engine that does not answer for so long does not work."""
COUNT_PART: Final = 0.01
"""To count the keys may take this part of the time."""

_log = Logger(namespace="kvtwist.node")


class ExternalPartitions:
    """`kvtwist.node.partitions.interface.Partitions` in an external engine. There is one partition.

    :param name: of this node.

    :ivar key_count: the number of keys when they were counted last.
    """

    def __init__(
        self,
        reactor: Any,
        name: str,
        engine: GroupedEngine,
        records: ExternalRecords,
        watch_bytes_max: int,
    ) -> None:
        self._reactor = reactor
        self._name = name
        self._engine = engine
        self._records = records
        self._parked = ParkedReads()
        self._pages = Semaphore(PAGES_AT_ONCE)
        self._feed = ChangeFeed(reactor, engine, watch_bytes_max)
        self._watches = GatewayWatches(reactor, engine, self._feed, bool(watch_bytes_max))
        self._is_running = False
        self._trouble = self._untried = f"{name} has not written to {engine.name} yet"
        self._next_count_seconds = 0.0
        self.key_count = 0
        self._loops = [
            (LoopingCall(self._check), CHECK_SECONDS),
            (LoopingCall(self._count), CHECK_SECONDS),
            (LoopingCall(self._sweep), CHECK_SECONDS),
            (LoopingCall(self._poll), POLL_SECONDS),
        ]

    def start(self, topology: Topology) -> None:
        self._is_running = True
        for loop, seconds in self._loops:
            loop.clock = self._reactor
            loop.start(seconds)

    def stop(self) -> None:
        self._is_running = False
        self._feed.stop()
        for loop, _ in self._loops:
            if loop.running:
                loop.stop()
        self._engine.close()

    def leads(self, number: int) -> bool:
        """Every gateway does."""
        return True

    def leader(self, number: int) -> str:
        return self._name

    # -- requests ---------------------------------------------------------------------------------

    def submit(self, number: int, request: SubmittedRequest) -> None:
        if request.is_read:
            self._read(request)
            return
        command = request.entry(0, GENERATION)
        if isinstance(command, Commit):  # it has no other part, because there is one partition
            whose = command.generation, command.session, command.seq, command.lowest_unanswered
            command = Write(0, *whose, command.part.operations, command.part.conditions)
        if isinstance(command, OpenSession):
            opening = Deferred.fromCoroutine(self._records.open_session(command))
            opening.addCallback(request.applied).addErrback(self._failed, request)
        else:
            assert isinstance(command, (Write, SinglePut)), command
            writing = self._records.write(command).addCallback(self._written, request, command)
            writing.addErrback(self._failed, request)

    def _failed(self, failure: Failure, request: ReadCallback | WriteCallback) -> None:
        request.lost(self._error_of(failure))

    def _error_of(self, failure: Failure) -> KvtwistError:
        error = failure.value
        if not isinstance(error, KvtwistError):
            _log.failure("a bug: a request to the engine has failed", failure)
            error = NodeFault(f"{self._name} had an internal error: its log has more")
        return error

    def observe(self, request: ObserveRequest, number: int) -> None:
        """The engine reads all keys at one moment, so no round is compared, and none has marks."""

        async def observe() -> None:
            for position, record in enumerate(await self._records.get_together(request.keys)):
                request.found(position, record, mark=0, revision=0, moment=0)

        Deferred.fromCoroutine(observe()).addErrback(
            lambda failure: request.fail(request.positions[number], self._error_of(failure))
        )

    def _read(self, request: ReadCallback) -> None:
        Deferred.fromCoroutine(self._get(request)).addErrback(self._failed, request)

    async def _get(self, request: ReadCallback) -> None:
        (record,) = await self._records.get([request.key], request.is_stale)
        request.found(record)

    def _written(
        self, answer: Answer, request: WriteCallback, command: Write | SinglePut
    ) -> Deferred[None] | None:
        request.applied(answer)
        if self._records.must_forget(command):
            return Deferred.fromCoroutine(self._forget(command))
        return None

    async def _forget(self, command: Write | SinglePut) -> None:
        try:
            await self._records.forget_answers(command)
        except KvtwistError as error:  # a later write does it
            _log.info("old answers stay in the engine: {error}", error=error)

    def scan(self, number: int, wanted: ScanRange) -> Deferred[FoundPage]:
        return self._pages.run(self._records.scan, wanted)

    def wait(self, number: int, key: bytes, version: int) -> WaitingRead:
        read = WaitingRead(key, version, self._parked)
        self._read(read)
        return read

    async def _poll(self) -> None:
        """Answer the clients whose keys have changed."""
        keys = [*self._parked.by_key]
        with suppress(KvtwistError):  # they wait until the engine works again
            for at in range(0, len(keys), KEYS_PER_READ):
                some = keys[at : at + KEYS_PER_READ]
                for key, record in zip(some, await self._records.get(some), strict=True):
                    self._parked.wake_key(key, record)

    def watch(self, connection: Connection, arguments: Arguments) -> Parked:
        """The responder of `kvtwist.wire.commands.Watch`."""
        if not self._is_running:
            raise Unavailable(f"{self._name} is starting or stopping")
        return self._watches.respond(connection, arguments)

    async def _sweep(self) -> None:
        with suppress(KvtwistError):  # `_check` reports it
            while self._is_running and await self._engine.sweep():
                pass

    # -- status -----------------------------------------------------------------------------------

    async def _check(self) -> None:
        """Find out whether the engine takes writes."""
        writing = Deferred.fromCoroutine(self._engine.heartbeat())
        try:
            await writing.addTimeout(SILENT_SECONDS, self._reactor)
            trouble = ""
        except TimeoutError:
            trouble = f"{self._engine.name} confirms no write"
        except KvtwistError as error:
            trouble = str(error)
        had_trouble = self._trouble not in ("", self._untried)
        if trouble and not had_trouble and self._is_running:
            _log.warn("{trouble}", trouble=trouble)
        elif had_trouble and not trouble:
            _log.info("{engine} works again", engine=self._engine.name)
        self._trouble = trouble
        self._records.expired.takes_writes = not trouble

    async def _count(self) -> None:
        """Count the keys, unless that would take too much of the engine's time."""
        began = self._reactor.seconds()
        if began >= self._next_count_seconds:
            with suppress(KvtwistError):
                self.key_count = await self._records.count()
            now = self._reactor.seconds()
            self._next_count_seconds = now + (now - began) / COUNT_PART

    def trouble(self) -> str:
        return self._trouble

    def node_status(self) -> NodeStatus:
        condition = "the engine does not work" if self._trouble else "open"
        return NodeStatus(1, 1, condition, self._trouble)

    def describe(self, first: int, count: int) -> StatusPage:
        """The partition looks like a replica without followers."""
        group = group_of(0)
        replica = ReplicaStatus(
            group, 0, 1, Role.LEADER, leader=1, has_confirmed=True, key_count=self.key_count
        )
        return StatusPage([replica] if first <= group and count else [], 0)

    def figures(self) -> PartitionFigures:
        return PartitionFigures(int(not self._trouble), 0, self.key_count)
