"""What the differential test cannot compare: exact times, limits, the keys in the cluster."""

from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.proxies.redis import keyspace
from kvtwist.proxies.redis.commands.arguments import Databases
from kvtwist.proxies.redis.patterns import Pattern
from tests.proxies.redis.replies import NULL_3
from tests.proxies.redis.simulated import ProxyTestCase

MIB = 1 << 20


class ExpiryTests(ProxyTestCase):
    def test_each_way_to_set_a_ttl(self):
        """The key lives for its whole time, and hardly longer."""
        for commands in (
            ["SET k v EX 10"],
            ["SET k v PXAT {ms}"],
            ["PSETEX k 10000 v"],
            ["SET k v", "EXPIRE k 10"],
            ["SET k v", "PEXPIREAT k {ms}"],
            ["SET k v", "GETEX k PX 10000"],
            ["SET k 1 EX 10", "INCR k", "APPEND k 0", "SET k v KEEPTTL"],
            ["SET j v EX 10", "RENAME j k"],
            ["EVAL \"redis.call('set', KEYS[1], 'v', 'px', 10000)\" 1 k"],
        ):
            end = self.cluster.reactor.seconds() + 10
            ms = int(self.unix_seconds() * 1000) + 10_000
            for command in commands:
                self.ask(command.format(ms=ms))
            self.assertApproximates(self.ask("PEXPIRETIME k"), ms, 200, commands)
            self.cluster.advance(end - 0.05 - self.cluster.reactor.seconds())
            self.assertEqual(self.ask("GET k"), b"v", commands)
            self.cluster.advance(0.3)
            self.assertEqual(self.wait(self.caller.pipeline("GET k", "KEYS *")), [None, []])

    def test_a_ttl_is_never_more_than_was_asked(self):
        self.assert_dialogue(("MULTI", "+OK"), ("SET k v PX 1100", "+QUEUED"))
        self.assert_dialogue(("PTTL k", "+QUEUED"), ("EXEC", ["+OK", 1100]))
        self.assertIn(self.ask("PTTL k"), range(1000, 1101))

    def test_the_longest_ttl(self):
        self.assert_dialogue((f"SET k v EX {10**15}", "+OK"), ("TTL k", 10**12))


