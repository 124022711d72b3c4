"""Typed views in all three clients, and their mirrors."""

import asyncio
import contextlib
from contextlib import AsyncExitStack
from dataclasses import dataclass
from inspect import iscoroutine

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist import aio, blocking
from kvtwist.client import Condition, Get, Put
from kvtwist.client.log import StandardLog
from kvtwist.errors import InvalidValue, ManyFailed, VersionMismatch
from tests.client.test_forms import NodeCase
from tests.client.test_log import Lines
from tests.client.typed.test_round_trips import Price
from tests.cluster import MemoryCluster


@dataclass
class User:
    name: str
    visits: int = 0


ALICE, BOB = User("alice"), User("bob")


def visit(user):
    user.visits += 1
    return user


class Suite:
    """`result` checks that a call returns what is usual in its client."""

    async def following(self, stream):
        return await anext(stream, None)

    async def enter(self, stack, block):
        return await stack.enter_async_context(block)

    def test_keys(self):
        self.run_with_client(self.keys)

    def test_streams(self):
        self.run_with_client(self.streams)

    def test_skipped_keys_do_not_count_for_a_limit(self):
        self.run_with_client(self.limits)

    def test_jobs(self):
        with self.assertLogs("kvtwist"):
            self.run_with_client(self.jobs)

    def test_jobs_report(self):
        self.run_with_client(self.reports)

    async def reports(self, kv):
        jobs, result = kv.queue("q").typed(User), self.result
        await result(jobs.put(ALICE))
        async with AsyncExitStack() as stack:
            job = await self.enter(stack, jobs.take())
            await result(job.progress("half"))
            (info,) = await result(jobs.list("running"))
            self.assertEqual((info.value, info.progress, len(info)), (ALICE, "half", 11))
            await result(job.fail("no"))
        self.assertEqual(await result(jobs.retry_all()), 1)
        self.assertEqual([await result(jobs.workers()), await result(jobs.schedules())], [[], []])

    def test_every_write_is_checked(self):
        self.run_with_client(self.writes)

    async def writes(self, kv):
        prices, jobs = kv.typed("{p}", Price), kv.queue("q").typed(Price)
        await self.result(kv.put("{p}old", '{"cents":5}'))
        for write in (
            lambda: prices.put("new", Price(5)),
            lambda: prices.add("new", Price(5)),
            lambda: prices.compare_and_set("new", Price(5), 0),
            lambda: prices.put_many({"free": Price(0), "new": Price(5)}),
            lambda: prices.put_operation("new", Price(5)),
            lambda: prices.update("old", lambda same: same),
            lambda: prices.update_many(["old"], lambda same: same),
            lambda: jobs.put(Price(5)),
            lambda: jobs.enqueue(Price(5)),
        ):
            with self.assertRaisesRegex(ValueError, "the field cents would change"):
                await self.result(write())
        self.assertEqual(await self.result(prices.count()) + await self.result(jobs.count()), 1)
        self.assertEqual(await self.result(kv.get_json("{p}old")), {"cents": 5})
        await self.result(kv.typed("{p}", Price, check_round_trip=False).put("new", Price(5)))
        await self.result(kv.queue("q").typed(Price, check_round_trip=False).put(Price(5)))
        self.assertTrue(await self.result(prices.touch("new", 60)))
        self.assertGreater((await self.result(prices.get_item("new"))).ttl_seconds, 0)

    async def keys(self, kv):
        users, result, equal = kv.typed("user:", User), self.result, self.assertEqual
        version = await result(users.put("é", ALICE, ttl_seconds=60))
        equal(await result(kv.get_json("user:é")), {"name": "alice", "visits": 0})
        equal((await result(users.wait("é", 0)))[:3], ("é", ALICE, version))
        equal(await result(users.add("é", BOB)), None)
        await result(users.compare_and_set("é", BOB, version, keep_ttl=True))
        equal(await result(users.update("é", visit)), User("bob", 1))
        self.assertGreater((await result(users.get_item("é"))).ttl_seconds, 30)
        equal((await result(users.update("2", visit, BOB)), BOB.visits), (User("bob", 1), 0))
        moving = users.update_many(["2", "3"], lambda found: {"2": None, "3": found["2"]})
        equal(await result(moving), {"2": None, "3": User("bob", 1)})
        operations = users.put_operation("4", ALICE), Put("user:bad", "{}"), Get(users.key("4"))
        results = await result(kv.transaction(*operations, when=[Condition(users.key("4"), 0)]))
        equal(users.decode("4", results[2]), ALICE)
        equal(await result(users.get_many(iter("24"))), {"2": None, "4": ALICE})
        for error, text, call in (
            (InvalidValue, "user:bad.*name: Field required", lambda: users.get("bad")),
            (InvalidValue, "user:bad", lambda: users.update("bad", visit, BOB)),
            (KeyError, "absent", lambda: users.update("absent", visit)),
            (TypeError, "not None", lambda: users.update("4", lambda _: None)),
            (TypeError, "str, not int", lambda: users.get(4)),
            (ValueError, "user:6", lambda: users.put_many({"5": BOB, "6": "bob"})),
            (VersionMismatch, "version", lambda: users.delete("é", version=version)),
        ):
            with self.assertRaisesRegex(error, text):
                await result(call())
        equal(await result(users.delete_many(["bad", "5"])), {"bad": True, "5": False})
        equal(await result(users.count()), 3)

    async def streams(self, kv):
        users, result, errors = kv.typed("user:", User), self.result, []
        async with AsyncExitStack() as stack:
            watch = await self.enter(stack, users.watch(on_invalid=errors.append))
            await result(kv.batch(Put("user:1", "bad"), Put(b"user:1\xff", '{"name":""}')))
            versions = await result(users.put_many({"2": BOB}))
            self.assertEqual(await self.following(watch), ("put", "2", BOB, versions["2"]))
            self.assertEqual([each.key for each in errors], ["1", "1\\xff"])
            await result(kv.queue("user:jobs").put("no user"))
            scan = await self.enter(stack, users.scan())
            for text in ("user:1", "not UTF-8"):
                with self.assertRaisesRegex(InvalidValue, text):
                    await self.following(scan)
            self.assertEqual((await self.following(scan))[:2], ("2", BOB))
            self.assertIsNone(await self.following(scan))
            self.assertEqual(await result(users.mirror("2", snapshot=True)), {"2": BOB})
            await result(users.delete("2"))
            watch = await self.enter(stack, users.watch(after=scan.cursor))
            self.assertEqual((await self.following(watch))[:3], ("deleted", "2", None))

    async def limits(self, kv):
        stored = {"a": "1", "b" * 4091: "x", "c": "x", "d": "2", "e": "3", "f": "x"}
        await self.result(kv.with_prefix("n:").put_many(stored))
        for options, expected, skipped in (
            ({"limit": 0}, "", 0),
            ({"limit": 1}, "a", 0),
            ({"limit": 2}, "ad", 2),
            ({"limit": 2, "snapshot": True}, "ad", 2),
            ({"limit": 2, "reverse": True}, "ed", 1),
            ({"limit": 3, "end": "e"}, "ad", 2),
            ({"limit": 6}, "ade", 3),
        ):
            keys, errors = "", []
            scan = kv.typed("n:", int).scan(on_invalid=errors.append, **options)
            while item := await self.following(scan):
                keys += item.key
            self.assertEqual((keys, len(errors)), (expected, skipped), options)

    async def jobs(self, kv):
        queue, result, handled = kv.queue("q", attempts_max=1), self.result, []
        jobs = queue.typed(User, list[str])

        def handle(job):
            handled.append(job.id)
            with contextlib.suppress(ValueError):  # which must not count as done
                return job.done(result=[job.value.name] if job.id == "good" else 7)

        await result(queue.put("no user", id="bad"))
        await result(jobs.put(ALICE, jobs.enqueue(BOB, id="wrong"), id="good"))
        await result(jobs.work(handle, until_empty=True))
        self.assertEqual(sorted(handled), ["good", "wrong"])
        self.assertEqual(await result(jobs.wait("good")), ["alice"])
        self.assertRegex((await result(queue.show("bad"))).error, "job 'bad' in .*q.* is invalid")
        info = await result(jobs.show("wrong"))
        self.assertEqual(
            (info.value, info.state, await result(jobs.show("no"))), (BOB, "dead", None)
        )
        self.assertEqual(info._fields, (*(await result(queue.show("wrong")))._fields, "traceback"))
        self.assertEqual((await result(jobs.stats())).dead, 2)
        self.assertTrue(await result(jobs.cancel("bad")))
        self.assertTrue(await result(jobs.retry("wrong")))
        async with AsyncExitStack() as stack:
            job = await self.enter(stack, jobs.take(wait_seconds=5))
            self.assertEqual(job.value, BOB)
            await result(kv.put("fenced", "", held=job))
        self.assertEqual(
            (await result(jobs.count()), await result(jobs.result("wrong"))), (0, None)
        )


