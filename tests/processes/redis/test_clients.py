"""Real Redis clients work unchanged."""

import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.manual import block
from tests.processes.nodes import CHECKOUT
from tests.processes.redis.servers import need, started

IOREDIS = "ioredis@6.2.0"


class ClientTests(SynchronousTestCase):
    def setUp(self):
        self.servers = started(self)
        (self.servers.directory / "password").write_text("secret\n")
        self.port, self.proxy = self.servers.proxy("--password-file=password")
        self.url = f"redis://:secret@127.0.0.1:{self.port}/2"

    def output(self, *command, stdin="", cwd=None):
        where = cwd or self.servers.directory
        done = subprocess.run(
            command, input=stdin, cwd=where, capture_output=True, text=True, timeout=120
        )
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertNotIn("Traceback", self.proxy.output)
        return done.stdout

    def test_python_libraries(self):
        command = (sys.executable, "-m", "tests.processes.redis.libraries", self.url)
        self.assertEqual(len(self.output(*command, cwd=CHECKOUT).split()), 8)

    def test_moving_in_from_redis(self):
        need("redis-cli")
        old = f"redis://127.0.0.1:{self.servers.redis()}"
        new = f"redis://default:secret@127.0.0.1:{self.port}"
        self.output(
            "redis-cli", "-u", old, stdin="set a 1\nhset h f v\nselect 3\nset b 2 ex 9000\n"
        )
        script = f"OLD={old} NEW={new}\n{block('guides/moving-in.md', '--pipe')}test $? = 1"
        self.assertIn("errors: 1,", self.output("bash", "-c", script))
        typed = "get a\nexists h b\nselect 3\nget b\nttl b\n"
        self.assertRegex(
            self.output("redis-cli", "-u", new, stdin=typed), r"^1\n0\nOK\n2\n[89]\d{3}\n$"
        )

    def test_redis_cli(self):
        need("redis-cli")
        cli = ("redis-cli", "-p", str(self.port), "-a", "secret", "-n", "2")
        lines = "".join(f"SET k{number} {number}\r\n" for number in range(500))
        self.assertIn("errors: 0, replies: 500", self.output(*cli, "--pipe", stdin=lines))
        self.assertEqual(len(self.output(*cli, "--scan").split()), 500)
        self.assertEqual(self.output(*cli, "-3", "mget", "k1", "none", "k2"), "1\n\n2\n")
        typed = "multi\nincr k1\nrename k1 j\nexec\n"
        self.assertEqual(self.output(*cli, stdin=typed), "OK\nQUEUED\nQUEUED\n2\nOK\n")
        self.assertEqual(self.servers.kvcli("get", "redis:2:j").stdout, b"2\n")

    def test_node_js(self):
        """This needs the npm registry."""
        need("node", "npm")
        self.output("npm", "install", "--prefix=.", "--ignore-scripts", "--no-audit", IOREDIS)
        program = Path(__file__).with_name("ioredis.js").read_text()
        (self.servers.directory / "program.js").write_text(program)
        self.assertEqual(self.output("node", "program.js", self.url), "done\n")
