"""A client must not take the distance to its nodes for an overload."""

from kvtwist.client.sending.window import BASE_SECONDS_MAX, READS, START_MIN
from kvtwist.wire.link.link import Link
from tests.client.sending.test_overload import LoadCase, Outcomes

TIMEOUT_SECONDS = 1.0


class DistantWindowTests(LoadCase):
    def connect(self, round_trip_seconds):
        self.move_away(round_trip_seconds / 2)
        self.client = self.cluster.client(timeout_seconds=TIMEOUT_SECONDS)

    def get(self):
        return self.client.get("key")

    def get_many(self):
        return self.client.get_many(["a", "b", "c", "d"])

    def window(self):
        runner = self.client._kv.runner
        return runner.windows.by_kind[READS][runner.leaders.locate(b"key").number]

    def repeat(self, call, seconds, count=1, pause_seconds=0.05):
        outcomes = Outcomes(self.clock)
        for _ in range(round(seconds / pause_seconds)):
            for _ in range(count):
                outcomes.add(call())
            self.cluster.run(pause_seconds)
        return outcomes

    def assert_served_soon(self, call, **rate):
        self.repeat(call, 5, **rate)
        outcomes = self.repeat(call, 10, **rate)
        self.cluster.run(TIMEOUT_SECONDS)
        self.assertEqual([*outcomes.counts], ["done"], outcomes.errors[:1])

    def test_steady_gets(self):
        self.connect(0.3)
        self.assert_served_soon(self.get)

    def test_steady_bulk_reads(self):
        self.connect(0.3)
        self.assert_served_soon(self.get_many)

    def test_calls_queue_up_before_the_first_answer(self):
        """Each place would go to the oldest call, which has less than a round trip left."""
        self.connect(0.4)
        self.assert_served_soon(self.get_many)

    def test_a_full_window_grows_without_waiters(self):
        self.connect(0.3)
        self.repeat(self.get, 5, pause_seconds=0.5)
        self.window().limit = START_MIN
        self.repeat(self.get, 5, count=START_MIN, pause_seconds=0.5)
        self.assertGreater(self.window().limit, START_MIN)
        self.assertLessEqual(self.window().limit, 2 * START_MIN)

    def test_the_same_latency_at_a_near_node_shrinks_the_window(self):
        """The link has measured a short round trip, so the rest counts as queueing."""
        self.connect(0.3)
        self.repeat(self.get, 5, pause_seconds=0.5)
        for route in self.client._kv.links.all():
            self.patch(route.link, "idle_round_trip", lambda: 0.001)
        self.repeat(self.get, 10)
        self.assertEqual(self.window().limit, START_MIN)


class VeryDistantTests(LoadCase):
    """An answer takes longer than `ATTEMPT_SECONDS` and `BASE_SECONDS_MAX`."""

    ROUND_TRIP_SECONDS = 0.7

    def gets(self, seconds, pause_seconds):
        outcomes = Outcomes(self.clock)
        for _ in range(round(seconds / pause_seconds)):
            outcomes.add(self.client.get("key"))
            self.cluster.run(pause_seconds)
        return outcomes

    def become_distant(self):
        self.client = self.cluster.client(timeout_seconds=3.0)
        self.gets(2, 0.1)
        self.move_away(self.ROUND_TRIP_SECONDS / 2)

    def test_a_client_that_never_rests_learns_the_distance(self):
        self.become_distant()
        self.gets(20, 0.05)
        outcomes = self.gets(10, 0.05)
        self.cluster.run(3.0)
        self.assertEqual(outcomes.counts, {"done": 200}, outcomes.errors[:1])

    def link(self):
        return self.client._kv.runner.leaders.connected(b"key", False)[1].link

    def assert_no_pings(self):
        self.gets(2, 0.05)
        pings = []
        self.patch(self.link(), "_send_ping", lambda: pings.append(self.clock.now))
        self.gets(5, 0.05)
        self.assertEqual(pings, [])

    def test_the_pings_end_once_the_distance_is_known(self):
        self.become_distant()
        self.gets(20, 0.05)
        self.assert_no_pings()

    def test_a_busy_node_gets_no_further_pings(self):
        self.become_distant()
        self.patch(Link, "is_busy", True)
        self.gets(5, 0.05)
        self.assert_no_pings()

    def test_a_client_that_never_rests_learns_that_the_node_is_near_again(self):
        self.become_distant()
        self.gets(20, 0.05)
        self.assertAlmostEqual(self.link().idle_round_trip(), self.ROUND_TRIP_SECONDS)
        self.move_away(0.001)
        self.gets(3, 0.05)
        self.assertLess(self.link().idle_round_trip(), 0.01)

    def test_slow_pings_do_not_excuse_a_busy_node(self):
        self.become_distant()
        self.gets(20, 0.05)
        windows = self.client._kv.runner.windows
        route = self.client._kv.runner.leaders.connected(b"key", False)[1]
        self.assertEqual(windows.bounded_base(1.0, route), 1.0)
        self.patch(Link, "is_busy", True)
        self.assertEqual(windows.bounded_base(1.0, route), BASE_SECONDS_MAX)

    def test_slow_pings_do_not_excuse_a_full_window(self):
        """Its own requests may be what delays the pings, on a narrow link."""
        self.become_distant()
        route = self.client._kv.runner.leaders.connected(b"key", False)[1]
        self.patch(route.link, "idle_round_trip", lambda: 1.0)
        window = self.client._kv.runner.windows.for_boxes("test")
        window.answered(window._windows.seconds() - 0.002, 1, route)
        window.limit = window.in_flight = 100
        for _ in range(50):
            window.answered(window._windows.seconds() - 0.5, 1, route)
        self.assertEqual(window.limit, 75)
