"""The request object: one for each data command, from its arrival to its answer.

::

    begin --> Partitions.submit --> replica --applied, found--> answer
                     |                 |
                not the leader        lost
                     |                 |
                     +--> Router <-----+
                            |
                            +--> the next leader, here or on another node --> answer

The replica calls `applied`, `found` or `lost`, as it does for each `WriteCallback` and
`ReadCallback` (`kvtwist.node.partitions.callbacks`). The request then answers its client, or the
router tries the next leader.

A write that times out stays in the log: it is *late*. If its client sends it again, the retry waits
for the same entry. A second entry would only repeat the answer, and would double the work of a
leader that is behind already.
"""

from __future__ import annotations

from typing import Any, Final, Protocol

from twisted.internet.defer import Deferred

from kvtwist.core.cluster.topology import Member
from kvtwist.core.state import operations
from kvtwist.core.state.answers import Answer, Locked, Written
from kvtwist.core.state.commands import Logged
from kvtwist.core.state.outcomes import Changed
from kvtwist.core.state.records import FoundRecord
from kvtwist.errors import KvtwistError
from kvtwist.node.partitions.interface import Partitions
from kvtwist.node.requests.range_holds import RangeHolds, held_error
from kvtwist.wire.amp.boxes import VALUE_BYTES_MAX
from kvtwist.wire.codecs.fast_codec import NOT_FOUND, expiring_answer, get_answer, put_answer
from kvtwist.wire.commands import RECENT, STALE, WRITES, Get, Put, Touch
from kvtwist.wire.connection.connection import Arguments, PendingRequest

_WRITE_ID_BYTES: Final = 24
"""Generation, session and seq. The rest of a ``request_id`` can differ between attempts."""


class Routing(Protocol):
    """Finds the leader for a request: `kvtwist.node.requests.router.Router`.

    :ivar partitions: those of this node.
    :ivar late_writes: by `DataRequest.write_id`, until the replica reports their outcome.
    """

    partitions: Partitions
    late_writes: dict[tuple[int, bytes], DataRequest]
    holds: RangeHolds

    def retry_or_fail(self, request: DataRequest, error: KvtwistError) -> None:
        """The replica here has no answer. Try the next leader, or fail *request* with *error*."""

    def wait_for_lock(self, request: DataRequest, locked: Locked) -> None:
        """Nothing was done. Begin *request* again when the key is free."""

    def timeout_error(self, request: DataRequest) -> KvtwistError:
        """The error for a request whose deadline has passed."""


