"""``kvcli`` as a shell sees it: arguments, help, exit codes."""

from __future__ import annotations

import gc
import inspect
import io
import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any
from unittest import mock

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist import errors, software
from kvtwist.cli import run
from kvtwist.cli.cluster import members
from kvtwist.cli.local import local
from kvtwist.cli.local.proxies import HTTP, REDIS
from kvtwist.cli.main import main
from kvtwist.cli.program import EXIT_CODES, Invocation, cli
from kvtwist.cli.run import exit_code_of, explain
from kvtwist.cli.show import Printer
from kvtwist.client import Client, Counted
from kvtwist.errors import KvtwistError
from kvtwist.node.limits import Limits
from kvtwist.testing.connections import SimulatedTransport
from kvtwist.wire.codecs.error_codec import read_error
from tests.cli.test_show import Console
from tests.cluster import CLIENT_IP, MemoryCluster

CHECKOUT = Path(__file__).resolve().parents[2]

Work = Callable[[Client, Printer], Coroutine[Any, Any, int]]

CODES = {
    errors.ConfigurationError: 2,
    errors.HelloRefused: 3,
    errors.StoreLocked: 2,
    errors.NotDone: 3,
    errors.DiskFull: 3,
    errors.Unavailable: 3,
    errors.NotSent: 3,
    errors.EngineUnavailable: 3,
    errors.Overloaded: 3,
    errors.Compacted: 3,
    errors.KeyLocked: 3,
    errors.LockTaken: 3,
    errors.JobExists: 3,
    errors.NotLeader: 3,
    errors.VersionMismatch: 1,
    errors.ConditionsFailed: 1,
    errors.SessionRefused: 3,
    errors.WrongGeneration: 3,
    errors.NotANumber: 4,
    errors.OutOfRange: 4,
    errors.Refused: 4,
    errors.Forbidden: 4,
    errors.TooLarge: 4,
    errors.DifferentTags: 4,
    errors.MalformedRequest: 4,
    errors.UnknownCommand: 4,
    errors.OutcomeUnknown: 5,
    errors.NoAnswer: 5,
    errors.NodeFault: 5,
}

OF_NO_KIND = {
    errors.HasLeft,
    errors.InvalidValue,
    errors.JobFailed,
    errors.KvtwistError,
    errors.LockLost,
    errors.ManyFailed,
    errors.StorageError,
    errors.StoreDamaged,
    errors.StoreFailed,
}
"""Exceptions that do not tell whether anything was done, or that clients never get."""

COMPLETE = {
    "put": ["k", "v"],
    "get": ["k"],
    "delete": ["k"],
    "cas": ["k", "v", "1"],
    "incr": ["k"],
    "touch": ["k", "30s"],
    "where": ["k"],
    "scan": ["k"],
    "count": ["k"],
    "du": ["k"],
    "export": ["k"],
    "import": [],
    "watch": ["k"],
    "queue list": ["q"],
    "queue show": ["q", "id"],
    "queue put": ["q", "v"],
    "queue retry": ["q", "id"],
    "queue cancel": ["q", "id"],
    "status": [],
    "ring": [],
    "events": [],
    "member list": [],
    "member decommission": ["n"],
    "member recommission": ["n"],
    "member remove": ["n"],
    "rebalance status": [],
    "rebalance pause": [],
    "rebalance resume": [],
    "cluster show": [],
    "cluster set": ["replicas", "3"],
}
"""The commands that use a cluster, with as few arguments as possible."""

TAKES_PREFIX = ("scan", "count", "du", "export", "queue list", "queue show")
"""These commands can do without their last argument."""

TAKES_NAMES = ("member decommission", "member recommission")
"""These commands take any number of arguments."""

