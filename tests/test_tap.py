"""``twistd kvnode``: its command line, its files, its clock, and its end."""

from __future__ import annotations

import atexit
import io
import os
import shutil
import signal
import sys
import tempfile
import time
from dataclasses import fields
from pathlib import Path
from types import FrameType
from typing import Any
from unittest import mock

import twisted.internet
from twisted.internet.base import ReactorBase
from twisted.internet.defer import Deferred
from twisted.internet.error import ReactorNotRunning
from twisted.internet.task import Clock
from twisted.logger import capturedLogs
from twisted.scripts._twistd_unix import ServerOptions
from twisted.trial.unittest import SkipTest, SynchronousTestCase

from kvtwist import software
from kvtwist.core.address import Address
from kvtwist.daemon import exits, log
from kvtwist.errors import ConfigurationError
from kvtwist.node.limits import Limits
from kvtwist.service import Node, NodeConfig
from kvtwist.tap import NodeProcess, Options, makeService
from kvtwist.testing.network import Host
from kvtwist.wire.clock import elapsed_clock, make_monotonic
from tests.cluster import MemoryCluster

EXPLAINS = "(see twistd kvnode --help)"

MISTAKES: list[tuple[list[str], list[str]]] = [
    # the list of peers
    (
        ["--id=a", "--memory", "--peers=:8002,:8003"],
        ["127.0.0.1:8001", ":8002", "lacks", "list every node"],
    ),
    (["--id=a", "--memory", "--addr=:8004", "--peers=:8001,:8002"], ["127.0.0.1:8004", "lacks"]),
    (["--id=a", "--peers=:8001,:8001"], ["127.0.0.1:8001", "twice"]),
    (["--id=a", "--peers=:8001,localhost:8001"], ["127.0.0.1:8001", "twice"]),
    (["--id=a", "--peers="], ["''", "HOST:PORT"]),
    (["--id=a", "--peers=,:8001"], ["''", "HOST:PORT"]),
    (["--id=a", "--peers=:8001,nonsense"], ["'nonsense'", "HOST:PORT"]),
    (["--peers=:8001"], ["--peers needs --id"]),
    # joining
    (["--join=:8001"], ["--join needs --id"]),
    (["--id=a", "--replace"], ["--replace needs --join"]),
    (["--id=a", "--replace", "--peers=:8001"], ["--peers=127.0.0.1:8001 is this node itself"]),
    (["--id=a", "--join=:8002", "--memory"], ["in memory", "members are fixed"]),
    (["--id=a", "--join=:8001"], ["--join=127.0.0.1:8001 is this node itself", "--addr"]),
    (["--id=a", "--join=10.0.0.1:8001"], ["only programs on its own machine", "--advertise"]),
    # a wildcard
    (
        ["--id=a", "--insecure", "--addr=0.0.0.0:8001", "--peers=10.0.0.1:8001,10.0.0.2:8001"],
        ["--advertise=HOST:PORT"],
    ),
    (["--id=a", "--insecure", "--addr=[::]:8001", "--peers=[::]:8001"], ["--advertise=HOST:PORT"]),
    (["--advertise=0.0.0.0:8001"], ["--advertise=0.0.0.0:8001", "cannot be reached"]),
    (["--advertise=[::]:8001"], ["--advertise=[::]:8001", "cannot be reached"]),
    (
        ["--id=a", "--memory", "--advertise=10.0.0.9:8001", "--peers=:8001,:8002"],
        ["10.0.0.9:8001", "lacks"],
    ),
    # names and addresses
    (["--id="], ["--id is empty"]),
    (["--id=", "--peers=:8001"], ["--id is empty"]),
    (["--id=a/b"], ["'a/b'", "letters"]),
    (["--id=.."], ["'..'"]),
    (["--id=" + "x" * 65], ["64"]),
    (["--addr=nonsense"], ["'nonsense'", "HOST:PORT"]),
    (["--addr=:0"], ["':0'", "65535"]),
    (["--log=xml"], ["--log=xml", "text, json, journal"]),
    (["--http=8101"], ["'8101'", "HOST:PORT"]),
    (["--http=:8001"], ["--http=127.0.0.1:8001", "--addr", "another port"]),
    (["--addr=::1:8001"], ["'::1:8001'", "brackets"]),
    (["--advertise=8001"], ["'8001'", "HOST:PORT"]),
    # numbers
    (["--partitions=0"], ["--partitions=0", "from 1 on"]),
    (["--partitions=63"], ["--partitions=63", "power of two", "4096"]),
    (["--partitions=8192"], ["--partitions=8192", "power of two", "4096"]),
    (["--partitions=-64"], ["--partitions=-64"]),
    (["--partitions=many"], ["--partitions=many", "whole number"]),
    (["--partitions=1e3"], ["--partitions=1e3", "whole number"]),
    (["--replicas=0"], ["--replicas=0", "from 1 on"]),
    (["--replicas=65"], ["--replicas=65", "1 to 64"]),
    (["--replicas=all"], ["--replicas=all", "whole number"]),
    (["--value-bytes-max=-1"], ["--value-bytes-max=-1"]),
    (["--value-bytes-max=0"], ["--value-bytes-max=0"]),
    (["--data-bytes-max=1GiBs"], ["--data-bytes-max=1GiBs", "no size"]),
    (["--idle-seconds-max=1500ms"], ["--idle-seconds-max=1500ms", "whole seconds"]),
    (["--connections-max=1KiB"], ["--connections-max=1KiB", "whole number"]),
    # the form
    (["--nope"], ["--nope"]),
    (["--nope=1"], ["--nope"]),
    (["--id"], ["--id"]),
    (["node-1"], ["'node-1'", "options start with --"]),
    (["--id=a", "8001"], ["'8001'", "options start with --"]),
    (["-n"], ["-n is", "before kvnode"]),
    (["--logfile=a"], ["--logfile is", "before kvnode"]),
    (["--p=1"], ["--p"]),
]