class BlockingTests(Suite, NodeCase):
    async def result(self, call):
        return call

    async def following(self, stream):
        return next(stream, None)

    async def enter(self, stack, block):
        return stack.enter_context(block)

    def run_with_client(self, test):
        with blocking.Client(self.node.peers) as kv:
            asyncio.run(test(kv.with_prefix("{t}")))
            self.assertRaisesRegex(TypeError, "async", kv.queue("q").typed(int).work, test)

    def test_a_mirror_does_not_wait_for_the_callback_of_another(self):
        with blocking.Client(self.node.peers) as kv:
            numbers, copies = kv.typed("n/", int), []
            numbers.put("a", 1)
            kv.mirror("n/", on_change=lambda _: copies.append(numbers.mirror().copy()))
        self.assertEqual(copies, [{"a": 1}])


class AsyncioTests(Suite, NodeCase):
    def result(self, call):
        self.assertTrue(iscoroutine(call))
        return call

    def run_with_client(self, test):
        async def run():
            async with aio.Client(self.node.peers) as kv:
                await test(kv.with_prefix("{t}"))

        asyncio.run(run())


class TwistedTests(Suite, SynchronousTestCase):
    def setUp(self):
        self.cluster = MemoryCluster(3)
        self.cluster.found()
        self.kv, self.wait = self.cluster.client(), self.cluster.network.result_of
        self.kv._kv.links.log = StandardLog()
        self.numbers = self.kv.typed("n/", int)

    def result(self, call):
        self.assertIsInstance(call, Deferred)
        return call

    def run_with_client(self, test):
        self.wait(Deferred.fromCoroutine(test(self.kv.with_prefix("{t}"))))

    def write(self, **values):
        self.wait(self.kv.with_prefix("n/").put_many(values))
        self.cluster.run(1)

    def test_a_hot_key(self):
        calls = [self.numbers.update("a", lambda n: n + 1, 0) for _ in range(256)]
        self.assertEqual(sorted(map(self.wait, calls)), [*range(1, 257)])

    def test_partial_results_are_objects(self):
        self.write(a="1", b="bad")
        reading = self.numbers.get_many(["a", "b", "x" * 10_000])
        error = self.assertRaises(ManyFailed, self.wait, reading)
        self.assertEqual((error.results, type(error.errors["b"])), ({"a": 1}, InvalidValue))

    def test_a_mirror_keeps_the_last_valid_value(self):
        lines, changes = Lines(self), []
        self.write(a="1", b="never valid")
        mirror = self.wait(self.numbers.mirror(on_change=changes.append))
        self.write(a="lots", c="3")
        self.assertEqual((mirror, len(mirror), "b" in mirror), ({"a": 1, "c": 3}, 2, False))
        self.assertEqual((mirror["a"], {*mirror.invalid}, mirror.is_in_sync), (1, {"a", "b"}, True))
        self.assertRaises(InvalidValue, mirror.get, "b", 0)
        self.assertRegex(str(lines.take()), "n/b.* is invalid")
        self.wait(self.numbers.delete_many(["a", "b"]))
        self.write()
        self.assertEqual((mirror, mirror.invalid), ({"c": 3}, {}))
        self.assertEqual([each[1:3] for each in changes], [("a", 1), ("c", 3), ("a", None)])

    def test_a_snapshot_mirror_does_not_mix_states(self):
        Lines(self)
        self.write(a="1", b="1")
        mirror = self.wait(self.numbers.mirror(snapshot=True))
        self.write(a="two", b="2")
        self.assertEqual(mirror["b"], 2)
        self.assertRaises(InvalidValue, mirror.get, "a")
        self.assertRaises(InvalidValue, mirror.copy)
        self.write(a="2")
        self.assertEqual(mirror.copy(), {"a": 2, "b": 2})
