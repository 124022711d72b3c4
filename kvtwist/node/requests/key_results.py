"""The results of a request with many keys, and the request of each key, which reports to them."""

from __future__ import annotations

from collections.abc import Sequence

from twisted.internet.defer import Deferred
from twisted.protocols import amp
from twisted.python.failure import Failure

from kvtwist.core.state.answers import Answer
from kvtwist.core.state.commands import Command, SinglePut
from kvtwist.core.state.records import FoundRecord
from kvtwist.errors import (
    KvtwistError,
    Overloaded,
)
from kvtwist.wire.codecs.error_codec import ANSWER_IS_FULL, pack_error, unpack_error
from kvtwist.wire.commands import (
    ANSWER_BYTES_MAX,
    RECENT,
    STALE,
    DataCommand,
    Get,
    GetMany,
)
from kvtwist.wire.connection.connection import Arguments


class KeyResults:
    """The result of each key of one request, by position.

    :ivar versions: 0 if there is an error, or no such key.
    :ivar values: what was read.
    :ivar ttls: the time that is left (ms), by position, for the keys that expire.
    :ivar errors: by position.
    :ivar leaders: by position, the member that has answered a forwarded key.
    :ivar pending: positions of the keys that this node is working on.
    :ivar done: fires when no key is pending.
    :ivar deadline: of the request.
    """

    __slots__ = ("deadline", "done", "errors", "leaders", "pending", "ttls", "values", "versions")

    def __init__(self, count: int) -> None:
        self.versions = [0] * count
        self.values: list[bytes | None] = [None] * count
        self.ttls: dict[int, int] = {}
        self.errors: dict[int, KvtwistError] = {}
        self.leaders: dict[int, bytes] = {}
        self.pending: set[int] = set()
        self.done: Deferred[Arguments] = Deferred()
        self.deadline = 0.0

    def succeed(self, position: int, version: int, value: bytes | None) -> None:
        if position in self.pending:
            self.versions[position], self.values[position] = version, value
            self.end(position)

    def fail(self, position: int, error: KvtwistError) -> None:
        if position in self.pending:
            self.errors[position] = error.with_traceback(None)  # its frames refer to these results
            self.end(position)

    def set_records(self, records: list[FoundRecord | None]) -> None:
        """All keys were read."""
        self.versions = [0 if record is None else record[1] for record in records]
        self.values = [None if record is None else record[0] for record in records]
        self.ttls = {at: each[2] for at, each in enumerate(records) if each and each[2]}

    def begin(self, positions: Sequence[int]) -> None:
        """This node starts to work on the keys at these positions."""
        self.pending = {*positions}
        self.done = Deferred()

    def end(self, position: int) -> None:
        self.pending.remove(position)
        if not self.pending:
            self.done.callback({})

    def fail_pending(self, failure: Failure) -> None:
        """The deadline has passed: fail all pending keys."""
        error = failure.value
        if not isinstance(error, KvtwistError):
            failure.raiseException()
        self.errors.update(dict.fromkeys(self.pending, error))
        self.pending.clear()

    def add_forwarded(self, positions: Sequence[int], answer: Arguments) -> None:
        """Add the answer of another node.

        :raises ValueError: when the answer does not fit the positions. Then nothing is added.
        """
        versions, nothing = answer["versions"], [None] * len(positions)
        values = answer.get("values", nothing)
        errors = nothing if answer["errors"] is None else answer["errors"]
        ttls = answer.get("ttls") or [0] * len(positions)
        if not len(positions) == len(versions) == len(values) == len(errors) == len(ttls):
            raise ValueError("it has another number of keys")
        self.ttls |= {at: ttl_ms for at, ttl_ms in zip(positions, ttls, strict=True) if ttl_ms}
        for position, version, value, error in zip(
            positions, versions, values, errors, strict=True
        ):
            self.versions[position], self.values[position] = version, value
            if error is not None:
                self.errors[position] = unpack_error(error)

    def answer(self, command: type[amp.Command]) -> Arguments:
        answer: Arguments = {"versions": self.versions}
        if command is GetMany:
            self._limit_size()
            answer["values"] = self.values
            if self.ttls:
                answer["ttls"] = [self.ttls.get(at, 0) for at in range(len(self.versions))]
        if self.errors:
            packed: list[bytes | None] = [None] * len(self.versions)
            for position, error in self.errors.items():
                packed[position] = pack_error(error)
            answer["errors"] = packed
        if self.leaders:
            answer["answered_by"] = [self.leaders.get(at) for at in range(len(self.versions))]
        return answer

    def _limit_size(self) -> None:
        """Drop values that do not fit into the answer. Their keys get an error, and can be asked
        for again."""
        room = ANSWER_BYTES_MAX
        if sum(map(len, filter(None, self.values))) <= room:
            return
        for position, value in enumerate(self.values):
            if value is None:
                continue
            if len(value) > room and room < ANSWER_BYTES_MAX:
                self.versions[position], self.values[position] = 0, None
                self.errors[position] = Overloaded(ANSWER_IS_FULL)
            else:
                room -= len(value)


class KeyRequest:
    """One key that this node works on: a `kvtwist.node.partitions.callbacks.SubmittedRequest`.

    :param command: the command for one key.
    """

    __slots__ = (
        "_arguments",
        "_command",
        "_results",
        "is_read",
        "is_recent",
        "is_stale",
        "key",
        "position",
        "size_bytes",
    )

    def __init__(
        self,
        results: KeyResults,
        position: int,
        command: type[DataCommand],
        arguments: Arguments,
        consistency: int | None,
    ) -> None:
        self._results = results
        self.position = position
        self._command = command
        self._arguments = arguments
        self.key: bytes = arguments["key"]
        self.size_bytes = len(self.key) + len(arguments["value"] or b"")
        self.is_read = command is Get
        self.is_stale = consistency == STALE
        self.is_recent = consistency == RECENT

    @property
    def is_wanted(self) -> bool:
        return not self._results.done.called

    @property
    def deadline(self) -> float:
        return self._results.deadline

    def entry(self, stamp_ms: int, generation: int) -> Command | SinglePut:
        return self._command.entry(self._arguments, stamp_ms, generation)

    def applied(self, answer: Answer) -> None:
        try:
            values = self._command.outcome.values_of(answer)
        except KvtwistError as error:
            self.lost(error)
        else:
            version = values["version"] if values.get("done", True) else 0
            self._results.succeed(self.position, version, None)

    def found(self, record: FoundRecord | None) -> None:
        if record is None:
            self._results.succeed(self.position, 0, None)
        else:
            value, version, ttl_ms = record
            if ttl_ms:
                self._results.ttls[self.position] = ttl_ms
            self._results.succeed(self.position, version, value)

    def lost(self, error: KvtwistError) -> None:
        self._results.fail(self.position, error)