SAYING = {
    "put": ["Write VALUE under KEY", "standard input"],
    "get": ["Print the value of KEY", "exit with 1", "--raw"],
    "delete": ["Delete KEY", "exit with 1", "--version", "--prefix"],
    "scan": ["Print all keys", "order of their bytes", "--keys-only", "--limit"],
    "count": ["number of keys", "--start", "--end"],
    "du": ["next level", "send no values", "--limit"],
    "export": ["JSON lines", "no backup"],
    "watch": ["each change of KEY", "Ctrl-C", "--prefix"],
    "import": ["kvcli export", "standard input", "new version"],
    "cas": ["only if KEY is at VERSION", "exits with 1", "does not exist"],
    "incr": ["Add to the number under KEY", "counts as 0", "exit code is 4", "--by"],
    "touch": ["Set the TTL of KEY", "exit with 1", "never"],
    "batch": ["atomically", "incr {cart:7}:items", "same hash tag"],
    "transaction": ["any keys atomically", "incr account:bob 30", "exit code is 1"],
    "lock": ["Run COMMAND", "KVTWIST_TOKEN", "Signals are forwarded", "exit code is 5", "--wait"],
    "register": ["while COMMAND runs", "does not end COMMAND", "--ttl", "--wait"],
    "queue": ["--prefix=app:", "Looking changes nothing"],
    "queue list": ["OLDEST", "--scan-all"],
    "queue show": ["--state", "--limit"],
    "queue put": ["standard input", "--id", "--delay"],
    "queue retry": ["keeps its id", "--all"],
    "queue cancel": ["in any state"],
    "queue metrics": ["/metrics", "503", "--listen"],
    "where": ["where KEY is stored", "partition", "owner", "tag", "quorum", "LAG"],
    "status": [
        "members",
        "LAG",
        "even if a member is down",
        "with 3 if one is not",
        "--partitions",
        "--wait",
    ],
    "top": ["busiest callers", "admin", "--by", "--callers", "counts once"],
    "ring": ["Draw the ring", "--without NAME", "nothing changes"],
    "member": ["To add a member", "--join", "--replace"],
    "member list": ["NOT HEARD BY", "TO COME", "lost"],
    "member decommission": ["get their replicas first", "--wait", "cancels", "Exits with 4"],
    "member recommission": ["Cancel the decommissioning"],
    "member remove": ["gone for good", "Exits with 4"],
    "rebalance": ["which replicas move"],
    "rebalance status": ["time left", "estimate"],
    "rebalance pause": ["Those under way go on"],
    "rebalance resume": ["Move and repair"],
    "cluster": ["settings of the cluster"],
    "cluster show": ["can change"],
    "cluster set": ["replace-after", "seconds", "rate"],
    "cert": ["let nodes and clients in", "never copy it to a server"],
    "cert init": ["a new CA", "ca.pem"],
    "cert node": ["is its --id", "the node may move", "can read and change all data"],
    "cert admin": ["make backups"],
    "cert client": ["read and write all keys", "several times"],
    "cert revoke": ["close their connections at once", "make the new one afterwards"],
    "cert revoked": ["have not confirmed"],
    "cert show": ["serial number"],
    "events": ["event timeline", "--follow", "--details", "one object on each line"],
    "bench": ["Measure the rate", "OVERWRITTEN", "Exits with 0", "--in-flight"],
    "backup": ["Write all data", "shows one moment", "differ", "--force", "Exits with 3"],
    "restore": ["new node's data directory", "each initial member", "same FILE", "Exits with 1"],
    "salvage": ["surviving data directories", "Stop all nodes first", "newest log", "Exits with 3"],
    "migrate": ["release 0.0", "Stop all nodes first", "DIR/format-2", "--lost", "Exits with 3"],
    "check": ["Verify a backup", "data directory", "Exits with 0", "with 3 if a running node"],
    "local": ["Start a cluster of N nodes", "memory only", "Ctrl-C", "--port", "--fresh"],
    "shell": ["one connection", "Ctrl-D", "kvcli shell < FILE", "At any other error it stops"],
    "help": ["Show the help of COMMAND"],
}


ONE_KEY = b'{"key": "k", "value": "v"}\n'
NODE_1 = ("--insecure", "--peers=10.0.0.1:8001")


def keep_signals(test: SynchronousTestCase) -> None:
    """Restore this process's signal handlers after *test*."""
    for number in (signal.SIGINT, signal.SIGTERM):
        test.addCleanup(signal.signal, number, signal.getsignal(number))


class CommandLineTestCase(SynchronousTestCase):
    """Runs `main` as the console script does."""

    def kvcli(
        self,
        *arguments: str,
        stdin: bytes = b"",
        environ: dict[str, str] | None = None,
        closed: str = "",
    ) -> tuple[int, str, str]:
        """Run ``kvcli`` once. Return its exit code, standard output and standard error.

        :param closed: the name of a standard stream that the shell has closed.
        """
        console = Console(self)
        keep_signals(self)
        self.addCleanup(gc.unfreeze)
        self.patch(sys, "stdin", io.TextIOWrapper(io.BytesIO(stdin)))
        self.patch(sys, "argv", ["kvcli", *arguments])
        if closed:
            self.patch(sys, closed, None)
        without = {key: value for key, value in os.environ.items() if key != "KVTWIST_PEERS"}
        with mock.patch.dict(os.environ, without | (environ or {}), clear=True):
            try:
                main()
            except SystemExit as exit_:
                code = exit_.code
            else:
                code = 0
        assert isinstance(code, int), code
        return code, console.out, console.err

    def assert_usage_error(self, *arguments: str, says: str) -> None:
        """Check for exit code 2 and one line on standard error that contains *says*."""
        code, out, err = self.kvcli(*arguments)
        self.assertEqual((code, out), (2, ""), arguments)
        self.assertEqual(err.count("\n"), 1, err)
        self.assertTrue(err.startswith("kvcli: "), err)
        self.assertIn(says, err)


