"""Options and limits of the data commands, as they are typed in the shell."""

import io
import sys
from unittest import mock

import click
from twisted import internet
from twisted.internet.defer import fail

from kvtwist.cli.data import batch
from kvtwist.cli.data.command import read_stdin
from kvtwist.cli.data.register import register
from kvtwist.cli.input_lines import Source
from kvtwist.client import Increment, Put
from kvtwist.client.kv import ranges
from kvtwist.errors import ConfigurationError, Unavailable
from kvtwist.wire.connection import limits
from tests.cli.test_shell import ShellCase
from tests.cli.test_show import Console
from tests.cluster import CLIENT_IP


def source_of(*lines):
    return Source(io.BytesIO("\n".join(lines).encode()))


class OptionTests(ShellCase):
    size = 1

    def typed(self, *lines):
        console = Console(self)
        self.patch(sys, "stdin", None)
        return self.shell.carry_out_file(source_of(*lines)), console.out, console.err

    def test_times_to_live(self):
        for line, minutes in (
            ("incr a -2 --ttl 1m", 1),
            ("incr a --ttl 5m", 1),
            ("put a 1 --keep-ttl", 1),
            ("cas a 2 {} --ttl 2m", 2),
            ("cas a 3 {} --keep-ttl", 2),
            ("touch a 3m --version {}", 3),
            ("touch a 4m --version {}1", 3),
        ):
            self.typed(line.format(self.version_of(b"a")) if "{" in line else line)
            left = self.result_of(self.client.get("a")).ttl_seconds
            self.assertEqual(round(left / 60), minutes, line)
        for line in ("put a 1 --keep-ttl --ttl 1", "cas a 1 0 --ttl never --keep-ttl"):
            self.assertIn("exclude", str(self.assertRaises(ConfigurationError, self.typed, line)))

    def test_times_to_live_in_a_batch(self):
        lines = source_of("put --keep-ttl a 1", "incr a --ttl 1m --by=2", "incr a -2 --ttl=5")
        self.assertEqual(
            batch.parse(lines)[0],
            [Put(b"a", b"1", keep_ttl=True), Increment(b"a", 2, 60), Increment(b"a", -2, 5)],
        )
        for line in ("put a 1 --keep-ttl --ttl 1", "put a 1 --keep-ttl=no", "incr a --keep-ttl"):
            self.assertRaises(ConfigurationError, batch.parse, source_of(line))

    def test_ranges(self):
        self.result_of(
            self.client.put_many(dict.fromkeys(("a1", "a2", "a3", "b:kvtwist-waiter"), ""))
        )
        for line, out in (
            ("scan a --keys-only --start a2 --end a3", "a2\n"),
            ("scan --keys-only --start a3 --no-helper-keys", "a3\n"),
            ("scan a --keys-only --reverse --end a3 --limit 1", "a2\n"),
            ("count", "4\n"),
            ("count --no-helper-keys", "3\n"),
            ("count c", "0\n"),
            ("count a --start a2 --end a3 --json", '{"count": 1}\n'),
        ):
            self.assertEqual(self.typed(line), (0, out, ""), line)
        self.assertIn("--start is a whole key", self.typed("scan a --start 2")[2])

    def test_no_helper_keys(self):
        self.result_of(self.client.put_many({"b1": "", "b:kvtwist-waiter": ""}))
        self.assertEqual(self.typed("export b")[1].count("\n"), 2)
        self.assertEqual(self.typed("export b --no-helper-keys")[1].count("\n"), 1)
        self.assertEqual(
            self.typed("delete --prefix b --no-helper-keys --yes")[1], "1 key deleted\n"
        )
        self.assertEqual(self.typed("delete --prefix b --yes")[1], "1 key deleted\n")

    def test_watch_with_a_time_limit(self):
        host = self.cluster.network.host(CLIENT_IP)
        self.patch(internet, "reactor", host)
        for seconds in (1, 2, 3):
            host.callLater(seconds, self.client.put, "a", str(seconds))
        self.assertEqual(self.typed("watch a --for 2.5"), (0, "put\ta\t1\nput\ta\t2\n", ""))

    def test_watch_without_helper_keys(self):
        host = self.cluster.network.host(CLIENT_IP)
        self.patch(internet, "reactor", host)
        host.callLater(1, self.client.put_many, {"a": "1", "a:kvtwist-waiter": ""})
        self.assertEqual(self.typed("watch --prefix a --for 2 --no-helper-keys")[1], "put\ta\t1\n")

    def test_watch_that_never_began(self):
        """Exit code 0 would say that nothing has changed."""
        host = self.cluster.network.host(CLIENT_IP)
        self.patch(internet, "reactor", host)
        self.shell._client = type(self.client)(host, ":9")
        code, _, err = self.typed("watch a --for 10ms")
        self.assertEqual(code, 3)
        self.assertIn("has not reached the cluster", err)

    def test_a_prefix_needs_yes(self):
        self.typed("put a1 1")
        error = self.assertRaises(ConfigurationError, self.typed, "delete --prefix a", "y")
        self.assertIn("add --yes", str(error))
        self.assertEqual(self.typed("count")[1], "1\n")

    def test_a_prefix_has_no_version(self):
        self.typed("put a1 1")
        self.assertEqual(self.typed("delete --prefix a --version 99")[0], 2)
        self.assertEqual(self.typed("count")[1], "1\n")

    def test_register_without_a_value(self):
        """The command's name would become the value, and its argument would run."""
        self.patch(sys, "argv", ["kvcli", "register", "k", "--", "env", "true"])
        work = register(None, None, b"k", b"env", ("true",), 10)
        self.failureResultOf(work, ConfigurationError)

    def test_register_with_a_value_of_two_words(self):
        """The second word would run, and the error would repeat it."""
        self.patch(sys, "argv", ["kvcli", "register", "k", "two", "Hunter2", "--", "true"])
        work = register(None, None, b"k", b"two", ("Hunter2", "true"), 10)
        self.assertIn("one word each", str(self.failureResultOf(work, ConfigurationError).value))

    def test_deletion_fails_halfway(self):
        """Exit code 3 would say that nothing was deleted."""
        self.typed("put a1 1", "put a2 2")
        self.patch(ranges, "KEYS_AT_ONCE", 1)
        delete = self.client.delete_many
        self.client.delete_many = lambda keys: (
            delete(keys) if keys == [b"a1"] else fail(Unavailable("no leader"))
        )
        self.assertEqual(self.typed("delete --prefix a --yes")[0], 5)

    def test_value_that_fits_no_box(self):
        code, _, err = self.typed(f"put a {'v' * 300_000}")
        self.assertEqual(code, 4)
        self.assertIn("value_bytes_max", err)

    def test_input_that_is_too_long(self):
        self.patch(limits, "VALUE_BYTES_MAX_MAX", 2 << 20)
        self.patch(sys, "stdin", mock.Mock(buffer=io.BytesIO(bytes(2 << 20))))
        self.assertEqual(len(read_stdin()), 2 << 20)
        for read, says in ((bytes, "value_bytes_max"), (MemoryError, "memory of kvcli")):
            sys.stdin.buffer = mock.Mock(
                **{"read.side_effect": read, "fileno.side_effect": OSError}
            )
            self.assertIn(says, str(self.assertRaises(click.ClickException, read_stdin)))

    def test_out_of_memory(self):
        """Exit code 1 of a traceback would mean "not found"."""
        self.client.put = mock.Mock(side_effect=MemoryError)
        self.assertEqual(self.typed("put a 1")[0], 5)
