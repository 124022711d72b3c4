"""The public client: its methods take keys and values, and return Deferreds of results.

Each method checks what only it knows, chooses a recipe if it needs one, and calls
`kvtwist.kv.kv.KV`. Nothing beneath this class calls back into it.
"""

from __future__ import annotations

import math
import os
import random
from collections.abc import Callable, Iterable, Mapping
from copy import copy
from functools import partial
from os import PathLike
from pathlib import Path
from typing import Any, Self

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorCore
from twisted.protocols import amp

from kvtwist.api.operations import (
    Condition,
    Consistency,
    Duration,
    Operation,
    checked_bytes,
    checked_consistency,
    checked_function,
    checked_list,
    checked_timeout,
    checked_version,
)
from kvtwist.api.records import BatchResult, CallReport, Change, Record, TransactionResult
from kvtwist.client.batch_types import TwistedBatch, typed_as
from kvtwist.client.delete_record import delete_prefix
from kvtwist.client.json_values import from_json, to_json
from kvtwist.client.mirror import Follower, Mirror, SnapshotFollower
from kvtwist.client.redirects import Redirect, note_dialed, redirect_of
from kvtwist.client.transaction_types import TwistedTransaction
from kvtwist.core.address import Address, parse_address, parse_addresses
from kvtwist.core.cluster.cluster_ids import parse_cluster_id
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.cluster.topology import Member
from kvtwist.core.deprecated import former_keywords
from kvtwist.core.state.outcomes import Counted
from kvtwist.errors import (
    ConfigurationError,
)
from kvtwist.kv.kv import KV, KeyOrText, none_if_exists
from kvtwist.kv.prefixes import checked_prefix
from kvtwist.kv.scan import Scan
from kvtwist.kv.sending.links import Links
from kvtwist.kv.sending.retries import ATTEMPT_SECONDS
from kvtwist.kv.snapshots.copy import RangeCopy
from kvtwist.kv.snapshots.rounds import ChangeProbe
from kvtwist.kv.updating.user_functions import result_of_call
from kvtwist.kv.watching.watch import Watch
from kvtwist.recipes.held import HeldLock, commit, fenced, guard_of
from kvtwist.recipes.leases import Lease, leased
from kvtwist.recipes.methods import Recipes
from kvtwist.recipes.typed.forms import Twisted
from kvtwist.recipes.typed.view import HasTypedViews
from kvtwist.wire import commands
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.clock import elapsed_clock
from kvtwist.wire.connection.timeouts import Timeouts
from kvtwist.wire.observations import Observation
from kvtwist.wire.tls import Tls

TIMEOUT_SECONDS = 5.0

CERT_VARIABLE = "KVTWIST_CERT"

PEERS_VARIABLE = "KVTWIST_PEERS"

CLUSTER_ID_VARIABLE = "KVTWIST_CLUSTER_ID"


