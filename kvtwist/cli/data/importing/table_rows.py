"""Reads CSV and TSV as spreadsheets save them. The header tells the delimiter and the columns."""

from __future__ import annotations

import csv
import re
from collections.abc import Iterator
from itertools import chain, islice
from typing import Final, NamedTuple

from kvtwist.cli.data.importing.document import (
    HEAD_LETTERS,
    STORED,
    Document,
    Row,
    check_unique,
    filled,
    plain_name,
    roles,
)
from kvtwist.cli.data.importing.env_rows import ASSIGNMENT
from kvtwist.cli.input_lines import bad_input

TITLE_LINES_MAX: Final = 20
"""The header is looked for in so many lines that are not blank."""
_SEPARATOR: Final = re.compile(r'"?sep=([^"\r\n])"?[,;\t]*\s*', re.IGNORECASE)
_ESCAPE: Final = re.compile(r"\\[\\NZabfnrtuvx0-7]")
_TOTAL: Final = re.compile(
    r"\W*((grand|sub)[ -]?)?(totals?|totale|totaal|sum|summe|suma|somme|gesamt(summe|ergebnis)?)"
    r"( (general|général|result|sum))?( ?\(.*\))?\W*",
    re.IGNORECASE,
)
_AMOUNT: Final = re.compile(r"\s*|=.*|\D{0,4}\d[\d\W]*\D{0,8}")


class Layout(NamedTuple):
    """:ivar start: the number of lines before the first row.
    :ivar header: as it is written; empty if there is none."""

    delimiter: str
    start: int
    header: str = ""

    @property
    def is_padded(self) -> bool:
        return f"{self.delimiter} " in self.header


def find_layout(document: Document, head: list[str]) -> Layout | None:
    """Only ``--format`` makes a table of two columns without a header."""
    csv.field_size_limit((1 << 31) - 1)  # `_cells` has the limit
    delimiters = "\t" if document.format == "tsv" else ",;\t|"
    lines = [*islice((x for x in filled(head) if x[1].strip(' ,;"\t\r\n')), TITLE_LINES_MAX)]
    if lines and (found := _SEPARATOR.fullmatch(lines[0][1])):
        delimiters, lines = found[1], lines[1:]
    for index, (number, line) in enumerate(lines):
        for delimiter in delimiters if document.format or not ASSIGNMENT.match(line) else "":
            if _is_header(_split(line[:HEAD_LETTERS], delimiter)):
                layout = Layout(delimiter, number, line)
                for above in lines[:index]:
                    _skip_title(document, *above, layout)
                return layout
    if not (document.format and lines):
        return Layout(delimiters[0], len(head)) if document.format else None
    number, line = lines[0]
    document.check_items(max(map(line.count, delimiters)), number)
    fitting = [each for each in delimiters if len(_split(line, each)) == 2]
    if len(fitting) != 1:
        cause = "the delimiter is ambiguous: add" if fitting else "expected two cells, or"
        raise bad_input(number, f"{cause} a header with the columns key and value")
    document.note(number, "there is no header, so this line is a key and its value")
    return Layout(fitting[0], number - 1)


def _skip_title(document: Document, number: int, line: str, layout: Layout) -> None:
    """Sorting a file moves rows above the header. A line with a key and a value is one, unless it
    is a comment, a label with a colon, or prose, which has a space after its comma."""
    names, cells = roles(_split(layout.header, layout.delimiter)), _split(line, layout.delimiter)
    used = (name for name, cell in zip(names, cells, strict=False) if cell.strip())
    is_prose = not layout.is_padded and all(cell.startswith(" ") for cell in cells[1:] if cell)
    if _is_header(tuple(used)) and not (is_prose or re.fullmatch(r"#.*|.*:\s*", cells[0])):
        document.doubt("damage", number, "this looks like a row above the header", "skips it")
    document.note(number, "skipped the text above the header")


