"""Revisions that never repeat, although those of etcd go back when a snapshot is restored.

etcd's own revisions are called *raw* here. They are divided into epochs, and the engine's revision
is the raw one plus the offset of its epoch. The first epoch has the offset 0. Each later one begins
at the clock in microseconds, which no rate of writes overtakes.

Nothing tells a restored etcd from one that was down. So a gateway begins an epoch before it writes,
whenever a restore is possible:

1. It has had no connection to etcd: it has just started, or all were closed.
2. The latest heartbeat in etcd is older than `FRESH_SECONDS`. That also works behind a proxy.

Each request has the condition that the gateway knows the current epoch. Epochs stay for good,
because a key may be as old as any of them: each is a key without a value.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Sequence
from math import inf
from typing import Final, NamedTuple

from kvtwist.errors import EngineUnavailable, KvtwistError, OutcomeUnknown
from kvtwist.gateway.engines.etcd.errors import unknown_outcome
from kvtwist.gateway.engines.etcd.members import Members, NewContact
from kvtwist.gateway.engines.etcd.messages import (
    BEATS,
    EPOCHS,
    PULSE,
    Body,
    compare,
    folder,
    key_of,
    put,
    revision_of,
    span,
    text,
    value_of,
)
from kvtwist.runtime.waiting import SingleFlight

FRESH_SECONDS: Final = 5
GAP_MIN: Final = 100_000
"""An epoch begins so far above all known revisions, also if the clock is behind them."""
ATTEMPTS_MAX: Final = 8
COMPARES_MAX: Final = 128
"""The default of etcd's ``--max-txn-ops``."""

_UNSTEADY: Final = "etcd does not work: connections to it break, or gateways start, all the time"


class Timeline(NamedTuple):
    """The first raw revision and the offset of each epoch. Both ascend."""

    firsts: tuple[int, ...] = (0,)
    offsets: tuple[int, ...] = (0,)

    def revision(self, raw: int) -> int:
        return raw + self.offsets[bisect_right(self.firsts, raw) - 1]

    def raw(self, revision: int) -> int | None:
        """``None`` if it is between two epochs: a restore has lost it."""
        epochs = range(len(self.firsts))
        at = bisect_right(epochs, revision, key=lambda at: self.firsts[at] + self.offsets[at]) - 1
        raw = revision - self.offsets[at]
        return raw if raw >= 0 and self.revision(raw) == revision else None

    @property
    def beat(self) -> bytes:
        return b"%s%016x" % (BEATS, self.offsets[-1])

    def is_current(self) -> Body:
        if self.offsets[-1]:
            return compare(self.beat, "VERSION", "GREATER", version="0")
        return folder(EPOCHS, target="VERSION", result="EQUAL", version="0")


Plan = Callable[[Timeline], tuple[list[Body], list[Body]]]
"""The conditions and the operations of a write."""


