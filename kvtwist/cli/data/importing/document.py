"""The input of one import, and what the user has said about it."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from functools import lru_cache
from typing import Any, BinaryIO, Final

from kvtwist.cli.input_lines import LINE_BYTES_MAX, Source, bad_input
from kvtwist.errors import ConfigurationError

HEAD_LETTERS: Final = 1 << 16
"""The format must show in the lines that begin within so many characters."""
ITEM_BYTES: Final = 16
"""A record may have one cell, line or JSON item for so many bytes of ``--line-bytes-max``. In
memory, even an empty item takes over 60 bytes."""
BOM: Final = "\ufeff"
"""It also stands where two files were joined."""
STORED: Final = ("key", "key_base64", "value", "value_base64", "ttl_seconds", "consul_flags")
_KNOWN: Final = (
    *STORED,
    *("consul_tagged", "version", "flags", "lease", "session", "createrevision", "modrevision"),
    *("createindex", "modifyindex", "lockindex"),
)
_SYNONYMS: Final = {"name": "key", "keys": "key", "val": "value", "values": "value"}
_UNDECODED: Final = re.compile("[\udc80-\udcff]")

Row = tuple[str, dict[str, Any]]
"""The place of a record, which is its line and perhaps its item, and its fields by `roles`."""


class Document(Source):
    """It refuses bytes that *encoding* lacks.

    :param allowed: the choices of ``--allow``.

    :ivar format: a choice of ``--format``. If none is given, a reader enters what it has found.
    :ivar notes: what the user should know, such as the fields that mean nothing to kvtwist.
    """

    def __init__(
        self,
        stream: BinaryIO,
        line_bytes_max: int = LINE_BYTES_MAX,
        encoding: str = "utf-8-sig",
        format_: str | None = None,
        name: str = "",
        allowed: Collection[str] = (),
    ) -> None:
        super().__init__(stream, line_bytes_max, encoding)
        self.format, self.is_format_given = format_, format_ is not None
        self.name, self.allowed = name, allowed
        self.items_max = max(line_bytes_max // ITEM_BYTES, 1 << 16)
        self.notes: dict[str, str] = {}

    def doubt(self, kind: str, place: int | str, cause: str, effect: str) -> None:
        """Refuse the input, unless ``--allow`` names *kind*, which has this *effect*."""
        if kind not in self.allowed:
            raise bad_input(place, f"{cause} (--allow={kind} {effect})")

    def note(self, place: int | str, text: str) -> None:
        if len(self.notes) < 20:  # the input chooses the names of fields
            self.notes.setdefault(text, f"line {place}: {text}")

    def check_items(self, count: int, line: int) -> None:
        if count > self.items_max:
            raise bad_input(line, f"over {self.items_max:,} items or lines: raise --line-bytes-max")

    def too_long_for_memory(self, line: int = 0) -> ConfigurationError:
        """It names no line, since the one that is being read may be innocent."""
        return ConfigurationError("a record or document is too large for the memory of kvcli")

    def head(self) -> list[str]:
        """Take the first lines."""
        head, letters = [], 0
        for line in self.lines():
            head.append(line)
            if (letters := letters + len(line)) > HEAD_LETTERS:
                break
        return [each.removeprefix(BOM) for each in head[:1]] + head[1:]  # utf-16le leaves it

    def whole(self, head: list[str], what: str) -> str:
        """*head* and all that follows, for a parser that reads *what* at once."""
        pieces, letters = [*head], sum(map(len, head))
        while letters <= self.line_bytes_max and (piece := self._read(self._text.read, 1 << 20)):
            self.check_text(piece)
            self.line += piece.count("\n")
            pieces.append(piece)
            letters += len(piece)
        if letters > self.line_bytes_max:
            limit = f"--line-bytes-max={self.line_bytes_max}"
            raise ConfigurationError(f"{what} is read at once, and this one is over {limit}")
        return "".join(pieces)

    def check_text(self, line: str) -> None:
        if self.line == 1 and line == "kvtwist backup\n":
            raise ConfigurationError(
                "the input is a backup: use kvcli export --from=FILE PREFIX | kvcli import "
                "--missing, or kvcli restore for a new cluster"
            )
        if self.line == 1 and line.startswith(BOM.encode().decode("cp1252")):
            raise bad_input(1, f"not {self._text.encoding}, but UTF-8: remove --encoding")
        if not line.isascii() and (found := _UNDECODED.search(line)):
            name = self._text.encoding.removesuffix("-sig").upper()
            raise bad_input(
                self.line + line.count("\n", 0, found.start()),
                f"not {name}: unpack the file, save it as UTF-8, or name its --encoding, such as "
                "cp1252 or utf-16",
            )
        if "\0" in line:
            place = self.line + line.count("\n", 0, line.find("\0"))
            cause = "NUL bytes: the file is damaged or packed, or needs --encoding=utf-16le"
            self.doubt("damage", place, cause, "stores them")


@lru_cache(16)
def roles(names: tuple[str, ...]) -> tuple[str, ...]:
    """The same for ``ttl_seconds``, ``ttlSeconds`` and ``TTL (seconds)``. An unknown name stays as
    it is, and so does a synonym beside the proper name."""
    plain = [*map(plain_name, names)]
    proper = {name.removesuffix("base64") for name in plain}
    known = {name: role for name, role in _SYNONYMS.items() if role not in proper}
    known |= {name.replace("_", ""): name for name in _KNOWN}
    return tuple(known.get(name, written) for name, written in zip(plain, names, strict=True))


def plain_name(name: str) -> str:
    return re.sub(r"[\W_]", "", name[:100].lower())


def check_unique(place: int | str, names: tuple[str, ...]) -> None:
    for name in STORED:
        if names.count(name) > 1:
            raise bad_input(place, f"two fields are named {name}: remove one")


def filled(lines: list[str]) -> Iterator[tuple[int, str]]:
    """The lines that are not blank, with their numbers."""
    return ((number, line) for number, line in enumerate(lines, 1) if line.strip(BOM + " \t\r\n"))