def table_rows(document: Document, head: list[str], layout: Layout) -> Iterator[Row]:
    document.format = "tsv" if layout.delimiter == "\t" else "csv"
    header = [*map(str.strip, _split(layout.header, layout.delimiter))] or ["key", "value"]
    while not header[-1]:
        header.pop()
    names, first_name = roles(tuple(header)), {"key", "value", plain_name(header[0])}
    check_unique(layout.start, names)
    needed = 1 + max(
        at for at, name in enumerate(names) if name.removesuffix("_base64") in ("key", "value")
    )
    count, line, fields = 0, 0, {}
    for number, cells, written in _cells(document, head, layout):
        if cells[0][:100].strip('\ufeff "').lower() in first_name and _is_header(tuple(cells)):
            if layout.header and [x.strip('\ufeff "') for x in cells[: len(header)]] == header:
                document.note(number, "skipped the repeated header")  # of an appended file
                continue
            document.doubt("damage", number, "this looks like another header", "stores it")
        if len(cells) < needed or any(map(str.strip, cells[len(names) :])):
            hint = f" (quote a cell that has a {layout.delimiter!r})" * (len(cells) > needed)
            raise bad_input(number, f"expected {len(names)} cells and found {len(cells)}{hint}")
        if written.startswith("#" if names[0] == "key" else "# "):
            document.doubt("damage", number, "this may be a comment: remove it", "stores it")
        if len(cells) < len(names):
            cause = f"the row has fewer cells than the header's {len(names)}"
            document.doubt("damage", number, cause, "takes the others as empty")
        fields = {name: cell for name, cell in zip(names, cells, strict=False) if cell}
        if "value_base64" not in fields:
            fields.setdefault("value", "")
        _check_cells(document, number, fields, written, layout)
        count, line = count + 1, number
        yield str(line), {**fields}
    key, value = (fields.get(name, "")[:100] for name in ("key", "value"))
    if count > 1 and _TOTAL.fullmatch(key) and _AMOUNT.fullmatch(value):
        document.doubt("damage", line, "the last row looks like a total", "stores it")


def _check_cells(
    document: Document, line: int, fields: dict[str, str], written: str, layout: Layout
) -> None:
    if (key := fields.get("key", "")) != key.strip():
        document.doubt("spaces", line, "the key begins or ends with a space", "stores it so")
    if re.fullmatch(r"\s*\+?[1-9]\d{0,2}\.\d{3}\s*", fields.get("ttl_seconds", "")):
        cause = "ttl_seconds such as 3.600 is ambiguous: write 3600 or 3.600s"
        document.doubt("decimals", line, cause, "reads a decimal point")
    if "\\" not in written and '"' not in written:
        return
    # Databases and `kvcli scan` write TSV with escapes, in which a quote is a part of the value.
    # A spreadsheet quotes either all text, or only a cell that needs it.
    is_tsv = layout.delimiter == "\t" and '"' not in layout.header
    for cell in filter(None, map(fields.get, STORED)):
        if cell == "\\N" or (is_tsv and _ESCAPE.search(cell)):
            cause = r"\n, \\, \N or the like may be a database's escape: export CSV or JSON instead"
            document.doubt("escapes", line, cause, "stores backslashes as written")
    if is_tsv and re.search(r'(^|\t)"[^",;\t\r\n]*"(\t|\r?$)', written):
        cause = "the quotes around a cell may be a part of it: export CSV or JSON instead"
        document.doubt("escapes", line, cause, "removes them")


def _is_header(cells: tuple[str, ...]) -> bool:
    return {"key", "value"} <= {name.removesuffix("_base64") for name in roles(cells)}


def _split(line: str, delimiter: str) -> tuple[str, ...]:
    return tuple(next(csv.reader([line], delimiter=delimiter), []))


def _cells(
    document: Document, head: list[str], layout: Layout
) -> Iterator[tuple[int, list[str], str]]:
    """Each row that is not empty, with the number and the text of its first line."""
    first, written, letters, items = 0, "", 0, 0

    def lines() -> Iterator[str]:
        nonlocal first, written, letters, items
        rest = chain(head[layout.start :], document.lines())
        for number, line in enumerate(rest, layout.start + 1):
            if not letters:
                first, written = number, line
            letters, items = letters + len(line), items + 1 + line.count(layout.delimiter)
            document.check_length(letters, first)
            document.check_items(items, first)
            yield line

    rows = csv.reader(
        lines(), delimiter=layout.delimiter, skipinitialspace=layout.is_padded, strict=True
    )
    try:
        for cells in rows:
            letters = items = 0
            if any(map(str.strip, cells)):
                yield first, cells, written
    except csv.Error as error:
        is_open = "end of data" in str(error)
        cause = "a quote is not closed" if is_open else 'text follows a closing quote (write "")'
        raise bad_input(first, cause) from None
