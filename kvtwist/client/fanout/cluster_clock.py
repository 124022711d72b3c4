"""Reads the cluster's wall clock from the replicas of a partition.

The result is a pair of bounds, because the client does not know when in its round trip a node has
read its clock. While a majority of the clocks is right, the true time is between the bounds.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import combinations, count
from math import inf
from typing import Final, TypeAlias

from twisted.internet.defer import Deferred, DeferredQueue

from kvtwist.client.connections.distance import transit_seconds
from kvtwist.client.connections.links import abandon
from kvtwist.client.connections.route import Route
from kvtwist.client.fanout.node_calls import NodeCalls
from kvtwist.client.sending.leaders import Partition
from kvtwist.client.sending.retries import attempt_seconds
from kvtwist.client.sending.runner import RequestRunner
from kvtwist.client.sending.tracing import Trace
from kvtwist.core.cluster.topology import Member
from kvtwist.errors import KvtwistError, Unavailable
from kvtwist.wire import commands

AGREEMENT_SECONDS: Final = 0.1
"""Two clocks agree if their bounds are at most so far apart. With a smaller tolerance, a read more
often waits for all replicas."""
DRIFT: Final = 0.1
"""By so much may the client's clock run too fast or too slowly, as for a lease. With a smaller
part, the true time can be outside them."""

Bounds: TypeAlias = tuple[float, float]


def combine(readings: Sequence[Bounds], needed: int) -> tuple[Bounds, bool]:
    """The bounds of the *needed* readings that agree best, and ``True``. A majority includes the
    median. If so many do not agree: the bounds of all, and ``False``."""
    agreeing = [
        _hull(some)
        for some in combinations(readings, needed)
        if max(low for low, _ in some) - min(high for _, high in some) <= AGREEMENT_SECONDS
    ]
    if not agreeing:
        return _hull(readings), False
    return min(agreeing, key=lambda each: each[1] - each[0]), True


def _hull(readings: Sequence[Bounds]) -> Bounds:
    return min(low for low, _ in readings), max(high for _, high in readings)


class ClockReader:
    """Carries out `kvtwist.client.kv.kv.KV.read_clock`.

    :param seconds: the `kvtwist.wire.clock.lease_clock`. Readings are offsets from it.
    """

    def __init__(
        self, runner: RequestRunner, calls: NodeCalls, seconds: Callable[[], float]
    ) -> None:
        self._runner, self._calls, self._seconds = runner, calls, seconds
        self._oldest_seconds = inf
        """When the oldest reading of this attempt was requested."""

    async def read(self, trace: Trace, key: bytes, timeout_seconds: float) -> Bounds:
        """Return bounds of the cluster's wall clock in seconds, from the replicas of *key*.

        Each attempt asks all replicas, or one gateway. Readings from a majority give the result.
        After errors, the attempt is repeated until the deadline.
        """
        runner = self._runner
        deadline = runner.seconds() + timeout_seconds
        for failures in count():
            known = await runner.topology(timeout_seconds)
            partition = runner.leaders.locate(key)
            # In a cluster in memory, only the owner has the key.
            replicas = partition.replicas if known.settings.durable else partition.replicas[:1]
            asks = [partial(self._ask_replica, each) for each in replicas]
            # Gateways have no replicas, so the clock of one gateway counts.
            if known.engine:
                asks = [partial(self._ask_gateway, partition)]
            # While a replica moves, the row has both the old and the new replica. That must not
            # raise the majority. A map that does not name that number has 0 there.
            needed = min(len(asks), known.replicas_in_force or len(asks)) // 2 + 1
            transit = transit_seconds(*runner.links.connected_links())
            seconds = attempt_seconds(failures, deadline - runner.seconds(), transit)
            self._oldest_seconds = inf
            asking = [Deferred.fromCoroutine(ask(seconds)) for ask in asks]
            readings, errors = await _collect(asking, needed)
            trace.note(failures + 1, partition.number, None)
            if len(readings) >= needed:
                (low, high), now = combine(readings, needed)[0], self._seconds()
                # A reading has aged if the call has waited for a silent node.
                drift = DRIFT * (now - self._oldest_seconds)
                return now + low - drift, now + high + drift
            trace.note_failure(failures + 1, partition.number, None, errors[-1])
            # The replicas may have moved to other members.
            runner.leaders.maps.look_for_changes()
            if not await runner.pause(failures, deadline):
                raise runner.final_error(errors[-1], timeout_seconds)
        raise AssertionError("unreachable: counting never ends")

    async def _ask_replica(self, member: Member, seconds: float) -> Bounds:
        route = self._runner.links.to(member)
        await route.when_first_attempt_ended(seconds)
        return await self._ask(route, seconds)

    async def _ask_gateway(self, partition: Partition, seconds: float) -> Bounds:
        leaders = self._runner.leaders
        route = await leaders.reach(partition, False, seconds)
        try:
            return await self._ask(route, seconds)
        except Unavailable as error:
            leaders.learn(partition, route, error)
            raise

    async def _ask(self, route: Route, seconds: float) -> Bounds:
        sent = self._seconds()
        answer = await self._calls.send(route, commands.ReadClock, {}, seconds, ())
        self._oldest_seconds = min(self._oldest_seconds, sent)
        wall_ms = answer["wall_ms"]
        return wall_ms / 1000 - self._seconds(), (wall_ms + 1) / 1000 - sent


async def _collect(
    asking: Sequence[Deferred[Bounds]], needed: int
) -> tuple[list[Bounds], list[KvtwistError]]:
    """Wait until *needed* readings agree, or all calls have ended."""
    ended: DeferredQueue[Bounds | BaseException] = DeferredQueue()
    readings: list[Bounds] = []
    errors: list[KvtwistError] = []
    try:
        for each in asking:
            each.addCallbacks(ended.put, lambda failure: ended.put(failure.value))
        for _ in asking:
            result = await ended.get()
            if isinstance(result, KvtwistError):
                errors.append(result)
            elif isinstance(result, BaseException):
                raise result
            else:
                readings.append(result)
                if combine(readings, needed)[1]:
                    break
    finally:
        for each in asking:
            abandon(each)
    return readings, errors
