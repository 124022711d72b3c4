"""Writes that have waited for most of their time must not make the next ones wait as long."""

from kvtwist.client.fanout.bulk_request import BulkRequest
from kvtwist.client.fanout.scatter import Part
from kvtwist.client.sending.request import Request
from kvtwist.client.sending.retries import ATTEMPT_SECONDS, GRACE_SECONDS
from kvtwist.client.sending.sessions import WriteAttempts
from kvtwist.errors import ManyFailed, NoAnswer, OutcomeUnknown, Unavailable
from kvtwist.wire.commands import GetMany
from kvtwist.wire.connection.timeouts import TICK_SECONDS
from tests.client.recipes.case import RecipeCase, simulated
from tests.cluster import MemoryCluster, ip_of

ROUND_TRIP_SECONDS = 0.42


def outcome_of(call):
    return call.addCallbacks(type, lambda failure: failure.type)


class DistantCase(RecipeCase):
    def setUp(self):
        super().setUp()
        self.network, self.ip = self.cluster.network, self.hosts[self.kv]
        usual, extra_seconds = self.network.delay_seconds, ROUND_TRIP_SECONDS / 2
        self.patch(
            self.network,
            "delay_seconds",
            lambda *ips: usual(*ips) + extra_seconds * (self.ip in ips),
        )
        self.failed_at = []

    async def abandon(self):
        """Leave a write of the key ``k`` with an unknown outcome, which needs an abort.

        It does while an earlier write of its session is open, and so holds the mark back.
        """
        await self.kv.increment("k")
        for each in self.kv._kv.runner.sessions.by_partition:
            if each.session is not None:
                each.session.try_reserve_seq()
        with self.assertRaises(OutcomeUnknown):
            await self.kv.with_timeout(0.1).increment("k")

    async def put_within(self, seconds):
        """Return whether the put is applied, and the type of its result."""
        outcome = await outcome_of(self.kv.with_timeout(seconds).put("k", "new"))
        await self.sleep(1)
        return await self.contents() == {"k": "new"}, outcome


class DistantClientTests(DistantCase):
    async def repeat(self, call, seconds, pause_seconds):
        """Return the calls."""

        def failed(failure, began):
            failure.trap(ManyFailed)
            self.failed_at.append(began)

        calls = []
        for _ in range(round(seconds / pause_seconds)):
            calls.append(call().addErrback(failed, self.now))
            await self.sleep(pause_seconds)
        return calls

    @simulated
    async def test_steady_bulk_writes_open_a_session_after_an_outage(self):
        """The outage outlasts their timeout, so the first one that waits has no time left."""

        def write():
            return self.kv.put_many({f"{{k}}{self.now}": ""})

        await self.kv.get("k")
        with self.network.cut(ip_of(1), self.ip):
            await self.repeat(write, 8, 0.05)
        deadline = self.now + 4
        for each in await self.repeat(write, 10, 0.05):
            await each
        self.assertEqual([each - deadline for each in self.failed_at if each > deadline], [])

    @simulated
    async def test_a_put_is_sent_although_its_session_has_taken_too_long(self):
        await self.kv.get("k")
        self.assertEqual(await self.put_within(0.65), (True, OutcomeUnknown))

    @simulated
    async def test_one_abandoned_write_does_not_fail_all_later_ones(self):
        await self.abandon()
        results = [await outcome_of(self.kv.with_timeout(0.65).put("k", "new")) for _ in range(4)]
        self.assertEqual(results, [Unavailable, int, int, int])

    @simulated
    async def test_an_abort_runs_while_a_new_session_opens(self):
        """One after the other, they would leave no time for the put."""
        await self.kv.increment("k")
        with self.assertRaises(OutcomeUnknown):
            await self.kv.with_timeout(0.1).increment("k")
        for each in self.kv._kv.runner.sessions.by_partition:
            each.session = None
        self.assertEqual(await self.put_within(1), (True, int))

    @simulated
    async def test_a_put_is_not_sent_if_an_abort_has_taken_too_long(self):
        await self.abandon()
        self.assertEqual(await self.put_within(0.65), (False, Unavailable))

    @simulated
    async def test_neither_is_a_key_of_a_bulk_write(self):
        await self.abandon()
        with self.assertRaises(ManyFailed) as raised:
            await self.kv.with_timeout(0.65).put_many({"k": "new"})
        self.assertIsInstance(raised.exception.errors["k"], Unavailable)
        await self.sleep(1)
        self.assertNotEqual(await self.contents(), {"k": "new"})

    @simulated
    async def test_a_bulk_write_is_sent_if_its_answer_can_come_in_time(self):
        await self.abandon()
        await self.kv.with_timeout(1).put_many({"k": "new"})
        self.assertEqual(await self.contents(), {"k": "new"})

    @simulated
    async def test_a_put_is_sent_if_its_answer_can_come_in_time(self):
        """It comes after the deadline and its grace, but before the next tick of the timeouts."""
        await self.abandon()
        self.assertEqual(await self.put_within(0.73), (True, int))

    @simulated
    async def test_a_late_retry_is_sent_if_the_write_may_be_done(self):
        await self.abandon()
        began, sent = self.now, []
        note_attempt = WriteAttempts.note_attempt

        def noted(attempts, command, arguments):
            sent.append(self.now - began)
            note_attempt(attempts, command, arguments)

        self.patch(WriteAttempts, "note_attempt", noted)
        put = outcome_of(self.kv.with_timeout(2).put("k", "new"))
        await self.sleep(0.5)
        with self.cut_off(self.kv):
            self.assertEqual(await put, OutcomeUnknown)
        self.assertGreater(sent[-1] + ROUND_TRIP_SECONDS - GRACE_SECONDS - TICK_SECONDS, 2)

    @simulated
    async def test_a_late_release_is_sent(self):
        await self.abandon()
        version = await self.other.put("k", "held")
        with self.assertRaises(OutcomeUnknown):
            await self.kv.with_timeout(0.65).delete("k", version=version)
        self.assertEqual(await self.contents(), {})

    @simulated
    async def test_the_errback_of_a_late_write_keeps_the_order(self):
        await self.abandon()
        late = self.kv.with_timeout(0.65).put("k", "late")
        late.addErrback(lambda _: self.kv.put("k", "second"))
        self.kv.put("k", "first")
        await self.sleep(3)
        self.assertEqual(await self.contents(), {"k": "second"})

    @simulated
    async def test_the_errback_of_a_write_without_time_keeps_the_order(self):
        """The session arrives just after the deadline."""
        await self.kv.get("k")
        self.kv.with_timeout(0.39).put("{k}opener", "").addErrback(lambda _: None)
        late = self.kv.with_timeout(0.4).put("{k}late", "")
        late.addErrback(lambda _: self.kv.put("k", "second"))
        self.kv.put("k", "first")
        await self.sleep(3)
        self.assertEqual(await self.contents(), {"k": "second"})


