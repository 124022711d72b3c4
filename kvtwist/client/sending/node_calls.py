"""Commands that have no key: for one node, for the leader of a partition, or for the controller."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import count
from typing import NoReturn

from twisted.internet.defer import Deferred
from twisted.protocols import amp
from twisted.python.failure import Failure

from kvtwist.client.sending.calls import ParkedCall, QueuedCall, is_crowded
from kvtwist.client.sending.leaders import LeaderGuesses
from kvtwist.client.sending.links import Links
from kvtwist.client.sending.route import Route
from kvtwist.client.sending.runner import (
    ATTEMPT_MS,
    ATTEMPT_SECONDS,
    GRACE_SECONDS,
    RequestRunner,
    whole_ms,
)
from kvtwist.client.sending.watch_starts import WatchStarts
from kvtwist.core.address import Address
from kvtwist.core.backoff import backoff
from kvtwist.core.cluster.topology import Member
from kvtwist.errors import (
    KeyLocked,
    NotDone,
    NotLeader,
    OutcomeUnknown,
    Overloaded,
    Refused,
    Unavailable,
    UnknownCommand,
)
from kvtwist.wire import commands
from kvtwist.wire.amp.codec import Values, codec_of
from kvtwist.wire.values import read_topology

NO_LEADER = "it knows no leader: an election is under way, or there is no quorum"


class NodeCalls:
    """Carries out `kvtwist.client.Client.ask`, ``ask_leader`` and ``change_map``."""

    def __init__(
        self,
        links: Links,
        leaders: LeaderGuesses,
        runner: RequestRunner,
        seconds: Callable[[], float],
    ) -> None:
        self._links = links
        self._leaders = leaders
        self._runner = runner
        self._seconds = seconds
        self._watch_starts = WatchStarts(self._send_watch)

    async def ask_leader(
        self, partition: int, command: type[amp.Command], arguments: Values, timeout_seconds: float
    ) -> tuple[Member, Values]:
        runner = self._runner
        deadline, partition_map = (
            self._seconds() + timeout_seconds,
            self._leaders.partition_map,
        )
        named = self._leaders.links[partition].member if partition_map is not None else ""
        avoided, locked, is_redirected = None, None, False
        for attempt in count():
            # Members may have moved since the last attempt, or new ones may have joined.
            if partition_map is None or (attempt and not is_redirected):
                partition_map = await runner.topology(timeout_seconds, deadline)
            replicas = partition_map.replicas[partition]
            known = (partition_map.member(named), partition_map.leaders[partition], *replicas)
            possible = [each for each in known if each is not None and each.name != avoided]
            member = (possible or replicas)[0]
            seconds = max(0.0, deadline - self._seconds())
            try:
                answer = await self.ask(member.address, command, dict(arguments), seconds)
            except Overloaded as error:
                await self._wait_for_room(error, attempt, deadline)
                named = member.name
            except (NotLeader, Unavailable) as error:
                named, avoided = getattr(error, "leader", ""), member.name
                # Not twice in a row: two nodes can name each other.
                is_redirected = not is_redirected and partition_map.member(named) is not None
                if not is_redirected:
                    await runner.pause(attempt, deadline)
                if isinstance(error, KeyLocked | NotLeader):
                    locked = error if isinstance(error, KeyLocked) else None
                if self._seconds() >= deadline or self._links.is_stopped:
                    why = NO_LEADER if isinstance(error, NotLeader) and not named else error
                    # The deadline may have cut the last attempt short.
                    raise locked or Unavailable(
                        f"partition {partition} cannot be read from {member.name} at "
                        f"{member.address}: {why}{runner.timeout_note(timeout_seconds)}",
                        waiting_for=[member.name],
                    ) from (None if locked else error)
                if error is locked:  # only the leader says so
                    named, avoided = member.name, None
            else:
                self._leaders.answered(partition, member)
                return member, answer
        raise AssertionError("unreachable: counting never ends")

    def read_page(self, partition: int, arguments: Values, seconds: float) -> Deferred[Values]:
        """`ask_leader` with a `Scan`, or with a `ScanReverse` if ``reverse`` is true."""
        arguments = {"partition": partition, **arguments}
        command = commands.ScanReverse if arguments.pop("reverse") else commands.Scan
        asking = self.ask_leader(partition, command, arguments, seconds)
        return Deferred.fromCoroutine(asking).addCallback(lambda pair: pair[1])

    async def _wait_for_room(self, error: Overloaded, attempt: int, deadline: float) -> None:
        """Pause before the next attempt, or raise *error* if there is none."""
        if is_crowded(error):
            await self._runner.pause(attempt, deadline)
        if not is_crowded(error) or self._seconds() >= deadline or self._links.is_stopped:
            raise error

    async def change_map(
        self, change: str, subjects: Sequence[str], timeout_seconds: float
    ) -> None:
        deadline, may_be_done = self._seconds() + timeout_seconds, False
        for attempt in count():
            try:
                link = await self._links.any(self._runner.attempt_seconds(deadline))
                timeout_ms = int(backoff(attempt, ATTEMPT_MS, whole_ms(deadline - self._seconds())))
                arguments = {"change": change, "subjects": [*subjects], "timeout_ms": timeout_ms}
                await link.call(commands.ChangeMap, arguments, timeout_ms / 1000 + GRACE_SECONDS)
                return
            except Refused:
                raise
            except (NotDone, OutcomeUnknown) as error:
                may_be_done = may_be_done or isinstance(error, OutcomeUnknown)
                if self._seconds() >= deadline or self._links.is_stopped:
                    if may_be_done:
                        raise OutcomeUnknown(
                            f"it is unknown whether the cluster changes, so ask again: {error}",
                            advice="",
                        ) from error
                    raise Unavailable(f"the cluster was not changed: {error}") from error
            await self._runner.pause(attempt, deadline)

    def watch(self, address: Address, arguments: Values, seconds: float) -> Deferred[Values]:
        """`ask` with a `Watch`."""
        ask = self._watch_starts.ask if arguments["revisions"] is None else self._send_watch
        return ask(address, arguments, seconds)

    def _send_watch(self, address: Address, arguments: Values, seconds: float) -> Deferred[Values]:
        """Without a coroutine if possible: thousands of them keep the garbage collector busy."""
        link = self._links.connected_to(address)
        if link is None:
            return Deferred.fromCoroutine(self.ask(address, commands.Watch, arguments, seconds))
        return self._send(link, commands.Watch, arguments, seconds)

    def _send(
        self, link: Route, command: type[amp.Command], arguments: Values, seconds: float
    ) -> Deferred[Values]:
        kind = ParkedCall if command in (commands.Watch, commands.ReadEvents) else QueuedCall
        call = kind(codec_of(command), self._seconds() + seconds, seconds)
        call.send_on(link, arguments)
        if command is commands.ScanReverse:
            call.addErrback(_cannot_reverse, link.address)
        if command in commands.WRITES or command is commands.ChangeMap:
            return call
        return call.addErrback(_nothing_changed, link.address)

    async def ask(
        self, address: Address, command: type[amp.Command], arguments: Values, seconds: float
    ) -> Values:
        link = self._links.to(address)
        if link.is_first_attempt or link.is_resolving:
            deadline = self._seconds() + seconds
            await link.when_first_attempt_ended(min(seconds, ATTEMPT_SECONDS))
            while link.is_resolving and (left_seconds := deadline - self._seconds()) > 0.001:
                await link.when_changed(left_seconds)
            seconds = max(GRACE_SECONDS, deadline - self._seconds())
        if command in commands.BACKUP_COMMANDS:  # a node ties its views to the connection
            link.kept = link.connection
        via = link.via
        answer = await self._send(link, command, arguments, seconds)
        if command is commands.Status and via:
            answer["via"] = via
        elif command is commands.DescribeTopology and self._leaders.partition_map is None:
            self._links.follow(read_topology(answer))  # the caller will ask these members
        return answer


def _cannot_reverse(failure: Failure, address: Address) -> NoReturn:
    failure.trap(UnknownCommand)
    raise UnknownCommand(
        f"{address} cannot scan in reverse: upgrade all nodes and gateways to a release after 0.2.0"
    ) from failure.value


def _nothing_changed(failure: Failure, address: Address) -> NoReturn:
    """The outcome of a command that changes nothing is never unknown."""
    failure.trap(OutcomeUnknown)
    error = failure.value
    raise Unavailable(
        f"{address}: {error}", waiting_for=[str(address)], without_address=str(error)
    ) from error
