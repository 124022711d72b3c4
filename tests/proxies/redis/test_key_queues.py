"""Jobs that share some of their keys. The work is counted in commits and log entries."""

from collections import Counter

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.logger import capturedLogs

from kvtwist.proxies.redis.store import Store
from tests.proxies.redis.replies import NULL_ARRAY
from tests.proxies.redis.simulated import ProxyTestCase


class JobsTestCase(ProxyTestCase):
    async def job(self, caller, name, value="x"):
        commands = "MULTI", "INCR count", ["SET", name, value], "EXEC"
        reply = (await caller.pipeline(*commands))[-1]
        return reply if isinstance(reply, str) else reply[0]

    def now(self):
        return self.cluster.reactor.seconds()


class SharedKeyTests(JobsTestCase):
    nodes = 3

    def run_jobs(self, connections, total, ports):
        """Returns the jobs of each connection, and how many writes the proxies have sent."""
        name, counts, shares, sent = f"{self.now()}", [], Counter(), []
        first = int(self.ask("GET count") or 0) + 1
        commit = Store._commit
        patch = self.patch(Store, "_commit", lambda *all: sent.append(1) or commit(*all))

        async def work(number, caller):
            while len(counts) < total:
                counts.append(await self.job(caller, f"job:{name}:{number}:{shares[number]}"))
                shares[number] += 1

        callers = [self.connect(ports[n % len(ports)]) for n in range(connections)]
        self.wait_for_all(map(work, range(connections), callers, strict=False))
        patch.restore()
        self.assertEqual(Counter(counts), Counter(range(first, first + len(counts))))
        return [shares[number] for number in range(connections)], len(sent)

    def test_one_proxy(self):
        for connections, total, jobs_per_write in (1, 3, 1), (8, 32, 3), (64, 64, 20), (256, 1, 40):
            shares, writes = self.run_jobs(connections, total, [self.port])
            self.assertGreaterEqual(sum(shares) / writes, jobs_per_write, connections)
            self.assertLessEqual(max(shares) - min(shares), 1, connections)

    def test_two_proxies(self):
        """Writes that lose against the other proxy count, too."""
        ports = [self.port, self.start()]
        for connections, total, jobs_per_write in (2, 80, 0.75), (8, 32, 1), (64, 100, 5):
            shares, writes = self.run_jobs(connections, total, ports)
            self.assertGreaterEqual(sum(shares) / writes, jobs_per_write, connections)
            fewer, more = sorted([sum(shares[::2]), sum(shares[1::2])])
            self.assertLessEqual(more, 2 * fewer, connections)

    def test_counting_proxies_do_not_starve_a_command_that_reads(self):
        ports, replies = [self.port, self.start()], []

        async def count(caller, name):
            while not replies:
                self.assertIsInstance(await self.job(caller, name), int)

        async def expire(caller):
            await deferLater(self.cluster.reactor, 0.2)
            replies.append(await caller("EXPIRE count 100"))

        counting = [count(self.connect(ports[n % 2]), f"job:{n}") for n in range(6)]
        other = self.connect(self.start())
        self.cluster.advance((0.4 - self.now()) % 1)
        self.wait_for_all([*counting, expire(other)])
        self.assertEqual(replies, [1])


