"""Reads and writes keys. It knows no lock, lease or job: a fenced write brings a condition.

The client asks any node which node leads which partition. It then sends each request directly to
the leader of the key's partition. If it cannot reach the leader, it asks another node, which
forwards the request.

What the client does when an attempt fails:

* It sends a read again.
* It sends a write to a cluster with disks again. The cluster carries out each write once, even if
  it arrives several times (`kvtwist.client.sending.sessions`).
* It sends a `put` to a cluster in memory again only if the first attempt cannot have had an effect.
"""

from __future__ import annotations

import math
from collections.abc import (
    AsyncGenerator,
    Awaitable,
    Callable,
    Iterable,
    Mapping,
    Sequence,
)
from functools import partial
from typing import Any, TypeVar, cast

from twisted.internet.defer import Deferred, fail, gatherResults
from twisted.protocols import amp

from kvtwist.client.connections.distance import transit_seconds
from kvtwist.client.connections.links import Links
from kvtwist.client.fanout.bulk_request import BulkRequest, PlainGetMany
from kvtwist.client.fanout.cluster_clock import Bounds, ClockReader
from kvtwist.client.kv.atomic_reads import AtomicRead
from kvtwist.client.kv.cursor import Position, read_cursor
from kvtwist.client.kv.prefixes import stripped
from kvtwist.client.kv.ranges import count_keys
from kvtwist.client.kv.scan import Scan, ScanArguments, checked_scan, scan
from kvtwist.client.kv.snapshots.copy import RangeCopy, snapshot
from kvtwist.client.kv.snapshots.rounds import ChangeProbe, Rounds
from kvtwist.client.kv.successor import Successor
from kvtwist.client.kv.transactions import Transaction
from kvtwist.client.kv.updating.batches import UpdateBatches
from kvtwist.client.kv.updating.updates import Guard, UpdateMany, UpdateOne
from kvtwist.client.kv.view import View
from kvtwist.client.kv.watching.peek import Peeked, peek
from kvtwist.client.kv.watching.take_turn import Turn, take_turn
from kvtwist.client.kv.watching.waits import KeyWaits
from kvtwist.client.kv.watching.watch import Watch
from kvtwist.client.operations import (
    Condition,
    Delete,
    Duration,
    Increment,
    Operation,
    Put,
    Touch,
    checked_bytes,
    checked_delta,
    checked_list,
    checked_timeout,
    checked_ttl,
    checked_version,
)
from kvtwist.client.records import Item, Record
from kvtwist.client.sending.retries import GRACE_SECONDS
from kvtwist.client.sending.tracing import Trace
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.cluster.target import Target
from kvtwist.core.cluster.topology import Member
from kvtwist.core.state.outcomes import Counted
from kvtwist.core.state.records import KEEP_TTL
from kvtwist.core.state.scan import SNAPSHOT_BYTES_MAX
from kvtwist.errors import (
    VersionMismatch,
)
from kvtwist.wire import commands
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.observations import Observation

KeyOrText = TypeVar("KeyOrText", bytes, str)
Range = tuple[bytes, bytes | None, bytes | None]
"""The prefix, start and end of a scan."""