class DatabaseTests(ProxyTestCase):
    def keys(self):
        async def scan():
            return [item.key async for item in self.kv.scan()]

        return self.wait(scan())

    def test_a_database_is_a_prefix(self):
        self.wait(self.kv.put("redis:1:native", "n"))
        self.assert_dialogue(("SET a 0", "+OK"), ("SELECT 1", "+OK"), ("GET native", b"n"))
        self.assertEqual(self.wait(self.kv.get("redis:0:a")).value, b"0")

    def test_flush_keeps_away_from_other_keys(self):
        others = [b"a", b"redis:", b"redis:1", b"redis:16:a", b"redis:1;", b"redis;"]
        own = [b"redis:1:%d" % number for number in range(1200)] + [b"redis:1:", b"redis:1:\xff"]
        self.wait(self.kv.put_many(dict.fromkeys([*others, *own, b"redis:10:a"], b"v")))
        self.assert_dialogue(("SELECT 1", "+OK"), ("DBSIZE", 1202), ("FLUSHDB ASYNC", "+OK"))
        self.assertEqual(self.keys(), sorted([*others, b"redis:10:a"]))
        self.assert_dialogue(("RANDOMKEY", None), ("FLUSHALL x", "-ERR syn"), ("FLUSHALL", "+OK"))
        self.assertEqual(self.keys(), others)

    def test_flush_leaves_a_record(self):
        with capturedLogs() as logs:
            self.assert_dialogue(("SET a 1", "+OK"), ("FLUSHDB", "+OK"))
        self.assertIn("deleted 1 key with the prefix 'redis:0:'", " ".join(map(formatEvent, logs)))

    def test_another_prefix(self):
        caller = self.connect(self.start(databases=Databases(b"shop/", 2)))
        self.assert_dialogue(("SET a 1", "+OK"), ("SELECT 2", "-ERR DB index"), caller=caller)
        self.assertEqual(self.keys(), [b"shop/0:a"])

    def test_a_slow_pattern_lets_others_in(self):
        self.wait(self.kv.put_many({b"redis:0:%04000d" % number: b"" for number in range(6)}))
        turns, plain = set(), Pattern(b"*" + b"?" * 1000 + b"b*")
        clock = self.cluster.reactor
        plain.matches = lambda _: turns.add(len(timers))
        timers, later = [], clock.callLater
        self.patch(keyspace, "Pattern", lambda _: plain)
        self.patch(clock, "callLater", lambda *words: timers.append(1) or later(*words))
        self.assert_dialogue(("SCAN 0", [b"0", []]))
        self.assertGreater(len(turns), 2)

    def test_random_key(self):
        self.ask("MSET a 1 b 2 c 3")
        self.assertEqual({self.ask("RANDOMKEY") for _ in range(20)}, {b"a", b"b", b"c"})

    def scanned(self, callers, between=lambda cursor, names: None):
        cursor, found = b"0", []
        for caller in callers:
            cursor, names = self.ask(["SCAN", cursor, "MATCH", "k*"], caller)
            self.assertLess(int(cursor), 2**53)
            found += names
            if cursor == b"0":
                return found
            between(cursor, names)
        raise AssertionError("the scan has not ended")

    def test_a_scan_goes_on_at_any_proxy(self):
        names = [b"k%03d" % number for number in range(350)]
        self.wait(self.kv.put_many({b"redis:0:" + name: b"v" for name in [*names, b"j", b"l"]}))
        self.assertEqual(self.scanned([self.caller] * 4), names)
        self.assertEqual(self.scanned(self.connect(self.start()) for _ in range(4)), names)

    def test_a_scan_misses_nothing_if_its_next_key_is_gone(self):
        names = [b"k%03d" % number for number in range(250)]
        self.wait(self.kv.put_many({b"redis:0:" + name: b"v" for name in names}))
        callers = [self.caller, *[self.connect(self.start())] * 3]
        found = self.scanned(callers, lambda *_: self.ask("DEL k100"))
        self.assertEqual({*found}, {*names} - {b"k100"})


class PatternTests(SynchronousTestCase):
    def test_prefix(self):
        for glob, prefix in {b"a:*b": b"a:", b"a\\*?": b"a*", b"[a]b": b"", b"ab": b"ab"}.items():
            self.assertEqual(Pattern(glob).prefix, prefix)

    def test_no_backtracking(self):
        """It would not end."""
        pattern = Pattern(b"*a" * 200 + b"*b")
        self.assertFalse(pattern.matches(b"a" * 4000))
        self.assertTrue(pattern.matches(b"a" * 4000 + b"b"))