class TapTestCase(SynchronousTestCase):
    """Captures standard error."""

    def setUp(self) -> None:
        self.stderr = io.StringIO()
        self.patch(sys, "__stderr__", self.stderr)

    def one_line(self) -> str:
        """Return the only line on standard error."""
        said = self.stderr.getvalue()
        self.assertTrue(said.startswith("kvnode: "), said)
        self.assertEqual((said.count("\n"), said[-1:]), (1, "\n"), said)
        return said.removeprefix("kvnode: ").rstrip("\n")


class OptionsTests(TapTestCase):
    """The command line."""

    def parse(self, *arguments: str) -> NodeConfig:
        """Return the configuration that *arguments* make."""
        options = Options()
        options.parseOptions(list(arguments))
        self.assertEqual(self.stderr.getvalue(), "")
        return options.config

    def mistake(self, *arguments: str) -> str:
        """Return the error about *arguments*. They must end the process with exit code 2."""
        self.stderr.seek(0)
        self.stderr.truncate()
        out, err = io.StringIO(), io.StringIO()
        with mock.patch.multiple(sys, stdout=out, stderr=err):
            try:
                Options().parseOptions(list(arguments))
            except SystemExit as exit_:
                self.assertEqual(exit_.code, 2, arguments)
            else:
                self.fail(f"{arguments} were taken")
        self.assertEqual((out.getvalue(), err.getvalue()), ("", ""), arguments)
        return self.one_line()

    def test_nothing_given(self) -> None:
        """By default, a node keeps its data on disk. So does an embedded one."""
        expected = NodeConfig(name="node-1", listen=Address("127.0.0.1", 8001))
        self.assertEqual(self.parse(), expected)
        self.assertEqual(expected.data_dir, Path("node-1.kvtwist").absolute())

    def test_where_data_is_kept(self) -> None:
        """``--data-dir`` and ``--memory`` decide where the data is."""
        given = self.parse("--data-dir=/var/lib/kv")
        self.assertEqual((given.data_dir, given.settings.durable), (Path("/var/lib/kv"), True))
        self.assertEqual(self.parse("--id=a").data_dir, Path("a.kvtwist").absolute())
        memory = self.parse("--memory")
        self.assertEqual((memory.data_dir, memory.settings.durable), (None, False))
        self.assertIn(
            "a node in memory has no data directory", self.mistake("--memory", "--data-dir=x")
        )
        self.assertIn("--data-dir is empty", self.mistake("--data-dir="))

    def test_a_cluster_version_that_no_rollback_needs(self):
        self.assertEqual(self.parse("--cluster-version-max=5").cluster_version_max, 5)
        self.assertIn("from 5 on", self.mistake("--cluster-version-max=4"))

    def test_zone(self) -> None:
        """A zone has a name like a node's. In memory there are no copies to keep apart."""
        self.assertEqual(self.parse("--zone=machine-1").zone, "machine-1")
        for zone in ("", "a b", "-", "x" * 65):
            self.assertIn(
                f"--zone={zone!r} cannot be a zone's name", self.mistake(f"--zone={zone}")
            )
        self.assertIn("leave out --zone or --memory", self.mistake("--zone=a", "--memory"))

    def test_three_nodes(self) -> None:
        """The command lines of the quick start work."""
        founders = tuple(Address("127.0.0.1", port) for port in (8001, 8002, 8003))
        for number in (1, 2, 3):
            config = self.parse(
                f"--id=node-{number}", f"--addr=:800{number}", "--peers=:8001,:8002,:8003"
            )
            self.assertEqual(config.name, f"node-{number}")
            self.assertEqual(config.listen, founders[number - 1])
            self.assertEqual(config.advertised_address, config.listen)
            self.assertEqual(config.founders, founders)

    def test_join(self) -> None:
        """A node can join a cluster, or replace a lost member."""
        config = self.parse("--id=node-4", "--addr=:8004", "--join=:8001,:8002")
        self.assertEqual([each.port for each in config.join], [8001, 8002])
        self.assertFalse(config.replace)
        self.assertTrue(self.parse("--id=b", "--addr=:8004", "--join=:8001", "--replace").replace)

    def test_separate_values(self) -> None:
        """``--id node-2`` means the same as ``--id=node-2``."""
        config = self.parse("--id", "node-2", "--addr", "[::1]:9000")
        self.assertEqual((config.name, config.listen), ("node-2", Address("::1", 9000)))

    def test_itself_in_another_spelling(self) -> None:
        """A node finds its own address in ``--peers``, also in another spelling."""
        for own in ("localhost:8001", "127.0.0.1:8001", " :8001"):
            self.assertEqual(len(self.parse("--id=a", f"--peers={own},:8002").founders), 2)
        self.parse("--id=a", "--addr=[0::1]:8001", "--peers=[::1]:8001,[::1]:8002")

    def test_a_node_that_returns(self) -> None:
        """A node that has data may be at an address that ``--peers`` lacks: it has moved."""
        directory = self.mktemp()
        Path(directory).mkdir()
        options = ("--id=a", "--addr=:9001", "--peers=:8001,:8002", f"--data-dir={directory}")
        self.assertEqual(self.parse(*options).listen.port, 9001)

    def test_other_machines(self) -> None:
        """A node can listen on all interfaces, and advertise one address."""
        config = self.parse(
            "--id=a",
            "--insecure",
            "--addr=0.0.0.0:8001",
            "--advertise=10.0.0.1:8001",
            "--peers=10.0.0.1:8001,db-2.example.org:8001",
        )
        self.assertEqual(config.listen, Address("0.0.0.0", 8001))
        self.assertEqual(config.advertised_address, Address("10.0.0.1", 8001))
        self.assertEqual(config.founders[1], Address("db-2.example.org", 8001))

    def test_wildcard_alone(self) -> None:
        """A single node can listen on all interfaces, for example in a container."""
        config = self.parse("--addr=0.0.0.0:8001", "--insecure")
        self.assertEqual(config.advertised_address, Address("127.0.0.1", 8001))

    def test_http(self) -> None:
        """A node opens an HTTP port only if it is told to."""
        self.assertIsNone(self.parse().http)
        self.assertEqual(self.parse("--http=:8101").http, Address("127.0.0.1", 8101))

    def test_partitions(self) -> None:
        """``--partitions`` reaches the cluster's settings."""
        self.assertEqual(self.parse().settings.partitions, 16)
        self.assertEqual(self.parse("--partitions=4096").settings.partitions, 4096)

    def test_replicas(self) -> None:
        """``--replicas`` reaches the cluster's settings."""
        self.assertEqual(self.parse().settings.replicas, 3)
        self.assertEqual(self.parse("--replicas=5").settings.replicas, 5)

    def test_limits(self) -> None:
        """Each limit has an option, which sets exactly this limit."""
        self.assertEqual(self.parse().limits, Limits())
        for at, each in enumerate(fields(Limits), start=100 << 20):
            option = each.name.replace("_", "-")
            value = 65535 if option == "key-bytes-max" else at
            self.assertEqual(
                self.parse(f"--{option}={value}").limits, Limits(**{each.name: value}), option
            )

    def test_units(self) -> None:
        limits = self.parse("--data-bytes-max=2GiB", "--idle-seconds-max=1h30m").limits
        self.assertEqual(limits, Limits(data_bytes_max=2 << 30, idle_seconds_max=5400))

    def test_bootstrap_wait(self) -> None:
        """Across machines, initial members listen for an existing cluster by default."""
        across = ("--id=a", "--insecure", "--addr=10.0.0.1:1", "--peers=10.0.0.1:1,10.0.0.2:1")
        self.assertEqual(self.parse(*across).bootstrap_wait_seconds, 5)
        self.assertEqual(self.parse(*across, "--bootstrap-wait=0").bootstrap_wait_seconds, 0)
        self.assertEqual(self.parse("--id=a", "--peers=:8001,:8002").bootstrap_wait_seconds, 0)

    def test_mistakes(self) -> None:
        """Each wrong option is one line that says what to do, with exit code 2."""
        for arguments, parts in MISTAKES:
            said = self.mistake(*arguments)
            for part in parts:
                self.assertIn(part, said, arguments)
            self.assertTrue(said.endswith(EXPLAINS), said)

    def test_number_names_its_option(self) -> None:
        """An error about a number names the option."""
        for option in (
            "partitions",
            "replicas",
            "key-bytes-max",
            "connections-max",
            "box-bytes-max",
        ):
            self.assertIn(option, self.mistake("--id=a", f"--{option}=x"))

    def test_no_key_is_longer_than_the_log_can_store(self):
        self.assertIn("up to 65535 bytes", self.mistake("--key-bytes-max=65536"))

    def test_numbers_of_other_alphabets(self) -> None:
        """Digits of other alphabets are refused."""
        self.assertIn("\u0664", self.mistake("--partitions=\u0664"))

    def test_long_numbers(self) -> None:
        """A number with too many digits is refused."""
        for digits in ("0" * 19 + "16", "1" + "0" * 25):
            options = Options()
            try:
                options.parseOptions([f"--value-bytes-max={digits}"])
            except SystemExit as exit_:
                self.assertEqual(exit_.code, 2)
            else:
                self.assertEqual(options.config.limits.value_bytes_max, int(digits))

    def test_control_characters(self) -> None:
        """Control characters in an error do not reach the terminal."""
        self.assertNotIn("\x1b", self.mistake("--advertise=\x1b[2J"))
        exits.complain("kvnode", "the name \x1b[2J is taken")
        self.assertNotIn("\x1b", self.stderr.getvalue())

    def test_line_ends(self) -> None:
        """An error is one line, even if an option contains a line end."""
        self.mistake("--advertise=0.0.0.0:8001\n")
        self.mistake("--no\npe")

    def test_standard_error_is_closed(self) -> None:
        """The exit code is 2, even if standard error is closed."""
        self.patch(sys, "__stderr__", None)
        out = io.StringIO()
        self.patch(sys, "stdout", out)
        with self.assertRaises(SystemExit) as caught:
            Options().parseOptions(["--nope"])
        self.assertEqual((caught.exception.code, out.getvalue()), (2, ""))

    def test_help(self) -> None:
        """The help shows how to start three nodes."""
        shown = str(Options())
        self.assertNotIn("[default: ]", shown)
        for part in ("--peers=:8001,:8002,:8003", "--id=", "--addr=", "--advertise=", "kvcli"):
            self.assertIn(part, shown)
        for each in fields(Limits):
            self.assertIn(f"--{each.name.replace('_', '-')}=", shown)
            self.assertIn(each.metadata["meaning"].split()[0], shown)

    def test_help_ends_well(self) -> None:
        """``--help`` exits with 0."""
        out = io.StringIO()
        self.patch(sys, "stdout", out)
        with self.assertRaises(SystemExit) as caught:
            Options().parseOptions(["--help"])
        self.assertIn(caught.exception.code, (0, None))
        self.assertIn("--peers", out.getvalue())

    def test_version(self) -> None:
        """``--version`` prints kvtwist's version, and not Twisted's."""
        out = io.StringIO()
        self.patch(sys, "stdout", out)
        with self.assertRaises(SystemExit) as caught:
            Options().parseOptions(["--version"])
        self.assertEqual(caught.exception.code, 0)
        self.assertIn(f"kvtwist {software()}", out.getvalue())


