"""Counts the parts of a chord. Its keys have one hash tag, so each step is one log entry.

=========================  ================================================================
``chord:{ID}:size``        the number of parts; it is there before the last part is sent
``chord:{ID}:added``       how many more `Task.add_to_chord` has added, and ``:added:TASK``
``chord:{ID}:shape``       the ids of the parts as nested lists, if the header has groups
``chord:{ID}:part:I:TASK`` the outcome of a part, which counts only if it creates this key
``chord:{ID}:count``       the number of those keys
``chord:{ID}:fresh``       when this has expired, the next part renews the TTLs of all keys
``chord:{ID}:ended``       the body is sent, or has failed; it replaces all other keys
=========================  ================================================================

Whoever finds all parts counted, and the chord not ended, ends it. That includes a part that is
delivered again, so a crash before the end only delays it.
"""

from __future__ import annotations

import json
from contextlib import suppress
from itertools import batched
from math import inf
from typing import Any, Final, NamedTuple

from kvtwist.blocking import (
    Client,
    Condition,
    Delete,
    Get,
    Increment,
    Operation,
    Put,
    Record,
    Touch,
)
from kvtwist.celery.clients import escaped
from kvtwist.errors import ConditionsFailed

TOUCHES_AT_ONCE: Final = 100
ENDED_SECONDS: Final = 86_400.0
"""The TTL of the key ``ended`` if results do not expire."""


class Chord(NamedTuple):
    """Each method can be repeated after an outage.

    :ivar expires_seconds: it lasts so long after its latest part, or for ever with ``None``.
    """

    kv: Client
    group_id: str
    expires_seconds: float | None

    def begin(self, shape: list[Any] | None) -> None:
        """A frozen chord may run a second time."""
        if self.has_ended():
            self.kv.delete_prefix(self._key(""))
        if shape is not None:
            self.kv.put_json(self._key("shape"), shape, ttl_seconds=self._ttl())
            self.set_size(_count_ids(shape))

    def set_size(self, size: int) -> None:
        """It never shrinks: Celery 5.6 also calls this with the size of a group in the header."""
        key, record = self._key("size"), None
        writes = Put(key, str(size), self._ttl()), Put(self._key("fresh"), "", self._ttl(0.5))
        while record is None or _number(record) < size:
            with suppress(ConditionsFailed):
                self.kv.batch(*writes, when=[Condition(key, record.version if record else 0)])
                return
            record = self.kv.get(key)

    def add_part(self, task_id: str) -> None:
        marker = self._key(f"added:{task_id}")
        counting = Increment(self._key("added"), ttl_seconds=self._ttl())
        with suppress(ConditionsFailed):
            self.kv.batch(Put(marker, "", self._ttl()), counting, when=[Condition(marker, 0)])

    def count_part(self, index: int | None, task_id: str, outcome: bytes) -> int:
        """Return the number of parts if all are counted, and the chord has not ended; else 0."""
        part = self._key(f"part:{'' if index is None else index}:{task_id}")
        writes = (
            Put(part, outcome, self._ttl()),
            Increment(self._key("count"), ttl_seconds=self._ttl()),
        )
        reads = [Get(self._key(each)) for each in ("size", "added", "count", "fresh")]
        when = [Condition(part, 0), Condition(self._key("ended"), 0)]
        records: tuple[Any, ...]
        try:
            records = self.kv.batch(*writes, *reads, when=when)[len(writes) :]
        except ConditionsFailed:
            records = self.kv.batch(*reads)
        size, added, count, fresh = records
        if size is not None and _number(count) >= _number(size) + _number(added):
            return _number(count)
        if fresh is None and count is not None:
            self._renew()
        return 0

    def outcomes(self) -> list[bytes]:
        """In the order of the header. An added part has the index of the one that has added it."""
        prefix, found = self._key("part:"), []
        for item in self.kv.scan(prefix):
            index = item.key[len(prefix.encode()) :].partition(b":")[0]
            found.append((int(index) if index else inf, item.version, item.value))
        return [value for *_, value in sorted(found)]

    def shape(self) -> list[Any] | None:
        record = self.kv.get(self._key("shape"))
        return record and json.loads(record.value)

    def has_ended(self) -> bool:
        return self.kv.get(self._key("ended")) is not None

    def end(self, *operations: Operation) -> None:
        """Commit *operations*, unless somebody has ended the chord before."""
        ended = self._key("ended")
        counters = [Delete(self._key(each)) for each in ("size", "added", "count", "fresh")]
        with suppress(ConditionsFailed):
            marker = Put(ended, "", self.expires_seconds or ENDED_SECONDS)
            self.kv.transaction(*operations, *counters, marker, when=[Condition(ended, 0)])

    def clean_up(self) -> None:
        ended = self._key("ended").encode()
        keys = [item.key for item in self.kv.scan(self._key(""), keys_only=True)]
        if ended in keys:  # or the chord runs a second time
            self.kv.delete_many(key for key in keys if key != ended)

    def _renew(self) -> None:
        fresh = self._key("fresh")
        if self.expires_seconds and self.kv.add(fresh, "", ttl_seconds=self._ttl(0.5)):
            keys = (item.key for item in self.kv.scan(self._key(""), keys_only=True))
            others = (key for key in keys if key != fresh.encode())
            for some in batched(others, TOUCHES_AT_ONCE, strict=False):
                self.kv.batch(*(Touch(key, self._ttl()) for key in some))

    def _ttl(self, factor: float = 1.5) -> float | None:
        return factor * self.expires_seconds if self.expires_seconds else None

    def _key(self, name: str) -> str:
        return f"chord:{{{escaped(self.group_id)}}}:{name}"


def _count_ids(shape: list[Any]) -> int:
    return sum(_count_ids(each) if isinstance(each, list) else 1 for each in shape)


def _number(record: Record | None) -> int:
    return int(record.value) if record else 0