class KV(View):
    """Reads and writes keys, for `kvtwist.client.Client` and the recipes.

    A method that `Client` has too is documented there. An invalid argument raises at once, and any
    other error fails the Deferred. A *consistency* is passed to the wire command unchanged, and its
    default makes a read linearizable. A *fence* is the condition on a lock's key that a write with
    ``held=`` carries. It comes before the caller's own conditions.

    :param connect: makes new connections to the program's addresses.
    """

    def __init__(
        self,
        reactor: Any,
        connect: Callable[[], Links],
        random: Callable[[], float],
        timeout_seconds: float,
    ) -> None:
        links = connect()
        super().__init__(reactor, links, random, timeout_seconds)
        # The log may be replaced. Nothing here refers to `self`: a cycle would keep it open.
        self.updates = UpdateBatches(links.timeouts, lambda *line: links.log.report(*line))
        another = partial(KV, reactor, connect, random, timeout_seconds)
        self.successor = Successor(links, self.runner.leaders.maps, another)
        self._waits = KeyWaits(self.runner, self.calls)

    def get(self, key: bytes | str, consistency: int | None = None) -> Deferred[Record | None]:
        arguments: Values = {"key": self.prefix + checked_bytes("key", key)}
        if consistency:
            arguments["consistency"] = consistency
        if self.links.on_call is None:
            return self.runner.request(commands.Get, arguments, self.timeout_seconds)
        return self._request("get", commands.Get, arguments)

    def put(
        self,
        key: bytes | str,
        value: bytes | str,
        ttl_seconds: Duration | None = None,
        keep_ttl: bool = False,
        fence: Condition | None = None,
    ) -> Deferred[int]:
        if fence is not None:
            return self._write_fenced("put", fence, Put(key, value, ttl_seconds, keep_ttl))
        arguments: Values = {
            "key": self.prefix + checked_bytes("key", key),
            "value": checked_bytes("value", value),
        }
        if ttl_seconds is not None or keep_ttl:
            arguments["ttl_ms"] = checked_ttl(ttl_seconds, keep_ttl)
        if self.links.on_call is None and not self.protected:
            return self.runner.request(commands.Put, arguments, self.timeout_seconds)
        return self._write("put", commands.Put, arguments, arguments.get("ttl_ms"))

    def delete(
        self, key: bytes | str, version: int | None = None, fence: Condition | None = None
    ) -> Deferred[bool]:
        if fence is not None:
            return self._write_fenced("delete", fence, Delete(key, version))
        arguments = {"key": self._whole(key), "version": checked_version(version)}
        return self._request("delete", commands.Delete, arguments)

    def touch(
        self,
        key: bytes | str,
        ttl_seconds: Duration | None,
        version: int | None = None,
        fence: Condition | None = None,
    ) -> Deferred[bool]:
        if fence is not None:
            return self._write_fenced("touch", fence, Touch(key, ttl_seconds, version))
        arguments: Values = {"key": self._whole(key), "version": checked_version(version)}
        arguments["ttl_ms"] = ttl_ms = checked_ttl(ttl_seconds)
        return self._write("touch", commands.Touch, arguments, ttl_ms)

    def compare_and_set(
        self,
        key: bytes | str,
        value: bytes | str,
        version: int,
        ttl_seconds: Duration | None = None,
        keep_ttl: bool = False,
        fence: Condition | None = None,
    ) -> Deferred[int]:
        name = "compare_and_set" if version else "add"
        if fence is not None:
            put = Put(key, value, ttl_seconds, keep_ttl)
            return self._write_fenced(name, fence, put, Condition(key, version))
        arguments: Values = {"key": self._whole(key), "value": checked_bytes("value", value)}
        arguments |= {"version": version, "ttl_ms": checked_ttl(ttl_seconds, keep_ttl)}
        if not version:  # it overwrites nothing
            return self._request(name, commands.CompareAndSet, arguments)
        return self._write(name, commands.CompareAndSet, arguments, arguments["ttl_ms"])

    def add(self, key: bytes, value: bytes, ttl_seconds: float) -> Deferred[int | None]:
        return none_if_exists(self.compare_and_set(key, value, 0, ttl_seconds))

    def increment(
        self,
        key: bytes | str,
        delta: int,
        ttl_seconds: Duration | None,
        fence: Condition | None = None,
    ) -> Deferred[Counted]:
        if fence is not None:
            increment = Increment(key, delta, ttl_seconds)
            return self._write_fenced("increment", fence, increment)
        arguments: Values = {"key": self._whole(key), "delta": checked_delta(delta)}
        arguments["ttl_ms"] = checked_ttl(ttl_seconds)
        return self._write("increment", commands.Increment, arguments, KEEP_TTL)

    def batch(
        self, *operations: Operation, when: Iterable[Condition] = (), fence: Condition | None = None
    ) -> Deferred[tuple[Any, ...]]:
        trace = self.trace("batch", b"")
        return (
            Transaction(self.detached(), trace).batch(operations, when, fence).addBoth(trace.finish)
        )

    def transaction(
        self, *operations: Operation, when: Iterable[Condition] = (), fence: Condition | None = None
    ) -> Deferred[tuple[Any, ...]]:
        trace = self.trace("transaction", b"")
        return (
            Transaction(self.detached(), trace)
            .transaction(operations, when, fence)
            .addBoth(trace.finish)
        )

    def update(
        self,
        key: bytes | str,
        change: Callable[[Record | None], Awaitable[bytes | str | Delete]],
        ttl_seconds: Duration | None,
        guard: Guard | None,
        needs_version: bool,
    ) -> Deferred[Any]:
        key = checked_bytes("key", key)
        trace = self.trace("update", self.prefix + key)
        update = UpdateOne(
            self.detached(), trace, ttl_seconds, guard, key, change, needs_version=needs_version
        )
        return self.updates.update(update)

    def update_many(
        self,
        keys: Iterable[KeyOrText],
        function: Callable[[dict[KeyOrText, Record | None]], object],
        ttl_seconds: Duration | None,
        guard: Guard | None,
    ) -> Deferred[dict[KeyOrText, bytes | None]]:
        given = {key: checked_bytes("key", key) for key in unique_keys("update", keys)}
        trace = self.trace("update_many", self.prefix + next(iter(given.values()), b""))
        return self.updates.update(
            UpdateMany(self.detached(), trace, ttl_seconds, guard, given, function)
        )

    def get_many(
        self, keys: Iterable[KeyOrText], consistency: int | None = None
    ) -> Deferred[dict[KeyOrText, Record | None]]:
        names, common = unique_keys("get", keys), {"consistency": consistency}
        whole = whole_keys(self.prefix, names)
        trace = self.trace("get_many", whole[0] if whole else b"")
        read = PlainGetMany(self.runner, trace, whole, self.timeout_seconds)
        return read.start(names, common).addBoth(trace.finish)

    def put_many(
        self, mapping: Mapping[KeyOrText, bytes | str], ttl_seconds: Duration | None = None
    ) -> Deferred[dict[KeyOrText, int]]:
        names = list(mapping)
        columns = whole_keys(self.prefix, names), _all_bytes("value", [*mapping.values()])
        if error := self.refusal(columns[0], ttl_ms := checked_ttl(ttl_seconds)):
            return fail(error).addBoth(self.trace("put_many", columns[0][0]).finish)
        return self._bulk("put_many", commands.PutMany, names, columns, {"ttl_ms": ttl_ms})

    def add_many(self, values: Mapping[bytes, bytes]) -> Deferred[dict[bytes, int]]:
        """Write the keys that do not exist, as `put_many` does. The others get version 0."""
        columns = whole_keys(self.prefix, [*values]), [*values.values()]
        return self._bulk("add_many", commands.AddMany, [*values], columns, {"version": 0})

    def delete_many(self, keys: Iterable[KeyOrText]) -> Deferred[dict[KeyOrText, bool]]:
        names = unique_keys("delete", keys)
        return self._bulk(
            "delete_many", commands.DeleteMany, names, (whole_keys(self.prefix, names),), {}
        )

    def count(self, prefix: bytes | str, **options: Any) -> Deferred[int]:
        """Count the keys of a `scan` with the same arguments."""
        wanted = checked_scan(self.prefix, prefix, keys_only=True, **options)
        trace = self.trace("count", wanted.prefix)
        return trace.run(count_keys(self, trace, wanted))

    def scan(self, prefix: bytes | str, snapshot: bool = False, **options: Any) -> Scan:
        """Go through a range of keys. The *options* are those of `checked_scan`."""
        wanted, position = checked_scan(self.prefix, prefix, **options), Position()
        trace = self.trace("scan", wanted.prefix)
        return Scan(self._scan(trace, wanted, position, snapshot), position)

    async def peek(self, prefix: bytes, start: bytes, limit: int) -> Peeked:
        """Read up to *limit* keys from *start* on, of a *prefix* that has a hash tag.

        It waits for no transaction.
        """
        trace = self.trace("scan", self.prefix + prefix)
        with trace.reporting():
            return await peek(self, trace, prefix, start, limit)

    def watch(
        self,
        prefix: bytes | str,
        after: bytes | None,
        wait_seconds: float = math.inf,
        helper_keys: bool = True,
    ) -> Watch:
        position = Position() if after is None else read_cursor(after)
        return Watch(checked_bytes("prefix", prefix), position, self, wait_seconds, helper_keys)

    def wait(
        self,
        key: bytes | str,
        version: int,
        timeout_seconds: Duration | None = None,
        is_known: bool = False,
    ) -> Deferred[Record | None]:
        seconds = math.inf if timeout_seconds is None else checked_timeout(timeout_seconds)
        trace, name = self.trace("wait", self._whole(key)), checked_bytes("key", key)
        return trace.run(
            self._waits.wait(trace, name, version, seconds, self.timeout_seconds, is_known)
        )

    async def take_turn(self, prefix: bytes, cursor: bytes, seconds: float) -> Turn:
        """Wait up to *seconds* for a change of *prefix*, in turn with other clients.

        The *cursor* tells them all that there is nothing to do up to it. Each change wakes one of
        them, and more unless that one soon returns with a later cursor.

        :raises Compacted: as a watch does.
        """
        trace = self.trace("watch", self.prefix + prefix)
        with trace.naming():
            return await take_turn(self, trace, prefix, cursor, seconds)

    async def read_clock(self, key: bytes) -> Bounds:
        """Return the earliest and the latest possible Unix time, by the replicas of *key*."""
        trace = self.trace("read_clock", self.prefix + key)
        reader = ClockReader(self.runner, self.calls, self.seconds)
        with trace.reporting():
            return await reader.read(trace, trace.key, self.timeout_seconds)

    def get_available(self, keys: Iterable[bytes | str]) -> Deferred[dict[bytes, Record | None]]:
        return self._read_atomically("get_available", AtomicRead.read_available, keys)

    def observe(self, keys: Iterable[bytes | str]) -> Deferred[dict[bytes, Observation]]:
        return self._read_atomically("observe", AtomicRead.observe, keys)

    def range_copy(self, ranges: Iterable[Range], bytes_max: int) -> RangeCopy:
        return RangeCopy(self._rounds(ranges, False), bytes_max)

    def change_probe(self, ranges: Iterable[Range]) -> ChangeProbe:
        return ChangeProbe(self._rounds(ranges, True))

    async def topology(self) -> PartitionMap:
        return await self.runner.topology(self.timeout_seconds, is_fresh=True)

    async def ask(
        self, target: Target, command: type[amp.Command], arguments: Values, seconds: float
    ) -> Values:
        """Send *command* once. The connection and the answer share *seconds*."""
        deadline = self.runner.seconds() + seconds
        route = await self.calls.connect(target, seconds)
        left_seconds = max(min(seconds, GRACE_SECONDS), deadline - self.runner.seconds())
        return await self.calls.ask(route, command, {**arguments}, left_seconds)

    async def probe(
        self, target: Target, command: type[amp.Command], arguments: Values, seconds: float
    ) -> Values:
        """Send *command* once to a node that may be frozen. Dial and answer get *seconds* each."""
        route = await self.calls.connect(target, max(seconds, self.timeout_seconds), seconds)
        return await self.ask(target, command, arguments, seconds + transit_seconds(route.link))

    async def prepare_probe(self, target: Target, seconds: float) -> float:
        """Connect within the client's timeout. Returns *seconds* plus the transit time."""
        route = await self.calls.connect(
            target, max(seconds, self.timeout_seconds), is_patient=True
        )
        return seconds + transit_seconds(route.link)

    async def ask_leader(
        self, partition: int, command: type[amp.Command], arguments: Values
    ) -> tuple[Member, Values]:
        return await self.calls.ask_leader(partition, command, {**arguments}, self.timeout_seconds)

    async def change_map(self, change: str, subjects: Sequence[str]) -> None:
        await self.calls.change_map(change, subjects, self.timeout_seconds)

    async def latest(self) -> KV:
        """Return this view of the cluster to follow now, which is another one after a restore."""
        found = await self.successor.find()
        return self if found is None else found.view(self.prefix, self.timeout_seconds)

    def close(self) -> Deferred[None]:
        closing = [self.runner.close(), self.successor.close()]
        return gatherResults(closing).addCallback(lambda _: None)

    def _whole(self, key: bytes | str) -> bytes:
        return self.prefix + checked_bytes("key", key)

    def _request(self, name: str, command: type[amp.Command], arguments: Values) -> Deferred[Any]:
        """Send a command for one key, as the call *name*."""
        trace = self.trace(name, arguments["key"])
        if command is commands.Touch and arguments["version"] is not None:
            request = self.runner.renew(arguments, self.timeout_seconds)
        else:
            request = self.runner.request(command, arguments, self.timeout_seconds)
        trace.follow(request)
        return request.addBoth(trace.finish)

    def _write(
        self, name: str, command: type[amp.Command], arguments: Values, ttl_ms: int | None
    ) -> Deferred[Any]:
        """Send a command that leaves an existing key with *ttl_ms*, unless that ruins a lock."""
        if error := self.refusal([arguments["key"]], ttl_ms):
            return fail(error).addBoth(self.trace(name, arguments["key"]).finish)
        return self._request(name, command, arguments)

    def _write_fenced(
        self, name: str, fence: Condition, operation: Operation, *when: Condition
    ) -> Deferred[Any]:
        """Send one operation as a batch with *fence*, and return its result."""
        trace = self.trace(name, b"")
        sending = Transaction(self.detached(), trace).batch([operation], when, fence)
        return sending.addBoth(trace.finish).addCallback(lambda results: results[0])

    def _bulk(
        self,
        name: str,
        command: type[amp.Command],
        keys: Sequence[KeyOrText],
        columns: tuple[Sequence[bytes], ...],
        common: Values,
    ) -> Deferred[dict[KeyOrText, Any]]:
        trace, seconds = self.trace(name, columns[0][0] if keys else b""), self.timeout_seconds
        request = BulkRequest(self.runner, trace, command, keys, columns, common, seconds)
        return trace.run(request.outcome())

    def _read_atomically(
        self, name: str, method: Callable[..., Any], keys: Iterable[bytes | str]
    ) -> Deferred[Any]:
        whole = whole_keys(self.prefix, _key_list(keys))
        trace = self.trace(name, whole[0] if whole else b"")
        reading = method(AtomicRead(self.runner, self.random, trace), whole, self.timeout_seconds)
        return stripped(self.prefix, trace.run(reading))

    def _rounds(self, ranges: Iterable[Range], keys_only: bool) -> Rounds:
        wanted = [checked_scan(self.prefix, *each, keys_only=keys_only) for each in ranges]
        return Rounds(self, self.trace("scan", wanted[0].prefix), wanted)

    async def _scan(
        self, trace: Trace, wanted: ScanArguments, position: Position, is_snapshot: bool
    ) -> AsyncGenerator[list[Item]]:
        with trace.reporting():
            partition_map = await self.runner.topology(self.timeout_seconds)
            if wanted.limit == 0:
                return
            if is_snapshot:
                rounds = Rounds(self, trace, [wanted._replace(separator=b"", reverse=False)])
                runs = snapshot(RangeCopy(rounds, SNAPSHOT_BYTES_MAX), wanted, position)
            else:
                read_pages = partial(self.pages.read, trace, self.timeout_seconds)
                runs = scan(wanted, partition_map, read_pages, position)
            cut = len(self.prefix)
            async for run in runs:
                paused_at = self.runner.seconds()
                try:
                    yield [Item(item.key[cut:], *item[1:]) for item in run] if cut else run
                finally:
                    trace.idle_seconds += self.runner.seconds() - paused_at


