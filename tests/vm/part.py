"""What the parts of the tests have in common."""

import re
from unittest import TestCase

from kvtwist import __version__
from tests.manual import block
from tests.releases import LAST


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
        shown = self.sh(block("operations/backup.md", "for file in backups"))
        line = r"(\S+) is sound: [1-9]\d* keys? .* cluster (\w+), .* digest (\w+)"
        self.assertRegex(shown, f"^{line}")
        file, cluster, digest = re.match(line, shown).groups()
        self.machine.prelude += f"\nBACKUP={file} DIGEST={digest}"
        return cluster

    def assert_writes(self, log, writer, *, had_outage=False):
        """All keys that the *log* of guest/shop/writer.py lists are there, and no call has failed.

        :param writer: the command that runs that program.
        """
        lines = log.splitlines()
        failures = [each for each in lines if each.startswith("failed")]
        self.assertEqual(bool(failures), had_outage, failures)
        count = int([*filter(str.isdigit, lines)][-1]) + 1
        self.assertGreater(count, 10)
        self.assertEqual(self.sh(f"{writer} {count}"), "lost: []")

    def assert_upgrades(self, script, kvcli):
        """*script* takes all nodes from the last release to this one."""
        self.assertRegex(self.sh(f"{kvcli} status"), f"kvtwist {LAST} [^;]*$")
        self.sh(script)
        self.assertRegex(self.sh(f"{kvcli} status"), f"kvtwist {__version__} [^;]*$")

    def assert_no_job_is_lost(self, restart, billing):
        """Each job is done once, and the script *restart* interrupts only the long one.

        :param billing: the command that runs guest/shop/billing.py.
        """
        self.sh(f"timeout 150 {billing} put\n{restart}")
        counts = self.sh(f"timeout 150 {billing}")
        self.assertEqual(counts, f"started 2{' 1' * 20}\ndone{' 1' * 21}")

    def assert_proxies(self, host=None):
        """:param host: replaces the proxies' host names."""
        calls = block("operations/proxies.md", "curl -sS")
        if host:
            calls = re.sub(r"(//|-h )kv(http|redis)", rf"\1{host}", calls)
        self.assertEqual(self.sh(calls), "trueOK")
        lua = """eval "return redis.call('get', KEYS[1])" 1 user:42"""
        self.assertEqual(self.sh(calls.splitlines()[1].replace("set user:42 alice", lua)), "alice")
