"""The responder of `ObserveKeys`, on every kind of node: rights, limits and the answer."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import chain
from typing import TypeAlias

from twisted.internet.defer import Deferred
from twisted.protocols import amp
from twisted.python.failure import Failure

from kvtwist.core.state.outcomes import FOUND_BYTES_MAX
from kvtwist.core.state.records import FoundRecord
from kvtwist.core.state.steps import BYTES_MAX
from kvtwist.errors import KvtwistError, MalformedRequest
from kvtwist.node.requests.router import Router
from kvtwist.wire.commands import ObserveKeys
from kvtwist.wire.connection.connection import Arguments, Connection, Responder
from kvtwist.wire.observations import KEYS_MAX, Observation, Observed, answer_of

Moment: TypeAlias = tuple[object, int]


class ObserveRequest:
    """Collects a result for each key. A key is identified by its position.

    :param numbers: the partition of each key.

    :ivar positions: by partition.
    :ivar log_indexes: by position, the pairs for the answer. Only replicas have them.
    :ivar done: fires when all keys have a result. It fails when the client waits no more.
    """

    def __init__(self, arguments: Arguments, numbers: Sequence[int]) -> None:
        self.arguments = arguments
        self.keys: Sequence[bytes] = arguments["keys"]
        self.positions: dict[int, list[int]] = {}
        for position, number in enumerate(numbers):
            self.positions.setdefault(number, []).append(position)
        self.results: dict[int, Observed] = {}
        self.log_indexes: list[tuple[int, ...]] = [()] * len(numbers)
        self.done: Deferred[Arguments] = Deferred()
        self._known = arguments["versions"] or (0,) * len(numbers)
        self._room_bytes = {True: BYTES_MAX, False: FOUND_BYTES_MAX}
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
        value, version, ttl_ms = record or (None, 0, 0)
        is_wanted = position < self.arguments["wanted"]
        if version == self._known[position] or len(value or b"") > self._room_bytes[is_wanted]:
            value = None
        self._room_bytes[is_wanted] -= len(value or b"")
        self._end(position, Observation(version, value, ttl_ms, mark, revision))

    def fail(self, positions: Iterable[int], error: KvtwistError) -> None:
        """Keys that have a result keep it."""
        self._moments.add(None)
        for position in positions:
            self._end(position, error)

    def _end(self, position: int, result: Observed) -> None:
        self.results.setdefault(position, result)
        if len(self.results) == len(self.keys) and not self.done.called:
            self.done.callback({})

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
        results = [*map(request.results.__getitem__, range(len(request.keys)))]
        answer = answer_of(results, request.is_atomic())
        if all(request.log_indexes) and not answer["errors"]:
            answer["log_indexes"] = [*chain.from_iterable(request.log_indexes)]
        return answer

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