class HelpTests(CommandLineTestCase):
    """``--help`` and ``--version``."""

    def test_every_command_is_described(self) -> None:
        """The help lists every command with a description."""
        self.assertEqual({name for name in SAYING if " " not in name}, set(cli.commands))
        for option in ("--help", "-h"):
            code, out, err = self.kvcli(option)
            self.assertEqual((code, err), (0, ""))
            for name in cli.commands:
                self.assertRegex(out, rf"(?m)^  {name} +[A-Z]\w+ ")

    def test_commands_are_grouped(self) -> None:
        """A new command needs a section."""
        self.assertRegex(self.kvcli("--help")[1], r"Other commands:\n  help .*\n  shell .*\n\n")

    def test_exit_codes_are_described(self) -> None:
        """C1: the help explains "not done" and "unknown"."""
        _, out, _ = self.kvcli("--help")
        for code in range(6):
            self.assertRegex(out, rf"(?m)^ +{code}  \w")
        self.assertEqual(EXIT_CODES.count("unknown"), 1)
        self.assertRegex(out, "5  the outcome of a write is unknown")
        self.assertRegex(out, "3  unavailable; certainly not done")

    def test_options_are_described(self) -> None:
        """The help explains how to give the cluster's address."""
        _, out, _ = self.kvcli("--help")
        for part in ("--peers", "KVTWIST_PEERS", ":8001", "--timeout", "--json"):
            self.assertIn(part, out)

    def test_each_command(self) -> None:
        """The help of each command has its important facts."""
        for name, parts in SAYING.items():
            code, out, err = self.kvcli(*name.split(), "--help")
            self.assertEqual((code, err), (0, ""))
            self.assertIn(f"Usage: kvcli {name} ", out)
            for part in parts:
                self.assertIn(part, " ".join(out.split()), name)

    def test_help_fits_a_terminal(self) -> None:
        """No line of the help is wider than a terminal."""
        for arguments in ([], *(name.split() for name in SAYING)):
            _, out, _ = self.kvcli(*arguments, "--help")
            self.assertLessEqual(max(map(len, out.splitlines())), 100, arguments)

    def test_summaries_fit_a_terminal(self) -> None:
        """The summary of each command is complete."""
        _, out, _ = self.kvcli("--help", environ={"COLUMNS": "80"})
        self.assertNotRegex(out, r"(?m)^  [a-z]+ .*\.\.\.$")

    def test_help_is_a_command_too(self) -> None:
        """``kvcli help`` shows the same as ``kvcli --help``."""
        self.assertEqual(self.kvcli("help"), self.kvcli("--help"))
        self.assertEqual(self.kvcli("help", "put"), self.kvcli("put", "--help"))
        listing = self.kvcli("member", "list", "--help")
        self.assertEqual(self.kvcli("help", "member", "list"), listing)
        self.assert_usage_error("help", "nope", says="No such command")

    def test_completion(self) -> None:
        """Shell completion works with the command from the help."""
        _, out, _ = self.kvcli("--help")
        self.assertIn('eval "$(_KVCLI_COMPLETE=bash_source kvcli)"', out)
        words = {"COMP_WORDS": "kvcli st", "COMP_CWORD": "1"}
        environ = {"_KVCLI_COMPLETE": "bash_complete", **words}
        self.assertEqual(self.kvcli(environ=environ), (0, "plain,status\n", ""))

    def test_nothing_given(self) -> None:
        """``kvcli`` alone prints the help."""
        _, help_text, _ = self.kvcli("--help")
        code, out, err = self.kvcli()
        self.assertIn(code, (0, 2))
        self.assertEqual((out + err).strip(), help_text.strip())
        _, help_text, _ = self.kvcli("member", "--help")
        self.assertEqual(self.kvcli("member"), (2, "", help_text))

    def test_version(self) -> None:
        """``--version`` prints the version of kvtwist."""
        self.assertEqual(self.kvcli("--version"), (0, f"kvcli, version {software()}\n", ""))

    def test_help_imports_little(self) -> None:
        """Help and shell completion import neither Twisted nor the modules of nodes, so they are
        fast."""
        program = (
            "import sys\n"
            "from kvtwist.cli.main import main\n"
            f"for name in ('', *{list(SAYING)!r}):\n"
            "    sys.argv[1:] = [*name.split(), '--help']\n"
            "    main()\n"
            "needless = ('twisted', 'kvtwist.core.raft')\n"
            "loaded = sorted(name for name in sys.modules if name.startswith(needless))\n"
            "assert not loaded, loaded\n"
        )
        done = subprocess.run(
            [sys.executable, "-c", program],
            cwd=CHECKOUT,
            capture_output=True,
            text=True,
            check=False,
            timeout=600,
        )
        self.assertEqual((done.returncode, done.stderr), (0, ""))


