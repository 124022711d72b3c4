"""The output of ``kvcli``: text for people and terminals, and JSON."""

from __future__ import annotations

import base64
import io
import json
import sys
import unicodedata
from collections import defaultdict

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli import show
from kvtwist.cli.show import Printer, json_of, table, text_of


class Console:
    """Captures standard output and standard error while *test* runs."""

    def __init__(self, test: SynchronousTestCase, encoding: str = "utf-8") -> None:
        self._out = io.BytesIO()
        self._err = io.BytesIO()
        self._encoding = encoding
        out = io.TextIOWrapper(self._out, encoding, write_through=True)
        err = io.TextIOWrapper(self._err, encoding, "backslashreplace", write_through=True)
        test.patch(sys, "stdout", out)
        test.patch(sys, "stderr", err)

    @property
    def raw(self) -> bytes:
        return self._out.getvalue()

    @property
    def out(self) -> str:
        return self.raw.decode(self._encoding)

    @property
    def err(self) -> str:
        return self._err.getvalue().decode(self._encoding)


class TextOfTests(SynchronousTestCase):
    """Bytes as text for a terminal."""

    def test_text(self) -> None:
        """Text in any language is shown unchanged."""
        for text in ("", "alice", "two\nlines\tand a tab", "caf\u00e9 \u65e5\u672c \U0001f600"):
            self.assertEqual(text_of(text.encode()), text)

    def test_a_plain_line_of_a_scan_looks_up_no_letter(self) -> None:
        console, looked_up = Console(self), defaultdict(lambda: "?")
        self.patch(show, "_ESCAPES", looked_up)
        self.patch(show, "_FIELD_ESCAPES", looked_up)
        Printer(False).line(f"{show.field_of(b'key')}\t{show.field_of(b'a value')}")
        self.assertEqual((console.out, looked_up), ("key\ta value\n", {}))

    def test_no_escape_is_skipped(self) -> None:
        for code in {*show._ESCAPES, *show._FIELD_ESCAPES}:
            self.assertRegex(show.field_of(chr(code).encode()), r"\A\\[\\\w]+\Z")
        for code in show._ESCAPES:
            self.assertRegex(show.harmless(f"\t{chr(code)}"), r"\A\t\\\w+\Z")

    def test_binary(self) -> None:
        """Bytes that are not UTF-8 are shown with escapes."""
        self.assertEqual(text_of(b"\xff\x00a\n"), r"\xff\x00a\n")
        self.assertEqual(text_of(b"caf\xe9"), r"caf\xe9")
        self.assertEqual(text_of(b"\xff\x1b[2J"), r"\xff\x1b[2J")

    def test_control_characters(self) -> None:
        """Control characters are shown with escapes, because they could drive the terminal."""
        self.assertEqual(text_of(b"\x1b[2J\x1b]0;title\x07"), r"\x1b[2J\x1b]0;title\x07")
        self.assertEqual(text_of("\x9b2J\x90".encode()), r"\x9b2J\x90")
        self.assertEqual(text_of(b"hidden\rshown\x08\x7f\x00"), r"hidden\rshown\x08\x7f\x00")

    def test_reordering_characters(self) -> None:
        """Characters that reverse the text after them are shown with escapes. Letters of languages
        that are written from right to left stay."""
        self.assertEqual(text_of("a\u202ecba\u2066".encode()), r"a\u202ecba\u2066")
        self.assertEqual(text_of("\u05e9\u05dc\u05d5\u05dd".encode()), "\u05e9\u05dc\u05d5\u05dd")

    def test_all_characters(self) -> None:
        """Exactly the control characters and those that reorder text are escaped."""
        reordering = ("LRE", "RLE", "LRO", "RLO", "PDF", "LRI", "RLI", "FSI", "PDI")
        for letter in {*map(chr, range(0xD800))} - {"\n", "\t"}:
            kinds = {unicodedata.category(letter), unicodedata.bidirectional(letter)}
            is_harmful = not kinds.isdisjoint(("Cc", *reordering))
            self.assertEqual(text_of(letter.encode()) != letter, is_harmful, letter)

    @settings(deadline=None)
    @given(st.one_of(st.binary(), st.text().map(str.encode)))
    def test_anything(self, data: bytes) -> None:
        """No bytes produce a control character."""
        shown = text_of(data)
        control = {each for each in shown if unicodedata.category(each) == "Cc"}
        self.assertEqual(control - {"\n", "\t"}, set())


class JsonOfTests(SynchronousTestCase):
    """Bytes in JSON."""

    def test_text(self) -> None:
        """UTF-8 text stays text."""
        self.assertEqual(json_of("value", "caf\u00e9\x1b".encode()), {"value": "caf\u00e9\x1b"})
        self.assertEqual(json_of("key", b""), {"key": ""})

    def test_binary(self) -> None:
        """Other bytes are base64, under another name."""
        self.assertEqual(json_of("value", b"\xff\x00"), {"value_base64": "/wA="})

    @settings(deadline=None)
    @given(st.binary())
    def test_nothing_is_lost(self, data: bytes) -> None:
        """Any bytes can be read back."""
        said = json.loads(json.dumps(json_of("value", data)))
        if "value" in said:
            self.assertEqual(said["value"].encode(), data)
        else:
            self.assertEqual(base64.b64decode(said["value_base64"], validate=True), data)


