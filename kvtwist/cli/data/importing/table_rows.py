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
from kvtwist.cli.data.importing.rows import Notes, Row, plain_name
from kvtwist.cli.source import BOM, Source, bad_input, check_decoded

TITLE_LINES_MAX: Final = 20
"""The header is looked for in so many lines that are not blank."""
ETCD_HINT: Final = " (etcdctl get needs -w json)"
_HEADER_LETTERS_MAX: Final = 1 << 16
_SEPARATOR: Final = re.compile(r'"?sep=(.)"?[,;\t]*\s*', re.IGNORECASE)
_SYNONYMS: Final = {"keys": "key", "name": "key", "values": "value", "val": "value"}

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
    lines = numbered(source)
    layout, read_ahead = _find_layout(lines, notes, format_, source.suffix == ".env")
    if layout is None:
        yield from env_rows(source, chain(read_ahead, lines), notes)
        return
    names, kind = layout.names, "tsv" if layout.delimiter == "\t" else "csv"
    first_names = {_role(names[0]), *_SYNONYMS}
    needed = 1 + max(at for at, name in enumerate(names) if _role(name) in ("key", "value"))
    for number, cells, written in _cells(source, chain(read_ahead, lines), layout):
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
            yield Row(str(number), _fields(names, cells), written, kind, layout.delimiter)


def numbered(source: Source) -> Iterator[_Line]:
    for line in source.lines():
        yield source.line - 1, line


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


def _cells(
    source: Source, lines: Iterable[_Line], layout: _Layout
) -> Iterator[tuple[int, list[str], str]]:
    """The cells of each row, with the number and the start of its first line."""
    first, written, length = 0, "", 0

    def texts() -> Iterator[str]:
        nonlocal first, written, length
        for number, line in lines:
            check_decoded(line, number)
            if length:
                source.check_length(length + len(line), first)
            else:
                first, written = number, line[:200]
            length += len(line)
            yield line

    delimiter, _, is_padded = layout
    try:
        for cells in csv.reader(
            texts(), delimiter=delimiter, skipinitialspace=is_padded, strict=True
        ):
            yield first, cells, written
            length = 0
    except csv.Error as error:
        is_open = "end of data" in str(error)
        cause = "a quote is not closed" if is_open else 'text follows a closing quote (write "")'
        raise bad_input(first, cause, written) from error
    except MemoryError:
        raise source.too_long_for_memory(first) from None
