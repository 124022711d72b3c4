"""The log names each unsupported command once, and repeats nothing else that a client has sent."""

from twisted.logger import capturedLogs, formatEvent

from tests.proxies.redis.simulated import ProxyTestCase


class UnsupportedTests(ProxyTestCase):
    def logged(self, *commands, caller=None):
        with capturedLogs() as events:
            self.wait((caller or self.connect()).pipeline(*commands))
        lines = [formatEvent(each) for each in events if each["log_namespace"] == "kvtwist.redis"]
        start, end = "refused an unsupported command: ", " (logged only once)"
        return [line.removeprefix(start).removesuffix(end) for line in lines]

    def test_once_for_all_connections(self):
        self.assertEqual(self.logged("hset k f v", "HSET a b c", "LPUSH k v"), ["HSET", "LPUSH"])
        self.assertEqual(self.logged("Hset k f v", "MULTI", "ZADD k 1 v", "EXEC"), ["ZADD"])

    def test_other_errors_are_not_logged(self):
        self.assertEqual(self.logged("GET", "SET k v x", "EXEC", "EVAL x 0"), [])

    def test_subcommands(self):
        self.assertEqual(
            self.logged("config set a b", "SCRIPT KILL", "CLIENT secret", "CLIENT another"),
            ["CONFIG SET", "SCRIPT KILL", "CLIENT <other>"],
        )

    def test_what_only_a_transaction_lacks(self):
        self.assertEqual(self.logged("KEYS *", "MULTI", "keys *", "EXEC"), ["KEYS in MULTI"])

    def test_scripts(self):
        """Also if the script catches the error."""
        script = "redis.pcall('secret') redis.pcall('keys', '*') redis.call('lindex', 'k', 0)"
        self.assertEqual(
            self.logged(*[["EVAL", script, 0]] * 2),
            ["<other> in a script", "KEYS in a script", "LINDEX in a script"],
        )

    def test_words_that_are_no_commands(self):
        words = b"hunter2", b"HSET\nforged", b"\x1b[2J\xff{x}", b"", b"x" * 100_000, *range(200)
        self.assertEqual(self.logged(*([word] for word in words)), ["<other>"])
        self.assertEqual(self.logged("HGET k f"), ["HGET"])

    def test_not_before_the_login(self):
        unauthenticated = self.connect(self.start(password=b"p"))
        self.assertEqual(self.logged("HSET k f v", caller=unauthenticated), [])
