"""The budget of a node, with a reactor whose iterations take as long as the test says."""

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Put
from kvtwist.core.state import operations
from kvtwist.wire.overload.admission_control import ITERATION_SECONDS, AdmissionControl
from kvtwist.wire.overload.run_queue import RunQueue
from kvtwist.wire.write_batch import WriteBatch


class AdmissionTests(SynchronousTestCase):
    def setUp(self):
        self.now, self.due, self.begun, self.refused = 0.0, [], [], []
        self.control = AdmissionControl(
            self,
            lambda: self.now,
            WriteBatch(),
            RunQueue(self, lambda: self.now),
            lambda: self.busy.append(self.now),
        )
        self.busy = []

    def callLater(self, _, call, *arguments):
        self.due.append(lambda: call(*arguments))

    def iterate(self, seconds=0.001):
        """Returns the requests that begin in the next iteration."""
        self.now += seconds
        due, self.due, self.begun = self.due, [], []
        for call in due:
            call()
        return self.begun

    def offer(self, caller, count=1, name=b"Put", timeout_ms=30_000, size=0, **more):
        for number in range(count):
            arguments = {"key": b"%d" % number, "timeout_ms": timeout_ms, **more}

            def decide(is_admitted, request=f"{caller}{number}"):
                (self.begun if is_admitted else self.refused).append(request)

            if self.control.try_admit(caller, name, arguments, size):
                decide(True)
            else:
                self.control.wait(caller, arguments, size, decide)
        return arguments

    def exhaust(self):
        """Leave a budget of eight, which is used up."""
        self.offer("x", 16)
        self.iterate(6 * ITERATION_SECONDS)
        self.iterate()
        self.control._budget.limit = 8.0
        self.offer("x", 8)
        self.begun.clear()

    def overload(self):
        for _ in range(2):
            self.offer("x", 32)
            self.iterate(2 * ITERATION_SECONDS)
        for _ in range(5):
            self.iterate()
        while self.control.try_admit("x", b"Put", {}):
            pass

    def test_a_fast_node_delays_nothing_and_keeps_no_timer(self):
        for _ in range(5):
            self.offer("a", 1000)
            self.assertEqual(len(self.begun), 1000)
            self.iterate(0.02)
        self.iterate()
        self.assertEqual(self.due, [])

    def test_the_budget_follows_the_cost(self):
        """Requests are refused only with the shorter timeout."""
        for timeout_ms in (60_000, 3000):
            for cost in (0.002, 0.01, 0.004):
                for _ in range(60):
                    self.offer("a", 200, timeout_ms=timeout_ms)
                    self.iterate(cost * len(self.begun))
                self.assertApproximates(cost * len(self.begun), ITERATION_SECONDS, 0.02)
                self.control.forget("a")

    def test_callers_take_turns_and_keep_their_order(self):
        self.exhaust()
        self.offer("a", 50)
        self.offer("b", 2)
        self.assertEqual(self.iterate(), [f"a{each}" for each in range(9)])
        self.assertEqual(self.iterate()[:3], ["b0", "b1", "a9"])

    def test_a_small_request_passes_the_large_ones_of_other_callers(self):
        self.exhaust()
        for caller in "abc":
            self.offer(caller, name=b"PutMany", keys=[b""] * 100)
        self.offer("d")
        self.assertEqual(self.iterate(), ["d0", "a0"])

    def test_a_caller_with_few_requests_passes_a_crowd(self):
        self.exhaust()
        for caller in "abcdefgh":
            self.offer(caller, 50)
        for _ in range(10):
            self.iterate()
        self.offer("z")
        self.assertEqual(self.iterate()[0], "z0")

    def test_short_timeouts_get_short_iterations(self):
        for _ in range(80):
            self.offer("a", 200, timeout_ms=900)
            self.iterate(0.002 * len(self.begun))
        self.assertApproximates(0.002 * len(self.begun), 0.08, 0.015)

    def test_only_a_long_wait_is_announced(self):
        self.exhaust()
        self.offer("a")
        self.assertEqual(self.busy, [])
        self.now += 0.1
        self.offer("a", 5)
        self.assertEqual(self.busy, [self.now])

    def test_a_wait_uses_up_the_timeout(self):
        self.overload()
        arguments = self.offer("a", timeout_ms=500)
        self.offer("b", timeout_ms=200)
        self.assertEqual((self.iterate(0.1), self.refused), (["a0"], ["b0"]))
        self.assertEqual(arguments["timeout_ms"], 400)

    def test_a_long_iteration_refuses_at_once(self):
        self.overload()
        self.offer("a", timeout_ms=500)
        self.now += 0.2
        self.offer("b", timeout_ms=500)
        self.assertEqual(self.refused, ["b0"])

    def test_renewals_go_first_but_not_a_flood_of_them(self):
        self.exhaust()
        self.offer("a", name=b"Touch", key=b"other", version=None)
        self.assertEqual(self.begun, [])
        self.offer("a", 100, b"Touch", version=1)
        self.assertEqual(len(self.begun), 8)

    def test_renewals_behind_long_queues_cost_little_but_not_nothing(self):
        self.exhaust()
        for caller in "abcdef":
            self.offer(caller, 300)
            self.offer(caller, name=b"Touch", key=b"lock", version=1)
        self.assertEqual(self.begun, ["a0", "b0", "c0"])

    def test_a_release_passes_no_write_of_its_own_client(self):
        self.exhaust()
        self.offer("a")
        for caller in "ab":
            self.offer(caller, name=b"Delete", version=1)
        self.assertEqual(self.begun, ["b0"])

    def test_the_release_of_a_hold_goes_first(self):
        self.exhaust()
        self.offer("a", name=b"ObserveKeys", keys=[b"k"], release=None)
        self.offer("b", name=b"ObserveKeys", keys=[b"k"], release=7)
        self.assertEqual(self.begun, ["b0"])

    def test_many_keys_weigh_more(self):
        self.exhaust()
        self.offer("a", 2, b"PutMany", keys=[b""] * 100)
        self.assertEqual(self.iterate(), ["a0"])
        self.assertEqual(self.iterate(), [])

    def offer_large(self, caller, count=1, keys=100):
        self.offer(caller, count, b"PutMany", keys=[b""] * keys, request_ids=[])

    def test_the_debt_of_a_large_request_delays_no_small_one(self):
        self.exhaust()
        self.offer_large("a", 2)
        self.assertEqual(self.iterate(), ["a0"])
        self.offer("b", 12)
        self.assertEqual(self.begun, ["a0", *(f"b{each}" for each in range(9))])
        self.assertEqual(self.iterate(), ["b9", "b10", "b11"])

    def test_a_small_request_passes_no_large_one_of_its_own_caller(self):
        self.exhaust()
        self.offer_large("a", 2)
        self.iterate()
        self.offer("a", key=b"k")
        self.assertEqual((self.begun, self.iterate()), (["a0"], []))

    def test_a_small_request_passes_no_small_one_that_waits(self):
        self.control._is_engine_full = lambda: True
        self.offer("a")
        self.control._is_engine_full = bool
        self.offer("b")
        self.assertEqual((self.begun, self.iterate()), ([], ["a0", "b0"]))

    def test_a_debt_stays_although_no_request_waits(self):
        """The next ones may wait in the run queue."""
        self.control._budget.limit = 8.0
        self.offer_large("a")
        self.assertEqual(self.begun, ["a0"])
        self.iterate()
        self.offer_large("b")
        self.offer("c")
        self.assertEqual(self.begun, ["c0"])
        self.assertEqual([name for _ in range(30) for name in self.iterate()], ["b0"])
        self.assertEqual(self.due, [])

    def test_a_second_large_request_must_fit_into_the_budget(self):
        self.control._budget.limit = 250.0
        for caller in "abc":
            self.offer_large(caller)
        self.assertEqual(self.begun, ["a0", "b0"])

    def share_of_large_requests(self, limit, offer_others):
        """Return their part of the weight that begins while all callers have more waiting."""
        self.control._budget.limit = limit
        self.control._budget.adapt = lambda *_: None
        self.offer_large("large", 20)
        weights = {"large": 101, **offer_others()}
        begun = [name.rstrip("0123456789") for _ in range(30) for name in self.iterate()]
        return 101 * begun.count("large") / sum(weights[each] for each in begun)

    def test_small_requests_do_not_starve_large_ones(self):
        def offer_small():
            self.offer("small", 2000)
            return {"small": 1}

        self.assertGreater(self.share_of_large_requests(40.0, offer_small), 1 / 4)

    def test_large_requests_do_not_starve_larger_ones(self):
        def offer_others():
            self.offer_large("medium", 200, keys=19)
            self.offer("small", 2000)
            return {"medium": 20, "small": 1}

        self.assertGreater(self.share_of_large_requests(80.0, offer_others), 1 / 5)

    def test_a_renewal_passes_the_large_requests_of_its_own_caller(self):
        self.exhaust()
        self.offer_large("a", 2)
        self.iterate()
        self.begun.clear()
        self.offer("a", name=b"Touch", key=b"lock", version=1)
        self.assertEqual(self.begun, ["a0"])

    def test_a_lost_connection(self):
        self.exhaust()
        self.offer("a")
        self.control.forget("a")
        self.assertEqual((self.iterate(), self.refused), ([], []))

    def test_one_pause_is_no_overload(self):
        self.exhaust()
        arguments = self.offer("a", timeout_ms=600)
        self.now += 3
        self.offer("b", 20, timeout_ms=600)
        self.iterate()
        self.offer("c", 20, timeout_ms=600)
        for _ in range(10):
            self.iterate()
        self.assertEqual((self.refused, self.due, arguments["timeout_ms"]), ([], [], 400))

    def test_costly_requests_end_the_iteration_early(self):
        def scan(_):
            self.now += 0.1
            self.begun.append("scan")

        self.exhaust()
        for caller in range(8):
            self.control.wait(caller, {"key": b"", "timeout_ms": None}, 0, scan)
        self.assertEqual(len(self.iterate()), 2)

    def test_a_renewal_passes_no_request_of_its_client_for_the_same_key(self):
        self.exhaust()
        self.offer("a", key=b"k")
        self.offer("b", name=b"PutMany", keys=[b"k"])
        self.offer(
            "c", name=b"Transaction", key=b"other", conditions=[], operations=[Put(b"k", b"")]
        )
        self.offer("d", key=b"other")
        for caller in "abcd":
            self.offer(caller, name=b"Touch", key=b"k", version=1)
        self.assertEqual(self.begun, ["d0"])

    def test_the_search_for_a_job_goes_first_and_delays_no_renewal(self):
        self.exhaust()
        self.offer("a", name=b"ScanMany", passes_locks=True, start=b"other")
        self.offer("b", 20, b"ScanMany", passes_locks=True, start=b"q:kvtwist-queue{1}:open:")
        self.offer("c", name=b"Touch", version=1)
        self.assertEqual(self.begun, [*(f"b{each}" for each in range(8)), "c0"])

    def test_a_new_job_is_charged_for_its_later_steps(self):
        self.exhaust()
        for key, count in ((b"data:1", 5), (b"q:kvtwist-queue{1}:data:1", 1)):
            self.offer("a", 5, b"Batch", conditions=[], operations=[operations.Put(key, b"")])
            self.assertEqual(len(self.iterate()), count)
            self.offer("x", 4)

    def test_the_rest_of_a_call_goes_first(self):
        self.exhaust()
        self.offer("a", name=b"GetMany", keys=[b"k"], is_continued=None)
        self.offer("b", name=b"GetMany", keys=[b"k"], is_continued=True)
        self.assertEqual(self.begun, ["b0"])

    def test_a_read_may_wait_longer_than_a_write(self):
        self.overload()
        self.offer("a", timeout_ms=3000)
        self.offer("b", name=b"Get", timeout_ms=3000, consistency=None)
        self.assertEqual((self.iterate(1.5), self.refused), (["b0"], ["a0"]))

    def test_large_values_of_many_callers_begin_as_fast_as_they_are_replicated(self):
        for caller in range(50):
            self.offer(f"{caller}-", size=60 << 10)
        self.offer("rest", name=b"PutMany", size=1 << 20, is_continued=True)
        self.assertEqual(len(self.begun), 8)
        self.offer("small")
        self.assertEqual(self.iterate(), ["small0", "8-0"])
        self.assertEqual([len(self.iterate()) for _ in range(41)], [1] * 41)

    def test_a_large_value_delays_no_get_of_another_caller(self):
        for caller in range(9):
            self.offer(f"{caller}-", size=1 << 20)
        self.offer("a", 2, b"Get", size=50, consistency=None)
        self.assertEqual(self.iterate(), ["a0", "a1"])

    def test_large_values_of_few_callers_do_not_wait(self):
        for caller in "abc":
            self.offer(caller, 20, size=1 << 20)
        self.assertEqual(len(self.begun), 60)

    def test_many_callers_get_short_iterations_before_any_refusal(self):
        for caller in "abcdefgh":
            self.offer(caller, 10)
        self.iterate(1.3 * ITERATION_SECONDS)
        self.assertLess(self.control._budget.limit, 80)
