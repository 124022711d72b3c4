"""Commands of several connections and proxies at the same time, and with faults."""

from random import Random

from twisted.internet.task import deferLater
from twisted.logger import capturedLogs

from tests.inside import partitions_of
from tests.proxies.redis.replies import NULL_ARRAY
from tests.proxies.redis.simulated import ProxyTestCase

ADD = "return redis.call('set', KEYS[1], (redis.call('get', KEYS[1]) or 0) + 1)"


class WatchTests(ProxyTestCase):
    def assert_exec(self, between, expected, own=()):
        other = self.connect(self.start())
        self.wait(self.caller.pipeline("MSET k v out old", "DEL absent", "WATCH k absent"))
        for command in between:
            self.ask(command, self.caller if command in own else other)
        replies = self.wait(self.caller.pipeline("MULTI", "SET out new", "EXEC", "GET out"))
        self.assertEqual(replies[2:], expected, between)

    def test_changes_abort(self):
        for change in (
            "SET k v",
            "DEL k",
            "EXPIRE k 100",
            "GETEX k EX 9",
            "SET absent 1",
            "FLUSHDB",
        ):
            out = None if change == "FLUSHDB" else b"old"
            self.assert_exec([change], [NULL_ARRAY, out])

    def test_reads_and_other_keys_do_not(self):
        self.assert_exec(["GET k", "SETNX k 1", "DEL absent", "SET j 1"], [["+OK"], b"new"])

    def test_a_key_that_came_and_went(self):
        """It has version 0 again. The connection has seen it, though."""
        for own in ("GET absent", "SET absent 1", "DEL absent"):
            between = ["SET absent 1", *["GET absent"] * (own == "GET absent"), "DEL absent"]
            self.assert_exec(between, [NULL_ARRAY, b"old"], own=[own])

    def test_a_key_that_came_and_went_in_one_commit(self):
        for more in ([], ["SET j 1"]):
            between = ["MULTI", "SET absent 1", "DEL absent", *more, "EXEC"]
            self.assert_exec(between, [NULL_ARRAY, b"old"])
            self.assertIsNone(self.ask("GET absent"))

    def test_a_watch_that_failed_aborts(self):
        """A client may send the transaction without waiting for the reply to ``WATCH``."""
        commands = ["WATCH", b"k" * 5000], "MULTI", "SET k v", "EXEC", "GET k"
        self.assertEqual(self.wait(self.caller.pipeline(*commands))[3:], [NULL_ARRAY, None])

    def test_what_cannot_be_atomic_discards(self):
        for command in ("KEYS *", "FLUSHDB", "SELECT 1", "LPUSH l v"):
            replies = self.wait(self.caller.pipeline("MULTI", "SET k v", command, "EXEC", "GET k"))
            self.assertEqual([each and each[:5] for each in replies[2:]], ["-ERR ", "-EXEC", None])


