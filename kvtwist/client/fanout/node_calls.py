"""Commands that have no key: for one node, for the leader of a partition, or for the controller."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import count
from math import inf
from typing import NoReturn, TypeAlias, TypeVar

from twisted.internet.defer import Deferred
from twisted.protocols import amp
from twisted.python.failure import Failure

from kvtwist.client.connections.distance import ROUND_TRIPS, transit_seconds
from kvtwist.client.connections.route import Route
from kvtwist.client.fanout.calls import ParkedCall, QueuedCall, is_crowded
from kvtwist.client.fanout.watch_starts import WatchStarts
from kvtwist.client.sending.error_chains import raise_from
from kvtwist.client.sending.retries import (
    ATTEMPT_SECONDS,
    GRACE_SECONDS,
    attempt_seconds,
    lesson_of,
    whole_ms,
)
from kvtwist.client.sending.runner import RequestRunner
from kvtwist.client.sending.tracing import Trace
from kvtwist.core.address import Address
from kvtwist.core.cluster.target import Target
from kvtwist.core.cluster.topology import Member
from kvtwist.errors import (
    KeyLocked,
    KvtwistError,
    NotDone,
    NotLeader,
    OutcomeUnknown,
    Overloaded,
    Refused,
    Unavailable,
)
from kvtwist.runtime.gather import all_of
from kvtwist.wire import commands
from kvtwist.wire.amp.codec import Values, codec_of
from kvtwist.wire.values import read_topology

NO_LEADER = "it knows no leader: an election is under way, or there is no quorum"
STEP_SECONDS = 0.5
"""A new connection has stalled if TLS or `Hello` takes this long, plus the transit time."""
TUNNEL_TRANSITS = 4
"""Opening a tunnel takes at most so many transit times."""
STEP_CHECK_SECONDS = 0.1
"""A call that waits for a connection looks at the handshake's progress so often."""
_LONG_POLLS = (commands.Watch, commands.Wait, commands.ReadEvents, commands.SampleLoad)

_Result = TypeVar("_Result")
_Failed: TypeAlias = list[tuple[int, Member, KvtwistError]]
"""The partitions to ask again, each with the member that was asked and its error."""
AskNode: TypeAlias = Callable[
    [Route, Sequence[int], float], Awaitable[Sequence[_Result | KvtwistError]]
]
"""Asks a node for some partitions, with a timeout in seconds. Each has a result or an error."""


