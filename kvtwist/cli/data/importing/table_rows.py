"""Reads CSV and TSV as spreadsheets save them. The header tells the delimiter and the columns.

Text without a header may be a ``.env`` file, and is handed on if it begins like one.
"""

from __future__ import annotations

import csv
import re
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final, NamedTuple

from kvtwist.cli.data.importing.env_rows import ASSIGNMENT, env_rows
from kvtwist.cli.data.importing.json_rows import COMMENT_MARKS, NO_COMMENTS
from kvtwist.cli.data.importing.rows import NO_LINE_BREAK, Notes, Row, plain_name
from kvtwist.cli.source import BOM, Source, bad_input, check_decoded

TITLE_LINES_MAX: Final = 20
"""The header is looked for in so many lines that are not blank."""
ETCD_HINT: Final = " (etcdctl get needs -w json)"
_HEADER_LETTERS_MAX: Final = 1 << 16
_SEPARATOR: Final = re.compile(r'"?sep=(.)"?[,;\t]*\s*', re.IGNORECASE)
_SYNONYMS: Final = {"keys": "key", "name": "key", "values": "value", "val": "value"}
_STORED: Final = ("key", "value", "ttlseconds", "consulflags", "consultagged")
_NUL_RUN: Final = "\0" * 8
_TOTAL: Final = re.compile(
    r"\W*((grand|sub)[ -]?)?(totals?|totale|totaal|sum|summe|suma|somme|gesamt(summe|ergebnis)?)"
    r"( (general|général|result|sum))?( ?\(.*\))?\W*",
    re.IGNORECASE,
)
_AMOUNT: Final = re.compile(r"\s*|=.*|\D{0,4}\d[\d\W]*\D{0,8}")

_Line = tuple[int, str]


class _Layout(NamedTuple):
    delimiter: str
    names: list[str]
    is_padded: bool = False
    """Whether spaces follow the delimiters of the header. Only then are they no part of a cell."""


def table_rows(source: Source, notes: Notes, format_: str | None) -> Iterator[Row]:
    """:param format_: with ``csv`` or ``tsv``, a table of two columns needs no header.
    :raises ConfigurationError: at the first line that does not fit.
    """
    csv.field_size_limit((1 << 31) - 1)  # `_cells` has the limit
    lines = numbered(source, notes)
    layout, read_ahead = _find_layout(lines, notes, format_, source.suffix == ".env")
    if layout is None:
        yield from env_rows(source, chain(read_ahead, lines), notes)
        return
    yield from _noting_total(_data_rows(source, chain(read_ahead, lines), layout, notes), notes)


def _data_rows(
    source: Source, lines: Iterable[_Line], layout: _Layout, notes: Notes
) -> Iterator[Row]:
    names, kind = layout.names, "tsv" if layout.delimiter == "\t" else "csv"
    first_names = {_role(names[0]), *_SYNONYMS}
    needed = 1 + max(at for at, name in enumerate(names) if _role(name) in ("key", "value"))
    named = 1 + max(at for at, name in enumerate(names) if name)
    for number, cells, written, is_open in _cells(source, lines, layout):
        if not "".join(cells).strip():
            continue
        if _role(cells[0][:100]) in first_names and _names(cells) == names:
            notes.add(number, "skipped a repeated header")
        elif len(cells) < needed or any(map(str.strip, cells[len(names) :])):
            cause = f"expected {len(names)} cells and found {len(cells)}"
            hint = f" (quote a cell that has a {layout.delimiter!r})" * (len(cells) > needed)
            if ASSIGNMENT.match(written):
                hint += " (a .env file needs --format=env)"
            raise bad_input(number, cause + hint, written)
        else:
            if len(cells) < named:
                notes.damage.add(number, f"the row has fewer cells than the header's {named}")
            elif is_open and number > 1 and _ends_in_stored_cell(names, cells):
                notes.damage.add(number, NO_LINE_BREAK)
            yield Row(str(number), _fields(names, cells), written, kind, layout.delimiter)