class DataRequest(PendingRequest):
    """One command on one key.

    :param partition: the partition of the key.
    :param command: a `kvtwist.wire.commands.DataCommand`.

    :ivar is_read: whether it changes nothing, and has no log entry.
    :ivar is_stale: whether any voter may answer it, with what it has applied.
    :ivar is_sent: whether a log or another node may have the command, so that it may still be
        carried out.
    :ivar target: the member that the router tried last; ``None`` if the first attempt succeeded.
    :ivar last_error: why *target* did not carry out the command, or the `KeyLocked` that it
        waits for.
    :ivar retry_loop: brings the request to other leaders, until one of them answers.
    :ivar is_proposed: whether the replica here has this request, and will report its outcome.
    :ivar retry: of a late write: the request that gets this outcome.
    """

    __slots__ = (
        "arguments",
        "command",
        "is_proposed",
        "is_read",
        "is_sent",
        "is_stale",
        "key",
        "last_error",
        "partition",
        "retry",
        "retry_loop",
        "router",
        "target",
    )

    def __init__(
        self,
        router: Routing,
        partition: int,
        command: Any,
        arguments: Arguments,
    ) -> None:
        self.router = router
        self.partition = partition
        self.command = command
        self.arguments = arguments
        self.key: bytes = arguments["key"]
        self.is_read = command is Get
        self.is_stale = self.is_read and arguments["consistency"] == STALE
        self.is_sent = False
        self.target: Member | None = None
        self.last_error: str | KvtwistError = ""
        self.retry_loop: Deferred[None] | None = None
        self.is_proposed = False
        self.retry: DataRequest | None = None

    @property
    def is_recent(self) -> bool:
        return self.is_read and bool(self.arguments["consistency"] == RECENT)

    @property
    def write_id(self) -> tuple[int, bytes] | None:
        """The same for all attempts of a write in a session; ``None`` for other requests."""
        request_id = self.arguments.get("request_id")
        return (self.partition, request_id[:_WRITE_ID_BYTES]) if request_id else None

    @property
    def is_wanted(self) -> bool:
        return self.incoming is not None

    def entry(self, stamp_ms: int, generation: int) -> Logged:
        entry: Logged = self.command.entry(self.arguments, stamp_ms, generation)
        return entry

    def begin(self) -> None:
        router = self.router
        try:
            if router.late_writes or router.holds.by_id:
                self.submit()
            else:  # the same without a call, for nearly all requests
                self.is_proposed = True
                router.partitions.submit(self.partition, self)
                self.is_sent = True
        except KvtwistError as error:
            router.retry_or_fail(self, error)

    def submit(self) -> None:
        """Give the request to the replica here, as soon as no snapshot holds its keys.

        :raises KvtwistError: when nothing was done.
        """
        router = self.router
        may_wait = router.holds.by_id and self.command in WRITES
        if (
            may_wait
            and router.partitions.leads(self.partition)
            and router.holds.delays(self._changed_keys(), self._released)
        ):
            self.last_error = held_error()
        else:
            self.pass_on()

    def _changed_keys(self) -> list[bytes]:
        if "operations" not in self.arguments:
            return [] if self.command is Touch else [self.key]
        kept = operations.Touch, operations.Get
        return [each.key for each in self.arguments["operations"] if not isinstance(each, kept)]

    def _released(self, _: None) -> None:
        if self.incoming is not None:
            self.last_error = ""
            try:
                self.pass_on()
            except KvtwistError as error:
                self.router.retry_or_fail(self, error)

    def pass_on(self) -> None:
        """`submit`, whatever is held."""
        router = self.router
        if not (router.late_writes and self._join_late_write()):
            self.is_proposed = True
            router.partitions.submit(self.partition, self)
        self.is_sent = True

    def _join_late_write(self) -> bool:
        """Wait for the entry of an earlier attempt, if there is one."""
        write_id = self.write_id
        late = None if write_id is None else self.router.late_writes.get(write_id)
        if late is None or not self.router.partitions.leads(self.partition):
            return False
        if late.retry is not None and late.retry.incoming is not None:
            return False  # another retry waits for it
        late.retry = self
        return True

    def _end_late_write(self) -> DataRequest | None:
        """The replica has reported the outcome. Returns the retry that waits for it, if any."""
        write_id, late_writes = self.write_id, self.router.late_writes
        if write_id is not None and late_writes.get(write_id) is self:
            del late_writes[write_id]
        retry, self.retry = self.retry, None
        return retry if retry is not None and retry.incoming is not None else None

    def applied(self, answer: Answer) -> None:
        self.is_proposed = False
        if self.incoming is None and (retry := self._end_late_write()) is not None:
            retry.applied(answer)
        if self.command is Put and isinstance(answer, Written):
            changed = answer.results[0]
            assert isinstance(changed, Changed)
            self.answer_body(put_answer(changed.version))
            return
        self.conclude(answer)

    def conclude(self, answer: Answer) -> None:
        if isinstance(answer, Locked):
            self.router.wait_for_lock(self, answer)
            return
        try:
            values = self.command.outcome.values_of(answer)
        except KvtwistError as error:
            self.fail(error)
        else:
            self.answer(values)

    def found(self, record: FoundRecord | None) -> None:
        if record is None:
            self.answer_body(NOT_FOUND)
            return
        value, version, ttl_ms = record
        if len(value) > VALUE_BYTES_MAX:
            self.answer(self.command.outcome.values_of(record))
        elif ttl_ms:
            self.answer_body(expiring_answer(version, value, ttl_ms))
        else:
            self.answer_body(get_answer(version, value))

    def lost(self, error: KvtwistError) -> None:
        if self.incoming is not None:
            self.router.retry_or_fail(self, error)
        elif (retry := self._end_late_write()) is not None:
            retry.lost(error)

    def timeout_error(self) -> KvtwistError:
        return self.router.timeout_error(self)

    def is_under_way(self) -> bool:
        return self.is_sent

    def abandon(self) -> None:
        """The client waits no more, so no other leader is needed."""
        if self.is_proposed and (write_id := self.write_id) is not None:
            self.router.late_writes.setdefault(write_id, self)
        retry_loop, self.retry_loop = self.retry_loop, None
        if retry_loop is not None:
            retry_loop.cancel()
