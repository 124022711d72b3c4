"""Answers clients that watch keys at a gateway, as `kvtwist.node.requests.watches` does at a node.

Many changes can have the same version here. A client's cursor is the version of the last change
that its program has seen, so it may be in the middle of them: they are all sent again. The revision
at the end of an answer is marked with `WHOLE`, and then they are not.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from twisted.internet.defer import CancelledError, Deferred

from kvtwist.core.state.changes import EXAMINED_MAX, READ_BYTES_MAX, Change
from kvtwist.core.state.scan import after_prefix
from kvtwist.errors import MalformedRequest, Refused, Unavailable
from kvtwist.node.external.feed import ChangeFeed, Revision
from kvtwist.node.requests.watches import NO_HISTORY, watch_answer
from kvtwist.storage.external import Forgotten
from kvtwist.storage.external.grouping import GroupedEngine
from kvtwist.wire.connection.connection import Arguments, Connection, Parked

WHOLE: Final = 1 << 62


class GatewayWatches:
    """The responder of `kvtwist.wire.commands.Watch`.

    :param feed: ``None`` if no key may be watched.
    """

    def __init__(self, engine: GroupedEngine, feed: ChangeFeed | None) -> None:
        self._engine = engine
        self._feed = feed

    def respond(self, connection: Connection, arguments: Arguments) -> Parked:
        prefix, known = arguments["prefix"] or b"", arguments["revisions"]
        connection.principal.reading.check_range(prefix, after_prefix(prefix))
        if self._feed is None:
            raise Refused(NO_HISTORY)
        if [*arguments["watched"]] != [0] or (known is not None and len(known) != 1):
            raise MalformedRequest("a gateway has only partition 0: Watch needs its revision")
        work = self._begin() if known is None else self._answer(self._feed, prefix, known[0])
        return Parked(Deferred.fromCoroutine(work))

    async def _begin(self) -> Arguments:
        try:
            return watch_answer([], {0: await self._engine.revision() | WHOLE}, [])
        except CancelledError:
            raise Unavailable(f"{self._engine.name} has not answered in time") from None

    async def _answer(self, feed: ChangeFeed, prefix: bytes, cursor: int) -> Arguments:
        """A client that has waited gets no changes yet: it asks again, and the feed has them."""
        try:
            revisions = await feed.read(cursor & ~WHOLE)
        except CancelledError:
            return watch_answer([], {0: cursor}, [])
        except Forgotten:
            return watch_answer([], {}, [0])
        changes, reached = _matching(revisions[bool(cursor & WHOLE) :], prefix, revisions[0][0])
        if not changes and len(revisions) == 1:
            reached = await feed.wait(prefix, reached)
        return watch_answer(changes, {0: reached | WHOLE}, [])


def _matching(
    revisions: Sequence[Revision], prefix: bytes, reached: int
) -> tuple[list[Change], int]:
    """The changes of as many whole revisions as fit into an answer, and the last of these."""
    found: list[Change] = []
    size_bytes = examined = 0
    for revision, changes in revisions:
        matching = [each for each in changes if each[2].startswith(prefix)]
        found += matching
        size_bytes += sum(len(key) + len(value or b"") for _, _, key, value in matching)
        reached, examined = revision, examined + len(changes)
        if size_bytes > READ_BYTES_MAX or examined > EXAMINED_MAX:
            break
    return found, reached
