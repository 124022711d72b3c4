"""Sentences about a single node: its start and stop, its disk, its copies and its limits."""

from __future__ import annotations

import math
from typing import Final

from kvtwist.core.events import CPU, DISK, OVERLOAD_REASONS
from kvtwist.core.timeline.episodes import Episode
from kvtwist.core.words import duration, names, partitions, read_rate, size

REASON_CHARACTERS_MAX: Final = 300


class Bootstrap(Episode):
    """The cluster was founded. The events of some founders may be missing."""

    kind = "started"

    def text(self) -> str:
        return "The cluster was bootstrapped."


class Joining(Episode):
    """Nodes have become members of the cluster."""

    kind = "started"
    level = "good"

    def __init__(self, at_seconds: float) -> None:
        super().__init__(at_seconds)
        self.nodes: set[str] = set()
        self.rolled_back: set[str] = set()

    def text(self) -> str:
        have = "has" if len(self.nodes) == 1 else "have"
        text = f"{names(self.nodes)} {have} joined the cluster."
        if self.rolled_back:
            text += f" The data directory of {names(self.rolled_back)} was an old copy."
        return text


class LayoutSwitch(Episode):
    """A switch of the Raft groups has ended.

    :param subject: the layout now, and "done" or "cancelled".
    """

    kind = "layout"

    def __init__(self, at_seconds: float, *subject: str) -> None:
        super().__init__(at_seconds, *subject)
        self.level = "info" if subject[1] == "done" else "warn"

    def text(self) -> str:
        groups, result = self.subject
        layout = "share one Raft log" if groups == "one" else "each have their own Raft log"
        if result == "done":
            return f"The partitions {layout} now."
        return f"The partitions still {layout}: a member was not ready for the switch in time."


class Stopping(Episode):
    """Nodes were asked to stop."""

    kind = "stopping"

    def __init__(self, at_seconds: float) -> None:
        super().__init__(at_seconds)
        self.nodes: set[str] = set()

    def text(self) -> str:
        return f"{names(self.nodes)} {'was' if len(self.nodes) == 1 else 'were'} asked to stop."


class DiskEpisode(Episode):
    """The disk of a node has a problem, or works again.

    :param subject: the node, and the condition of its disk.
    """

    def __init__(self, at_seconds: float, *subject: str) -> None:
        super().__init__(at_seconds, *subject)
        _, condition = subject
        self.reason = ""
        self.bad_seconds = 0.0
        self.kind = "disk ok" if condition == "open" else f"disk {condition}"
        self.level = "good" if condition == "open" else "bad"

    def text(self) -> str:
        node, condition = self.subject
        if condition == "open":
            return f"{node} can write again after {duration(self.bad_seconds)}."
        because = _because(self.reason)
        if condition == "full":
            return f"{node} cannot write{because}. Make room, and it continues by itself."
        return f"{node} stops, because it cannot write{because}."


class DiskSpeedChange(Episode):
    """The disk of a node has become much slower than the others, or is like them again.

    :param subject: the node, and "slow" or "fast".
    """

    def __init__(self, at_seconds: float, *subject: str) -> None:
        super().__init__(at_seconds, *subject)
        self.sync_seconds = self.open_seconds = 0.0
        self.record_us = 0
        self.kind = "disk slow" if subject[1] == "slow" else "disk ok"
        self.level = "good" if self.kind == "disk ok" else "warn"

    def text(self) -> str:
        node, speed = self.subject
        if speed == "fast":
            return f"{node} may lead again: its disk is as fast as the others."
        if self.open_seconds:
            waited = duration(self.open_seconds)
            return f"{node} gives up leadership: a read has waited for its disk for {waited}."
        if self.record_us:
            return f"{node} gives up leadership: its disk reads only {read_rate(self.record_us)}."
        return f"{node} gives up leadership: its syncs take {duration(self.sync_seconds)}."


class LinkSpeedChange(Episode):
    """The link of a node holds up its commits, or is no worse than the others any more.

    :param subject: the node, and "slow" or "ok".
    """

    def __init__(self, at_seconds: float, *subject: str) -> None:
        super().__init__(at_seconds, *subject)
        self.round_trip_seconds = 0.0
        self.kind = "link ok" if subject[1] == "ok" else "link slow"
        self.level = "good" if self.kind == "link ok" else "warn"

    def text(self) -> str:
        node, speed = self.subject
        if speed == "ok":
            return f"{node} may lead again: the links of the others are no better."
        needs = duration(self.round_trip_seconds)
        return f"{node} gives up leadership: a round trip to its followers takes at least {needs}."


