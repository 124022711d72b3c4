"""A transfer that fits its timeout succeeds, travels once, and costs no lock."""

from twisted.internet.defer import ensureDeferred, gatherResults

from kvtwist.client import Get, Put
from kvtwist.errors import Unavailable
from tests.cluster import CLIENT_IP, ip_of
from tests.durable import DurableCase

VALUE = bytes(2_000_000)


async def scan(kv, **options):
    return [item async for item in kv.scan("large", **options)]


async def take(kv):
    async with kv.queue("large").take() as job:
        return job.value


async def finish(kv):
    await (await kv.queue("small").take().take()).done(result=VALUE)


async def watch(kv):
    async with kv.watch("new") as changes:
        await kv.put("new", VALUE)
        return await anext(changes)


CALLS = {
    "get": lambda kv: kv.get("big"),
    "stale get": lambda kv: kv.get("big", consistency="stale"),
    "get_many": lambda kv: kv.get_many(["big", "a", "b"]),
    "wait": lambda kv: kv.wait("big", 0),
    "atomic read": lambda kv: kv.transaction(*map(Get, ["big", "a", "b"])),
    "scan": scan,
    "snapshot": lambda kv: scan(kv, snapshot=True),
    "mirror": lambda kv: kv.mirror("big"),
    "take": take,
    "put": lambda kv: kv.put("a", VALUE),
    "add": lambda kv: kv.add("added", VALUE),
    "put_many": lambda kv: kv.put_many({f"{{m}}{at}": VALUE[:100_000] for at in range(20)}),
    "batch": lambda kv: kv.batch(Put("a", VALUE)),
    "transaction": lambda kv: kv.transaction(Put("a", VALUE), Put("b", ""), Put("c", "")),
    "update": lambda kv: kv.update("updated", lambda _: VALUE),
    "queue.put": lambda kv: kv.queue("other").put(VALUE),
    "job.done": finish,
    "watch": watch,
}


class TransferTests(DurableCase):
    """The client's link is slow, and the nodes are near each other."""

    size, groups = 3, "each"

    def setUp(self):
        super().setUp()
        self.network, self.moved, self.losses = self.cluster.network, 0, []
        self.result(self.client.put("big", VALUE))
        self.result(self.client.queue("large").put(VALUE))
        self.result(self.client.queue("small").put(""))
        locks = [self.client.lock(f"lock{at}", on_lost=self.note_loss) for at in range(8)]
        self.held = [self.result(each.take()) for each in locks]
        self.network.overhear = self.count_bytes

    def note_loss(self):
        self.losses.append(self.network.clock.now)

    def count_bytes(self, end, data):
        self.moved += len(data) * (CLIENT_IP in (end.host.ip, end.other.host.ip))

    def slow_down(self, megabits):
        self.network.slow_hosts[CLIENT_IP] = megabits * 125_000

    def assert_each_travels_once(self, kv):
        wrong = []
        for name, call in CALLS.items():
            self.moved = 0
            ended = ensureDeferred(call(kv)).addErrback(
                lambda f, n=name: wrong.append((n, f.value))
            )
            self.network.result_of(ended, 100)
            if not 1 < self.moved / len(VALUE) - (name == "watch") < 1.1:
                wrong.append((name, self.moved))
        self.assertFalse(wrong + self.losses, f"{wrong}, {self.losses}")

    def test_at_10_megabits(self):
        self.slow_down(10)
        self.assert_each_travels_once(self.client)

    def test_at_1_megabit(self):
        self.slow_down(1)
        self.assert_each_travels_once(self.client.with_timeout(25))

    def test_the_shortest_ttl(self):
        lock = self.client.lock("{big}lock", ttl_seconds=1, on_lost=self.note_loss)
        self.held.append(self.result(lock.take()))
        self.slow_down(10)
        self.get("big")
        self.assertEqual(self.losses, [])

    def test_many_downloads_at_once(self):
        self.slow_down(10)
        self.result(gatherResults([self.client.with_timeout(60).get("big") for _ in range(12)]))
        self.assertEqual((self.moved // len(VALUE), self.losses), (12, []))

    def test_one_that_does_not_fit_fails_in_time_and_says_why(self):
        self.slow_down(1)
        call = self.client.get("big")
        self.cluster.run(5.2)
        self.assertIn("still transferring", str(self.failureResultOf(call, Unavailable).value))


class OneLogTests(TransferTests):
    groups = "one"

    def test_a_node_that_freezes_in_an_upload_is_left(self):
        leader = self.client._kv.runner.leaders.locate(b"a").route.member
        self.slow_down(10)
        call = self.client.put("a", VALUE)
        self.cluster.run(1)
        self.network.host(ip_of(int(leader[-1]))).freeze()
        self.assertTrue(self.result(call))


class OneNodeTests(TransferTests):
    size = 1
