"""Errors name their call, and ``on_call`` hears of each call once."""

import gc
import logging
import pickle
import weakref

from twisted.internet.defer import CancelledError, DeferredList, ensureDeferred
from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Condition, Get, Put
from kvtwist.client.fanout.bulk_request import BulkRequest
from kvtwist.errors import ConditionsFailed, Refused, Unavailable, VersionMismatch
from kvtwist.testing import SimulatedCluster
from tests.client.test_log import Lines

SECRET = "s3cret"


async def listed(items):
    return [each async for each in items]


CALLS = (
    ("get", lambda kv, key: kv.get(key)),
    ("put", lambda kv, key: kv.put(key, SECRET)),
    ("add", lambda kv, key: kv.add(key, SECRET)),
    ("delete", lambda kv, key: kv.delete(key)),
    ("touch", lambda kv, key: kv.touch(key, 5)),
    ("increment", lambda kv, key: kv.increment(key)),
    ("batch", lambda kv, key: kv.batch(Put(key, SECRET))),
    ("transaction", lambda kv, key: kv.transaction(Put(key, SECRET), Put(f"{key}z", SECRET))),
    ("transaction", lambda kv, key: kv.transaction(Get(key))),
    ("update", lambda kv, key: kv.update(key, lambda _: SECRET)),
    ("update_many", lambda kv, key: kv.update_many([key], lambda _: {key: SECRET})),
    ("get_many", lambda kv, key: kv.get_many([key])),
    ("put_many", lambda kv, key: kv.put_many({key: SECRET})),
    ("delete_many", lambda kv, key: kv.delete_many([key])),
    ("count", lambda kv, key: kv.count(key)),
    ("scan", lambda kv, key: listed(kv.scan(key))),
    ("scan", lambda kv, key: listed(kv.scan(key, snapshot=True))),
    ("wait", lambda kv, key: kv.wait(key, 77, timeout_seconds=1)),
)


class Case(SynchronousTestCase):
    nodes = 1

    def setUp(self):
        self.cluster, self.reports = SimulatedCluster(nodes=self.nodes, groups="each"), []
        self.addCleanup(self.cluster.close)
        self.cluster.advance(5)  # until the cluster version allows transactions
        self.kv, self.wait = self.cluster.client(on_call=self.reports.append), self.cluster.run

    def results(self, calls):
        ended = self.wait(DeferredList(map(ensureDeferred, calls), consumeErrors=True))
        return [each if is_well else each.value for is_well, each in ended]


class ReportTests(Case):
    def test_each_call_is_reported_once(self):
        for number, (name, call) in enumerate(CALLS):
            self.wait(call(self.kv.with_prefix("app:"), f"k{number}"))
            (report,), self.reports[:] = self.reports, []
            self.assertEqual(
                (report.operation, report.key, report.attempts, report.node, report.outcome),
                (name, b"app:k%d" % number, 1, "node-1", "done"),
            )
            self.assertGreater(report.duration_seconds, 0)

    def test_a_fenced_put_is_a_put(self):
        held = self.wait(self.kv.lock("lock").take())
        self.wait(self.kv.put("k", "v", held=held))
        self.assertEqual((self.reports[-1].operation, self.reports[-1].key), ("put", b"k"))

    def test_calls_that_share_a_commit(self):
        self.results(self.kv.update_json("k", lambda n: n + 1, 0) for _ in range(256))
        found = [(each.operation, each.node, each.attempts) for each in self.reports]
        self.assertEqual(found, [("update", "node-1", 1)] * 256)

    def test_a_scan_does_not_count_its_callers_time(self):
        async def slowly():
            async for _ in self.kv.scan():
                await deferLater(self.cluster.reactor, 2)

        self.wait(self.kv.put("k", "v"))
        self.wait(slowly())
        self.assertLess(self.reports[-1].duration_seconds, 0.1)

    def test_outcomes(self):
        self.wait(self.kv.put("k", "v"))
        error = self.assertRaises(VersionMismatch, self.wait, self.kv.delete("k", version=99))
        self.assertIs(self.reports[-1].error, error)
        (cancelled := self.kv.get("k")).cancel()
        self.failureResultOf(cancelled, CancelledError)
        self.cluster.nodes[0].freeze()
        self.results([self.kv.with_timeout(1).put("k", "v")])
        outcomes = [each.outcome for each in self.reports]
        self.assertEqual(outcomes, ["done", "not_done", "cancelled", "unknown"])

    def test_a_hook_that_raises_is_logged_once(self):
        lines, kv = Lines(self), self.cluster.client(on_call=lambda _: 1 / 0)
        self.assertEqual([self.wait(kv.increment("k")).number for _ in range(3)], [1, 2, 3])
        self.assertEqual(lines.take(), ["on_call has failed"])

    def test_the_calls_of_a_hook_are_not_reported(self):
        kv = self.cluster.client(on_call=lambda _: kv.increment("calls"))
        self.wait(kv.get("k"))
        self.cluster.advance(0.5)
        self.assertEqual(self.wait(self.kv.get("calls")).value, b"1")

    def test_a_hook_must_be_a_plain_function(self):
        for hook in ("print", listed):
            self.assertRaises(TypeError, self.cluster.client, on_call=hook)


