"""What every place for the data must do: kvtwist itself, and each external engine."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine
from typing import TYPE_CHECKING, Any, NamedTuple

from twisted.internet.defer import Deferred, gatherResults
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Client, Condition, Delete, Get, Increment, Put, Touch
from kvtwist.errors import ConditionsFailed, LockLost, NotANumber, OutOfRange, VersionMismatch


class Place(NamedTuple):
    """Where the data is.

    :ivar clients: two clients. If there are two gateways, each client uses another one.
    :ivar sleep: lets so many seconds pass.
    """

    clients: tuple[Client, Client]
    sleep: Callable[[float], Awaitable[None]]


Test = Callable[[Place], Coroutine[Any, Any, None]]


class Contract(SynchronousTestCase if TYPE_CHECKING else object):  # type: ignore[misc]
    """The tests. A subclass says where the data is."""

    tag = ""
    """Begins the keys of transactions. A cluster in memory needs one."""

    def run_test(self, test: Test) -> None:
        raise NotImplementedError

    def test_versions(self) -> None:
        """Each write gives a key a higher version, also after it was deleted."""

        async def test(place: Place) -> None:
            one, two = place.clients
            first = await one.put("fig", "green")
            second = await two.put("fig", "")
            record = await one.get("fig")
            assert record is not None
            self.assertEqual((record.value, record.version), (b"", second))
            self.assertEqual([await one.delete("fig"), await two.delete("fig")], [True, False])
            self.assertEqual(await two.get("fig"), None)
            third = await two.put("fig", b"\x00\x01\xff")
            self.assertEqual([first, second, third], sorted({first, second, third}))
            await place.sleep(1)
            record = await one.get("fig", consistency="stale")
            assert record is not None
            self.assertEqual(record.value, b"\x00\x01\xff")

        self.run_test(test)

    def test_compare_and_set(self) -> None:
        """A write with a version takes place only at this version. 0: there is no such key."""

        async def test(place: Place) -> None:
            one, two = place.clients
            version = await one.compare_and_set("fig", "green", version=0)
            for wrong in (0, version + 1):
                with self.assertRaises(VersionMismatch) as caught:
                    await two.compare_and_set("fig", "blue", version=wrong)
                error = caught.exception
                self.assertEqual((error.version, error.value), (version, b"green"))
                with self.assertRaises(VersionMismatch):
                    await two.delete("fig", version=wrong)
            later = await two.compare_and_set("fig", "ripe", version=version)
            self.assertGreater(later, version)
            self.assertEqual(await one.delete("fig", version=later), True)
            with self.assertRaises(VersionMismatch) as caught:
                await two.compare_and_set("fig", "blue", version=later)
            self.assertEqual((caught.exception.version, caught.exception.value), (0, None))

        self.run_test(test)

    def test_increments_at_once(self) -> None:
        """Increments of several clients at the same time all count."""

        async def test(place: Place) -> None:
            counting = [client.increment("hits", 3) for client in place.clients * 4]
            numbers = [counted.number for counted in await gatherResults(counting)]
            self.assertEqual(sorted(numbers), [*range(3, 27, 3)])

        self.run_test(test)

    def test_writes_that_wait_for_one_key(self) -> None:
        """Each has a version of its own, and only the last one's is current."""

        async def test(place: Place) -> None:
            one, _ = place.clients
            first = await one.increment("hits")
            counting = [client.increment("hits") for client in place.clients * 60]
            counted = sorted([first, *await gatherResults(counting)], key=lambda each: each.number)
            self.assertEqual([each.number for each in counted], [*range(1, 122)])
            versions = [each.version for each in counted]
            self.assertEqual(versions, sorted({*versions}))
            self.assertEqual(await one.get("hits"), (b"121", versions[-1], None))
            values = [b"%d" % number for number in range(40)]
            puts = await gatherResults([one.put("hits", value) for value in values])
            self.assertEqual(len({*puts}), 40)
            self.assertGreater(min(puts), versions[-1])
            self.assertEqual(
                await one.get("hits"), (values[puts.index(max(puts))], max(puts), None)
            )

        self.run_test(test)

    def test_not_a_number(self) -> None:
        """An increment changes only an int64."""

        async def test(place: Place) -> None:
            client, _ = place.clients
            for value, error in (("1 ", NotANumber), (f"{2**63 - 1}", OutOfRange)):
                version = await client.put("hits", value)
                with self.assertRaises(error) as caught:
                    await client.increment("hits", 1)
                self.assertEqual(caught.exception.version, version)
                record = await client.get("hits")
                assert record is not None
                self.assertEqual((record.value, record.version), (value.encode(), version))

        self.run_test(test)

    def test_expiry(self) -> None:
        """A key with a time to live disappears. `touch` changes when, and keeps the version."""

        async def test(place: Place) -> None:
            one, two = place.clients
            await one.put("short", "", ttl_seconds=1)
            version = await one.put("touched", "x", ttl_seconds=1)
            await one.put("kept", "", ttl_seconds=60)
            await one.put("kept", "2", keep_ttl=True)
            self.assertEqual(await two.touch("touched", 60), True)
            self.assertEqual(await two.touch("none", 60), False)
            await place.sleep(1.5)
            self.assertEqual(await two.get("short"), None)
            self.assertNotEqual(await two.add("short", "again"), None)
            for key, value in (("touched", b"x"), ("kept", b"2")):
                record = await one.get(key)
                assert record is not None and record.ttl_seconds is not None
                self.assertEqual(record.value, value)
                self.assertTrue(50 < record.ttl_seconds < 60, record)
            self.assertEqual(await two.touch("touched", None, version=version), True)
            record = await one.get("touched")
            assert record is not None
            self.assertEqual((record.version, record.ttl_seconds), (version, None))
            self.assertEqual(
                [item.key async for item in one.scan()], [b"kept", b"short", b"touched"]
            )

        self.run_test(test)

    def test_batch(self) -> None:
        """A batch does everything or nothing, and its operations see each other."""

        async def test(place: Place) -> None:
            one, two = place.clients
            version = await one.put("{a}1", "x")
            operations = (
                Put("{a}2", "new"),
                Get("{a}2"),
                Increment("{a}n", 2),
                Increment("{a}n", 2),
                Touch("{a}1", 60),
                Delete("{a}1"),
                Get("{a}1"),
            )
            with self.assertRaises(ConditionsFailed) as caught:
                conditions = [Condition("{a}1", version), Condition("{a}2", 7)]
                await two.batch(*operations, when=conditions)
            self.assertEqual([each.key for each in caught.exception.failures], [b"{a}2"])
            self.assertEqual(await one.get("{a}n"), None)
            results: Any = await two.batch(*operations, when=[Condition("{a}1", version)])
            put, found, _, counted, _, deleted, gone = results
            self.assertEqual((found.value, found.version), (b"new", put))
            self.assertEqual((counted.number, deleted, gone), (4, True, None))
            records = await one.get_many(["{a}1", "{a}2", "{a}n"])
            values = [record and record.value for record in records.values()]
            self.assertEqual(values, [None, b"new", b"4"])

        self.run_test(test)

    def test_transaction(self) -> None:
        """A transaction does everything or nothing, on any keys."""

        async def test(place: Place) -> None:
            one, two = place.clients
            a, b, c, n = (self.tag + key for key in "abcn")
            version = await one.put(a, "x")
            operations = Put(b, "new"), Get(b), Increment(n, 2), Get(a), Delete(a), Touch(c, 9)
            with self.assertRaises(ConditionsFailed) as caught:
                await two.transaction(*operations, when=[Condition(c, 7), Condition(a, 0)])
            failures = ((c.encode(), 0, None), (a.encode(), version, b"x"))
            self.assertEqual(caught.exception.failures, failures)
            with self.assertRaisesRegex(NotANumber, "operation 2"):
                await two.transaction(Put(b, "new"), Increment(a))
            self.assertEqual(await one.transaction(Get(b), Get(n)), (None, None))
            self.assertEqual(
                await two.transaction(*operations, when=[Condition(a, version)]),
                (None, (b"new", 0, None), 2, (b"x", version, None), True, False),
            )
            records = await one.get_many([a, b, n])
            self.assertEqual(
                [each and each.value for each in records.values()], [None, b"new", b"2"]
            )

        self.run_test(test)

    def test_atomic_read(self) -> None:
        """A transaction that only reads gets long values, and TTLs."""

        async def test(place: Place) -> None:
            one, two = place.clients
            a, b = (self.tag + key for key in "ab")
            await one.put(a, bytes(40_000), ttl_seconds=600)
            found, absent = await two.transaction(Get(a), Get(b))
            self.assertEqual((len(found.value), absent), (40_000, None))
            self.assertGreater(found.ttl_seconds, 0)

        self.run_test(test)

    def test_update_many(self) -> None:
        """Transfers of several clients at the same time all count."""

        async def test(place: Place) -> None:
            alice, bob = f"{self.tag}alice", f"{self.tag}bob"

            def transfer(records: Any) -> dict[str, str]:
                amounts = {alice: -1, bob: 1}
                return {key: f"{int(records[key].value) + amounts[key]}" for key in records}

            await place.clients[0].put_many({alice: "8", bob: "0"})
            updating = [client.update_many([alice, bob], transfer) for client in place.clients * 4]
            balances = [
                (int(each[bob]), int(each[alice])) for each in await gatherResults(updating)
            ]
            self.assertEqual(sorted(balances), [(moved, 8 - moved) for moved in range(1, 9)])

        self.run_test(test)

    def test_updates_that_share_a_commit(self) -> None:
        """Only the last one's record has the current version."""

        async def test(place: Place) -> None:
            client, key = place.clients[0], f"{self.tag}text"
            records = await gatherResults(
                [client.update(key, lambda old: (old.value if old else b"") + b"x") for _ in "1234"]
            )
            self.assertEqual([len(each.value) for each in records], [1, 2, 3, 4])
            version = (await client.get(key)).version
            self.assertEqual([each.version == version for each in records], [False] * 3 + [True])

        self.run_test(test)

    def test_each_update_has_its_own_version(self) -> None:
        """Also if its commit creates the key, or deletes it, and under a lock."""

        def append(old):
            return (old.value if old else b"") + b"x"

        async def test(place: Place) -> None:
            client, key = place.clients[0], f"{self.tag}versions"
            delete = [lambda _: Delete(key)]
            changes, records = [*delete, *[append] * 12] * 2 + delete, []
            async with client.lock(f"{self.tag}versions-lock") as lock:
                for held in (None, lock):
                    calls = [client.update(key, each, held=held) for each in changes]
                    records += filter(None, await gatherResults(calls))
            versions = [0, *(each.version for each in records), await client.put(key, "")]
            self.assertEqual((len(records), versions), (48, sorted({*versions})))

        self.run_test(test)

    def test_fence(self) -> None:
        """A lock fences the write of any key."""

        async def test(place: Place) -> None:
            one, two = place.clients
            key, lock = f"{self.tag}state", f"{self.tag}lock"
            held = await one.lock(lock).take()
            version = await one.put(key, "first", held=held)
            await two.delete(lock)
            with self.assertRaises(LockLost):
                await one.put(key, "late", held=held)
            self.assertEqual(await two.get(key), (b"first", version, None))

        self.run_test(test)

    def test_scan(self) -> None:
        """A scan has all keys of its range in order, over several pages."""

        async def test(place: Place) -> None:
            one, two = place.clients
            keys = [f"fruit:{number:04}" for number in range(1100)]
            for at in range(0, len(keys), 550):
                await one.put_many(dict.fromkeys(keys[at : at + 550], "ripe"))
            await one.put_many({"fruit": "", "fruit;": "", "large:1": bytes(200_000)})
            await one.put_many({"large:2": bytes(200_000), "large:3": "end"})
            found = [item.key.decode() async for item in two.scan("fruit:")]
            self.assertEqual(found, keys)
            sizes = [len(item.value) async for item in two.scan("large:")]
            self.assertEqual(sizes, [200_000, 200_000, 3])
            part = two.scan(start="fruit:0007", end="fruit:0009", keys_only=True)
            self.assertEqual([item.key async for item in part], [b"fruit:0007", b"fruit:0008"])
            found = [item.key.decode() async for item in two.scan("fruit:", reverse=True)]
            self.assertEqual(found, keys[::-1])
            sizes = [len(item.value) async for item in two.scan(reverse=True, limit=4)]
            self.assertEqual(sizes, [3, 200_000, 200_000, 0])
            part = two.scan(start="fruit:0007", end="fruit:0009", reverse=True)
            self.assertEqual([item.key async for item in part], [b"fruit:0008", b"fruit:0007"])
            self.assertEqual([item async for item in two.scan("none", reverse=True)], [])
            self.assertEqual(await two.delete_prefix("large:"), 3)
            self.assertEqual(await one.count(start="fruit:1098"), 3)
            deleted = await two.delete_many([*keys[:2], "none"])
            self.assertEqual([*deleted.values()], [True, True, False])

        self.run_test(test)

    def test_wait_and_lock(self) -> None:
        """A client notices that a key changes or expires. So it gets a lock that is free."""

        async def test(place: Place) -> None:
            one, two = place.clients
            version = await one.put("fig", "green", ttl_seconds=2)
            waiting = two.wait("fig", version=version, timeout_seconds=10)
            await place.sleep(0.1)
            later = await one.put("fig", "ripe", ttl_seconds=1)
            record = await waiting
            assert record is not None
            self.assertEqual((record.value, record.version), (b"ripe", later))
            self.assertEqual(await two.wait("fig", version=later, timeout_seconds=10), None)
            async with one.lock("job"):
                taking = two.lock("job")
                entering = Deferred.fromCoroutine(taking.__aenter__())
                await place.sleep(0.1)
                self.assertFalse(entering.called)
            await entering
            await taking.__aexit__(None, None, None)

        self.run_test(test)

    def test_recipes(self) -> None:
        """What one client holds, the other sees, and gets when it is given back."""

        async def test(place: Place) -> None:
            one, two = (each.with_prefix(self.tag or "r/") for each in place.clients)
            values = two.election("leader").observe()
            async with (
                one.lease(ttl_seconds=3) as lease,
                one.register("live/service", "", ttl_seconds=3),
                one.election("leader").lead("a") as leader,
                one.semaphore("permits", 1) as permit,
            ):
                await one.put("live/host", "", lease=lease, held=permit)
                self.assertEqual(await anext(values), b"a")
                await gatherResults([leader.set_value("b"), one.put("plan", "", held=leader)])
                self.assertEqual(await anext(values), b"b")
                contenders = [two.election("leader").lead(wait_seconds=20)]
                contenders += [two.semaphore("permits", 1, wait_seconds=20)]
                waiting, token = [each.take() for each in contenders], leader.token
                await two.delete("live/service")
                await two.wait("live/service", 0, timeout_seconds=20)
                self.assertEqual(await two.count("live/"), 2)
                self.assertEqual([each.called for each in waiting], [False, False])
            successor, _ = await gatherResults(waiting)
            self.assertGreater(successor.token, token)
            await gatherResults([each.give_back() for each in contenders])
            self.assertEqual(await two.count("live/"), 0)

        self.run_test(test)

    def test_queue(self) -> None:
        """A job wakes a worker, comes back after a delay, dies, and has its effect once."""

        async def test(place: Place) -> None:
            one, two = (each.with_prefix(self.tag or "q/") for each in place.clients)
            jobs = two.queue("jobs", attempts_max=2)
            await one.queue("jobs").put("later", delay_seconds=3600)
            waiting = jobs.take(wait_seconds=20).take()
            await place.sleep(0.1)
            await one.queue("jobs").put("now", Increment("count"))
            await (await waiting).retry(0.05)
            await place.sleep(0.1)
            async with jobs.take(wait_seconds=20) as job:
                self.assertEqual((job.value, job.attempt), (b"now", 2))
                with self.assertRaises(ConditionsFailed):
                    await job.done(Increment("count"), when=[Condition("count", 0)])
            async with one.queue("jobs").dead_letters.take(wait_seconds=0) as job:
                self.assertEqual(await job.done(Increment("count")), (2,))
            with self.assertRaises(TimeoutError):
                await jobs.take(wait_seconds=0).take()
            self.assertEqual((await jobs.count(), await jobs.dead_letters.count()), (1, 0))

        self.run_test(test)

    def test_work(self) -> None:
        """A chosen id, a due time, a dead letter that is retried, and a successor."""

        async def test(place: Place) -> None:
            one, two = (each.with_prefix(self.tag or "w/") for each in place.clients)
            jobs, following = two.queue("first", attempts_max=1), two.queue("second")
            seen = []

            async def handle(job):
                seen.append(job.id)
                await (job.retry() if len(seen) == 1 else job.done(following.enqueue("", id="b")))

            working = jobs.work(handle, concurrency=2)
            for _ in range(2):
                await one.queue("first").put("", id="a", delay_seconds=0.2)
            async with one.queue("first").dead_letters.take(wait_seconds=20) as job:
                await job.release()
            self.assertIs(await one.queue("first").retry("a"), True)
            async with one.queue("second").take(wait_seconds=20) as job:
                self.assertEqual((job.id, seen), ("b", ["a", "a"]))
            working.cancel()
            await working
            self.assertEqual([e[1:5] for e in await one.queues("first")], [(0, 0, 0, 0)])

        self.run_test(test)

    def test_watch(self) -> None:
        """A watch has each kind of change in order, and neither touches nor other keys."""

        async def test(place: Place) -> None:
            one, two = place.clients
            watch = two.watch("{w}")
            first = Deferred.fromCoroutine(watch.__anext__())
            await place.sleep(0.5)
            await one.put("other", "")
            version = await one.put("{w}fig", "green")
            self.assertEqual(await first, ("put", b"{w}fig", b"green", version))
            await one.touch("{w}fig", 60)
            await one.put("{w}large", bytes(100_000))
            await one.touch("{w}large", 60)
            await one.delete("{w}fig")
            await one.put("{w}short", "", ttl_seconds=1)
            self.assertEqual(
                [(await anext(watch))[:3] for _ in range(4)],
                [
                    ("put", b"{w}large", bytes(100_000)),
                    ("deleted", b"{w}fig", b""),
                    ("put", b"{w}short", b""),
                    ("expired", b"{w}short", b""),
                ],
            )
            await watch.aclose()

        self.run_test(test)

    def test_found_expired(self) -> None:
        """Scans do not wait for the sweep, and watchers hear of an expiry, whoever has found it."""

        async def test(place: Place) -> None:
            one, two = place.clients
            await one.put("{e}kept", "")
            scan = two.scan("{e}")
            self.assertEqual([item.key async for item in scan], [b"{e}kept"])
            keys = [b"{e}%03d" % number for number in range(150)]
            for some in (keys[:1], keys[1:]):
                await one.put_many(dict.fromkeys(some, ""), ttl_seconds=0.1)
                await place.sleep(0.15)
                self.assertEqual([item.key async for item in two.scan("{e}")], [b"{e}kept"])
            watch, kinds = two.watch("{e}0", after=scan.cursor), []
            async for change in watch:
                kinds += [change.kind] * (change.key == keys[0])
                if len(kinds) == 2:
                    break
            self.assertEqual(kinds, ["put", "expired"])
            await watch.aclose()

        self.run_test(test)

    def test_reverse_scan_past_expired_keys(self) -> None:
        """They may fill whole pages."""

        async def test(place: Place) -> None:
            one, two = place.clients
            await one.put_many({"{r}0": "", "{r}1": ""})
            await one.put_many({f"{{r}}{at}": "" for at in range(2, 8)}, ttl_seconds=0.1)
            await place.sleep(0.15)
            last = two.scan("{r}", reverse=True, limit=1)
            self.assertEqual([item.key async for item in last], [b"{r}1"])

        self.run_test(test)

    def test_watch_goes_on(self) -> None:
        """Another client goes on after a scan, and in the middle of a batch."""

        async def test(place: Place) -> None:
            one, two = place.clients
            scan = one.scan("{c}")
            self.assertEqual([item async for item in scan], [])
            await one.batch(*[Put(f"{{c}}{number}", "") for number in range(3)])
            await one.put("{c}end", "")
            watch = one.watch("{c}", after=scan.cursor)
            keys = {(await anext(watch)).key}
            await watch.aclose()
            watch = two.watch("{c}", after=watch.cursor)
            while b"{c}end" not in keys:
                keys.add((await anext(watch)).key)
            await watch.aclose()
            self.assertEqual(keys, {b"{c}0", b"{c}1", b"{c}2", b"{c}end"})

        self.run_test(test)