class CounterTests(JobsTestCase):
    """Another client writes ``k`` between the proxy's read and its write."""

    def race(self, contender, *commands):
        self.cluster.advance((0.5 - self.now()) % 1)
        self.ask("SET k 5")
        commit = Store._commit

        async def late(*arguments):
            patch.restore()
            await (
                self.kv.put("redis:0:k", contender, ttl_seconds=99)
                if contender
                else self.kv.delete("redis:0:k")
            )
            await commit(*arguments)

        patch = self.patch(Store, "_commit", late)
        replies = self.wait(self.caller.pipeline(*commands, "SET j x", "EXEC"))[-1]
        return replies if isinstance(replies, str) else [str(each)[:14] for each in replies[:-1]]

    def test_replies_follow_from_what_the_write_found(self):
        most, overflow = 2**63 - 1, "-ERR increment"
        for contender, commands, replies, value in (
            (None, ["DECR k", "DECRBY k 2"], ["-1", "-3"], b"-3"),
            ("70", ["INCR k", "GET k"], ["71", "b'71'"], b"71"),
            ("70", ["INCR k", "INCRBY k x"], ["71", "-ERR value is "], b"71"),
            ("word", ["INCR k"], ["-ERR value is "], b"word"),
            (f"{most}", ["INCR k"], [overflow], b"%d" % most),
            (f"{most}", ["INCR k", "DECRBY k 9"], [overflow, f"{most}"[:14]], b"%d" % (most - 9)),
            ("70", ["INCR k", "INCRBY k 2"], ["71", "73"], b"73"),
        ):
            self.assertEqual(self.race(contender, "MULTI", *commands), replies)
            self.assertEqual(self.ask("MGET k j"), [value, b"x"])
        self.assertGreater(self.ask("TTL k"), 0)

    def test_a_watched_counter_aborts(self):
        self.assertEqual(self.race("70", "WATCH k", "MULTI", "INCR k"), NULL_ARRAY)


class OwnFailureTests(JobsTestCase):
    def test_a_job_over_a_limit(self):
        """One is over it by its arguments, and one only by what it makes of them."""

        async def grow(caller):
            commands = "MULTI", "INCR count", "SETRANGE long 5000000 x", "EXEC"
            return (await caller.pipeline(*commands))[-1]

        jobs = [self.job(self.connect(), f"job:{number}") for number in range(6)]
        jobs[2:2] = grow(self.connect()), self.job(self.connect(), b"k" * 5000)
        replies = self.wait_for_all(jobs)
        self.assertEqual([replies.pop(2)[:24] for _ in "12"], ["-ERR nothing was changed"] * 2)
        self.assertEqual(sorted(replies), [*range(1, 7)])

    def test_each_has_its_own_deadline(self):
        """The last two share a write, of which only the newer lives to see the answer."""
        self.ask("SET k 0")
        callers = [self.connect() for _ in range(3)]
        commit = Store._commit

        async def slowly(*arguments):
            await deferLater(self.cluster.reactor, 2.5)
            await commit(*arguments)

        async def send(delay_seconds, caller):
            await deferLater(self.cluster.reactor, delay_seconds)
            began = self.now()
            return (await caller("SET k 1")).split()[0], self.now() - began < 4.1

        self.patch(Store, "_commit", slowly)
        replies = self.wait_for_all(map(send, (0, 0.1, 2), callers, strict=False))
        self.assertEqual(replies, [("+OK", True), ("-UNKNOWN", True), ("+OK", True)])


class LostPartitionTests(JobsTestCase):
    nodes = 5

    def test_only_the_jobs_with_a_key_in_it_fail(self):
        names = ["count", *(f"job:{number}" for number in range(24))]
        self.wait(self.caller.pipeline(*(["SET", name, 0] for name in names)))
        layout = self.wait(self.kv.topology())
        holders = (layout.replicas[layout.partition_of(f"redis:0:{n}".encode())] for n in names)
        replicas = {n: {m.name for m in each} for n, each in zip(names, holders, strict=True)}
        dead = {node.name for node in self.cluster.nodes} - replicas["count"]
        is_lost = {name: dead <= replicas[name] for name in names[1:]}
        self.assertEqual(set(is_lost.values()), {False, True})
        for node in self.cluster.nodes:
            if node.name in dead:
                node.kill()
        self.cluster.advance(3)
        order = sorted(is_lost, key=is_lost.get, reverse=True)
        jobs = [self.job(self.connect(), name) for name in order]
        with capturedLogs():
            first = Deferred.fromCoroutine(jobs[0])  # finds the key queue empty
            self.cluster.advance(0.1)
            replies = self.wait_for_all(jobs[1:])
            replies.insert(0, self.wait(first))
        failed = {name: isinstance(each, str) for name, each in zip(order, replies, strict=True)}
        self.assertEqual(failed, is_lost)
