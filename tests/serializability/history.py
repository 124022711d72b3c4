"""What clients have asked and found. A plain request is a transaction with one key.

**A key never has the same value twice**, though it can be absent many times. So a condition on a
version is one on a value, and a read names the write that it has seen.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple, TypeAlias

UNKNOWN: Final = math.inf
"""When a transaction without an answer has returned. It can take place at any time, or never."""
PRESENT: Final = True
"""Found in a key that has any value."""


class Not(NamedTuple):
    """Found in a key that is absent, or has another value."""

    value: bytes


Found: TypeAlias = Mapping[bytes, bytes | bool | Not | None]
"""By key: its value, `PRESENT`, `Not`, or ``None`` if it is absent."""
Writes: TypeAlias = Mapping[bytes, bytes | int | None]
"""By key: its new value, a number to add, or ``None`` to delete it."""
Versions: TypeAlias = Mapping[tuple[bytes, bytes], int]
"""By key and value, as far as anybody has seen them."""


class Transaction(NamedTuple):
    """At one moment from *invoked* to *returned* its keys were as *found*, and got *writes*."""

    who: str
    invoked: float
    returned: float
    found: Found
    writes: Writes

    def __str__(self) -> str:
        end = "unknown" if self.returned == UNKNOWN else f"{self.returned:.6f}"
        return f"{self.invoked:.6f} to {end}: {self.who}, found {self.found}, wrote {self.writes}"


class History:
    """:ivar open_writes: how many writes are under way, or have an unknown outcome.
    :ivar clashes: the values that were seen with two versions.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._latest = -math.inf
        self._all: list[Transaction | None] = []
        self._expiries: dict[tuple[bytes, bytes], float] = {}
        self.versions: dict[tuple[bytes, bytes], int] = {}
        self.clashes: list[str] = []
        self.open_writes = 0

    def __len__(self) -> int:
        return len(self._all) + len(self._expiries)

    def now(self) -> float:
        """Later than the last time, also if the clock stands still."""
        self._latest = max(self._clock(), math.nextafter(self._latest, math.inf))
        return self._latest

    def begin(self, who: str, conditions: Found, writes: Writes) -> int:
        """Returns a ticket. The outcome is unknown until `answered` or `not_done`."""
        self._all.append(Transaction(who, self.now(), UNKNOWN, conditions, writes))
        self.open_writes += bool(writes)
        return len(self._all) - 1

    def answered(self, ticket: int, found: Found, writes: Writes) -> None:
        begun = self._close(ticket)
        self._all[ticket] = Transaction(begun.who, begun.invoked, self.now(), found, writes)

    def not_done(self, ticket: int) -> None:
        self._close(ticket)

    def _close(self, ticket: int) -> Transaction:
        begun, self._all[ticket] = self._all[ticket], None
        assert begun is not None and begun.returned == UNKNOWN
        self.open_writes -= bool(begun.writes)
        return begun

    def read(self, who: str, invoked: float, key: bytes, value: bytes | None) -> None:
        """One key of a request that has read several, but not at one moment."""
        self._all.append(Transaction(who, invoked, self.now(), {key: value}, {}))

    def may_expire(self, key: bytes, value: bytes, earliest: float) -> None:
        """Call it again after a renewal."""
        self._expiries[key, value] = max(earliest, self._expiries.get((key, value), earliest))

    def has_version(self, key: bytes, value: bytes, version: int) -> None:
        known = self.versions.setdefault((key, value), version)
        if known != version:
            self.clashes.append(f"{key!r} had {value!r} at versions {known} and {version}")

    def transactions(self) -> list[Transaction]:
        """Without those that were not done."""
        return [each for each in self._all if each is not None] + [
            Transaction("expiry", earliest, UNKNOWN, {key: value}, {key: None})
            for (key, value), earliest in self._expiries.items()
        ]