class NodeCalls:
    """Carries out `kvtwist.client.Client.ask`, ``ask_leader`` and ``change_map``."""

    def __init__(self, runner: RequestRunner) -> None:
        self._runner = runner
        self._links, self._leaders, self._seconds = runner.links, runner.leaders, runner.seconds
        self._watch_starts = WatchStarts(self._send_watch)

    async def ask_leader(
        self, number: int, command: type[amp.Command], arguments: Values, timeout_seconds: float
    ) -> tuple[Member, Values]:
        async def ask(route: Route, _: object, seconds: float) -> list[tuple[Member, Values]]:
            member = self._leader(number)
            return [(member, await self.ask(route, command, {**arguments}, seconds, (number,)))]

        return (await self.ask_leaders([number], ask, timeout_seconds))[number]

    async def ask_leaders(
        self,
        numbers: Sequence[int],
        ask: AskNode[_Result],
        timeout_seconds: float,
        trace: Trace | None = None,
    ) -> dict[int, _Result]:
        """Return a result for each partition in *numbers*, which *ask* gets from its leader.

        Each round sends one request to each node that probably leads some of the partitions. The
        partitions that fail go into the next round, after a pause. At the deadline, the call raises
        a remembered `KeyLocked`, or else `Overloaded`, or else `Unavailable`.

        An attempt may take all the time, because the size of its answer is unknown. It ends earlier
        if it is rerouted (`kvtwist.client.sending.leaders`).
        """
        deadline = self._seconds() + timeout_seconds
        results: dict[int, _Result] = {}
        locked: KeyLocked | None = None
        for failures in count(1):
            await self._runner.topology(timeout_seconds)
            by_route: dict[Route, list[int]] = {}
            for number in numbers:
                by_route.setdefault(self._leaders.partitions[number].leader, []).append(number)
            asking = [
                self._ask_node(route, led, ask, deadline, results, locked, trace, failures)
                for route, led in by_route.items()
            ]
            # A single request needs no Deferreds to run in parallel.
            if len(asking) == 1:
                failed = await asking[0]
            else:
                by_node: list[_Failed] = await all_of(map(Deferred.fromCoroutine, asking))
                failed = [each for some in by_node for each in some]
            if not failed:
                return results
            numbers = [number for number, _, _ in failed]
            number, member, error = max(failed, key=lambda each: _weight(each[2]))
            if trace is not None:
                asked = next(route for route, led in by_route.items() if number in led)
                trace.note_failure(failures, number, asked, error)
            # Remember a lock, because the last attempt may only time out while it waits for that
            # lock. After `NotLeader`, the lock no longer explains the failure.
            if isinstance(error, KeyLocked | NotLeader):
                locked = error if isinstance(error, KeyLocked) else None
            if await self.pause(failures, deadline, error):
                continue
            self._runner.links.mark(locked or error)
            # These errors name the cause, and the node was within reach.
            if locked or isinstance(error, Overloaded):
                raise locked or error from None
            # A `NotLeader` that names no leader means that the partition has none.
            why = NO_LEADER if isinstance(error, NotLeader) and not error.leader else error
            text = (
                f"partition {number} cannot be read from {member.name} at "
                f"{member.address}: {why}{self._runner.timeout_note(timeout_seconds)}"
            )
            raise_from(Unavailable(text, waiting_for=[member.name]), error)
        raise AssertionError("unreachable: counting never ends")

    async def _ask_node(
        self,
        route: Route,
        numbers: Sequence[int],
        ask: AskNode[_Result],
        deadline: float,
        results: dict[int, _Result],
        locked: KeyLocked | None,
        trace: Trace | None,
        attempt: int,
    ) -> _Failed:
        """Adds to *results*. Returns the partitions that must be asked again, and why."""
        member, failed = self._leader(numbers[0]), []
        seconds = max(0.0, deadline - self._seconds())
        try:
            answers = await ask(self._links.to(member), numbers, seconds)
        except KvtwistError as error:
            answers = [error] * len(numbers)
        if trace is not None:
            trace.note(attempt, numbers[0], route)
        for number, each in zip(numbers, answers, strict=True):
            if not isinstance(each, KvtwistError):
                results[number] = each
                continue
            if not (isinstance(each, NotLeader | Unavailable) or is_crowded(each)):
                raise each
            if not (locked and self._seconds() >= deadline):  # which has cut it short
                self._leaders.learn(self._leaders.partitions[number], route, each)
            failed.append((number, member, each))
        return failed

    def _leader(self, number: int) -> Member:
        partition, known = self._leaders.partitions[number], self._leaders.maps.current
        return (known and known.member(partition.leader.member)) or partition.replicas[0]

    async def pause(self, failures: int, deadline: float, error: KvtwistError) -> bool:
        """`RequestRunner.pause` for a command that no node forwards. A map may name its leader."""
        if await self._runner.pause(failures, deadline, error) and lesson_of(error) == "useless":
            with suppress(KvtwistError):
                await self._leaders.maps.fetch(min(deadline, self._seconds() + ATTEMPT_SECONDS))
        return self._seconds() < deadline and not self._links.is_stopped

    async def change_map(
        self, change: str, subjects: Sequence[str], timeout_seconds: float
    ) -> None:
        deadline, may_be_done, link = self._seconds() + timeout_seconds, False, None
        for failures in count():
            try:
                seconds = self._runner.connect_seconds(deadline)
                link = await self._leaders.maps.choice.any_link(seconds, link, deadline)
                left = deadline - self._seconds()
                timeout_ms = whole_ms(attempt_seconds(failures, left, transit_seconds(link)))
                arguments = {"change": change, "subjects": [*subjects], "timeout_ms": timeout_ms}
                await link.call(commands.ChangeMap, arguments, timeout_ms / 1000 + GRACE_SECONDS)
                return
            except (NotDone, OutcomeUnknown) as failed:
                error: KvtwistError = failed
            may_be_done = may_be_done or isinstance(error, OutcomeUnknown)
            if link is not None and lesson_of(error) == "silent":
                link.silence.note()
            if not isinstance(error, Refused) and await self._runner.pause(failures, deadline):
                continue
            if may_be_done:
                text = f"it is unknown whether the cluster changes, so ask again: {error}"
                raise_from(OutcomeUnknown(text, advice=""), error)
            if isinstance(error, Refused):
                raise error
            raise_from(Unavailable(f"the cluster was not changed: {error}"), error)

    def watch(self, route: Route, arguments: Values, seconds: float) -> Deferred[Values]:
        """`ask` with a `Watch`."""
        ask = self._watch_starts.ask if arguments["revisions"] is None else self._send_watch
        return ask(route, arguments, seconds)

    def _send_watch(self, route: Route, arguments: Values, seconds: float) -> Deferred[Values]:
        """Without a coroutine if possible: thousands of them keep the garbage collector busy."""
        led = () if arguments.get("consistency") else arguments["watched"]
        request = commands.Watch, arguments, seconds, led
        if route.connection is None:
            return Deferred.fromCoroutine(self.ask(route, *request))
        return self.send(route, *request)

    def send(
        self,
        link: Route,
        command: type[amp.Command],
        arguments: Values,
        seconds: float,
        partitions: Sequence[int],
    ) -> Deferred[Values]:
        """:param partitions: which the node is expected to lead."""
        is_parked = command in _LONG_POLLS
        kind = ParkedCall if is_parked else QueuedCall
        call = kind(codec_of(command), self._seconds() + seconds, seconds)
        call.partitions = partitions
        if command is commands.Watch and partitions:
            call.end_seconds = inf
            # The start of a watch and a take have deadlines, which they check between attempts.
            is_endless = arguments["revisions"] is not None and not arguments.get("takes_turns")
            call.waits_for_transfers = is_endless
        if partitions and not is_parked:
            link.link.silence.expect_answer()
        call.send_on(link, arguments)
        if command in commands.WRITES or command is commands.ChangeMap:
            return call
        return call.addErrback(_nothing_changed, link.address)

    async def connect(
        self, target: Target, seconds: float, dial_seconds: float = inf, is_patient: bool = False
    ) -> Route:
        """Wait up to *seconds* for a connection in progress, for a call that has one attempt.

        A frozen node accepts connections too, so the wait ends early if a handshake stalls.

        :param dial_seconds: a shorter limit for DNS, TCP and a tunnel.
        :param is_patient: whether a handshake can stall only while another node is connected. A
            port forwarder hides the distance, and this machine may be busy.
        :raises NotSent: when there is no connection.
        """
        links, began = self._links, self._seconds()
        while (route := links.to(target)).is_first_attempt or route.is_resolving:
            link, transit = route.direct, transit_seconds(*links.connected_links())
            if is_patient and not links.connected_links():
                stalls_at = inf
            elif link.was_accepted and not route.is_resolving:
                transit = max(transit, ROUND_TRIPS * link.step_seconds)
                stalls_at = max(began, link.step_began) + STEP_SECONDS + transit
            else:
                stalls_at = began + dial_seconds + TUNNEL_TRANSITS * transit
            left_seconds = min(began + seconds, stalls_at) - self._seconds()
            if left_seconds < 0.001:
                break
            await route.when_changed(min(left_seconds, STEP_CHECK_SECONDS))
        if route.connection is None:
            raise route.not_sent()
        return route

    async def ask(
        self,
        route: Route,
        command: type[amp.Command],
        arguments: Values,
        seconds: float,
        partitions: Sequence[int] = (),
    ) -> Values:
        """Send *command* once to the node of *route*, and return its answer.

        If the route is still connecting, the call first waits for it: only briefly, since another
        node may lead. After the answer, `Status` gets the address that the client has dialled, and
        a first partition map is passed to `Maps`.

        :param partitions: which the node is expected to lead, so that the request can be rerouted.
        """
        if route.is_first_attempt or route.is_resolving:
            deadline = self._seconds() + seconds
            await route.when_first_attempt_ended(min(seconds, ATTEMPT_SECONDS))
            # A wait for DNS or for a relay says nothing against the node, so it may take all the
            # time.
            while route.is_resolving and (left_seconds := deadline - self._seconds()) > 0.001:
                await route.when_changed(left_seconds)
            # The wait may have used up the time. A timeout of 0 would fail any request.
            seconds = max(GRACE_SECONDS, deadline - self._seconds())
        if command in commands.BACKUP_COMMANDS:  # a node ties its views to the connection
            route.kept = route.connection
        via, maps = route.via, self._leaders.maps
        answer = await self.send(route, command, arguments, seconds, partitions)
        if command is commands.Status and via:
            # Only the client knows that it has used a tunnel or another address.
            answer["via"] = via
        elif command is commands.DescribeTopology and maps.current is None and not maps.is_awaited:
            # The caller will ask these members, so the links must know their addresses. If a call
            # waits for a map, `Maps` fetches that map after the vote on the cluster.
            maps.install(read_topology(answer))
        return answer


def _weight(error: KvtwistError) -> tuple[bool, bool]:
    """Rank the errors of one attempt. The highest decides on the pause, and is reported."""
    return lesson_of(error) != "redirected", not isinstance(error, KeyLocked)


def _nothing_changed(failure: Failure, address: Address) -> NoReturn:
    """The outcome of a command that changes nothing is never unknown."""
    failure.trap(OutcomeUnknown)
    error = failure.value
    text = f"{address}: {error}"
    raise_from(Unavailable(text, waiting_for=[str(address)], without_address=str(error)), error)
