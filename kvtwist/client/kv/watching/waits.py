"""Waits until a key has another version than the one that the caller knows.

1. Read the key like any other read, and go on during an outage. Another version is the result.
2. Otherwise ask the leader to answer when the key changes (`kvtwist.wire.commands.Wait`).
3. If the answer has no change, or there is no answer, begin again.

So a parked request needs no retries, and a lost one does no harm. If the leader parks no request
for this client, for example because it has too many, the client reads the key about once a second.
"""

from __future__ import annotations

from typing import Final

from kvtwist.client.fanout.calls import PARKED_ANSWER_SECONDS
from kvtwist.client.fanout.node_calls import NodeCalls
from kvtwist.client.records import Record
from kvtwist.client.sending.results import result_of
from kvtwist.client.sending.retries import GRACE_SECONDS, whole_ms
from kvtwist.client.sending.runner import RequestRunner
from kvtwist.client.sending.tracing import Trace
from kvtwist.core.text import quoted
from kvtwist.errors import KvtwistError, Overloaded, Unavailable
from kvtwist.wire import commands
from kvtwist.wire.amp.codec import Values

PARKED_SECONDS: Final = 30.0
"""How long one request waits on a node. If the node freezes, it is rerouted earlier."""
EARLY_SECONDS: Final = 1.0
"""A request that ends earlier without a change was refused. The next one comes after a pause."""

REFUSALS_MAX: Final = 5
"""After so many refusals the pauses become no longer."""


class KeyWaits:
    """The waits of one client."""

    def __init__(self, runner: RequestRunner, calls: NodeCalls) -> None:
        self._runner = runner
        self._calls = calls
        self._links, self._leaders, self._seconds = runner.links, runner.leaders, runner.seconds

    async def wait(
        self,
        trace: Trace,
        name: bytes,
        version: int,
        wait_seconds: float,
        timeout_seconds: float,
        is_known: bool,
    ) -> Record | None:
        """Return the record of the key of *trace*, as soon as it has another version.

        :param is_known: the caller has read *version* a moment ago, so this begins with step 2.
        :raises TimeoutError: after *wait_seconds*, which may be infinite.
        :raises Unavailable: after *timeout_seconds* of an outage that cannot end.
        """
        key, refusals, end_seconds = trace.key, 0, self._seconds() + wait_seconds
        known = Record(b"", version) if version else None  # only its version is used
        while True:
            seconds = min(wait_seconds, timeout_seconds)
            try:
                record = known if is_known else await self._read(trace, seconds, end_seconds)
            except (Unavailable, Overloaded) as error:
                if self._links.may_recover(end_seconds):
                    await self._runner.pause(0, end_seconds)
                if self._seconds() >= end_seconds:
                    text = f"{quoted(name)} could not be read in this time: {trace.named(error)}"
                    raise TimeoutError(text) from error
                if not self._links.may_recover(end_seconds):
                    raise
                continue
            is_known = False
            if _version(record) == version:
                began = self._seconds()
                record = await self._wait_at_leader(key, record, end_seconds)
                if self._seconds() - began >= EARLY_SECONDS:
                    refusals = 0
            if _version(record) != version:
                return record
            if self._seconds() >= end_seconds:
                raise _timeout_error(name, version)
            await self._runner.pause(refusals, end_seconds)
            refusals = min(refusals + 1, REFUSALS_MAX)

    async def _read(self, trace: Trace, seconds: float, end_seconds: float) -> Record | None:
        deadline = min(end_seconds, self._seconds() + seconds)
        request = self._runner.request(commands.Get, {"key": trace.key}, seconds, deadline)
        trace.follow(request)
        record: Record | None = await request
        return record

    async def _wait_at_leader(
        self, key: bytes, known: Record | None, end_seconds: float
    ) -> Record | None:
        """The next record of *key*; or *known*, if the leader reports no change."""
        partition = self._leaders.locate(key)
        link, seconds = partition.leader, min(PARKED_SECONDS, end_seconds - self._seconds())
        if seconds <= 0:
            return known
        version = _version(known)
        arguments: Values = {"key": key, "version": version, "timeout_ms": whole_ms(seconds)}
        try:
            left_seconds = end_seconds - self._seconds()
            seconds = min(seconds + PARKED_ANSWER_SECONDS, left_seconds + GRACE_SECONDS)
            numbers = (partition.number,)
            answer = await self._calls.send(link, commands.Wait, arguments, seconds, numbers)
            if answer["version"] == version:
                return known
            record: Record | None = result_of(commands.Get, arguments, answer)
        except KvtwistError as error:
            self._leaders.learn(partition, link, error)
            return known
        return record


def _version(record: Record | None) -> int:
    return 0 if record is None else record.version


def _timeout_error(key: bytes, version: int) -> TimeoutError:
    state = f"is still at version {version}" if version else "still does not exist"
    return TimeoutError(f"{quoted(key)} {state}")
