"""Semaphores with more callers than permits. Their basics are in `test_elections`."""

from random import Random

from twisted.internet.defer import CancelledError, Deferred

from kvtwist.client import Touch
from kvtwist.client.kv.kv import KV
from kvtwist.errors import LockTaken
from tests.client.kv.test_peek import leave_in_doubt
from tests.client.recipes.case import RecipeCase, simulated, together

HOLD_SECONDS = 0.2
PREFIX = "s:kvtwist-semaphore{s}:"


class CrowdCase(RecipeCase):
    async def crowd(self, limit, takers, seconds):
        """Each of *takers* loops. Returns the utilisation, and the longest wait of each."""
        end, random, holders, used = self.now + seconds, Random(1), set(), []

        async def work(number, take):
            longest = 0
            while (began := self.now) < end:
                async with take():
                    longest, taken = max(longest, self.now - began), self.now
                    holders.add(number)
                    self.assertLessEqual(len(holders), limit)
                    await self.sleep(HOLD_SECONDS * random.uniform(0.9, 1.1))
                    holders.remove(number)
                    used.append(max(0, min(end, self.now) - taken))
            return longest

        waits = await together(work(*each) for each in enumerate(takers))
        await self.sleep(0.1)
        self.assertEqual(await self.contents(), {})
        return sum(used) / limit / seconds, waits


class UtilisationTests(CrowdCase):
    @simulated
    async def run_check(self):
        limit, callers, client_count, seconds = self.wanted
        clients = [self.new_client() for _ in range(client_count)]
        await together(self.connect(each) for each in clients)
        takers = [
            lambda n=n: clients[n % client_count].semaphore("s", limit) for n in range(callers)
        ]
        utilisation, waits = await self.crowd(limit, takers, seconds)
        self.assertGreater(utilisation, 0.7)
        self.assertLess(max(waits), 1.5 * HOLD_SECONDS * callers / limit)

    async def connect(self, client):
        await client.delete("s")

    def check(self, limit, callers, clients, seconds):
        self.wanted = limit, callers, clients, seconds
        self.run_check()

    def test_one_permit(self):
        self.check(1, callers=2, clients=2, seconds=2)

    def test_four_permits(self):
        self.check(4, callers=8, clients=8, seconds=2)

    def test_fifty_permits_in_few_clients(self):
        self.check(50, callers=100, clients=8, seconds=1)

    def test_fifty_permits_in_a_client_each(self):
        self.check(50, callers=100, clients=100, seconds=1)

    def test_256_callers(self):
        self.check(128, callers=256, clients=8, seconds=1)

    def test_a_long_line(self):
        self.check(4, callers=64, clients=8, seconds=1)


class LineTests(RecipeCase):
    @simulated
    async def test_waiters_come_in_their_order(self):
        order, held = [], await self.kv.semaphore("s", 1).take()

        async def wait(number):
            await self.sleep(0.05 * number)
            async with self.other.semaphore("s", 1):
                order.append(number)

        waiting = together(map(wait, range(6)))
        await self.sleep(8)
        await held.give_back()
        await waiting
        self.assertEqual(order, [*range(6)])

    @simulated
    async def test_dead_waiters_delay_the_others_only_once(self):
        held, dead = await self.kv.semaphore("s", 1).take(), self.new_client()
        for _ in range(5):
            dead.semaphore("s", 1, ttl_seconds=60).take()
        await self.sleep(0.5)
        waiting = self.other.semaphore("s", 1, wait_seconds=4).take()
        await self.sleep(0.1)
        self.kill(dead)
        await held.give_back()
        await waiting

    @simulated
    async def test_a_frozen_waiter_joins_again(self):
        held = await self.kv.semaphore("s", 1).take()
        waiting = self.other.semaphore("s", 1).take()
        await self.sleep(0.5)
        with self.frozen(self.other):
            await self.sleep(5)
        await self.sleep(1)
        self.assertEqual(len(await self.contents(PREFIX + "waiter:")), 1)
        await held.give_back()
        await waiting

    @simulated
    async def test_a_waiter_does_not_wait_behind_its_own_lost_ticket(self):
        held = await self.kv.semaphore("s", 1, ttl_seconds=3).take()
        waiting = self.other.semaphore("s", 1, wait_seconds=20).take()
        await self.sleep(0.5)
        (lost,) = await self.contents(PREFIX + "waiter:")
        with self.frozen(self.other):
            await self.sleep(0.1)
            await self.kv.touch(lost, 60)  # as a renewal does whose answer comes too late
            await self.sleep(5)
        await self.sleep(1)
        (ticket,) = await self.contents(PREFIX + "waiter:")
        self.assertNotEqual(ticket, lost)
        await held.give_back()
        began = self.now
        await waiting
        self.assertLess(self.now - began, 0.1)

    @simulated
    async def test_a_waiter_that_gives_up_leaves_nothing(self):
        await self.kv.semaphore("s", 1).take()
        with self.assertRaises(LockTaken):
            await self.other.semaphore("s", 1, wait_seconds=0.5).take()
        self.assertEqual([*await self.contents()], [PREFIX + "permit:1:0"])


class InDoubtTests(RecipeCase):
    async def check_one_is_left(self):
        await self.sleep(3)
        async with self.other.semaphore("s", 2, wait_seconds=0):
            began = self.now
            with self.assertRaises(LockTaken):
                await self.other.semaphore("s", 2, wait_seconds=1).take()
            self.assertLess(self.now - began, 1.2)

    @simulated
    async def test_a_fenced_write_holds_only_its_permit(self):
        held = await self.kv.semaphore("s", 2, ttl_seconds=1).take()
        await leave_in_doubt(self, "s", lambda far: self.kv.transaction(far, held=held))
        await self.check_one_is_left()

    @simulated
    async def test_a_locked_permit_is_not_free(self):
        touch = Touch(PREFIX + "permit:2:0", 1)
        await leave_in_doubt(self, "s", lambda far: self.kv.transaction(far, touch))
        await self.check_one_is_left()


class CancellationTests(RecipeCase):
    @simulated
    async def test_while_a_waiter_that_gave_up_leaves_the_line(self):
        await self.other.semaphore("s", 1).take()
        leaving = []
        self.patch(KV, "delete", lambda *_, **__: leaving.append(Deferred()) or leaving[-1])
        taking = self.kv.semaphore("s", 1, wait_seconds=0.5).take()
        while not leaving:
            await self.sleep(0.1)
        taking.cancel()
        with self.assertRaises(CancelledError):
            await taking
