"""`Swim`: how one node finds out which members are alive, and tells the others.

A **probe** has two steps. The node sends a *ping* to a member. If no *ack* comes in time, it asks
three others to ping that member (*ping-req*): perhaps only its own link is slow (W5). If none of
them gets an ack, the member is suspect.

The **rules** of this module:

1. The node does not probe or accuse a member that it hears.
2. A message to an accused member begins with the suspicion. Otherwise it could not refute it.
3. The answer to an outdated gossip update is the newer one.
4. If this node is late itself, it accuses nobody (W7).
5. Dead members are pinged, too. So the two halves of a network find each other again (W4).

Sources: SWIM (Das, Gupta, Motivala, 2002), sections 3 and 4; Lifeguard (arXiv 1707.00788).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from typing import Final

from kvtwist.core.swim import awareness
from kvtwist.core.swim.gossip_updates import repeats
from kvtwist.core.swim.members import Members
from kvtwist.core.swim.messages import GOSSIP_UPDATES_MAX, Kind, Liveness, Message, State
from kvtwist.core.swim.rotation import Rotation

PERIOD_TICKS: Final = 20
"""One second: in each period, the node probes one member."""
ACK_TICKS: Final = 10
"""How long each step of a probe takes."""
NACK_TICKS: Final = 6
"""After this time without an ack, a helper sends a nack. It must arrive before `ACK_TICKS`."""
HELPERS: Final = 3
SPREAD_TICKS: Final = 4
"""How often gossip updates are sent, if there are any."""
SPREAD_TO: Final = 3
LATE_TICKS: Final = 4
"""If a tick comes later than this, the node was frozen or very busy."""
REQUESTS_MAX: Final = 256
"""A node pings for others so many times at once. It ignores more requests (W6)."""


@dataclass(slots=True, eq=False)
class _Probe:
    """A member that has not answered yet.

    :ivar helpers: those that were asked to ping it, and have not answered either. ``None`` in the
        first step.
    """

    end_tick: int
    helpers: set[str] | None = None


class Swim:
    """The view of one node. The package's docstring says what the caller must do.

    :param me: the identity of this node.
    :param start_count: how often this node was started. It must be higher after each start.
    :param random: returns a number from 0 to 1.
    """

    def __init__(self, me: str, start_count: int, random: Callable[[], float]) -> None:
        self._me = me
        self._members = Members(me, start_count)
        self._to_probe = Rotation(random)
        self._to_tell = Rotation(random)
        self._probes: dict[str, _Probe] = {}
        self._requests: dict[tuple[str, str], int] = {}
        self._suspicion_ticks: dict[str, int] = {}
        self._score = 0
        self._next_period_tick = PERIOD_TICKS
        self._messages: list[tuple[str, Message]] = []

    # -- what the caller asks ---------------------------------------------------------------------

    @property
    def now_tick(self) -> int:
        """How many ticks this node has counted."""
        return self._members.now_tick

    @property
    def health_score(self) -> int:
        """0 if this node is healthy: see `kvtwist.core.swim.awareness`."""
        return self._score

    def liveness(self, identity: str) -> Liveness:
        """How a member is.

        :raises KeyError: when the map does not list it.
        """
        return self._members.liveness(identity)

    def hears(self, identity: str) -> bool:
        """Whether node heartbeats of a member arrive."""
        return self._members.hears(identity)

    def is_alive(self, identity: str) -> bool:
        """Whether to send requests to a member: this node hears it, or has no doubt about it.

        :raises KeyError: when the map does not list it.
        """
        return self._members.hears(identity) or self._members.state(identity) is State.ALIVE

    def take_messages(self) -> list[tuple[str, Message]]:
        """Return the messages to send, each with the identity of its receiver."""
        messages, self._messages = self._messages, []
        return messages

    def take_changes(self) -> list[Liveness]:
        """Return the new states of members, in order."""
        changes, self._members.changes = self._members.changes, []
        return changes

    # -- what the caller reports ------------------------------------------------------------------

    def follow(self, identities: Collection[str]) -> None:
        """The map lists these members. Only the map says who is a member (W1)."""
        self._members.follow(identities)
        others = self._members.others
        self._to_probe.follow(others)
        self._to_tell.follow(others)
        self._probes = {each: probe for each, probe in self._probes.items() if each in others}
        self._requests = {
            (asker, subject): tick
            for (asker, subject), tick in self._requests.items()
            if asker in others and subject in others
        }
        self._suspicion_ticks = {
            each: tick for each, tick in self._suspicion_ticks.items() if each in others
        }

    def heard(self, identity: str) -> None:
        """A node heartbeat or a Raft message of a member has come."""
        if self._members.has_other(identity):
            self._members.node_heartbeat(identity)
            self._alive(identity)

    def refused(self, identity: str) -> None:
        """The port of a member refuses connections, so its process has ended."""
        if self._members.has_other(identity):
            self._members.silence(identity)
            self._probe(identity)

    def tick(self, missed: int = 0) -> list[str]:
        """50 milliseconds have passed. Return the members whose node heartbeats have ended now.

        :param missed: how many more ticks should have come since the last one. If there are many,
            this one does not count. Answers have perhaps arrived, and nobody has read them yet
            (W7).
        """
        if missed >= LATE_TICKS:
            self._change_score(+1)
            return []
        self._members.now_tick += 1
        silent = [*self._members.newly_silent()]
        for identity in silent:
            self._probe(identity)
        self._end_probes()
        self._end_requests()
        self._members.end_suspicions()
        if self.now_tick >= self._next_period_tick:
            self._begin_period()
        if self.now_tick % SPREAD_TICKS == 0 and self._members.news:
            for identity in self._to_tell.pick(SPREAD_TO, self._is_not_dead):
                self._send(identity, Kind.GOSSIP_UPDATES, self._me)
        return silent

    def receive(self, sender: str, message: Message) -> None:
        """A message has come. The caller has checked that it is from *sender*."""
        if not self._members.has_other(sender):
            return
        gossip_updates = message.gossip_updates[:GOSSIP_UPDATES_MAX]
        outdated = [
            gossip_update.identity
            for gossip_update in gossip_updates
            if self._members.learn(gossip_update)
        ]
        if self._members.refute():
            self._change_score(+1)
            outdated.append(self._me)
        subject = message.subject
        match message.kind:
            case Kind.PING:
                self._send(sender, Kind.ACK, self._me, outdated)
                outdated = []
            case Kind.PING_REQ:
                self._help(sender, subject)
            case Kind.ACK:
                self._answered(subject)
            case Kind.NACK if (probe := self._probes.get(subject)) and probe.helpers:
                probe.helpers.discard(sender)
        if outdated:
            self._send(sender, Kind.GOSSIP_UPDATES, self._me, outdated)
        self._alive(sender)

    # -- probes -----------------------------------------------------------------------------------

    def _begin_period(self) -> None:
        """Probe the next member. If this node hears it, that is as good as an ack."""
        self._next_period_tick = self.now_tick + awareness.stretched(PERIOD_TICKS, self._score)
        for identity in self._to_probe.pick(1):
            if self._members.hears(identity):
                self._change_score(-1)
            else:
                self._probe(identity)

    def _probe(self, identity: str) -> None:
        if identity in self._probes:
            return
        self._send(identity, Kind.PING, identity)
        if self._is_not_dead(identity):
            self._probes[identity] = _Probe(self._ack_tick())

    def _end_probes(self) -> None:
        for identity, probe in [*self._probes.items()]:
            if self.now_tick < probe.end_tick:
                continue
            if probe.helpers is None:
                probe.helpers = set(self._ask_others(identity))
                probe.end_tick = self._ack_tick()
            else:
                del self._probes[identity]
                self._change_score(len(probe.helpers))
                self._members.accuse(identity)

    def _ask_others(self, subject: str) -> list[str]:
        def can_help(identity: str) -> bool:
            return identity != subject and self.is_alive(identity)

        helpers = self._to_tell.pick(HELPERS, can_help)
        for helper in helpers:
            self._send(helper, Kind.PING_REQ, subject)
        return helpers

    def _answered(self, identity: str) -> None:
        """The probe of this member has ended well."""
        if self._probes.pop(identity, None):
            self._change_score(-1)

    def _alive(self, identity: str) -> None:
        """There is a sign of life of this member."""
        self._members.answer(identity)
        self._answered(identity)
        if self._requests:
            for asker, subject in [pair for pair in self._requests if pair[1] == identity]:
                del self._requests[asker, subject]
                self._send(asker, Kind.ACK, subject)
        if self._members.gossip_update(identity).state is not State.ALIVE:
            self._tell_accused(identity)

    def _tell_accused(self, identity: str) -> None:
        """Once in a period is enough."""
        told_tick = self._suspicion_ticks.get(identity, -PERIOD_TICKS)
        if self.now_tick - told_tick >= PERIOD_TICKS:
            self._send(identity, Kind.GOSSIP_UPDATES, self._me)

    def _ack_tick(self) -> int:
        return self.now_tick + awareness.stretched(ACK_TICKS, self._score)

    def _change_score(self, by: int) -> None:
        self._score = awareness.changed(self._score, by)

    # -- probes for others ------------------------------------------------------------------------

    def _help(self, asker: str, subject: str) -> None:
        """Ping *subject*, unless this node hears it."""
        if not self._members.has_other(subject):
            self._send(asker, Kind.NACK, subject)
        elif self._members.hears(subject):
            self._send(asker, Kind.ACK, subject)
        elif len(self._requests) < REQUESTS_MAX:
            self._requests[asker, subject] = self.now_tick + NACK_TICKS
            self._send(subject, Kind.PING, subject)

    def _end_requests(self) -> None:
        for (asker, subject), end_tick in [*self._requests.items()]:
            if self.now_tick >= end_tick:
                del self._requests[asker, subject]
                self._send(asker, Kind.NACK, subject)

    # -- sending ----------------------------------------------------------------------------------

    def _is_not_dead(self, identity: str) -> bool:
        return self._members.gossip_update(identity).state is not State.DEAD

    def _send(self, to: str, kind: Kind, subject: str, first: Iterable[str] = ()) -> None:
        """Send a message with gossip updates about *first*, and with other news if there is
        room."""
        about = dict.fromkeys(first)
        if self._members.gossip_update(to).state is not State.ALIVE:
            about = {to: None} | about
            self._suspicion_ticks[to] = self.now_tick
        news = self._members.news.take(GOSSIP_UPDATES_MAX - len(about), repeats(len(self._members)))
        chosen = [*(about | dict.fromkeys(news))][:GOSSIP_UPDATES_MAX]
        gossip_updates = tuple(self._members.gossip_update(identity) for identity in chosen)
        self._messages.append((to, Message(kind, subject, gossip_updates)))