class CpuShareChange(Episode):
    """A node gets much less CPU time than the others, or no longer does.

    :param subject: the node, and "starved" or "ok".
    """

    def __init__(self, at_seconds: float, *subject: str) -> None:
        super().__init__(at_seconds, *subject)
        self.share = 0
        self.kind = "cpu ok" if subject[1] == "ok" else "cpu starved"
        self.level = "good" if self.kind == "cpu ok" else "warn"

    def text(self) -> str:
        node, state = self.subject
        if state == "ok":
            return f"{node} may lead again: the others no longer get much more CPU time."
        return f"{node} gives up leadership: it gets only {self.share / 10:g} % of a CPU core."


class DiskSpaceChange(Episode):
    """The free space of a node's disk has fallen under its reserve, or is above it again.

    :param subject: the node, and "low" or "free".
    """

    def __init__(self, at_seconds: float, *subject: str) -> None:
        super().__init__(at_seconds, *subject)
        self.kind = "disk low" if subject[1] == "low" else "disk ok"
        self.level = "good" if self.kind == "disk ok" else "warn"

    def text(self) -> str:
        node, space = self.subject
        if space == "free":
            return f"{node} has its reserve of disk space again."
        return f"{node} is low on disk space, so new values may be refused."


class ReplicaStops(Episode):
    """A node has stopped some of its replicas.

    :param subject: the node and the reason.
    """

    kind = "replica stopped"
    level = "bad"

    def __init__(self, at_seconds: float, *subject: str) -> None:
        super().__init__(at_seconds, *subject)
        self.partitions: set[int] = set()

    def text(self) -> str:
        node, reason = self.subject
        copies = "replica" if len(self.partitions) == 1 else "replicas"
        listed = partitions(self.partitions)
        return f"{node} has stopped its {copies} of {listed}{_because(reason)}."


class Copies(Episode):
    """A node has sent whole partitions to another one.

    :param subject: both nodes.
    """

    kind = "snapshot"

    def __init__(self, at_seconds: float, *subject: str) -> None:
        super().__init__(at_seconds, *subject)
        self.sizes_bytes: dict[int, int] = {}

    def text(self) -> str:
        node, to = self.subject
        return (
            f"{node} has sent {to} a snapshot of {partitions(self.sizes_bytes)} "
            f"({size(sum(self.sizes_bytes.values()))}), because {to} had missed too much."
        )

    def took_seconds(self) -> float:
        return self.last_seconds - self.at_seconds


class FailedCopies(Episode):
    """A node could not send whole partitions to another one.

    :param subject: both nodes and the reason.
    """

    kind = "snapshot"
    level = "warn"

    def __init__(self, at_seconds: float, *subject: str) -> None:
        super().__init__(at_seconds, *subject)
        self.partitions: set[int] = set()

    def text(self) -> str:
        node, to, reason = self.subject
        return (
            f"{node} could not send {to} a snapshot of {partitions(self.partitions)}"
            f"{_because(reason)}. It will try again."
        )


class _Counted(Episode):
    level = "warn"
    seconds_max = math.inf

    def __init__(self, at_seconds: float, *subject: str) -> None:
        super().__init__(at_seconds, *subject)
        self.count = 0

    def took_seconds(self) -> float:
        return self.last_seconds - self.at_seconds


class RefusedEpisode(_Counted):
    """A node refuses requests or connections.

    :param subject: the node and the limit.
    """

    kind = "refused"

    def text(self) -> str:
        node, limit = self.subject
        if limit == DISK:
            why = OVERLOAD_REASONS[DISK]
            return f"{node} has refused {self.count:,} requests, {why}: see kvcli top."
        if limit == CPU:
            return f"{node} is overloaded, and has refused {self.count:,} requests: see kvcli top."
        return f"{node} has refused {self.count:,} requests or connections: over {limit}."


class DroppedEpisode(_Counted):
    """A node drops messages or connections.

    :param subject: the node and the reason.
    """

    kind = "dropped"

    def text(self) -> str:
        node, reason = self.subject
        return f"{node} has dropped {self.count:,} messages or connections{_because(reason)}."


class Missed(_Counted):
    """Some events are missing.

    :param subject: the node.
    """

    kind = "missed"
    level = "info"

    def text(self) -> str:
        (node,) = self.subject
        return f"{self.count:,} earlier events of {node} are missing here."

    def took_seconds(self) -> float:
        return 0.0


def _because(reason: str) -> str:
    """The end of a sentence, without its full stop. Another node has written the reason."""
    return f": {reason[:REASON_CHARACTERS_MAX].rstrip('.')}" if reason else ""
