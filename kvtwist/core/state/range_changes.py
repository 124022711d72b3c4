"""What has happened to some ranges of a partition since a revision and a log time.

The history is not enough: expiry hides a record before an entry removes it, and a touch has no
revision. So the index of expiries is searched too, from the log time of the last look.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice, takewhile
from typing import Final, NamedTuple

from kvtwist.core.state.answers import Locked
from kvtwist.core.state.changes import EXAMINED_MAX, EXPIRED, PUT, ChangeHistory
from kvtwist.core.state.machine import StateMachine
from kvtwist.core.state.scan import KeyRange

EXPIRIES_MAX: Final = 20_000
"""A search looks at so many expiries, also at those of other keys."""


class KeyChanges(NamedTuple):
    """The changes of one key.

    :ivar first: the revision of the first one.
    :ivar version: after the last one; 0 if the key is gone.
    :ivar is_long: whether its value is too long for the history.
    """

    first: int
    version: int
    is_long: bool


class Changed(NamedTuple):
    """:ivar keys: in the order of their first changes.
    :ivar revision: up to which the history was read.
    :ivar is_written: whether one of the changes is no expiry.
    """

    keys: dict[bytes, KeyChanges]
    revision: int
    is_written: bool


def is_in(ranges: Sequence[KeyRange], key: bytes) -> bool:
    for start, end in ranges:  # noqa: SIM110 (`any` takes three times as long)
        if start <= key and (end is None or key < end):
            return True
    return False


def changed_since(
    history: ChangeHistory, ranges: Sequence[KeyRange], revision: int, keys_max: int
) -> Changed:
    """*history* must have the changes after *revision*."""
    keys: dict[bytes, KeyChanges] = {}
    is_written, changes = False, history.after(revision, EXAMINED_MAX)
    near = changes
    if len(changes) > 16:  # a faster first test
        prefixes = tuple([_shared_prefix(each) for each in ranges])
        near = [each for each in changes if each[2].startswith(prefixes)]
    for version, kind, key, value in near:
        if is_in(ranges, key):
            known = keys.get(key)
            if known is None and len(keys) == keys_max:
                return Changed(keys, version - 1, is_written)
            first = known.first if known else version
            keys[key] = KeyChanges(first, version * (kind == PUT), value is None)
            is_written = is_written or kind != EXPIRED
    return Changed(keys, revision + len(changes), is_written)


def _shared_prefix(keys: KeyRange) -> bytes:
    pairs = zip(keys.start[:64], keys.end or b"", strict=False)
    return bytes([one for one, _ in takewhile(lambda pair: pair[0] == pair[1], pairs)])


def expiring(
    machine: StateMachine, ranges: Sequence[KeyRange], after_ms: int, until_ms: int
) -> list[bytes] | None:
    """The stored keys that expire in this span of log time; ``None`` if it has too many, or if some
    may be only on disk."""
    if after_ms >= until_ms:
        return []
    if not machine.knows_expiring(after_ms, until_ms):
        return None
    keys = [*islice(machine.expiring(after_ms, until_ms), EXPIRIES_MAX + 1)]
    return None if len(keys) > EXPIRIES_MAX else [key for key in keys if is_in(ranges, key)]


def is_due(machine: StateMachine, ranges: Sequence[KeyRange], until_ms: int) -> bool:
    """Whether a key may expire when log time goes on to *until_ms*."""
    return expiring(machine, ranges, machine.log_time_ms, until_ms) != []


def locked(machine: StateMachine, ranges: Sequence[KeyRange]) -> Iterator[bytes]:
    return (key for key in machine.locks if is_in(ranges, key))


def settled_ms(machine: StateMachine, ranges: Sequence[KeyRange]) -> int:
    """Each key that is alive expires after this log time, whatever touches it. The touch of an
    intent counts from the time of its vote."""
    if not machine.locks:
        return machine.log_time_ms
    intents = machine.transactions.intents
    holders = [id for key in locked(machine, ranges) for id in machine.locks[key]]
    return min([machine.log_time_ms, *[intents[id].log_time_ms for id in holders]])


def in_doubt(machine: StateMachine, ranges: Sequence[KeyRange], index: int) -> Locked | None:
    """A lock that a read of *ranges* must wait for: `StateMachine.is_in_doubt`, without records."""
    if not machine.locks or not (keys := [*locked(machine, ranges)]):
        return None
    held = machine.transactions
    expired = expiring(machine, ranges, settled_ms(machine, ranges), machine.log_time_ms)
    kept_alive = {*keys} if expired is None else {*expired}
    for key in keys:
        if key in kept_alive or held.is_prepared_by(key, index):
            return Locked(key, held.holder(key))
    return None
