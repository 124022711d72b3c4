"""What each verb does to the keys that were read. PUT and DELETE are verbs, too. This is pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

BLIND: Final = frozenset({"set", "delete", "delete-tree"})
"""Their effect on a plain key does not depend on it."""
WRITING: Final = BLIND | {"cas", "delete-cas", "lock", "unlock"}
READING: Final = frozenset({"get", "get-or-empty", "get-tree"})
WITH_SESSION: Final = frozenset({"lock", "unlock", "check-session"})
ON_TREES: Final = frozenset({"get-tree", "delete-tree"})
VERBS: Final = WRITING | READING | WITH_SESSION | {"check-index", "check-not-exists"}

UNKNOWN_INDEX: Final = 1
"""No ``cas`` matches it."""
INVALID_SESSION: Final = "invalid session"
"""Patroni looks for these words."""
MISSING_SESSION: Final = "missing session"


class Extras(NamedTuple):
    """What a key has beside its value.

    :ivar behavior: of *session*.
    """

    flags: int = 0
    lock_index: int = 0
    session: str = ""
    behavior: str = ""


PLAIN: Final = Extras()


class Entry(NamedTuple):
    """:ivar index: twice the version."""

    key: bytes
    value: bytes
    extras: Extras = PLAIN
    index: int = UNKNOWN_INDEX  # type: ignore[assignment]


class Operation(NamedTuple):
    """One element of a ``txn``."""

    verb: str
    key: bytes
    value: bytes = b""
    flags: int = 0
    index: int = 0  # type: ignore[assignment]
    session: str = ""


class Outcome(NamedTuple):
    """The results and errors of a request. With any error, nothing has changed.

    :ivar results: each with its verb.
    :ivar errors: each with the number of its operation.
    """

    results: list[tuple[str, Entry]]
    errors: list[tuple[int, str]]


class _Unmet(Exception):
    pass


@dataclass(slots=True)
class View:
    """Keys of one moment, and their changes.

    :ivar behaviors: of the live sessions that want a lock.
    :ivar delayed: the keys that are in their lock-delay.
    :ivar expiring: the keys with a native TTL, which even a write of the same value must clear.
    :ivar always_write: whether every write of the same value is a change, as a ``cas`` always is.
    :ivar kept: the keys that a write left as they were, with their indexes.
    :ivar sessions: must still be alive when the changes are committed.
    """

    entries: dict[bytes, Entry | None]
    behaviors: Mapping[str, str]
    delayed: Sequence[bytes]
    expiring: Collection[bytes]
    always_write: bool = False
    changed: set[bytes] = field(default_factory=set)
    kept: set[bytes] = field(default_factory=set)
    sessions: set[str] = field(default_factory=set)

    def run(self, operations: Sequence[Operation], keys: Collection[bytes]) -> Outcome:
        """All of them, or none. Their trees have only *keys*, and not those of other requests."""
        before = self.entries.copy(), self.changed.copy(), self.kept.copy()
        outcome = Outcome([], [])
        for number, each in enumerate(operations):
            try:
                outcome.results.extend([(each.verb, entry) for entry in self._apply(each, keys)])
            except _Unmet as error:
                outcome.errors.append((number, str(error)))
        if outcome.errors:
            self.entries, self.changed, self.kept = before
        else:
            self.sessions.update([each.session for each in operations if each.session])
        return outcome

    def _apply(self, operation: Operation, keys: Collection[bytes]) -> Iterable[Entry]:
        verb, key = operation[:2]
        if verb in ON_TREES:
            tree = sorted(each for each in keys if each.startswith(key))
            return filter(None, map(self.entries.get if verb in READING else self._delete, tree))
        entry = self.entries[key]
        _check(operation, entry)
        if verb in ("delete", "delete-cas"):
            self._delete(key)
            return ()
        if verb in WRITING:
            extras = self._extras(operation, PLAIN if entry is None else entry.extras)
            new = Entry(key, operation.value, extras)
            must_write = self.always_write or verb == "cas" or key in self.expiring
            if entry and entry[:3] == new[:3] and not must_write:
                self.kept.add(key)
            else:
                entry = self.entries[key] = new
                self.changed.add(key)
        return () if verb == "check-not-exists" else (entry or Entry(key, b"", index=0),)

    def _delete(self, key: bytes) -> None:
        self.entries[key] = None
        self.changed.add(key)

    def _extras(self, operation: Operation, old: Extras) -> Extras:
        verb, key, _, flags, _, session = operation
        if verb == "unlock":
            return Extras(flags, old.lock_index)
        if verb != "lock":
            return Extras(flags, 0, old.session, old.behavior)
        if key in self.delayed:
            raise _Unmet("the key is in the lock-delay of its last holder")
        if session not in self.behaviors:
            raise _Unmet(f'{INVALID_SESSION} "{session}"')
        if old.session not in ("", session):
            raise _Unmet("another session holds the key")
        return Extras(flags, old.lock_index + (not old.session), session, self.behaviors[session])


def _check(operation: Operation, entry: Entry | None) -> None:
    verb, _, _, _, index, session = operation
    if verb in ("lock", "unlock") and not session:
        raise _Unmet(MISSING_SESSION)
    if entry is None:
        if verb in ("get", "unlock", "check-index", "check-session") or (verb == "cas" and index):
            raise _Unmet("the key doesn't exist")
    elif verb in ("cas", "delete-cas", "check-index"):
        if index != entry.index or index == UNKNOWN_INDEX:
            raise _Unmet(f"index is stale: the key is not at {index}")
    elif verb == "check-not-exists":
        raise _Unmet("the key exists")
    elif verb in ("unlock", "check-session") and session != entry.extras.session:
        raise _Unmet("this session does not hold the key")
