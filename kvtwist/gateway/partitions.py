"""The interface between a node and its external engine."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final

from twisted.internet.defer import Deferred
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
from kvtwist.gateway.engines.grouping import GroupedEngine, IsLate, never
from kvtwist.gateway.feed import ChangeFeed
from kvtwist.gateway.in_flight import InFlight
from kvtwist.gateway.records import ExternalRecords
from kvtwist.gateway.upkeep import Upkeep
from kvtwist.gateway.watches import GatewayWatches
from kvtwist.node.atomic_reads.request import ObserveRequest
from kvtwist.node.partitions.callbacks import ReadCallback, SubmittedRequest, WriteCallback
from kvtwist.node.partitions.interface import PAGES_AT_ONCE, PageReceiver
from kvtwist.node.partitions.memory import GENERATION
from kvtwist.node.partitions.parked_reads import ParkedReads, WaitingRead
from kvtwist.node.partitions.status import NodeStatus, PartitionStats, StatusPage
from kvtwist.runtime.semaphore import Semaphore
from kvtwist.wire.connection.connection import Arguments, Connection, Parked

POLL_SECONDS: Final = 0.25
"""How often a gateway reads the keys that clients wait for."""
KEYS_PER_READ: Final = 100
"""etcd allows 128."""

_log = Logger(namespace="kvtwist.node")


class ExternalPartitions:
    """`kvtwist.node.partitions.interface.Partitions` in an external engine. There is one partition.

    :param name: of this node.
    :param seconds: the clock of the requests' deadlines.
    """

    def __init__(
        self,
        reactor: Any,
        name: str,
        engine: GroupedEngine,
        records: ExternalRecords,
        watch_bytes_max: int,
        seconds: Callable[[], float],
    ) -> None:
        self._seconds = seconds
        self.in_flight = InFlight(seconds)
        self._name = name
        self._engine = engine
        self._records = records
        self._parked = ParkedReads()
        self._pages = Semaphore(PAGES_AT_ONCE)
        self._feed = ChangeFeed(reactor, engine, watch_bytes_max)
        self._watches = GatewayWatches(reactor, engine, self._feed, bool(watch_bytes_max))
        self._is_running = False
        self._upkeep = Upkeep(reactor, name, engine, records)
        self._polling = LoopingCall(self._poll)
        self._polling.clock = reactor

    def start(self, topology: Topology) -> None:
        self._is_running = True
        self._upkeep.start()
        self._polling.start(POLL_SECONDS)

    def stop(self) -> None:
        self._is_running = False
        self._feed.stop()
        self._upkeep.stop()
        if self._polling.running:
            self._polling.stop()
        self._engine.close()

    def leads(self, number: int) -> bool:
        """Every gateway does."""
        return True

    def leader(self, number: int) -> str:
        return self._name

    # -- requests ---------------------------------------------------------------------------------

    def submit(self, number: int, request: SubmittedRequest) -> None:
        def is_late() -> bool:
            return self._seconds() >= request.deadline

        if request.is_read:
            self._read(request, is_late)
            return
        command = request.entry(0, GENERATION)
        if isinstance(command, Commit):  # it has no other part, because there is one partition
            whose = command.generation, command.session, command.seq, command.lowest_unanswered
            command = Write(0, *whose, command.part.operations, command.part.conditions)
        if isinstance(command, OpenSession):
            opening = Deferred.fromCoroutine(self._records.sessions.open(command))
            self.in_flight.add(opening).addCallback(request.applied).addErrback(
                self._failed, request
            )
        else:
            assert isinstance(command, (Write, SinglePut)), command
            writing = self.in_flight.add(self._records.writes.write(command, is_late))
            writing.addCallback(self._written, request, command).addErrback(self._failed, request)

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
                request.found(position, record, mark=0, revision=0, moment=(number, 0))

        Deferred.fromCoroutine(observe()).addErrback(
            lambda failure: request.fail(request.positions[number], self._error_of(failure))
        )

    def _read(self, request: ReadCallback, is_late: IsLate = never) -> None:
        reading = Deferred.fromCoroutine(self._get(request, is_late))
        self.in_flight.add(reading).addErrback(self._failed, request)

    async def _get(self, request: ReadCallback, is_late: IsLate) -> None:
        (record,) = await self._records.get([request.key], request.is_stale, is_late)
        request.found(record)

    def _written(
        self, answer: Answer, request: WriteCallback, command: Write | SinglePut
    ) -> Deferred[None] | None:
        request.applied(answer)
        if self._records.sessions.must_forget(command):
            return Deferred.fromCoroutine(self._forget(command))
        return None

    async def _forget(self, command: Write | SinglePut) -> None:
        try:
            await self._records.sessions.forget_answers(command)
        except KvtwistError as error:  # a later write does it
            _log.info("old answers stay in the engine: {error}", error=error)

    def scan_into(self, number: int, wanted: ScanRange, receiver: PageReceiver, at: int) -> bool:
        return False

    def scan_shared(self, ranges: Sequence[ScanRange]) -> None:
        """There is no log."""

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

    # -- status -----------------------------------------------------------------------------------

    @property
    def key_count(self) -> int:
        return self._upkeep.key_count

    def problem(self) -> str:
        return self._upkeep.problem

    def node_status(self) -> NodeStatus:
        problem = self._upkeep.problem
        condition = "the engine does not work" if problem else "open"
        return NodeStatus(1, 1, condition, problem or self._upkeep.sweep_problem)

    def describe(self, first: int, count: int) -> StatusPage:
        """The partition looks like a replica without followers."""
        group = group_of(0)
        replica = ReplicaStatus(
            group, 0, 1, Role.LEADER, leader=1, has_confirmed=True, key_count=self.key_count
        )
        return StatusPage([replica] if first <= group and count else [], 0)

    def stats(self) -> PartitionStats:
        works, is_failing = not self._upkeep.problem, bool(self._upkeep.sweep_problem)
        return PartitionStats(int(works), 0, self.key_count, is_sweep_failing=is_failing)
