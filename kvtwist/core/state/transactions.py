"""What a partition keeps of transactions that have not ended. It is replicated state.

Stores and snapshots have it as *items*, each with a name::

    i home index   an `Intent`: its index, revision and log time, then its part
    l              `Transactions.latest`
    r index        a `Coordinated`: session and seq, the other partitions, the votes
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

_INTENT, _LATEST, _COORDINATED = b"i", b"l", b"r"
_ID: Final = Struct(">IQ")
_ONE: Final = Struct(">Q")
_THREE: Final = Struct(">QQQ")


class Intent(NamedTuple):
    """A prepared part. The records of its keys do not change while it exists, so with *revision*
    and *log_time_ms* it has the same outcome at any later time.

    :ivar vote: the index of the entry that prepared it.
    """

    vote: int
    revision: int
    log_time_ms: int
    part: Part

    @property
    def weight(self) -> int:
        part = self.part
        return size_bytes(part.conditions, part.operations) + PART_BYTES * len(part.positions)


class Coordinated(NamedTuple):
    """A transaction whose home is this partition. One that was aborted leaves none.

    :ivar votes: empty until it is committed. Then one for each of *others*.
    """

    home: int
    session: int
    seq: int
    others: tuple[int, ...]
    votes: tuple[int, ...] = ()


class Transactions:
    """The intents and the coordinated transactions of one partition.

    :ivar coordinated: by the index of their `Begin`.
    :ivar locks: the intent that has each locked key.
    :ivar latest: the index of the last entry that made an intent; 0 if none ever did.
    :ivar changed: the names of the items that have changed. Whoever stores them empties it.
    """

    __slots__ = ("_intent_bytes", "changed", "coordinated", "intents", "latest", "locks")

    def __init__(self) -> None:
        self.intents: dict[TransactionId, Intent] = {}
        self.coordinated: dict[int, Coordinated] = {}
        self.locks: dict[bytes, TransactionId] = {}
        self.latest = 0
        self.changed: dict[bytes, None] = {}
        self._intent_bytes = 0

    @property
    def is_crowded(self) -> bool:
        count = max(len(self.intents), len(self.coordinated))
        return count >= OPEN_MAX or self._intent_bytes >= INTENT_BYTES_MAX

    def lock(self, id: TransactionId, intent: Intent) -> None:
        self.intents[id] = intent
        for key in intent.part.unique_keys():
            self.locks[key] = id
        self._intent_bytes += intent.weight
        self.latest = max(self.latest, intent.vote)
        self.changed[_INTENT + _ID.pack(*id)] = self.changed[_LATEST] = None

    def unlock(self, id: TransactionId) -> None:
        intent = self.intents.pop(id)
        for key in intent.part.unique_keys():
            del self.locks[key]
        self._intent_bytes -= intent.weight
        self.changed[_INTENT + _ID.pack(*id)] = None

    def coordinate(self, index: int, transaction: Coordinated | None) -> None:
        """``None`` forgets it."""
        if transaction is None:
            del self.coordinated[index]
        else:
            self.coordinated[index] = transaction
        self.changed[_COORDINATED + _ONE.pack(index)] = None

    # -- as items ---------------------------------------------------------------------------------

    def items(self) -> list[Item]:
        """Sorted by name. There are none if the partition never had an intent."""
        names = [_INTENT + _ID.pack(*id) for id in self.intents]
        names += [_COORDINATED + _ONE.pack(index) for index in self.coordinated]
        return [(name, self.item(name)) for name in sorted([*names, _LATEST]) if self.latest]

    def item(self, name: bytes) -> bytes:
        """Empty if there is none."""
        if name == _LATEST:
            return _ONE.pack(self.latest)
        if name.startswith(_INTENT):
            home, index = _ID.unpack(name[1:])
            intent = self.intents.get((home, index))
            if intent is None:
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
        elif name.startswith(_INTENT):
            home, index = named.fields(_ID)
            vote, revision, log_time_ms = reader.fields(_THREE)
            intent = Intent(vote, revision, log_time_ms, read_part(reader))
            if (home, index) in self.intents or not self.locks.keys().isdisjoint(
                intent.part.unique_keys()
            ):
                raise MalformedBytes(f"transaction {index} of partition {home} shares a lock")
            self.lock((home, index), intent)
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


def transactions_of(items: Iterable[Item]) -> Transactions:
    """The reverse of `Transactions.items`. It raises as `Transactions.add` does."""
    transactions = Transactions()
    for name, data in items:
        transactions.add(name, data)
    return transactions