class UsageTests(CommandLineTestCase):
    """Wrong command lines."""

    def setUp(self) -> None:
        """Make sure that no command starts a reactor."""
        self.patch(Invocation, "run", self.fail)
        self.patch(local, "run_local", self.fail)

    def test_a_group_without_a_command(self) -> None:
        for name in ("cert", "cluster", "member", "queue", "rebalance"):
            code, out, err = self.kvcli(name)
            self.assertEqual((code, out), (2, ""))
            self.assertTrue(err.startswith(f"Usage: kvcli {name} "), err)

    def test_unknown_command(self) -> None:
        """An unknown command is one line of error."""
        self.assert_usage_error("gte", "k", says="No such command. Did you mean 'get'?")

    def test_commands_of_other_programs(self) -> None:
        """For a command of another store, such as ``set``, the error names ours."""
        for typed, nearest in (("set", "put"), ("del", "delete"), ("ping", "status")):
            self.assert_usage_error(typed, "k", says=f"the nearest is 'kvcli {nearest}")
        for typed in ("ls", "keys", "members"):
            self.assert_usage_error(typed, says="the nearest is 'kvcli ")

    def test_a_value_that_looks_like_an_option(self) -> None:
        """For an unknown option such as -x, the error explains how to write a value with a dash."""
        self.assert_usage_error("put", "temp", "-x", says="write -- before")
        self.assert_usage_error("cas", "temp", "-x", "0", says="write -- before")
        code, _, err = self.kvcli("status", "--nope")
        self.assertEqual((code, "write --" in err), (2, False), err)

    def test_unknown_option(self) -> None:
        """An unknown option is an error."""
        self.assert_usage_error("--pers=:1", "get", "k", says="--pers")
        for name, arguments in COMPLETE.items():
            has_value = "v" in arguments or name == "cluster set"
            says = "no such option" if has_value else "No such option '--nope'"
            self.assert_usage_error(*name.split(), "--nope", *arguments, says=says)

    def test_missing_argument(self) -> None:
        """A missing argument is an error."""
        for name, arguments in COMPLETE.items():
            for count in range(len(arguments) - (name in TAKES_PREFIX)):
                given = arguments[:count]
                self.assert_usage_error(*name.split(), *given, says="Missing argument")

    def test_one_argument_too_many(self) -> None:
        """An additional argument is an error, so no value is stored in part."""
        for name, arguments in COMPLETE.items():
            if name not in TAKES_NAMES:
                says = {"incr": "'[N]'", "import": "more"}.get(name, "1 extra argument")
                self.assert_usage_error(*name.split(), *arguments, "more", says=says)

    def test_settings_of_a_local_cluster(self) -> None:
        """Impossible settings are reported once, and no node starts."""
        self.assert_usage_error("local", "--partitions=3", says="power of two")
        self.assert_usage_error("local", "--replicas=99", says="1 to 64")
        self.assert_usage_error("local", "--evictable-bytes-max=256", says="Write a unit")
        self.assert_usage_error("local", "--memory", "--evictable-bytes-max=1GiB", says="be under")

    def test_says_where_help_is(self) -> None:
        """Each usage error names the command that shows the help."""
        self.assert_usage_error("put", "k", says="(see kvcli put --help)")
        self.assert_usage_error("nope", says="(see kvcli --help)")

    def test_waiting(self) -> None:
        """``--timeout`` behind a command limits only ``--wait``."""
        for command in ("status", "member decommission n"):
            self.assert_usage_error(*command.split(), "--timeout=5", says="needs --wait")

    def test_settings_of_the_cluster(self) -> None:
        """A setting must exist, and have a value from 1 on."""
        self.assert_usage_error("cluster", "set", "partitions", "3", says="'replicas'")
        self.assert_usage_error("cluster", "set", "replicas", "0", says="not in the range")

    def test_versions(self) -> None:
        """An impossible version is refused before the request is sent."""
        for version in ("-1", "x", "1.5", ""):
            self.assert_usage_error("cas", "--", "k", "v", version, says="VERSION")
        for version in ("0", "-1", "x"):
            self.assert_usage_error("delete", "k", f"--version={version}", says="--version")

    def test_versions_that_no_key_has(self) -> None:
        """A version beyond 2^63 - 1 is a usage error. It was a traceback, and exit code 1."""
        beyond = str(1 << 63)
        self.assert_usage_error("cas", "k", "v", beyond, says="is not in the range")
        self.assert_usage_error("delete", "k", f"--version={beyond}", says="is not in the range")

    def test_no_standard_input(self) -> None:
        """If standard input is closed, reading a value from it is one line of error."""
        self.assertEqual(
            self.kvcli("put", "k", "-", closed="stdin"),
            (2, "", "kvcli: cannot read the input: standard input is closed\n"),
        )

    def test_timeouts(self) -> None:
        """A timeout must be a positive, finite number."""
        for seconds in ("0", "-1", "x", "nan"):
            self.assert_usage_error(f"--timeout={seconds}", "get", "k", says="--timeout")

    def test_local(self) -> None:
        """Ports over 65535 are refused before any node starts."""
        self.assert_usage_error("local", "0", says="not in the range")
        self.assert_usage_error("local", "65", says="not in the range")
        self.assert_usage_error("local", "x", says="not a valid integer")
        self.assert_usage_error("local", "--port=0", says="--port")
        self.assert_usage_error("local", "--port=65536", says="--port")
        self.assert_usage_error("local", "3", "--port=65534", says="65534")


