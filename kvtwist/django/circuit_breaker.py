"""Lets the calls of a cache fail at once while their partitions are down.

A call that fails starts two *probes* for each partition, which repeat a read and a write until they
succeed. A partition counts as down while its probe has run for more than a moment. So only the
first call waits for its timeout, and one dead partition leaves the others in use. Reads and writes
count apart, because a full or stalled disk fails only writes.

An overloaded node admits some probes, but few calls. So a partition that fails later in an
outage, although its probe has succeeded, is *held down* for a growing time. If several have
lately, all are.

All this runs on the client's thread, so it needs no lock. Only while there is no outage, a recent
read may be answered before it gets there.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Hashable, Iterable, Mapping
from itertools import count
from math import inf
from typing import Any, Final, TypeVar

from twisted.internet.defer import Deferred

from kvtwist import blocking
from kvtwist.blocking import direct_gets, recent_reads
from kvtwist.blocking.calls import blocked
from kvtwist.client import Client, Consistency, Record
from kvtwist.client.client_state import UNKNOWN_PARTITION
from kvtwist.client.connections.links import log_if_bug
from kvtwist.errors import (
    DiskFull,
    KvtwistError,
    ManyFailed,
    OutcomeUnknown,
    Overloaded,
    Unavailable,
)
from kvtwist.runtime.forks import after_fork

OUTAGE_ERRORS: Final = (Unavailable, OutcomeUnknown, Overloaded, DiskFull)
PROBE_SECONDS: Final = 0.25
"""A healthy partition answers a probe within this time."""
PROBE_PAUSE_SECONDS: Final = 0.5
PROBE_TTL_SECONDS: Final = 1.0
HOLD_DOWN_SECONDS: Final = (5.0, 10.0, 20.0, 30.0)
QUIET_SECONDS: Final = 5.0
"""An outage has ended when nothing has failed for so long, besides the timeout of a call."""

_Result = TypeVar("_Result")

_outages: dict[Hashable, _Outage] = {}
"""By connections and prefix. So a forked process, or the next test, begins without an outage."""
after_fork(_outages.clear)


class _Outage:
    """What one client knows from its first failed call until all partitions answer again.

    :param namespace: the probe keys begin with it, because a certificate may allow no others.
    :ivar cause: the error of the latest failed call.
    """

    def __init__(self, client: Client, namespace: bytes, cause: KvtwistError) -> None:
        self.cause = str(cause)
        self._client, self._state = client, client._client_state
        self._namespace = namespace
        self._down_from: dict[tuple[int, bool], float] = {}  # by partition, and whether for writes
        self._began_at = self._failed_at = self._state.seconds()
        self._later_failures: list[tuple[float, set[int]]] = []  # when, and in which partitions
        self._probe_keys: dict[int, bytes] = {}
        self._logged_reasons: set[str] = set()

    def blocks(self, key: bytes, is_write: bool) -> bool:
        state = self._state
        return state.seconds() >= self._down_from.get((state.partition_of(key), is_write), inf)

    async def note(
        self, errors: Mapping[bytes, KvtwistError], is_write: bool, sent_at: float
    ) -> None:
        """Learn from the *errors* of a call, by key. Return when it is known what is down."""
        state = self._state
        failed = {state.partition_of(k) for k in errors if not self.blocks(k, is_write)}
        self.cause, self._failed_at = str(next(iter(errors.values()))), state.seconds()
        if not failed:
            return
        numbers = state.partitions()
        if sent_at > self._began_at:
            since = self._failed_at - 2 * HOLD_DOWN_SECONDS[-1]
            earlier = [each for each in self._later_failures if each[0] > since]
            self._later_failures = [*earlier, (self._failed_at, failed)]
            seconds = HOLD_DOWN_SECONDS[min(len(earlier), len(HOLD_DOWN_SECONDS) - 1)]
            are_several = len(failed.union(*(each for _, each in earlier))) > 1
            for number in numbers if are_several else failed:
                for kind in {is_write, True}:
                    self._start_probe(number, kind, self._failed_at, seconds)
        for number in numbers:
            for kind in (False, True):
                self._start_probe(number, kind, self._failed_at + PROBE_SECONDS, 0.0)
        await state.pause(PROBE_SECONDS)

    def _start_probe(self, number: int, is_write: bool, down_from: float, delay: float) -> None:
        if (number, is_write) not in self._down_from:
            self._down_from[number, is_write] = down_from
            Deferred.fromCoroutine(self._probe(number, is_write, delay)).addErrback(log_if_bug)

    async def wait_for_end(self) -> None:
        state = self._state
        while not state.is_closed:
            for reason, text in state.refusals().items():
                advice = ". After a restore, restart this process" if reason == "cluster" else ""
                self._log_lasting_cause(reason, text + advice)
            quiet_seconds = state.seconds() - self._failed_at - state.timeout_seconds
            if not self._down_from and quiet_seconds > QUIET_SECONDS:
                state.log.report("the cache", "works again")
                return
            await state.pause(PROBE_PAUSE_SECONDS)

    def _log_lasting_cause(self, reason: str, text: str) -> None:
        """Log once a cause that needs an operator. The program does not see its errors."""
        if reason not in self._logged_reasons:
            self._logged_reasons.add(reason)
            self.cause = text
            self._state.log.error("the cache", f"has an outage that needs an operator: {text}")

    async def _probe(self, number: int, is_write: bool, delay_seconds: float) -> None:
        state, key = self._state, self._probe_key(number)
        try:
            await state.pause(delay_seconds)
            while not state.is_closed:
                try:
                    if is_write:
                        await self._client.put(key, b"", ttl_seconds=PROBE_TTL_SECONDS)
                    else:
                        await self._client.get(key)
                    return
                except OUTAGE_ERRORS as error:
                    if isinstance(error, DiskFull):
                        self._log_lasting_cause("disk", str(error))
                await state.pause(PROBE_PAUSE_SECONDS)
        finally:
            del self._down_from[number, is_write]
            self._failed_at = state.seconds()

    def _probe_key(self, number: int) -> bytes:
        if number == UNKNOWN_PARTITION:
            return self._namespace + b"\xfe"
        names = count()
        while number not in self._probe_keys:
            key = b"%s\xfe%d" % (self._namespace, next(names))  # no text begins like this
            self._probe_keys.setdefault(self._state.partition_of(key), key)
        return self._probe_keys[number]


def _outage_errors(error: KvtwistError, keys: Iterable[bytes]) -> dict[bytes, KvtwistError]:
    """Return the keys that have failed because of an outage, in a call that has raised *error*."""
    errors = error.errors if isinstance(error, ManyFailed) else dict.fromkeys(keys, error)
    return {key: each for key, each in errors.items() if isinstance(each, OUTAGE_ERRORS)}


async def guarded(
    client: Client,
    namespace: bytes,
    keys: Collection[bytes],
    is_write: bool,
    call: Callable[[Client, Collection[bytes]], Awaitable[_Result]],
) -> _Result:
    """Make the *call* with those *keys* whose partitions are not known to be down.

    :raises Unavailable: if that leaves none.
    :raises ManyFailed: if it leaves only some. *call* must then return a dictionary by key.
    """
    state = client._client_state
    name, sent_at = state.identity, state.seconds()
    skipped: dict[bytes, KvtwistError] = {}
    if (outage := _outages.get(name)) is not None:
        refusal = Unavailable(f"the cache has an outage, so this was not tried: {outage.cause}")
        skipped = {key: refusal for key in keys if outage.blocks(key, is_write)}
        keys = [key for key in keys if key not in skipped]
        if skipped and not keys:
            raise state.mark(refusal)
    try:
        result: Any = await call(client, keys)
    except KvtwistError as error:
        if errors := _outage_errors(error, keys):
            outage = _outages.get(name) or _begin_outage(client, namespace, error)
            await outage.note(errors, is_write, sent_at)
        if not skipped:
            raise
        if isinstance(error, ManyFailed):
            result, skipped = error.results, skipped | error.errors
        else:
            result, skipped = {}, skipped | dict.fromkeys(keys, error)
    if skipped:
        text = f"{len(skipped):,} keys have failed: {next(iter(skipped.values()))}"
        raise ManyFailed(text, results=result, errors=skipped)
    done: _Result = result
    return done


def _begin_outage(client: Client, namespace: bytes, cause: KvtwistError) -> _Outage:
    name = client._client_state.identity
    outage = _outages[name] = _Outage(client, namespace, cause)
    news = f"has an outage, so reads may miss and sets may be skipped: {cause}"
    client._client_state.log.report("the cache", news)
    ending = Deferred.fromCoroutine(outage.wait_for_end()).addErrback(log_if_bug)
    ending.addCallback(lambda _: _outages.pop(name))
    return outage


def _start(client: Client, *arguments: Any) -> Deferred[Any]:
    return Deferred.fromCoroutine(guarded(client, *arguments))


_blocked_guarded: Final = blocked(_start)


class CircuitBreaker:
    """The methods of a blocking client that a cache needs for its reads, ``set`` and ``add``."""

    def __init__(self, kv: blocking.Client, namespace: bytes) -> None:
        self._kv = kv
        self._namespace = namespace

    def get(self, key: bytes, *, consistency: Consistency | None = None) -> Record | None:
        def guarded_get(client: blocking.Client) -> Record | None:
            breaker = CircuitBreaker(client, self._namespace)
            return breaker._call([key], False, lambda kv, _: kv.get(key, consistency=consistency))

        if consistency == "recent" and not _outages:
            whole = self._kv._own_prefix + key
            return recent_reads.read(self._kv, "get", whole, direct_gets.get, guarded_get)
        return guarded_get(self._kv)

    def get_many(
        self, keys: Iterable[bytes], *, consistency: Consistency | None = None
    ) -> dict[bytes, Record | None]:
        unique = [*dict.fromkeys(keys)]

        def guarded_get_many(client: blocking.Client) -> dict[bytes, Record | None]:
            return CircuitBreaker(client, self._namespace)._call(
                unique, False, lambda kv, some: kv.get_many(some, consistency=consistency)
            )

        if consistency == "recent" and not _outages:
            return recent_reads.get_many(self._kv, unique, guarded_get_many)
        return guarded_get_many(self._kv)

    def put(self, key: bytes, value: bytes, *, ttl_seconds: float | None) -> int:
        return self._call([key], True, lambda kv, _: kv.put(key, value, ttl_seconds=ttl_seconds))

    def put_many(self, values: Mapping[bytes, bytes], *, ttl_seconds: float | None) -> object:
        def put(kv: Client, some: Collection[bytes]) -> Awaitable[object]:
            return kv.put_many({key: values[key] for key in some}, ttl_seconds=ttl_seconds)

        return self._call(values, True, put)

    def compare_and_set(
        self, key: bytes, value: bytes, version: int, *, ttl_seconds: float | None
    ) -> int:
        def put(kv: Client, _: object) -> Awaitable[int]:
            return kv.compare_and_set(key, value, version, ttl_seconds=ttl_seconds)

        return self._call([key], True, put)

    def _call(
        self,
        keys: Collection[bytes],
        is_write: bool,
        call: Callable[[Client, Collection[bytes]], Awaitable[_Result]],
    ) -> _Result:
        result: _Result = _blocked_guarded(self._kv, self._namespace, keys, is_write, call)
        return result