class ErrorTests(Case):
    def test_attributes_stay(self):
        self.wait(self.kv.put("app:k", SECRET))
        failing = self.kv.with_prefix("app:").batch(when=[Condition("k", 0)])
        error = self.assertRaises(ConditionsFailed, self.wait, failing)
        for each in (error, pickle.loads(pickle.dumps(error))):
            self.assertEqual((each.failures[0].key, each.value), (b"k", SECRET.encode()))
            self.assertRegex(each.args[0], r"'k' is at version \d+$")
            self.assertRegex(str(each), r"\d \[batch 'app:k', partition \d+, node-1]$")

    def test_the_error_of_a_function_stays_the_same_object(self):
        def change(_):
            raise own

        own = Unavailable("mine")
        self.assertEqual(self.results([self.kv.update("k", change)]), [own])

    def test_a_failure_does_not_keep_a_dropped_client(self):
        kv = self.cluster.client()
        self.addCleanup(gc.enable)
        gc.disable()
        failing = [kv.transaction(Put("a", ""), when=[Condition("b", 9)])]
        self.results([*failing, kv.update("k", lambda _: 1 / 0)])
        reference, kv._kv = weakref.ref(kv._kv), self.kv._kv
        self.assertIsNone(reference())

    def test_a_session_id_is_shortened(self):
        (error,) = self.results([self.kv.compare_and_set("session:" + "0123abcd" * 4, "", 5)])
        self.assertIn("[compare_and_set 'session:0123abcd0123...', ", str(error))


class OutageTests(Case):
    nodes = 3

    def test_each_error_names_its_own_call(self):
        calls = (*CALLS, ("watch", lambda kv, key: listed(kv.watch(key))))
        clients = [self.kv.with_timeout(1), self.cluster.client(timeout_seconds=1)]
        self.results(kv.put_many({f"{n}": "" for n in range(12)}) for kv in clients)
        for node in self.cluster.nodes[1:]:
            node.freeze()
        rows = [(kv, *each) for kv in clients for each in calls * 3]
        errors = self.results(call(kv, f"k{n % 38}") for n, (kv, _, call) in enumerate(rows))
        for n, ((_, name, _), error) in enumerate(zip(rows, errors, strict=True)):
            self.assertRegex(str(error), rf"^[^[]*\[{name} 'k{n % 38}', partition \d+, node-\d]$")
            self.assertNotRegex(str(error), rf"{SECRET}|no answer within \S+ s: no answer")

    def test_a_first_write_names_the_node_that_was_asked_for_a_session(self):
        clients = [self.cluster.client(timeout_seconds=0.3) for _ in range(2)]
        for kv in clients:
            self.wait(kv.with_timeout(5).count())  # connects to all nodes
        (leader := self.cluster.leader("k")).freeze()
        for error in self.results([clients[0].put("k", ""), clients[1].put_many({"k": ""})]):
            self.assertRegex(str(error), f"{leader.name}]$")

    def test_a_report_names_the_same_key_as_its_error(self):
        self.wait(self.kv.get("k"))
        self.cluster.cut("client")
        (error,) = self.results([self.kv.with_timeout(1).get_many([*"abc"])])
        self.assertIn(f"'a', partition {self.reports[-1].partition},", str(error))
        self.assertEqual(self.reports[-1].key, b"a")

    def test_update_many_names_the_key_whose_error_it_raises(self):
        self.wait(self.kv.get("k"))
        self.cluster.cut("client")
        self.patch(BulkRequest, "_error", lambda _, at: (Unavailable, Refused)[at]("no"))
        (error,) = self.results([self.kv.with_timeout(1).update_many([*"ab"], dict)])
        self.assertIsInstance(error, Refused)
        self.assertIn("[update_many 'b', ", str(error))

    def test_a_slow_put_names_the_frozen_node(self):
        lines, logger = Lines(self), logging.getLogger("kvtwist")
        self.addCleanup(logger.setLevel, logger.level)
        logger.setLevel(logging.DEBUG)
        without_session = self.cluster.client(on_call=self.reports.append)
        self.results([self.kv.put("k", "v"), without_session.get("k")])
        (leader := self.cluster.leader("k")).freeze()
        self.results([self.kv.put("k", "v"), without_session.put("k", "v")])
        for report in self.reports[-2:]:
            self.assertEqual(report.outcome, "done")
            self.assertGreater(report.attempts, 1)
            self.assertEqual(report.failed_node, leader.name)
        text = "\n".join(lines.take())
        self.assertRegex(text, rf"put 'k', partition \d+, {leader.name} has failed attempt 1")
        self.assertRegex(text, r"the connection to \S+ is open")


class RefusalTests(Case):
    def test_a_transaction_that_is_too_large_names_no_key(self):
        (error,) = self.results([self.kv.transaction(*[Put("a", "")] * 1025)])
        self.assertTrue(str(error).endswith("not 1,025 [transaction]"), error)
