"""Groups of keys. No request spans two, so each has its own history, which stays short.

An account holds ``balance * UNIT + stamp``. The balances of a bank add up to 0. Each change adds a
random number to the stamp, so no value returns, and a sum tells which changes it contains.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from random import Random
from typing import BinaryIO, Final

from kvtwist.core.state.snapshot import restore
from kvtwist.storage.backup import BackupReader
from tests.serializability.history import History
from tests.serializability.search import violation

UNIT: Final = 1 << 40
STAMP_MAX: Final = 1 << 28
REQUESTS_MAX: Final = 400
OPEN_WRITES_MAX: Final = 9
"""A bank with so many requests, or writes of unknown outcome, gets no more."""


class Bank:
    """The first two *accounts* have one hash tag, and so do the first two *registers*.

    :ivar registers: keys that are overwritten and deleted.
    :ivar lease: a key that is written with a TTL only.
    :ivar lock: the same, but it is seldom written, so it expires while it is checked and read.
    :ivar ttl_seconds: of these two. It is always the same, so a touch never shortens a life.
    :ivar documents: keys with long values, which no condition names. So they are not in *keys*.
    :ivar shelf: their prefix, which lies in one partition.
    """

    def __init__(self, name: bytes, clock: Callable[[], float]) -> None:
        self.prefix = prefix = b"bank/%s/" % name
        ends = (b"0{%s}" % name, b"1{%s}" % name, b"2", b"3", b"4")
        self.accounts = [prefix + b"account" + end for end in ends]
        ends = (b"0{%s.}" % name, b"1{%s.}" % name, b"2")
        self.registers = [prefix + b"register" + end for end in ends]
        self.lease = prefix + b"lease"
        self.lock = prefix + b"lock"
        self.ttl_seconds = {self.lease: 0.25, self.lock: 0.15}
        self.keys = [*self.accounts, *self.registers, self.lease, self.lock]
        self.shelf = prefix + b"{%s:}" % name
        self.documents = [self.shelf + b"0", self.shelf + b"1"]
        self.history = History(clock)

    def under(self, prefix: bytes) -> list[bytes]:
        """All keys that it can have with this prefix."""
        return [key for key in (*self.keys, *self.documents) if key.startswith(prefix)]


class Banks:
    """:ivar counts: how the requests of all clients have ended."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._open: dict[int, Bank] = {}
        self.all: list[Bank] = []
        self.counts: Counter[str] = Counter()

    def at(self, place: int) -> Bank:
        """The bank that the clients of one *place* share now."""
        bank = self._open.get(place)
        if (
            bank is None
            or len(bank.history) >= REQUESTS_MAX
            or bank.history.open_writes >= OPEN_WRITES_MAX
        ):
            bank = self._open[place] = Bank(b"%d" % len(self.all), self._clock)
            self.all.append(bank)
        return bank

    def violations(self) -> list[str]:
        """The errors of the first bank that has any."""
        for bank in self.all:
            history = bank.history
            wrong = violation(history.transactions(), history.versions)
            if wrong or history.clashes:
                return [wrong] if wrong else history.clashes
        return []


def transfer(accounts: list[bytes], random: Random) -> dict[bytes, int]:
    """What to add to each. The first pays the others."""
    amounts = [random.randrange(1, 100) for _ in accounts[1:]]
    return {
        key: amount * UNIT + random.randrange(1, STAMP_MAX)
        for key, amount in zip(accounts, [-sum(amounts), *amounts], strict=True)
    }


def unbalanced(values: Mapping[bytes, bytes]) -> dict[bytes, int]:
    """The totals that are not 0, by bank. *values* has all keys of some banks."""
    totals: Counter[bytes] = Counter()
    for key, value in values.items():
        bank, is_account, _ = key.partition(b"/account")
        if is_account:
            totals[bank] += int(value) // UNIT
    return {bank: total for bank, total in totals.items() if total}


def values_in(backup: BinaryIO) -> dict[bytes, bytes]:
    """The keys of all banks in a backup."""
    values = {}
    for _, _, chunks in BackupReader(backup).partitions():
        for key, record in restore(chunks).items(b"bank/", b"bank0"):
            values[key] = record[0]
    return values
