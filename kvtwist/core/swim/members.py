"""What a node knows of each member: from its own ears, and from gossip updates.

The two can differ. A member that this node does not hear is *silent*, and perhaps healthy. A member
that it hears can be suspect or dead according to the others, until it refutes that.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace
from typing import Final

from kvtwist.core.swim.gossip_updates import GossipUpdateQueue, first_incarnation, merge
from kvtwist.core.swim.messages import ACCUSERS_MAX, GossipUpdate, Liveness, State
from kvtwist.core.swim.suspicion import suspicion_ticks

SILENT_TICKS: Final = 10
"""0.5 seconds: two node heartbeats are missing then."""


@dataclass(slots=True, eq=False)
class _Member:
    """A member, or this node itself.

    :ivar gossip_update: the newest one about it.
    :ivar since_tick: since when it has been in its present state.
    :ivar is_silent: whether its node heartbeats have ended, and no message has come since then.
    """

    gossip_update: GossipUpdate
    since_tick: int
    is_silent: bool = False

    @property
    def state(self) -> State:
        if self.gossip_update.state is State.ALIVE and self.is_silent:
            return State.SILENT
        return self.gossip_update.state


class Members:
    """The members that the map lists, and no others (W6).

    :ivar now_tick: the number of ticks that this node has counted.
    :ivar others: all members but this node.
    :ivar news: the members whose gossip updates this node still has to spread.
    :ivar changes: new states of members, for the caller.
    """

    def __init__(self, me: str, start_count: int) -> None:
        self._me = me
        self._members: dict[str, _Member] = {}
        self._node_heartbeats: OrderedDict[str, int] = OrderedDict()
        """When the last node heartbeat of each member has come. The latest one is at the end."""
        self._suspects: dict[str, int] = {}
        """When the suspicion of each suspect has begun."""
        self.now_tick = 0
        self.others: Collection[str] = ()
        self.news = GossipUpdateQueue()
        self.changes: list[Liveness] = []
        self._add(me, first_incarnation(start_count))

    def _add(self, identity: str, incarnation: int) -> None:
        self._members[identity] = _Member(
            GossipUpdate(identity, State.ALIVE, incarnation), self.now_tick
        )

    def follow(self, identities: Collection[str]) -> None:
        """The map has these members now."""
        for identity in self._members.keys() - {self._me, *identities}:
            del self._members[identity]
            self._node_heartbeats.pop(identity, None)
            self._suspects.pop(identity, None)
            self.news.discard(identity)
        for identity in identities:
            if identity not in self._members:
                self._add(identity, incarnation=0)
        self.others = [each for each in self._members if each != self._me]

    def __len__(self) -> int:
        return len(self._members)

    def has_other(self, identity: str) -> bool:
        """Whether this is a member, and not this node."""
        return identity in self._members and identity != self._me

    def gossip_update(self, identity: str) -> GossipUpdate:
        return self._members[identity].gossip_update

    def state(self, identity: str) -> State:
        return self._members[identity].state

    def liveness(self, identity: str) -> Liveness:
        member = self._members[identity]
        return Liveness(identity, member.state, member.since_tick, member.gossip_update.accusers)

    def _update(self, identity: str, gossip_update: GossipUpdate, is_silent: bool) -> None:
        """Report the member to the caller if its state has changed."""
        member = self._members[identity]
        before = member.state
        member.gossip_update, member.is_silent = gossip_update, is_silent
        if member.state is not before:
            member.since_tick = self.now_tick
            if identity != self._me:
                self.changes.append(self.liveness(identity))

    # -- what this node hears ---------------------------------------------------------------------

    def node_heartbeat(self, identity: str) -> None:
        """A node heartbeat of this member has come."""
        self._node_heartbeats[identity] = self.now_tick
        self._node_heartbeats.move_to_end(identity)

    def hears(self, identity: str) -> bool:
        """Whether node heartbeats of this member arrive."""
        return identity in self._node_heartbeats

    def silence(self, identity: str) -> None:
        """The node heartbeats of this member have ended."""
        self._node_heartbeats.pop(identity, None)
        self._update(identity, self.gossip_update(identity), is_silent=True)

    def answer(self, identity: str) -> None:
        """A node heartbeat or a message of this member has come."""
        if self._members[identity].is_silent:
            self._update(identity, self.gossip_update(identity), is_silent=False)

    def newly_silent(self) -> Iterator[str]:
        """Yield the members whose node heartbeats have ended now.

        Silence is counted in the ticks of this node. So a node that was frozen does not find the
        others silent (W7).
        """
        while self._node_heartbeats:
            identity, heard_tick = next(iter(self._node_heartbeats.items()))
            if self.now_tick - heard_tick < SILENT_TICKS:
                return
            self.silence(identity)
            yield identity

    # -- what others say --------------------------------------------------------------------------

    def learn(self, told: GossipUpdate) -> bool:
        """Take a gossip update into account. Return whether this node knows a newer one.

        Gossip updates that name unknown members have no effect (W1, W6).
        """
        member = self._members.get(told.identity)
        if member is None or told.state is State.SILENT:
            return False
        known = member.gossip_update
        if told == known:  # as most gossip updates are
            return False
        accusers = [each for each in told.accusers[:ACCUSERS_MAX] if each in self._members]
        after = merge(known, replace(told, accusers=tuple(dict.fromkeys(accusers))))
        if after is not known:
            self._update(told.identity, after, member.is_silent)
            self.news.add(told.identity)
            if after.state is not State.SUSPECT:
                self._suspects.pop(told.identity, None)
            elif after.rank > known.rank:
                self._suspects[told.identity] = self.now_tick
        return told.rank < after.rank

    def accuse(self, identity: str) -> None:
        """This node's own probe has failed."""
        incarnation = self.gossip_update(identity).incarnation
        self.learn(GossipUpdate(identity, State.SUSPECT, incarnation, (self._me,)))

    def refute(self) -> bool:
        """If this node is accused, raise its incarnation. Return whether it was."""
        mine = self.gossip_update(self._me)
        if mine.state is State.ALIVE:
            return False
        self.learn(GossipUpdate(self._me, State.ALIVE, mine.incarnation + 1))
        return True

    def end_suspicions(self) -> None:
        """Declare suspects dead if their time is over.

        If this node hears the member, the time begins again. Perhaps the member has not heard the
        suspicion yet (W5).
        """
        for identity, began_tick in [*self._suspects.items()]:
            gossip_update = self.gossip_update(identity)
            confirmations = max(0, len(gossip_update.accusers) - 1)  # there may be no known accuser
            ticks = suspicion_ticks(len(self), confirmations)
            if self.now_tick - began_tick < ticks:
                continue
            if self.hears(identity):
                self._suspects[identity] = self.now_tick
            else:
                self.learn(replace(gossip_update, state=State.DEAD))