class Client(Recipes, HasTypedViews):
    """A client of one cluster. Every method returns a Deferred, which you can await.

    ::

        client = Client(reactor, ":8001,:8002,:8003")
        version = await client.put("user:42", "alice")
        record = await client.get("user:42")        # Record(value=b"alice", version=...)
        await client.close()

    Keys and values are bytes; a ``str`` is encoded as UTF-8. A duration is a number of seconds, or
    a ``timedelta``.

    A write can have a time to live, ``ttl_seconds``. After this time the key does not exist any
    more. ``None`` means that the key stays for ever, also if the old value had a time. With
    ``keep_ttl=True`` the key expires when the old value would have expired.

    A write can have ``held=``, a lock that this client has taken (`lock`). The cluster carries out
    the write only if the client still has the lock. Otherwise the method fails with `LockLost`. If
    a key has another tag than the lock, the write is a `transaction`.

    With ``lease=`` (`lease`), the client keeps the key alive for as long as the lease lasts.

    These errors can come from every method:

    * `Unavailable`: the client could not reach a node that can serve the request, or the cluster is
      overloaded. Nothing was done.
    * `Refused`: the cluster does not accept the request, for example because it is too large.
    * `OutcomeUnknown`, for writes only: the client sent the write and got no answer. The write may
      or may not have been done.

    The documentation of a method names its other errors. A method raises `TypeError` or
    `ValueError` at once if an argument is invalid.

    :param peers: the addresses of some nodes: one string, such as ``":8001,:8002"``, or several.
        The client learns the addresses of the other nodes. Default: the environment variable
        ``KVTWIST_PEERS``.
    :param timeout_seconds: how long one request may take, with all its attempts.
    :param consistency: of `get` and `get_many`, unless a call names another one. Stale reads are
        faster, and work without a majority. They may be hours old.
    :param cert: the file with the certificate of this program (``kvcli cert client``). Default: the
        environment variable ``KVTWIST_CERT``. A client without one reaches only nodes on this
        machine.
    :param insecure: connect without TLS, also to other machines. Everybody in between can read and
        change the data.
    :param cluster_id: use only the cluster whose id begins with these 8 to 32 hex digits. Default:
        the environment variable ``KVTWIST_CLUSTER_ID``. Without an id, or with ``""``, the client
        uses the cluster of most of the *peers* that answer.
    :param on_call: a function that gets a `CallReport` of each finished call.
    :raises ConfigurationError: when *peers*, *cert* or *cluster_id* cannot be read, or the client
        needs a certificate.
    """

    _form = Twisted()

    @former_keywords(chance="random")
    def __init__(
        self,
        reactor: Any,
        peers: str | Iterable[str] | None = None,
        *,
        timeout_seconds: Duration = TIMEOUT_SECONDS,
        consistency: Consistency = "linearizable",
        cert: str | PathLike[str] | None = None,
        insecure: bool = False,
        cluster_id: str | None = None,
        on_call: Callable[[CallReport], object] | None = None,
        random: Callable[[], float] = random.random,
    ) -> None:
        timeout_seconds = checked_timeout(timeout_seconds)
        self._consistency = checked_consistency(consistency)
        if on_call is not None:
            checked_function("on_call", on_call)
        addresses, prefix = peer_addresses(peers), b""
        self._redirect: Redirect | None = None
        if IReactorCore.providedBy(reactor):  # a simulated network has its own addresses
            self._redirect = redirect_of(addresses)
            if self._redirect is not None:
                addresses, prefix = self._redirect.peers, self._redirect.prefix
                cert, insecure, cluster_id = None, True, ""
            note_dialed(addresses)
        expected_id = expected_cluster_id(cluster_id)

        def connect() -> Links:
            timeouts = Timeouts(reactor, elapsed_clock(reactor), forgives_pauses=True)
            tls = _tls(cert, insecure)
            return Links(reactor, addresses, random, timeouts, tls, insecure, expected_id)

        self._kv = KV(reactor, connect, random, timeout_seconds)
        self._kv.prefix, self._kv.links.on_call = prefix, on_call
        self._followers: list[Follower] = []

    def __repr__(self) -> str:
        return client_repr(self, self._kv.links.named, self._kv.prefix)

    @property
    def is_inherited(self) -> bool:
        """Whether the process was forked after this client had connected. Then it cannot be used
        here: both processes would write in the same session."""
        return self._kv.links.is_inherited

    def with_timeout(self, timeout_seconds: Duration) -> Self:
        """This client with another timeout: ``client.with_timeout(0.2).get("key")``.

        The result is cheap, and uses the connections of this client. Closing it does nothing.
        """
        kv = self._kv.with_timeout(checked_timeout(timeout_seconds))
        kv.limit_seconds = kv.timeout_seconds
        return self._with(kv)

    def with_prefix(self, prefix: bytes | str) -> Self:
        """This client with *prefix* before all its keys. Results and changes come without it.

        The result is a view, as that of `with_timeout`. A hash tag in *prefix* takes the place of
        those in the keys, so they are all in one partition.
        """
        kv = self._kv
        whole = checked_prefix(kv.prefix, prefix)
        if self._redirect is not None and kv.prefix == self._redirect.prefix:
            whole = self._redirect.prefixed(whole.removeprefix(kv.prefix))
        return self._with(kv.view(whole, kv.timeout_seconds))

    def get(
        self, key: bytes | str, *, consistency: Consistency | None = None
    ) -> Deferred[Record | None]:
        """Get the record of *key*, with ``.value``, ``.version`` and ``.ttl_seconds``.

        Returns ``None`` if the key does not exist.

        :param consistency: ``"linearizable"`` or ``"stale"``; by default the client's.
        """
        if consistency is None:
            return self._kv.get(key, self._consistency)
        return self._kv.get(key, checked_consistency(consistency))

    def put(
        self,
        key: bytes | str,
        value: bytes | str,
        *,
        ttl_seconds: Duration | None = None,
        keep_ttl: bool = False,
        held: HeldLock | None = None,
        lease: Lease | None = None,
    ) -> Deferred[int]:
        """Write *value* under *key*, and replace an existing value. Returns the new version."""
        if lease is not None:
            write = partial(fenced, held, self._kv.put, key, value)
            return leased(lease, self._kv, key, ttl_seconds is not None or keep_ttl, write)
        if held is not None:
            return fenced(held, self._kv.put, key, value, ttl_seconds, keep_ttl)
        return self._kv.put(key, value, ttl_seconds, keep_ttl)

    def delete(
        self, key: bytes | str, *, version: int | None = None, held: HeldLock | None = None
    ) -> Deferred[bool]:
        """Remove *key*. Returns whether the key existed.

        :param version: remove only this version. If the key has another version, the method fails
            with `VersionMismatch`.
        """
        return fenced(held, self._kv.delete, key, version)

    def touch(
        self,
        key: bytes | str,
        ttl_seconds: Duration | None,
        *,
        version: int | None = None,
        held: HeldLock | None = None,
    ) -> Deferred[bool]:
        """Give *key* another time to live. ``None`` means that the key stays for ever.

        Returns whether the key exists. Its value and its version stay as they are.

        :param version: as for `delete`.
        """
        return fenced(held, self._kv.touch, key, ttl_seconds, version)

    def add(
        self,
        key: bytes | str,
        value: bytes | str,
        *,
        ttl_seconds: Duration | None = None,
        held: HeldLock | None = None,
        lease: Lease | None = None,
    ) -> Deferred[int | None]:
        """Write *value* only if *key* does not exist. Returns the version, or ``None`` if the key
        exists already."""
        return none_if_exists(
            self.compare_and_set(key, value, 0, ttl_seconds=ttl_seconds, held=held, lease=lease)
        )

    def compare_and_set(
        self,
        key: bytes | str,
        value: bytes | str,
        version: int,
        *,
        ttl_seconds: Duration | None = None,
        keep_ttl: bool = False,
        held: HeldLock | None = None,
        lease: Lease | None = None,
    ) -> Deferred[int]:
        """Write *value* only if *key* has this *version*; 0 means that the key does not exist.

        Returns the new version. If the version is another, the method fails with `VersionMismatch`,
        which has the current version and value.
        """
        if checked_version(version) is None:
            raise TypeError("compare_and_set needs a version: 0 if the key must not exist")
        write = partial(fenced, held, self._kv.compare_and_set, key, value, version)
        if lease is not None:
            return leased(lease, self._kv, key, ttl_seconds is not None or keep_ttl, write)
        return write(ttl_seconds, keep_ttl)

    def increment(
        self,
        key: bytes | str,
        delta: int = 1,
        *,
        ttl_seconds: Duration | None = None,
        held: HeldLock | None = None,
    ) -> Deferred[Counted]:
        """Add *delta* to the number under *key*. A key that does not exist counts as 0.

        Returns the sum as ``.number``, and the new ``.version``. The cluster stores the number as
        decimal digits. It must be an int64. If the stored value is not, the method fails with
        `NotANumber`. If the sum is not, it fails with `OutOfRange`.

        :param ttl_seconds: counts only if the key does not exist. Otherwise the key expires as
            before.
        """
        return fenced(held, self._kv.increment, key, delta, ttl_seconds)

    @typed_as(TwistedBatch)
    def batch(
        self, *operations: Operation, when: Iterable[Condition] = (), held: HeldLock | None = None
    ) -> Deferred[tuple[BatchResult, ...]]:
        """Carry out all *operations*, or none of them. Returns the result of each.

        All keys must have the same *tag*. That is the part in braces: ``{cart:7}:total`` and
        ``{cart:7}:items`` have the same one. Otherwise the method fails with `DifferentTags`:
        use `transaction`. Each operation sees the changes of those before it.

        :param when: versions that keys must have before the first operation. If one of them has
            another version, the method fails with `ConditionsFailed`, and nothing is changed.
        """
        return commit(self._kv, "batch", operations, when, held)

    @typed_as(TwistedTransaction)
    def transaction(
        self, *operations: Operation, when: Iterable[Condition] = (), held: HeldLock | None = None
    ) -> Deferred[tuple[TransactionResult, ...]]:
        """`batch` for any keys: atomic, and strictly serializable.

        Its results have no new versions. A `Put` gives ``None``, and an `Increment` the sum. A
        `Get` of a key that it has written has version 0.

        One that only reads needs no log entry and no right to write, and its records have TTLs.
        """
        return commit(self._kv, "transaction", operations, when, held)

    def update(
        self,
        key: bytes | str,
        change: Callable[[Record | None], bytes | str | None],
        *,
        ttl_seconds: Duration | None = None,
        held: HeldLock | None = None,
    ) -> Deferred[Record | None]:
        """Change the value of *key* to what *change* returns, and return the new record.

        *change* gets the current record, or ``None``. If it returns ``None``, the key is deleted.
        If another client writes the key at the same time, *change* is called again with the new
        record. So it should do nothing but compute the value.

        Concurrent calls of one client share a read and a write. *change* may then get the result of
        the call before it. If it reads the version of that, it is called again after the write.

        If other clients are always faster, the method fails with `VersionMismatch` when its time is
        up.

        :param ttl_seconds: the new time to live. ``None``: the key expires as before.
        """
        checked_function("change", change)
        ask = partial(result_of_call, change)
        return self._kv.update(key, ask, ttl_seconds, guard_of(held), needs_version=True)

    def update_many(
        self,
        keys: Iterable[KeyOrText],
        function: Callable[
            [dict[KeyOrText, Record | None]], Mapping[KeyOrText, bytes | str | None]
        ],
        *,
        ttl_seconds: Duration | None = None,
        held: HeldLock | None = None,
    ) -> Deferred[dict[KeyOrText, bytes | None]]:
        """`update` any *keys* in one `transaction`. Returns the values that they have after it.

        *function* gets a dict of their records, and returns a dict of those to change. ``None``
        deletes a key. If another client writes any of *keys* meanwhile, *function* is called again,
        also if it has raised an exception. When the time is up, that is `ConditionsFailed`.
        """
        checked_function("function", function)
        return self._kv.update_many(keys, function, ttl_seconds, guard_of(held))

    def get_json(
        self, key: bytes | str, default: Any = None, *, consistency: Consistency | None = None
    ) -> Deferred[Any]:
        """Get the value of *key* as JSON, or *default* if the key does not exist.

        The method fails with `ValueError` if the value is not JSON.
        """
        return self.get(key, consistency=consistency).addCallback(
            lambda record: default if record is None else from_json(key, record.value)
        )

    def put_json(
        self,
        key: bytes | str,
        value: Any,
        *,
        ttl_seconds: Duration | None = None,
        keep_ttl: bool = False,
        held: HeldLock | None = None,
        lease: Lease | None = None,
    ) -> Deferred[int]:
        """`put` *value* as JSON. An ``int`` is then a number for `increment`, too."""
        text = to_json("value", value)
        return self.put(
            key, text, ttl_seconds=ttl_seconds, keep_ttl=keep_ttl, held=held, lease=lease
        )

    def update_json(
        self,
        key: bytes | str,
        change: Callable[[Any], Any],
        default: Any = None,
        *,
        ttl_seconds: Duration | None = None,
        held: HeldLock | None = None,
    ) -> Deferred[Any]:
        """`update` a JSON value, and return the new one.

        *change* gets the value, or a copy of *default* if the key does not exist. It may modify
        that, and must return the new value. ``None`` is a `TypeError`: most likely a ``return`` is
        missing.
        """
        checked_function("change", change)
        absent = to_json("default", default)

        async def change_text(record: Record | None) -> bytes:
            text = absent if record is None else record.value
            value = await result_of_call(change, from_json(key, text))
            if value is None:
                raise TypeError("change must return the new value, not None")
            return to_json("the result of change", value)

        guard = guard_of(held)
        updating = self._kv.update(key, change_text, ttl_seconds, guard, needs_version=False)
        return updating.addCallback(lambda record: from_json(key, record.value))

    def get_many(
        self, keys: Iterable[KeyOrText], *, consistency: Consistency | None = None
    ) -> Deferred[dict[KeyOrText, Record | None]]:
        """Get the records of many keys, as a dictionary with the keys that you passed.

        Each key is read on its own, so the result is not a snapshot. If some keys fail, the method
        fails with `ManyFailed`, which has the results of the other keys.

        :param consistency: as for `get`.
        """
        return self._kv.get_many(keys, self._consistency_of(consistency))

    def put_many(
        self,
        mapping: Mapping[KeyOrText, bytes | str],
        *,
        ttl_seconds: Duration | None = None,
        lease: Lease | None = None,
    ) -> Deferred[dict[KeyOrText, int]]:
        """Write each value under its key. Returns the new version of each key.

        Each key is written on its own, so this is not atomic. The method fails with `ManyFailed`,
        as `get_many` does.

        :param ttl_seconds: for all keys.
        """
        if not callable(getattr(mapping, "values", None)):
            raise TypeError(f"mapping is a dict of keys and values, not {type(mapping).__name__}")
        if lease is not None:
            write = partial(self._kv.put_many, mapping)
            return leased(lease, self._kv, None, ttl_seconds is not None, write)
        return self._kv.put_many(mapping, ttl_seconds)

    def delete_many(self, keys: Iterable[KeyOrText]) -> Deferred[dict[KeyOrText, bool]]:
        """Remove many keys. Returns for each of them whether it existed.

        Each key is removed on its own, so this is not atomic. The method fails with `ManyFailed`,
        as `get_many` does.
        """
        return self._kv.delete_many(keys)

    def delete_prefix(self, prefix: bytes | str, *, helper_keys: bool = True) -> Deferred[int]:
        """Remove all keys that begin with *prefix*, which must not be empty. Returns their number.

        This is not atomic: a key that is written meanwhile may stay. If the method fails after it
        has removed some keys, the error is `OutcomeUnknown`. Call it again for the rest.
        It leaves a record in ``kvcli events``.

        :param helper_keys: as for `scan`. ``False`` spares the jobs of a queue. Otherwise the
            deleted queues also leave the index of queues, whose keys are not counted.
        """
        return delete_prefix(self._kv, prefix, helper_keys, self._kv.delete_many)

    def count(
        self,
        prefix: bytes | str = b"",
        *,
        start: bytes | str | None = None,
        end: bytes | str | None = None,
        helper_keys: bool = True,
    ) -> Deferred[int]:
        """The number of keys that `scan` finds with these arguments. The nodes read them all."""
        return self._kv.count(prefix, start=start, end=end, helper_keys=helper_keys)

    def scan(
        self,
        prefix: bytes | str = b"",
        *,
        start: bytes | str | None = None,
        end: bytes | str | None = None,
        limit: int | None = None,
        keys_only: bool = False,
        reverse: bool = False,
        helper_keys: bool = True,
        separator: bytes | str | None = None,
        snapshot: bool = False,
    ) -> Scan:
        """Go through all keys that begin with *prefix*, in byte order::

            async for item in client.scan("user:"):
                print(item.key, item.value)

        A key that exists all the time comes exactly once. A key that is written or deleted during
        the scan may come or not, unless you ask for a *snapshot*.

        :param start: the lowest key. Both bounds are whole keys, which include the prefix:
            ``scan("log/", start="log/0042")``.
        :param end: the first key that is too high.
        :param limit: the highest number of items.
        :param keys_only: leave out the values, which saves time.
        :param reverse: the same range, from its highest key down. Nodes that run 0.2.0 or older
            answer with `Refused`.
        :param helper_keys: ``False`` leaves out the keys that locks, semaphores and queues write
            for themselves. They then do not count for *limit*.
        :param separator: list one level. Keys that have it after the prefix come as one *folder*:
            an item whose key ends with the separator, with version 0 and no value.
        :param snapshot: the keys of one moment, strictly serializable with transactions. The client
            collects the whole range first, and raises `TooLarge` over 32 MiB, in which each key
            counts 128 bytes more. Writers of a busy range wait for a few round trips.
        """
        return self._kv.scan(
            prefix,
            bool(snapshot),
            start=start,
            end=end,
            limit=limit,
            keys_only=keys_only,
            reverse=reverse,
            helper_keys=helper_keys,
            separator=separator,
        )

    def scan_sizes(self, prefix: bytes | str = b"") -> Scan:
        """`scan`, with the length of each value in its place, in decimal digits. Nodes up to 0.3.0
        leave it empty."""
        return self._kv.scan(prefix, keys_only=True, has_sizes=True)

    def watch(
        self,
        prefix: bytes | str = b"",
        *,
        after: bytes | None = None,
        timeout_seconds: Duration | None = None,
        helper_keys: bool = True,
    ) -> Watch:
        """Follow the changes of all keys that begin with *prefix*::

            async for change in client.watch("config/"):
                print(change.kind, change.key, change.value)

        You see the changes of each key in their order, and never miss the last one. A value that is
        overwritten within moments may be skipped. There is no order between keys, unless they have
        the same tag. A change that comes twice has the same version.

        The blocking client's watch begins at this call. The others begin when they are awaited or
        entered, or else with the loop.

        A watch goes on when nodes fail. If a partition has no
        leader for the client's timeout, it raises `Unavailable`. If the nodes have forgotten
        changes that it needs, it raises `Compacted`. Then scan the keys again, and watch from the
        cursor of that scan. It raises `Overloaded` if the client has more watches and waits than
        the nodes' ``parked_requests_max``.

        :param after: the ``cursor`` of an earlier watch or scan. The watch goes on from there.
        :param timeout_seconds: if no change comes for so long, it raises `TimeoutError`, and can be
            continued.
        :param helper_keys: as for `scan`.
        """
        seconds = math.inf if timeout_seconds is None else checked_timeout(timeout_seconds)
        return self._kv.watch(prefix, after, seconds, helper_keys)

    def mirror(
        self,
        prefix: bytes | str = b"",
        *,
        on_change: Callable[[Change], object] | None = None,
        helper_keys: bool = True,
        snapshot: bool = False,
    ) -> Deferred[Mirror]:
        """A local copy of all keys that begin with *prefix*, which follows their changes::

            settings = await client.mirror("config/")
            print(settings.get("config/theme"), settings.is_in_sync)

        The method returns when the copy is complete, or fails as `scan` does. From then on the
        mirror recovers from all errors by itself, until it or this client is closed.

        :param on_change: called after each change of the copy, also for its first keys. It runs on
            the event loop, so it must not block. Blocking clients have a thread for these.
        :param helper_keys: as for `scan`.
        :param snapshot: show only states that have existed, and never a part of a transaction. The
            limit and the cost for writers are those of a snapshot `scan`.
        """
        if on_change is not None:
            checked_function("on_change", on_change)
        follower = (SnapshotFollower if snapshot else Follower)(
            checked_bytes("prefix", prefix), helper_keys, on_change, self._kv, self._followers
        )
        return follower.start().addCallback(lambda _: Mirror(follower, self._kv.reactor))

    def wait(
        self, key: bytes | str, version: int, *, timeout_seconds: Duration | None = None
    ) -> Deferred[Record | None]:
        """Wait until *key* has another version than *version*. Returns its record as `get` does::

            record = await client.get("config/theme")
            while True:
                use(record)
                record = await client.wait("config/theme", record.version if record else 0)

        The result is the latest version. Those that were overwritten within moments may be skipped.

        :param version: the one that you know; 0 means that the key does not exist.
        :param timeout_seconds: after this time the method fails with `TimeoutError`. ``None`` means
            that it waits for ever, also during an outage.
        """
        if checked_version(version) is None:
            raise TypeError("wait needs the version that you know: 0 if the key does not exist")
        return self._kv.wait(key, version, timeout_seconds)

    def get_available(self, keys: Iterable[bytes | str]) -> Deferred[dict[bytes, Record | None]]:
        """For proxies: a `transaction` of `Get`s that goes on without the keys that fail.

        It then fails with `ManyFailed`, whose results are of one moment. If a leader runs 0.2.0 or
        an earlier release, it fails with `UnknownCommand`.
        """
        return self._kv.get_available(keys)

    def observe(self, keys: Iterable[bytes | str]) -> Deferred[dict[bytes, Observation]]:
        """For proxies: find out later whether keys have changed, also ones that are absent again.

        ``later.confirms(earlier)`` tells that. Old leaders fail as for `get_available`.
        """
        return self._kv.observe(keys)

    def range_copy(
        self, ranges: Iterable[tuple[bytes, bytes | None, bytes | None]], bytes_max: int
    ) -> RangeCopy:
        """For proxies: a snapshot of up to four disjoint ranges, which is cheap to take again.

        :param ranges: each has the prefix, start and end of a `scan`. The items have whole keys.
        """
        return self._kv.range_copy(ranges, bytes_max)

    def change_probe(
        self, ranges: Iterable[tuple[bytes, bytes | None, bytes | None]]
    ) -> ChangeProbe:
        """For proxies: find out whether any key of such ranges has changed."""
        return self._kv.change_probe(ranges)

    def topology(self) -> Deferred[PartitionMap]:
        """Ask a node for the members, and for the replicas and the leader of each partition."""
        return Deferred.fromCoroutine(self._kv.topology())

    def status(self, address: str | Address) -> Deferred[Values]:
        """Get the status of the node at *address* (`kvtwist.wire.commands.Status`)."""
        node = address if isinstance(address, Address) else parse_address(address)
        return Deferred.fromCoroutine(self._kv.ask(node, commands.Status, {}, ATTEMPT_SECONDS))

    def ask(
        self,
        address: Address,
        command: type[amp.Command],
        arguments: Values,
        timeout_seconds: Duration | None = None,
    ) -> Deferred[Values]:
        """Send a command to the node at *address*, once. Only a write can be `OutcomeUnknown`.

        :param timeout_seconds: by default the client's.
        """
        kv = self._kv
        seconds = (
            kv.timeout_seconds if timeout_seconds is None else checked_timeout(timeout_seconds)
        )
        return Deferred.fromCoroutine(kv.ask(address, command, arguments, seconds))

    def ask_leader(
        self, partition: int, command: type[amp.Command], arguments: Values
    ) -> Deferred[tuple[Member, Values]]:
        """Send a command that changes nothing to the leader of a partition.

        Returns the leader and its answer. If the leader changes, the client asks the new one, until
        the client's timeout.
        """
        return Deferred.fromCoroutine(self._kv.ask_leader(partition, command, arguments))

    def change_map(self, change: str, *subjects: str) -> Deferred[None]:
        """Ask the cluster for other members or settings (`kvtwist.wire.commands.ChangeMap`).

        The request names a result. So the client sends it again until there is an answer.
        """
        return Deferred.fromCoroutine(self._kv.change_map(change, subjects))

    def close(self) -> Deferred[None]:
        """Close all connections. Requests in flight fail with `Unavailable` or `OutcomeUnknown`."""
        if self._kv.origin is not None:
            return succeed(None)
        for follower in self._followers.copy():
            follower.stop()
        return self._kv.close()

    def _with(self, kv: KV) -> Self:
        """Return this client on another view of its connections."""
        client = copy(self)
        client._kv = kv
        return client

    def _consistency_of(self, consistency: Consistency | None) -> int | None:
        return self._consistency if consistency is None else checked_consistency(consistency)


