"""Reads JSON objects: on their own lines, in arrays, in responses of etcd, or as flat objects.

A number is decoded as the `bytes` that were written, so ``1.10`` stays ``1.10``. An object is a
`tuple` of pairs, so a repeated name is not lost.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from itertools import chain, islice
from typing import Any, Final

from kvtwist.cli.data.importing.document import (
    BOM,
    STORED,
    Document,
    Row,
    check_unique,
    filled,
    plain_name,
    roles,
)
from kvtwist.cli.input_lines import bad_input
from kvtwist.errors import ConfigurationError

_DECODER: Final = json.JSONDecoder(
    object_pairs_hook=tuple, parse_int=str.encode, parse_float=str.encode, parse_constant=str.encode
)
_NOT_SPACE: Final = re.compile(f"[^ \t\r\n{BOM}]")
_STRING: Final = re.compile(r'"(?:[^"\\]++|\\.)*+"?')


def json_text(value: Any) -> str:
    """*value* as JSON without spaces."""
    if type(value) is bytes:
        return value.decode()
    if type(value) is tuple:
        return "{" + ",".join(f"{json_text(name)}:{json_text(each)}" for name, each in value) + "}"
    if type(value) is list:
        return "[" + ",".join(map(json_text, value)) + "]" if value else "[]"
    return json.dumps(value, ensure_ascii=False)


def json_rows(document: Document, head: list[str]) -> Iterator[Row]:
    values = _values(document, head)
    first = [*islice(values, 2)]
    if not document.format:
        document.format = _format_of(*first[0], is_alone=len(first) == 1)
    cut_at = None
    for line, value in chain(first, values):
        if type(value) is tuple and document.format == "flat":
            for number, (name, member) in enumerate(value, 1):
                yield f"{line} (member {number})", {"key": name, "value": member}
            continue
        if document.format == "etcd" and _is_response(value):
            response = dict(value)
            value, cut_at = response.get("kvs", []), line if response.get("more") else None
        elif document.format == "etcd" and not document.is_format_given:
            raise bad_input(line, "expected another response of etcd")
        if type(value) is list and document.format != "flat":
            for number, item in enumerate(value, 1):
                yield _row(f"{line} (item {number})", item)
        else:
            yield _row(str(line), value)
    if cut_at:
        raise bad_input(cut_at, "the export of etcd is incomplete: repeat it without --limit")


def _row(place: str, value: Any) -> Row:
    if type(value) is not tuple:
        raise bad_input(place, "expected a JSON object")
    names, values = zip(*value, strict=True) if value else ((), ())
    fields = dict(zip(roles(names), values, strict=True))
    if len(fields) < len(names):
        check_unique(place, roles(names))
    return place, fields


def _format_of(line: int, value: Any, is_alone: bool) -> str:
    """Only a lone object without objects in it is flat. Any other is more likely a record with a
    mistake, a document with records inside, or the error of ``kvcli --json``."""
    if _is_response(value):
        return "etcd"
    if (
        not is_alone
        or type(value) is not tuple
        or [x[0] for x in value[:2]] == ["error", "message"]
    ):
        return "json"
    names = tuple(name for name, _ in value)
    plain, found = {plain_name(name).removesuffix("base64") for name in names}, {*roles(names)}
    if plain & {"key", "value"} == {"value"} and "key" in found and not found <= {*STORED}:
        advice = "--format=flat makes a key of each member, and --format=json only of its name"
        raise bad_input(line, f"the object may be settings or one record: {advice}")
    has_object = any(tuple in map(type, x if type(x) is list else [x]) for _, x in value)
    return "json" if has_object or plain & {"key", "value"} else "flat"


def _is_response(value: Any) -> bool:
    members = dict(value) if type(value) is tuple else {}
    is_named_so = members.keys() <= {"header", "kvs", "count", "more"}
    return is_named_so and type(members.get("header")) is tuple


def _values(document: Document, head: list[str]) -> Iterator[tuple[int, Any]]:
    """Lines of whole JSON can have any number. From a value over several lines on, the input is
    read at once. A later line that breaks off elsewhere than a formatter would is damaged."""
    start, rest = next(filled(head), (1, ""))[0], iter(head)
    for number, line in enumerate(chain(rest, document.lines()), 1):
        try:
            values = [*_parse(document, line, number)]
        except ConfigurationError:
            if number > start and not line.rstrip().endswith(("{", "[", ",")):
                raise
            text = document.whole([line, *rest], "JSON over several lines")
            yield from _parse(document, text, number)
            return
        yield from values


def _parse(document: Document, text: str, line: int) -> Iterator[tuple[int, Any]]:
    """Each value in *text*, which begins in *line*, with its own first line."""
    items_max = document.items_max
    if len(text) > items_max and _items(text) > items_max:
        document.check_items(_items(_STRING.sub("", text, count=items_max)), line)
    start = end = 0
    while found := _NOT_SPACE.search(text, end):
        line, start = line + text.count("\n", start, found.start()), found.start()
        try:
            value, end = _DECODER.raw_decode(text, start)
        except json.JSONDecodeError as error:
            cause = error.msg.removesuffix(" at").removesuffix(" starting")
            if text.startswith(("//", "/*", "#"), error.pos):
                cause = "it cannot have comments"
            elif not _NOT_SPACE.search(text, error.pos):
                raise bad_input(line, "not JSON: it is not closed") from None
            line += text.count("\n", start, error.pos)
            cause = f"{cause[0].lower()}{cause[1:]}"
            raise bad_input(line, f"not JSON at column {error.colno}: {cause}") from None
        except RecursionError:
            raise bad_input(line, "nested too deeply") from None
        yield line, value


def _items(text: str) -> int:
    return sum(map(text.count, ",[{"))
