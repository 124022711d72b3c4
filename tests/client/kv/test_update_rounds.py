"""Concurrent updates of the same keys share a read and a commit, and each gets its own result."""

import asyncio
import contextlib
import copy
import json
import pickle
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from functools import partial
from threading import Event

from twisted.internet.defer import CancelledError, Deferred, DeferredList, gatherResults
from twisted.python.failure import Failure

from kvtwist import aio, blocking
from kvtwist.client import Delete, Record
from kvtwist.client.kv.updating import batches
from kvtwist.client.kv.updating.updates import UpdateOne
from kvtwist.client.kv.updating.user_functions import Elsewhere
from kvtwist.core.key_queues import KeyQueues
from kvtwist.core.state.steps import Commit
from kvtwist.errors import (
    ConditionsFailed,
    LockLost,
    OutcomeUnknown,
    TooLarge,
    Unavailable,
    VersionMismatch,
)
from kvtwist.node.replication.serving.partition import Partition
from kvtwist.runtime import group_commit
from tests.client.recipes.case import RecipeCase, simulated, together
from tests.client.test_forms import NodeCase


def add(record):
    return str(int(record.value) + 1 if record else 1)


async def outcomes(calls):
    ended = await DeferredList(calls, consumeErrors=True)
    return [each.type if isinstance(each, Failure) else each for _, each in ended]


class RoundCase(RecipeCase):
    def setUp(self):
        super().setUp()
        self.result(self.kv.put("n", "0"))
        self.entries, submit = [], Partition.submit_write
        self.patch(Partition, "submit_write", lambda *a: self.entries.append(a[1]) or submit(*a))

    def tearDown(self):
        self.cluster.run(0.1)
        self.assertEqual(self.kv._kv.updates._batches, {})

    def lead(self):
        """A call that has a round of its own. The next ones share the second."""
        return self.kv.update("n", add)

    def count(self, kv=None, **options):
        return (kv or self.kv).update_json("n", lambda number: number + 1, **options)


