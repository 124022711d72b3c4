"""Sessions are records with a TTL, so they end without any proxy."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final
from uuid import uuid4

from kvtwist.client import Condition, Delete, Put, Record, Touch
from kvtwist.errors import ConditionsFailed
from kvtwist.proxies.http.consul.parsing import SECOND_NS, duration_ns
from kvtwist.proxies.http.consul.store import Store

TTL_FACTOR: Final = 2
"""As in Consul. Patroni counts on it, and asks for half of its ``ttl``."""
LOCK_DELAY_SECONDS_MAX: Final = 60


class Sessions:
    """The Consul sessions, which all proxies with the same ``--meta-prefix`` share."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._layout = store.layout

    async def create(self, fields: dict[str, Any]) -> str:
        name, (ttl, grace_ttl) = str(uuid4()), _lifetimes(fields)
        await self._store.client.batch(
            Put(self._layout.session(name), json.dumps({"ID": name} | fields), ttl),
            Put(self._layout.grace(name), b"", grace_ttl),
        )
        return name

    async def renew(self, name: str) -> Record | None:
        """``None`` if the session has ended."""
        key, deadline = self._layout.session(name), self._store.deadline()
        if record := await self._store.client.get(key):
            ttl, grace_ttl = _lifetimes(json.loads(record.value))
            with suppress(ConditionsFailed):
                await self._store.within(deadline).batch(
                    Touch(key, ttl),
                    Touch(self._layout.grace(name), grace_ttl),
                    when=[Condition(key, None)],
                )
                return record
        return None

    async def destroy(self, name: str) -> None:
        key, deadline = self._layout.session(name), self._store.deadline()
        if record := await self._store.client.get(key):
            grace, seconds = self._layout.grace(name), _delay_seconds(json.loads(record.value))
            with suppress(ConditionsFailed):
                await self._store.within(deadline).batch(
                    Delete(key),
                    Touch(grace, seconds) if seconds else Delete(grace),
                    when=[Condition(key, None)],
                )

    async def behaviors(self, names: Sequence[str], deadline: float) -> dict[str, str]:
        """Return the ``Behavior`` of each session among *names* that is alive, by its id."""
        if not names:
            return {}
        records = await self._store.get_each(map(self._layout.session, names), deadline)
        found = [json.loads(each.value) for each in records.values() if each is not None]
        return {each["ID"]: each["Behavior"] for each in found}


def _lifetimes(fields: dict[str, Any]) -> tuple[float | None, float | None]:
    seconds = TTL_FACTOR * duration_ns("TTL", fields["TTL"] or "0") / SECOND_NS
    return (seconds, seconds + _delay_seconds(fields)) if seconds else (None, None)


def _delay_seconds(fields: dict[str, Any]) -> float:
    return float(min(fields["LockDelay"] / SECOND_NS, LOCK_DELAY_SECONDS_MAX))
