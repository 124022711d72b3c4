"""Sends partitions to programs that back up the cluster.

Each partition is read from one view of the store, so the copy shows one moment. It contains every
write that was answered before the backup was opened.

A *pin* holds the views of many partitions until their turn comes. It counts as one backup. It can
include partitions that this node follows, which stand in if their leader is lost.

A view keeps disk space in use. So only a few can be open at a time, for a limited time. The node
closes a view when its connection is lost, when its client is idle for too long, and when the disk
is full (S5, S8).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import count
from typing import Any

from twisted.internet.defer import Deferred, DeferredList, maybeDeferred
from twisted.internet.task import deferLater
from twisted.protocols import amp
from twisted.python.failure import Failure

from kvtwist.errors import (
    KvtwistError,
    NotLeader,
    Overloaded,
    Refused,
    Unavailable,
)
from kvtwist.node.partitions.interface import readable
from kvtwist.node.partitions.snapshot_reader import PartitionReader
from kvtwist.node.replication.raft_partitions import RaftPartitions
from kvtwist.node.requests.router import Router
from kvtwist.wire import commands
from kvtwist.wire.connection.connection import Arguments, Connection, Responder

IDLE_SECONDS_MAX = 30.0
PIN_IDLE_SECONDS_MAX = 60.0
DURATION_SECONDS_MAX = 900.0
CATCH_UP_SECONDS_MAX = 0.3
"""Transactions pause while a pin waits for its followers."""
_POLL_SECONDS = 0.02

COPYING = (
    commands.PinBackup,
    commands.KeepBackup,
    commands.OpenBackup,
    commands.ReadBackup,
    commands.CloseBackup,
    commands.BackupDone,
)
"""The commands that a node without a disk refuses."""


def check_partitions(router: Router, connection: Connection, numbers: Sequence[int]) -> None:
    """:raises Refused: unless *numbers* are partitions, each of them once."""
    if not numbers or len(set(numbers)) < len(numbers):
        raise Refused("name at least one partition, and each only once")
    router.check_range(connection.principal.reading, max(numbers), b"", None)


@dataclass(slots=True, eq=False)
class _Pin:
    """:ivar readers: of the partitions that were not opened yet."""

    id: int
    connection: Connection
    idle_timer: Any = None
    readers: dict[int, PartitionReader] = field(default_factory=dict)


@dataclass(slots=True, eq=False)
class _Backup:
    """An open backup of one partition.

    :ivar counts_as: the id of its pin, or its own.
    :ivar next_piece: the number of the next piece.
    :ivar is_reading: whether the client waits for a piece.
    :ivar ahead: the next piece, which is read while the client stores the last one.
    :ivar idle_timer: closes the backup if the client asks for nothing more.
    """

    id: int
    connection: Connection
    reader: PartitionReader
    started_seconds: float
    counts_as: int
    next_piece: int = 0
    is_reading: bool = False
    ahead: Deferred[tuple[bytes, bool]] | None = None
    idle_timer: Any = None


class BackupServer:
    """The responder of the commands that read whole partitions.

    :param backups_max: how many backups may be open.
    :param seconds: a monotonic clock.
    """

    def __init__(
        self,
        reactor: Any,
        router: Router,
        partitions: RaftPartitions,
        backups_max: int,
        seconds: Callable[[], float],
    ) -> None:
        self._reactor = reactor
        self._router = router
        self._partitions = partitions
        self._backups_max = backups_max
        self._seconds = seconds
        self._ids = count(1)
        self._opening_count = 0
        self._stop_count = 0
        self._open: dict[int, _Backup] = {}
        self._pins: dict[int, _Pin] = {}
        self._connections: set[Connection] = set()

    def responders(self) -> dict[type[amp.Command], Responder]:
        return {
            commands.PinBackup: self._pin,
            commands.KeepBackup: self._keep,
            commands.OpenBackup: self._begin,
            commands.ReadBackup: self._read,
            commands.CloseBackup: self._close,
        }

    @property
    def open_count(self) -> int:
        """Including those that are being opened."""
        ids = {*self._pins, *(each.counts_as for each in self._open.values())}
        return self._opening_count + len(ids)

    def stop(self) -> None:
        """Close all backups, also those that are being opened. Call it when the disk is full."""
        self._stop_count += 1
        for backup in list(self._open.values()):
            self._end(backup)
        for pin in list(self._pins.values()):
            self._unpin(pin)

    # -- the commands ---------------------------------------------------------------------------

    def _pin(self, connection: Connection, arguments: Arguments) -> Deferred[Arguments]:
        numbers, followed = arguments["numbers"], arguments["followed"] or []
        if len(followed) != len(arguments["applied"] or ()):
            raise Refused("name one applied index for each followed partition")
        floors = dict(zip(followed, arguments["applied"] or (), strict=True))
        check_partitions(self._router, connection, [*numbers, *followed])

        def pinned(readers: dict[int, PartitionReader]) -> Arguments:
            pin = _Pin(next(self._ids), connection, readers=readers)
            pin.idle_timer = self._reactor.callLater(PIN_IDLE_SECONDS_MAX, self._unpin, pin)
            self._pins[pin.id] = pin
            return {"pin": pin.id, "followed": [each for each in followed if each in readers]}

        return self._open_readers(connection, numbers, False, floors).addCallback(pinned)

    def _keep(self, connection: Connection, arguments: Arguments) -> Arguments:
        self._find_pin(connection, arguments["pin"]).idle_timer.reset(PIN_IDLE_SECONDS_MAX)
        return {}

    def _begin(
        self, connection: Connection, arguments: Arguments
    ) -> Arguments | Deferred[Arguments]:
        number, latest = arguments["partition"], arguments["latest"]

        def checked(reader: PartitionReader, pin: int) -> Deferred[Arguments]:
            answer = self._opened(connection, reader, pin)
            return reader.latest().addBoth(self._check_latest, answer, number, latest)

        if arguments["pin"] is None:
            check_partitions(self._router, connection, [number])
            opened = self._open_readers(connection, [number], True, {})
            return opened.addCallback(lambda found: checked(found[number], 0))
        pin = self._find_pin(connection, arguments["pin"])
        if number not in pin.readers:
            raise Refused(f"partition {number} is not pinned, or was opened already")
        if any(each.counts_as == pin.id for each in self._open.values()):
            raise Refused("the partitions of a pin are read one after the other")
        reader = pin.readers.pop(number)
        if not pin.readers:
            self._unpin(pin)
        return (
            self._opened(connection, reader, pin.id) if latest is None else checked(reader, pin.id)
        )

    def _check_latest(
        self, found: int | Failure, answer: Arguments, number: int, latest: int | None
    ) -> Arguments:
        """A state that has seen no transaction since the cut cannot have half of one."""
        if found == (latest or 0):
            return answer
        if backup := self._open.get(answer["backup"]):
            self._end(backup)
        readable(found)
        raise Refused(
            f"partition {number} has taken part in a transaction, and this backup could hold "
            "half of one: start it again, with a kvcli as new as the nodes"
        )

    async def _open_followed(self, floors: Mapping[int, int]) -> dict[int, PartitionReader]:
        """Readers of those partitions that reach their index in time."""
        partitions, deadline = self._partitions, self._seconds() + CATCH_UP_SECONDS_MAX
        waiting, opening = dict(floors), {}
        while True:
            for number, floor in [*waiting.items()]:
                index = partitions.applied_index(number)
                if index is None or index >= floor:
                    del waiting[number]
                if index is not None and index >= floor:
                    opening[number] = maybeDeferred(partitions.open_applied, number)
            if not waiting or self._seconds() >= deadline:
                break
            await deferLater(self._reactor, _POLL_SECONDS, lambda: None)
        results = await DeferredList([*opening.values()], consumeErrors=True)
        found = zip(opening, results, strict=True)
        return {number: reader for number, (is_open, reader) in found if is_open}

    def _open_readers(
        self,
        connection: Connection,
        numbers: Sequence[int],
        is_confirmed: bool,
        floors: Mapping[int, int],
    ) -> Deferred[dict[int, PartitionReader]]:
        """All of *numbers* or none, and what `_open_followed` gives for *floors*."""
        for number in numbers:
            if not self._partitions.leads(number):
                leader = self._partitions.leader(number) or ""
                raise NotLeader(f"partition {number} is led by another node", leader=leader)
        if self.open_count >= self._backups_max:
            raise Overloaded(
                f"{self.open_count} backups are open already: backups_max={self._backups_max}",
                setting="backups_max",
                limit=self._backups_max,
            )
        self._watch(connection)
        self._opening_count += 1
        stop_count = self._stop_count

        def opened(results: list[tuple[bool, Any]]) -> dict[int, PartitionReader]:
            self._opening_count -= 1
            spares: dict[int, PartitionReader] = readable(results.pop()[1])
            try:
                readers = [readable(result) for _, result in results]
                if stop_count != self._stop_count or connection not in self._connections:
                    raise Unavailable(
                        "the disk is full, or the node is stopping: start the backup again"
                    )
            except Exception:
                for reader in (*spares.values(), *(each for is_open, each in results if is_open)):
                    reader.close()
                raise
            return spares | dict(zip(numbers, readers, strict=True))

        opening: list[Deferred[Any]] = [
            maybeDeferred(self._partitions.open_reader, number, is_confirmed) for number in numbers
        ]
        opening.append(Deferred.fromCoroutine(self._open_followed(floors)))
        return DeferredList(opening, consumeErrors=True).addCallback(opened)

    def _opened(self, connection: Connection, reader: PartitionReader, pin: int = 0) -> Arguments:
        id = next(self._ids)
        backup = self._open[id] = _Backup(id, connection, reader, self._seconds(), pin or id)
        self._start_idle_timer(backup)
        header = reader.header
        return {
            "backup": backup.id,
            "applied_index": header.applied_index,
            "key_count": header.key_count,
            "data_bytes": header.data_bytes,
        }

    def _read(self, connection: Connection, arguments: Arguments) -> Deferred[Arguments]:
        backup = self._find_backup(connection, arguments["backup"])
        if backup.is_reading or arguments["number"] != backup.next_piece:
            raise Refused(f"pieces are read in their order: the next one is {backup.next_piece}")
        if self._seconds() - backup.started_seconds > DURATION_SECONDS_MAX:
            self._end(backup)
            raise Unavailable(
                f"the backup took more than {DURATION_SECONDS_MAX:g} s: start it again"
            )
        backup.is_reading = True
        backup.idle_timer.cancel()
        reading, backup.ahead = backup.ahead or backup.reader.read(), None
        return reading.addBoth(self._was_read, backup)

    def _was_read(self, result: tuple[bytes, bool] | Failure, backup: _Backup) -> Arguments:
        backup.is_reading = False
        try:
            piece, last = readable(result)
        except Exception:
            self._end(backup)
            raise
        backup.next_piece += 1
        if last:
            self._end(backup)
        elif backup.id in self._open:
            self._start_idle_timer(backup)
            backup.ahead = backup.reader.read()
        return {"piece": piece, "last": last}

    def _close(self, connection: Connection, arguments: Arguments) -> Arguments:
        id = arguments["backup"]
        if id in self._pins:
            self._unpin(self._find_pin(connection, id))
        else:
            self._end(self._find_backup(connection, id))
        return {}

    # -- how a backup ends ----------------------------------------------------------------------

    def _find_backup(self, connection: Connection, id: int) -> _Backup:
        backup = self._open.get(id)
        if backup is None or backup.connection is not connection:
            raise Unavailable(
                f"backup {id} is not open on this connection: it was read completely, or closed, "
                f"for example after {IDLE_SECONDS_MAX:g} idle seconds: start it again"
            )
        return backup

    def _find_pin(self, connection: Connection, id: int) -> _Pin:
        pin = self._pins.get(id)
        if pin is None or pin.connection is not connection:
            raise Unavailable(
                "the node has released the views of this backup, because its connection was lost, "
                f"its disk was full, or the copy stood still for {PIN_IDLE_SECONDS_MAX:g} s: start "
                "it again"
            )
        return pin

    def _unpin(self, pin: _Pin) -> None:
        del self._pins[pin.id]
        if pin.idle_timer.active():
            pin.idle_timer.cancel()
        for reader in pin.readers.values():
            reader.close()

    def _watch(self, connection: Connection) -> None:
        if connection not in self._connections:
            self._connections.add(connection)
            connection.when_lost(lambda _: self._connection_lost(connection))

    def _start_idle_timer(self, backup: _Backup) -> None:
        backup.idle_timer = self._reactor.callLater(IDLE_SECONDS_MAX, self._end, backup)

    def _end(self, backup: _Backup) -> None:
        if self._open.pop(backup.id, None) is None:
            return
        if backup.idle_timer.active():
            backup.idle_timer.cancel()
        if backup.ahead is not None:
            backup.ahead.addErrback(lambda failure: failure.trap(KvtwistError))
        backup.reader.close()

    def _connection_lost(self, connection: Connection) -> None:
        self._connections.discard(connection)
        for backup in list(self._open.values()):
            if backup.connection is connection:
                self._end(backup)
        for pin in list(self._pins.values()):
            if pin.connection is connection:
                self._unpin(pin)