def _noting_total(rows: Iterator[Row], notes: Notes) -> Iterator[Row]:
    """A row that looks like a total waits until it is known whether it is the last."""
    total = None
    for index, row in enumerate(rows):
        if total is not None:
            yield total
        total = row if index and _is_like_total(row) else None
        if total is None:
            yield row
    if total is not None:
        advice = "remove it, or move it up if it is a key"
        notes.damage.add(total.place, f"the last row looks like a total ({advice})")
        yield total


def numbered(source: Source, notes: Notes) -> Iterator[_Line]:
    """Yield the lines with their numbers, and note the NUL bytes that a crash leaves in a file."""
    for line in source.lines():
        if line.endswith("\0") or _NUL_RUN in line:
            notes.damage.add(source.line - 1, "it has NUL bytes, so the file may be damaged")
        yield source.line - 1, line


def _ends_in_stored_cell(names: list[str], cells: list[str]) -> bool:
    return len(cells) <= len(names) and _role(names[len(cells) - 1]) in _STORED


def _is_like_total(row: Row) -> bool:
    for name, cell in row.fields:
        if plain_name(name) == "key" and _TOTAL.fullmatch(cell[:100]):
            values = (value for other, value in row.fields if _role(other) == "value")
            return any(_AMOUNT.fullmatch(each[:100]) for each in values)
    return False


def _find_layout(
    lines: Iterator[_Line], notes: Notes, format_: str | None, is_named_env: bool
) -> tuple[_Layout | None, list[_Line]]:
    """Read up to the header. Without one, also return the lines that were read. A ``.env`` file has
    no layout."""
    delimiters = "\t" if format_ == "tsv" else ",;\t|"
    seen: list[_Line] = []
    filled: list[_Line] = []
    separator: list[_Line] = []
    length = 0
    for number, line in lines:
        if not filled and (found := _SEPARATOR.fullmatch(line)):
            delimiters, separator = found[1], [(number, line)]
            continue
        is_of_env = is_named_env and not format_ and ASSIGNMENT.match(line)
        if not is_of_env and (layout := _header(line, delimiters)):
            check_decoded(line, number)
            _note_header((number, line), filled, notes)
            return layout, []
        if line.strip(' ,;"\t\r\n'):
            filled.append((number, line))
        if filled:
            seen.append((number, line))
            length += len(line)
        if len(filled) == TITLE_LINES_MAX or length > _HEADER_LETTERS_MAX:
            break
    if not filled:
        return _Layout(",", ["key", "value"]), []
    if format_ is None and (statements := _env_statements(seen, lines)):
        return None, separator + statements  # there, SEP=, is an assignment
    return _without_header(filled, delimiters, notes, format_), seen


def _note_header(header: _Line, titles: list[_Line], notes: Notes) -> None:
    for number, _ in titles:
        notes.add(number, "skipped text above the header")
    if ASSIGNMENT.match(header[1]):
        notes.add(header[0], "taken for a header: a .env file needs --format=env")


def _without_header(
    filled: list[_Line], delimiters: str, notes: Notes, format_: str | None
) -> _Layout:
    if format_ is None:
        _refuse_commented_json(filled)
    elif all(ASSIGNMENT.match(line) for _, line in filled):
        notes.add(filled[0][0], "this looks like a .env file, which needs --format=env")
    delimiter = _delimiter_without_header(*filled[0], delimiters, format_)
    notes.add(filled[0][0], "there is no header, so this line is a key and its value")
    return _Layout(delimiter, ["key", "value"])


def _env_statements(seen: list[_Line], lines: Iterator[_Line]) -> list[_Line]:
    """The lines that were read, without the comments at the top, however many those are. Empty if
    they are not of a ``.env`` file."""
    for number, line in chain(seen, lines):
        if line.strip() and not line.lstrip().startswith("#"):
            later = [each for each in seen if each[0] > number]
            return [(number, line), *later] if ASSIGNMENT.match(line) else []
    return []


