"""Measures the network link of this node, for `kvtwist.core.controller.slow_links`."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Mapping
from math import exp, inf
from typing import Final

from twisted.internet.defer import Deferred

from kvtwist.core.backoff import backoff
from kvtwist.core.cluster.groups import META, Group
from kvtwist.core.controller.slow_links import (
    DISTANCE_MS_MAX,
    FAST_BYTES_PER_SECOND,
    LinkJudge,
    LinkReport,
    LinkSample,
)
from kvtwist.core.raft.log import total_bytes
from kvtwist.core.raft_terms import majority
from kvtwist.errors import KvtwistError, NotSent
from kvtwist.node.events import NodeEvents
from kvtwist.node.replication.driving.replica import Replica
from kvtwist.node.replication.messaging.transport import RaftTransport
from kvtwist.wire.commands import Ping
from kvtwist.wire.link.intervals import DEFAULT_TIMES
from kvtwist.wire.link.link import Link
from kvtwist.wire.write_batch import WriteBatch

FIRST_PROBE_BYTES: Final = 4 << 10
PROBE_SECONDS_MAX: Final = 0.25
"""The pings of a probe double in size, until one takes so long. So a link is soon free again."""
PROBE_TIMEOUT_SECONDS: Final = 4.0
PROBE_PAUSE_SECONDS: Final = 5.0
PROBE_PAUSE_SECONDS_MAX: Final = 60.0
"""The pause doubles up to this, as a probe sends up to 2 MiB. A repair goes unnoticed so long."""
LOAD_SECONDS: Final = 5.0
"""The load is averaged over about this time. With less, one large value would look like a crowd."""
SILENCE_MS: Final = 2 * DISTANCE_MS_MAX
"""A member's silence, or its late pings to this node, count as a ping of this length. That leaves
room for late timers."""
LATE_MS: Final = round(1000 * DEFAULT_TIMES.ping_interval_seconds)
"""A ping of this length makes a member late. One is sent in each such interval, so after a mere
pause the newest has waited less."""


class LinkSpeeds:
    """What one node knows of all links.

    :param write_batch: counts all that the node sends.
    :param seconds: a monotonic clock.
    """

    def __init__(
        self,
        transport: RaftTransport,
        write_batch: WriteBatch,
        seconds: Callable[[], float],
        events: NodeEvents,
    ) -> None:
        self._write_batch = write_batch
        self._transport = transport
        self._seconds = seconds
        self._events = events
        self._judge = LinkJudge()
        self._commit_indexes: dict[int, int] = {}
        self._bytes_per_second = 0
        self._next_probe_at = -inf
        self._is_probing = False
        self._probe_count = 0  # since the pause was last shortest
        self._counted_bytes = 0  # of `WriteBatch.written_bytes`, or to be left out of the load
        self._load_at, self._load = seconds(), 0.0

    @property
    def report(self) -> LinkReport:
        return self._judge.report

    @property
    def is_slow(self) -> bool:
        """Whether this node gives up leadership because of its link."""
        return self._judge.report.gives_up_leadership

    def look(
        self,
        alive: Mapping[str, LinkReport | None],
        led: Iterable[tuple[Group, Replica]],
        lag_ms: int | None,
        silent: Container[str],
        lost_member: str,
        waiting: Container[str],
    ) -> None:
        """Judge the link since the last call, and probe it while any member gives up leadership.

        :param alive: the other members that have replicas, and are alive or *silent*.
        :param lag_ms: how late the timers have been; ``None`` if the node lacks CPU time, and so
            cannot tell how fast its link is.
        :param silent: those that were silent a moment ago, and have lost only this node themselves.
        :param lost_member: as in `LinkReport`.
        :param waiting: those that have this node in their `LinkReport.late_members`.
        """
        others = {name: each for name, each in alive.items() if each is not None}
        trips_ms = {name: round(1000 * self._transport.ping_seconds(name)) for name in alive}
        # On a lossy link, the one ping of a second mostly misses the gaps for which commits wait.
        # A member also answers on its own connection, behind the entries that it sends as leader.
        # The pings and probes of this node use other connections, and miss that wait.
        for name in alive:
            if name in silent or name in waiting:
                trips_ms[name] = max(trips_ms[name], SILENCE_MS)
        load = self._measure_load()
        commit_ms, committed_bytes = self._measure_groups(
            led if lag_ms is not None else (), trips_ms, others
        )
        healthy = [name for name, each in others.items() if not each.gives_up_leadership]
        if not self.is_slow and len(healthy) == len(others):  # nobody compares links now
            self._bytes_per_second = self._probe_count = load = 0
            self._next_probe_at = -inf
        elif healthy and lag_ms is not None:
            self._probe_if_due(min(healthy, key=trips_ms.__getitem__))
        round_trip_ms, was_slow = min(trips_ms.values(), default=0), self.is_slow
        sample = LinkSample(
            round_trip_ms,
            commit_ms,
            committed_bytes,
            lag_ms or 0,
            self._bytes_per_second,
            load,
            lost_member,
            tuple(filter(self._is_late, alive if lag_ms is not None else ())),
        )
        self._judge.measured(self._seconds(), sample, others.values())
        if self.is_slow != was_slow:
            self._events.add("link_speed", is_slow=self.is_slow, round_trip_ms=commit_ms)

    def _is_late(self, name: str) -> bool:
        """Only the control link counts, because it carries the answers to that member's appends."""
        pings = self._transport.round_trips(name) or [0.0]
        return 1000 * pings[-1] >= LATE_MS

    def _measure_load(self) -> int:
        """Return `LinkReport.load_bytes_per_second`. Each change of that is gossiped at once."""
        now, written_bytes = self._seconds(), self._write_batch.written_bytes
        self._load *= exp((self._load_at - now) / LOAD_SECONDS)
        self._load += max(0, written_bytes - self._counted_bytes) / LOAD_SECONDS
        self._load_at, self._counted_bytes = now, written_bytes
        return 1 << int(self._load).bit_length()

    def _measure_groups(
        self,
        led: Iterable[tuple[Group, Replica]],
        trips_ms: Mapping[str, int],
        others: Mapping[str, LinkReport],
    ) -> tuple[int, int]:
        """Return `LinkSample.commit_ms`, and the bytes that congested groups have committed."""
        before, self._commit_indexes = self._commit_indexes, {}
        commit_ms = committed_bytes = 0
        for group, replica in led:
            log = replica.raft.log
            self._commit_indexes[group.id] = log.commit_index
            if group.id == META or replica.raft.is_quiescent:
                continue
            followers = [name for name in group.members if name in trips_ms]
            nearest_ms = min([trips_ms[name] for name in followers], default=0)
            reporting = sum(name in others for name in followers)
            if nearest_ms >= DISTANCE_MS_MAX and reporting >= majority(len(group.members)):
                commit_ms = max(commit_ms, nearest_ms)
                first = max(log.first_index, before.get(group.id, log.commit_index) + 1)
                committed_bytes += total_bytes(log.entries(first, log.commit_index))
        return commit_ms, committed_bytes

    def _probe_if_due(self, name: str) -> None:
        if not self._is_probing and self._seconds() >= self._next_probe_at:
            Deferred.fromCoroutine(self._probe(self._transport.bulk_link(name)))

    async def _probe(self, link: Link) -> None:
        self._is_probing = True
        try:
            self._bytes_per_second = await self._measure_rate(link)
        except NotSent:
            return
        finally:
            self._is_probing = False
        if self._bytes_per_second < FAST_BYTES_PER_SECOND:
            pause_seconds = backoff(self._probe_count, PROBE_PAUSE_SECONDS, PROBE_PAUSE_SECONDS_MAX)
            self._probe_count += 1
        else:  # a link that seems repaired has yet to prove it
            pause_seconds = PROBE_PAUSE_SECONDS if self.is_slow else PROBE_PAUSE_SECONDS_MAX
            self._probe_count = 0
        self._next_probe_at = self._seconds() + pause_seconds

    async def _measure_rate(self, link: Link) -> int:
        """A late ping is repeated once, because either process may have paused."""
        size_bytes = FIRST_PROBE_BYTES
        while size_bytes <= FAST_BYTES_PER_SECOND * PROBE_SECONDS_MAX:
            seconds = await self._transfer_seconds(link, size_bytes)
            if seconds > PROBE_SECONDS_MAX:
                seconds = min(seconds, await self._transfer_seconds(link, size_bytes))
            if seconds > PROBE_SECONDS_MAX:
                return max(1, round(size_bytes / seconds))
            size_bytes *= 2
        return FAST_BYTES_PER_SECOND

    async def _transfer_seconds(self, link: Link, size_bytes: int) -> float:
        """Return the time of a padded ping without that for the distance. TCP may need a second
        round trip to open its window.

        :raises NotSent: when there is no connection.
        """
        began, distance_seconds = self._seconds(), 2 * link.idle_round_trip()
        self._counted_bytes += size_bytes
        try:
            await link.call(Ping, {"padding": bytes(size_bytes)}, PROBE_TIMEOUT_SECONDS)
        except NotSent:
            raise
        except KvtwistError:
            return PROBE_TIMEOUT_SECONDS
        return self._seconds() - began - distance_seconds