class RoundTests(RoundCase):
    @simulated
    async def test_256_callers(self):
        records = await gatherResults([self.kv.update("n", add) for _ in range(256)])
        self.assertEqual([int(each.value) for each in records], [*range(1, 257)])
        versions = [each.version for each in records]
        self.assertEqual((versions, len(self.entries)), (sorted({*versions}), 3))
        self.assertEqual(await self.kv.get("n"), records[-1])
        with self.assertRaises(VersionMismatch):
            await self.kv.compare_and_set("n", "", records[-2].version)

    @simulated
    async def test_256_callers_of_update_many(self):
        def both(records):
            return {key: add(each) for key, each in records.items()}

        calls = [self.kv.update_many(["n", "b"], both) for _ in range(255)]
        last = await self.kv.update_many([b"b", b"n"], both)
        self.assertEqual(last, {b"b": b"256", b"n": b"256"})
        self.assertEqual([int(each["b"]) for each in await gatherResults(calls)], [*range(1, 256)])
        self.assertEqual([*map(type, self.entries)].count(Commit), 3)

    @simulated
    async def test_contenders_in_other_clients(self):
        numbers = await gatherResults([self.count(kv) for kv in (self.kv, self.other) * 100])
        self.assertEqual(sorted(numbers), [*range(1, 201)])

    @simulated
    async def test_only_one_of_several_clients_deletes_a_value(self):
        """The others call their function again, so a token is used only once."""

        def consume(record):
            return Delete("n") if record else 1 / 0

        clients = [self.new_client() for _ in range(8)]
        await gatherResults([kv.get("n") for kv in clients])
        ended = await outcomes([kv.update("n", consume) for kv in clients])
        self.assertEqual((ended.count(None), ended.count(ZeroDivisionError)), (1, 7))

    @simulated
    async def test_ttls_deletions_and_exceptions(self):
        kv = self.kv
        _, kept, failed, later, deleted, absent, new = await outcomes(
            [
                self.lead(),
                kv.update("n", add, ttl_seconds=60),
                kv.update("n", lambda _: 1 / 0),
                kv.update("n", add),
                kv.update("n", lambda _: Delete("n")),
                kv.update("n", lambda record: record or Delete("n")),
                kv.update("n", add),
            ]
        )
        self.assertEqual((kept.ttl_seconds, later.ttl_seconds, later.value), (60, 60, b"3"))
        self.assertEqual((failed, deleted, absent), (ZeroDivisionError, None, None))
        self.assertEqual((await kv.get("n"), new.ttl_seconds, len(self.entries)), (new, None, 2))

    @simulated
    async def test_an_exception_counts_only_if_its_record_was_committed(self):
        def overtaken(record):
            if record.value == b"1":
                self.kv.put("n", "10")
            return add(record)

        def refuses_two(number):
            return 1 / 0 if number == 2 else number + 1

        calls = [self.lead(), self.kv.update("n", overtaken), self.kv.update_json("n", refuses_two)]
        self.assertEqual((await outcomes(calls))[2], 12)

    @simulated
    async def test_a_refusal_is_only_for_its_cause(self):
        calls = [self.count() for _ in range(4)]
        calls.append(self.kv.update("n", lambda _: bytes(17 << 20)))
        self.assertEqual(await outcomes([*calls, self.count()]), [1, 2, 3, 4, TooLarge, 5])

    @simulated
    async def test_large_values_fill_a_round(self):
        self.patch(batches, "BATCH_BYTES_MAX", 2000)
        await gatherResults([self.kv.update("n", lambda _: bytes(1000)) for _ in range(7)])
        self.assertEqual(len(self.entries), 4)

    @simulated
    async def test_each_has_its_own_fence_and_prefix(self):
        good, lost = await self.kv.lock("{n}a").take(), await self.kv.lock("{n}b").take()
        await self.other.delete("{n}b")
        view = self.kv.with_prefix("n").update_json("", lambda number: number + 1)
        calls = [view, self.count(held=lost), self.count(), self.count(held=good)]
        calls.append(self.kv.with_prefix("n").update_json("", lambda number: number + 1))
        self.assertEqual(await outcomes(calls), [1, LockLost, 2, 3, 4])

    @simulated
    async def test_a_cancelled_call_is_not_committed(self):
        """One waits still. The function of the other has run."""

        def cancels(number):
            computed.cancel()
            return number + 1

        first, waiting, computed = self.count(), self.count(), self.count()
        last = self.kv.update_json("n", cancels)
        waiting.cancel()
        ended = await outcomes([first, waiting, computed, last])
        self.assertEqual(ended, [1, CancelledError, CancelledError, 2])

    @simulated
    async def test_each_has_its_own_deadline(self):
        """The short one ends on time, and does not cut the request of the long one short."""
        hasty, commit = self.kv.with_timeout(0.3), UpdateOne.commit

        async def slow(update, read, writes, *rest):
            await self.sleep(1 if len(writes) > 1 else 0)
            return await commit(update, read, writes, *rest)

        self.patch(UpdateOne, "commit", slow)
        began, calls = self.now, [self.count(), self.count(hasty), self.count()]
        self.assertEqual(await outcomes(calls[:2]), [1, OutcomeUnknown])
        self.assertLess(self.now - began, 0.4)
        self.assertEqual(await calls[2], 3)

    @simulated
    async def test_an_outage(self):
        with self.cut_off(self.kv):
            calls = [self.count(self.kv.with_timeout(each)) for each in (2, 0.3, 2, 1)]
            began = self.now
            self.assertEqual(await outcomes(calls[1:2]), [Unavailable])
            self.assertLess(self.now - began, 0.5)
            self.assertEqual(await outcomes([calls[0], *calls[2:]]), [Unavailable] * 3)
        await self.sleep(1)

    @simulated
    async def test_a_function_that_hangs_on_another_thread(self):
        """The others go on, and it is called again with their result."""
        hanging, seen = Elsewhere(), []

        def slow(number):
            seen.append(number)
            return number + 1 if len(seen) > 1 else hanging

        calls = [self.count(), self.count(), self.kv.update_json("n", slow), self.count()]
        self.assertEqual(await outcomes([*calls[:2], calls[3]]), [1, 2, 3])
        hanging.callback((3,))
        self.assertEqual((await calls[2], seen), (4, [2, 3]))

    @simulated
    async def test_slow_functions_do_not_evict_each_other(self):
        def slow(number):
            answer = Elsewhere()
            self.sleep(1.5).addCallback(lambda _: answer.callback((number + 1,)))
            return answer

        self.assertEqual(await outcomes([self.kv.update_json("n", slow) for _ in range(2)]), [1, 2])

    @simulated
    async def test_a_function_has_its_callers_variables(self):
        who = ContextVar("who")

        async def sign(name):
            who.set(name)
            return (await self.kv.update("n", lambda _: who.get())).value

        self.assertEqual(await together(map(sign, "abc")), [b"a", b"b", b"c"])

    @simulated
    async def test_a_request_that_hangs(self):
        """As that with a lock in a partition that is down."""
        read = self.patch(UpdateOne, "read", lambda *_: Deferred())
        stuck = self.count()
        read.restore()
        self.assertEqual(await self.count(), 1)
        stuck.cancel()
        self.assertEqual(await outcomes([stuck]), [CancelledError])