class FileNamesTests(TapTestCase):
    """The pid file and the log file (T2)."""

    def parse(self, parent: Any, *arguments: str) -> Options:
        """Parse the options below twistd's own, as twistd does."""
        options = Options()
        options.parent = parent
        options.parseOptions(list(arguments))
        return options

    def twistd(self, **changes: object) -> dict[str, object]:
        """Return the options of twistd that matter here."""
        return {"pidfile": "twistd.pid", "logfile": None, "nodaemon": 1} | changes

    def test_what_twistd_says(self) -> None:
        """T2: twistd's default for the pid file is the one that `kvtwist.tap` replaces."""
        theirs = ServerOptions()
        for name, default in self.twistd(nodaemon=0).items():
            self.assertEqual(theirs[name], default)

    def test_no_pid_file(self) -> None:
        """T2: there is no pid file, so two nodes can start in one directory. The locks of their
        data directories prevent a second process."""
        for nodaemon in (0, 1):
            for name in ("node-1", "node-2"):
                parent = self.twistd(nodaemon=nodaemon)
                options = self.parse(parent, f"--id={name}")
                self.assertEqual((parent["pidfile"], options.pidfile), ("", ""))

    def test_under_the_real_twistd(self) -> None:
        """T2: the real twistd uses the names that `kvtwist.tap` sets."""
        parent = ServerOptions()
        self.parse(parent, "--id=node-7")
        self.assertEqual((parent["pidfile"], parent["logfile"]), ("", "kvnode-node-7.log"))

    def test_pid_file_of_the_user(self) -> None:
        """T2: a pid file that the user wants is written."""
        for chosen in ("/run/kv.pid", "other.pid", ""):
            parent = self.twistd(pidfile=chosen)
            options = self.parse(parent, "--id=node-2")
            self.assertEqual(parent["pidfile"], chosen)
            self.assertEqual(options.pidfile, chosen)

    def test_log_file(self) -> None:
        """T2: each daemon has its own log file, named after the node."""
        parent = self.twistd(nodaemon=0)
        self.parse(parent, "--id=node-2")
        self.assertEqual(parent["logfile"], "kvnode-node-2.log")

    def test_no_log_file_in_the_foreground(self) -> None:
        """With ``twistd -n``, the log goes to the terminal."""
        parent = self.twistd(nodaemon=1)
        self.parse(parent, "--id=node-2")
        self.assertIsNone(parent["logfile"])

    def test_log_file_of_the_user(self) -> None:
        """A log file that the user names is used."""
        for chosen in ("/var/log/kv.log", "-"):
            for nodaemon in (0, 1):
                parent = self.twistd(logfile=chosen, nodaemon=nodaemon)
                self.parse(parent, "--id=node-2")
                self.assertEqual(parent["logfile"], chosen)

    def test_the_form_of_the_log(self) -> None:
        """With ``--logger``, the user's function takes the place of all forms."""
        for form in log.FORMS:
            self.assertEqual(self.parse(self.twistd(), f"--log={form}").log_observer().form, form)
        self.assertIsNone(self.parse(self.twistd(logger=print)).log_observer())

    def test_the_journal_of_systemd(self) -> None:
        """If systemd reads the standard output, each line has a level for it. If the log goes to a
        file or to syslog, it does not."""
        self.patch(log, "default_form", lambda: log.JOURNAL)
        for changes, form in (
            ({}, "journal"),
            ({"logfile": self.mktemp()}, "text"),
            ({"syslog": 1}, "text"),
        ):
            self.assertEqual(self.parse(self.twistd(**changes)).log_observer().form, form, changes)

    def test_no_parent(self) -> None:
        """The options can be parsed without twistd."""
        self.assertIsNone(self.parse(None, "--id=node-2").pidfile)

    def test_mistake_names_no_files(self) -> None:
        """T2: after a wrong option, twistd's file names are unchanged."""
        parent = self.twistd(nodaemon=0)
        with self.assertRaises(SystemExit):
            self.parse(parent, "--id=node-2", "--peers=8002")
        self.assertEqual(parent, self.twistd(nodaemon=0))


