"""The reader of ``import``, ``batch`` and ``shell``, and the grammar of commands."""

import io
import shlex
from itertools import product

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli.source import Source
from kvtwist.cli.words import commands_in, split_command
from kvtwist.errors import ConfigurationError


class Trickle(io.BytesIO):
    """A pipe that has one byte at a time."""

    def read1(self, _=-1):
        return self.read(1)


class Endless:
    """*start*, and then *repeated* for ever."""

    def __init__(self, start, repeated):
        self.next, self.repeated, self.count = start, repeated, 0

    def read(self, size):
        data, self.next = self.next or self.repeated * (size // len(self.repeated)), b""
        self.count += len(data)
        assert self.count < 4 << 20, "it reads on"
        return data


class SourceTests(SynchronousTestCase):
    def test_same_commands_in_every_form(self):
        text = "put k 'Zoë 😀'\n\n# it's a comment\nget \\\nk\n"
        for stream, encoding, line_end in product(
            (io.BytesIO, Trickle), ("utf-8", "utf-8-sig", "utf-16", "utf-16-be"), ("\n", "\r\n")
        ):
            source = Source(stream(text.replace("\n", line_end).encode(encoding)))
            found = [*commands_in(source, self.fail)]
            self.assertEqual(found, [(1, ["put", "k", "Zoë 😀"]), (4, ["get", "k"])])

    def test_bytes_stay(self):
        found = [*commands_in(Source(io.BytesIO(b"put k \xff\0")), self.fail)]
        self.assertEqual(found, [(1, ["put", "k", "\udcff\0"])])

    def test_damaged_utf_16(self):
        """The lines before the damage are read, and the error names its line."""
        lines = Source(io.BytesIO("a\nb\nc".encode("utf-16")[:-1])).lines()
        self.assertEqual([next(lines), next(lines)], ["a\n", "b\n"])
        self.assertIn("line 3: not utf-16", str(self.assertRaises(ConfigurationError, next, lines)))

    def test_limit(self):
        """An endless line, and an endless quote, are refused soon after the limit."""
        for start, repeated in ((b"get a\nput k ", b"x"), (b"get a\nput k '", b"x" * 99 + b"\n")):
            commands = commands_in(Source(Endless(start, repeated), 1 << 20), self.fail)
            error = self.assertRaises(ConfigurationError, list, commands)
            self.assertIn("line 2 is too long for --line-bytes-max=1048576", str(error))


class WordsTests(SynchronousTestCase):
    def test_like_shlex(self):
        """All short lines of the special characters have the words that `shlex` finds."""

        def outcome(split, line):
            try:
                return split(line)
            except ValueError:
                return None

        for letters in product("a '\"\\#", repeat=5):
            line = "x " + "".join(letters)
            found = outcome(lambda text: split_command(text).words, line)
            self.assertEqual(found, outcome(shlex.split, line), line)

    def test_several_lines(self):
        for lines, value in ((["'a\n", "\n", "b'"], "a\n\nb"), (['"a\\\n', 'b#"'], "ab#")):
            self.assertEqual(split_command(lines[0], iter(lines[1:]).__next__).words, [value])

    def test_apostrophes_join_no_lines(self):
        self.assertRaises(ValueError, split_command, "put a O'Brien\n", lambda: "put b O'Neil\n")

    def test_apostrophes_join_lines_in_the_shell(self):
        words, warning = split_command("put k a'b\n", lambda: "c'\n", joins_apostrophes=True)
        self.assertEqual(words, ["put", "k", "ab\nc"])
        self.assertIn("next line", warning)

    def test_warning_about_backslashes(self):
        self.assertIn("backslash of \\t", split_command(r"put k C:\temp\new").warning)
        for value in (r"'C:\temp'", r'"C:\temp"', r"a\ b", r"C:\\temp", r"O\'Brien"):
            self.assertIsNone(split_command(f"put k {value}").warning, value)

    def test_warning_about_json(self):
        for value in ('{"a":"b"}', '["a"]', '[1,"a"]', '"{"a":1}"', '{"a": 1}'):
            self.assertIn("single quotes", split_command(f"put k {value}").warning)
        for value in ("'{\"a\":1}'", r'"{\"a\":1}"', "[1,2]", '"[a b]"', '"{"', '{t}:"a b"'):
            self.assertIsNone(split_command(f"put k {value}").warning, value)
