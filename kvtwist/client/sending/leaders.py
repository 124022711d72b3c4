"""Guesses which node to ask for a partition. All calls share the guesses, and all correct them.

* A node names the leader: in its map, in an answer that it has forwarded, or in `NotLeader`.
* A node cannot serve a partition. The client then asks the partition's next replica.
* A node is silent. The client asks others for all its partitions, until it hears from it again.

A stale read can go to any replica. The client draws one for each partition, and stays with it until
it fails. So a program rarely sees an older value than before.

Long polls, pages and large requests have long timeouts. If their node is silent or late, the client
asks another one. It *reroutes* them if that names a new leader, or a tunnel reaches the old one.
They stay with a node that can forward them.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from twisted.internet.defer import Deferred

from kvtwist.client.connections.links import Links, log_if_bug
from kvtwist.client.connections.route import Route
from kvtwist.client.sending.map_cache import Maps
from kvtwist.client.sending.request import Request
from kvtwist.client.sending.retries import ATTEMPT_SECONDS, lesson_of
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.cluster.topology import Member
from kvtwist.core.ring import partition_of
from kvtwist.errors import KvtwistError, NoAnswer
from kvtwist.wire.connection.call import Call
from kvtwist.wire.link.link import Link

BUSY_CHECK_SECONDS: Final = 2.0
"""While a node is busy, the client asks for maps on behalf of stuck calls at most so often."""


@dataclass(slots=True, eq=False)
class Partition:
    """The guesses for one partition.

    :ivar leader: for the commands that no node forwards. It leads to a member.
    :ivar route: for the others: to the leader, or to any node if that one is out of reach.
    :ivar replica: for stale reads; ``None`` before the first one.
    :ivar is_doubtful: whether a node has failed to serve it since the last answer to a box.
    """

    number: int
    replicas: tuple[Member, ...]
    leader: Route
    route: Route
    replica: Route | None = None
    is_doubtful: bool = False


class LeaderGuesses:
    """The nodes that the client asks for each partition.

    :ivar partitions: by number; empty before the first map.
    :ivar failed_openings: by partition, when a request for a session has last failed an attempt,
        and that request. Its attempts count for the writes that have waited for it.
    """

    def __init__(self, links: Links) -> None:
        self.links = links
        self._seconds = links.timeouts.seconds
        self.partitions: list[Partition] = []
        self.failed_openings: dict[int, tuple[float, Request]] = {}
        self._next_busy_check = 0.0
        self.maps = Maps(links)
        self.maps.listeners.append(self._follow)
        links.check_calls = self._check_calls

    def locate(self, key: bytes) -> Partition:
        return self.partitions[partition_of(key, len(self.partitions))]

    def guess(self, partition: Partition, is_stale: bool) -> Route:
        """For a command that nodes forward."""
        links, known = self.links, self.maps.current
        if is_stale and partition.replica is None and known and not links.is_stopped:
            member = links.draw(known.preferred_replicas(partition.number))
            partition.replica = links.to(member)
        return (is_stale and partition.replica) or partition.route

    def connected(self, key: bytes, is_stale: bool) -> tuple[int, Route | None]:
        """The partition of *key*, and the guess for it, if that has a connection."""
        partitions = self.partitions
        if not partitions:
            return 0, None
        number = partition_of(key, len(partitions))
        route = self.guess(partitions[number], True) if is_stale else partitions[number].route
        return number, route if route.connection is not None else None

    async def reach(self, partition: Partition, is_stale: bool, seconds: float) -> Route:
        """The route for the next attempt. It has a connection.

        :raises NotSent: when the client can reach no node within *seconds*.
        """
        end, route = self._seconds() + seconds, self.guess(partition, is_stale)
        await route.when_first_attempt_ended(seconds)
        if route.connection is None:
            self._replace(partition, route)
            route = self.guess(partition, is_stale)
        return route if route.connection else await self.links.any(end - self._seconds())

    def learn(self, partition: Partition, asked: Route, error: KvtwistError) -> None:
        """An attempt has failed. Of many that fail together, only the first changes a guess."""
        lesson = lesson_of(error)
        if lesson == "silent":
            asked.link.silence.note()
            self.avoid(asked)
        elif lesson == "moved":
            self.maps.look_for_changes()
        elif lesson != "nothing" and not self.set_leader(partition, getattr(error, "leader", "")):
            self._replace(partition, asked)

    def avoid(self, route: Route) -> None:
        for partition in self.partitions:
            self._replace(partition, route)

    def set_leader(self, partition: Partition, name: str, is_stale: bool = False) -> bool:
        """A node has named the member that answers. Returns whether the client knows it."""
        known = self.maps.current
        if known is None or (member := known.member(name)) is None or self.links.is_stopped:
            return False
        route = self.links.to(member)
        for each in self.partitions if known.is_shared and not is_stale else [partition]:
            self._point(each, route, is_stale)
        return True

    def _point(self, partition: Partition, route: Route, is_stale: bool = False) -> None:
        if not is_stale:
            partition.leader = route
        if route.is_down or route.link.silence.is_noted:
            return
        if is_stale:
            partition.replica = route
        else:
            partition.route = route

    def _replace(self, partition: Partition, failed: Route) -> None:
        links = self.links
        if links.is_stopped or failed not in (partition.leader, partition.route, partition.replica):
            return
        if failed.connection is None:  # it may have moved
            self.maps.look_for_changes()
        replicas = [links.to(member) for member in partition.replicas]
        following = _after(failed, [*replicas, *links.all()])
        partition.is_doubtful = True
        if partition.leader is failed:
            partition.leader = _after(failed, replicas)
        if partition.route is failed:
            partition.route = following
        if partition.replica is failed:
            partition.replica = following

    def _follow(self, found: PartitionMap) -> None:
        """A node that is cut off knows no leaders. Then the guesses of unchanged rows stay."""
        rows = [*enumerate(found.replicas)]
        likely = (found.leaders[at] or found.preferred_replicas(at)[0] for at, _ in rows)
        routes = [self.links.to(each) for each in likely]
        if not self.partitions:
            self.partitions = [Partition(at, row, routes[at], routes[at]) for at, row in rows]
        for partition, (number, row) in zip(self.partitions, rows, strict=True):
            if row != partition.replicas:
                partition.replicas, partition.replica = row, None
            elif found.leaders[number] is None:
                continue
            self._point(partition, routes[number])

    def _stuck(self, link: Link) -> list[Call]:
        calls, long_ago = link.calls(), self._seconds() - ATTEMPT_SECONDS
        if link.silence.is_noted:
            return calls
        if self.maps.current is None or self.maps.current.engine:  # each gateway says that it leads
            return []
        prompt = (each for each in calls if not each.may_be_parked)
        return [each for each in prompt if each.deadline - each.timeout_seconds < long_ago]

    def _check_calls(self, link: Link) -> None:
        """Ask other nodes whether the calls that are stuck on *link* have a better way.

        Under overload, most checks are skipped. Otherwise this method chooses a *map_source* for
        the partitions of the stuck calls: another node, whose map `_reroute` fetches.
        """
        # A map costs a node as much as many requests, so asking would feed an overload.
        if any(each.is_busy for each in self.links.connected_links()):
            # Overload explains late answers. Check only a link that misses pings, and rarely.
            if not link.is_quiet or self._seconds() < self._next_busy_check:
                return
            self._next_busy_check = self._seconds() + BUSY_CHECK_SECONDS
        links, map_sources = self.links, dict[Link, None]()
        numbers = set[int]().union(*[call.partitions for call in self._stuck(link)])
        for row in dict.fromkeys([self.partitions[number].replicas for number in numbers]):
            others = [each for each in links.connected_links() if _is_other(each, link)]
            replicas = [links.to(each).link for each in row]
            # Only the replicas of a partition know its leader. If none is connected, as with
            # gateways, any other node will do.
            asked = [each for each in replicas if each in others] or others
            # One map covers all partitions, so a map source that is chosen already serves this row
            # too.
            if asked and map_sources.keys().isdisjoint(asked):
                map_sources[links.draw(asked)] = None
        for map_source in map_sources:
            Deferred.fromCoroutine(self._reroute(link, map_source)).addErrback(log_if_bug)

    async def _reroute(self, link: Link, map_source: Link) -> None:
        """Fail the stuck calls of *link* that have a better way, so that they are retried there.

        1. The map of *map_source* names the leaders. A partition is *reached* if another link,
           which is not silent, leads to its leader.
        2. A reached partition has *moved* if its leader is not the node at *link*. If that node
           seems healthy, it keeps the calls that it can forward.
        3. A silent link loses the calls of all reached partitions. Any other link loses only the
           calls whose partition has moved.
        """
        found, there = self.maps.install(await self.maps.ask(map_source)), link.handshake
        routes = self.links.all()
        names = {each.member for each in routes if each.connection and _is_other(each.link, link)}
        led = {at: each.name for at, each in enumerate(found.leaders) if each}
        reached = {at for at, name in led.items() if name in names}
        # Each gateway says that it leads, so another gateway's name shows no move.
        moved = {at for at in reached if there and led[at] != there.name and not found.engine}
        if there and moved and not link.silence.is_noted and there.name not in found.suspects:
            # A node that is not cut off forwards the call, and a reroute would make the outcome
            # unknown. The node counts as cut off only if it is a replica and knows no leader, since
            # only replicas know the leader.
            own, member = (await self.maps.ask(link)).leaders, found.member(there.name)
            moved = {at for at in moved if own[at] is None and member in found.replicas[at]}
        # Calls may have ended during the waits, so list the stuck calls again.
        for call in self._stuck(link) if reached else ():
            better = reached if link.silence.is_noted else moved
            if not better.isdisjoint(call.partitions):
                error = NoAnswer("no answer, and there is another way to the leader")
                error.is_overtaken = True  # so that it is held against no other link
                link.reroute(call, error)


def _is_other(link: Link, stuck: Link) -> bool:
    return link is not stuck and not link.silence.is_noted


def _after(failed: Route, routes: list[Route]) -> Route:
    """The next one in turn. Those that answer come first, then those that are still connecting."""
    order = [*dict.fromkeys([*routes, failed])]  # it may have been dropped
    index = order.index(failed)
    return min([*order[index + 1 :], *order[:index]], key=_rank, default=failed)


def _rank(route: Route) -> tuple[bool, bool]:
    return route.connection is None or route.link.silence.is_noted, not route.is_first_attempt
