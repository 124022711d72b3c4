"""Input past a limit is refused before it is collected."""

import io
import shlex
import sys
from unittest import mock

from kvtwist.cli.data import batch
from kvtwist.cli.group import Invocation
from kvtwist.cli.input_lines import Source
from kvtwist.core.state.steps import BYTES_MAX, PARTS_MAX
from kvtwist.wire.connection.limits import DEFAULT_LIMITS, VALUE_BYTES_MAX_MAX
from tests.cli.test_main import CommandLineTestCase

MIB = 1 << 20


class Repeating(io.RawIOBase):
    """*start*, and then *repeated* for ever."""

    def __init__(self, start, repeated):
        self.rest, self.repeated, self.count = start, repeated, 0

    def readable(self):
        return True

    def readinto(self, buffer):
        if len(self.rest) < len(buffer):
            self.rest += self.repeated * (len(buffer) // len(self.repeated) + 1)
        buffer[:], self.rest = self.rest[: len(buffer)], self.rest[len(buffer) :]
        self.count += len(buffer)
        assert self.count < 100 * MIB, "it reads on"
        return len(buffer)


class LimitTests(CommandLineTestCase):
    def refusal(self, kind, repeated, start=b""):
        """The exit code, the message, and the number of bytes that were read."""
        endless = Repeating(start, repeated)
        self.patch(batch, "binary_stdin", lambda: io.BufferedReader(endless))
        code, _, err = self.kvcli(kind)
        return code, err, endless.count

    def test_bytes_of_a_transaction(self):
        for size in (MIB, 30_000):
            code, err, count = self.refusal("transaction", b"put k " + b"v" * size + b"\n")
            self.assertEqual(code, 4)
            self.assertRegex(err, r"up to line \d+: .* at most 4,194,304 bytes")
            self.assertLess(count, 2 * BYTES_MAX)

    def test_bytes_of_a_batch(self):
        code, err, count = self.refusal("batch", b"put k " + b"v" * MIB + b"\n")
        self.assertEqual(code, 4)
        self.assertIn(f"at most {DEFAULT_LIMITS.boxes.box_bytes_max:,} bytes", err)
        self.assertLess(count, 40 * MIB)

    def test_a_batch_for_nodes_with_higher_limits(self):
        self.patch(Invocation, "run", lambda *_, **__: sys.exit(77))
        lines = b"put k %s\n" % (b"v" * MIB) * 33
        self.assertEqual(self.kvcli("batch", "--box-bytes-max=34MiB", stdin=lines)[0], 77)

    def test_operations_and_conditions(self):
        for kind in ("batch", "transaction"):
            for line, what in ((b"get k\n", "operations"), (b"if k 1\n", "conditions")):
                code, err, _ = self.refusal(kind, line)
                self.assertEqual(code, 4)
                self.assertRegex(err, rf"up to line (192|1088): a {kind} has at most .* {what}")

    def test_one_line_of_a_transaction(self):
        code, err, count = self.refusal("transaction", b"v", b"put k ")
        self.assertEqual(code, 2)
        self.assertIn("line 1 is too long", err)
        self.assertLess(count, 25 * MIB)

    def test_words_of_a_line(self):
        code, _, err = self.kvcli("batch", stdin=b"put k" + b" ab" * MIB)
        self.assertEqual(code, 2)
        self.assertIn("line 1: 10,000 words are too many", err)

    def test_a_transaction_at_its_limits_is_read(self):
        value = "'" + "v" * (BYTES_MAX // PARTS_MAX - 3)
        text = f"if k 0\nput k {shlex.quote(value)}\n" * PARTS_MAX
        operations, conditions = batch.parse(Source(io.BytesIO(text.encode())), "transaction")
        self.assertEqual((len(operations), len(conditions)), (PARTS_MAX, PARTS_MAX))

    def test_a_long_file_is_not_read(self):
        with open(self.mktemp(), "w+b") as file:
            file.truncate(VALUE_BYTES_MAX_MAX + 1)
            with mock.patch("kvtwist.cli.data.command.binary_stdin", lambda: file):
                self.assert_usage_error("put", "k", "-", says="the input has over 256 MiB")
            self.assertEqual(file.tell(), 0)
