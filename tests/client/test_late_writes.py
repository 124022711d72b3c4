"""Writes that have waited for most of their time must not make the next ones wait as long."""

from kvtwist.errors import ManyFailed, OutcomeUnknown, Unavailable
from tests.cluster import ip_of
from tests.recipes.case import RecipeCase, simulated

ROUND_TRIP_SECONDS = 0.42


class DistantClientTests(RecipeCase):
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

    async def put_within(self, seconds):
        """Return whether the put is applied, and the type of its result."""
        result = (
            await self.kv.with_timeout(seconds).put("k", "new").addErrback(lambda it: [it.value])
        )
        await self.sleep(1)
        is_applied = await self.contents() == {"k": "new"}
        return is_applied, type(result[0] if isinstance(result, list) else result)

    @simulated
    async def test_a_put_is_not_sent_if_its_session_has_taken_too_long(self):
        await self.kv.get("k")
        self.assertEqual(await self.put_within(0.7), (False, Unavailable))

    @simulated
    async def test_a_put_is_sent_if_its_answer_can_come_in_time(self):
        await self.kv.get("k")
        self.assertEqual(await self.put_within(0.8), (True, int))

    @simulated
    async def test_a_put_that_has_not_waited_is_always_sent(self):
        await self.kv.put("k", "old")
        self.assertEqual(await self.put_within(0.1), (True, OutcomeUnknown))

    @simulated
    async def test_a_late_release_is_sent(self):
        version = await self.other.put("k", "held")
        await self.kv.get("k")
        with self.assertRaises(OutcomeUnknown):
            await self.kv.with_timeout(0.7).delete("k", version=version)
        self.assertEqual(await self.contents(), {})

    async def assert_errback_passes_no_waiting_write(self, opener_seconds, seconds):
        await self.kv.get("k")
        self.kv.with_timeout(opener_seconds).put("{k}opener", "").addErrback(lambda _: None)
        late = self.kv.with_timeout(seconds).put("{k}late", "")
        late.addErrback(lambda _: self.kv.put("k", "second"))
        self.kv.put("k", "first")
        await self.sleep(3)
        self.assertEqual(await self.contents(), {"k": "second"})

    @simulated
    async def test_the_errback_of_a_late_write_keeps_the_order(self):
        await self.assert_errback_passes_no_waiting_write(0.6, 0.7)

    @simulated
    async def test_the_errback_of_a_write_without_time_keeps_the_order(self):
        """The session arrives just after the deadline."""
        await self.assert_errback_passes_no_waiting_write(0.39, 0.4)
