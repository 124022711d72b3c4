"""Knows which partitions seem to be down, so that their calls take no places from other calls.

There are two kinds of evidence, and neither costs a request:

1. The client reaches no majority of the partition's replicas.
2. A coordinator has lately reported that a transaction got no vote from the partition. That also
   shows a stalled disk, or a cut between nodes.

An overload also makes members silent and votes late. So while a node is busy, only lost connections
count. All this is a hint: it decides where a call waits, and never whether it is tried.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from kvtwist.client.sending.leaders import LeaderGuesses
from kvtwist.client.sending.request import Request
from kvtwist.errors import KvtwistError, Unavailable

REPORT_SECONDS: Final = 5.0
"""A coordinator's report counts for so long, or until a transaction commits in the partition. With
a shorter time, blocked transactions return to the windows of other writes during an outage."""


class Outages:
    """The partitions that one client takes to be down."""

    def __init__(self, leaders: LeaderGuesses) -> None:
        self._leaders = leaders
        self._links = leaders.links
        self._seconds = leaders.links.timeouts.seconds
        self._reported_until: dict[int, float] = {}

    def lacks_quorum(self, numbers: Iterable[int]) -> bool:
        """Whether the client reaches too few replicas of one of these partitions."""
        lost = self.lost_members()
        return bool(lost) and bool(self._without_quorum(numbers, lost))

    def find_down(self, keys: Iterable[bytes], beside: Iterable[bytes]) -> set[int]:
        """Return the partitions of *keys* that are down, or none if one of *beside* is down too.

        Reports count only if the client reaches a majority in all these partitions.
        """
        lost, reported = self.lost_members(), self.reported()
        if not (lost or reported) or not self._leaders.partitions:
            return set()
        numbers, others = self._numbers(keys), self._numbers(beside)
        for down in (self._without_quorum(numbers | others, lost), reported):
            if down & others:
                return set()
            if down & numbers:
                return down & numbers
        return set()

    def blocks(self, request: Request) -> bool:
        """Whether *request* would wait for a partition, and so hardly load its node."""
        if request.window is not None and request.window.is_outage:
            return True
        keys, lost = request.all_keys or [request.key], self.lost_members()
        return bool(lost) and bool(self._without_quorum(self._numbers(keys), lost))

    def lost_members(self) -> set[str]:
        """Return the names of the members that have no connection, or are silent."""
        return {
            each.member
            for each in self._links.all()
            if each.is_down or (each.link.silence.is_noted and not self._is_any_node_busy())
        }

    def reported(self) -> set[int]:
        """Return the partitions whose votes have lately been missing."""
        if not self._reported_until or self._is_any_node_busy():
            return set()
        now = self._seconds()
        self._reported_until = {at: end for at, end in self._reported_until.items() if end > now}
        return {*self._reported_until}

    def note_failure(self, keys: Iterable[bytes], error: KvtwistError) -> Collection[int]:
        """Learn from a failed attempt of a transaction. Return the partitions that did not vote."""
        if not isinstance(error, Unavailable) or not error.missing_votes:
            return ()
        missing = [each for each in self._numbers(keys) if each in error.missing_votes]
        self._reported_until |= dict.fromkeys(missing, self._seconds() + REPORT_SECONDS)
        return missing

    def note_commit(self, keys: Iterable[bytes]) -> None:
        for number in self._numbers(keys) if self._reported_until else ():
            self._reported_until.pop(number, None)

    def _numbers(self, keys: Iterable[bytes]) -> set[int]:
        return {self._leaders.locate(key).number for key in keys}

    def _without_quorum(self, numbers: Iterable[int], lost: set[str]) -> set[int]:
        known, found = self._leaders.maps.current, set[int]()
        if known is None or known.engine:
            return found
        for number in numbers:
            needed = known.replicas[number][: None if known.settings.durable else 1]
            if 2 * sum([each.name in lost for each in needed]) >= len(needed):
                found.add(number)
        return found

    def _is_any_node_busy(self) -> bool:
        return any(each.is_busy for each in self._links.connected_links())
