"""The methods of an external engine, as requests to etcd."""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from kvtwist.errors import ConfigurationError, DiskFull, EngineUnavailable, OutcomeUnknown, Refused
from kvtwist.gateway.engines import (
    ABSENT,
    ChangePage,
    Entry,
    EntryPage,
    EntryScan,
    LeaseEnded,
    Transaction,
    unprotected,
)
from kvtwist.gateway.engines.etcd.changes import Changes
from kvtwist.gateway.engines.etcd.counting import KeyCounts
from kvtwist.gateway.engines.etcd.epochs import Epochs, Timeline
from kvtwist.gateway.engines.etcd.errors import Denied, NoSpace, unknown_outcome
from kvtwist.gateway.engines.etcd.keys import KeyReads
from kvtwist.gateway.engines.etcd.members import Members
from kvtwist.gateway.engines.etcd.messages import (
    DUE,
    EXPIRY,
    Body,
    compare,
    put,
    span,
    text,
)
from kvtwist.gateway.engines.etcd.pages import read_page
from kvtwist.gateway.engines.etcd.settings import read_url
from kvtwist.gateway.engines.etcd.spacers import Spacers
from kvtwist.gateway.engines.etcd.windows import Windows

SWEEP_LEASES_MAX: Final = 16


class Etcd:
    """An `ExternalEngine`.

    :param is_insecure: whether other machines may be reached without TLS.
    :raises ConfigurationError: when the URL is wrong or unsafe.
    """

    def __init__(
        self,
        reactor: Any,
        url: str,
        wall_seconds: Callable[[], float] = time.time,
        is_insecure: bool = False,
    ) -> None:
        settings = read_url(url)
        for member in settings.members:
            if not (member.is_loopback or settings.is_secure or is_insecure):
                raise unprotected(f"etcd at {member}", "begin --engine with etcds://")
        self.name = f"etcd at {','.join(map(str, settings.members))}"
        self._reactor = reactor
        self._wall_seconds = wall_seconds
        self._windows = Windows()
        self._members = Members(reactor, settings)
        self._epochs = Epochs(self._members, wall_seconds)
        self._keys = KeyReads(self._epochs)
        self._counts = KeyCounts(self._members)
        self._changes = Changes(self._members, self._epochs)
        self._spacers = Spacers(self._members, self._epochs)
        self._no_space = ""  # etcd's words, until a heartbeat works again
        # At each put, etcd checks the rights of any other user to all keys of the lease.
        self.count_leased = None if settings.user in ("", "root") else self._count_leased

    async def prepare(self) -> None:
        try:
            await self.revision()
        except Denied as error:
            raise ConfigurationError(str(error)) from None

    # -- reading ----------------------------------------------------------------------------------

    async def read(self, keys: Sequence[bytes], is_stale: bool = False) -> list[Entry | None]:
        return await self._keys.read(keys, is_stale)

    async def scan(self, wanted: EntryScan) -> EntryPage:
        return await read_page(self._reactor, self._epochs, self._windows, wanted)

    async def count(self, start: bytes, end: bytes) -> int:
        return await self._counts.count(start, end)

    async def revision(self) -> int:
        _, timeline, raw = await self._epochs.read([])
        return timeline.revision(raw)

    async def changes(self, first: int) -> ChangePage:
        return await self._changes.read(first)

    # -- writing ----------------------------------------------------------------------------------

    async def write(self, transaction: Transaction) -> int | None:
        if self._no_space and any(transaction.changes.values()):
            raise DiskFull(self._no_space)
        try:
            return await self._epochs.write(partial(_plan, transaction))
        except NoSpace as error:
            self._no_space = str(error)
            raise unknown_outcome(error) from None

    async def advance(self, count: int) -> range:
        return await self._spacers.advance(count)

    async def delete(self, start: bytes, end: bytes) -> None:
        await self._epochs.write(lambda _: ([], [{"request_delete_range": span(start, end)}]))

    async def heartbeat(self) -> None:
        try:
            await self._epochs.beat()
        except NoSpace as error:
            self._no_space = str(error)
            raise DiskFull(self._no_space) from None
        except OutcomeUnknown as error:
            raise EngineUnavailable(f"{self.name} confirms no write") from error
        self._no_space = ""

    # -- leases -----------------------------------------------------------------------------------

    async def lease(self, seconds: int, is_renewable: bool) -> int:
        lease = secrets.randbelow(2**63 - 1) + 1
        try:
            await self._grant(lease, seconds)
            if not is_renewable:  # etcd lets all leases begin again at each election
                due = b"%s%016x/%016x" % (DUE, int(self._wall_seconds()) + 1 + seconds, lease)
                await self._epochs.write(lambda _: ([], [put(due, b"", lease)]))
        except NoSpace as error:
            raise DiskFull(str(error)) from None
        except OutcomeUnknown as error:  # an unused lease ends by itself
            raise EngineUnavailable(f"{self.name} confirms no write") from error
        return lease

    async def _grant(self, lease: int, seconds: int) -> None:
        try:
            await self._members.ask("lease/grant", {"ID": str(lease), "TTL": str(seconds)})
        except Refused as error:
            if "already exists" not in str(error):  # the answer of another member was lost
                raise

    async def _count_leased(self, lease: int) -> int:
        answer = await self._members.ask("kv/lease/timetolive", {"ID": str(lease), "keys": True})
        return len(answer.get("keys", ()))

    async def sweep(self) -> bool:
        """A lease is due when both clocks say so: a wrong one must not delete keys."""
        now = int(min(self._wall_seconds(), self._members.seconds()))
        wanted = span(DUE, b"%s%016x" % (DUE, now + 1), limit=SWEEP_LEASES_MAX)
        answer = await self._members.ask("kv/range", wanted)
        leases = [each["lease"] for each in answer.get("kvs", ()) if "lease" in each]
        for lease in leases:
            with suppress(NoSpace):  # that is when it helps most
                await self._epochs.enter()
            with suppress(LeaseEnded):
                await self._members.ask("kv/lease/revoke", {"ID": lease})
        return bool(leases and answer.get("more"))

    async def renew(self, lease: int) -> None:
        await self._members.ask("lease/keepalive", {"ID": str(lease)})

    def close(self) -> None:
        self._members.close()


def _plan(transaction: Transaction, timeline: Timeline) -> tuple[list[Body], list[Body]]:
    conditions = [
        # An absent key has the raw revision 0. No key has -1.
        compare(key, "MOD", "EQUAL", mod_revision=str(_raw(revision, timeline)))
        for key, revision in transaction.revisions.items()
    ]
    conditions += [
        compare(key, "VALUE", "LESS", value=text(most + b"\0"))
        for key, most in transaction.at_most.items()
    ]
    operations = [
        {"request_delete_range": {"key": text(key)}} if entry is None else put(key, *entry)
        for key, entry in transaction.changes.items()
    ]
    if transaction.is_expiry:  # nested, because only then etcd allows a put over its quota
        operations.append({"request_txn": {"success": [put(EXPIRY, b"")]}})
    return conditions, operations


def _raw(revision: int, timeline: Timeline) -> int:
    return 0 if revision == ABSENT else timeline.raw(revision) or -1