class Epochs:
    """Sends transactions in the current epoch."""

    def __init__(self, members: Members, wall_seconds: Callable[[], float]) -> None:
        self._members = members
        self._wall_seconds = wall_seconds
        self._timeline = Timeline()
        self._contact = -1  # in which this gateway has begun an epoch
        self._highest = 0  # of all revisions that this gateway has seen
        self._entering = SingleFlight[None]()

    async def read(
        self, ranges: Sequence[Body], bytes_max: float = inf
    ) -> tuple[list[Body], Timeline, int]:
        """The answers to *ranges*, their timeline, and the current raw revision.

        :raises LongAnswer: when they have more than *bytes_max*.
        """
        for _ in range(ATTEMPTS_MAX):
            timeline = self._timeline
            # A transaction without a range is served from the member's own state.
            gets = [{"request_range": each} for each in ranges or [{"key": text(timeline.beat)}]]
            body = {"compare": [timeline.is_current()], "success": gets}
            answer = await self._members.ask("kv/txn", body, bytes_max)
            if answer.get("succeeded"):
                found = [each["response_range"] for each in answer["responses"]]
                self._note(timeline, answer)
                return found[: len(ranges)], timeline, revision_of(answer)
            await self._load()
            ranges = [each | {"serializable": False} for each in ranges]  # the member may lag
        raise EngineUnavailable(_UNSTEADY)

    async def write(self, plan: Plan) -> int | None:
        """The revision of the write; ``None`` if one of its conditions did not hold."""
        for _ in range(ATTEMPTS_MAX):
            try:
                await self.enter()
                timeline, contact = self._timeline, self._contact
                conditions, operations = plan(timeline)
                if len(conditions) == COMPARES_MAX:
                    return await self._write_without_room(plan)
                oldest = self._clock(-FRESH_SECONDS)
                is_fresh = compare(timeline.beat, "VALUE", "GREATER", value=text(oldest))
                body = {
                    "compare": [is_fresh, *conditions],
                    "success": operations,
                    "failure": [{"request_range": {"key": text(timeline.beat)}}],
                }
                answer = await self._members.write(body, contact)
            except NewContact:
                continue
            if answer.get("succeeded"):
                return self._note(timeline, answer)
            beats = answer["responses"][0]["response_range"].get("kvs")
            if beats and value_of(beats[0]) > oldest:
                return None
            if not beats:
                await self._load()
            if self._timeline == timeline:
                self._contact = -1
        raise EngineUnavailable(_UNSTEADY)

    async def _write_without_room(self, plan: Plan) -> int | None:
        """For a write that takes all conditions. The epoch is checked before and after it."""
        try:
            await self.beat()
        except OutcomeUnknown as error:
            raise EngineUnavailable("etcd confirms no write") from error
        conditions, operations = plan(self._timeline)
        body = {"compare": conditions, "success": operations}
        answer = await self._members.write(body, self._contact)
        if not answer.get("succeeded"):
            return None
        try:
            _, timeline, _ = await self.read([])
        except KvtwistError as error:
            raise unknown_outcome(error) from error
        return self._note(timeline, answer)

    async def beat(self) -> None:
        """Write the heartbeat. Its time never goes back, so clocks that differ begin no epochs."""

        def plan(timeline: Timeline) -> tuple[list[Body], list[Body]]:
            now = self._clock()
            choice = {
                "compare": [compare(timeline.beat, "VALUE", "LESS", value=text(now))],
                "success": [put(timeline.beat, now)],
            }
            # Over its quota, etcd refuses only the puts that are not nested.
            return [], [put(PULSE, b""), {"request_txn": choice}]

        await self.write(plan)

    async def enter(self) -> None:
        """Begin an epoch if one is due. Those who come meanwhile wait for the same one."""
        if self._contact != self._members.contact:
            await self._entering.run(None, self._begin)

    def at_least(self, answer: Body) -> int:
        """The revision of an answer, or a lower one if this gateway has missed an epoch."""
        return self._timeline.revision(revision_of(answer))

    async def _begin(self) -> None:
        for _ in range(ATTEMPTS_MAX):
            timeline, raw = await self._load()
            contact = self._members.contact
            offset = max(int(self._wall_seconds() * 1e6), self._highest + GAP_MIN) - raw
            new = Timeline(timeline.firsts, (*timeline.offsets, offset))
            operations = [
                put(b"%s%016x" % (EPOCHS, offset), b""),
                {"request_delete_range": {"key": text(timeline.beat)}},
                put(new.beat, self._clock()),
            ]
            # Not `is_current`: this also holds if somebody has deleted the heartbeat.
            later = span(b"%s%016x" % (EPOCHS, timeline.offsets[-1] + 1), EPOCHS + b"g")
            is_latest = later | {"target": "VERSION", "result": "EQUAL", "version": "0"}
            try:
                body = {"compare": [is_latest], "success": operations}
                answer = await self._members.write(body, contact)
            except NewContact:
                continue
            except OutcomeUnknown as error:
                raise EngineUnavailable("etcd confirms no write") from error
            if answer.get("succeeded"):
                self._timeline = new._replace(firsts=(*timeline.firsts, revision_of(answer)))
                self._contact = contact
                return
        raise EngineUnavailable(_UNSTEADY)

    async def _load(self) -> tuple[Timeline, int]:
        """The timeline, and the current raw revision."""
        answer = await self._members.ask("kv/range", folder(EPOCHS, keys_only=True))
        found = answer.get("kvs", ())
        timeline = self._timeline = Timeline(
            (0, *(int(each["create_revision"]) for each in found)),
            (0, *(int(key_of(each)[len(EPOCHS) :], 16) for each in found)),
        )
        self._note(timeline, answer)
        return timeline, revision_of(answer)

    def _note(self, timeline: Timeline, answer: Body) -> int:
        revision = timeline.revision(revision_of(answer))
        self._highest = max(self._highest, revision)
        return revision

    def _clock(self, plus_seconds: int = 0) -> bytes:
        return b"%016x" % int((self._wall_seconds() + plus_seconds) * 1000)