class Clocks:
    """A wall clock and a monotonic clock that a test can set."""

    def __init__(self, test: SynchronousTestCase) -> None:
        self.wall_seconds = 1_700_000_000.0
        self.monotonic_seconds = 5_000.0
        test.patch(time, "time", lambda: self.wall_seconds)
        test.patch(time, "monotonic", lambda: self.monotonic_seconds)

    def pass_by(self, seconds: float) -> None:
        self.wall_seconds += seconds
        self.monotonic_seconds += seconds

    def step(self, seconds: float) -> None:
        """Set the wall clock, as a user or NTP does."""
        self.wall_seconds += seconds


class TwistedReactor(ReactorBase):
    """Twisted's own timers, without the rest of a reactor."""

    def seconds(self) -> float:
        """A reactor uses the wall clock by default."""
        return time.time()

    def installWaker(self) -> None:
        """No other thread wakes this reactor."""


class MonotonicTests(SynchronousTestCase):
    """T1: the clock of a reactor that belongs to a node's process."""

    def test_without_timers(self) -> None:
        """T1: the monotonic clock drives the timers."""
        for reactor in (Clock(), TwistedReactor()):
            make_monotonic(reactor)
            self.assertIs(reactor.seconds, time.monotonic)

    def test_with_timers(self) -> None:
        """T1: a reactor that already has timers is refused, because they would never fire."""
        for reactor in (Clock(), TwistedReactor()):
            before = reactor.seconds
            reactor.callLater(1, lambda: None)
            with self.assertRaises(RuntimeError) as caught:
                make_monotonic(reactor)
            self.assertIn("timers already", str(caught.exception))
            self.assertEqual(reactor.seconds, before)

    def test_twice(self) -> None:
        """T1: a second call for the same reactor is no error."""
        reactor = Clock()
        make_monotonic(reactor)
        reactor.callLater(1, lambda: None)
        make_monotonic(reactor)
        self.assertIs(reactor.seconds, time.monotonic)

    def test_wall_clock_stops_timers(self) -> None:
        """T1: with Twisted's wall clock, setting the time stops timers. If Twisted mends this,
        `make_monotonic` can go."""
        self.assertFalse(self.fires_after_a_step(-3600, mended=False))

    def test_wall_clock_steps(self) -> None:
        """T1: setting the wall clock back by an hour does not stop the timers."""
        for step_seconds in (-3600, 3600, -1e9):
            self.assertTrue(self.fires_after_a_step(step_seconds, mended=True))

    def test_wall_clock_leaps(self) -> None:
        """T1: setting the wall clock forward does not end the timers at once."""
        clocks = Clocks(self)
        reactor = TwistedReactor()
        make_monotonic(reactor)
        timer = reactor.callLater(5, lambda: None)
        clocks.step(3600)
        reactor.runUntilCurrent()
        self.assertTrue(timer.active())
        self.assertEqual(reactor.timeout(), 5)

    def fires_after_a_step(self, step_seconds: float, mended: bool) -> bool:
        """Return whether a timer of 5 s fires within 6 s if the wall clock is set meanwhile."""
        clocks = Clocks(self)
        reactor = TwistedReactor()
        if mended:
            make_monotonic(reactor)
        timer = reactor.callLater(5, lambda: None)
        reactor.runUntilCurrent()
        self.assertTrue(timer.active())
        clocks.step(step_seconds)
        clocks.pass_by(6)
        reactor.runUntilCurrent()
        return not timer.active()