class ContentionTests(ProxyTestCase):
    nodes = 3

    def setUp(self):
        super().setUp()
        self.ports = [self.port, self.start()]

    def callers(self, count):
        return [self.connect(self.ports[number % len(self.ports)]) for number in range(count)]

    def now(self):
        return self.cluster.reactor.seconds()

    def test_a_hot_key_shares_its_writes(self):
        async def count(caller):
            return [await caller("INCR k") for _ in range(10)]

        totals = self.wait_for_all(map(count, self.callers(40)))
        self.assertEqual(sorted(n for each in totals for n in each), [*range(1, 401)])
        self.assertLess(self.wait(self.kv.get("redis:0:k")).version, 60)

    def test_a_busy_proxy_does_not_starve_another(self):
        for busy, seconds_max in (("INCR k", 0.08), ("SET k 1", 1.5)):
            done, waits = [], []

            async def hammer(caller, busy=busy, done=done):
                while not done:
                    await caller(busy)

            async def expire(caller, done=done, waits=waits, most=seconds_max):
                for _ in range(10):
                    await deferLater(self.cluster.reactor, 0.03)
                    began = self.now()
                    waits.append((await caller("EXPIRE k 100"), self.now() - began < most))
                done.append(True)

            callers = [self.connect() for _ in range(4)]
            self.wait_for_all([*map(hammer, callers), expire(self.connect(self.ports[1]))])
            self.assertEqual(waits, [(1, True)] * 10, busy)

    def test_one_refused_command_fails_no_other(self):
        """They wait in one key queue."""
        huge = ["EVAL", "return string.rep('x', 2^30)", 1, "k"]
        replies = [self.connect() for _ in range(4)]
        waiting = [each(huge if n == 2 else "INCR k") for n, each in enumerate(replies)]
        replies = [self.wait(each) for each in waiting]
        self.assertIn("--script-bytes-max", replies.pop(2))
        self.assertEqual(sorted(replies), [1, 2, 3])

    def test_readers_see_all_or_nothing(self):
        padding = "x" * 20_000  # too long for a snapshot

        async def write(caller, more):
            for number in range(10):
                value = f"{id(caller)}-{number}{more}"
                self.assertEqual(await caller(["MSET", "a", value, "b", value]), "+OK")
                self.assertIn(await caller("DEL a b"), (0, 2))

        async def read(caller):
            for _ in range(20):
                a, b = await caller("MGET a b")
                self.assertEqual(a, b)

        for more in ("", padding):
            callers = self.callers(4)
            self.wait_for_all([*(write(c, more) for c in callers[:2]), *map(read, callers[2:])])

    def test_a_pipeline_takes_effect_in_order(self):
        """Short ones run one by one, and long ones in transactions."""
        for length in (3, 30):
            keys = [f"{length}:{number}" for number in range(length)]

            async def write(caller, keys=keys):
                for number in range(1, 9):
                    await caller.pipeline(*(["SET", key, number] for key in keys))

            async def read(caller, keys=keys):
                for _ in range(12):
                    found = await caller.pipeline(*(["GET", key] for key in reversed(keys)))
                    numbers = [int(each or 0) for each in found]
                    self.assertEqual(numbers, sorted(numbers))

            writer, *readers = self.callers(3)
            self.wait_for_all([write(writer), *map(read, readers)])

    def test_a_long_pipeline_needs_few_commits(self):
        began = self.now()
        self.wait(self.caller.pipeline(*(f"SET {number} v" for number in range(5))))
        five_seconds, began = self.now() - began, self.now()
        self.wait(self.caller.pipeline(*(f"SET {number} v" for number in range(200))))
        self.assertLess(self.now() - began, 10 * five_seconds)

    def test_a_pipeline_has_no_limits_of_a_transaction(self):
        commands = [["INCR", "k"]] * 9
        commands[4] = ["SET", b"k" * 5000, 1]
        replies = self.wait(self.caller.pipeline(*commands))
        self.assertIn("key_bytes_max", replies.pop(4))
        self.assertEqual(replies, [*range(1, 9)])

    def test_a_get_sees_what_was_acknowledged_before_it(self):
        """Gets of one key share a request, but none that was sent earlier."""
        acknowledged = [0]

        async def write(caller):
            for _ in range(30):
                acknowledged[0] = await caller("INCR k")

        async def read(caller, random):
            while (least := acknowledged[0]) < 30:
                self.assertGreaterEqual(int(await caller("GET k") or 0), least)
                await deferLater(self.cluster.reactor, random.random() / 500)

        readers = [read(self.connect(), Random(number)) for number in range(6)]
        self.wait_for_all([write(self.connect(self.ports[1])), *readers])

    def test_counters_while_nodes_die(self):
        """Each way to count is exact. Only an unknown outcome may count or not."""
        end, counts = self.now() + 4, {"done": 0, "unknown": 0}

        async def watched(caller):
            _, value = await caller.pipeline("WATCH k", "GET k")
            if isinstance(value, str):
                await caller("UNWATCH")
                return value
            commands = "MULTI", ["SET", "k", int(value or 0) + 1], "INCR total", "EXEC"
            return (await caller.pipeline(*commands))[-1]

        async def count(caller, way):
            while self.now() < end:
                reply = str(await way(caller))
                counts["unknown"] += reply.startswith("-UNKNOWN")
                counts["done"] += not reply.startswith(("-UNKNOWN", "-NOTDONE", NULL_ARRAY))
                await deferLater(self.cluster.reactor, 0.02)

        async def kill():
            for node in self.cluster.nodes:
                await deferLater(self.cluster.reactor, 0.5)
                node.cut_power()
                await deferLater(self.cluster.reactor, 0.7)
                node.start()

        ways = [lambda c: c("INCR k"), lambda c: c(["EVAL", ADD, 1, "k"]), watched] * 2
        self.wait_for_all([kill(), *map(count, self.callers(6), ways, strict=False)])
        self.assertGreater(counts["done"], 100)
        self.assertIn(int(self.ask("GET k")) - counts["done"], range(counts["unknown"] + 1))


