"""Answers clients that watch keys.

A request asks for the changes since a revision of each partition. If there are none, it waits for
the next one. After the answer the node remembers nothing about the client, which asks again.

**A put must not get slow because of a thousand watchers.** The waiting requests are in a dictionary
by prefix. So a change costs one lookup for each length of a prefix. Watchers that wake together
make the next ones wait a little (`WAKE_SECONDS`), and then get several changes at once.

**Other keys' writes must not end a watch.** A request that waits is up to date until its prefix
changes, so it skips those writes without reading them. The client's cursor must follow, because it
may have to go to another replica. So a cursor from before the history's latest checkpoint gets an
answer without changes: one for each watcher and 3/16 of ``watch_bytes_max``.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from itertools import islice
from typing import Any, Final, TypeAlias

from twisted.internet.defer import CancelledError, Deferred, gatherResults, maybeDeferred
from twisted.protocols import amp
from twisted.python.failure import Failure

from kvtwist.core.state.changes import ChangeHistory, ChangeReader
from kvtwist.core.state.scan import after_prefix
from kvtwist.errors import KvtwistError, MalformedRequest, Overloaded, Refused
from kvtwist.node.partitions.interface import Watchable
from kvtwist.node.requests.router import Router
from kvtwist.node.requests.turns import WOKEN_PER_TURN_MAX, Polled, Turns, takes_turns
from kvtwist.wire.commands import Watch
from kvtwist.wire.connection.connection import Arguments, Connection, Parked, Responder
from kvtwist.wire.connection.timeouts import Timeouts
from kvtwist.wire.watch_answers import changes_of, watch_answer

NO_HISTORY: Final = "no key can be watched: start the nodes without --watch-bytes-max=0"
PREFIX_LENGTHS_MAX: Final = 256
"""The prefixes of all waiting requests can have so many different lengths."""
WAKE_SECONDS: Final = 0.0005
"""After *n* requests were woken, the next ones wait for *n* times this long. An answer and the next
request cost about a fifth of it. So watchers use a fifth of the processor at most."""

Unchanged: TypeAlias = Mapping[int, int]
"""By partition, a revision up to which a prefix has not changed since a request began to wait."""


class WaitingRequests:
    """The requests that wait for a change.

    :param timeouts: looks regularly whether this node still leads the partitions.
    """

    def __init__(self, reactor: Any, partitions: Watchable, timeouts: Timeouts) -> None:
        self._reactor = reactor
        self._partitions = partitions
        self._timeouts = timeouts
        self._by_prefix: dict[bytes, dict[Deferred[None], frozenset[int]]] = {}
        self._lengths: Counter[int] = Counter()
        self._watched: Counter[int] = Counter()  # by partition, how many requests wait
        self._changed: dict[
            bytes, dict[int, int]
        ] = {}  # by prefix, `Unchanged` of the changed ones
        self._due: dict[Deferred[None], Unchanged] = {}
        self._is_checkpoint = False
        self._waking: Any = None
        self._next_turn: Any = None
        self._next_wake_seconds = 0.0
        partitions.history.on_checkpoint = self._note_checkpoint

    async def next_change(self, prefix: bytes, numbers: frozenset[int]) -> tuple[Unchanged, bool]:
        """Wait until a key with this prefix changes, this node does not lead one of these
        partitions any more, or the history has a checkpoint.

        :returns: what the request can skip, and whether it was cancelled.
        :raises Overloaded: when the prefixes have too many different lengths.
        """
        if prefix not in self._by_prefix:
            if len(self._lengths) >= PREFIX_LENGTHS_MAX and len(prefix) not in self._lengths:
                raise Overloaded(
                    f"clients watch prefixes of {PREFIX_LENGTHS_MAX} different lengths here: use "
                    "prefixes of similar lengths"
                )
            self._by_prefix[prefix] = {}
            self._lengths[len(prefix)] += 1
        waiting: Deferred[None] = Deferred()
        self._by_prefix[prefix][waiting] = numbers
        self._watched.update(numbers)
        self._partitions.history.on_change = self._note
        self._timeouts.watch(self)
        try:
            await waiting
            return self._due[waiting], False
        except CancelledError:
            if waiting in self._due:
                return self._due[waiting], True
            return self._unchanged(prefix, self._partitions.history.revisions(numbers)), True
        finally:
            self._forget(prefix, waiting)

    def _unchanged(self, prefix: bytes, current: dict[int, int]) -> Unchanged:
        """For the requests that are not due yet."""
        return current | self._changed[prefix] if prefix in self._changed else current

    def _forget(self, prefix: bytes, waiting: Deferred[None]) -> None:
        self._due.pop(waiting, None)
        requests = self._by_prefix[prefix]
        for number in requests.pop(waiting):
            _count_down(self._watched, number)
        if not requests:
            del self._by_prefix[prefix]
            _count_down(self._lengths, len(prefix))
        if not self._by_prefix:
            self._partitions.history.on_change = None

    def _note(self, partition: int, revision: int, key: bytes) -> None:
        """A replica here has applied a change."""
        if partition not in self._watched:
            return  # clients ask its leader
        for length in self._lengths:
            if key[:length] in self._by_prefix:
                self._changed.setdefault(key[:length], {}).setdefault(partition, revision - 1)
        if self._changed and self._waking is None:
            seconds = self._next_wake_seconds - self._timeouts.seconds()
            self._waking = self._reactor.callLater(max(0.0, seconds), self._wake_changed)

    def _note_checkpoint(self) -> None:
        """The requests wake without a delay: the history does not wait for them."""
        if self._by_prefix and not self._is_checkpoint:
            self._is_checkpoint = True
            if self._waking is not None:
                self._waking.cancel()
            self._waking = self._reactor.callLater(0, self._wake_changed)

    def _wake_changed(self) -> None:
        changed = [prefix for prefix in self._changed if prefix in self._by_prefix]
        count = sum(len(self._by_prefix[prefix]) for prefix in changed)
        self._next_wake_seconds = self._timeouts.seconds() + WAKE_SECONDS * count
        self._make_due([*changed, *self._by_prefix] if self._is_checkpoint else changed)
        self._waking, self._changed, self._is_checkpoint = None, {}, False
        self._wake()

    def expire(self, now: float) -> bool:
        """Wake the requests for partitions that have another leader now.

        :returns: whether other requests are left (`kvtwist.wire.connection.timeouts.Expiring`).
        """
        lost = {number for number in self._watched if not self._partitions.leads(number)}
        if lost and not self._due:  # otherwise the last look is still at work
            self._make_due(self._by_prefix, lost)
            self._wake()
        return bool(self._by_prefix)

    def _make_due(self, prefixes: Iterable[bytes], only: set[int] | None = None) -> None:
        """:param only: leave out the requests that have none of these partitions."""
        current = self._partitions.history.revisions(self._watched)
        for prefix in prefixes:
            unchanged = self._unchanged(prefix, current)
            for waiting, numbers in self._by_prefix[prefix].items():
                if only is None or only & numbers:
                    self._due.setdefault(waiting, unchanged)  # a later one may skip its change

    def _wake(self) -> None:
        if self._next_turn is None:
            self._wake_due()

    def _wake_due(self) -> None:
        self._next_turn = None
        for waiting in [*islice(self._due, WOKEN_PER_TURN_MAX)]:
            if not waiting.called:  # the callback of another one may have cancelled it
                waiting.callback(None)
        if self._due:
            self._next_turn = self._reactor.callLater(0, self._wake_due)


def _count_down(counts: Counter[int], key: int) -> None:
    counts[key] -= 1
    if not counts[key]:
        del counts[key]


class Watches:
    """The responder of `Watch`, and the `kvtwist.node.requests.turns.Source` of a node."""

    def __init__(
        self, reactor: Any, router: Router, partitions: Watchable, timeouts: Timeouts
    ) -> None:
        self._router = router
        self._partitions = partitions
        self._waiting = WaitingRequests(reactor, partitions, timeouts)
        self._turns = Turns(reactor, self)

    def responders(self) -> dict[type[amp.Command], Responder]:
        return {Watch: self._watch}

    def _watch(self, connection: Connection, arguments: Arguments) -> Parked:
        numbers, known = arguments["watched"], arguments["revisions"]
        prefix, is_stale = arguments["prefix"] or b"", bool(arguments["consistency"])
        for number in numbers:
            self._router.check_range(
                connection.principal.reading, number, prefix, after_prefix(prefix)
            )
        if not self._partitions.history.is_watchable:
            raise Refused(NO_HISTORY)
        if known is not None and len(known) != len(numbers):
            raise MalformedRequest("Watch needs a revision for each partition")
        if takes_turns(connection.principal, arguments):
            taking = self._turns.take(prefix, numbers[0], known[0], arguments["timeout_ms"])
            return Parked(Deferred.fromCoroutine(taking))
        revisions = dict(zip(numbers, known or (None,) * len(numbers), strict=True))
        return Parked(Deferred.fromCoroutine(self._answer(prefix, revisions, is_stale)))

    async def poll(self, prefix: bytes, number: int, after: int, may_wait: bool) -> Polled:
        answer = await self._answer(prefix, {number: after}, False, may_wait)
        reached = answer["revisions"][0] if answer["watched"] else None
        return Polled(changes_of(answer), reached, bool(answer["forgotten"]))

    def checkpoint(self, number: int) -> int:
        history = self._history(number)
        return 0 if history is None else history.checkpoint

    def answer(self, number: int, polled: Polled) -> Arguments:
        reached = {} if polled.reached is None else {number: polled.reached}
        return watch_answer(polled.changes, reached, [number] if polled.is_forgotten else [])

    async def _answer(
        self, prefix: bytes, revisions: dict[int, int | None], is_stale: bool, may_wait: bool = True
    ) -> Arguments:
        """:param revisions: by partition, up to which one the client knows all changes."""
        must_answer = is_stale or not await self._catch_up(revisions) or not may_wait
        unchanged: Unchanged = {}
        while True:
            answer = self._read(prefix, revisions, unchanged, is_stale, must_answer)
            if answer is not None:
                return answer
            unchanged, must_answer = await self._waiting.next_change(prefix, frozenset(revisions))

    def _history(self, number: int, or_voter: bool = False) -> ChangeHistory | None:
        """``None`` if this node does not lead the partition."""
        try:
            return self._partitions.changes(number, or_voter=or_voter)
        except KvtwistError:
            return None

    async def _catch_up(self, revisions: dict[int, int | None]) -> bool:
        """A client may know a later revision than this node, which has become the leader just now.

        Returns whether this node has the latest revisions now. Partitions without them are left
        out.
        """
        failed: list[int] = []

        def catch_up(number: int) -> Deferred[None]:
            def not_caught_up(failure: Failure) -> None:
                failure.trap(KvtwistError, CancelledError)
                failed.append(number)

            return maybeDeferred(self._partitions.catch_up, number).addErrback(not_caught_up)

        behind = [number for number, after in revisions.items() if self._is_behind(number, after)]
        if behind:
            await gatherResults([catch_up(number) for number in behind], consumeErrors=True)
        for number in failed:
            del revisions[number]
        return not failed

    def _is_behind(self, number: int, after: int | None) -> bool:
        history = self._history(number)
        return history is not None and after is not None and after > history.revision

    def _read(
        self,
        prefix: bytes,
        revisions: dict[int, int | None],
        unchanged: Unchanged,
        is_stale: bool,
        must_answer: bool,
    ) -> Arguments | None:
        """The answer, or ``None`` if the client knows everything."""
        reader = ChangeReader(prefix)
        reached: dict[int, int] = {}
        forgotten: list[int] = []
        for number, after in revisions.items():
            history = self._history(number, or_voter=is_stale)
            if history is None:
                continue
            if after is None:
                reached[number] = history.revision
                must_answer = True
                continue
            first = after
            if history.began <= after:  # nobody has noted the changes in a snapshot
                first = max(after, unchanged.get(number, 0))
            if history.forgotten <= first <= history.revision:
                reached[number] = reader.read(history, first)
                must_answer = must_answer or after < history.checkpoint
            elif is_stale and after > history.revision:
                reached[number] = after  # this replica is behind
            else:
                forgotten.append(number)
        is_incomplete = len(reached) < len(revisions)
        if must_answer or is_incomplete or reader.changes or reader.is_full:
            return watch_answer(reader.changes, reached, forgotten)
        return None
