"""Transactions with a key in a dead partition neither fail nor delay the client's other writes."""

from itertools import count

from kvtwist.client import Condition, Increment, Put
from kvtwist.errors import Unavailable
from kvtwist.wire.link.link import Link
from tests.cluster import ip_of
from tests.durable import DurableCase


class DeadKeyCase(DurableCase):
    """Two of five nodes lose power. The partitions of *a* and *b* keep their leaders."""

    size, partitions = 5, 16

    def setUp(self):
        super().setUp()
        self.cluster.run(3)
        self.clock, self.numbers = self.cluster.network.clock, count()
        known, lost = self.result(self.client.topology()), {"node-4", "node-5"}
        keys = {known.partition_of(b"%d" % at): f"{{{at}}}" for at in range(200)}
        self.dead, self.failing_over, self.steady = [], [], []
        for number, key in sorted(keys.items()):
            if lost <= {each.name for each in known.replicas[number]}:
                self.dead.append(key)
            else:
                is_led = known.replicas[number][0].name in lost
                (self.failing_over if is_led else self.steady).append(key)
            self.put(key, "0")
        self.a, self.b = sorted(self.steady[:2])

    def cut_power(self):
        for number in (4, 5):
            self.cluster.network.host(ip_of(number)).die("power")

    def timed(self, call):
        """Fires with the seconds that *call* has taken, or with its error."""
        began = self.clock.now
        return call.addCallbacks(lambda _: self.clock.now - began, lambda failure: failure.value)

    def sell(self, tags, has_condition=True):
        number = next(self.numbers)
        order = f"{tags[number % len(tags)]} order {number}"
        when = [Condition(order, 0)] if has_condition else []
        operations = Increment(self.a), Increment(self.b), Put(order, "v")
        return self.timed(self.client.transaction(*operations, when=when))

    def assert_within(self, seconds, calls):
        results = [*map(self.result, calls)]
        self.assertEqual([e for e in results if isinstance(e, Exception) or e > seconds], [])


class StartTests(DeadKeyCase):
    partitions = 64  # so that each window has two places

    def assert_sales_survive_the_start(self):
        self.cut_power()
        healthy = []
        for at in range(24):
            if at in (1, 4, 7, 10, 14, 17, 21):
                self.sell(self.dead)
            else:
                healthy.append(self.sell(self.steady + self.failing_over))
            if at % 6 == 5:
                self.cluster.run(0.5)
        self.assert_within(5, healthy)
        self.assertEqual(self.get(self.b), b"17")

    def test_sales_at_the_start(self):
        self.assert_sales_survive_the_start()

    def test_sales_while_their_coordinator_fails_over(self):
        self.a, self.b = min(self.failing_over), max(self.steady)
        self.assert_sales_survive_the_start()

    def test_sales_while_a_counter_fails_over(self):
        self.a, self.b = min(self.steady), max(self.failing_over)
        self.assert_sales_survive_the_start()


class BystanderTests(DeadKeyCase):
    def assert_puts_pass(self, send_dead):
        self.cut_power()
        puts = []
        for _ in range(40):
            send_dead()
            puts.append(self.timed(self.client.put(f"{self.a} other", "")))
            self.cluster.run(0.1)
        self.assert_within(0.5, puts[:20])
        self.assert_within(0.1, puts[20:])

    def test_puts_beside_sales(self):
        self.assert_puts_pass(lambda: self.sell(self.dead))

    def test_puts_beside_writes_under_a_dead_lock(self):
        held = self.result(self.client.lock(f"{self.dead[0]} lock", ttl_seconds=600).take())
        self.assert_puts_pass(lambda: self.timed(self.client.put(self.a, "", held=held)))

    def test_puts_beside_steps_of_jobs(self):
        queue = self.client.queue(self.b.strip("{}"))
        for each in [queue.put("") for _ in range(40)]:
            self.result(each)
        jobs = [self.result(queue.take().take()) for _ in range(40)]
        step = Increment(self.a), Put(self.dead[0], "")
        self.assert_puts_pass(lambda: self.timed(jobs.pop().done(*step)))

    def test_shared_sales_during_the_outage(self):
        self.cut_power()
        self.cluster.run(8)
        healthy = []
        for _ in range(6):
            healthy += [self.sell(self.steady, False) for _ in range(4)]
            self.sell(self.dead, False)
            self.cluster.run(1)
        self.assert_within(0.2, healthy)

    def test_a_dead_key_does_not_fill_the_session(self):
        self.cut_power()
        self.cluster.run(3)
        self.sell(self.dead)
        puts = [self.timed(self.client.put(f"{self.a} other", "")) for _ in range(1100)]
        self.assert_within(1, puts)


class WrongHintTests(DeadKeyCase):
    def setUp(self):
        super().setUp()
        self.outages = self.client._kv.runner.outages
        self.outages.note_failure([self.b.encode()], Unavailable(missing_votes=range(16)))
        self.assertTrue(self.outages.reported())

    def test_it_refuses_no_call_and_a_commit_ends_it(self):
        self.assert_within(1, [self.sell(self.steady) for _ in range(20)])
        self.assertFalse(self.outages.reported())
        self.assertTrue(self.client._kv.runner.is_idle)

    def test_a_late_vote_opens_no_further_window_in_an_overload(self):
        self.patch(Link, "is_busy", True)
        self.assertFalse(self.outages.find_down([self.b.encode()], beside=[self.a.encode()]))
