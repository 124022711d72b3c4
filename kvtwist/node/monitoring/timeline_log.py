"""Logs what happens in the cluster, as this node sees it: `kvtwist.core.timeline`.

A lost member is one line, and so is its return. The line says what follows for the data. All
elections of a moment are one line, too, when they are over.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Any, Final

from twisted.internet.task import LoopingCall
from twisted.logger import Logger, LogLevel

from kvtwist.core.cluster.topology import Topology
from kvtwist.core.raft_terms import majority
from kvtwist.core.timeline import TimelineItem, TimelineLines
from kvtwist.core.words import names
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
        "cpu starved",
        "cpu ok",
        "link slow",
        "link ok",
    )
)
"""Only these kinds are logged here. Other parts of the node log the rest, with more details."""
LEVELS: Final = {"warn": LogLevel.warn, "bad": LogLevel.error}

_log = Logger(namespace="kvtwist.node")


class TimelineLog:
    """The timeline of this node, in its log.

    :param seconds: the clock of the events.
    :param copying: returns the members that lack a snapshot, by group.
    """

    def __init__(
        self,
        reactor: Any,
        events: NodeEvents,
        peers: Peers,
        seconds: Callable[[], float],
        copying: Callable[[], Mapping[int, Collection[str]]],
    ) -> None:
        self._events = events
        self._peers = peers
        self._seconds = seconds
        self._copying = copying
        self._topology: Topology | None = None
        self._lines = TimelineLines()
        self._checking = LoopingCall(self._check)
        self._checking.clock = reactor

    def start(self, topology: Topology) -> None:
        self._topology = topology
        self._lines = TimelineLines(member.name for member in topology.members)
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

    def _write(self, item: TimelineItem) -> None:
        text = item.text
        if item.kind in ("silent", "cut", "back") and self._topology is not None:
            lost = self._events.silent_members
            text += f" {consequence_of(self._topology, lost, self._copying())}."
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


def consequence_of(
    topology: Topology, lost: Collection[str], copying: Mapping[int, Collection[str]]
) -> str:
    """How many partitions are available without the members *lost*.

    A cluster in memory has one copy of each partition, on its owner.

    :param copying: the members that do not count for a group, because they lack a snapshot.
    """
    copies = None if topology.settings.durable else 1
    available = at_risk = 0
    awaited: set[str] = set()
    for partition, row in enumerate(topology.placement.replicas):
        holders = row[:copies]
        alive = {name for name in holders if name not in lost}
        lacking = alive.intersection(
            copying.get(topology.row_of(partition).id, ()) if copying else ()
        )
        left, needed = len(alive - lacking), majority(len(holders))
        available += left >= needed
        at_risk += left == needed and left < len(holders)
        if left < needed <= len(alive):
            awaited |= lacking
    total = len(topology.placement.replicas)
    available_text = f"{available} of {total} partitions are available to this node"
    if available < total:
        remedies = [f"start {', '.join(sorted(lost))}", "repair the network"] if lost else []
        if awaited:
            remedies.append(f"wait for the snapshot for {names(awaited)}")
        advice = ", or ".join(remedies)
        return f"{available_text}; the others need a majority of their replicas: {advice}"
    warning = f", but {at_risk} of them can stop if it loses another member"
    return f"{available_text}{warning if at_risk else ''}"
