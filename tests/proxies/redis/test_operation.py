"""What an operator sees: ``INFO``, health, metrics and slowed logins."""

from unittest import mock

from kvtwist.proxies.redis import key_count
from tests.proxies.redis.simulated import ProxyTestCase


class OperationTests(ProxyTestCase):
    def metric(self, name):
        return next(each.values[()] for each in self.proxy.metrics() if each.name == name)

    def test_keyspace(self):
        self.wait(self.caller.pipeline("SET a 1", "SET b 1 EX 100", "SELECT 10", "SET c:d 1"))
        self.wait(self.kv.put_many({"redis:16:k": b"", "redis:other": b""}))
        self.assertRegex(
            self.ask("INFO").decode(),
            r"(?s)arch_bits:(32|64)\r.*counted:all.*# Keyspace\r\n"
            r"db0:keys=2,expires=1,avg_ttl=\d{5,6}\r\ndb10:keys=1,expires=0,avg_ttl=0\r\n$",
        )

    def test_the_count_is_bounded_and_shared(self):
        self.patch(key_count, "KEYS_MAX", 2)
        self.ask("MSET a 1 b 1 c 1")
        client = self.proxy._client
        with mock.patch.object(client, "scan", wraps=client.scan) as scan:
            for _ in range(3):
                self.assertRegex(self.ask("INFO"), rb"(?s)counted:some.*db0:keys=2,")
            self.cluster.advance(2)
            self.ask("INFO server")
            self.assertEqual(scan.call_count, 1)
        self.ask("DEL a b")
        self.assertIn(b"db0:keys=1,", self.ask("INFO keyspace"))

    def test_without_the_cluster(self):
        self.assertEqual(self.wait(self.proxy._readiness()).status, 200)
        self.cluster.nodes[0].kill()
        info = self.caller("INFO")
        self.cluster.advance(0.5)
        self.assertIn(b"counted:none", self.successResultOf(info))
        self.assertEqual(self.wait(self.proxy._readiness()).status, 503)
        self.ask("GET k")
        self.assertEqual(self.metric("kvtwist_redis_failed_commands_total"), 1)

    def test_failed_logins_are_slowed(self):
        caller = self.connect(self.start(password=b"p"))
        guesses = ([f"AUTH x{n}", f"HELLO 3 AUTH default y{n}", "RESET"] for n in range(15))
        replies = caller.pipeline(*(each for three in guesses for each in three), "AUTH p")
        self.cluster.advance(1.05)
        self.assertEqual(self.metric("kvtwist_proxy_failed_logins_total"), 20)
        self.assertEqual(self.wait(replies)[-1], "+OK")