def none_if_exists(adding: Deferred[Any]) -> Deferred[int | None]:
    """Turn the `VersionMismatch` of a write at version 0 into the result ``None``."""
    return adding.addErrback(lambda failure: failure.trap(VersionMismatch) and None)


def unique_keys(method: str, keys: Iterable[KeyOrText]) -> list[KeyOrText]:
    if isinstance(keys, (str, bytes)):
        raise TypeError(f"{method}_many needs several keys: use {method} for one key")
    listed = checked_list("keys", keys)
    try:
        return list(dict.fromkeys(listed))
    except TypeError as error:
        raise TypeError(f"a key is bytes or str: {error}") from None


def whole_keys(prefix: bytes, keys: Sequence[bytes | str]) -> Sequence[bytes]:
    """Return *keys* as bytes, each after *prefix*."""
    given = _all_bytes("key", keys)
    return [prefix + each for each in given] if prefix else given


def _key_list(keys: Iterable[bytes | str]) -> list[bytes]:
    if isinstance(keys, (str, bytes)):
        raise TypeError("keys is a list or an iterable of keys, not one key")
    return [*dict.fromkeys(_all_bytes("key", checked_list("keys", keys)))]


def _all_bytes(what: str, values: Sequence[bytes | str]) -> Sequence[bytes]:
    kinds = {*map(type, values)}
    if kinds <= {bytes}:
        return cast("Sequence[bytes]", values)
    if kinds == {str} and all(map(str.isascii, texts := cast("Sequence[str]", values))):
        return [*map(str.encode, texts)]  # that cannot fail
    return [checked_bytes(what, value) for value in values]