class RefusalTests(ProxyTestCase):
    def test_other_types(self):
        for command in ("LPUSH k v", "HSET k f v", "SUBSCRIBE c", "SETBIT k 1 1", "XADD k * a b"):
            reply = self.ask(command)
            self.assertIn(f"-ERR unknown command '{command.split()[0]}'", reply)
            self.assertIn("no other data types and no pub/sub", reply)

    def test_nothing_answers_ok_without_the_work(self):
        for command in ("CONFIG SET a b", "CLIENT TRACKING ON", "WAIT 1 0", "SAVE", "SCRIPT KILL"):
            self.assert_dialogue((command, "-ERR unknown"))

    def test_long_keys(self):
        for key in (b"k" * 4089, b"k" * 70_000):
            for command in (["GET", key], ["SET", key, 1], ["INCR", key], ["DEL", key, "a"]):
                self.assert_dialogue((command, "-ERR nothing was changed"))
            self.assert_dialogue((["MGET", key, "a"], "-ERR "), (["WATCH", key, "a"], "-ERR "))
            self.assert_dialogue((["MSET", key, 1, "a", 1], "-ERR "), ("GET a", None))
        self.assert_dialogue((["SET", b"k" * 4088, 1], "+OK"))

    def test_many_keys(self):
        pairs = [each for number in range(1025) for each in (number, "v")]
        self.assert_dialogue(
            (["MSET", *pairs], "-ERR nothing was changed: a command, transaction or script has"),
            (["MSETNX", *pairs[2:]], 1),
            (["EXISTS", *pairs[::2]], "-ERR nothing was changed: a command, transaction or"),
            (["EXISTS", *pairs[2::2]], 1024),
        )

    def test_a_small_request_cannot_fill_the_memory(self):
        self.assert_dialogue(
            (f"SETRANGE k {16 * MIB} x", "-ERR string exceeds"),
            (f"SETRANGE k {MIB - 1} x", MIB),
            (["MGET", *["k"] * 65], "-ERR nothing was changed: a command, transaction or script"),
            ("LCS k k", "-ERR LCS compares"),
        )
        grow = [f"SETRANGE {number} {15 * MIB} x" for number in range(5)]
        self.assertIn("at most 64 MiB", self.wait(self.caller.pipeline("MULTI", *grow, "EXEC"))[-1])
        self.assert_dialogue(("DBSIZE", 1))

    def test_long_values_in_one_read(self):
        """They do not fit into a snapshot."""
        value = b"v" * 40_000
        self.ask(["MSET", "a", value, "b", "1"])
        self.assert_dialogue(("MGET a b c", [value, b"1", None]))

    def test_floats_are_decimal(self):
        self.assert_dialogue(("INCRBYFLOAT k 5000", b"5000"), ("INCRBYFLOAT k 0.1", b"5000.1"))


class LoginTests(ProxyTestCase):
    def test_hello(self):
        hello = self.ask("HELLO 3 SETNAME web")
        self.assertEqual((hello[b"proto"], hello[b"version"]), (3, b"7.0.15"))
        self.assert_dialogue(
            ("GET k", NULL_3),
            ("HELLO 4", "-NOPROTO"),
            ("HELLO 2 AUTH x", "-ERR Syntax error"),
            ("CLIENT SETINFO LIB-NAME py", "+OK"),
            ("SELECT 2", "+OK"),
            ("CLIENT INFO", b"id=1 db=2 resp=3 name=web lib-name=py lib-ver=\n"),
            ("CONFIG GET DATA*", {b"databases": b"16"}),
            ("RESET", "+RESET"),
            ("CLIENT INFO", b"id=1 db=0 resp=2 name= lib-name= lib-ver=\n"),
            ("INFO persistence", b"# Persistence\r\nloading:0\r\n"),
        )

    def test_password(self):
        port = self.start(password=b"secret")
        self.assert_dialogue(
            ("SET k v", "-NOAUTH"),
            ("HELLO 3", "-NOAUTH"),
            ("MULTI", "-NOAUTH"),
            ("AUTH secre", "-WRONGPASS"),
            ("AUTH root secret", "-WRONGPASS"),
            ("HELLO 3 AUTH default x", "-WRONGPASS"),
            ("INFO", "-NOAUTH"),
            ("AUTH secret", "+OK"),
            ("GET k", None),
            ("RESET", "+RESET"),
            ("GET k", "-NOAUTH"),
            caller=self.connect(port),
        )
        self.assertEqual(self.ask("HELLO 3 AUTH default secret", self.connect(port))[b"proto"], 3)

    def test_a_pipeline_without_the_password(self):
        caller = self.connect(self.start(password=b"secret"))
        replies = self.wait(caller.pipeline("AUTH secret", "RESET", *["SET k v"] * 20))
        self.assertEqual({*replies[2:]}, {"-NOAUTH Authentication required."})
