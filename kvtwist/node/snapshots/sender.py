"""Sends snapshots to replicas that lag too far behind the log of this leader.

The Raft core says which replica needs a snapshot (`Ready.snapshots_wanted`). Then this module

1. opens a view of the store, so that the snapshot shows one moment;
2. offers the snapshot to the other node (`kvtwist.node.snapshots.receiver`);
3. sends it in pieces over the bulk link. Several are in flight, as far as they do not queue
   (`kvtwist.node.snapshots.window`). Heartbeats use another link.

All snapshots together leave at `SnapshotSender.bytes_per_second` at most. So the copies of a move
leave room for clients.

The other node gives the `InstallSnapshot` message to its Raft core when it has all pieces.

The log keeps the entries after the snapshot, until the replica has installed it. Otherwise the
replica would need another snapshot at once. There is a limit for that
(`kvtwist.node.replication.log.compaction`, R14).

A view keeps disk space in use (S5). So only a few snapshots are sent at the same time. A view is
closed when

* the snapshot has arrived or has failed;
* this replica is no longer the leader, or the other one needs no snapshot any more;
* the disk is full;
* the other node does not answer for half a minute;
* the transfer is too slow (`kvtwist.node.partitions.snapshot_reader.duration_seconds_max`);
* this node stops.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol
from weakref import WeakKeyDictionary

from twisted.internet.defer import Deferred
from twisted.internet.task import LoopingCall, deferLater
from twisted.logger import Logger
from twisted.protocols import amp
from twisted.python.failure import Failure

from kvtwist.core.cluster.topology import MOVE_BYTES_PER_SECOND_DEFAULT
from kvtwist.core.raft.messages import InstallSnapshot
from kvtwist.errors import KvtwistError, Overloaded, Unavailable
from kvtwist.node.events import NodeEvents
from kvtwist.node.partitions.snapshot_reader import (
    PartitionReader,
    duration_seconds_max,
    open_partition,
)
from kvtwist.node.snapshots.window import PieceWindow
from kvtwist.storage.store import Store, StoreCondition
from kvtwist.wire import commands
from kvtwist.wire.connection.connection import Arguments
from kvtwist.wire.rate_limited_log import RateLimitedLog

OUTGOING_MAX = 2
"""Transfers at the same time, for all groups of a node."""
PIECE_BYTES = 128 << 10
"""Small enough that on a slow network, forwarded requests and pings on the same link do not wait
for long."""
IDLE_SECONDS_MAX = 30.0
RETRY_SECONDS = 1.0
"""The pause after a failed transfer to the same replica."""
HOLD_SECONDS = 5.0
"""After a transfer the log keeps entries for so long, until the replica itself sends a message."""
SWEEP_SECONDS = 1.0

_log = Logger(namespace="kvtwist.node")


class SnapshotSource(Protocol):
    """The leader that sends its state:
    `kvtwist.node.replication.driving.lagging_followers.LaggingFollowers`."""

    group: int
    partition_count: int

    def wants_snapshot(self, to: int) -> int:
        """The term of this leader, if *to* needs a snapshot from it; else 0."""

    def hold(self, to: int, index: int | None = None) -> None:
        """Keep all log entries after *index* for replica *to*. Default: all that are in the log
        now."""

    def release(self, to: int) -> None:
        """Keep no more entries for *to* than for other followers."""

    def send_snapshot(self, to: int, index: int) -> InstallSnapshot:
        """Tell the Raft core that *to* gets a snapshot up to *index*, and return the message for
        it.

        :raises Unavailable: when the log has dropped the entry at *index*.
        """

    def snapshot_sent(self, to: int, delivered: bool) -> None: ...

    def note_progress(self, to: int, sent_bytes: int, size_bytes: int) -> None:
        """The transfer to *to* has sent so many bytes, of about *size_bytes*."""

    def note_end(self, to: int, error: KvtwistError | None) -> None:
        """The transfer to *to* has arrived, or has failed with *error*."""


class BulkLink(Protocol):
    """A link to another node."""

    def call(
        self, command: type[amp.Command], arguments: Arguments, timeout_seconds: float
    ) -> Deferred[Arguments]: ...


LinkTo = Callable[[int, int], BulkLink]
"""Returns the bulk link to the node that has a replica, given its group and id.