class OverlapTests(RoundCase):
    def buy(self, order, look=lambda records: None, **options):
        def change(records):
            look(records)
            return {"n": add(records["n"]), order: "x"}

        return self.kv.update_many(["n", order], change, **options)

    @simulated
    async def test_slow_functions_that_only_read_a_common_key_run_in_parallel(self):
        def slow(records):
            answer = Elsewhere()
            self.sleep(0.5).addCallback(lambda _: answer.callback(({min(records): "x"},)))
            return answer

        began = self.now
        await gatherResults([self.kv.update_many(["n", f"{n}"], slow) for n in range(16)])
        self.assertLess(self.now - began, 1)
        await gatherResults([self.buy(order) for order in "abcd"])  # now the key is contended
        began = self.now
        await gatherResults([self.kv.update_many(["n", f"{n}"], slow) for n in range(32)])
        self.assertLess(self.now - began, 1.5)

    @simulated
    async def test_deadlines_hold_after_a_batch_that_ends_at_once(self):
        self.lead()
        late = self.kv.with_timeout(1e-6).update_many(["n"], dict)
        stuck, other = self.kv.update("n", lambda _: Elsewhere()), self.count()
        await self.sleep(4)
        self.assertEqual(self.successResultOf(other), 2)
        stuck.cancel()
        self.assertEqual(await outcomes([late, stuck]), [Unavailable, CancelledError])

    @simulated
    async def test_functions_that_read_the_version(self):
        seen = set()

        def look(records):
            seen.add((records["n"].version, int(records["n"].value)))

        await gatherResults([self.buy(f"{n}", look) for n in range(16)])
        self.assertEqual([value for _, value in sorted(seen)], [*range(16)])

    @simulated
    async def test_a_conflict_fails_only_the_calls_with_its_key(self):
        calls = [self.buy(f"{n}") for n in range(8)]
        calls.insert(4, self.buy("{n}raced", lambda _: self.kv.put("{n}raced", "")))
        ended = await outcomes(calls)
        self.assertIs(ended.pop(4), ConditionsFailed)
        self.assertEqual(sorted(int(each["n"]) for each in ended), [*range(1, 9)])

    @simulated
    async def test_two_kinds_of_calls_alternate_and_still_share_commits(self):
        held = await self.kv.lock("{n}lock").take()
        self.entries.clear()
        numbers = await gatherResults([self.count(held=each) for each in (None, held) * 32])
        self.assertEqual((sorted(numbers), len(self.entries)), ([*range(1, 65)], 3))


class VersionTests(RoundCase):
    @simulated
    async def test_one_create_if_absent_wins(self):
        def create(record):
            return 1 / 0 if record and record.version else "mine"

        def update_many(change):
            return self.kv.update_many(["b"], lambda found: {"b": change(found["b"])})

        for update, gone in ((partial(self.kv.update, "a"), Delete("a")), (update_many, None)):
            changes = lambda _, gone=gone: gone, *[create] * 8
            ended = await outcomes([update(each) for each in changes])
            self.assertEqual(ended.count(ZeroDivisionError), 7)

    @simulated
    async def test_each_way_to_read_a_version(self):
        for look in (
            *(hash, repr, str, list, copy.copy, copy.deepcopy, pickle.dumps, Record._asdict),
            lambda record: (record[1], record[-2:]),
            lambda record: record._replace(value=b""),
            lambda record: record._make((record.value, 1, None)).version,
            lambda record: type(record)(record.value, 1).version,
            lambda record: [*reversed(record)],
            lambda record: json.dumps(record, default=repr),
            lambda record: Record(b"", 1) + record,
            lambda record: record + record,
            lambda record: record < (record.value, 1000),
            lambda record: [n for n in range(99) if Record(record.value, n) == record],
            lambda record: [n for n in range(99) if n in record],
        ):
            seen = []

            def change(record, look=look, seen=seen):
                seen.append(look(record))
                return add(record)

            records = await gatherResults([self.kv.update("n", change) for _ in range(3)])
            self.assertEqual(seen[1:], [*map(look, records[:2])])

    @simulated
    async def test_256_callers_that_read_the_version(self):
        """Even a handler of everything does not make an interrupted call count."""

        def change(record):
            with contextlib.suppress(BaseException):
                return str(record.version)
            return "0"

        records = await gatherResults([self.kv.update("n", change) for _ in range(256)])
        self.assertEqual([int(e.value) for e in records[1:]], [e.version for e in records[:-1]])

    @simulated
    async def test_uses_that_need_no_version_share_a_commit(self):
        def change(record):
            self.assertNotIn(record, (None, b""))
            self.assertNotEqual(record, None)
            self.assertEqual((record[-3], record[2], record[-1]), (record.value, None, None))
            return add(record)

        await gatherResults([self.kv.update("n", change) for _ in range(8)])
        self.assertEqual(len(self.entries), 2)

    @simulated
    async def test_a_kept_record_gets_its_version(self):
        kept = []
        calls = [self.kv.update("n", lambda old: kept.append(old) or add(old)) for _ in range(8)]
        records = await gatherResults(calls)
        self.assertEqual((kept[1:], len(self.entries)), (records[:-1], 2))
        self.assertEqual(repr(kept[-1]), repr(records[-2]))

    @simulated
    async def test_a_record_kept_from_update_many_has_a_version_that_overwrites_nothing(self):
        kept = []

        def change(records):
            kept.append(records["n"])
            return {"n": add(records["n"])}

        await gatherResults([self.kv.update_many(["n"], change) for _ in range(8)])
        self.assertEqual(len({each.version for each in kept} - {0}), 8)
        calls = [self.kv.compare_and_set("n", "", each.version) for each in kept]
        self.assertEqual(await outcomes(calls), [VersionMismatch] * 8)