class LeaderGuessTests(DistantCase):
    size = 3

    @property
    def partition(self):
        return self.kv._kv.runner.leaders.locate(b"k")

    async def find_the_leader(self):
        for _ in range(3):
            await self.kv.get("k")
            await self.sleep(2)

    async def keeps_the_guess(self):
        """A release is sent however late it is."""
        leader = self.partition.route
        with self.assertRaises(OutcomeUnknown):
            await self.kv.with_timeout(0.6).delete("k", version=1)
        return self.partition.route is leader

    @simulated
    async def test_an_attempt_that_an_abort_has_cut_short_blames_no_node(self):
        await self.abandon()
        await self.find_the_leader()
        self.assertTrue(await self.keeps_the_guess())

    @simulated
    async def test_one_that_had_a_round_trip_does(self):
        await self.abandon()
        await self.find_the_leader()
        self.patch(self.partition.route.link, "idle_round_trip", lambda: 0.01)
        self.assertFalse(await self.keeps_the_guess())

    @simulated
    async def test_one_that_another_step_has_cut_short_does(self):
        """Here it is the opening of the session. Another node may be nearer."""
        await self.find_the_leader()
        self.assertFalse(await self.keeps_the_guess())

    @simulated
    async def test_one_that_leaves_time_for_a_retry_does(self):
        """The timeout of a first attempt is under this round trip."""
        await self.abandon()
        await self.find_the_leader()
        leader, runner, lessons = self.partition.route, self.kv._kv.runner, []
        self.patch(leader.link, "idle_round_trip", lambda: 0.8)
        self.patch(runner.leaders, "learn", lambda *each: lessons.append(each))
        put = self.kv.put("k", "new")
        await self.sleep(0.5)
        (request,) = [each for each in leader.link.calls() if isinstance(each, Request)]
        self.assertTrue(request.has_waited_for_abort)
        request.timeout_seconds = ATTEMPT_SECONDS + GRACE_SECONDS
        runner.failed(request, NoAnswer("no answer"))
        self.assertEqual(len(lessons), 1)
        await put


class MemoryTests(DistantCase):
    def found(self):
        self.cluster = MemoryCluster(1, partitions=self.partitions)
        self.cluster.found()
        self.client = self.cluster.client()

    @simulated
    async def test_a_late_put_without_a_session_is_sent(self):
        await self.abandon()
        self.assertEqual(await self.put_within(0.65), (True, NoAnswer))


class RefusedPartTests(RecipeCase):
    def test_a_box_keeps_the_refusals_of_its_keys(self):
        """Otherwise each refusal would double the next timeout, as if it had been too short."""
        self.result(self.kv.get("k"))
        runner = self.kv._kv.runner
        request = BulkRequest(runner, None, GetMany, ["k"], ([b"k"],), {}, 5.0)
        (part,) = request.fill([Part(runner.leaders.locate(b"k"), [0], 3, 1.0, 2)], False)
        self.assertEqual((part.failures, part.refusals), (3, 2))
