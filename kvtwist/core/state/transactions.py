"""What a partition keeps of transactions that have not ended. It is replicated state.

Stores and snapshots have it as *items*, each with a name::

    i home index   an `Intent`: its index, revision and log time, then its part
    l              `Transactions.latest`
    r index        a `Coordinated`: session and seq, the other partitions, the votes
    s home index   as ``i``, but it shares
"""

from __future__ import annotations

from collections.abc import Iterable
from struct import Struct
from typing import Final, NamedTuple, TypeAlias

from kvtwist.core.state.answers import TransactionId
from kvtwist.core.state.fields import FieldReader, MalformedBytes, UnknownKind
from kvtwist.core.state.steps import (
    Part,
    encode_numbers,
    encode_part,
    read_numbers,
    read_part,
    size_bytes,
)

OPEN_MAX: Final = 4096
"""A partition has so many intents at most, and coordinates as many transactions."""
INTENT_BYTES_MAX: Final = 32 << 20
"""It prepares no more transactions while its intents are so large, as `weight` counts them."""
PART_BYTES: Final = 256
"""The memory of a condition or operation, without its key and value."""

Item: TypeAlias = tuple[bytes, bytes]

_INTENT, _LATEST, _COORDINATED, _SHARING = b"i", b"l", b"r", b"s"
_ID: Final = Struct(">IQ")
_ONE: Final = Struct(">Q")
_THREE: Final = Struct(">QQQ")


def attempt_index(term: int, count: int) -> int:
    """The id, in its home partition, of a leader's transaction number *count* in *term*. It is
    above all log indexes, which are the ids of cluster version 3."""
    return 1 << 62 | (term % (1 << 22)) << 40 | count


class Intent(NamedTuple):
    """A prepared part. The records of its keys do not change while it exists, so with *revision*
    and *log_time_ms* it has the same outcome at any later time.

    :ivar vote: the index of the entry that prepared it.
    :ivar shares: as in its `Prepare`.
    """

    vote: int
    revision: int
    log_time_ms: int
    part: Part
    shares: bool = False

    def locks(self) -> dict[bytes, bool]:
        """For each key, whether its lock is exclusive."""
        return self.part.uses() if self.shares else dict.fromkeys(self.part.unique_keys(), True)

    @property
    def weight(self) -> int:
        part = self.part
        return size_bytes(part.conditions, part.operations) + PART_BYTES * len(part.positions)


class Coordinated(NamedTuple):
    """A transaction whose home is this partition. One that was aborted leaves none.

    :ivar votes: one for each of *others*. Empty between a `Begin` and its `Decide`.
    """

    home: int
    session: int
    seq: int
    others: tuple[int, ...]
    votes: tuple[int, ...] = ()