class ElapsedClockTests(SynchronousTestCase):
    """T1: the clock of a node that is embedded in another program."""

    def test_reactor_with_a_wall_clock(self) -> None:
        """T1: an embedded node measures time with a monotonic clock, even if the reactor uses the
        wall clock."""
        clocks = Clocks(self)
        reactor = TwistedReactor()
        before = reactor.seconds
        with capturedLogs() as events:
            clock = elapsed_clock(reactor)
        self.assertIs(clock, time.monotonic)
        self.assertEqual(reactor.seconds, before)
        (event,) = events
        self.assertEqual(event["log_level"].name, "warn")
        self.assertIn("reactor.seconds = time.monotonic", event["log_format"])
        began = clock()
        clocks.step(-3600)
        clocks.pass_by(2)
        self.assertEqual(clock() - began, 2)

    def test_reactor_with_a_clock_of_its_own(self) -> None:
        """A node uses the clock of a simulated reactor."""
        reactor = Clock()
        with capturedLogs() as events:
            clock = elapsed_clock(reactor)
        self.assertEqual(events, [])
        reactor.advance(7)
        self.assertEqual(clock(), 7)

    def test_reactor_that_was_made_monotonic(self) -> None:
        """T1: there is no warning if the reactor's clock is monotonic."""
        Clocks(self)
        reactor = TwistedReactor()
        make_monotonic(reactor)
        with capturedLogs() as events:
            clock = elapsed_clock(reactor)
        self.assertEqual(events, [])
        self.assertEqual(clock(), 5_000)

    def test_addresses_as_text(self) -> None:
        """A program can give the addresses of its node as text, like ``twistd kvnode``."""
        here, other = Address("127.0.0.1", 8001), Address("10.0.0.2", 8002)
        text: dict[str, Any] = {"listen": ":8001", "advertise": "localhost:8001", "http": ":8101"}
        text |= {"founders": ":8001, 10.0.0.2:8002", "insecure": True}
        config = NodeConfig("a", **text)
        self.assertEqual(
            (config.listen, config.advertise, config.http), (here, here, Address("127.0.0.1", 8101))
        )
        self.assertEqual(config.founders, (here, other))
        mixed: Any = (":8001", other)
        self.assertEqual(
            NodeConfig("a", here, founders=mixed, insecure=True).founders, (here, other)
        )
        with self.assertRaisesRegex(ConfigurationError, "it has no port"):
            NodeConfig("a", **(text | {"listen": "localhost"}))

    def test_embedded_node(self) -> None:
        """T1: an embedded node does not change the clock of its program."""
        reactor = Clock()
        before = reactor.seconds
        Node(reactor, NodeConfig("a", Address("127.0.0.1", 8001)))
        self.assertEqual(reactor.seconds, before)


