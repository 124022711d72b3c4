"""Members that are suspect or dead, as the members say together.

Each node reports what it has heard by gossip, some of them late. The timeline says each thing once.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final

from kvtwist.core.events import Event
from kvtwist.core.timeline.episodes import Episode, Episodes
from kvtwist.core.words import names

LATE_SECONDS: Final = 1.0
"""Gossip reaches all members in this time, and a new suspicion needs longer. So a suspicion that
comes so soon after a refutation is an old one."""
RESTART_SECONDS: Final = 3.0
"""A member that was started again needs about so long to hear that it is accused, and to answer."""


class Suspicion(Episode):
    """Members are suspect, or dead.

    :param subject: which of both.
    :ivar accusers: for each of these members, according to whom.
    """

    def __init__(self, at_seconds: float, *subject: str) -> None:
        super().__init__(at_seconds, *subject)
        (self.kind,) = subject
        self.accusers: dict[str, set[str]] = {}

    def text(self) -> str:
        alike: dict[tuple[str, ...], list[str]] = {}
        for member, accusers in self.accusers.items():
            alike.setdefault(tuple(sorted(accusers)), []).append(member)
        return " ".join(
            f"{names(members)} {'is' if len(members) == 1 else 'are'} {self.kind}"
            f"{f', according to {names(accusers)}' if accusers else ''}."
            for accusers, members in alike.items()
        )


class Refutation(Episode):
    """Members that were suspect or dead are alive."""

    kind = "contradicted"
    level = "good"

    def __init__(self, at_seconds: float) -> None:
        super().__init__(at_seconds)
        self.members: set[str] = set()

    def text(self) -> str:
        if not self.members:
            return ""
        it_is = "it is" if len(self.members) == 1 else "they are"
        return f"{names(self.members)} refuted the suspicion: {it_is} alive."


class Suspicions:
    """Which members are suspect or dead."""

    def __init__(self, episodes: Episodes) -> None:
        self._episodes = episodes
        self._accused: dict[str, Suspicion] = {}
        self._trusted_until: dict[str, float] = {}
        self._refutations: dict[str, Refutation] = {}

    def accused(self, event: Event, accusers: Iterable[str]) -> None:
        """A member is suspect or dead."""
        member, at_seconds = event.fields["member"], event.at_seconds
        if at_seconds < self._trusted_until.get(member, -math.inf):
            return
        known = self._accused.get(member)
        if known is not None and known.kind == event.kind:
            is_news = known.is_near(at_seconds)  # there may be more accusers
        else:
            is_news = known is None or event.kind == "dead"
        if is_news:
            suspicion = self._episodes.grow(Suspicion(at_seconds, event.kind))
            suspicion.accusers.setdefault(member, set()).update(accusers)
            self._accused[member] = suspicion

    def refuted(self, event: Event) -> None:
        """A member is neither suspect nor dead any more."""
        member = event.fields["member"]
        if self._accused.pop(member, None) is not None:
            self._trusted_until[member] = event.at_seconds + LATE_SECONDS
            self._refutations[member] = self._episodes.grow(Refutation(event.at_seconds))
            self._refutations[member].members.add(member)

    def started(self, member: str, at_seconds: float) -> None:
        """A member was started again. The timeline says so, and that is enough."""
        was_accused = self._accused.pop(member, None) is not None
        self._trusted_until[member] = at_seconds + (
            RESTART_SECONDS if was_accused else LATE_SECONDS
        )
        # Its own events can come after those of the others: the reader has to connect again.
        told = self._refutations.pop(member, None)
        if told is not None and told.last_seconds > at_seconds - LATE_SECONDS:
            told.members.discard(member)
            self._episodes.changed(told)
