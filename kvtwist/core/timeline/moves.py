"""Partitions that get copies on other nodes, or new copies in place of those that have stopped.

The leader of a partition makes each step: it adds a copy, lets it vote, and removes the old one. If
another node becomes the leader, it makes the next step. So the events of one move can come from
several nodes.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from kvtwist.core.cluster.topology import PARTITIONS_MAX
from kvtwist.core.events import Event
from kvtwist.core.timeline.episodes import Episode, Episodes
from kvtwist.core.words import duration, partitions, size

MOVES_PAUSE_SECONDS: Final = 5.0
"""Partitions move one after the other. After a longer pause, the next move is a new item."""
MOVES_SECONDS: Final = 60.0
"""After so long it is a new item anyway. So the log of a long change has a line each minute."""
DETAILS_MAX: Final = 100


@dataclass(slots=True)
class NewCopy:
    """A copy of one partition, which a node gets.

    :ivar began_seconds: when the leader began to fill it.
    :ivar stopped: the node whose copy had stopped before. This one takes its place.
    :ivar size_bytes: of the snapshot; 0 if there was none, because the log was short.
    :ivar voted_seconds: since when it is complete and votes; 0 before that.
    :ivar left: the node that gave up its copy for this one.
    """

    began_seconds: float
    stopped: str = ""
    size_bytes: int = 0
    voted_seconds: float = 0.0
    left: str = ""
    left_seconds: float = 0.0
    is_cancelled: bool = False

    @property
    def is_under_way(self) -> bool:
        return not self.voted_seconds and not self.is_cancelled


class Moves(Episode):
    """A node gets copies of some partitions.

    :param subject: the node.
    :ivar copies: by partition.
    """

    kind = "move"
    seconds_max = MOVES_SECONDS

    def __init__(self, at_seconds: float, *subject: str) -> None:
        super().__init__(at_seconds, *subject)
        self.copies: dict[int, NewCopy] = {}

    @property
    def is_under_way(self) -> bool:
        return any(copy.is_under_way for copy in self.copies.values())

    def is_near(self, at_seconds: float) -> bool:
        is_soon = self.is_under_way or at_seconds <= self.last_seconds + MOVES_PAUSE_SECONDS
        return is_soon and at_seconds <= self.at_seconds + self.seconds_max

    def text(self) -> str:
        (to,) = self.subject
        alike: dict[tuple[str, str], list[int]] = {}
        for partition, copy in self.copies.items():
            alike.setdefault(_state(copy), []).append(partition)
        return " ".join(
            _sentence(to, state, other, numbers) for (state, other), numbers in alike.items()
        )

    def took_seconds(self) -> float:
        return 0.0 if self.is_under_way else self.last_seconds - self.at_seconds

    def details(self) -> tuple[str, ...]:
        (to,) = self.subject
        done = [(number, copy) for number, copy in self.copies.items() if copy.voted_seconds]
        lines = [f"Partition {number}: {_steps(to, copy)}" for number, copy in sorted(done)]
        more = len(lines) - DETAILS_MAX
        return (*lines[:DETAILS_MAX], f"And {more} more.") if more > 0 else tuple(lines)


def _state(copy: NewCopy) -> tuple[str, str]:
    """What a copy has in common with others in one sentence, and the other node there."""
    if copy.is_cancelled:
        return "cancelled", ""
    if copy.stopped:
        return "gets" if copy.is_under_way else "has", copy.stopped
    if copy.is_under_way:
        return "copying", ""
    return ("moved", copy.left) if copy.left else ("votes", "")


def _sentence(to: str, state: str, other: str, numbers: Collection[int]) -> str:
    listed, is_one = partitions(numbers), len(numbers) == 1
    match state:
        case "cancelled":
            return f"{to} does not get a replica of {listed} after all."
        case "copying":
            return f"{to} gets a replica of {listed}."
        case "votes":
            return f"{to} has an up-to-date replica of {listed} now, and votes in elections."
        case "moved":
            moved = f"{listed[0].upper()}{listed[1:]} {'has' if is_one else 'have'} moved"
            return f"{moved} from {other} to {to}."
        case _:
            new = "a new replica" if is_one else "new replicas"
            old = "the one" if is_one else "those"
            where = "" if other == to else f" on {other}"
            stopped = f"{old}{where} that {'has' if is_one else 'have'} stopped"
            return f"{to} {state} {new} of {listed}, in place of {stopped}."


def _steps(to: str, copy: NewCopy) -> str:
    """For example ``node-4 had all data (3 MB) after 0.9 s. node-1 gave up its copy after 2 s.``"""
    sent = f" ({size(copy.size_bytes)})" if copy.size_bytes else ""
    text = f"{to} had all data{sent} after {duration(copy.voted_seconds - copy.began_seconds)}."
    if copy.left:
        left_seconds = copy.left_seconds - copy.began_seconds
        text += f" {copy.left} gave up its replica after {duration(left_seconds)}."
    return text


class Removals(Episode):
    """A node has no copy of some partitions any more. The timeline does not know of a new one: one
    node alone does not see all steps.

    :param subject: the node.
    """

    kind = "move"

    def __init__(self, at_seconds: float, *subject: str) -> None:
        super().__init__(at_seconds, *subject)
        self.partitions: set[int] = set()

    def text(self) -> str:
        (node,) = self.subject
        return f"{node} has no replica of {partitions(self.partitions)} any more."


class Memberships:
    """Which partitions get other copies, and what the timeline says about it."""

    def __init__(self, episodes: Episodes) -> None:
        self._episodes = episodes
        self._moves: dict[int, dict[str, Moves]] = {}  # by partition and node: the latest moves
        self._stopped: dict[int, str] = {}  # by partition: the node whose copy has stopped

    def stopped(self, node: str, partition: int) -> None:
        """A copy has stopped because of an error."""
        if 0 <= partition < PARTITIONS_MAX:
            self._stopped[partition] = node

    def started(self, node: str) -> None:
        """*node* has started again, and so have its copies."""
        self._stopped = {number: each for number, each in self._stopped.items() if each != node}

    def changed(self, event: Event) -> None:
        """A leader has changed the copies of its partition."""
        fields, at_seconds = event.fields, event.at_seconds
        partition, member, change = fields["partition"], fields["member"], fields["change"]
        if not 0 <= partition < PARTITIONS_MAX:
            return
        if change == "add":
            self._added(partition, member, at_seconds)
        elif change == "promote":
            moves = self._moves.get(partition, {}).get(member)
            if moves is None:  # the event of another leader is missing
                moves = self._added(partition, member, at_seconds)
            moves.copies[partition].voted_seconds = at_seconds
            self._grow(moves, at_seconds)
        elif change == "remove":
            self._removed(partition, member, at_seconds)

    def copied(self, partition: int, to: str, size_bytes: int) -> bool:
        """A snapshot has arrived. Returns whether it belongs to a new copy."""
        moves = self._moves.get(partition, {}).get(to)
        if moves is None or not moves.copies[partition].is_under_way:
            return False
        moves.copies[partition].size_bytes = size_bytes
        return True

    def _added(self, partition: int, member: str, at_seconds: float) -> Moves:
        current = self._moves.get(partition, {})
        under_way = {
            to: moves for to, moves in current.items() if moves.copies[partition].is_under_way
        }
        self._moves[partition] = under_way
        if member not in under_way:
            under_way[member] = moves = self._episodes.grow(Moves(at_seconds, member))
            moves.copies[partition] = NewCopy(at_seconds, self._stopped.pop(partition, ""))
        return under_way[member]

    def _removed(self, partition: int, member: str, at_seconds: float) -> None:
        if self._stopped.get(partition) == member:
            return  # the next copy takes its place
        current = self._moves.get(partition, {})
        if member in current and current[member].copies[partition].is_under_way:
            moves = current.pop(member)
            moves.copies[partition].is_cancelled = True
            self._grow(moves, at_seconds)
            return
        for moves in current.values():
            copy = moves.copies[partition]
            if not copy.left and not copy.stopped:
                copy.left, copy.left_seconds = member, at_seconds
                self._grow(moves, at_seconds)
                return
        self._episodes.grow(Removals(at_seconds, member)).partitions.add(partition)

    def _grow(self, moves: Moves, at_seconds: float) -> None:
        moves.note(at_seconds)
        self._episodes.changed(moves)
