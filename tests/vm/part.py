"""What the parts of the tests have in common."""

import re
from unittest import TestCase

from tests.manual import block


class Part(TestCase):
    """Steps that build on each other, in one machine.

    :cvar logs: a script that prints what may explain a failure.
    """

    logs: str

    def __init__(self, machine):
        super().__init__()
        self.machine = machine
        self.sh = machine.run

    def steps(self):
        """The methods named ``step_...``, in the order of their definition."""
        return [getattr(self, name) for name in vars(type(self)) if name.startswith("step_")]

    def choose_backup(self):
        """Set the variables of a restore to the oldest file, and return that file's cluster."""
        shown = self.sh(block("operations/deployment.md", "for file in backups"))
        line = r"(\S+) is sound: [1-9]\d* keys? .* cluster (\w+), .* digest (\w+)"
        self.assertRegex(shown, f"^{line}")
        file, cluster, digest = re.match(line, shown).groups()
        self.machine.prelude += f"\nBACKUP={file} DIGEST={digest}"
        return cluster

    def assert_proxies(self, host=None):
        """:param host: replaces the proxies' host names."""
        calls = block("operations/proxies.md", "curl -sS")
        if host:
            calls = re.sub(r"(//|-h )kv(http|redis)", rf"\1{host}", calls)
        self.assertEqual(self.sh(calls), "trueOK")
        lua = """eval "return redis.call('get', KEYS[1])" 1 user:42"""
        self.assertEqual(self.sh(calls.splitlines()[1].replace("set user:42 alice", lua)), "alice")
