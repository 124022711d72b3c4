"""The reader of ``import``, ``batch`` and ``shell``."""

import io
from itertools import product

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli.input_lines import Source
from kvtwist.cli.line_grammar import commands_in
from kvtwist.errors import ConfigurationError


class Trickle(io.BytesIO):
    """A pipe that has one byte at a time."""

    def read1(self, _=-1):
        return self.read(1)


class Endless:
    """*start*, and then *repeated* for ever."""

    def __init__(self, start, repeated):
        self.next, self.repeated, self.count = start, repeated, 0

    def read1(self, size):
        data, self.next = self.next or self.repeated * max(1, size // len(self.repeated)), b""
        self.count += len(data)
        assert self.count < 4 << 20, "it reads on"
        return data


class SourceTests(SynchronousTestCase):
    def test_same_commands_in_every_form(self):
        text = "put k 'Zoë 😀'\n\n# it's a comment\nget \\\nk\n"
        for stream, encoding, line_end in product(
            (io.BytesIO, Trickle), ("utf-8", "utf-8-sig"), ("\n", "\r\n")
        ):
            source = Source(stream(text.replace("\n", line_end).encode(encoding)))
            found = [*commands_in(source)]
            self.assertEqual(found, [(1, ["put", "k", "Zoë 😀"]), (4, ["get", "k"])])

    def test_bytes_stay(self):
        found = [*commands_in(Source(io.BytesIO(b"put k \xff\0")))]
        self.assertEqual(found, [(1, ["put", "k", "\udcff\0"])])

    def test_utf_16_is_refused(self):
        """No command gets through, also without a BOM, where the bytes are valid UTF-8."""
        for start, encoding in product(("", "\n", "#\n"), ("utf-16", "utf-16-le", "utf-16-be")):
            commands = commands_in(Source(io.BytesIO(f"{start}put a 1\n".encode(encoding))))
            error = self.assertRaises(ConfigurationError, next, commands)
            self.assertIn("save the input as UTF-8", str(error))

    def test_the_stream_stays_open(self):
        stream = io.BytesIO(b"a\rb\r\n")
        self.assertEqual([*Source(stream).lines()], ["a\r", "b\r\n"])
        self.assertFalse(stream.closed)

    def test_limit(self):
        """An endless line, and an endless quote, are refused soon after the limit."""
        for start, repeated in ((b"get a\nput k ", b"x"), (b"get a\nput k '", b"x" * 99 + b"\n")):
            commands = commands_in(Source(Endless(start, repeated), 1 << 20))
            error = self.assertRaises(ConfigurationError, list, commands)
            self.assertIn("line 2 is too long for --line-bytes-max=1048576", str(error))
