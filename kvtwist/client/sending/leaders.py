"""Guesses which node to ask for a key: the one that leads the key's partition.

The first guess comes from the partition map, which any node can send. If the map names no leader,
the client asks the partition's owner, or the next replica if the owner is suspect. Three things
correct a guess:

* A node that forwards a request names the leader in its answer.
* A node that cannot serve a partition may be cut off from the other nodes. The client then asks the
  partition's next replica. All later requests begin with the new guess.
* A node that does not answer at all may be frozen. The client then guesses another leader for all
  partitions of this node.

A stale read can go to any replica. The client draws one for each partition, and stays with it until
one of the same three things happens. So a frozen node costs one wait, and a program rarely sees an
older value than before.

The map can change: a node that cannot be reached may have moved to another address, and partitions
move to other nodes. Then the client fetches a new map in the background. An old map costs one more
hop, and never gives a wrong answer. An idle client follows, too: it asks for the epoch once a
second. So it knows the new members before the last of the old ones has left.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from twisted.internet.defer import Deferred, TimeoutError
from twisted.python.failure import Failure

from kvtwist.client.sending.links import Links, log_if_bug
from kvtwist.client.sending.route import Route
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.cluster.topology import Member
from kvtwist.core.ring import partition_of
from kvtwist.errors import NotSent, OutcomeUnknown, UnknownCommand
from kvtwist.wire import commands
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.values import read_topology

LOOK_SECONDS = 1.0
"""The client looks for another partition map at most this often."""
MAP_SECONDS_MIN = 0.5
"""A node has this long to send its map, even if the caller has less time left."""
BLIND_LOOK_SECONDS = 10.0
"""The same without a reason, if nodes are too old to tell their epoch."""


class LeaderGuesses:
    """Finds the node to ask.

    :param seconds: the clock for deadlines.

    :ivar partition_map: the last one that a node has sent; ``None`` before the first one.
    :ivar links: for each partition, the link to the node that probably leads it.
    :ivar replica_links: for each partition, the link for stale reads; empty before the first one.
    :ivar on_partition_map: called with each new partition map.
    """

    def __init__(self, reactor: Any, links: Links, seconds: Callable[[], float]) -> None:
        self._reactor = reactor
        self._all_links = links
        self._seconds = seconds
        self.partition_map: PartitionMap | None = None
        self.links: list[Route] = []
        self.replica_links: list[Route] = []
        self.on_partition_map: Callable[[PartitionMap], None] = lambda partition_map: None
        self._waiting_for_map: list[Deferred[PartitionMap]] = []
        self._looking: list[Deferred[None]] = []
        self._next_look_seconds = self._next_poll_seconds = 0.0
        links.on_ping = self._poll

    def links_for(self, is_stale: bool) -> list[Route]:
        """For each partition, the link for a request; empty without a partition map."""
        partition_map, links = self.partition_map, self._all_links
        if not is_stale:
            return self.links
        if not self.replica_links and partition_map is not None and not links.is_stopped:
            rows = map(partition_map.preferred_replicas, range(len(partition_map.replicas)))
            drawn = map(links.draw, rows)
            self.replica_links = [links.to(member.address) for member in drawn]
        return self.replica_links

    def connected(self, key: bytes, is_stale: bool) -> tuple[int, Route | None]:
        """The partition of *key*, and the link for the request, if that has a connection."""
        links = self.links_for(True) if is_stale else self.links
        if not links:
            return 0, None
        partition = partition_of(key, len(links))
        link = links[partition]
        return partition, link if link.connection is not None else None

    async def link_for(self, key: bytes, is_stale: bool, seconds: float) -> Route:
        """The link for the next attempt with *key*. It has a connection.

        :raises NotSent: when the client can reach no node within *seconds*.
        """
        end = self._seconds() + seconds
        partition_map = self.partition_map or await self.fetch_map(seconds)
        link = self.links_for(is_stale)[partition_map.partition_of(key)]
        if link.is_first_attempt:
            await link.when_first_attempt_ended(max(0.0, end - self._seconds()))
        if link.connection is None:
            self.guess_next(key, link)
            _, other = self.connected(key, is_stale)
            return other or await self._all_links.any(max(0.0, end - self._seconds()))
        return link

    def guess_next(self, key: bytes, failed: Route) -> None:
        """Guess the next replica: the node at *failed* could not serve the partition of *key*.

        Connected nodes come first. After the last replica come the other nodes, which forward. Many
        requests may fail at once, and only the first of them changes the guess.
        """
        if self.links:
            self._replace(partition_of(key, len(self.links)), failed)

    def avoid(self, silent: Route) -> None:
        """The node at *silent* has not answered a request, not even with an error. Guess another
        one for all its partitions, so that only this request had to wait."""
        for partition in range(len(self.links)):
            self._replace(partition, silent)

    def _replace(self, partition: int, failed: Route) -> None:
        for guesses in (self.links, self.replica_links):
            if guesses and guesses[partition] is failed:
                guesses[partition] = self._after(partition, failed)

    def _after(self, partition: int, failed: Route) -> Route:
        partition_map, links = self.partition_map, self._all_links
        if partition_map is None or links.is_stopped:
            return failed
        if failed.connection is None:
            self.look_for_changes()
        replicas = [links.to(member.address) for member in partition_map.replicas[partition]]
        order = [*dict.fromkeys([*replicas, *links.all(), failed])]  # it may have been dropped
        index = order.index(failed)
        others = [*order[index + 1 :], *order[:index]]
        return min(others, key=_is_down, default=failed)

    async def fetch_map(self, seconds: float) -> PartitionMap:
        """Ask any node for the partition map.

        All callers share one request. A new client may have thousands of callers at once: if each
        of them asked, the client would be busy until all of them had timed out.

        :raises NotDone: when no map arrives within *seconds*. The caller's request was not sent
            yet, so this error is safe for a write, too.
        """
        waiting: Deferred[PartitionMap] = Deferred()
        self._waiting_for_map.append(waiting)
        if len(self._waiting_for_map) == 1:
            Deferred.fromCoroutine(self._fetch_map(seconds)).addBoth(self._map_fetched)
        try:
            return await waiting.addTimeout(seconds, self._reactor)
        except TimeoutError as error:
            raise self._all_links.unreachable() from error

    def _map_fetched(self, result: PartitionMap | Failure) -> None:
        """Give all callers the map, or the error."""
        callers, self._waiting_for_map = self._waiting_for_map, []
        _give_to_all(callers, result)

    async def _fetch_map(self, seconds: float) -> PartitionMap:
        link = await self._all_links.any_link(seconds)
        seconds = max(seconds, MAP_SECONDS_MIN)
        try:
            partition_map = read_topology(await link.call(commands.DescribeTopology, {}, seconds))
        except OutcomeUnknown as error:
            link.disconnect("it did not answer")
            raise NotSent(f"{link.address} did not send its partition map: {error}") from error
        self._use(partition_map)
        return partition_map

    def _use(self, partition_map: PartitionMap) -> None:
        self._all_links.set_cluster_id(partition_map.cluster_id)
        addresses = map(partition_map.leader_address, range(len(partition_map.replicas)))
        self.links = [self._all_links.to(address) for address in addresses]
        self.replica_links = []
        self.partition_map = partition_map
        self.on_partition_map(partition_map)
        self._all_links.follow(partition_map)

    def _poll(self) -> None:
        """Ask any node whether it has a later map."""
        links, now = self._all_links, self._seconds()
        if now < self._next_poll_seconds or not (connected := links.connected_links()):
            return
        self._next_poll_seconds = now + LOOK_SECONDS * 0.9  # pings are not exact
        links.drop_unused()
        links.redial_misled()
        asking = links.draw(connected).call(commands.GetEpoch, {}, LOOK_SECONDS)
        asking.addCallbacks(self._epoch_told, self._epoch_not_told).addErrback(log_if_bug)

    def _epoch_told(self, answer: Values) -> None:
        links = self._all_links
        known = links.followed.epoch if links.followed else 0
        if answer["epoch"] > known or (answer["epoch"] and not links.reaches_a_member):
            self.look_for_changes()

    def _epoch_not_told(self, failure: Failure) -> None:
        failure.trap(UnknownCommand)
        if self._seconds() >= self._next_look_seconds + BLIND_LOOK_SECONDS:
            self.look_for_changes()

    def look_for_changes(self) -> None:
        """Fetch the partition map in the background."""
        if self._seconds() >= self._next_look_seconds:
            self._next_look_seconds = self._seconds() + LOOK_SECONDS
            self.look_now().addErrback(log_if_bug)

    def look_now(self) -> Deferred[None]:
        """Fetch the partition map, and keep the guesses unless the members have changed.

        All callers share one request: a program can have a thousand watches. It fails with a
        `KvtwistError` if the node does not send the map.
        """
        looking: Deferred[None] = Deferred()
        self._looking.append(looking)
        if len(self._looking) == 1:
            Deferred.fromCoroutine(self._use_if_changed()).addBoth(self._looked)
        return looking

    def _looked(self, result: Failure | None) -> None:
        callers, self._looking = self._looking, []
        _give_to_all(callers, result)

    async def _use_if_changed(self) -> None:
        links = self._all_links
        link = await links.any_link(LOOK_SECONDS)
        found = read_topology(await link.call(commands.DescribeTopology, {}, LOOK_SECONDS))
        known = self.partition_map
        if known is None:  # no request has needed one, and the first may find another cluster
            known = links.followed or found
            is_later = found.cluster_id == known.cluster_id and found.epoch >= known.epoch
            if is_later or not links.reaches_a_member:
                links.follow(found)
        elif found.epoch < known.epoch:
            return
        elif found.members != known.members:
            self._use(found)
        else:  # the guesses stay: they are better than those of a node that was cut off
            self.partition_map = found
            links.follow(found)

    async def wait_for_first_attempts(self, links: Iterable[Route], seconds: float) -> None:
        """Wait until the first attempt to connect with each of *links* has ended, for *seconds* at
        most."""
        end = self._seconds() + seconds
        for link in dict.fromkeys(links):
            if link.is_first_attempt:
                await link.when_first_attempt_ended(max(0.0, end - self._seconds()))

    def forget(self) -> None:
        """Drop the partition map, because it is out of date."""
        self.partition_map = None
        self.links = []
        self.replica_links = []

    def set_leader(self, key: bytes, name: str, is_stale: bool) -> None:
        """A node has forwarded a request for *key*, and this member has answered it."""
        partition_map = self.partition_map
        leader = partition_map.member(name) if partition_map is not None else None
        if leader is not None and partition_map is not None:
            self.answered(partition_map.partition_of(key), leader, is_stale)

    def answered(self, partition: int, member: Member, is_stale: bool = False) -> None:
        """*member* has answered for *partition*."""
        if self.links and not self._all_links.is_stopped:
            self.links_for(is_stale)[partition] = self._all_links.to(member.address)


def _give_to_all(callers: list[Deferred[Any]], result: object) -> None:
    """Fire those that were not cancelled, and whose time is not up."""
    if isinstance(result, Failure) and all(each.called for each in callers):
        log_if_bug(result)
    for each in callers:
        if not each.called:
            each.callback(result)


def _is_down(link: Route) -> tuple[bool, bool]:
    """Sorts connected links first, then those whose first attempt to connect is under way."""
    return link.connection is None, not link.is_first_attempt
