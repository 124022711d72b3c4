"""The items of the timeline, and how they grow."""

from __future__ import annotations

from collections import deque
from typing import Final, NamedTuple, TypeVar

EPISODES_MAX: Final = 100
"""So many episodes can still change. Older ones are forgotten."""
PAUSE_SECONDS: Final = 1.5
"""After a longer pause, the same thing is a new episode."""
REPEAT_SECONDS: Final = 0.25
"""An item that grows is given again after so long at the earliest. Elections of thousands of
partitions would otherwise give thousands of long items."""
EPISODE_SECONDS: Final = 10.0
"""After so long it is a new episode anyway, for example if a node crashes again and again."""


class TimelineItem(NamedTuple):
    """One thing that happened, in words.

    :ivar at_seconds: when it began, on the clock of the events.
    :ivar kind: for programs, for example "election".
    :ivar level: "info", "good", "warn" or "bad". ("act" is what a person did: others add that.)
    :ivar text: one or more sentences. Empty: the item was a mistake, so remove it.
    :ivar took_seconds: 0 if it took no time.
    :ivar details: more sentences, for example one for each partition.
    :ivar why: an explanation of this item. The page has one for each kind, too.
    :ivar facts: what *text* says, as names and JSON values. Only prefix deletes have them.
    """

    id: int
    at_seconds: float
    kind: str
    level: str
    text: str
    took_seconds: float = 0.0
    details: tuple[str, ...] = ()
    why: str = ""
    facts: tuple[tuple[str, object], ...] = ()


class Episode:
    """An item that can still grow. There is a class for each kind of sentence.

    :param subject: events of the same class and subject belong together, if there is no pause
        between them.
    """

    kind = ""
    level = "info"
    hold_seconds = 0.0
    """The item appears so much later, because its first event can mislead."""
    seconds_max = EPISODE_SECONDS
    is_routine = False
    """Whether programs can cause any number of these. They push out only each other."""

    def __init__(self, at_seconds: float, *subject: str) -> None:
        self.id = 0
        self.at_seconds = at_seconds
        self.last_seconds = at_seconds
        self.subject = subject

    def text(self) -> str:
        raise NotImplementedError

    def took_seconds(self) -> float:
        return 0.0

    def details(self) -> tuple[str, ...]:
        return ()

    def facts(self) -> tuple[tuple[str, object], ...]:
        return ()

    def is_near(self, at_seconds: float) -> bool:
        """Whether an event at this time can belong to this episode."""
        earliest_seconds = self.at_seconds - PAUSE_SECONDS
        latest_seconds = min(self.last_seconds + PAUSE_SECONDS, self.at_seconds + self.seconds_max)
        return earliest_seconds <= at_seconds <= latest_seconds

    def note(self, at_seconds: float) -> None:
        """An event belongs to this episode."""
        self.at_seconds = min(self.at_seconds, at_seconds)
        self.last_seconds = max(self.last_seconds, at_seconds)


AnyEpisode = TypeVar("AnyEpisode", bound=Episode)


class Episodes:
    """The latest episodes, and which of them have changed."""

    def __init__(self) -> None:
        self._episodes: dict[int, Episode] = {}
        self._latest: dict[tuple[type[Episode], tuple[str, ...]], Episode] = {}
        self._changed: set[int] = set()
        self._told: dict[int, TimelineItem] = {}
        self._told_seconds: dict[int, float] = {}
        self._last_id = 0
        self._acts_seconds: deque[float] = deque(maxlen=EPISODES_MAX)

    def interrupt(self, at_seconds: float) -> None:
        """A person acts. What follows must not join an episode that has begun before."""
        self._acts_seconds.append(at_seconds)

    def continues(self, episode: Episode, at_seconds: float) -> bool:
        """Whether an event at this time belongs to *episode*."""
        is_interrupted = any(episode.at_seconds < each <= at_seconds for each in self._acts_seconds)
        return episode.is_near(at_seconds) and not is_interrupted

    def revise(self) -> None:
        """News about the past may change the words of any episode."""
        self._changed.update(self._episodes)

    def grow(self, episode: AnyEpisode) -> AnyEpisode:
        """The episode to which an event belongs: an earlier one of the same class and subject, or
        else this new *episode*."""
        key = type(episode), episode.subject
        found = self._latest.get(key)
        if isinstance(found, type(episode)) and self.continues(found, episode.at_seconds):
            found.note(episode.at_seconds)
            episode = found
        else:
            self._latest[key] = episode
        self.changed(episode)
        return episode

    def changed(self, episode: Episode) -> None:
        if not episode.id:
            self._last_id += 1
            episode.id = self._last_id
            self._episodes[episode.id] = episode
            if len(self._episodes) > EPISODES_MAX:
                alike = [
                    each
                    for each in self._episodes.values()
                    if each.is_routine == episode.is_routine
                ]
                if len(alike) > EPISODES_MAX:
                    self._forget(self._episodes.pop(alike[0].id))
        if episode.id in self._episodes:
            self._changed.add(episode.id)

    def _forget(self, episode: Episode) -> None:
        self._changed.discard(episode.id)
        self._told.pop(episode.id, None)
        self._told_seconds.pop(episode.id, None)
        key = type(episode), episode.subject
        if self._latest.get(key) is episode:
            del self._latest[key]

    def take(self, now_seconds: float) -> list[TimelineItem]:
        """The items that are new or have changed since the last call, by their times."""
        items = []
        for id in sorted(self._changed):
            episode = self._episodes[id]
            due_seconds = episode.at_seconds + episode.hold_seconds
            if id in self._told_seconds:
                due_seconds = max(due_seconds, self._told_seconds[id] + REPEAT_SECONDS)
            if now_seconds < due_seconds:
                continue
            self._changed.discard(id)
            item = TimelineItem(
                id,
                episode.at_seconds,
                episode.kind,
                episode.level,
                episode.text(),
                round(episode.took_seconds(), 2),
                episode.details(),
                facts=episode.facts(),
            )
            told = self._told.get(id)
            if item != told and (item.text or told is not None):
                self._told[id] = item
                self._told_seconds[id] = now_seconds
                items.append(item)
        return sorted(items, key=lambda item: (item.at_seconds, item.id))