def _tls(cert: str | PathLike[str] | None, insecure: bool) -> Tls | None:
    """The certificate of a client, if it uses one."""
    if insecure:
        if cert:
            raise ConfigurationError("a client is either insecure or has a certificate: choose one")
        return None
    if not isinstance(cert, str | PathLike | None):
        raise TypeError(f"cert is the path of a file, not {type(cert).__name__}")
    path = cert or os.environ.get(CERT_VARIABLE)
    return Tls(Path(path)) if path else None


def client_repr(client: object, peers: Iterable[Address | str], prefix: bytes) -> str:
    """Return the ``repr`` of any client, which does not name its certificate."""
    package = ".".join(type(client).__module__.split(".")[:2])
    view = f" prefix={prefix!r}" if prefix else ""
    return f"<{package}.{type(client).__name__} peers={','.join(map(str, peers))!r}{view}>"


def expected_cluster_id(cluster_id: str | None) -> str:
    """*cluster_id*, or the one in the environment if that is ``None``; empty for any cluster.

    :raises ConfigurationError: when it cannot be read.
    """
    if cluster_id is None:
        try:
            return parse_cluster_id(os.environ.get(CLUSTER_ID_VARIABLE, ""))
        except ConfigurationError as error:
            raise ConfigurationError(f"{CLUSTER_ID_VARIABLE}: {error}") from None
    if not isinstance(cluster_id, str):
        raise TypeError(f"cluster_id is a str, not {type(cluster_id).__name__}")
    return parse_cluster_id(cluster_id)


def peer_addresses(peers: str | Iterable[str] | None) -> tuple[Address, ...]:
    """The addresses in *peers*, or in the environment if that is ``None``.

    :raises ConfigurationError: when there are none, or one cannot be read.
    """
    if peers is None:
        peers = os.environ.get(PEERS_VARIABLE)
    if peers is None:
        raise ConfigurationError(
            f'name some nodes: Client(":8001,:8002"), or the variable {PEERS_VARIABLE}'
        )
    texts = [peers] if isinstance(peers, str) else checked_list("peers", peers)
    if not all(isinstance(each, str) for each in texts):
        raise TypeError(f'peers are strings such as "host:8001", not {peers!r}')
    return parse_addresses(peers if isinstance(peers, str) else texts)
