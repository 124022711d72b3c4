"""A client whose node refuses requests for lack of CPU time."""

from kvtwist.client import Get, Put
from kvtwist.errors import NotDone, OutcomeUnknown
from kvtwist.node.monitoring.responders import StatusResponders
from kvtwist.wire import commands
from kvtwist.wire.overload import work_budget
from kvtwist.wire.overload.admission_control import AdmissionControl
from tests.cluster import MemoryCluster, ip_of
from tests.durable import DurableCase


class BusyCase(DurableCase):
    def setUp(self):
        super().setUp()
        self.result(self.client.put_many(dict.fromkeys("abcdefgh", "0")))
        self.clock, self.busy_until, self.refusals = self.cluster.network.clock, 0.0, 0

        def wait(control, caller, arguments, size, decide):
            self.refusals += 1
            self.clock.after(0.1, decide, False)

        self.patch(AdmissionControl, "try_admit", lambda *_: self.clock.now >= self.busy_until)
        self.patch(AdmissionControl, "wait", wait)

    def be_busy(self, seconds):
        self.busy_until = self.clock.now + seconds

    def flood(self):
        return [self.client.increment(key) for key in "abcdefgh" * 25]


class BusyNodeTests(BusyCase):
    def test_it_backs_off_and_fails_as_not_done(self):
        self.be_busy(10)
        calls = self.flood()
        self.cluster.run(0.5)
        self.refusals = 0
        self.cluster.run(4.7)
        self.assertLess(self.refusals, 10)
        for call in calls:
            self.assertIn("kvcli top", str(self.failureResultOf(call, NotDone).value))

    def test_it_recovers_and_applies_each_write_once(self):
        self.be_busy(1)
        for call in self.flood():
            self.result(call)
        self.assertEqual({*map(self.get, "abcdefgh")}, {b"25"})
        self.cluster.run(11)
        self.put("a", "")
        self.assertEqual(self.client._kv.runner._node_limits, {})

    def test_refused_writes_keep_their_order(self):
        self.be_busy(0.3)
        calls = [self.client.increment("a") for _ in range(50)]
        self.assertEqual([self.result(each).number for each in calls], [*range(1, 51)])

    def test_a_refused_write_never_follows_a_later_one(self):
        self.be_busy(0.01)
        self.patch(AdmissionControl, "wait", lambda *given: given[-1](False))
        admits = iter([False, False])
        self.patch(AdmissionControl, "try_admit", lambda *_: next(admits, True))
        first, other, last = (self.client.put(*each) for each in ("a1", "b1", "a2"))
        self.result(last)
        self.result(other)
        self.cluster.run(1)
        self.failureResultOf(first, NotDone)
        self.assertEqual(self.get("a"), b"2")

    def test_a_refused_increment_may_follow_a_later_one(self):
        self.patch(AdmissionControl, "wait", lambda *given: given[-1](False))
        admits = iter([False])
        self.patch(AdmissionControl, "try_admit", lambda *_: next(admits, True))
        for call in [self.client.increment("a"), self.client.increment("a")]:
            self.result(call)
        self.assertEqual(self.get("a"), b"2")

    def test_a_cancelled_write_is_not_sent(self):
        self.be_busy(0.6)
        calls = [self.client.increment("a").addErrback(lambda _: None) for _ in range(100)]
        self.cluster.run(0.75)
        (limit,) = self.client._kv.runner._node_limits.values()
        limit._limit._paused_until = 0  # a pause can end between two ticks
        limit._waiting[0].cancel()
        for call in calls:
            self.result(call)
        self.assertEqual(self.get("a"), b"99")

    def test_after_a_notice_a_late_answer_needs_no_retry(self):
        def wait(control, caller, arguments, size, decide):
            self.refusals += 1
            control._note_busy()
            self.clock.after(2, decide, True)

        self.be_busy(10)
        self.patch(AdmissionControl, "wait", wait)
        self.put("a", "1")
        self.assertEqual(self.refusals, 1)

    def test_a_release_passes_the_waiting_calls(self):
        version = self.put("lock", "")
        self.be_busy(0.3)
        calls = [self.client.increment(key) for key in "abcdefgh"]
        self.cluster.run(0.29)
        self.result(self.client.delete("lock", version=version))
        self.assertFalse(any(each.called for each in calls))
        for call in calls:
            self.result(call)

    def test_each_kind_of_call_is_retried(self):
        client = self.client
        for call in (
            lambda: client.get_many([*"abc"]),
            lambda: client.put_many(dict.fromkeys("abc", "")),
            lambda: client.transaction(*(Put(key, "") for key in "abc")),
            lambda: client.transaction(*map(Get, "abc")),
            lambda: client.count(""),
            lambda: client.queue("q").put(""),
            lambda: client.queue("q").take().take(),
            lambda: client.lock("l").take(),
        ):
            self.refusals = 0
            self.be_busy(0.5)
            self.result(call())
            self.assertTrue(self.refusals)

    def test_a_write_without_an_answer_stays_unknown(self):
        self.be_busy(10)
        silence = self.patch(AdmissionControl, "wait", lambda *_: None)
        call = self.client.put("a", "1")
        self.cluster.run(0.1)
        silence.restore()
        self.cluster.run(5.2)
        self.failureResultOf(call, OutcomeUnknown)

    def test_a_late_call_takes_a_free_place(self):
        self.be_busy(0.05)
        self.put("a", "1")
        runner = self.client._kv.runner
        late = runner.request(commands.Get, {"key": b"a"}, 5.0, runner.seconds() + 0.5)
        self.assertEqual(self.result(late).value, b"1")

    def test_closing_ends_the_waiting_calls(self):
        self.be_busy(10)
        calls = self.flood()
        self.cluster.run(1)
        self.result(self.client.close())
        for call in calls:
            self.failureResultOf(call)

    def test_cancelled_calls_free_their_places(self):
        self.be_busy(0.3)
        calls = self.flood()
        self.cluster.run(0.19)
        limits = self.client._kv.runner._node_limits.values()
        self.assertTrue(any(each._sent_at for each in limits))
        for call in reversed(calls):
            call.addErrback(lambda _: None).cancel()
        self.put("a", "1")
        self.assertEqual(self.get("a"), b"1")


