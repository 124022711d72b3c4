"""Commands that read several keys, pipelines of reads, and watched keys that do not exist."""

from twisted.logger import capturedLogs

from kvtwist.client.kv.transactions import Transaction
from tests.proxies.redis.replies import NULL_ARRAY
from tests.proxies.redis.simulated import ProxyTestCase


class ReadTests(ProxyTestCase):
    def assert_reads(self, value):
        self.wait(self.caller.pipeline(["SET", "a", value], "SET b 1 EX 100"))
        self.assert_dialogue(
            ("MGET a b c", [value, b"1", None]),
            ("EXISTS a b c", 2),
            (["EVAL_RO", "return redis.call('ttl', KEYS[2])", 2, "a", "b"], 100),
            (["EVAL", "return redis.call('ttl', KEYS[2])", 2, "a", "b"], 100),
        )
        replies = self.wait(self.caller.pipeline("WATCH c", "MULTI", "TTL a", "TTL b", "EXEC"))
        self.assertEqual(replies[-1], [-1, 100])
        replies = self.wait(self.caller.pipeline(*["STRLEN a", "TTL b", "PING"] * 3))
        self.assertEqual(replies, [len(value), 100, "+PONG"] * 3)

    def test_no_transaction_at_any_size(self):
        self.patch(Transaction, "_send", None)
        self.assert_reads(bytes(40_000))
        self.assert_reads(bytes(4 << 20))

    def test_a_refused_get_fails_no_other(self):
        refused, *rest = self.wait(self.caller.pipeline(["GET", b"k" * 5000], *["GET k"] * 8))
        self.assertEqual((refused[:4], rest), ("-ERR", [None] * 8))

    def test_a_watched_key_comes_and_goes(self):
        other = self.connect(self.start())
        for between, aborts in (
            (["SET {k}2 1", "DEL {k}2", "DEL {k}"], False),
            (["SET {k} 1", "DEL {k}"], True),
            (["SET {k} 1 PX 1"], True),
        ):
            for queued in (["SET out 1"], ["GET out"], []):
                self.ask("WATCH {k}")
                self.wait(other.pipeline(*between))
                self.cluster.advance(0.01)
                replies = self.wait(self.caller.pipeline("MULTI", *queued, "EXEC"))
                self.assertEqual(replies[-1] == NULL_ARRAY, aborts, (between, queued))


class OutageTests(ProxyTestCase):
    nodes = 5

    def test_a_get_fails_only_for_its_own_key(self):
        topology, dead = self.wait(self.kv.topology()), {"node-1", "node-2"}
        rows = [topology.replicas[topology.partition_of(b"redis:0:%d" % n)] for n in range(20)]
        expected = ["-NOTDONE" if dead < {each.name for each in row} else None for row in rows]
        self.assertEqual(len({*expected}), 2)
        for name in sorted(dead):
            self.cluster.node(name).cut_power()
        began = self.cluster.reactor.seconds()
        with capturedLogs():
            replies = self.wait(self.caller.pipeline(*(["GET", n] for n in range(20))))
        self.assertEqual([each and each[:8] for each in replies], expected)
        self.assertLess(self.cluster.reactor.seconds() - began, 4)
