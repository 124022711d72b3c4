"""Resolves host names, so that slow or silent DNS only delays a connection (T12).

* All links on an event loop share one lookup for each name. It outlives the attempt that began it,
  because glibc waits 5 s for a dead name server, and a lookup cannot be cancelled.
* A name keeps its last good addresses. They serve while its lookups fail or are slow.
* Lookups run on threads of their own, which do not keep the process from ending. A resolver that
  the program has installed in its reactor is used instead.
"""

from __future__ import annotations

import os
import socket
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, ClassVar, Final, TypeAlias
from weakref import WeakKeyDictionary

from twisted.internet.defer import TimeoutError
from twisted.internet.interfaces import IAddress, IHostResolution, IResolutionReceiver
from twisted.logger import Logger
from zope.interface import implementer

from kvtwist.errors import NotSent
from kvtwist.runtime.waiting import Waiters

LOOKUPS_MAX: Final = 16
"""At once, on one event loop. Other names wait."""
IDLE_NAMES_MAX: Final = 1024
"""Beyond these, the names that were not asked for the longest are forgotten."""

_Found: TypeAlias = Callable[[list[str]], None]

_log = Logger(namespace="kvtwist.wire")


class Unresolved(NotSent):
    """The name of the node is still being looked up."""


class SlowLookup(Exception):
    """The lookup goes on, and the name has no earlier address."""


@dataclass(slots=True, eq=False)
class _Name:
    """:ivar hosts: the last good IP addresses.
    :ivar is_asked: whether a lookup is running, or waits for its turn.
    :ivar is_slow: whether the running lookup or the last one has taken longer than callers wait.
    """

    text: str
    hosts: list[str] = field(default_factory=list)
    waiting: Waiters[None] = field(default_factory=Waiters)
    is_asked: bool = False
    is_slow: bool = False
    patience_seconds: float = 0.0


class Names:
    """The host names of one event loop. They refer to it only during a lookup."""

    _by_loop: ClassVar[WeakKeyDictionary[Any, Names]] = WeakKeyDictionary()

    def __init__(self) -> None:
        self._pid = os.getpid()
        self._names: dict[str, _Name] = {}
        self._queue: deque[tuple[Any, _Name]] = deque()
        self._running = 0

    @classmethod
    def of(cls, reactor: Any) -> Names:
        """Each client on an asyncio loop has its own reactor. A fork ends the running lookups."""
        loop = getattr(reactor, "loop", reactor)
        names = cls._by_loop.get(loop)
        if names is None or names._pid != os.getpid():
            names = cls._by_loop[loop] = cls()
        return names

    async def resolve(self, reactor: Any, text: str, seconds: float) -> list[str]:
        """The IP addresses of a name; none if it has never had any.

        :raises SlowLookup: after *seconds*.
        """
        name = self._names[text] = self._names.pop(text, _Name(text))
        if len(self._names) > IDLE_NAMES_MAX:
            self._forget_oldest()
        name.patience_seconds = seconds
        if name.is_slow and name.hosts:
            self._ask(reactor, name)
            return name.hosts
        answered = name.waiting.wait()
        self._ask(reactor, name)
        try:
            await answered.addTimeout(seconds, reactor)
        except TimeoutError:
            name.is_slow = True
            if not name.hosts:
                raise SlowLookup(text) from None
        return name.hosts

    def refresh(self, reactor: Any, text: str) -> None:
        """Begin a lookup of a name that was resolved before, and will soon be needed again."""
        if name := self._names.get(text):
            self._ask(reactor, name)

    def _forget_oldest(self) -> None:
        oldest = next(iter(self._names.values()))
        if not oldest.is_asked:
            del self._names[oldest.text]

    def _ask(self, reactor: Any, name: _Name) -> None:
        if not name.is_asked:
            name.is_asked = True
            self._queue.append((reactor, name))
            self._look_up_next()

    def _look_up_next(self) -> None:
        if not self._queue or self._running >= LOOKUPS_MAX:
            return
        reactor, name = self._queue.popleft()
        began = reactor.seconds()
        self._running += 1

        def found(hosts: list[str]) -> None:
            self._running -= 1
            name.hosts, name.is_asked = [*dict.fromkeys(hosts)] or name.hosts, False
            name.is_slow = reactor.seconds() - began > name.patience_seconds
            self._look_up_next()
            name.waiting.wake(None)

        try:
            resolver = reactor.nameResolver
            if type(resolver).__name__ == "GAIResolver":  # the default, whose class is private
                _look_up_on_thread(reactor, name.text, found)
            else:
                resolver.resolveHostName(_Receiver(found), name.text)
        except Exception:  # no thread can start, or the program's resolver is broken
            _log.failure("{name} cannot be looked up", name=name.text)
            reactor.callLater(0, found, [])


def _look_up_on_thread(reactor: Any, name: str, found: _Found) -> None:
    def look_up() -> None:
        hosts: list[str] = []
        try:
            rows = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
            hosts = [str(address[0]) for *_, address in rows]
        except OSError, UnicodeError:
            pass
        finally:
            with suppress(RuntimeError):  # the event loop was closed meanwhile
                reactor.callFromThread(found, hosts)

    threading.Thread(target=look_up, name="kvtwist-dns", daemon=True).start()


@implementer(IResolutionReceiver)
class _Receiver:
    def __init__(self, found: _Found) -> None:
        self._found = found
        self._hosts: list[str] = []

    def resolutionBegan(self, resolutionInProgress: IHostResolution) -> None:
        """Twisted's resolutions raise if they are cancelled, so it is not kept."""

    def addressResolved(self, address: IAddress) -> None:
        self._hosts.append(address.host)  # type: ignore[attr-defined]

    def resolutionComplete(self) -> None:
        self._found(self._hosts)
