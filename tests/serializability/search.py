"""Looks for a serial order of transactions that respects real time, and explains all answers.

It is a depth-first search that visits no state twice. All keys begin absent, and the versions of
each must grow. Two rules keep it short, and lose no order:

1. A read that fits now is placed now.
2. No value is overwritten that a transaction still to be placed has found: it never returns.

The time can double with each write of unknown outcome, so a history should have about ten at most.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, TypeAlias

from tests.serializability.history import PRESENT, UNKNOWN, Not, Transaction, Versions

STATES_MAX: Final = 500_000

_Store: TypeAlias = tuple[tuple[bytes | None, int], ...]
"""Of each key: its value, and the highest version that it is known to have had."""
_State: TypeAlias = tuple[int, _Store]
"""With a bit for each transaction that is placed."""


def violation(
    transactions: Iterable[Transaction], versions: Versions, states_max: int = STATES_MAX
) -> str | None:
    """Why they are not strictly serializable; ``None`` if they are. To give up is a failure."""
    search = _Search(transactions, versions)
    start = furthest = search.with_reads(0, ((None, 0),) * len(search.places))
    seen, stack = {start}, [iter([start])]
    while stack:
        state = next(stack[-1], None)
        if state is None:
            stack.pop()
            continue
        if state[0] & search.answered == search.answered:
            return None
        if search.progress(state) > search.progress(furthest):
            furthest = state
        if len(seen) > states_max:
            return f"undecided after {states_max:,} states. {search.explain(furthest)}"
        stack.append(_unseen(search.after(*state), seen))
    return f"not strictly serializable. {search.explain(furthest)}"


def _unseen(states: Iterable[_State], seen: set[_State]) -> Iterator[_State]:
    for state in states:
        if state not in seen:
            seen.add(state)
            yield state


class _Search:
    """:ivar answered: the bits of the transactions that must be placed.
    :ivar places: of each key in a store.
    """

    def __init__(self, transactions: Iterable[Transaction], versions: Versions) -> None:
        ordered = sorted(transactions, key=lambda each: each.invoked)
        known = [each for each in ordered if each.returned != UNKNOWN]
        self._all = known + [each for each in ordered if each.returned == UNKNOWN and each.writes]
        self._count = len(known)
        self._versions = versions
        self.answered = (1 << len(known)) - 1
        keys = sorted({key for each in self._all for key in (*each.found, *each.writes)})
        self.places = {key: place for place, key in enumerate(keys)}
        self._finders: dict[tuple[bytes, bytes | None], int] = {}
        for at, each in enumerate(known):
            for key, value in each.found.items():
                if isinstance(value, bytes):
                    self._finders[key, value] = self._finders.get((key, value), 0) | 1 << at

    def progress(self, state: _State) -> int:
        return (state[0] & self.answered).bit_count()

    def after(self, placed: int, store: _Store) -> Iterator[_State]:
        """The states with one more write, the most promising first."""
        ready = sorted(self._ready(placed), key=lambda at: self._all[at].returned)
        for at in self._candidates(placed, store, ready):
            if (changed := self._changed(at, placed, store)) is not None:
                yield self.with_reads(placed | 1 << at, changed)

    def _candidates(self, placed: int, store: _Store, ready: list[int]) -> Iterator[int]:
        yield from ready
        first = self._all[ready[0]]
        wrong = {*self._misfits(first, store)}
        unknown = [
            at
            for at in reversed(range(self._count, len(self._all)))
            if not placed >> at & 1 and self._all[at].invoked <= first.returned
        ]
        yield from sorted(unknown, key=lambda at: wrong.isdisjoint(self._all[at].writes))

    def _ready(self, placed: int) -> list[int]:
        """The answered transactions before which no other one must be placed."""
        ready, end = [], UNKNOWN
        for at in range((~placed & placed + 1).bit_length() - 1, self._count):
            if self._all[at].invoked > end:
                break
            if not placed >> at & 1:
                ready.append(at)
                end = min(end, self._all[at].returned)
        return ready

    def with_reads(self, placed: int, store: _Store) -> _State:
        while reads := [
            at
            for at in self._ready(placed)
            if not self._all[at].writes and not self._misfits(self._all[at], store)
        ]:
            placed |= sum(1 << at for at in reads)
        return placed, store

    def _misfits(self, transaction: Transaction, store: _Store) -> list[bytes]:
        """The keys that are not as it has found them."""
        wrong = []
        for key, found in transaction.found.items():
            value = store[self.places[key]][0]
            if isinstance(found, Not):
                fits = value != found.value
            else:
                fits = value is not None if found is PRESENT else value == found
            if not fits:
                wrong.append(key)
        return wrong

    def _changed(self, at: int, placed: int, store: _Store) -> _Store | None:
        """``None`` if that transaction cannot be the next one."""
        transaction, changed = self._all[at], [*store]
        if self._misfits(transaction, store):
            return None
        for key, write in transaction.writes.items():
            old, highest = store[self.places[key]]
            if self._finders.get((key, old), 0) & ~(placed | 1 << at):
                return None
            new = b"%d" % (int(old or 0) + write) if isinstance(write, int) else write
            version = None if new is None else self._versions.get((key, new))
            if version is not None and version <= highest:
                return None
            changed[self.places[key]] = new, version or highest
        return tuple(changed)

    def explain(self, state: _State) -> str:
        placed, store = state
        values = {key: store[place][0] for key, place in self.places.items()}
        ready = [self._all[at] for at in self._ready(placed)]
        waiting = 0
        for key in {key for each in ready for key in each.writes}:
            waiting |= self._finders.get((key, values[key]), 0) & ~placed
        later = [each for at, each in enumerate(self._all) if waiting >> at & 1]
        lines = [f"The longest order has {self.progress(state)} of {self._count}, and leaves"]
        lines += [f"  {values}", "None of these can follow:", *(f"  {each}" for each in ready)]
        if later := [each for each in later if each not in ready]:
            lines += ["These have found later what they overwrite:"]
            lines += [f"  {each}" for each in later[:5]]
        return "\n".join(lines)
