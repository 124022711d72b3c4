"""Answers clients that watch keys at a gateway, as `kvtwist.node.requests.watches` does at a node.

Many changes can have the same version here. A client's cursor is the version of the last change
that its program has seen, so it may be in the middle of them: they are all sent again. The revision
at the end of an answer is marked with `WHOLE`, and then they are not. An answer has
whole revisions, so one that does not fit into an answer counts as forgotten.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from twisted.internet.defer import CancelledError, Deferred

from kvtwist.core.state.changes import EXAMINED_MAX, READ_BYTES_MAX, Change
from kvtwist.core.state.scan import after_prefix
from kvtwist.errors import MalformedRequest, Refused, Unavailable
from kvtwist.gateway.engines import Forgotten
from kvtwist.gateway.engines.grouping import GroupedEngine
from kvtwist.gateway.feed import ChangeFeed, Revision
from kvtwist.node.requests.turns import Polled, Turns, takes_turns
from kvtwist.node.requests.watches import NO_HISTORY
from kvtwist.wire.amp.arguments import BLOBS_MAX, NUMBERS_MAX
from kvtwist.wire.connection.connection import Arguments, Connection, Parked
from kvtwist.wire.watch_answers import watch_answer

WHOLE: Final = 1 << 62
CHANGES_MAX: Final = min(BLOBS_MAX, NUMBERS_MAX)
"""No client reads an answer with more."""


class GatewayWatches:
    """The responder of `kvtwist.wire.commands.Watch`.

    :param is_on: whether keys may be watched.
    """

    def __init__(self, reactor: Any, engine: GroupedEngine, feed: ChangeFeed, is_on: bool) -> None:
        self._engine = engine
        self._is_on = is_on
        self._feed = feed
        self._source = _FeedSource(feed)
        self._turns = Turns(reactor, self._source)

    def respond(self, connection: Connection, arguments: Arguments) -> Parked:
        prefix, known = arguments["prefix"] or b"", arguments["revisions"]
        connection.principal.reading.check_range(prefix, after_prefix(prefix))
        if not self._is_on:
            raise Refused(NO_HISTORY)
        if [*arguments["watched"]] != [0] or (known is not None and len(known) != 1):
            raise MalformedRequest("a gateway has only partition 0: Watch needs its revision")
        if takes_turns(connection.principal, arguments):
            work = self._turns.take(prefix, 0, known[0] & ~WHOLE, arguments["timeout_ms"])
        else:
            work = self._begin() if known is None else self._answer(prefix, known[0])
        return Parked(Deferred.fromCoroutine(work))

    async def _begin(self) -> Arguments:
        self._feed.want()
        try:
            return watch_answer([], {0: await self._engine.revision() | WHOLE}, [])
        except CancelledError:
            raise Unavailable(f"{self._engine.name} has not answered in time") from None

    async def _answer(self, prefix: bytes, cursor: int) -> Arguments:
        try:
            return self._source.answer(0, await self._source.read(prefix, cursor, may_wait=True))
        except CancelledError:
            return watch_answer([], {0: cursor}, [])


class _FeedSource:
    """The `kvtwist.node.requests.turns.Source` of a gateway. A turn's cursor is always whole."""

    def __init__(self, feed: ChangeFeed) -> None:
        self._feed = feed

    async def read(self, prefix: bytes, cursor: int, may_wait: bool) -> Polled:
        """A client that has waited gets no changes yet: it asks again, and the feed has them."""
        try:
            revisions = await self._feed.read(cursor & ~WHOLE, bool(cursor & WHOLE))
        except Forgotten:
            return Polled([], None, is_forgotten=True)
        changes, reached = _matching(revisions[bool(cursor & WHOLE) :], prefix, revisions[0][0])
        if may_wait and not changes and len(revisions) == 1:
            reached = await self._feed.wait(prefix, reached)
        return Polled(changes, reached)

    async def poll(self, prefix: bytes, number: int, after: int, may_wait: bool) -> Polled:
        try:
            return await self.read(prefix, after | WHOLE, may_wait)
        except CancelledError:
            if not may_wait:
                raise
            return Polled([], after)

    def checkpoint(self, number: int) -> int:
        return self._feed.checkpoint

    def answer(self, number: int, polled: Polled) -> Arguments:
        if len(polled.changes) > CHANGES_MAX:
            polled = Polled([], None, is_forgotten=True)
        reached = {} if polled.reached is None else {0: polled.reached | WHOLE}
        return watch_answer(polled.changes, reached, [0] if polled.is_forgotten else [])


def _matching(
    revisions: Sequence[Revision], prefix: bytes, reached: int
) -> tuple[list[Change], int]:
    """The changes of as many whole revisions as fit into an answer, and the last of these."""
    found: list[Change] = []
    size_bytes = examined = 0
    for revision, changes in revisions:
        matching = [each for each in changes if each[2].startswith(prefix)]
        if found and len(found) + len(matching) > CHANGES_MAX:
            break
        found += matching
        size_bytes += sum(len(key) + len(value or b"") for _, _, key, value in matching)
        reached, examined = revision, examined + len(changes)
        if size_bytes > READ_BYTES_MAX or examined > EXAMINED_MAX:
            break
    return found, reached