class PrinterTests(SynchronousTestCase):
    """Standard output and standard error."""

    def test_line(self) -> None:
        """A line for people goes to standard output."""
        console = Console(self)
        Printer(as_json=False).line("caf\u00e9")
        Printer(as_json=False).line()
        self.assertEqual((console.out, console.err), ("caf\u00e9\n\n", ""))

    def test_line_from_elsewhere(self) -> None:
        """Control characters in a node's name or message do not reach the terminal."""
        console = Console(self)
        Printer(as_json=False).line("node-1\x1b[2J\r\tyes")
        self.assertEqual(console.out, "node-1\\x1b[2J\\r\tyes\n")

    def test_line_end_from_elsewhere(self) -> None:
        """A line end in a node's name does not begin a line, but a value can have several lines."""
        console = Console(self)
        Printer(as_json=False).line("node-1\nnode-2")
        Printer(as_json=False).value(b"one\ntwo")
        self.assertEqual(console.out, "node-1\\nnode-2\none\ntwo\n")

    def test_object(self) -> None:
        """A JSON object is one line of ASCII."""
        console = Console(self, encoding="ascii")
        Printer(as_json=True).object({"value": "caf\u00e9\n\x1b", "version": 7})
        self.assertEqual(console.out.count("\n"), 1)
        self.assertTrue(console.out.isascii())
        self.assertNotIn("\x1b", console.out)
        self.assertEqual(json.loads(console.out), {"value": "caf\u00e9\n\x1b", "version": 7})

    def test_raw(self) -> None:
        """Raw bytes are written unchanged."""
        console = Console(self)
        Printer(as_json=False).raw(b"\x00\xff\r\n\x1b")
        self.assertEqual(console.raw, b"\x00\xff\r\n\x1b")

    def test_error(self) -> None:
        """An error is one line on standard error."""
        console = Console(self)
        Printer(as_json=False).error("first\n  second\r\nthird")
        self.assertEqual((console.out, console.err), ("", "kvcli: first second third\n"))

    def test_error_from_elsewhere(self) -> None:
        """Control characters in a node's error do not reach the terminal."""
        console = Console(self)
        Printer(as_json=False).error("bad \x1b[2J\x9b2J news")
        self.assertNotIn("\x1b", console.err)
        self.assertNotIn("\x9b", console.err)

    def test_terminal_without_unicode(self) -> None:
        """Characters that the terminal's encoding lacks are shown with escapes."""
        console = Console(self, encoding="ascii")
        Printer(as_json=False).line("caf\u00e9")
        self.assertTrue(console.out.startswith("caf"))


class TableTests(SynchronousTestCase):
    """Tables."""

    def test_alignment(self) -> None:
        """Numbers are aligned right."""
        lines = table(
            ("NAME", "KEYS", "SHARE", "WHY"),
            [("a", "7", "33.3%", "-"), ("node-10", "1,000", "100.0%", "no: 9 lives")],
        )
        self.assertEqual(
            lines,
            [
                "NAME      KEYS   SHARE  WHY",
                "a            7   33.3%  -",
                "node-10  1,000  100.0%  no: 9 lives",
            ],
        )

    def test_missing_numbers(self) -> None:
        """A column with missing numbers is still aligned right."""
        lines = table(("N", "KEYS"), [("a", "-"), ("b", "12")])
        self.assertEqual(lines, ["N  KEYS", "a     -", "b    12"])

    def test_seconds_are_numbers(self) -> None:
        """Times with a unit are aligned right."""
        lines = table(("N", "UP"), [("a", "5 s"), ("b", "1,000 s")])
        self.assertEqual(lines, ["N       UP", "a      5 s", "b  1,000 s"])

    def test_narrow_terminal(self) -> None:
        """On a narrow terminal, each row continues in indented lines."""
        head = ("NAME", "KEYS", "UP", "ANSWERS")
        rows = [
            ("a", "7", "5 s", "yes"),
            ("node-10", "1,000", "10 s", "no: connection lost"),
        ]
        self.assertEqual(table(head, rows, 80), table(head, rows))
        self.assertEqual(
            table(head, rows, 30),
            [
                "NAME      KEYS    UP",
                "  ANSWERS",
                "a            7   5 s",
                "  yes",
                "node-10  1,000  10 s",
                "  no: connection lost",
            ],
        )
        self.assertEqual(
            table(head, rows, 18),
            [
                *("NAME      KEYS", "    UP", "  ANSWERS"),
                *("a            7", "   5 s", "  yes"),
                *("node-10  1,000", "  10 s", "  no: connection", "  lost"),
            ],
        )

    def test_no_rows(self) -> None:
        """A table without rows has only its head."""
        self.assertEqual(table(("A", "B"), []), ["A  B"])

    @settings(deadline=None)
    @given(st.lists(st.tuples(*[st.text("ab19-%,. s", max_size=8)] * 3), max_size=5))
    def test_columns(self, rows: list[tuple[str, str, str]]) -> None:
        """Each cell is below the head of its column."""
        marked = [tuple(f"<{cell}>" for cell in row) for row in rows]
        lines = table(("<A>", "<B>", "<C>"), marked)
        self.assertEqual(len(lines), len(rows) + 1)
        for column in range(3):
            starts = {_place(line, "<", column) for line in lines}
            self.assertEqual(len(starts), 1, lines)


def _place(text: str, mark: str, number: int) -> int:
    """Return the column of the *number*-th *mark* in *text*."""
    place = -1
    for _ in range(number + 1):
        place = text.index(mark, place + 1)
    return place