class PassedOnTests(CommandLineTestCase):
    """Arguments and options reach the client."""

    def session_of(self, *arguments: str, peers: str | None = None) -> Invocation:
        """Return the invocation of a command, in an environment with *peers*."""
        sessions: list[Invocation] = []
        self.patch(Invocation, "run", lambda session, *_, **__: sessions.append(session))
        environ = {} if peers is None else {"KVTWIST_PEERS": peers}
        self.assertEqual(self.kvcli(*arguments, stdin=ONE_KEY, environ=environ), (0, "", ""))
        (session,) = sessions
        return session

    def calls_of(self, *arguments: str, stdin: bytes = b"") -> mock.Mock:
        """Return the mocked client of a command. Each of its methods returns 7."""
        client = mock.Mock()
        for method in ("put", "get", "delete", "compare_and_set", "touch"):
            getattr(client, method).side_effect = _seven
        client.increment.side_effect = _counted

        def run_it(
            session: Invocation, work: Work, is_write: bool = False, advice: str = ""
        ) -> None:
            with self.assertRaises(StopIteration):
                work(client, Printer(as_json=True)).send(None)

        self.patch(Invocation, "run", run_it)
        code, _, err = self.kvcli(*arguments, stdin=stdin)
        self.assertEqual((code, err), (0, ""))
        return client

    def test_defaults(self) -> None:
        """Without options, the client uses this machine and a timeout of 5 s."""
        session = self.session_of("get", "k")
        self.assertEqual((session.peers, session.timeout_seconds), (":8001", 5.0))
        self.assertFalse(session.printer.as_json)

    def test_options(self) -> None:
        """``--peers``, ``--timeout`` and ``--json`` are used."""
        session = self.session_of("--peers=:1,:2", "--timeout=0.5", "--json", "get", "k")
        self.assertEqual((session.peers, session.timeout_seconds), (":1,:2", 0.5))
        self.assertTrue(session.printer.as_json)

    def test_options_after_the_command(self) -> None:
        """Global options work anywhere before ``--``, unless the command has one of that name."""
        for name, arguments in COMPLETE.items():
            session = self.session_of("--peers=:1", *name.split(), "--peers", ":2", *arguments)
            self.assertEqual(session.peers, ":2")
        self.assertEqual(self.session_of("GET", "k", "--timeout", "1m").timeout_seconds, 60)
        self.assertEqual(self.session_of("status", "--wait", "--timeout=1m").timeout_seconds, 5)
        self.assertEqual(self.session_of("put", "--", "k", "--peers=:2").peers, ":8001")
        self.assertEqual(self.session_of("watch", "--prefix", "--peers=:2").peers, ":8001")
        self.assert_usage_error("register", "k", "v", "curl", "--insecure", says="write -- before")
        self.assert_usage_error("lock", "k", "curl", "--insecure", says="write -- before")
        self.assert_usage_error("get", "k", "--peers", says="requires an argument")

    def test_units_of_settings(self) -> None:
        """Durations and sizes reach the cluster as seconds and bytes."""
        change = mock.AsyncMock(return_value=0)
        self.patch(members, "change_setting", change)
        for setting, text, value in (("replace-after", "10m", 600), ("rate", "32MiB/s", 32 << 20)):
            self.calls_of("cluster", "set", setting, text)
            self.assertEqual(change.call_args.args[-2:], (setting, value))
        self.assert_usage_error("cluster", "set", "replace-after", "1.5", says="whole seconds")
        self.assert_usage_error("cluster", "set", "replicas", "3s", says="not a valid integer")

    def test_environment(self) -> None:
        """``KVTWIST_PEERS`` sets the peers."""
        for name, arguments in COMPLETE.items():
            session = self.session_of(*name.split(), *arguments, peers=":4,:5")
            self.assertEqual(session.peers, ":4,:5")

    def test_option_over_environment(self) -> None:
        """``--peers`` takes precedence over ``KVTWIST_PEERS``."""
        session = self.session_of("--peers=:6", "get", "k", peers=":4,:5")
        self.assertEqual(session.peers, ":6")

    def test_empty_environment(self) -> None:
        """An empty ``KVTWIST_PEERS`` means the default."""
        self.assertEqual(self.session_of("get", "k", peers="").peers, ":8001")

    def test_json_behind_the_command(self) -> None:
        """``--json`` also works after the command."""
        for name, arguments in COMPLETE.items():
            command = (*name.split(), *arguments)
            self.assertTrue(self.session_of(*command, "--json").printer.as_json)
            self.assertFalse(self.session_of(*command).printer.as_json)

    def test_bytes_of_arguments(self) -> None:
        """Keys and values that are not UTF-8 arrive unchanged."""
        client = self.calls_of("put", os.fsdecode(b"\xff\x80"), "caf\u00e9")
        client.put.assert_called_once_with(
            b"\xff\x80", "caf\u00e9".encode(), ttl_seconds=None, keep_ttl=False
        )

    def test_empty_arguments(self) -> None:
        """An empty value can be written."""
        self.calls_of("put", "k", "").put.assert_called_once_with(
            b"k", b"", ttl_seconds=None, keep_ttl=False
        )

    def test_value_from_standard_input(self) -> None:
        """The value ``-`` is read from standard input, byte for byte."""
        data = b"\x00\xff\r\n-"
        client = self.calls_of("put", "k", "-", stdin=data)
        client.put.assert_called_once_with(b"k", data, ttl_seconds=None, keep_ttl=False)
        client = self.calls_of("cas", "k", "-", "3", stdin=data)
        client.compare_and_set.assert_called_once_with(
            b"k", data, 3, ttl_seconds=None, keep_ttl=False
        )

    def test_key_is_never_standard_input(self) -> None:
        """The key ``-`` is only a dash."""
        client = self.calls_of("put", "-", "v", stdin=b"x")
        client.put.assert_called_once_with(b"-", b"v", ttl_seconds=None, keep_ttl=False)

    def test_dashes(self) -> None:
        """A value such as -1 can be written after ``--``."""
        client = self.calls_of("put", "--", "-k", "-1")
        client.put.assert_called_once_with(b"-k", b"-1", ttl_seconds=None, keep_ttl=False)

    def test_versions(self) -> None:
        """Versions reach the client."""
        client = self.calls_of("cas", "k", "v", "0")
        client.compare_and_set.assert_called_once_with(
            b"k", b"v", 0, ttl_seconds=None, keep_ttl=False
        )
        client = self.calls_of("cas", "k", "v", str((1 << 63) - 1))
        client.compare_and_set.assert_called_once_with(
            b"k", b"v", (1 << 63) - 1, ttl_seconds=None, keep_ttl=False
        )
        client = self.calls_of("delete", "k", "--version=9")
        client.delete.assert_called_once_with(b"k", version=9)
        self.calls_of("delete", "k").delete.assert_called_once_with(b"k", version=None)

    def test_times(self) -> None:
        """Times to live reach the client in seconds."""
        for text, seconds in (
            ("500ms", 0.5),
            ("30s", 30),
            ("1.5m", 90),
            ("2h", 7200),
            ("7d", 604_800),
            ("never", None),
            ("90", 90),
            ("1h30m", 5400),
            ("30M", 1800),
        ):
            client = self.calls_of("put", "k", "v", "--ttl", text)
            client.put.assert_called_once_with(b"k", b"v", ttl_seconds=seconds, keep_ttl=False)
            client = self.calls_of("touch", "k", text)
            client.touch.assert_called_once_with(b"k", seconds, version=None)
        for wrong in ("", "0", "0s", "-1s", "1y", "nan", "1e30s", "9" * 15 + "d", "\u0665s"):
            self.assert_usage_error("put", "k", "v", f"--ttl={wrong}", says="no duration")
            self.assert_usage_error("touch", "--", "k", wrong, says="no duration")

    def test_increments(self) -> None:
        """``--by`` reaches the client, in the range of a counter."""
        for arguments, delta in (
            ((), 1),
            (("--by", "-3"), -3),
            (("2",), 2),
            (("-2",), -2),
            ((f"--by={-(1 << 63)}",), -(1 << 63)),
            ((f"--by={(1 << 63) - 1}",), (1 << 63) - 1),
        ):
            client = self.calls_of("incr", "k", *arguments)
            client.increment.assert_called_once_with(b"k", delta, ttl_seconds=None)
        for wrong in ("1.5", "x", "", str(1 << 63)):
            self.assert_usage_error("incr", "k", f"--by={wrong}", says="--by")
        self.assert_usage_error("incr", "k", "2", "--by=1", says="exclude each other")
        both = "delete", "--prefix=a", "--helper-keys", "--no-helper-keys"
        for last in ("--yes", "--dry-run"):
            self.assert_usage_error(*both, last, says="exclude each other")

    def test_local(self) -> None:
        """The options of ``kvcli local`` reach the cluster."""
        run_local = mock.Mock()
        self.patch(local, "run_local", run_local)
        self.assertEqual(self.kvcli("local"), (0, "", ""))
        options = ("--port=65531", "--memory", "--verbose", "--fresh", "--dashboard-port=0")
        options += ("--evictable-bytes-max=1MiB",)
        self.assertEqual(
            self.kvcli("local", "5", *options, "--replicas=5", "--partitions=16"), (0, "", "")
        )
        self.assertEqual(self.kvcli("local", "--redis"), (0, "", ""))
        flags = ("in_memory", "is_fresh", "verbose")
        usual, others = ({"groups": None, **dict.fromkeys(flags, each)} for each in (False, True))
        usual["evictable_bytes_max"], others["evictable_bytes_max"] = None, 1 << 20
        given = {"replicas": 5, "partitions": 16}
        expected = [
            mock.call(None, 8001, {}, mock.ANY, page_port=8101, proxies={}, **usual),
            mock.call(5, 65531, given, mock.ANY, page_port=0, proxies={}, **others),
            mock.call(None, 8001, {}, mock.ANY, page_port=8101, proxies={REDIS: 6379}, **usual),
        ]
        self.assertEqual(run_local.mock_calls, expected)

    def test_local_http(self) -> None:
        """``--http`` starts the proxy, and takes no value."""
        run_local = mock.Mock()
        self.patch(local, "run_local", run_local)
        for words, page_port, proxies in (
            ("3 --http", 8101, {HTTP: 8500}),
            ("--http --redis 3", 8101, {HTTP: 8500, REDIS: 6379}),
            ("--http --dashboard-port 7", 7, {HTTP: 8500}),
            ("--http-port 9 --dashboard-port=0", 0, {HTTP: 9}),
            ("--http 3", 8101, {HTTP: 8500}),
        ):
            status, _, said = self.kvcli("local", *words.split())
            got = run_local.call_args.kwargs
            self.assertEqual((status, got["page_port"], got["proxies"]), (0, page_port, proxies))
            self.assertEqual(said, "")
        self.assert_usage_error("local", "--http=9000", says="does not take a value")
        self.assert_usage_error("local", "--http", "9000", says="'[N]': it is not in the range")


