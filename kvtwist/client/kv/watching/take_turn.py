"""One long poll for clients that share the work under a prefix (`kvtwist.core.waiting_line`)."""

from __future__ import annotations

from typing import Final, NamedTuple

from twisted.internet.defer import Deferred

from kvtwist.client.connections.route import Route
from kvtwist.client.fanout.calls import PARKED_ANSWER_SECONDS, is_crowded
from kvtwist.client.kv.cursor import cursor_at, read_cursor, short_id
from kvtwist.client.kv.scan import partitions_of
from kvtwist.client.kv.view import View
from kvtwist.client.kv.watching.peek import peek
from kvtwist.client.kv.watching.watch_polls import (
    ANSWER_SECONDS,
    FIRST_WAIT_SECONDS,
    KINDS,
    WAIT_SECONDS,
    compacted,
)
from kvtwist.client.records import Change
from kvtwist.client.sending.retries import whole_ms
from kvtwist.client.sending.tracing import Trace
from kvtwist.core.state import changes
from kvtwist.errors import Compacted, KvtwistError, NotLeader, Unavailable
from kvtwist.runtime.gather import all_of
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.watch_answers import changes_of

LONG_VALUES_MAX: Final = 16
"""The node leaves long values out. A turn reads so many, and leaves later changes to the next."""


class Turn(NamedTuple):
    """The changes that one waiter has got.

    :ivar changes: in their order; none if the time is up.
    :ivar has_skipped: they begin at another waiter's later cursor, so some may be missing.
    """

    changes: list[Change]
    cursor: bytes
    has_skipped: bool


async def take_turn(view: View, trace: Trace, prefix: bytes, cursor: bytes, seconds: float) -> Turn:
    """Carry out `kvtwist.client.kv.kv.KV.take_turn`."""
    runner, position = view.runner, read_cursor(cursor)
    end_seconds, has_skipped = runner.seconds() + seconds, False
    partition_map = await runner.topology(view.timeout_seconds)
    if position.cluster_id != short_id(partition_map.cluster_id):
        raise Compacted("the cursor is from another cluster: scan this one first")
    (number,) = partitions_of(view.prefix + prefix, partition_map.settings.partitions)
    revision = position.revisions[number]
    while True:
        answer = await _poll(view, trace, number, revision, end_seconds)
        found, revision = _first_changes(changes_of(answer), answer["revisions"][0])
        has_skipped = has_skipped or bool(answer["has_skipped"])
        whole = await _with_values(view, trace, found)
        if whole or runner.seconds() + 0.001 >= end_seconds:
            return Turn(whole, cursor_at(partition_map.cluster_id, number, revision), has_skipped)


async def _poll(view: View, trace: Trace, number: int, revision: int, end_seconds: float) -> Values:
    """Wait at the last known leader. If that fails, look for the leader, and wait only briefly
    there: so only the outage counts against the client's timeout."""
    arguments = {
        "watched": [number],
        "revisions": [revision],
        "prefix": trace.key,
        "takes_turns": True,
    }

    async def ask(route: Route, seconds_max: float, late_seconds: float) -> Values:
        seconds = max(0.0, min(end_seconds - view.runner.seconds(), seconds_max))
        timed = arguments | {"timeout_ms": whole_ms(seconds)}
        answer = await view.calls.watch(route, timed, seconds + late_seconds)
        if answer["forgotten"]:
            raise compacted()
        if [*answer["watched"]] != [number] or len(answer["revisions"]) != 1:
            raise Unavailable(f"{route.address} does not lead partition {number}")
        return answer

    async def search(route: Route, *_: object) -> list[Values]:
        return [await ask(route, FIRST_WAIT_SECONDS, ANSWER_SECONDS)]

    if end_seconds > view.runner.seconds():
        leaders = view.runner.leaders
        route = leaders.partitions[number].leader
        try:
            return await ask(route, WAIT_SECONDS, PARKED_ANSWER_SECONDS)
        except KvtwistError as error:
            if not (isinstance(error, NotLeader | Unavailable) or is_crowded(error)):
                raise
            leaders.learn(leaders.partitions[number], route, error)
    return (await view.calls.ask_leaders([number], search, view.timeout_seconds, trace))[number]


def _first_changes(found: list[changes.Change], reached: int) -> tuple[list[changes.Change], int]:
    """Return the changes that fit into a turn, and the revision after them."""
    long = [version for version, _, _, value in found if value is None]
    if len(long) <= LONG_VALUES_MAX:
        return found, reached
    last = long[LONG_VALUES_MAX - 1]
    return [each for each in found if each[0] <= last], last


async def _with_values(view: View, trace: Trace, found: list[changes.Change]) -> list[Change]:
    """Read the long values. A change whose value is gone already is left out, as in a watch."""
    own = [(version, kind, key[len(view.prefix) :], value) for version, kind, key, value in found]
    long = dict.fromkeys(key for _, _, key, value in own if value is None)
    peeking = (Deferred.fromCoroutine(peek(view, trace, key, key, 1)) for key in long)
    items = [item for each in await all_of(peeking) for item in each.items] if long else []
    values = {(item.key, item.version): item.value for item in items}
    return [
        Change(KINDS[kind], key, whole, version)
        for version, kind, key, value in own
        if (whole := values.get((key, version), value)) is not None
    ]
