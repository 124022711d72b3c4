"""Real processes without what macOS and Windows lack. Neither system is really run."""

from __future__ import annotations

import os
import signal
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli.group import UNIX_ONLY
from kvtwist.cli.program import cli
from kvtwist.storage.rocks import RocksEngine
from tests.processes.nodes import KVCLI, TWISTD, Processes, Program


def on(platform: str, command: tuple[str, ...]) -> tuple[str, ...]:
    """*command*, which ends with Python code, on another platform."""
    return (*command[:-1], f"import tests.platforms as p; p.become_{platform}()\n{command[-1]}")


class PlatformTestCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.processes = Processes(1)
        self.addCleanup(self.processes.close)

    def assert_ends(self, program: Program, status: int = 0) -> str:
        self.assertEqual(program.wait(), status, program.output)
        return program.output


class MacosTests(PlatformTestCase):
    def test_node_with_a_disk(self) -> None:
        """It starts, and flushes the drive for its watermarks and for a write."""
        options = ("-n", "kvnode", "--id=a", f"--addr={self.processes.peers}")
        node = self.processes.run((*on("macos", TWISTD), *options), "node")
        node.wait_for("bootstrapped cluster")
        self.assertEqual(self.processes.kvcli("put", "a", "1").returncode, 0)
        flushed = (self.processes.directory / "flushed").read_text().splitlines()
        self.assertLessEqual({"a.kvtwist", "marks", "lock"}, {Path(each).name for each in flushed})


class WindowsTests(PlatformTestCase):
    def kvcli(self, *arguments: str) -> Program:
        command = (*on("windows", KVCLI), f"--peers={self.processes.peers}", *arguments)
        return self.processes.run(command, arguments[0])

    def python(self, code: str) -> Program:
        return self.processes.run(on("windows", (*KVCLI[:-1], code)), "python")

    def test_data_commands(self) -> None:
        """Arguments arrive unexpanded, and Ctrl-C gives no exit code that means something else."""
        self.processes.found()
        self.assert_ends(self.kvcli("put", "a", "*"))
        self.assertEqual(self.assert_ends(self.kvcli("scan")), "a\t*\n")
        self.assert_ends(self.kvcli("status"))
        self.assert_ends(self.kvcli("shell"))
        watch = self.kvcli("watch", "a")
        while not watch.ends_within(0.1) and "seen" not in watch.output:
            self.processes.kvcli("put", "a", "seen")
        watch.signal(signal.SIGINT)
        self.assert_ends(watch, 130)

    def test_certificates(self) -> None:
        self.assert_ends(self.kvcli("cert", "init"))
        self.assertIn("admin", self.assert_ends(self.kvcli("cert", "show", "admin.pem")))

    def test_other_commands(self) -> None:
        for name in sorted(UNIX_ONLY & set(cli.commands)):
            said = self.assert_ends(self.kvcli(name), 2)
            self.assertEqual(said, f"kvcli: {name} needs Linux or macOS: on Windows, use WSL\n")

    def test_clients(self) -> None:
        self.processes.found()
        program = self.python(f"""
import asyncio
from kvtwist import aio, blocking

with blocking.Client({self.processes.peers!r}) as kv:
    kv.put("a", "1")

async def main():
    assert isinstance(asyncio.get_running_loop(), asyncio.ProactorEventLoop)
    async with aio.Client({self.processes.peers!r}) as kv, kv.lock("lock"):
        print((await kv.get("a")).value)

asyncio.run(main())
""")
        self.assertEqual(self.assert_ends(program), "b'1'\n")

    def test_pytest(self) -> None:
        """A simulated cluster works, and the fixture skips its tests."""
        (self.processes.directory / "test_it.py").write_text("""
from kvtwist.testing import SimulatedCluster

pytest_plugins = ["kvtwist.testing.pytest_plugin"]

def test_real(kvtwist_cluster):
    assert False

def test_simulated():
    with SimulatedCluster() as cluster:
        assert cluster.run(cluster.client().put("a", "1"))
""")
        options = ["-q", "-s", "-p", "no:faulthandler", "-p", "no:cacheprovider"]
        code = f"""
import os, pytest
os.environ["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
raise SystemExit(pytest.main({options}))
"""
        self.assertIn("1 passed, 1 skipped", self.assert_ends(self.python(code)))

    def test_node_with_a_disk(self) -> None:
        options = ("-n", "--pidfile=", "kvnode", f"--addr={self.processes.peers}")
        # twistd itself is that of Linux.
        code = f"import os; os.getuid = os.geteuid = lambda: 1; {TWISTD[-1]}"
        node = self.processes.run((*on("windows", (*TWISTD[:-1], code)), *options), "node")
        self.assertNotEqual(node.wait(), 0)
        self.assertIn("a data directory needs Linux or macOS", node.output)
        self.assertNotIn("Traceback", node.output)


class ReadOnlyTests(PlatformTestCase):
    def test_check(self) -> None:
        """``kvcli check`` reads a directory in which nothing is writable."""
        self.processes.found()
        self.processes.kvcli("put", "a", "1")
        self.processes.nodes[1].kill()
        directory = self.processes.directory / "node-1.kvtwist"
        RocksEngine(directory).close()  # makes table files
        for path in (*directory.iterdir(), directory, directory.parent):
            path.chmod(0o555 if path != directory.parent else 0o755)
        # Root ignores modes. Python's own files may be closed to others, so import first.
        drop = "import os, pickle, kvtwist.cli.program, kvtwist.cli.files.check; "
        drop += "[*kvtwist.cli.program.cli.commands]; os.setuid(65534); "
        code = (drop if os.geteuid() == 0 else "") + KVCLI[-1]
        check = self.processes.run((*KVCLI[:-1], code, "check", directory.name), "check")
        self.assert_ends(check)