Raises `Unavailable` when no other node has it.
"""


@dataclass(slots=True, eq=False)
class _Transfer:
    """A snapshot that is being sent.

    :ivar term: the term of the leader that sends it.
    :ivar reader: ``None`` before it is open, and after it is closed.
    :ivar index: of the last entry in the snapshot; 0 if it is not known yet.
    :ivar has_ended: whether the transfer is complete or has failed.
    """

    source: SnapshotSource
    to: int
    term: int
    started_seconds: float
    reader: PartitionReader | None = None
    index: int = 0
    sent_bytes: int = 0
    has_ended: bool = False

    @property
    def key(self) -> tuple[int, int]:
        """The group and the receiving replica. There is one transfer for each key."""
        return self.source.group, self.to

    @property
    def name(self) -> str:
        """For people."""
        return f"the snapshot of group {self.source.group} for replica {self.to}"

    def close(self) -> None:
        reader, self.reader = self.reader, None
        if reader is not None:
            reader.close()


class SnapshotSender:
    """All snapshots that a node sends, or will send.

    :param seconds: a monotonic clock.
    """

    def __init__(
        self,
        reactor: Any,
        store: Store,
        link_to: LinkTo,
        seconds: Callable[[], float],
        events: NodeEvents,
    ) -> None:
        self._reactor = reactor
        self._store = store
        self._link_to = link_to
        self._events = events
        self._seconds = seconds
        self._rate_limited_log = RateLimitedLog(_log, seconds)
        self._waiting: dict[tuple[int, int], SnapshotSource] = {}
        self._running: dict[tuple[int, int], _Transfer] = {}
        self._retry_at: dict[tuple[int, int], float] = {}
        self._next_piece_seconds = 0.0
        self._windows: WeakKeyDictionary[BulkLink, PieceWindow] = WeakKeyDictionary()
        self.bytes_per_second = MOVE_BYTES_PER_SECOND_DEFAULT
        self._sweeping = LoopingCall(self._sweep)
        self._sweeping.clock = reactor
        store.on_full(self.end_all)

    @property
    def running_count(self) -> int:
        return len(self._running)

    def start(self) -> None:
        """Start to look for transfers that take too long."""
        self._sweeping.start(SWEEP_SECONDS, now=False)

    def stop(self) -> None:
        if self._sweeping.running:
            self._sweeping.stop()
        self.end_all()

    def end_all(self) -> None:
        for transfer in list(self._running.values()):
            self._end(transfer, delivered=False)

    def request(self, source: SnapshotSource, to: int) -> None:
        """The Raft core of *source* wants a snapshot sent to *to*. An earlier transfer to *to*
        ends: the core has forgotten it."""
        key = source.group, to
        earlier = self._running.get(key)
        if earlier is not None:
            self._close(earlier)
        self._waiting[key] = source
        # Not within this call, because the core has not finished its step.
        self._reactor.callLater(0, self._begin_due)

    # -- when -----------------------------------------------------------------------------------

    def _sweep(self) -> None:
        now = self._seconds()
        for transfer in list(self._running.values()):
            if why := self._reason_to_stop(transfer):
                if transfer.source.wants_snapshot(transfer.to) == transfer.term:
                    transfer.source.note_end(transfer.to, Unavailable(why))
                self._end(transfer, delivered=False)
        self._retry_at = {key: at for key, at in self._retry_at.items() if at > now}
        self._begin_due()

    def _begin_due(self) -> None:
        if not self._sweeping.running or self._store.condition is not StoreCondition.OPEN:
            return  # once space is free, the replicas are loaded again, and ask again
        now = self._seconds()
        for key in [key for key in self._waiting if self._retry_at.get(key, now) <= now]:
            if len(self._running) >= OUTGOING_MAX:
                return
            source = self._waiting.pop(key)
            term = source.wants_snapshot(key[1])
            if term:
                self._begin(_Transfer(source, key[1], term, now))

    def _reason_to_stop(self, transfer: _Transfer) -> str:
        """Why the transfer must end; empty if it may go on."""
        if transfer.has_ended:
            return "it was ended"
        if transfer.source.wants_snapshot(transfer.to) != transfer.term:
            return "it is not wanted any more"
        seconds_max = duration_seconds_max(transfer.sent_bytes)
        if self._seconds() - transfer.started_seconds > seconds_max:
            return f"it took more than {seconds_max:.0f} s"
        return ""

    def _check(self, transfer: _Transfer) -> None:
        if why := self._reason_to_stop(transfer):
            raise Unavailable(why)

    # -- one of them ----------------------------------------------------------------------------

    def _begin(self, transfer: _Transfer) -> None:
        self._running[transfer.key] = transfer
        transfer.source.hold(transfer.to)
        done = Deferred.fromCoroutine(self._send(transfer))
        done.addCallbacks(self._delivered, self._failed, (transfer,), {}, (transfer,))

    async def _send(self, transfer: _Transfer) -> int:
        """Send the snapshot. Returns the number of bytes; 0 if the replica did not need it."""
        source, to = transfer.source, transfer.to
        reader = await open_partition(self._store, source.group, source.partition_count)
        if transfer.has_ended:
            reader.close()  # the transfer has ended in the meantime
        else:
            transfer.reader = reader
        self._check(transfer)
        transfer.index = reader.header.applied_index
        source.hold(to, transfer.index)
        message = source.send_snapshot(to, transfer.index)
        link = self._link_to(source.group, to)
        window = self._windows.setdefault(link, PieceWindow(self._seconds))
        offered_at = self._seconds()
        offered = await self._offer(link, source.group, message, reader.data_bytes)
        window.offer_answered(self._seconds() - offered_at)
        if not offered["transfer"]:
            return 0
        return await self._send_pieces(transfer, reader, link, offered)

    def _offer(
        self, link: BulkLink, group: int, message: InstallSnapshot, data_bytes: int
    ) -> Deferred[Arguments]:
        snapshot = message.snapshot
        offer = {
            "group": group,
            "sender": message.sender,
            "to": message.to,
            "term": message.term,
            "index": snapshot.index,
            "snapshot_term": snapshot.term,
            "configuration": snapshot.configuration.encode(),
            "data_bytes": data_bytes,
        }
        return link.call(commands.OfferSnapshot, offer, IDLE_SECONDS_MAX)

    async def _send_pieces(
        self, transfer: _Transfer, reader: PartitionReader, link: BulkLink, offered: Arguments
    ) -> int:
        """Send the snapshot in pieces. While some are on their way, the next are read."""
        transfer_id, pieces_max = offered["transfer"], offered["pieces_max"] or 1
        source, window = transfer.source, self._windows[link]
        number = 0
        is_read = False
        self._check(transfer)
        reading = reader.read()
        try:
            while not is_read:
                data, is_read = await reading
                self._check(transfer)
                if not is_read:
                    reading = reader.read()
                pieces = _split_into_pieces(data)
                for at, piece in enumerate(pieces, start=1):
                    last = is_read and at == len(pieces)
                    await self._pause(len(piece))
                    await window.wait_for_room(pieces_max)
                    self._check(transfer)
                    sent = _send_piece(link, transfer_id, number, piece, last)
                    number += 1
                    transfer.sent_bytes += len(piece)
                    source.note_progress(transfer.to, transfer.sent_bytes, reader.size_bytes)
                    if last:  # its answer waits for the installation
                        await sent
                    else:
                        window.add(sent.addBoth(self._piece_answered, transfer))
        except KvtwistError:
            reading.addErrback(_ignore_kvtwist_error)
            # Tell the other end that this was the last piece. It finds the snapshot incomplete, and
            # ends the transfer at once.
            _send_piece(link, transfer_id, number, b"", last=True).addErrback(_ignore_kvtwist_error)
            raise
        return transfer.sent_bytes

    def _piece_answered(self, answer: Arguments | Failure, transfer: _Transfer) -> None:
        if isinstance(answer, Failure):
            self._failed(answer, transfer)

    async def _pause(self, size_bytes: int) -> None:
        """Wait until the next piece may leave."""
        now = self._seconds()
        begin = max(now, self._next_piece_seconds)
        self._next_piece_seconds = begin + size_bytes / self.bytes_per_second
        if begin > now:
            await deferLater(self._reactor, begin - now, lambda: None)

    # -- how a transfer ends --------------------------------------------------------------------

    def _delivered(self, sent_bytes: int, transfer: _Transfer) -> None:
        if sent_bytes:
            _log.info(
                "{name} has arrived: {size_bytes} bytes in {seconds:.1f} s",
                name=transfer.name,
                size_bytes=sent_bytes,
                seconds=self._seconds() - transfer.started_seconds,
            )
            self._add_event(transfer, sent_bytes, "done")
        transfer.source.note_end(transfer.to, None)
        self._end(transfer, delivered=True)

    def _failed(self, failure: Failure, transfer: _Transfer) -> None:
        if not isinstance(failure.value, KvtwistError):
            _log.failure("a bug: {name} failed", failure, name=transfer.name)
        elif not transfer.has_ended and not failure.check(Overloaded):
            self._rate_limited_log.warn(f"{transfer.name} was not sent: {failure.value}")
            self._add_event(transfer, 0, str(failure.value))
            transfer.source.note_end(transfer.to, failure.value)
        self._end(transfer, delivered=False)

    def _add_event(self, transfer: _Transfer, sent_bytes: int, result: str) -> None:
        seconds = self._seconds() - transfer.started_seconds
        source, reader = transfer.source, transfer.reader
        sizes = reader.read_bytes if reader and sent_bytes else [0] * source.partition_count
        self._events.snapshot_sent(source.group, transfer.to, sizes, seconds, result)

    def _end(self, transfer: _Transfer, delivered: bool) -> None:
        """End the transfer, even if an answer is still missing: the core may want another one."""
        if transfer.has_ended:
            return
        source, to = transfer.source, transfer.to
        self._close(transfer)
        if delivered:
            source.hold(to, transfer.index)
            self._reactor.callLater(HOLD_SECONDS, self._release, source, to)
        else:
            self._retry_at[transfer.key] = self._seconds() + RETRY_SECONDS
        if source.wants_snapshot(to) == transfer.term:
            source.snapshot_sent(to, delivered)
        self._reactor.callLater(0, self._begin_due)

    def _close(self, transfer: _Transfer) -> None:
        transfer.has_ended = True
        transfer.close()
        del self._running[transfer.key]
        transfer.source.release(transfer.to)

    def _release(self, source: SnapshotSource, to: int) -> None:
        if (source.group, to) not in self._running:
            source.release(to)


def _split_into_pieces(data: bytes) -> list[bytes]:
    """At least one piece, which may be empty."""
    return [data[at : at + PIECE_BYTES] for at in range(0, len(data) or 1, PIECE_BYTES)]


def _send_piece(
    link: BulkLink, transfer_id: int, number: int, piece: bytes, last: bool
) -> Deferred[Arguments]:
    arguments = {"transfer": transfer_id, "number": number, "piece": piece, "last": last}
    return link.call(commands.SnapshotPiece, arguments, IDLE_SECONDS_MAX)


def _ignore_kvtwist_error(failure: Failure) -> None:
    failure.trap(KvtwistError)
