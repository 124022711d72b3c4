"""Logs what happens in the cluster, as this node sees it: `kvtwist.core.story`.

A lost member is one line, and so is its return. The line says what follows for the data. All
elections of a moment are one line, too, when they are over.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any, Final

from twisted.internet.task import LoopingCall
from twisted.logger import Logger, LogLevel

from kvtwist.core.cluster.topology import Topology
from kvtwist.core.raft.quorum import majority
from kvtwist.core.story import StoryItem, StoryLines
from kvtwist.node.events import NodeEvents
from kvtwist.node.membership.peers import Peers

CHECK_SECONDS: Final = 0.5
KINDS: Final = frozenset(
    (
        "silent",
        "cut",
        "back",
        "election",
        "gave up",
        "hand-over",
        "move",
        "layout",
        "disk full",
        "disk slow",
        "disk ok",
    )
)
"""Only these kinds are logged here. Other parts of the node log the rest, with more details."""
LEVELS: Final = {"warn": LogLevel.warn, "bad": LogLevel.error}

_log = Logger(namespace="kvtwist.node")


class StoryLog:
    """The story of this node, in its log.

    :param seconds: the clock of the events.
    """

    def __init__(
        self, reactor: Any, events: NodeEvents, peers: Peers, seconds: Callable[[], float]
    ) -> None:
        self._events = events
        self._peers = peers
        self._seconds = seconds
        self._topology: Topology | None = None
        self._lines = StoryLines()
        self._checking = LoopingCall(self._check)
        self._checking.clock = reactor

    def start(self, topology: Topology) -> None:
        self._topology = topology
        self._lines = StoryLines(member.name for member in topology.members)
        for event in self._events.after(0):
            self._lines.add(event)
        self._events.listen(self._lines.add)
        self._checking.start(CHECK_SECONDS, now=False).addErrback(
            lambda failure: _log.failure("a bug: the log does not tell what happens now", failure)
        )

    def follow(self, topology: Topology) -> None:
        """There is a later topology."""
        if self._topology is not None:
            self._topology = topology

    def stop(self) -> None:
        """Log what is still waiting."""
        if self._checking.running:
            self._checking.stop()
            self._check(is_end=True)

    def _check(self, is_end: bool = False) -> None:
        for item in self._lines.take(self._seconds(), is_end):
            if item.kind in KINDS:
                self._write(item)

    def _write(self, item: StoryItem) -> None:
        text = item.text
        if item.kind in ("silent", "cut", "back") and self._topology is not None:
            text += f" {consequence_of(self._topology, self._events.silent_members)}."
            unreachable = ", ".join(self._peers.unreachable())
            if unreachable:
                text += f" No connection to {unreachable}."
        _log.emit(
            LEVELS.get(item.level, LogLevel.info),
            "{text}",
            text=text,
            kind=item.kind,
            took_seconds=item.took_seconds,
            details=item.details,
        )


def consequence_of(topology: Topology, lost: Collection[str]) -> str:
    """How many partitions are available without the members *lost*.

    A cluster in memory has one copy of each partition, on its owner.
    """
    copies = None if topology.settings.durable else 1
    available = at_risk = 0
    for row in topology.placement.replicas:
        names = row[:copies]
        left = sum(name not in lost for name in names)
        available += left >= majority(len(names))
        at_risk += left == majority(len(names)) and left < len(names)
    total = len(topology.placement.replicas)
    available_text = f"{available} of {total} partitions are available to this node"
    if available < total:
        missing = ", ".join(sorted(lost))
        return (
            f"{available_text}; the others need a majority of their replicas: start {missing}, "
            "or repair the network"
        )
    warning = f", but {at_risk} of them can stop if it loses another member"
    return f"{available_text}{warning if at_risk else ''}"
