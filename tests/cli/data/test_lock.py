"""``kvcli lock`` and ``register``. The commands are real processes; the cluster is simulated."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from twisted import internet
from twisted.internet import threads
from twisted.internet.defer import Deferred, succeed

from kvtwist.cli.data import process_tree
from kvtwist.cli.data.lock import lock
from kvtwist.cli.data.process_tree import Ending
from kvtwist.cli.data.register import register
from kvtwist.cli.show import Printer
from kvtwist.errors import ConfigurationError, KvtwistError, LockLost, LockTaken
from tests.cli.test_commands import CommandTestCase
from tests.cli.test_main import keep_signals
from tests.cluster import CLIENT_IP, ip_of
from tests.durable import DurableCluster


class JobCase(CommandTestCase):
    def setUp(self) -> None:
        super().setUp()
        keep_signals(self)
        self.addCleanup(signal.signal, signal.SIGHUP, signal.getsignal(signal.SIGHUP))
        self.patch(internet, "reactor", self.cluster.network.host(CLIENT_IP))
        self.patch(threads, "deferToThread", lambda wait: succeed(wait()))

    def make_cluster(self) -> DurableCluster:
        return DurableCluster(3, partitions=1)


class LockTests(JobCase):
    def run_shell(self, text: str) -> int:
        code, console = self.run_command(lock, b"job", ("sh", "-c", text), 10)
        self.assertEqual((console.out, console.err), ("", ""))
        return code

    def test_status(self) -> None:
        """The exit code is that of the command. Then the lock is free."""
        self.assertEqual(self.run_shell("exit 0"), 0)
        self.assertEqual(self.run_shell("exit 7"), 7)
        self.assertEqual(self.run_shell("kill -KILL $$"), 128 + 9)
        self.assertIsNone(self.result_of(self.client.get("job")))

    def test_interrupted(self) -> None:
        """If Ctrl-C or SIGTERM ends the command, it also ends ``kvcli``, and a loop of the
        shell."""
        ends: list[int] = []
        self.patch(process_tree, "end_by", ends.append)
        self.run_shell("kill -TERM $$")
        self.assertEqual(ends, [15])
        self.assertIsNone(self.result_of(self.client.get("job")))

    def test_token(self) -> None:
        """The command knows the token of the lock."""
        version = self.result_of(self.client.put("job", "before"))
        self.result_of(self.client.delete("job"))
        self.assertEqual(self.run_shell(f'[ "$KVTWIST_TOKEN" -gt {version} ]'), 0)

    def test_taken(self) -> None:
        """With ``--wait``, the command does not run if another one has the lock too long."""
        self.result_of(self.client.lock("job", value="web-1").take())
        for seconds in (0, 2):
            with self.assertRaises(LockTaken) as caught:
                self.run_command(lock, b"job", ("false",), 10, seconds)
            self.assertIn("web-1", str(caught.exception))

    def test_conflict_exit_code(self) -> None:
        """Only a held lock has this code: not the command's failure, and not an outage."""
        self.assertEqual(self.run_command(lock, b"job", ("false",), 10, 0, 75)[0], 1)
        self.assertRaises(ConfigurationError, self.run_command, lock, b"job", ("x",), 10, None, 75)
        self.result_of(self.client.put("job", "web-1", ttl_seconds=3600))
        for seconds, wanted in ((0, 75), (2, 0)):
            code, console = self.run_command(lock, b"job", ("false",), 10, seconds, wanted)
            self.assertEqual(code, wanted)
            self.assertIn("web-1", console.err)
        for number in (1, 2, 3):
            self.cluster.crash(number)
        with self.assertRaises(KvtwistError) as caught:
            self.run_command(lock, b"job", ("false",), 10, 0, 75)
        self.assertNotIsInstance(caught.exception, LockTaken)

    def test_script_without_interpreter_line(self) -> None:
        """The shell runs it, by its path or from ``PATH``. A foreign binary is still an error."""
        script = Path(self.mktemp()).absolute()
        script.write_text('exit "$2"\n')
        script.chmod(0o755)
        self.patch(os, "environ", {**os.environ, "PATH": str(script.parent)})
        for name in (str(script), script.name):
            self.assertEqual(self.run_command(lock, b"job", (name, "a b", "7"), 10)[0], 7)
        script.write_bytes(b"\x7fELF\0\0\n")
        with self.assertRaises(ConfigurationError) as caught:
            self.run_command(lock, b"job", (str(script),), 10)
        self.assertIn("Exec format error", str(caught.exception))

    def test_inherited_descriptors(self) -> None:
        """The command gets them, and none of the pipes between ``kvcli`` and its guard."""
        code = (
            "import os, sys; os.write(int(sys.argv[1]), str([each for each in range(3, 1024) "
            "if os.path.exists(f'/dev/fd/{each}')]).encode())"
        )
        path = Path(self.mktemp())
        with path.open("w") as file:
            os.set_inheritable(file.fileno(), True)
            command = (sys.executable, "-S", "-c", code, str(file.fileno()))
            subprocess.run(command, close_fds=False, check=True)
            direct = path.read_text()
            self.assertEqual(self.run_command(lock, b"job", command, 10)[0], 0)
        self.assertEqual(path.read_text(), direct * 2)

    def test_wrong_arguments(self) -> None:
        """They are errors of the user."""
        for command, ttl, says in (
            ("/no/program", 10, "/no/program cannot be run: No such file or directory"),
            ("true", 0.5, "a time to live of 1 second or more"),
            ("true", None, "a time to live of 1 second or more"),
        ):
            with self.assertRaises(ConfigurationError) as caught:
                self.run_command(lock, b"job", (command,), ttl)
            self.assertIn(says, str(caught.exception))
        self.assertIsNone(self.result_of(self.client.get("job")))

    def test_lost(self) -> None:
        """If the lock is lost, the command gets SIGTERM."""
        ready = Path(self.mktemp())
        waits: list[Callable[[], Ending]] = []
        ended: Deferred[Ending] = Deferred()

        def wait_later(wait: Callable[[], Ending]) -> Deferred[Ending]:
            waits.append(wait)
            return ended

        self.patch(threads, "deferToThread", wait_later)
        command = ("sh", "-c", f": > {ready}; exec sleep 60")
        running = Deferred.fromCoroutine(lock(self.client, Printer(False), b"job", command, 10))
        self.cluster.run(0.1)
        while not ready.exists():
            time.sleep(0.01)
        self.result_of(self.client.delete("job"))
        self.cluster.run(4.0)
        ending = waits[0]()
        self.assertEqual(ending, Ending(-signal.SIGTERM, True))
        ended.callback(ending)
        self.assertIn("deleted", str(self.failureResultOf(running, LockLost).value))


