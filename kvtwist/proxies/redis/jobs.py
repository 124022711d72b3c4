"""A job is what takes effect at once: a command, a ``MULTI``, a script, or a run of a pipeline."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, TypeAlias

from kvtwist.client import Observation
from kvtwist.proxies.redis.commands.declaration import Call
from kvtwist.proxies.redis.resp import Reply
from kvtwist.proxies.redis.view import Unread, View

KEYS_MAX: Final = 1024
"""The most keys of a job, and so of a transaction of the cluster."""

Replies: TypeAlias = list[Reply] | None
"""One for each call of a job; ``None`` if a watched key has changed."""


class Watched:
    """The keys that a connection has given to ``WATCH``, with their versions.

    A key that was created and deleted again has version 0 as before. So ``EXEC`` has the `absent`
    keys confirmed. Gateways cannot tell, so each later command of the connection checks its keys,
    too: what it has seen or done in between aborts the ``EXEC``.
    """

    __slots__ = ("absent", "has_changed", "versions")

    def __init__(self) -> None:
        self.versions: dict[bytes, int] = {}
        self.absent: dict[bytes, Observation] = {}
        self.has_changed = False

    def add(self, found: Mapping[bytes, Observation]) -> None:
        self.versions |= {key: each.version for key, each in found.items()}
        self.absent |= {key: each for key, each in found.items() if not each.version}

    def check_absent(self, found: Mapping[bytes, Observation]) -> None:
        self.has_changed |= not all(found[key].confirms(each) for key, each in self.absent.items())

    def check(self, view: View, keys: Iterable[bytes]) -> None:
        self.has_changed = not self.holds(view, keys)

    def holds(self, view: View, keys: Iterable[bytes]) -> bool:
        if self.has_changed:
            return False
        versions = self.versions
        return all(view.version(key) == versions[key] for key in keys if key in versions)


class Job:
    """Calls that run on one view.

    :ivar watched: of a connection that watches keys.
    :ivar is_exec: whether the calls run only if no watched key has changed.
    :ivar keys: all that it may use, sorted.
    """

    __slots__ = ("calls", "is_exec", "keys", "watched", "writes")

    def __init__(
        self, calls: Sequence[Call], watched: Watched | None = None, is_exec: bool = False
    ) -> None:
        self.calls = calls
        self.watched = watched
        self.is_exec = is_exec
        self.writes = False
        keys = set(watched.versions if watched is not None and is_exec else ())
        for call in calls:
            keys.update(call.keys)
            self.writes |= call.writes
        self.keys = tuple(sorted(keys))

    def size_bytes(self) -> int:
        """The size of the job's arguments. Most commands write no more than that."""
        return sum(len(word) for call in self.calls for word in call.arguments)

    def keys_to_read(self, now_ms: int) -> Sequence[bytes]:
        """Its keys, without those that it only overwrites."""
        if len(self.keys) == 1 or self.watched is not None:
            return self.keys
        return [key for call in self.calls if _reads(call, now_ms) for key in call.keys]


def _reads(call: Call, now_ms: int) -> bool:
    try:
        if call.keys:  # a script reads its keys before it runs
            call.run(View({}, now_ms))
    except Unread:
        return True
    return False
