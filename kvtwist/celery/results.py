"""The results of tasks and groups. Each is a key, in the format of Celery's key-value backends."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from functools import cached_property
from math import inf
from typing import Any, Final, TypeVar

from celery import states
from celery.backends.base import KeyValueStoreBackend
from celery.exceptions import BackendGetMetaError
from celery.exceptions import TimeoutError as ResultTimeout
from kombu.utils.encoding import ensure_bytes

from kvtwist.blocking import Client, Record
from kvtwist.celery.clients import client_for, on_io_thread, shown, warn_of_ignored
from kvtwist.celery.outages import OUTAGES, is_outage, persist
from kvtwist.errors import KvtwistError, ManyFailed, VersionMismatch

READ_SECONDS: Final = 1.0
"""A read gets at least so long, even if its caller's timeout is shorter."""
KEYS_PER_SECOND: Final = 2000
"""A caller that waits for a large, slow group reads at most about so many of its keys."""

_Result = TypeVar("_Result")
Meta = dict[str, Any]


class ReadTimeout(BackendGetMetaError, ResultTimeout):
    """Workers expect the first class. Callers of ``get``, which reads a chain's earlier results,
    expect the second."""


class ResultBackend(KeyValueStoreBackend):
    """`kvtwist.celery.backend.Backend` adds chords."""

    supports_autoexpire = supports_native_join = supports_result_compression = True
    task_keyprefix, group_keyprefix = "result:", "group:"

    def __init__(self, app: Any, url: str | None = None, **options: Any) -> None:
        super().__init__(app=app, url=url or "kvtwist://", expires_type=float, **options)

    def __reduce__(self, args: tuple[Any, ...] = (), kwargs: Meta | None = None) -> Any:
        return super().__reduce__(args, {"url": self.url, "expires": self.expires})

    @cached_property
    def kv(self) -> Client:
        options = self.app.conf.result_backend_transport_options or {}
        warn_of_ignored(options, "global_keyprefix")  # the base class applies that
        return client_for(self.url, options)

    def check_settings(self) -> None:
        """Make the client, which reads its certificate. This needs no cluster."""
        on_io_thread(self.kv, lambda _: None)

    def as_uri(self, include_password: bool = False) -> str:
        return shown(self.url)

    def exception_safe_to_retry(self, exc: BaseException) -> bool:
        return is_outage(exc.__cause__ if isinstance(exc, BackendGetMetaError) else exc)

    def _persist(self, call: Callable[[Client], _Result]) -> _Result:
        return persist(self.kv, call, inf if self.max_retries is None else self.max_retries)

    # -- write --------------------------------------------------------------------------------

    def set(self, key: bytes, value: bytes | str) -> None:
        self._persist(lambda kv: kv.put(key, value, ttl_seconds=self.expires or None))

    def delete(self, key: bytes) -> None:
        self._persist(lambda kv: kv.delete(key))

    def _encoded(
        self, task_id: str, result: Any, state: str, traceback: Any, request: Any
    ) -> bytes:
        meta = self._get_result_meta(result, state, traceback, request)
        return bytes(ensure_bytes(self.encode(meta | {"task_id": str(task_id)})))

    def _store_result(
        self,
        task_id: str,
        result: Any,
        state: str,
        traceback: Any = None,
        request: Any = None,
        **_: Any,
    ) -> Any:
        value = self._encoded(task_id, result, state, traceback, request)
        self._persist(lambda kv: self._store(kv, self.get_key_for_task(task_id), value))
        return result

    def _store(self, kv: Client, key: bytes, value: bytes) -> None:
        """A success stays, whatever a second delivery of its task does."""
        record: Record | None = None
        while record is None or self.decode(record.value)["status"] != states.SUCCESS:
            with suppress(VersionMismatch):
                version = record.version if record else 0
                kv.compare_and_set(key, value, version, ttl_seconds=self.expires or None)
                return
            record = kv.get(key)

    # -- read ---------------------------------------------------------------------------------

    def get(self, key: bytes) -> bytes | None:
        try:
            record = self.kv.get(key)
        except OUTAGES as error:
            raise ReadTimeout(f"cannot read {key.decode()!r}: {error}") from error
        return None if record is None else record.value

    def mget(self, keys: Iterable[bytes]) -> list[bytes | None]:
        records = self.kv.get_many(keys := [*keys])
        return [record.value if (record := records[key]) else None for key in keys]

    def wait_for_pending(
        self, result: Any, callback: Any = None, propagate: bool = True, **options: Any
    ) -> Any:
        """Unlike that of the base class, it takes ``on_message``."""
        meta = self.wait_for(result.id, **options)
        result._maybe_set_cache(meta)
        if meta["status"] in states.PROPAGATE_STATES and options.get("on_interval"):
            options["on_interval"]()  # raises the error of an earlier task, not a `ChordError`
        return result.maybe_throw(propagate=propagate, callback=callback)

    def iter_native(self, result: Any, *more: Any, **options: Any) -> Iterator[tuple[str, Any]]:
        yield from super().iter_native(result, *more, **options)
        result.on_ready()  # runs the callbacks of `GroupResult.then`

    def wait_for(self, task_id: str, *more: Any, **options: Any) -> Meta:
        self._ensure_not_eager()
        ((_, meta),) = self.get_many([task_id], *more, **options)
        return meta

    def get_many(
        self,
        task_ids: Iterable[str],
        timeout: float | None = None,
        interval: float | None = 0.5,
        no_ack: bool = True,
        on_message: Callable[[Meta], object] | None = None,
        on_interval: Callable[[], object] | None = None,
        max_iterations: int | None = None,
        READY_STATES: Collection[str] = states.READY_STATES,
    ) -> Iterator[tuple[str, Meta]]:
        """Yield each result when it is ready.

        It waits at the node for one key, and then reads the others. So each round finds about half
        of the results that are left, and the last one comes at once.
        """
        end = time.monotonic() + (inf if timeout is None else timeout)
        ids = {self.get_key_for_task(each): each for each in task_ids}
        versions, rounds = dict.fromkeys(ids, 0), 0
        while True:
            left = end - time.monotonic()
            pause_seconds = max(interval or 0.5, len(versions) / KEYS_PER_SECOND)
            wait_seconds = min(pause_seconds, left) if rounds else 0
            for key, record in self._changes(versions, wait_seconds, left):
                versions[key], meta = record.version, self.decode_result(record.value)
                if on_message is not None:
                    on_message(meta)
                if meta["status"] in READY_STATES:
                    del versions[key]
                    self._cache[ids[key]] = meta
                    yield ids[key], meta
            rounds += 1
            if not versions or rounds == max_iterations:
                return
            if time.monotonic() >= end:
                raise ResultTimeout("The operation timed out.")
            with suppress(BackendGetMetaError):  # it reads the states of a chain's earlier tasks
                on_interval and on_interval()

    def _changes(
        self, versions: dict[bytes, int], wait_seconds: float, left_seconds: float
    ) -> list[tuple[bytes, Record]]:
        """Return the records with other *versions*, as far as the cluster answers."""
        keys, records = [*versions], dict[bytes, Record | None]()
        kv = self.kv.with_timeout(min(max(left_seconds, READ_SECONDS), self.kv._timeout_seconds))
        try:
            if wait_seconds > 0:
                with suppress(TimeoutError):
                    key = keys.pop()
                    records[key] = kv.wait(key, versions[key], timeout_seconds=wait_seconds)
                    if records[key] is None:  # it was deleted, so each wait would end at once
                        versions[key] = 0
            records |= kv.get_many(keys) if keys else {}
        except KvtwistError as error:
            if not is_outage(error):
                raise
            records |= error.results if isinstance(error, ManyFailed) else {}
            time.sleep(max(0.0, wait_seconds))
        return [(k, each) for k, each in records.items() if each and each.version != versions[k]]