class RegisterTests(JobCase):
    def test_outage(self) -> None:
        """The key comes back, and the command runs to its own end. Then the key is deleted."""
        released: Deferred[None] = Deferred()
        self.patch(threads, "deferToThread", lambda wait: released.addCallback(lambda _: wait()))
        go = Path(self.mktemp())
        os.mkfifo(go)
        with go.open("r+b", buffering=0) as pipe:
            command = ("sh", "-c", f"read x < {go}; exit 7")
            work = register(self.client, Printer(False), b"web", b":80", command, 1)
            running = Deferred.fromCoroutine(work)
            self.cluster.run(0.5)
            first = self.version_of(b"web")
            with ExitStack() as cuts:
                for number in (1, 2, 3):
                    cuts.enter_context(self.cluster.network.cut(CLIENT_IP, ip_of(number)))
                self.cluster.run(3.0)
            self.cluster.run(3.0)
            record = self.result_of(self.client.get("web"))
            pipe.write(b"\n")
            released.callback(None)
        self.assertEqual((record.value, self.result_of(running)), (b":80", 7))
        self.assertGreater(record.version, first)
        self.assertIsNone(self.result_of(self.client.get("web")))

    def test_not_started(self) -> None:
        """A mistake leaves no key, and that of another process stays."""
        for command, ttl in (("/no/program", 10), ("true", 0.5)):
            with self.assertRaises(ConfigurationError):
                self.run_command(register, b"web", b":80", (command,), ttl)
        self.assertIsNotNone(self.result_of(self.client.add("web", ":81", ttl_seconds=60)))
        self.assertRaises(LockTaken, self.run_command, register, b"web", b":80", ("true",), 10, 0)
        self.assertEqual(self.result_of(self.client.get("web")).value, b":81")