class ProcessReactor:
    """A simulated host as the reactor of a process. It can be stopped once."""

    def __init__(self, host: Host, running: bool = True) -> None:
        self._host = host
        self.running = running
        self.stopped = False
        self.when_running: list[Any] = []

    def __getattr__(self, name: str) -> Any:
        return getattr(self._host, name)

    def stop(self) -> None:
        """Works like a real reactor's method."""
        if self.stopped:
            raise ReactorNotRunning("Can't stop reactor that isn't running.")
        self.stopped = True

    def callWhenRunning(self, call: Any, *args: Any) -> None:
        """Works like a real reactor's method."""
        if self.running:
            call(*args)
        else:
            self.when_running.append(call)

    def run(self) -> None:
        self.running = True
        for call in self.when_running:
            call()


class ProcessTestCase(TapTestCase):
    """Runs `NodeProcess` services on simulated hosts."""

    def setUp(self) -> None:
        """Protect this process's signal handlers, and keep it from ending."""
        super().setUp()
        for number in (signal.SIGTERM, signal.SIGINT):
            self.addCleanup(signal.signal, number, signal.getsignal(number))
        self.at_exit: list[tuple[Any, ...]] = []
        self.patch(atexit, "register", lambda *call: self.at_exit.append(call))
        self.cluster = MemoryCluster(2)
        self.network = self.cluster.network

    def process(
        self, number: int = 3, pidfile: str | None = None, running: bool = True, **changes: Any
    ) -> tuple[NodeProcess, ProcessReactor]:
        """Return a process on its own host, not started yet."""
        address = Address(f"10.0.0.{number}", 8001)
        names = {"name": f"node-{number}", "listen": address, "memory": True, "insecure": True}
        config: dict[str, Any] = names | changes
        reactor = ProcessReactor(self.network.host(address.host), running)
        return NodeProcess(reactor, NodeConfig(**config), pidfile), reactor

    def start(self, process: NodeProcess) -> None:
        """Start it, as twistd does."""
        process.privilegedStartService()
        process.startService()

    def stop(self, process: NodeProcess) -> None:
        stopping = process.stopService()
        self.network.run(5)
        self.successResultOf(stopping)


