"""Uses the recipes and HTTP sessions that dead programs of a release have left, from 0.3.0 on."""

from kvtwist.errors import LockTaken, Refused
from tests.proxies.http.consul.case import Proxy


class Holders:
    """The job's delay is 240 s. Claims, permits, locks and sessions last 480 s."""

    def __init__(self, case, kv, expected):
        self.case, self.kv, self.expected = case, kv, expected
        self.jobs, self.proxy, self.sessions = kv.queue("mail"), Proxy(kv), expected["sessions"]

    async def refused(self, error, acquisition):
        with self.case.assertRaises(error):
            async with acquisition:
                pass

    async def drain(self, queue, **attempts):
        """Exactly these jobs are free, in this order."""
        for value, attempt in attempts.items():
            async with queue.take(wait_seconds=0) as job:
                wanted = value.encode(), self.expected["jobs"][value], attempt
                self.case.assertEqual((job.value, job.id, job.attempt), wanted)
        await self.refused(TimeoutError, queue.take(wait_seconds=0))

    def acquire(self, name):
        return self.proxy.put(f"web/{name}?acquire={self.sessions['endless']}")

    async def at_first(self):
        kv, equal = self.kv, self.case.assertEqual
        equal(await self.jobs.count(), 5)
        await self.drain(self.jobs, retried=2, first=1, second=1)
        await self.drain(self.jobs.dead_letters, dead=1)
        await self.refused(Refused, kv.semaphore("crawler", 4, wait_seconds=0))
        async with kv.semaphore("crawler", 3, wait_seconds=0):
            await self.refused(LockTaken, kv.semaphore("crawler", 3, wait_seconds=0))
        await self.refused(LockTaken, kv.lock("cron", wait_seconds=0))
        equal(await kv.election("scheduler").leader(), b"changed")
        for path, reply in self.expected["http"].items():
            equal((await self.proxy.send("GET", path)).json, reply)
        for name in ("releases", "deletes", "destroyed"):  # the last is in its lock delay
            equal(await self.acquire(name), False, name)

    async def after_the_delay(self):
        await self.drain(self.jobs, delayed=1)
        self.case.assertIs(await self.acquire("destroyed"), True)
        renewed = await self.proxy.send("PUT", f"session/renew/{self.sessions['renewed']}")
        self.case.assertEqual(renewed.status, 200)

    async def after_the_ttl(self):
        kv, equal = self.kv, self.case.assertEqual
        await self.drain(self.jobs, claimed=2)
        equal([await kv.count("mail"), await kv.count("services/")], [0, 0])
        async with kv.semaphore("crawler", 1, wait_seconds=0), kv.lock("cron") as held:
            self.case.assertGreater(held.token, self.expected["token"])
        equal(await kv.election("scheduler").leader(), None)
        equal((await self.proxy.get("web/deletes")).status, 404)
        equal(await self.proxy.entry("web/releases", "Session", "Flags"), (None, 7))
        for name in ("renewed", "endless"):
            equal(await self.proxy.put(f"web/{name}?release={self.sessions[name]}"), True, name)
