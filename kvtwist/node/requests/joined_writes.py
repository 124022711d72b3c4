"""Puts the keys of a bulk write that are in one partition into few log entries."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from kvtwist.core.state.answers import Answer, AnsweredEach
from kvtwist.core.state.commands import BulkWrite, SinglePut, Write
from kvtwist.core.state.records import FoundRecord
from kvtwist.errors import KvtwistError
from kvtwist.node.requests.key_results import KeyRequest

KEYS_MAX: Final = 64
"""The keys of one entry. A replica holds all their old records at once, which may be large."""
BYTES_MAX: Final = 48 << 10
"""The keys and values of one entry. It then delays other writes no more than a small one does."""


class JoinedWrites:
    """Writes of one partition, as one `kvtwist.node.partitions.callbacks.SubmittedRequest`."""

    def __init__(self, requests: Sequence[KeyRequest]) -> None:
        self._requests = requests
        self.is_read = self.is_stale = self.is_recent = False
        self.key = requests[0].key
        self.deadline = requests[0].deadline

    @property
    def is_wanted(self) -> bool:
        return self._requests[0].is_wanted

    def entry(self, stamp_ms: int, generation: int) -> BulkWrite:
        writes = []
        for request in self._requests:
            write = request.entry(stamp_ms, generation)
            assert isinstance(write, (SinglePut, Write))
            writes.append(write)
        return BulkWrite(stamp_ms, tuple(writes))

    def applied(self, answer: Answer) -> None:
        assert isinstance(answer, AnsweredEach)
        for at, request in enumerate(self._requests):
            request.applied(answer.answers[at])

    def found(self, record: FoundRecord | None) -> None:
        raise AssertionError("a write reads nothing")

    def lost(self, error: KvtwistError) -> None:
        for request in self._requests:
            request.lost(error)


def runs(requests: Sequence[KeyRequest]) -> Iterator[list[KeyRequest]]:
    """Divide *requests*, in their order, into runs that fit into an entry. A large one is alone."""
    run: list[KeyRequest] = []
    room_bytes = BYTES_MAX
    for request in requests:
        if run and (request.size_bytes > room_bytes or len(run) == KEYS_MAX):
            yield run
            run, room_bytes = [], BYTES_MAX
        run.append(request)
        room_bytes -= request.size_bytes
    yield run
