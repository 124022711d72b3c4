"""Owns the client's partition map, which any node can send. Its epoch never goes back.

An old map costs one more hop, and never gives a wrong answer. An idle client follows, too: it asks
for the epoch every second, or less often if the nodes are overloaded or have many clients. So it
knows the new members before the last of the old ones has left.

All callers share one request, and have no timers. A new client may have thousands of them at once,
which would keep it busy until all had timed out.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heappop, heappush
from itertools import count
from math import inf
from typing import Final

from twisted.internet.defer import Deferred, fail
from twisted.python.failure import Failure

from kvtwist.client.connections.cluster_choice import ClusterChoice
from kvtwist.client.connections.distance import transit_seconds
from kvtwist.client.connections.links import Links, log_if_bug
from kvtwist.client.sending.retries import attempt_seconds, pause_seconds
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.errors import KvtwistError, NoAnswer, NotSent, OutcomeUnknown, Refused
from kvtwist.wire import commands
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.link.link import Link
from kvtwist.wire.values import read_topology

LOOK_SECONDS: Final = 1.0
"""The client looks for another partition map at most this often."""
FETCH_SECONDS_MAX: Final = 2.0
"""The timeout of a request for the map doubles up to this time."""
HELLOS_PER_MAP: Final = 3
"""The first map may take longer by so many times the duration of the connection's `Hello`. With
less, a burst of new clients gives up on a slow node, and keeps it busy with new attempts."""
POLL_SECONDS: Final = 4.0
"""The time between two requests for the epoch while a node is overloaded."""
RARE_POLL_SECONDS: Final = 8.0
"""Replaces `POLL_SECONDS` if all nodes want rare pings, or are overloaded. It must be shorter than
the replacement of a member, or an idle client could lose the cluster."""
SHORT_TIMEOUT_SECONDS: Final = 2.0
"""A call with less time may fail if it loses an attempt to a frozen node, so its client never pings
rarely."""
UNSTABLE_SECONDS: Final = 10.0
"""After a new epoch or a lost connection, the client polls every `LOOK_SECONDS` for so long."""


class Maps:
    """:ivar current: ``None`` until a call has needed one.
    :ivar listeners: called with each map that becomes the current one.
    """

    def __init__(self, links: Links) -> None:
        self._links = links
        self._seconds = links.timeouts.seconds
        self.current: PartitionMap | None = None
        self.listeners: list[Callable[[PartitionMap], None]] = []
        self._callers: list[tuple[float, int, Deferred[PartitionMap]]] = []  # a heap by deadline
        self._arrivals = count()
        self._is_fetching = self._has_short_timeouts = False
        self._problem: KvtwistError | None = None
        self._unanswered = 0
        self._next_look_seconds = self._next_poll_seconds = 0.0
        self._polled_at = self._unstable_until = -inf
        self._heard: set[Link] = set()
        self.choice = ClusterChoice(links, lambda: self._callers[0][0] if self._callers else inf)
        links.on_ping = self._poll

    @property
    def is_awaited(self) -> bool:
        return any(not caller.called for _, _, caller in self._callers)

    def fetch(self, deadline: float) -> Deferred[PartitionMap]:
        """Ask the nodes until one sends its map. It fails only with `NotDone`."""
        if self._links.is_stopped:
            return fail(NotSent(self._links.why_stopped))
        caller: Deferred[PartitionMap] = Deferred()
        heappush(self._callers, (deadline, next(self._arrivals), caller))
        self._links.timeouts.watch(self)
        self._begin()
        if self._callers and self._callers[0][2] is caller:
            self._links.notify()  # the choice of a cluster has less time now
        return caller

    def note_timeout(self, seconds: float) -> None:
        """Note a timeout that the program has set. After a short one, pings are never rare."""
        self._has_short_timeouts |= seconds < SHORT_TIMEOUT_SECONDS

    def look_for_changes(self) -> None:
        """Ask one node, in the background."""
        if self._seconds() >= self._next_look_seconds:
            self._next_look_seconds = self._seconds() + LOOK_SECONDS
            self._begin()

    async def ask(self, link: Link) -> PartitionMap:
        """The map of the node at *link*, however old."""
        seconds = attempt_seconds(self._unanswered, FETCH_SECONDS_MAX)
        if self.current is None:  # many other clients may be starting too
            seconds += HELLOS_PER_MAP * link.hello_seconds
        else:
            seconds += transit_seconds(link)
        is_direct = link.handshake is not None and link.handshake.address == str(link.address)
        try:
            found = read_topology(await link.call(commands.DescribeTopology, {}, seconds))
        except OutcomeUnknown as error:
            self._unanswered += 1
            if self.current is None and self.is_awaited and not is_direct:
                link.disconnect("it did not answer")  # a load balancer may choose better
            elif isinstance(error, NoAnswer):
                link.silence.note()
            raise NotSent(f"{link.address} did not send its partition map: {error}") from error
        self._unanswered = 0
        return found

    def install(self, found: PartitionMap) -> PartitionMap:
        """Take in a partition map from any node, and return the map that holds now.

        A map with an older epoch gives way to the known map. Until a call needs a map, the client
        only follows the members' addresses. After that, the map binds the client to its cluster,
        goes to the listeners, and becomes `current`.

        :raises NotSent: if the client is already bound to another cluster.
        """
        links = self._links
        known = links.followed or found
        is_same = found.cluster_id == known.cluster_id
        if found.epoch > known.epoch:
            # The cluster is changing, so poll more often for a while.
            self._unstable_until = self._seconds() + UNSTABLE_SECONDS
        # Epochs compare only within a cluster. An older map is taken only if no call uses the known
        # map, and none of that map's members can be reached, so that it leads nowhere.
        if is_same and found.epoch < known.epoch and (self.current or links.reaches_a_member):
            found = known
        if self.current is None and not self.is_awaited:  # the first call may find another cluster
            # Follow another cluster only if the known cluster is out of reach.
            if is_same or not links.reaches_a_member:
                links.follow(found)
        elif found is not self.current:
            links.set_cluster_id(found.cluster_id)
            links.follow(found)  # first, because the listeners ask for routes
            for listener in self.listeners:
                listener(found)
            self.current = found
        return found

    def expire(self, now: float) -> bool:
        """Fail the callers whose time is up. Returns whether others wait (`Timeouts`)."""
        late = []
        while self._callers and (self._callers[0][0] <= now or self._callers[0][2].called):
            late.append(heappop(self._callers)[2])
        if late:
            _give_to_all(late, Failure(self._problem or self._links.unreachable()))
        return bool(self._callers)

    def _begin(self) -> None:
        if not self._is_fetching:
            self._is_fetching, self._problem = True, None
            Deferred.fromCoroutine(self._fetch()).addBoth(self._fetched)

    async def _fetch(self) -> PartitionMap:
        links, failures = self._links, 0
        while True:
            try:
                return self.install(await self.ask(await self.choice.any_link(LOOK_SECONDS)))
            except KvtwistError as error:
                if isinstance(error, Refused) or links.is_stopped or not self.is_awaited:
                    raise
                self._problem, failures = error, failures + 1
            if links.connected_links():  # otherwise the next attempt waits for one
                await links.pause(links.jittered(pause_seconds(failures)))

    def _fetched(self, result: PartitionMap | Failure) -> None:
        callers, self._callers, self._is_fetching = self._callers, [], False
        self._links.timeouts.forget(self)
        if isinstance(result, Failure):
            log_if_bug(result)
        _give_to_all([each[2] for each in sorted(callers, key=lambda each: each[1])], result)

    def _poll(self) -> None:
        """Ask one node for the epoch of its map, if a poll is due. Each link's ping calls this.

        About once a second, this method tidies the links, notes whether the cluster is unstable,
        and chooses the interval of the polls. A stable cluster gets `RARE_POLL_SECONDS` if each
        node is busy or wants rare pings, and else `POLL_SECONDS` if a node is busy. An unstable
        cluster gets `POLL_SECONDS` if all nodes are busy. In all other cases, the interval is
        `LOOK_SECONDS`.
        """
        links, now = self._links, self._seconds()
        if now < self._next_poll_seconds or not (connected := links.connected_links()):
            return
        # Pings are not exact. With a factor of 1, an early ping would skip a whole interval. With a
        # much smaller factor, the pings of several links would each repeat this work.
        self._next_poll_seconds = now + LOOK_SECONDS * 0.9
        links.drop_unused()
        links.redial_misled()
        before, self._heard = self._heard, {each for each in connected if not each.is_quiet}
        # A node that is lost or quiet may soon be replaced, so a new map is likely.
        if before - self._heard or not links.reaches_a_member:
            self._unstable_until = now + UNSTABLE_SECONDS
        for each in connected:
            # With rare pings, a frozen node is noticed late, which a short timeout cannot afford.
            each.has_rare_pings &= not self._has_short_timeouts
        unloaded = [each for each in connected if not each.is_busy]
        # Polls add to the load of busy nodes. This test is also true if all nodes are busy.
        if all(each.has_rare_pings for each in unloaded):
            stable_seconds = RARE_POLL_SECONDS
        else:
            stable_seconds = LOOK_SECONDS if unloaded == connected else POLL_SECONDS
        unstable_seconds = LOOK_SECONDS if unloaded else POLL_SECONDS
        seconds = unstable_seconds if now < self._unstable_until else stable_seconds
        # This runs only about once a second, so round the interval to the nearest run.
        if now - self._polled_at > seconds - LOOK_SECONDS / 2:
            self._polled_at = now
            link = links.draw(unloaded or connected)
            asking = link.call(commands.GetEpoch, {}, LOOK_SECONDS + transit_seconds(link))
            asking.addCallback(self._epoch_told, link)
            asking.addErrback(log_if_bug)

    def _epoch_told(self, answer: Values, link: Link) -> None:
        link.has_rare_pings = bool(answer["wants_rare_pings"]) and not self._has_short_timeouts
        links = self._links
        known = links.followed.epoch if links.followed else 0
        if answer["epoch"] > known or (answer["epoch"] and not links.reaches_a_member):
            self.look_for_changes()


def _give_to_all(callers: list[Deferred[PartitionMap]], result: PartitionMap | Failure) -> None:
    for each in callers:
        if not each.called:  # it is called if it was cancelled
            each.callback(result)