def _refuse_commented_json(filled: list[_Line]) -> None:
    if any(line.lstrip().startswith(("{", "[")) for _, line in filled):
        for number, line in filled[:2]:
            if line.lstrip("{ \t").startswith(COMMENT_MARKS):
                raise bad_input(number, f"not JSON ({NO_COMMENTS})", line)


def _delimiter_without_header(number: int, line: str, delimiters: str, format_: str | None) -> str:
    fitting = [each for each in delimiters if len(_split(line, each)) == 2]
    if format_ is not None and len(fitting) > 1:
        likely = fitting[-1]  # a comma is the likeliest to be part of a cell
        advice = "pass --format=tsv" if likely == "\t" else f"begin with the line 'sep={likely}'"
        choices = " or ".join(map(repr, fitting))
        raise bad_input(
            number, f"the delimiter is ambiguous, {choices} ({advice}, or add a header)", line
        )
    if format_ is None or not fitting:
        expected = "a header with the columns key and value"
        if format_ is None:
            expected = f'JSON such as {{"key": "a", "value": "b"}}, NAME=VALUE, or {expected}'
            if fitting:
                expected += " (two columns without a header need --format=csv or tsv)"
            else:
                expected += ETCD_HINT
        raise bad_input(number, f"expected {expected}", line)
    return fitting[0]


def _header(line: str, delimiters: str) -> _Layout | None:
    if len(line) > _HEADER_LETTERS_MAX:
        return None
    for delimiter in delimiters:
        names = _names(_split(line, delimiter))
        if {"key", "value"} <= {*map(_role, names)}:
            return _Layout(delimiter, names, f"{delimiter} " in line)
    return None


def _split(line: str, delimiter: str) -> list[str]:
    return next(csv.reader([line], delimiter=delimiter), [])


def _names(cells: list[str]) -> list[str]:
    """The column names in a header. A synonym counts only if the proper name is missing."""
    names = [cell[:100].removeprefix(BOM).strip() for cell in cells]
    roles = {*map(_role, names)}
    synonyms = {name: role for name, role in _SYNONYMS.items() if role not in roles}
    return [synonyms.get(name.lower(), name) for name in names]


def _role(name: str) -> str:
    return plain_name(name).removesuffix("base64")


def _fields(names: list[str], cells: list[str]) -> list[tuple[str, str]]:
    """Empty cells are left out, but for an empty value."""
    pairs = [*zip(names, cells, strict=False)]
    fields = [(name, cell) for name, cell in pairs if cell]
    has_value = any(_role(name) == "value" for name, _ in fields)
    return fields if has_value else [*fields, ("value", "")]


def _ends_in_quoted_cell(line: str, cell: str) -> bool:
    """In a bare cell, such as ``5"``, a quote is text. A quoted cell is written with more quotes at
    its end than it has."""
    return len(line) - len(line.rstrip('"')) > len(cell) - len(cell.rstrip('"'))


def _cells(
    source: Source, lines: Iterable[_Line], layout: _Layout
) -> Iterator[tuple[int, list[str], str, bool]]:
    """The cells of each row, with the number and the start of its first line, and whether it ends
    without a line break or a closing quote."""
    first, written, length, last = 0, "", 0, ""

    def texts() -> Iterator[str]:
        nonlocal first, written, length, last
        for number, line in lines:
            check_decoded(line, number)
            if length:
                source.check_length(length + len(line), first)
            else:
                first, written = number, line[:200]
            length, last = length + len(line), line
            yield line

    delimiter, _, is_padded = layout
    try:
        for cells in csv.reader(
            texts(), delimiter=delimiter, skipinitialspace=is_padded, strict=True
        ):
            is_closed = last.endswith(("\n", "\r")) or _ends_in_quoted_cell(last, cells[-1])
            yield first, cells, written, not is_closed
            length = 0
    except csv.Error as error:
        is_open = "end of data" in str(error)
        cause = "a quote is not closed" if is_open else 'text follows a closing quote (write "")'
        raise bad_input(first, cause, written) from error
    except MemoryError:
        raise source.too_long_for_memory(first) from None
