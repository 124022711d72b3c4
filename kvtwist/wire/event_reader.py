"""Follows the events of all nodes of a cluster::

    reader = EventReader(reactor, client.ask, on_event)
    await reader.start(topology.members)

Now *on_event* was called with all events that the nodes still know. Later it is called with each
new one, until `EventReader.stop`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from math import inf
from typing import Any, Final

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from kvtwist.core.address import Address
from kvtwist.core.cluster.target import Target, address_of
from kvtwist.core.cluster.topology import Member
from kvtwist.core.events import Event
from kvtwist.errors import KvtwistError
from kvtwist.wire.codecs.event_codec import read_events
from kvtwist.wire.commands import ReadEvents
from kvtwist.wire.survey import Ask

WAIT_SECONDS: Final = 20.0
"""For so long a node waits for the next event before it answers."""
FIRST_WAIT_SECONDS: Final = 0.5
ANSWER_SECONDS: Final = 1.0
"""An answer may come so much later."""
RETRY_SECONDS: Final = 0.5
HOLD_SECONDS: Final = 0.1
"""Each event is held back for so long, because an earlier one of another node may still arrive."""

ROUNDING_SECONDS: Final = 0.001


@dataclass(slots=True, eq=False)
class _Node:
    """How far the events of a node are read.

    :ivar name: empty until a node that is known only by its address has answered.
    :ivar started_ms: when it started, by its own clock. It tells a restart.
    :ivar last: the number of the last event.
    :ivar last_seconds: the time of this event. Later events of the node never get an earlier one.
    """

    target: Target
    name: str = ""
    problem: str = ""
    started_ms: int = 0
    last: int = 0
    last_seconds: float = 0.0


class EventReader:
    """Calls *on_event* with the events of all nodes, in the order of their times.

    The times are those of the reactor's clock, whatever the clocks of the nodes say. The events of
    a node that was cut off come late, with their true times.
    """

    def __init__(self, reactor: Any, ask: Ask, on_event: Callable[[Event], None]) -> None:
        self._reactor = reactor
        self._ask = ask
        self._on_event = on_event
        self._following: dict[_Node, Deferred[None]] = {}
        self._behind: set[_Node] = set()
        self._waiting: list[Deferred[None]] = []
        self._held: list[Event] = []
        self._delivering: Any = None

    @property
    def problems(self) -> dict[Target, str]:
        """Why a node does not answer, in a few words."""
        return {each.target: each.problem for each in self._following if each.problem}

    def start(self, targets: Iterable[Target]) -> Deferred[None]:
        """Follow *targets*, too. A member that is followed already goes on at its new address.

        Fires when *on_event* has got all earlier events of the nodes that answer.
        """
        for target in targets:
            name = target.name if isinstance(target, Member) else ""
            if node := self._find(name, address_of(target)):
                if name:
                    node.target, node.name = target, name
                continue
            self._behind.add(node := _Node(target, name))
            following = Deferred.fromCoroutine(self._follow(node))
            self._following[node] = following.addErrback(_ignore_cancelled)
        waiting: Deferred[None] = Deferred()
        self._waiting.append(waiting)
        self._deliver_soon()
        return waiting

    def stop(self) -> None:
        """Follow no node any more. *on_event* is not called again."""
        following, self._following = self._following, {}
        self._held.clear()
        self._waiting.clear()
        for each in following.values():
            each.cancel()
        if self._delivering is not None:
            self._delivering.cancel()
            self._delivering = None

    def _find(self, name: str, address: Address) -> _Node | None:
        """The node with this *name*. The address counts only where a name is unknown."""
        named = (each for each in self._following if name and each.name == name)
        there = (each for each in self._following if address_of(each.target) == address)
        return next(named, None) or next((each for each in there if not (name and each.name)), None)

    def _check_name(self, node: _Node, name: str) -> None:
        """:raises ValueError: when the events of *name* are not for *node* to read."""
        if isinstance(node.target, Member):
            is_other = name != node.name
        else:  # the reader of that member gets them
            is_other = any(
                isinstance(each.target, Member) and each.name == name for each in self._following
            )
        if is_other:
            raise ValueError(f"{name} is there now")
        node.name = name

    async def _follow(self, node: _Node) -> None:
        while True:
            try:
                has_all = await self._read(node)
            except (KvtwistError, ValueError) as error:
                node.problem = str(error)
                self._caught_up(node)
                await deferLater(self._reactor, RETRY_SECONDS, lambda: None)
            else:
                node.problem = ""
                if has_all:
                    self._caught_up(node)

    async def _read(self, node: _Node) -> bool:
        """Ask for the next events of a node. Returns whether these are all until now."""
        wait_seconds = FIRST_WAIT_SECONDS if node in self._behind else WAIT_SECONDS
        arguments = {"after": node.last, "timeout_ms": int(wait_seconds * 1000)}
        answer = await self._ask(node.target, ReadEvents, arguments, wait_seconds + ANSWER_SECONDS)
        self._check_name(node, answer["name"])
        started_ms: int = answer["started_ms"]
        latest: int = answer["latest"]
        if node.last and (started_ms != node.started_ms or latest < node.last):
            node.last = 0  # it has restarted, and counts its events from 1 again
            return False
        node.started_ms = started_ms
        events = read_events(answer["events"], answer["name"], self._reactor.seconds())
        for event in events:
            node.last = event.number
            node.last_seconds = max(node.last_seconds, event.at_seconds)
            self._held.append(event._replace(at_seconds=node.last_seconds))
        if not events and latest != node.last:
            raise ValueError(f"{answer['name']} has event {latest}, and does not send it")
        self._deliver_soon()
        return node.last == latest

    def _caught_up(self, node: _Node) -> None:
        if node in self._behind:
            self._behind.discard(node)
            self._deliver_soon()

    def _deliver_soon(self) -> None:
        if self._delivering is None and not self._behind and (self._held or self._waiting):
            oldest_seconds = min((event.at_seconds for event in self._held), default=0.0)
            delay_seconds = oldest_seconds + HOLD_SECONDS - self._reactor.seconds()
            self._delivering = self._reactor.callLater(max(0.0, delay_seconds), self._deliver)

    def _deliver(self) -> None:
        self._delivering = None
        if self._behind:
            return  # a node was added meanwhile
        until_seconds = self._reactor.seconds() - HOLD_SECONDS + ROUNDING_SECONDS
        if self._waiting:
            until_seconds = inf  # `start` has promised all events, also those of the last moment
        due = [event for event in self._held if event.at_seconds <= until_seconds]
        self._held = [event for event in self._held if event.at_seconds > until_seconds]
        waiting, self._waiting = self._waiting, []
        for event in sorted(due, key=lambda event: event.at_seconds):
            if not self._following:
                return  # it was stopped at an event
            self._on_event(event)
        for each in waiting:
            each.callback(None)
        self._deliver_soon()


def _ignore_cancelled(failure: Failure) -> None:
    failure.trap(CancelledError)
