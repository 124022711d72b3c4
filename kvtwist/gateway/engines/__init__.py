"""Other databases that can keep the data: *external engines*, behind a node that is a *gateway*.

An engine is an ordered map of bytes, and little more. Each entry has a revision, which another
write of its key makes higher. `kvtwist.gateway` makes everything else of that: versions,
conditions, times to live and sessions. So all engines have the same semantics.

Rules for an engine:

1. `ExternalEngine.write` is one transaction: all conditions and all changes, or nothing.
2. Reads see every write that was answered before, at any gateway, unless they may be stale.
3. "Not done" means certainly not done. If there is any doubt, a write raises `OutcomeUnknown`.
4. A write has a higher revision than all that were answered before it began. That also holds after
   the database went back in time, by a restore or a failover. Concurrent writes of different keys
   may have the same one.
5. Every call ends within seconds, also if the database is frozen.
6. No error and no name has a secret.
7. A write that has succeeded survives a failover, and so do the entries of its conditions. A read
   does not promise that: it can see a write whose outcome is unknown.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, Protocol, TypeAlias

from kvtwist.core.engine_url import check_url
from kvtwist.errors import ConfigurationError, KvtwistError, Unavailable

ABSENT: Final = 0
"""The revision in a condition that there is no such key."""
NO_LEASE: Final = 0
CLUSTER: Final = b"kvtwist/cluster"
TURN_RECORD: Final = b"kvtwist/claim"
"""Transactions that change it have no conditions on it, and only the last change matters."""
DATA: Final = b"kvtwist/data/"
"""The prefix of the keys whose changes an engine reports."""
DATA_END: Final = b"kvtwist/data0"
SESSIONS: Final = b"kvtwist/sessions/"
"""No two transactions race to create a key with this prefix: either its name is new, or both have
the same key in `Transaction.at_most`."""


class LeaseEnded(Unavailable):
    """The lease of an entry has ended, so nothing was written."""

    code = ""


class Forgotten(KvtwistError):
    """The changes since a revision are gone, or the database went back to a time before it."""


class Entry(NamedTuple):
    """What an engine has under a key."""

    data: bytes
    revision: int


class NewEntry(NamedTuple):
    """What an engine should write under a key.

    :ivar lease: the engine may delete the entry when this lease has ended.
    """

    data: bytes
    lease: int = NO_LEASE


@dataclass(frozen=True, slots=True)
class Transaction:
    """Changes that take place if all conditions hold.

    :ivar revisions: the revision that each of these keys must have, or `ABSENT`.
    :ivar changes: ``None`` deletes a key.
    :ivar at_most: these keys must exist. Their data may be this, or lower in byte order.
    :ivar is_expiry: whether watchers are to see its deletions as ``EXPIRED``.
    """

    revisions: dict[bytes, int]
    changes: dict[bytes, NewEntry | None]
    at_most: dict[bytes, bytes] = field(default_factory=dict)
    is_expiry: bool = False


class EntryScan(NamedTuple):
    """The entries that a page can have.

    :ivar spans: (start, end), without the end. They are disjoint, ascending and not empty.
    :ivar bytes_max: the entry that brings keys and data over it is the last one.
    :ivar reverse: the highest key is the first.
    :ivar tail_bytes: only so many bytes at the end of each entry's data are returned, and count.
    :ivar is_whole: the caller needs all entries. So the page is incomplete only if they reach a
        limit, and may end as soon as that is known.
    """

    spans: Sequence[tuple[bytes, bytes]]
    entries_max: int
    bytes_max: int
    reverse: bool = False
    tail_bytes: int | None = None
    is_whole: bool = False


class EntryPage(NamedTuple):
    """The first entries of a scan, as they were at one moment.

    :ivar is_complete: there are no more. Otherwise it has at least one.
    :ivar revision: the page has all writes up to this one, as `ExternalEngine.revision` says.
    """

    entries: Sequence[tuple[bytes, Entry]]
    is_complete: bool
    revision: int


class EntryChange(NamedTuple):
    """A change of a key that begins with `DATA`.

    :ivar kind: of `kvtwist.core.state.changes`. ``EXPIRED``: its lease has ended, or see
        `Transaction.is_expiry`.
    :ivar data: empty after a deletion. An engine may leave out long data: ``None``.
    """

    kind: int
    key: bytes
    data: bytes | None


class ChangePage(NamedTuple):
    """Consecutive revisions, each with all its changes. Those without changes may be left out.

    :ivar revisions: ascending. The first one is always the one that was asked for.
    :ivar is_complete: whether the engine had no later ones.
    """

    revisions: Sequence[tuple[int, Sequence[EntryChange]]]
    is_complete: bool


CountLeased: TypeAlias = Callable[[int], Awaitable[int]]
"""Returns the number of keys that a lease has now."""


class ExternalEngine(Protocol):
    """One external engine. All methods raise `kvtwist.errors.EngineUnavailable` if the engine did
    nothing, because it cannot be reached or has no majority.

    An engine in which a write costs as much as its lease has keys also has the attribute
    ``count_leased``, a `CountLeased`. A gateway then keeps its leases small.

    :ivar name: for people, with the addresses.
    """

    name: str

    async def prepare(self) -> None:
        """Create or migrate what the engine needs. It comes first, and is repeated after an error.

        :raises ConfigurationError: when trying again is of no use.
        """

    async def read(self, keys: Sequence[bytes], is_stale: bool = False) -> Sequence[Entry | None]:
        """The entries of these keys at one moment.

        :param is_stale: whether they may be older than the latest write.
        """

    async def write(self, transaction: Transaction) -> int | None:
        """The revision of all entries that were written; ``None`` if a condition did not hold.

        :raises LeaseEnded: when a lease in it has ended.
        :raises OutcomeUnknown: when nobody can say whether it was done.
        """

    async def advance(self, count: int) -> range:
        """About *count* revisions, which are higher than those of all writes that were answered
        before, and lower than those of all that begin afterwards. Others may have them, too."""

    async def scan(self, wanted: EntryScan) -> EntryPage:
        """The first entries of some ranges."""

    async def count(self, start: bytes, end: bytes) -> int:
        """The number of keys in a range. A large one may be an estimate."""

    async def delete(self, start: bytes, end: bytes) -> None:
        """Delete a range. It need not be atomic."""

    async def revision(self) -> int:
        """A recent revision. All writes up to it are complete: later reads see them."""

    async def changes(self, first: int) -> ChangePage:
        """Some megabytes of the changes from revision *first* on. It may wait a second for some.

        :param first: of a write, a page or `revision`, at any gateway.
        :raises Forgotten: when the engine does not know them.
        """

    async def heartbeat(self) -> None:
        """Make a small durable write, to see whether writes work. Called once a second."""

    async def lease(self, seconds: int, is_renewable: bool) -> int:
        """A new lease, which lasts at least so long. Its number is random, positive, and has at
        most 63 bits. `sweep` ends one that is not renewable within seconds of its time."""

    async def sweep(self) -> bool:
        """Delete a bounded number of entries whose leases are over. Return whether more wait."""

    async def renew(self, lease: int) -> None:
        """Let the lease begin again. If it has ended already, nothing happens."""

    def close(self) -> None:
        """Close all connections."""


OpenEngine: TypeAlias = Callable[[Any, str, bool], ExternalEngine]
"""Takes a reactor, the text of ``--engine``, and ``--insecure-engine``."""


def open_engine(reactor: Any, url: str, is_insecure: bool = False) -> ExternalEngine:
    """The engine for ``--engine=URL``. It connects when it is first used.

    :param is_insecure: whether it may reach other machines without verified TLS.
    :raises ConfigurationError: when the URL is wrong or unsafe, or a package is missing.
    """
    # Each engine is imported only where it is used: psycopg makes the start slower.
    scheme = check_url(url)
    if scheme == "etcd":
        from kvtwist.gateway.engines.etcd.engine import Etcd

        return Etcd(reactor, url, is_insecure=is_insecure)
    try:
        from kvtwist.gateway.engines.postgresql.engine import open_postgresql
    except ImportError as error:
        raise ConfigurationError(
            f"--engine=postgresql://... needs another package ({error}): "
            "pip install 'PATH/TO/kvtwist[sql]'"
        ) from error
    return open_postgresql(reactor, url, is_insecure)


def unprotected(place: str, remedy: str) -> ConfigurationError:
    """The refusal of a database on another machine."""
    return ConfigurationError(
        f"{place} may be on another machine, so it needs verified TLS: {remedy}. With "
        "--insecure-engine, others on the network can read and change all data"
    )