class MakeServiceTests(ProcessTestCase):
    """`makeService`, which twistd calls."""

    def test_makes_the_clock_monotonic(self) -> None:
        """T1: the reactor of a node's process gets a monotonic clock."""
        reactor = TwistedReactor()
        options = Options()
        options.parseOptions(["--id=node-5"])
        with (
            mock.patch.dict(sys.modules, {"twisted.internet.reactor": reactor}),
            mock.patch.object(twisted.internet, "reactor", reactor, create=True),
            capturedLogs() as events,
        ):
            service = makeService(options)
        self.assertIs(reactor.seconds, time.monotonic)
        self.assertIsInstance(service, NodeProcess)
        self.assertEqual(events, [])
        self.assertEqual(reactor.getDelayedCalls(), [])

    def test_with_timers(self) -> None:
        """T1: if a plugin has already set a timer, the start fails with a message."""
        reactor = TwistedReactor()
        reactor.callLater(1, lambda: None)
        options = Options()
        options.parseOptions([])
        with (
            mock.patch.dict(sys.modules, {"twisted.internet.reactor": reactor}),
            mock.patch.object(twisted.internet, "reactor", reactor, create=True),
            self.assertRaises(RuntimeError),
        ):
            makeService(options)


class StartTests(ProcessTestCase):
    """The start of a process."""

    def setUp(self) -> None:
        """Make a directory for pid files."""
        super().setUp()
        self.directory = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.directory)

    def pidfile(self) -> Path:
        """Write a pid file, as twistd does."""
        path = self.directory / "kvnode.pid"
        path.write_text(str(os.getpid()))
        return path

    def test_scheduling_policy(self) -> None:
        """A node keeps the scheduling policy that it was started with."""
        if sys.platform != "linux":
            raise SkipTest("only Linux tells a process's policy")
        before = os.sched_getscheduler(0)
        process, _ = self.process(1)
        self.start(process)
        self.assertEqual(os.sched_getscheduler(0), before)
        self.stop(process)

    def test_serves(self) -> None:
        """A node that twistd starts answers requests."""
        pidfile = self.pidfile()
        process, reactor = self.process(1, str(pidfile))
        self.start(process)
        self.network.run(1)
        version = self.network.result_of(self.cluster.client(1).put(b"k", b"v"))
        self.assertGreater(version, 0)
        self.assertEqual((self.stderr.getvalue(), reactor.stopped, self.at_exit), ("", False, []))
        self.assertTrue(pidfile.exists())
        self.stop(process)

    def test_port_in_use(self) -> None:
        """If another process uses the port, the process ends with one line and an exit code that is
        not 0."""
        self.cluster.start(1)
        pidfile = self.pidfile()
        process, _ = self.process(1, str(pidfile))
        with self.assertRaises(SystemExit) as caught:
            process.privilegedStartService()
        self.assertEqual(caught.exception.code, 1)
        said = self.one_line()
        for part in ("10.0.0.1:8001", "Address already in use", "--addr"):
            self.assertIn(part, said)
        self.assertFalse(pidfile.exists())

    def test_http_port_in_use(self) -> None:
        """The same for the HTTP port. The error names its option."""
        self.cluster.start(1)
        taken, free = Address("10.0.0.1", 8001), Address("10.0.0.1", 8002)
        process, _ = self.process(1, None, http=taken, listen=free)
        with self.assertRaises(SystemExit):
            process.privilegedStartService()
        self.assertIn("or choose another --http", self.one_line())

    def test_port_in_use_without_a_pid_file(self) -> None:
        """The same with ``--pidfile=``."""
        self.cluster.start(1)
        for pidfile in (None, "", str(self.directory / "missing")):
            self.stderr.truncate(0)
            self.stderr.seek(0)
            process, _ = self.process(1, pidfile)
            with self.assertRaises(SystemExit) as caught:
                process.privilegedStartService()
            self.assertEqual(caught.exception.code, 1)
            self.assertIn("10.0.0.1:8001", self.one_line())

    def test_contradiction(self) -> None:
        """A configuration that only the node can check is also one line of error."""
        with self.assertRaises(SystemExit) as caught:
            self.process(3, founders=(Address("10.0.0.1", 8001),))
        self.assertEqual(caught.exception.code, 1)
        self.assertIn("lacks this node's own address 10.0.0.3:8001", self.one_line())


