"""Receives snapshots for replicas that lag too far behind the log of their leader.

The leader's node offers a snapshot and sends it in pieces (`kvtwist.node.snapshots.sender`). Their
data goes into a new data version of the group, which nothing reads yet. When all pieces are there
and the checksum is right, the Raft core gets the `InstallSnapshot` message.

If the core accepts it, one batch makes the new data version the state of the group (R13,
`kvtwist.storage.snapshots`). In every other case the data is removed. So the replica always has
either its old state or the whole new one, whatever the sender does.

Limits protect this node from a faulty sender. Only a few transfers run at the same time, and only
one for each group. Each keeps only `PIECES_MAX` pieces, one record and one batch in memory. A
transfer ends when it is idle or too slow.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field
from itertools import chain, count
from typing import Any, Protocol

from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.protocols import amp
from twisted.python.failure import Failure

from kvtwist.core.raft import Configuration, SnapshotMetadata
from kvtwist.core.raft.messages import InstallSnapshot
from kvtwist.core.state.fields import MalformedBytes, UnknownKind
from kvtwist.errors import (
    DiskFull,
    KvtwistError,
    MalformedRequest,
    OutcomeUnknown,
    Overloaded,
    Refused,
    StorageError,
    TooLarge,
    Unavailable,
)
from kvtwist.node.partitions.snapshot_reader import PIECE_BYTES_MAX, duration_seconds_max
from kvtwist.storage.engine import Batch
from kvtwist.storage.group_snapshots import GroupWriter
from kvtwist.storage.snapshots import BATCH_BYTES, STEP_BYTES, remove_orphans
from kvtwist.storage.store import Store, StoreCondition
from kvtwist.wire import commands
from kvtwist.wire.connection.connection import Arguments, Connection, Responder

INCOMING_MAX = 2
"""Transfers at the same time, for all groups of a node."""
PIECES_MAX = 64
"""The most pieces of one transfer that are not stored yet. They last for half a second at 16
MiB/s."""
IDLE_SECONDS_MAX = 30.0

_log = Logger(namespace="kvtwist.node")


class SnapshotTarget(Protocol):
    """The replica that gets a snapshot: a `kvtwist.node.replication.driving.replica.Replica`."""

    group: int

    @property
    def data_versions(self) -> list[int]:
        """Where the store has the data of each partition of the replica."""

    @property
    def is_installing(self) -> bool:
        """Whether another snapshot is replacing the state of the replica."""

    def offered(self, message: InstallSnapshot) -> bool:
        """Whether the replica needs the data of the snapshot. If not, the answer of the Raft core
        tells the leader how far the log of the replica is."""

    def install(self, message: InstallSnapshot, incoming: GroupWriter) -> Deferred[bool]:
        """Give a complete snapshot to the Raft core.

        Fires with ``True`` when the snapshot has replaced the state. Fires with ``False`` if the
        core does not need it: then the caller must remove its data at once.
        """


FindTarget = Callable[[Connection, int, int, int], SnapshotTarget]
"""Returns this node's replica, given the group, the sending and the receiving replica of a message.