class ThreeNodesTests(BusyNodeTests):
    size, groups = 3, "one"

    def test_waiting_calls_leave_a_node_that_freezes(self):
        leader = self.client._kv.runner.leaders.locate(b"a").route.member
        self.be_busy(0.6)
        calls = self.flood()
        self.cluster.run(0.6)
        self.cluster.network.host(ip_of(int(leader[-1]))).freeze()
        for call in calls:
            self.result(call)


class SeveralLeadersTests(BusyCase):
    size, groups = 3, "each"
    test_closing_ends_the_waiting_calls = BusyNodeTests.test_closing_ends_the_waiting_calls
    test_each_kind_of_call_is_retried = BusyNodeTests.test_each_kind_of_call_is_retried

    def test_a_transaction_with_an_unknown_outcome_is_settled(self):
        self.patch(AdmissionControl, "try_admit", lambda *given: given[3].get("is_continued"))
        silence = self.patch(AdmissionControl, "wait", lambda *_: None)
        call = self.client.transaction(*(Put(key, "1") for key in "abcdefgh"))
        self.cluster.run(0.1)
        silence.restore()
        self.assertEqual(len(self.result(call)), 8)


class OtherCallsTests(BusyCase):
    def test_refused_scans_pause_for_long(self):
        self.be_busy(10)
        call = self.client.count("")
        self.cluster.run(1)
        self.assertLessEqual(self.refusals, 2)
        self.be_busy(0)
        self.assertEqual(self.result(call), 8)

    def test_the_index_of_queues_is_completed_after_the_overload(self):
        self.be_busy(0.05)
        self.put("a", "1")
        for count in (1, 3):
            for name in "xyz":
                self.result(self.client.queue(name).put(""))
            self.assertEqual(self.result(self.client.count("kvtwist-index:")), count)
            self.cluster.run(11)

    def test_an_overloaded_node_encodes_its_map_once_in_an_iteration(self):
        (route,), made, original = self.client._kv.links.all(), [], StatusResponders._topology
        self.patch(StatusResponders, "_topology", lambda it: made.append(1) or original(it))
        self.patch(AdmissionControl, "is_behind", True)
        self.patch(AdmissionControl, "try_admit", lambda control, *_: not control._measure())

        def ask():
            self.client.get("a")
            calls.extend(route.call(commands.DescribeTopology, {}, 1) for _ in range(2))

        for count in (1, 2):
            calls = []
            route.connection._write_batch.run(ask)
            self.assertEqual(*map(self.result, calls))
            self.assertEqual(len(made), count)

    def test_a_refused_box_is_retried_as_one(self):
        admits = [True, False, False]
        self.patch(AdmissionControl, "try_admit", lambda *_: admits.pop())
        self.result(self.client.put_many(dict.fromkeys("abcdefgh", "1")))
        self.assertEqual(admits, [])

    def test_an_update_that_is_too_late_for_its_commit_is_not_done(self):
        def wait(control, caller, arguments, size, decide):
            control._note_busy()
            self.clock.after(next(delays, 0), decide, True)

        delays = iter([0.1, 0.1, 1.5, 2])  # the read and the commit of two batches
        self.be_busy(20)
        self.patch(AdmissionControl, "wait", wait)
        update = self.client.update
        first = update("a", lambda old: old.value + b"1")
        late = self.client.with_timeout(2.5).update("a", lambda old: old.value + b"2")
        self.result(update("a", lambda old: old.value + b"3"))
        self.successResultOf(first)
        self.failureResultOf(late, NotDone)
        self.assertEqual(self.get("a"), b"013")


