"""The grammar of commands in ``kvcli batch`` and ``kvcli shell``."""

import json
import shlex
from itertools import product

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli.line_grammar import split_command


def words_of(text):
    first, *rest = [f"{line}\n" for line in text.split("\n")]
    return split_command(first, iter([*rest, ""]).__next__)


class WordsTests(SynchronousTestCase):
    def assert_refused(self, values, says):
        for value in values:
            self.assertIn(says, str(self.assertRaises(ValueError, words_of, f"put k {value}")))

    def assert_like_shlex(self, values):
        for value in values:
            self.assertEqual(words_of(f"put k {value}"), shlex.split(f"put k {value}"))

    def test_like_shlex(self):
        """All short lines of the special characters have the words that `shlex` finds."""

        def outcome(split, line):
            try:
                return split(line)
            except ValueError:
                return None

        for letters in product("+ '\"\\#", repeat=5):
            line = "x " + "".join(letters)
            self.assertEqual(outcome(split_command, line), outcome(shlex.split, line), line)

    def test_several_lines(self):
        for text, value in (("'a\n\nb'", "a\n\nb"), ('"a\\\nb#"', "ab#")):
            self.assertEqual(words_of(text), [value])

    @settings(deadline=None)
    @given(st.text("a{[]}'\"\\ \n:,"))
    def test_quoted_values_are_never_refused(self, value):
        escaped = value.replace("\\", "\\\\").replace('"', '\\"')
        in_bash = "'" + value.replace("'", "'\\''") + "'"
        for written in (shlex.quote(value), in_bash, f'"{escaped}"'):
            self.assertEqual(words_of(f"put k {written} --ttl 1")[2:], [value, "--ttl", "1"])

    def test_apostrophes_join_no_lines(self):
        self.assert_refused(["O'Brien\nput b O'Neil"], "write an apostrophe as")

    def test_backslashes_are_not_lost(self):
        self.assert_refused([r"C:\temp\new", r"\d+"], "word 3 would lose a backslash")
        self.assert_like_shlex((r"'C:\temp'", r'"C:\temp"', r"a\ b", r"C:\\temp", r"O\'Brien"))

    def test_quotes_of_json_are_not_lost(self):
        bare = ('{"a":"b"}', '["a"]', '[1,"a"]', '{"a": 1}', r'{"a":"b\"c"}', "{'a':1}", "['a']")
        bare += ('{a:"b"}', 'x={"a":1}', '{t}:{"a":1}')
        in_double_quotes = ('"{"a":1}"', '"{ "a": 1 }"', '"[1, "a"]"')
        self.assert_refused((*bare, *in_double_quotes), "word 3 would lose its quotes")
        self.assert_like_shlex(("[1,2]", '"[a b]"', '"{"', '{t}:"a b"', '[a] "b"'))
        self.assert_like_shlex([f"'{json.dumps({'a': [['b']]}, indent=6)}'"])
