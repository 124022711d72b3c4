"""Sends the partitions that this node leads to programs that back up the cluster.

Each partition is read from one view of the store, so the copy shows one moment. It contains every
write that was answered before the backup was opened.

A view keeps disk space in use. So only a few can be open at a time, for a limited time. The node
closes a view when its connection is lost, when its client is idle for too long, and when the disk
is full (S5, S8).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from itertools import count
from typing import Any

from twisted.internet.defer import Deferred
from twisted.protocols import amp
from twisted.python.failure import Failure

from kvtwist.errors import (
    NotLeader,
    Overloaded,
    Refused,
    Unavailable,
)
from kvtwist.node.partitions.interface import Partitions, readable
from kvtwist.node.partitions.reader import PartitionReader
from kvtwist.node.requests.router import Router
from kvtwist.wire import commands
from kvtwist.wire.connection.connection import Arguments, Connection, Responder

IDLE_SECONDS_MAX = 30.0
DURATION_SECONDS_MAX = 900.0


@dataclass(slots=True, eq=False)
class _Backup:
    """An open backup of one partition.

    :ivar next_piece: the number of the next piece.
    :ivar is_reading: whether a piece is being read.
    :ivar idle_timer: closes the backup if the client asks for nothing more.
    """

    id: int
    connection: Connection
    reader: PartitionReader
    started_seconds: float
    next_piece: int = 0
    is_reading: bool = False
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
        partitions: Partitions,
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
        self._connections: set[Connection] = set()
        partitions.on_full(self.stop)

    def responders(self) -> dict[type[amp.Command], Responder]:
        return {
            commands.OpenBackup: self._begin,
            commands.ReadBackup: self._read,
            commands.CloseBackup: self._close,
        }

    @property
    def open_count(self) -> int:
        """Including those that are being opened."""
        return self._opening_count + len(self._open)

    def stop(self) -> None:
        """Close all backups, also those that are being opened."""
        self._stop_count += 1
        for backup in list(self._open.values()):
            self._end(backup)

    # -- the commands ---------------------------------------------------------------------------

    def _begin(self, connection: Connection, arguments: Arguments) -> Deferred[Arguments]:
        number = arguments["partition"]
        self._router.check_range(connection.principal.reading, number, b"", None)
        if not self._partitions.leads(number):
            leader = self._partitions.leader(number) or ""
            raise NotLeader(f"partition {number} is led by another node", leader=leader)
        if self.open_count >= self._backups_max:
            raise Overloaded(
                f"{self.open_count} backups are open already: backups_max={self._backups_max}",
                setting="backups_max",
                limit=self._backups_max,
            )
        opened = self._partitions.open_reader(number)
        self._opening_count += 1
        return opened.addBoth(self._opened, connection, self._stop_count)

    def _opened(
        self, result: PartitionReader | Failure, connection: Connection, stop_count: int
    ) -> Arguments:
        self._opening_count -= 1
        reader = readable(result)
        if stop_count != self._stop_count:
            reader.close()
            raise Unavailable("the disk is full, or the node is stopping: start the backup again")
        if connection not in self._connections:
            self._connections.add(connection)
            connection.when_lost(lambda _: self._connection_lost(connection))
        backup = _Backup(next(self._ids), connection, reader, self._seconds())
        self._open[backup.id] = backup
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
        return backup.reader.read().addBoth(self._was_read, backup)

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
        return {"piece": piece, "last": last}

    def _close(self, connection: Connection, arguments: Arguments) -> Arguments:
        self._end(self._find_backup(connection, arguments["backup"]))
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

    def _start_idle_timer(self, backup: _Backup) -> None:
        backup.idle_timer = self._reactor.callLater(IDLE_SECONDS_MAX, self._end, backup)

    def _end(self, backup: _Backup) -> None:
        if self._open.pop(backup.id, None) is None:
            return
        if backup.idle_timer.active():
            backup.idle_timer.cancel()
        backup.reader.close()

    def _connection_lost(self, connection: Connection) -> None:
        self._connections.discard(connection)
        for backup in list(self._open.values()):
            if backup.connection is connection:
                self._end(backup)