class PollTests(BusyCase):
    def setUp(self):
        super().setUp()
        (self.route,) = self.client._kv.links.all()
        self.revision, self.waiting = self.put("a", "1"), []
        self.patch(AdmissionControl, "is_behind", True)
        self.patch(AdmissionControl, "try_admit", lambda *given: given[2] != b"Watch")
        self.patch(AdmissionControl, "wait", lambda *given: self.waiting.append(given[-1]))

    def poll(self, timeout_ms=3000):
        number = self.client._kv.runner.leaders.locate(b"a").number
        arguments = {"watched": [number], "revisions": [self.revision], "timeout_ms": timeout_ms}
        call = self.route.call(commands.Watch, arguments | {"prefix": b"a"}, 30)
        self.cluster.run(0.3)
        return call

    def test_a_poll_waits_and_is_never_refused(self):
        call = self.poll()
        self.put("a", "2")
        self.cluster.run(0.5)
        self.assertNoResult(call)
        self.waiting.pop()(False)
        self.assertEqual([*self.result(call)["values"]], [b"2"])

    def test_its_wait_is_a_part_of_its_timeout(self):
        call = self.poll()
        self.cluster.run(0.7)
        self.waiting.pop()(True)
        self.cluster.run(1.8)
        self.assertNoResult(call)
        self.cluster.run(0.5)
        self.successResultOf(call)

    def test_a_short_poll_does_not_wait(self):
        self.successResultOf(self.poll(1))

    def test_a_waiting_poll_can_be_unparked(self):
        call = self.poll()
        self.route.connection.send_one_way(commands.Unpark, {"tag": call.tag})
        self.cluster.run(0.1)
        self.successResultOf(call)
        self.waiting.pop()(True)


class PipelineTests(DurableCase):
    """A program without retries, at a node whose budget is small."""

    def setUp(self):
        self.patch(work_budget, "BUDGET_MAX", 64.0)
        self.cluster = MemoryCluster(1)
        self.cluster.found()
        self.client = self.cluster.client()

    def test_waiting_requests_do_not_make_the_node_refuse_others(self):
        self.put("a", "1")
        (route,) = self.client._kv.links.all()
        route.connection.calls_in_flight._calls_max = 3000  # a stock AMP client has no limit
        calls = []
        route.connection._write_batch.run(
            lambda: calls.extend(route.call(commands.Get, {"key": b"a"}, 30) for _ in range(1500))
        )
        self.assertEqual({self.result(each)["value"] for each in calls}, {b"1"})

    def test_large_answers_wait_for_their_reader(self):
        self.result(self.client.put("large", bytes(500_000)))
        (route,) = self.client._kv.links.all()
        keys = [b"absent"] * 64 + [b"large"] * 100
        calls = [route.call(commands.Get, {"key": key}, 30) for key in keys]
        calls.append(route.call(commands.Delete, {"key": b"large"}, 30))
        answers = [*map(self.result, calls)]
        self.assertEqual({len(each["value"]) for each in answers[64:-1]}, {500_000})
