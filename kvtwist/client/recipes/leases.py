"""Keys that end with their process. Each has its own TTL and renewal: a lease is not stored."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any, TypeVar

from twisted.internet.defer import Deferred, fail, gatherResults
from twisted.python.failure import Failure

from kvtwist.client.kv.kv import KV
from kvtwist.client.operations import Duration, checked_bytes
from kvtwist.client.recipes.acquisition import Acquisition, checked_callback
from kvtwist.client.recipes.arguments import check_not_evictable, checked_lease
from kvtwist.client.recipes.renewal import GIVEN_BACK, LEASE_OVER, Renewal
from kvtwist.core.text import quoted
from kvtwist.errors import LockLost, ManyFailed
from kvtwist.runtime.waiting import shielded

_Result = TypeVar("_Result")


class Lease:
    """A lease, which keeps alive the keys written with ``lease=``. Any thread can use it.

    :param kv: has no prefix, because the lease can get keys from any view of its client.
    """

    def __init__(self, kv: KV, ttl_seconds: float, on_lost: Callable[[], None]) -> None:
        self._kv = kv
        self._ttl_seconds = ttl_seconds
        self._on_lost = on_lost
        self._renewals: dict[bytes, Renewal] = {}
        self._why_over = ""

    def check(self) -> None:
        """Raise `LockLost` if a key was not renewed in time, or the lease's block has ended."""
        for each in self._renewals.copy().values():
            if each.tell().startswith(LEASE_OVER):
                if self._kv.links.is_inherited:
                    each.check()  # says that the parent renews it
                raise _loss(_late(each))
        if self._why_over:
            raise _loss(self._why_over)

    def _adopt(self, key: bytes, version: int, began: float) -> None:
        earlier = self._renewals.get(key)
        if earlier is not None:
            if earlier.version > version:  # answers can overtake each other
                return
            if not earlier.seconds_left:
                self._lose(earlier)
            earlier.stop()
        renewal = Renewal(self._kv, "a leased key", key, version, self._ttl_seconds, began)
        if self._why_over:
            Deferred.fromCoroutine(_delete(renewal))
            return
        self._renewals[key] = renewal
        renewal.when_lost().addCallback(lambda _: self._key_lost(renewal))

    def _key_lost(self, renewal: Renewal) -> None:
        if renewal.tell().startswith(LEASE_OVER):
            self._lose(renewal)
        else:
            self._renewals.pop(renewal.key, None)

    def _lose(self, late: Renewal) -> None:
        if not self._why_over:
            self._end(_late(late))
            self._kv.links.log_change("the lease", f"is lost: {self._why_over}")
            self._on_lost()

    def _end(self, reason: str) -> Deferred[Any]:
        self._why_over = self._why_over or reason
        renewals, self._renewals = self._renewals, {}
        deleting = [Deferred.fromCoroutine(_delete(each)) for each in renewals.values()]
        return shielded(gatherResults(deleting))


class Leasing(Acquisition[Lease]):
    """Begins and ends a `Lease`."""

    def __init__(self, kv: KV, ttl_seconds: Duration, on_lost: Callable[[], object] | None) -> None:
        super().__init__("lease()")
        seconds = checked_lease(ttl_seconds, "lease")
        self._lease = Lease(kv, seconds, checked_callback(on_lost, kv.links.log))

    async def _take(self) -> Lease:
        return self._lease

    async def _give_back(self, held: Lease) -> None:
        try:
            held.check()
        finally:
            ending = held._end(GIVEN_BACK)
        await ending


def leased(
    lease: Lease,
    kv: KV,
    key: bytes | str | None,
    has_ttl: bool,
    write: Callable[..., Deferred[_Result]],
    many_keys: Iterable[bytes | str] = (),
) -> Deferred[_Result]:
    """Call *write* with the ``ttl_seconds`` of *lease*, and renew what it has written.

    :param key: ``None`` if the result has the versions of *many_keys*.
    """
    if not isinstance(lease, Lease):
        raise TypeError(f"lease is what `with lease() as lease` gives, not {type(lease).__name__}")
    if has_ttl:
        raise ValueError(
            "a key with a lease has that one's TTL: leave out ttl_seconds and keep_ttl"
        )
    if kv.links is not lease._kv.links:
        raise ValueError("the lease belongs to another client, or to the parent of this process")
    if lease._why_over:
        return fail(_loss(lease._why_over))
    for each in many_keys if key is None else (key,):
        check_not_evictable(kv, "leased key", checked_bytes("key", each))
    began = kv.seconds()

    def written(result: Any) -> Any:
        versions: Mapping[Any, int] = result if key is None else {key: result}
        if isinstance(result, Failure):
            versions = result.value.results if isinstance(result.value, ManyFailed) else {}
        for each, version in versions.items():
            lease._adopt(kv.prefix + checked_bytes("key", each), version, began)
        return result

    return shielded(write(ttl_seconds=lease._ttl_seconds).addBoth(written))


async def _delete(renewal: Renewal) -> None:
    with suppress(LockLost):
        await renewal.give_back()


def _late(renewal: Renewal) -> str:
    why = renewal.tell().removeprefix(LEASE_OVER)
    return f"{quoted(renewal.key)} could not be renewed in time{why}"


def _loss(reason: str) -> LockLost:
    return LockLost(f"the lease is lost: {reason}")