class LowDiskTests(ProxyTestCase):
    """A refused value fails no command that the proxy has merged with it."""

    def setUp(self):
        super().setUp()
        self.ask("MSET k 1 j 1")
        partitions_of(self.cluster.nodes[0]._machine.node)._host._free_space.note("node-1", 0, 0)

    def test_a_pipeline(self):
        refused, *rest = self.wait(self.caller.pipeline("SET k 2", "DEL j", *["GET k"] * 8))
        self.assertRegex(refused, "^-NOTDONE .*disk space")
        self.assertEqual(rest, [1, *[b"1"] * 8])

    def test_a_key_queue(self):
        callers = [self.connect() for _ in range(3)]

        async def send(delay_seconds, caller, command):
            await deferLater(self.cluster.reactor, delay_seconds)
            return await caller(command)

        commands = "INCR k", "GETDEL k", "SET k 2"
        replies = self.wait_for_all(map(send, (0, 0.0002, 0.0004), callers, commands, strict=False))
        self.assertEqual([each[:8] for each in replies], ["-NOTDONE", b"1", "-NOTDONE"])


class OutageTests(ProxyTestCase):
    nodes = 3

    def test_errors_tell_the_outcome_in_time(self):
        """redis-py would send the command again after five seconds."""
        self.ask("MSET k 1 j 1")
        self.ask("SET k 1")
        leader = self.cluster.leader("redis:0:k")
        for node in self.cluster.nodes:
            if node.name != leader.name:
                node.freeze()
        # In one key queue, the ``SET`` would not be sent if the ``INCR`` arrived first.
        commands = ["SET k 2", "INCR j", "GET k", "MGET k j", "WATCH k", "DBSIZE", "FLUSHDB"]
        callers = [self.connect() for _ in commands]
        began = self.cluster.reactor.seconds()

        async def code(caller, command):
            return (await caller(command)).split()[0]

        with capturedLogs() as events:
            codes = self.wait_for_all(map(code, callers, commands, strict=False))
        self.assertIn("kvtwist.redis", [event["log_namespace"] for event in events])
        self.assertEqual(codes, ["-UNKNOWN", *["-NOTDONE"] * 6])
        self.assertLess(self.cluster.reactor.seconds() - began, 4.5)

    def test_a_client_that_has_given_up(self):
        """The rest of its pipeline would overwrite what it writes after the outage."""
        self.ask("SET k 1")
        self.cluster.cut("client")
        self.caller.pipeline("GET k", "GET k", "SET k stale")
        self.caller.transport.loseConnection()
        self.cluster.advance(6)
        self.cluster.mend()
        self.cluster.advance(6)
        self.assertEqual(self.ask("GET k", self.connect()), b"1")

    def test_a_stop_answers_what_has_begun(self):
        """So a client can send all other commands again."""
        for moment in range(8):
            caller = self.connect(self.start())
            replies = [caller(f"INCR k{moment}") for _ in range(7)]
            self.wait(replies[0])
            self.cluster.advance(moment / 1000)
            self.wait(self.proxy.stopService())
            answered = 1 + sum(isinstance(self.wait(each), int) for each in replies[1:])
            self.cluster.advance(0.2)
            self.assertLess(answered, 7)
            self.assertEqual(self.ask(f"GET k{moment}"), b"%d" % answered)
