"""Wakes blocking queries when their keys may have changed.

A node parks only so many requests. So many subjects share few watches: the first have their own,
later ones that of their top folder, and the rest that of all keys.

**Invariant:** an alarm rings after each change that follows its setting. A watch that has begun or
failed may have missed some, so it rings all its alarms.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import aclosing, contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, TypeAlias

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater

from kvtwist.errors import KvtwistError
from kvtwist.proxies.http.consul.store import Store

WATCHES_MAX: Final = 32
"""The most watches for single subjects. As many more are allowed for top folders."""
LINGER_SECONDS: Final = 5.0
"""A watch outlasts its alarms, because most clients ask again at once."""
PAUSE_SECONDS: Final = 1.0

Alarm: TypeAlias = Deferred[None]


class Subject(NamedTuple):
    """A key, or all keys with a prefix."""

    key: bytes
    is_prefix: bool = False


@dataclass(slots=True)
class _Feed:
    """:ivar lengths: of the prefixes in *alarms*."""

    prefix: bytes
    alarms: dict[Subject, dict[Alarm, None]] = field(default_factory=dict)
    lengths: Counter[int] = field(default_factory=Counter)
    running: Any = None
    ending: Any = None

    def ring(self, subjects: Iterable[Subject]) -> None:
        for alarm in [each for subject in subjects for each in self.alarms.get(subject, ())]:
            ring(alarm)


def ring(alarm: Alarm) -> None:
    if not alarm.called:
        alarm.callback(None)


class Alarms:
    """The alarms of one proxy, and their watches."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._layout = store.layout
        self._feeds: dict[bytes, _Feed] = {}

    @contextmanager
    def set(self, subjects: Iterable[Subject]) -> Iterator[Alarm]:
        """:param subjects: none comes twice."""
        alarm: Alarm = Deferred()
        feeds = [(each, self._add(each, alarm)) for each in subjects]
        try:
            yield alarm
        finally:
            for subject, feed in feeds:
                self._remove(feed, subject, alarm)

    def stop(self) -> None:
        """Ring all alarms. None may be set afterwards."""
        for feed in [*self._feeds.values()]:
            self._end(feed)
            feed.ring(feed.alarms)

    def _add(self, subject: Subject, alarm: Alarm) -> _Feed:
        prefix = self._prefix_for(subject.key)
        if (feed := self._feeds.get(prefix)) is None:
            feed = self._feeds[prefix] = _Feed(prefix)
            feed.running = Deferred.fromCoroutine(self._follow(feed))
        _cancel(feed.ending)
        feed.alarms.setdefault(subject, {})[alarm] = None
        if subject.is_prefix:
            feed.lengths[len(subject.key)] += 1
        return feed

    def _remove(self, feed: _Feed, subject: Subject, alarm: Alarm) -> None:
        del feed.alarms[subject][alarm]
        if subject.is_prefix:
            feed.lengths -= Counter([len(subject.key)])
        if not feed.alarms[subject]:
            del feed.alarms[subject]
        if not feed.alarms and feed.prefix in self._feeds:
            feed.ending = self._store.reactor.callLater(LINGER_SECONDS, self._end, feed)

    def _end(self, feed: _Feed) -> None:
        del self._feeds[feed.prefix]
        _cancel(feed.ending)
        feed.running.cancel()

    def _prefix_for(self, key: bytes) -> bytes:
        root = self._layout.prefix
        if key.startswith(self._layout.hidden):
            return self._layout.sessions
        folder = key[: key.find(b"/", len(root)) + 1] or root
        for prefix, most in ((key, WATCHES_MAX), (folder, 2 * WATCHES_MAX)):
            if prefix in self._feeds or len(self._feeds) < most:
                return prefix
        return root

    async def _follow(self, feed: _Feed) -> None:
        with suppress(CancelledError):
            while True:
                with suppress(KvtwistError):
                    await self._watch(feed)
                await deferLater(self._store.reactor, PAUSE_SECONDS)
                feed.ring(feed.alarms)

    async def _watch(self, feed: _Feed) -> None:
        hidden = self._layout.hidden
        async with aclosing(self._store.client.watch(feed.prefix)) as watch:
            await watch
            feed.ring(feed.alarms)
            async for _, key, _, _ in watch:
                if key.startswith(hidden) == feed.prefix.startswith(hidden):
                    feed.ring([Subject(key), *(Subject(key[:n], True) for n in feed.lengths)])


def _cancel(timer: Any) -> None:
    if timer is not None and timer.active():
        timer.cancel()