Raises a `NotDone` when there is none, or when the other end does not have the sending replica.
"""


@dataclass(slots=True, eq=False)
class _Transfer:
    """A snapshot that is being received.

    :ivar data_bytes: of its keys and values, as announced; 0 if they were not.
    :ivar next_piece: the number of the next piece.
    :ivar size_bytes: of all pieces until now.
    :ivar pieces: those that are not stored yet, each with whether it is the last, and its answer.
    :ivar idle_timer: ends the transfer if no piece arrives.
    :ivar has_ended: whether it has failed, or its snapshot was given to the replica.
    """

    id: int
    connection: Connection
    target: SnapshotTarget
    message: InstallSnapshot
    incoming: GroupWriter
    started_seconds: float
    data_bytes: int = 0
    next_piece: int = 0
    size_bytes: int = 0
    pieces: deque[tuple[bytes, bool, Deferred[Arguments]]] = field(default_factory=deque)
    idle_timer: Any = None
    has_ended: bool = False


class SnapshotReceiver:
    """The responder of the commands that carry snapshots.

    :param find_target: finds the replica for a message, and checks the sender.
    :param seconds: a monotonic clock.

    :ivar check_size: raises `DiskFull` if there is no free space for a group's snapshot. It gets
        the `_Transfer.data_bytes` and the `_Transfer.size_bytes`.
    """

    def __init__(
        self, reactor: Any, store: Store, find_target: FindTarget, seconds: Callable[[], float]
    ) -> None:
        self._reactor = reactor
        self._store = store
        self._find_target = find_target
        self._seconds = seconds
        self._ids = count(1)
        self._open: dict[int, _Transfer] = {}
        self._connections: set[Connection] = set()
        self._is_removing_orphans = False
        self.check_size: Callable[[int, int, int], None] = lambda *_: None
        store.on_full(self.stop)
        store.on_reopened(self._remove_orphans)

    def responders(self) -> dict[type[amp.Command], Responder]:
        return {commands.OfferSnapshot: self._offer, commands.SnapshotPiece: self._piece}

    @property
    def open_count(self) -> int:
        return len(self._open)

    @property
    def open_groups(self) -> list[int]:
        return [each.target.group for each in self._open.values()]

    def stop(self) -> None:
        """End all transfers. The next start removes their data."""
        for transfer in list(self._open.values()):
            self._close(transfer)

    def end(self, groups: Collection[int]) -> None:
        """End the transfers for these groups, because their replicas here have ended."""
        for transfer in list(self._open.values()):
            if transfer.target.group in groups:
                self._end(transfer)

    # -- offers ---------------------------------------------------------------------------------

    def _offer(self, connection: Connection, arguments: Arguments) -> Arguments:
        message = _install_message(arguments)
        target = self._find_target(connection, arguments["group"], message.sender, message.to)
        if not target.offered(message):
            return {"transfer": 0}
        data_bytes = arguments.get("data_bytes") or 0
        self.check_size(target.group, data_bytes, 0)
        self._check_free_space(target, message)
        index = message.snapshot.index
        incoming = GroupWriter(target.group, target.data_versions, index, BATCH_BYTES)
        transfer = _Transfer(
            next(self._ids), connection, target, message, incoming, self._seconds(), data_bytes
        )
        self._open[transfer.id] = transfer
        self._start_idle_timer(transfer)
        if connection not in self._connections:
            self._connections.add(connection)
            connection.when_lost(lambda _: self._connection_lost(connection))
        return {"transfer": transfer.id, "pieces_max": PIECES_MAX}

    def _check_free_space(self, target: SnapshotTarget, message: InstallSnapshot) -> None:
        """End an earlier transfer for the same group. Refuse the new one if there are too many."""
        if self._store.condition is not StoreCondition.OPEN:
            raise DiskFull(f"no snapshot can be taken: {self._store.problem}")
        if self._is_removing_orphans or target.is_installing:
            raise Unavailable(f"group {target.group} cannot take a snapshot just now")
        for transfer in list(self._open.values()):
            if transfer.target.group == target.group:
                if transfer.message.term > message.term:
                    raise Unavailable(
                        f"a later leader is sending a snapshot to group {target.group}"
                    )
                self._end(transfer)
        if len(self._open) >= INCOMING_MAX:
            raise Overloaded(
                f"this node already receives {len(self._open)} snapshots", limit=INCOMING_MAX
            )

    # -- pieces ---------------------------------------------------------------------------------

    def _piece(self, connection: Connection, arguments: Arguments) -> Deferred[Arguments]:
        transfer = self._open.get(arguments["transfer"])
        if transfer is None or transfer.connection is not connection:
            raise Unavailable(f"transfer {arguments['transfer']} is not open here: start it again")
        if arguments["number"] != transfer.next_piece:
            raise Refused(
                f"pieces are accepted in their order: the next one is {transfer.next_piece}"
            )
        if len(transfer.pieces) > PIECES_MAX:  # the last piece does not count
            raise Refused(f"{PIECES_MAX} pieces wait already")
        piece: bytes = arguments["piece"]
        if len(piece) > PIECE_BYTES_MAX:
            raise TooLarge(f"a piece has {len(piece)} bytes, and the limit is {PIECE_BYTES_MAX}")
        transfer.size_bytes += len(piece)
        seconds_max = duration_seconds_max(transfer.size_bytes)
        if self._seconds() - transfer.started_seconds > seconds_max:
            self._end(transfer)
            raise Unavailable(f"the transfer took more than {seconds_max:.0f} s")
        transfer.next_piece += 1
        answer: Deferred[Arguments] = Deferred()
        transfer.pieces.append((piece, arguments["last"], answer))
        if len(transfer.pieces) == 1:
            transfer.idle_timer.cancel()
            Deferred.fromCoroutine(self._store_pieces(transfer))
        return answer

    async def _store_pieces(self, transfer: _Transfer) -> None:
        """Store and answer the pieces in their order. An answer is cancelled if its connection is
        lost, but an installation goes on."""
        incoming, is_idle = transfer.incoming, False
        while not is_idle:
            piece, last, answer = transfer.pieces[0]
            result: Arguments | Failure = {}
            try:
                self.check_size(transfer.target.group, transfer.data_bytes, transfer.size_bytes)
                await self._write(transfer, map(incoming.feed, _steps(piece)))
                if last:
                    await self._write(transfer, _last_batches(incoming))
                    await self._hand_over(transfer)
            except Exception as error:
                self._end(transfer)
                result = Failure(_wire_error(error))
            transfer.pieces.popleft()
            if is_idle := not transfer.pieces:
                self._start_idle_timer(transfer)
            if not answer.called:
                answer.callback(result)  # of a failure, its errback

    async def _write(self, transfer: _Transfer, decoded: Iterator[list[Batch]]) -> None:
        """Decode records on a thread, because there are many, and write the batches that come
        out."""
        batches = [] if transfer.has_ended else await self._store.read_in_steps(decoded)
        for batch in chain.from_iterable(batches):
            if not transfer.has_ended:
                await self._store.write(batch, sync=False)
        if transfer.has_ended:
            raise Unavailable("the transfer has ended in the meantime")

    async def _hand_over(self, transfer: _Transfer) -> None:
        """All data is here. From now on it belongs to the replica, unless the replica does not need
        it."""
        self._close(transfer)
        message = transfer.message
        installed = transfer.target.install(message, transfer.incoming)
        is_installed = await installed.addCallback(self._installed, transfer)
        _log.info(
            "group {group} {has} the snapshot at {index} that replica {sender} has sent",
            group=transfer.target.group,
            has="has now" if is_installed else "does not need",
            index=message.snapshot.index,
            sender=message.sender,
        )

    # -- how a transfer ends --------------------------------------------------------------------

    def _start_idle_timer(self, transfer: _Transfer) -> None:
        if not transfer.has_ended:
            transfer.idle_timer = self._reactor.callLater(IDLE_SECONDS_MAX, self._end, transfer)

    def _installed(self, is_installed: bool, transfer: _Transfer) -> bool:
        if not is_installed:
            self._remove_data(transfer)
        return is_installed

    def _end(self, transfer: _Transfer) -> None:
        """The transfer has failed."""
        if self._close(transfer):
            self._remove_data(transfer)

    def _remove_data(self, transfer: _Transfer) -> None:
        """Remove the data of a transfer, before another one writes to the same place.

        This must never happen after the replica may have made the data its own.
        """
        if self._store.condition is StoreCondition.OPEN:
            removed = self._store.write(transfer.incoming.discard(), sync=False)
            removed.addErrback(_ignore_kvtwist_error)

    def _close(self, transfer: _Transfer) -> bool:
        """Returns whether the transfer was still running."""
        if transfer.has_ended:
            return False
        transfer.has_ended = True
        del self._open[transfer.id]
        if transfer.idle_timer.active():
            transfer.idle_timer.cancel()
        return True

    def _connection_lost(self, connection: Connection) -> None:
        self._connections.discard(connection)
        for transfer in list(self._open.values()):
            if transfer.connection is connection:
                self._end(transfer)

    def _remove_orphans(self) -> None:
        """The disk has free space again: remove the data of transfers that ended when it was full.

        Only now is it known which of them became the state of a group. New transfers are refused
        until this is done, because their data would be removed too.
        """
        self._is_removing_orphans = True
        removed = self._store.read(remove_orphans)
        removed.addCallback(lambda batch: self._store.write(batch, sync=False) if batch else None)
        removed.addErrback(_ignore_kvtwist_error)
        removed.addBoth(lambda _: self._orphans_removed())

    def _orphans_removed(self) -> None:
        self._is_removing_orphans = False


def _steps(piece: bytes) -> Iterator[bytes]:
    return (piece[at : at + STEP_BYTES] for at in range(0, len(piece), STEP_BYTES))


def _last_batches(incoming: GroupWriter) -> Iterator[list[Batch]]:
    for batch in incoming.finish():
        yield [batch]


def _install_message(arguments: Arguments) -> InstallSnapshot:
    """The message for the Raft core, for when the data is complete."""
    try:
        configuration = Configuration.decode(arguments["configuration"])
    except ValueError as error:
        raise MalformedRequest(f"the configuration: {error}") from error
    snapshot = SnapshotMetadata(arguments["index"], arguments["snapshot_term"], configuration)
    term: int = arguments["term"]
    if not (snapshot.index > 0 and 0 < snapshot.term <= term):
        raise MalformedRequest(
            f"no leader of term {term} has entry {snapshot.index} of {snapshot.term}"
        )
    return InstallSnapshot(arguments["sender"], arguments["to"], term, snapshot)


def _wire_error(error: Exception) -> Exception:
    """*error* in a form that can be sent to the other node."""
    if isinstance(error, MalformedBytes | UnknownKind):
        return Refused(f"the snapshot differs from its announcement: {error}")
    if isinstance(error, StorageError | OutcomeUnknown) and not isinstance(error, DiskFull):
        return Unavailable(f"the snapshot cannot be stored: {error}")
    return error


def _ignore_kvtwist_error(failure: Failure) -> None:
    failure.trap(KvtwistError)