class FatalErrorTests(ProcessTestCase):
    """A node that cannot join its cluster."""

    def assert_has_given_up(self, reactor: ProcessReactor, *parts: str) -> None:
        """Check that the reason is printed once, that the reactor stops, and that the process will
        fail."""
        said = self.one_line()
        for part in parts:
            self.assertIn(part, said)
        self.assertTrue(reactor.stopped)
        self.assertEqual(len(self.at_exit), 1)
        call, *arguments = self.at_exit[0]
        self.patch(sys, "__stdout__", io.StringIO())
        with mock.patch("os._exit", side_effect=SystemExit) as leave:
            self.assertRaises(SystemExit, call, *arguments)
        leave.assert_called_once_with(1)

    def unknown_node(self) -> tuple[NodeProcess, ProcessReactor]:
        """Return a node that was missing when its cluster was founded."""
        self.cluster.found()
        mine = Address("10.0.0.3", 8001)
        return self.process(3, founders=(*self.cluster.addresses, mine))

    def test_unknown_node(self) -> None:
        """A node that its cluster does not know ends its process."""
        process, reactor = self.unknown_node()
        self.start(process)
        self.network.run(2)
        self.assert_has_given_up(reactor, "created without node-3 at 10.0.0.3:8001")
        self.stop(process)

    def test_logged(self) -> None:
        """The reason is also in the log, because a daemon has no terminal."""
        process, _ = self.unknown_node()
        with capturedLogs() as events:
            self.start(process)
            self.network.run(2)
        critical = [event for event in events if event["log_level"].name == "critical"]
        self.assertEqual(len(critical), 1)
        self.assertIn("created without node-3", str(critical[0]["error"]))
        self.stop(process)

    def test_second_of_a_name(self) -> None:
        """The second node with a name ends its process. It stops only once, although several nodes
        report the conflict."""
        self.cluster.size = 3
        self.cluster.start(1, 2)
        self.cluster.run(2)
        mine = Address("10.0.0.3", 8001)
        process, reactor = self.process(3, name="node-1", founders=self.cluster.addresses)
        self.assertIn(mine, self.cluster.addresses)
        self.start(process)
        self.network.run(3)
        self.assert_has_given_up(reactor, "the name node-1 is already used", "10.0.0.3:8001")
        self.assertEqual(self.flushLoggedErrors(), [])
        self.stop(process)

    def test_before_the_reactor_runs(self) -> None:
        """A node that fails before the reactor runs also ends its process."""
        process, reactor = self.unknown_node()
        reactor.running = False
        self.start(process)
        self.network.run(2)
        self.assertFalse(reactor.stopped)
        reactor.run()
        self.assert_has_given_up(reactor, "created without node-3")
        self.stop(process)

    def test_while_it_is_being_stopped(self) -> None:
        """An error while the node stops causes no traceback."""
        with mock.patch("kvtwist.tap.Node") as node:
            _, reactor = self.process()
        reactor.stop()
        node.call_args.kwargs["on_fatal_error"](ConfigurationError("the name is taken"))
        self.assertEqual(self.one_line(), "the name is taken")

    def test_exit_with_closed_streams(self) -> None:
        """The exit code is right, even if all standard streams are closed."""
        self.patch(sys, "__stdout__", None)
        self.patch(sys, "__stderr__", None)
        process, _ = self.unknown_node()
        self.start(process)
        self.network.run(2)
        ((call, *arguments),) = self.at_exit
        with mock.patch("os._exit", side_effect=SystemExit) as leave:
            self.assertRaises(SystemExit, call, *arguments)
        leave.assert_called_once_with(1)
        self.stop(process)


class StopTests(ProcessTestCase):
    """The end of a process."""

    def handle(self, number: int, frame: FrameType | None) -> None:
        """Return what the process does at a signal."""

    def test_second_signal(self) -> None:
        """T11: a second signal ends a node that hangs while it stops."""
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, self.handle)
        process, _ = self.process()
        self.start(process)
        self.network.run(1)
        self.assertEqual(signal.getsignal(signal.SIGTERM), self.handle)
        stopping = process.stopService()
        for number in (signal.SIGTERM, signal.SIGINT):
            self.assertIs(signal.getsignal(number), signal.SIG_DFL)
        self.network.run(5)
        self.successResultOf(stopping)

    def test_stops_listening(self) -> None:
        """T11: a node that is stopping accepts no connections."""
        process, _ = self.process(3)
        self.start(process)
        host = self.network.host("10.0.0.3")
        self.assertEqual(list(host.ports), [8001])
        stopping: Deferred[None] = process.stopService()
        self.assertEqual(list(host.ports), [])
        self.network.run(5)
        self.successResultOf(stopping)

    def test_starts_again(self) -> None:
        """T11: after the stop, the port is free, and a new node can start."""
        process, _ = self.process(3)
        self.start(process)
        self.stop(process)
        again, _ = self.process(3)
        self.start(again)
        self.assertEqual(self.stderr.getvalue(), "")
        self.stop(again)