async def _counted(*_: object, **__: object) -> Counted:
    return Counted(version=7, number=7)


async def _seven(*_: object, **__: object) -> int:
    return 7


class ExitCodeTests(CommandLineTestCase):
    """The exit code tells a script the outcome of its request."""

    def test_every_exception(self) -> None:
        """C1: each exception has the right exit code."""
        every = {
            kind
            for _, kind in inspect.getmembers(errors, inspect.isclass)
            if issubclass(kind, KvtwistError)
        }
        self.assertEqual(set(CODES) | OF_NO_KIND, every)
        for kind, code in CODES.items():
            self.assertEqual(exit_code_of(kind("why")), code, kind.__name__)

    def test_a_signal_while_the_result_is_printed(self):
        script = (
            "import signal\n"
            "from kvtwist.cli import program, signals\n"
            "@program.cli.command()\n"
            "def late():\n"
            "    signal.signal(signal.SIGINT, signal.SIG_DFL)\n"
            "    signals.Interruption(signals.interrupt)\n"
            "    signal.raise_signal(signal.SIGINT)\n"
            "program.run_command()"
        )
        done = subprocess.run((sys.executable, "-c", script, "late"), capture_output=True)
        self.assertEqual(done.returncode, -signal.SIGINT, done.stderr)

    def test_exceptions_to_come(self) -> None:
        """A new exception has the exit code of its base class."""

        class Newer(errors.Refused):
            pass

        self.assertEqual(exit_code_of(Newer()), 4)

    def test_only_certain_failures_are_called_not_done(self) -> None:
        """C1: an unknown failure is never reported as "not done"."""

        class Unclassified(KvtwistError):
            pass

        for kind in (*OF_NO_KIND, Unclassified):
            self.assertEqual(exit_code_of(kind()), 5, kind.__name__)


