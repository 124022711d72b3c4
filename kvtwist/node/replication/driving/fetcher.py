"""Reads the records that the replicas of a node wait for, with one call of the engine for all.

A trip to the store's thread costs more than a read from the page cache, and a slow disk is faster
with many reads at once. So only one trip is under way, and the replicas that miss records meanwhile
share the next one.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, TypeAlias

from twisted.python.failure import Failure

from kvtwist.core.state.records import RecordTuple
from kvtwist.node.replication.driving.batches import FetchedRecords, MissingRecords
from kvtwist.node.replication.driving.replica import Replica
from kvtwist.storage.prefetch import KEYS_PER_FETCH
from kvtwist.storage.records import read_records
from kvtwist.storage.store import Store
from kvtwist.wire.connection.write_batch import WriteBatch

_Needs: TypeAlias = dict[Replica, MissingRecords]


class Fetcher:
    """The fetches of one node. Each ends with a call of *on_fetched* or of *on_failed*."""

    def __init__(
        self,
        reactor: Any,
        store: Store,
        write_batch: WriteBatch,
        on_fetched: Callable[[FetchedRecords, Replica], None],
        on_failed: Callable[[Failure, Replica], None],
    ) -> None:
        self._reactor = reactor
        self._store = store
        self._write_batch = write_batch
        self._on_fetched = on_fetched
        self._on_failed = on_failed
        self._waiting: _Needs = {}
        self._is_busy = False

    def fetch(self, replica: Replica, missing: MissingRecords) -> None:
        """Read what *replica* misses. It must apply nothing until this fetch has ended."""
        if missing.is_state:
            self._fetch_alone(replica, missing)
            return
        self._waiting[replica] = missing
        if not self._is_busy:
            self._is_busy = True
            self._reactor.callLater(0, self._start)  # so that the others of this turn join

    def _start(self) -> None:
        needs: _Needs = {}
        db_keys: list[bytes] = []
        while self._waiting and len(db_keys) < KEYS_PER_FETCH:
            replica = next(iter(self._waiting))
            needs[replica] = missing = self._waiting.pop(replica)
            db_keys += replica.applier.db_keys(missing)
        self._is_busy = bool(needs)
        if needs:
            self._store.read(partial(read_records, db_keys)).addBoth(self._end, needs)

    def _end(self, found: list[RecordTuple | None] | Failure, needs: _Needs) -> None:
        try:
            if isinstance(found, list):
                self._write_batch.run(partial(self._deliver, found, needs))
            else:  # a damaged record must stop only its own replica
                for replica, missing in needs.items():
                    self._fetch_alone(replica, missing)
        finally:
            self._start()

    def _deliver(self, found: list[RecordTuple | None], needs: _Needs) -> None:
        records = iter(found)
        for replica, missing in needs.items():
            fetched: dict[int, dict[bytes, RecordTuple | None]] = {}
            for position, key in missing.keys:
                fetched.setdefault(position, {})[key] = next(records)
            self._on_fetched(fetched, replica)

    def _fetch_alone(self, replica: Replica, missing: MissingRecords) -> None:
        reading = self._store.read(lambda engine: replica.applier.fetch(engine, missing))
        reading.addCallbacks(self._on_fetched, self._on_failed, (replica,), errbackArgs=(replica,))