class Transactions:
    """The intents and the coordinated transactions of one partition.

    :ivar coordinated: by the index in their id.
    :ivar locks: the holders of each locked key, each with whether its lock is exclusive.
    :ivar latest: the index of the last entry that made an intent, or carried out a part of a
        transaction across partitions since cluster version 4; 0 if none ever did.
    :ivar changed: the names of the items that have changed. Whoever stores them empties it.
    """

    __slots__ = ("_intent_bytes", "changed", "coordinated", "intents", "latest", "locks")

    def __init__(self) -> None:
        self.intents: dict[TransactionId, Intent] = {}
        self.coordinated: dict[int, Coordinated] = {}
        self.locks: dict[bytes, dict[TransactionId, bool]] = {}
        self.latest = 0
        self.changed: dict[bytes, None] = {}
        self._intent_bytes = 0

    @property
    def is_crowded(self) -> bool:
        count = max(len(self.intents), len(self.coordinated))
        return count >= OPEN_MAX or self._intent_bytes >= INTENT_BYTES_MAX

    def holder(self, key: bytes) -> TransactionId:
        """The last transaction that has locked *key*, which is locked."""
        return max(self.locks[key], key=lambda id: self.intents[id].vote)

    def is_exclusive(self, key: bytes) -> bool:
        """*key* is locked."""
        return next(iter(self.locks[key].values()))

    def is_prepared_by(self, key: bytes, index: int) -> bool:
        """Whether an entry up to *index* has prepared a change of the locked *key*."""
        return self.is_exclusive(key) and self.intents[self.holder(key)].vote <= index

    def has_found_alive(self, key: bytes, expires_at_ms: int) -> bool:
        """Whether a holder has locked *key* before this log time."""
        return any(self.intents[id].log_time_ms < expires_at_ms for id in self.locks[key])

    def lock(self, id: TransactionId, intent: Intent) -> None:
        self.intents[id] = intent
        for key, is_exclusive in intent.locks().items():
            self.locks.setdefault(key, {})[id] = is_exclusive
        self._intent_bytes += intent.weight
        self.changed[_name(id, intent)] = None
        self.raise_latest(intent.vote)

    def unlock(self, id: TransactionId) -> None:
        intent = self.intents.pop(id)
        for key in intent.locks():
            holders = self.locks[key]
            del holders[id]
            if not holders:
                del self.locks[key]
        self._intent_bytes -= intent.weight
        self.changed[_name(id, intent)] = None

    def raise_latest(self, index: int) -> None:
        self.latest = max(self.latest, index)
        self.changed[_LATEST] = None

    def coordinate(self, index: int, transaction: Coordinated | None) -> None:
        """``None`` forgets it."""
        if transaction is None:
            del self.coordinated[index]
        else:
            self.coordinated[index] = transaction
        self.changed[_COORDINATED + _ONE.pack(index)] = None

    # -- as items ---------------------------------------------------------------------------------

    def items(self) -> list[Item]:
        """Sorted by name. There are none while `latest` is 0."""
        names = [_name(id, intent) for id, intent in self.intents.items()]
        names += [_COORDINATED + _ONE.pack(index) for index in self.coordinated]
        return [(name, self.item(name)) for name in sorted([*names, _LATEST]) if self.latest]

    def item(self, name: bytes) -> bytes:
        """Empty if there is none."""
        if name == _LATEST:
            return _ONE.pack(self.latest)
        if name.startswith((_INTENT, _SHARING)):
            home, index = _ID.unpack(name[1:])
            intent = self.intents.get((home, index))
            if intent is None or intent.shares != name.startswith(_SHARING):
                return b""
            head = _THREE.pack(intent.vote, intent.revision, intent.log_time_ms)
            return head + encode_part(intent.part)
        each = self.coordinated.get(_ONE.unpack(name[1:])[0])
        if each is None:
            return b""
        head = _THREE.pack(each.home, each.session, each.seq)
        return head + encode_numbers(each.others) + encode_numbers(each.votes)

    def add(self, name: bytes, data: bytes) -> None:
        """Take in an item.

        :raises MalformedBytes: when it is damaged, or locks a key that is locked.
        :raises UnknownKind: when another release wrote it.
        """
        named, reader = FieldReader(name, 1), FieldReader(data)
        if name.startswith(_LATEST):
            (self.latest,) = reader.fields(_ONE)
        elif name.startswith((_INTENT, _SHARING)):
            home, index = named.fields(_ID)
            vote, revision, log_time_ms = reader.fields(_THREE)
            shares = name.startswith(_SHARING)
            intent = Intent(vote, revision, log_time_ms, read_part(reader), shares)
            if (home, index) in self.intents or any(
                key in self.locks and (is_exclusive or self.is_exclusive(key))
                for key, is_exclusive in intent.locks().items()
            ):
                raise MalformedBytes(f"transaction {index} of partition {home} shares a lock")
            latest = self.latest
            self.lock((home, index), intent)
            self.latest = latest  # it has an item of its own
        elif name.startswith(_COORDINATED):
            home, session, seq = reader.fields(_THREE)
            each = Coordinated(home, session, seq, read_numbers(reader), read_numbers(reader))
            if len(each.votes) not in (0, len(each.others)):
                raise MalformedBytes(f"{len(each.votes)} votes of {len(each.others)} partitions")
            self.coordinate(named.fields(_ONE)[0], each)
        else:
            raise UnknownKind("an item of a transaction", int.from_bytes(name[:1], "big"), 0)
        named.end()
        reader.end()
        self.changed.clear()


def _name(id: TransactionId, intent: Intent) -> bytes:
    return (_SHARING if intent.shares else _INTENT) + _ID.pack(*id)


def transactions_of(items: Iterable[Item]) -> Transactions:
    """The reverse of `Transactions.items`. It raises as `Transactions.add` does."""
    transactions = Transactions()
    for name, data in items:
        transactions.add(name, data)
    return transactions
