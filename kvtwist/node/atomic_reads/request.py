"""The responder of `ObserveKeys`, on every kind of node: rights, limits and the answer."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final, TypeAlias

from twisted.internet.defer import Deferred
from twisted.protocols import amp
from twisted.python.failure import Failure

from kvtwist.core.state.outcomes import FOUND_BYTES_MAX
from kvtwist.core.state.records import FoundRecord
from kvtwist.core.state.steps import BYTES_MAX
from kvtwist.errors import KvtwistError, MalformedRequest
from kvtwist.node.requests.router import Router
from kvtwist.wire.codecs.error_codec import pack_error
from kvtwist.wire.commands import ObserveKeys
from kvtwist.wire.connection.connection import Arguments, Connection, Responder
from kvtwist.wire.observations import KEYS_MAX, NUMBERS_PER_KEY

Moment: TypeAlias = tuple[object, int]
_UNKNOWN: Final = -1


class ObserveRequest:
    """Collects a result for each key. A key is identified by its position.

    :param numbers: the partition of each key.

    :ivar positions: by partition.
    :ivar log_indexes: two for each position, for the answer. Only replicas have them.
    :ivar done: fires when all keys have a result. It fails when the client waits no more.
    """

    def __init__(self, arguments: Arguments, numbers: Sequence[int]) -> None:
        self.arguments = arguments
        self.keys: Sequence[bytes] = arguments["keys"]
        self.positions: dict[int, list[int]] = {}
        for position, number in enumerate(numbers):
            self.positions.setdefault(number, []).append(position)
        self.done: Deferred[Arguments] = Deferred()
        self._missing = count = len(numbers)
        self._has_result = [False] * count
        self._values: list[bytes | None] = [None] * count
        self._numbers = [0] * (NUMBERS_PER_KEY * count)
        self._errors: list[bytes | None] = [None] * count
        self.log_indexes = [_UNKNOWN] * (2 * count)
        self._known: Sequence[int] = arguments["versions"] or (0,) * count
        self._wanted_count: int = arguments["wanted"]
        self._room_bytes = [FOUND_BYTES_MAX, BYTES_MAX]  # by whether the value is wanted
        self._moments: set[Moment | None] = set()

    def found(
        self,
        position: int,
        record: FoundRecord | None,
        mark: int,
        revision: int,
        moment: Moment | None,
    ) -> None:
        """:param moment: the same for keys that were read at one index of one log;
        ``None`` if the key may be older than that state."""
        self._moments.add(moment)
        if self._has_result[position]:
            return
        numbers, at = self._numbers, NUMBERS_PER_KEY * position
        numbers[at + 2], numbers[at + 3] = mark, revision
        if record is not None:
            value, version, ttl_ms = record
            numbers[at], numbers[at + 1] = version, ttl_ms
            kind = int(position < self._wanted_count)
            if version != self._known[position] and len(value) <= self._room_bytes[kind]:
                self._room_bytes[kind] -= len(value)
                self._values[position] = value
        self._end(position)

    def fail(self, positions: Iterable[int], error: KvtwistError) -> None:
        """Keys that have a result keep it."""
        self._moments.add(None)
        for position in positions:
            if not self._has_result[position]:
                self._errors[position] = pack_error(error)
                self._end(position)

    def _end(self, position: int) -> None:
        self._has_result[position] = True
        self._missing -= 1
        if not self._missing and not self.done.called:
            self.done.callback({})

    def answer(self) -> Arguments:
        """Return the answer, which `kvtwist.wire.observations.results_of` reads."""
        assert not self._missing, "such a key would seem absent"
        has_errors = any(self._errors)
        return {
            "values": self._values,
            "numbers": self._numbers,
            "is_atomic": self.is_atomic(),
            "errors": self._errors if has_errors else None,
            "log_indexes": None if has_errors or _UNKNOWN in self.log_indexes else self.log_indexes,
        }

    def is_atomic(self) -> bool:
        if self.arguments["is_tentative"]:
            return False
        return len(self._moments) == 1 and None not in self._moments


class ObserveRequests:
    """:param observe: begins to read the keys of a request in one partition. It raises a
    `KvtwistError` if it cannot."""

    def __init__(self, router: Router, observe: Callable[[ObserveRequest, int], None]) -> None:
        self._router = router
        self._observe = observe

    def responders(self) -> dict[type[amp.Command], Responder]:
        return {ObserveKeys: self._respond}

    def _respond(
        self, connection: Connection, arguments: Arguments
    ) -> Arguments | Deferred[Arguments]:
        router, rights = self._router, connection.principal.reading
        _check(arguments["keys"], arguments["versions"])
        numbers = [router.partition_for(rights, key, None) for key in arguments["keys"]]
        may_forward = arguments["may_forward"] and not arguments["forwarded"]
        if may_forward and len({*numbers}) == 1 and not router.partitions.leads(numbers[0]):
            leader, deadline = router.leader_of(numbers[0]), router.deadline(arguments)
            forwarding = router.forward(ObserveKeys, arguments, leader, numbers, deadline)
            return Deferred.fromCoroutine(forwarding)
        request = ObserveRequest(arguments, numbers)
        for number, positions in request.positions.items():
            try:
                self._observe(request, number)
            except KvtwistError as error:
                request.fail(positions, error)
        if request.done.called:
            return self._answer(None, request)
        done = router.with_deadline(request.done, ObserveKeys, router.deadline(arguments))
        return done.addBoth(self._answer, request)

    def _answer(self, ended: object, request: ObserveRequest) -> Arguments:
        if isinstance(ended, Failure):
            if not isinstance(ended.value, KvtwistError):
                ended.raiseException()
            self._time_out(request, ended.value)
        return request.answer()

    def _time_out(self, request: ObserveRequest, error: KvtwistError) -> None:
        """A read that waits for a lock is no sign of a lost majority."""
        transactions = self._router.transactions
        for number, positions in request.positions.items():
            for position in positions:
                locked = transactions and transactions.lock_error(number, request.keys[position])
                request.fail([position], locked or error)


def _check(keys: Sequence[bytes | None], versions: Sequence[int] | None) -> None:
    if not 0 < len(keys) <= KEYS_MAX:
        raise MalformedRequest(f"ObserveKeys takes 1 to {KEYS_MAX:,} keys, not {len(keys):,}")
    if None in keys:
        raise MalformedRequest("ObserveKeys: a key is missing")
    if versions is not None and len(versions) != len(keys):
        raise MalformedRequest(f"ObserveKeys: {len(keys)} keys and {len(versions)} versions")