class RunTests(CommandLineTestCase):
    """Whole commands, with a simulated network instead of the reactor."""

    def setUp(self) -> None:
        """Start a cluster."""
        self.cluster = MemoryCluster(3, limits=Limits(key_bytes_max=9, value_bytes_max=20))
        self.cluster.found()
        self.patch(run, "run", self.run_work)

    def run_work(self, work: Callable[[Any], Coroutine[Any, Any, int]]) -> None:
        """Replaces `run.run`."""
        network = self.cluster.network
        sys.exit(network.result_of(Deferred.fromCoroutine(work(network.host(CLIENT_IP)))))

    def run_at(self, number: int, *arguments: str) -> tuple[int, str, str]:
        """Run one command. The client knows only node-*number*."""
        return self.kvcli("--insecure", f"--peers=10.0.0.{number}:8001", *arguments)

    def test_done(self) -> None:
        """A value that was put through one node can be read through another."""
        self.assertEqual(self.run_at(1, "put", "k", "v"), (0, "", ""))
        self.assertEqual(self.run_at(2, "get", "k"), (0, "v\n", ""))
        self.assertEqual(self.run_at(3, "delete", "k"), (0, "", ""))

    def test_closed_streams(self) -> None:
        """With closed standard streams, a write still ends with 0."""
        for closed in ("stdout", "stderr"):
            self.assertEqual(
                self.kvcli("--insecure", "--peers=10.0.0.1:8001", "put", "k", "v", closed=closed),
                (0, "", ""),
            )
        code, _, _ = self.kvcli(
            "--insecure", "--peers=10.0.0.1:8001", "get", "none", closed="stderr"
        )
        self.assertEqual(code, 1)

    def test_not_found(self) -> None:
        """A missing key is exit code 1."""
        self.assertEqual(self.run_at(1, "get", "k"), (1, "", "kvcli: k: not found\n"))
        self.assertEqual(self.run_at(1, "delete", "k"), (1, "", "kvcli: k: not found\n"))

    def test_failed_comparison(self) -> None:
        """C4: a failed compare-and-set is exit code 1."""
        code, out, err = self.run_at(1, "cas", "k", "v", "5")
        self.assertEqual((code, out), (1, ""))
        self.assertEqual(err.count("\n"), 1)
        self.assertIn("does not exist", err)

    def test_refused(self) -> None:
        """A value over the limit is exit code 4."""
        code, out, err = self.run_at(1, "put", "k", "v" * 21)
        self.assertEqual((code, out), (4, ""))
        self.assertEqual(err.count("\n"), 1)
        self.assertIn("value_bytes_max=20", err)

    def test_unavailable(self) -> None:
        """A cluster that is down is exit code 3, with one line of error."""
        code, out, err = self.run_at(9, "--timeout=1", "put", "k", "v")
        self.assertEqual((code, out), (3, ""))
        self.assertEqual(err.count("\n"), 1)
        self.assertIn("10.0.0.9:8001", err)

    def test_timeout(self) -> None:
        """``--timeout`` limits the time of a request."""
        clock = self.cluster.network.clock
        for seconds in (2, 20):
            began = clock.now
            self.run_at(9, f"--timeout={seconds}", "put", "k", "v")
            self.assertTrue(seconds <= clock.now - began < seconds + 1.5)

    def test_unreadable_peers(self) -> None:
        """A typing error in ``--peers`` is exit code 2."""
        for peers in ("nonsense", ",:8001", ":1,:1", ":0", ":1 :2", "http://a:1"):
            code, out, err = self.kvcli(f"--peers={peers}", "get", "k")
            self.assertEqual((code, out, err.count("\n")), (2, "", 1), err)

    def test_outcome_unknown(self) -> None:
        """C1: a write without an answer is exit code 5."""
        key = self.cluster.key_of(1)
        self.assertEqual(self.run_at(1, "put", key, "v"), (0, "", ""))

        async def lose(client: Client, printer: Printer) -> int:
            del printer
            await client.get(key)
            with self.cluster.network.cut("10.0.0.1", CLIENT_IP):
                await client.put(key, "w")
            return 0

        with self.assertRaises(SystemExit) as caught:
            Invocation("10.0.0.1:8001", 2.0, Printer(as_json=False), insecure=True).run(lose)
        self.assertEqual(caught.exception.code, 5)

    def interrupt_at(self, written: bytes) -> None:
        """Send SIGTERM to this process when the client sends *written*."""

        def overhear(transport: SimulatedTransport, data: bytes) -> None:
            if transport.host.ip == CLIENT_IP and written in data:
                self.cluster.network.overhear = lambda transport, data: None
                signal.raise_signal(signal.SIGTERM)

        self.cluster.network.overhear = overhear

    def test_interrupted_before_the_write(self) -> None:
        """A signal before the write is sent ends the process by that signal, and nothing is
        written."""
        self.patch(run, "end_by", lambda number: sys.exit(128 + number))
        for line in ("put k v", "cas k v 0", "delete k", "incr k"):
            signal.signal(signal.SIGTERM, signal.SIG_DFL)  # the default in a new process
            self.interrupt_at(b"Hello")
            self.assertEqual(self.run_at(1, *line.split()), (143, "", ""))
        self.assertEqual(self.run_at(1, "get", "k")[0], 1)

    def test_interrupted_after_the_write(self) -> None:
        """C1: after a signal during the write, the outcome is unknown."""
        self.interrupt_at(b"a value")
        code, out, err = self.run_at(1, "put", "k", "a value")
        self.assertEqual((code, out, err.count("\n")), (5, "", 1))
        self.assertIn("interrupted: the outcome of the write is unknown, and it may still", err)

    def test_interrupted_while_the_answer_comes(self) -> None:
        """If the signal comes together with the answer, the outcome is reported as unknown."""

        async def write(client: Client, printer: Printer) -> int:
            del printer
            await client.put("k", "v")
            signal.raise_signal(signal.SIGINT)
            return 0

        keep_signals(self)
        console = Console(self)
        with self.assertRaises(SystemExit) as caught:
            Invocation("10.0.0.1:8001", 2.0, Printer(as_json=False), insecure=True).run(
                write, is_write=True
            )
        self.assertEqual(caught.exception.code, 5)
        self.assertIn(errors.OutcomeUnknown().advice, console.err)

    def test_json(self) -> None:
        """``--json`` prints one object, also for errors."""
        code, out, err = self.run_at(1, "put", "k", "v", "--json")
        self.assertEqual((code, err), (0, ""))
        version = json.loads(out)["version"]
        code, out, err = self.run_at(1, "--json", "get", "k")
        self.assertEqual((code, err), (0, ""))
        self.assertEqual(json.loads(out), {"key": "k", "value": "v", "version": version})

    def test_shows_the_cluster(self) -> None:
        """``where``, ``status`` and ``ring`` work as whole commands."""
        for name, expected in (("status", "node-3"), ("ring", "node-3"), ("where", "partition")):
            arguments = ["k"] if name == "where" else []
            code, out, err = self.run_at(2, name, *arguments)
            self.assertEqual((code, err), (0, ""))
            self.assertIn(expected, out)


class UnknownOutcomeTests(SynchronousTestCase):
    """C1: the message "no answer" comes with an explanation."""

    def test_what_to_do(self) -> None:
        """No wording of a node, or of the network, keeps it from being said."""
        deposed = read_error(b"OUTCOME_UNKNOWN", b"the leader was deposed")
        for error in (errors.NoAnswer("no answer within 1 s"), errors.NoAnswer("unknown"), deposed):
            self.assertEqual(explain(error), f"{error}: {errors.OutcomeUnknown().advice}")
        self.assertEqual(explain(errors.OutcomeUnknown("ask again", advice="")), "ask again")
        self.assertEqual(explain(errors.Unavailable("nobody")), "nobody")