def add_unpacked(record):
    value, _, _ = record
    return str(int(value) + 1)


class SerialCommitTests(RoundCase):
    def setUp(self):
        super().setUp()
        self.warnings = []
        self.patch(
            self.kv._kv.links.log, "report", lambda *line: self.warnings.append(" ".join(line))
        )

    async def errors(self, calls):
        ended = await DeferredList(calls, consumeErrors=True)
        return [each.value for is_done, each in ended if not is_done]

    @simulated
    async def test_the_errors_and_one_warning_name_cause_and_cure(self):
        kv, advice = self.kv.with_timeout(0.5), "of 'n' .*unpacks.* Use only record.value"
        for update in (
            lambda: kv.update("n", add_unpacked),
            lambda: kv.update_many(["n", "{n}m"], lambda found: {"n": add_unpacked(found["n"])}),
        ):
            await kv.put("n", "0")
            errors = await self.errors([update() for _ in range(400)])
            self.assertEqual(int((await kv.get("n")).value), 400 - len(errors))
            self.assertEqual({*map(type, errors)}, {Unavailable})
            for each in errors:
                self.assertRegex(str(each), f"^nothing was changed: .*{advice}")
        (warning,) = self.warnings
        self.assertRegex(warning, advice)

    @simulated
    async def test_a_few_calls_cause_no_warning_and_are_not_blamed_for_an_outage(self):
        calls = [self.kv.update("n", add_unpacked) for _ in range(32)]
        await calls[8]
        with self.cut_off(self.kv):
            errors = await self.errors(calls)
        self.assertGreater(len(errors), 16)
        self.assertEqual(([e for e in errors if "unpacks" in str(e)], self.warnings), ([], []))

    @simulated
    async def test_the_work_for_a_commit_does_not_grow_with_the_queue(self):
        added, before = [], KeyQueues.add
        self.patch(KeyQueues, "add", lambda *a: added.append(a) or before(*a))
        await gatherResults([self.kv.update("n", add_unpacked) for _ in range(128)])
        self.assertLess(len(added), 4 * 128)

    @simulated
    async def test_later_calls_share_commits_again(self):
        await gatherResults([self.kv.update("n", f) for f in [add_unpacked] * 4 + [add] * 100])
        self.assertLessEqual(len(self.entries), 5)


class ManyClientsTests(RecipeCase):
    @simulated
    async def test_no_old_call_starves(self):
        clients = [self.new_client() for _ in range(256)]
        await gatherResults([kv.put("n", "0") for kv in clients])
        end, ended = self.now + 2, []

        async def work(kv):
            while self.now < end:
                ended.extend(await outcomes([kv.update("n", add)]))

        await together(map(work, clients))
        self.assertNotIn(VersionMismatch, ended)


class ThreadTests(NodeCase):
    def setUp(self):
        super().setUp()
        self.kv = self.enterContext(blocking.Client(self.node.peers, timeout_seconds=60))

    def test_many_threads(self):
        with ThreadPoolExecutor(32) as pool:
            records = [*pool.map(lambda _: self.kv.update("n", add), range(128))]
        self.assertEqual(sorted(int(each.value) for each in records), [*range(1, 129)])

    def test_a_cache_by_version(self):
        numbers = {0: 0}

        def change(record):
            return str(numbers.setdefault(record.version, int(record.value)) + 1)

        async def with_asyncio():
            async with aio.Client(self.node.peers, timeout_seconds=60) as kv:
                await asyncio.gather(*(kv.update("n", change) for _ in range(16)))

        self.kv.put("n", "0")
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda _: self.kv.update("n", change), range(16)))
        asyncio.run(with_asyncio())
        self.assertEqual((self.kv.get("n").value, len(numbers)), (b"32", 33))

    def test_nested(self):
        self.patch(group_commit, "PATIENCE_PART", 0.001)
        has_nested = Event()

        def outer(record):
            if not has_nested.is_set():
                has_nested.set()
                self.kv.update("n", add)
            return add(record)

        self.assertEqual(self.kv.update("n", outer).value, b"2")
