"""Reads a sequence of JSON objects, arrays of objects, and responses of etcd.

Arrays are read item by item, so the limit of a line applies to one item and not to the array.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from functools import lru_cache
from typing import Any, Final

from kvtwist.cli.data.importing.rows import Notes, Row
from kvtwist.cli.source import Source, bad_input, check_decoded
from kvtwist.errors import ConfigurationError


class Number(str):
    """A JSON number as it was written: ``1.10`` stays ``1.10``."""

    __slots__ = ()


class Members(list[tuple[str, Any]]):
    """A JSON object, in which a name may come twice."""

    __slots__ = ()


_number: Final = lru_cache(1 << 14)(Number)
"""Equal numbers share an object, which has fifty times the size of ``0,``."""
_DECODER: Final = json.JSONDecoder(
    object_pairs_hook=Members, parse_int=_number, parse_float=_number, parse_constant=Number
)
_SPACE: Final = re.compile("[ \t\r\n\ufeff]*")
_RESPONSE: Final = re.compile(r'\{\s*"(header|kvs|count|more)"')
_SHORT_LETTERS_MAX: Final = 1 << 10
_TOKEN_LETTERS_MAX: Final = 16
"""An error or a number that is this near the end of the window may be a token that is cut off."""

COMMENT_MARKS: Final = ("//", "/*", "#")
NO_COMMENTS: Final = "it cannot have comments: remove them"


def json_text(value: Any) -> str:
    """*value* as JSON without spaces."""
    if isinstance(value, Number):
        return value
    if isinstance(value, Members):
        return "{" + ",".join(f"{json_text(name)}:{json_text(each)}" for name, each in value) + "}"
    if isinstance(value, list):
        return "[" + ",".join(map(json_text, value)) + "]"
    return json.dumps(value, ensure_ascii=False)


def json_rows(source: Source, notes: Notes, format_: str | None) -> Iterator[Row]:
    """:raises ConfigurationError: at the first thing that is not JSON, or no object."""
    if format_ in ("etcd", "consul") and not _next_letter(source):
        raise ConfigurationError(
            f"the input is empty, and an export of {format_} never is: check that it succeeded"
        )
    while letter := _next_letter(source):
        if letter == "[":
            yield from _items(source)
        elif format_ in (None, "etcd") and _RESPONSE.match(source.peek(64)):
            yield from _response(source, notes)
        else:
            yield _row(source, str(source.line))


def _items(source: Source, format_: str | None = None) -> Iterator[Row]:
    for number in _elements(source, "]"):
        yield _row(source, f"{source.line} (item {number})", format_)


def _response(source: Source, notes: Notes) -> Iterator[Row]:
    """An object that begins like the output of ``etcdctl get -w json``. If it has a key, it is a
    row all the same."""
    line, written = source.line, source.peek(200)
    members: dict[str, Any] = {}
    length = 0
    for _ in _elements(source, "}"):
        if _next_letter(source) != '"':
            raise _unexpected(source, "a name in double quotes")
        name = _value(source)[0]
        _expect(source, ":")
        if _next_letter(source) == "[" and name == "kvs" and "key" not in members:
            members[name] = None
            yield from _items(source, "etcd")
        else:
            members[name], text = _value(source)
            length += len(name) + len(text)
            source.check_length(length, line)
    if members.keys() & {"key", "key_base64"} or not members.keys() & {"header", "kvs"}:
        yield Row(str(line), [*members.items()], written)
        return
    if members.get("more") is True:
        if not _next_letter(source):
            raise bad_input(line, "the export is incomplete: repeat it without --limit", None)
        notes.add(line, "this response is incomplete (--limit): the next must continue it")
    elif "kvs" not in members:
        is_etcd = isinstance(members["header"], Members)
        hint = " (--format=flat makes a key of each member)" * (not is_etcd)
        notes.add(line, f"this response of etcd has no keys{hint}")
    for name in members:
        if name not in ("header", "kvs", "count", "more"):
            notes.ignore(str(line), repr(name[:40]))


def _elements(source: Source, closing: str) -> Iterator[int]:
    """Pass the brackets and commas of an array or object. The caller reads what is between."""
    source.consume(source.at + 1)
    if _next_letter(source) == closing:
        source.consume(source.at + 1)
        return
    number = 1
    while True:
        _next_letter(source)
        yield number
        if _expect(source, "," + closing) == closing:
            return
        number += 1


def _row(source: Source, place: str, format_: str | None = None) -> Row:
    value, text = _value(source)
    if not isinstance(value, Members):
        raise bad_input(place, 'expected an object such as {"key": "a", "value": "b"}', text)
    return Row(place, value, text[:200], format_)


def _value(source: Source) -> tuple[Any, str]:
    """The next value, and its text."""
    while True:
        try:
            value, end = _DECODER.raw_decode(source.text, source.at)
        except json.JSONDecodeError as error:
            cause, offset = error.msg, error.pos - source.at
            is_at_end = error.pos + _TOKEN_LETTERS_MAX > len(source.text)
        except RecursionError:
            raise bad_input(source.line, "nested too deeply", source.peek(200)) from None
        except MemoryError:
            raise source.too_long_for_memory() from None
        else:
            if end - source.at > _SHORT_LETTERS_MAX:
                _number.cache_clear()  # it must not keep long numbers
            length = end - source.at
            may_go_on = isinstance(value, Number) and end + _TOKEN_LETTERS_MAX > len(source.text)
            if may_go_on and source.grow():
                continue
            source.check_length(length)
            line, text = source.line, source.consume(source.at + length)
            check_decoded(text, line)
            return value, text
        if not ((is_at_end or cause.startswith("Unterminated")) and source.grow()):
            raise _syntax_error(source, cause, offset)


def _syntax_error(source: Source, cause: str, offset: int) -> ConfigurationError:
    """:param offset: of the error, from the start of the value."""
    text = source.text[source.at : source.at + offset + 200]
    start = text.rfind("\n", 0, offset) + 1
    if offset == len(text) or (start and text[start : offset + 1].strip() == "{"):
        cause = "it is not closed" if text else "the input ends too early"
        return bad_input(source.line, f"not JSON ({cause})", text or None)
    cause = cause.removesuffix(" at").removesuffix(" starting")
    if text.startswith(COMMENT_MARKS, offset):
        cause = NO_COMMENTS
    line, shown = source.line + text.count("\n", 0, start), text[max(start, offset - 60) :]
    return bad_input(line, f"not JSON ({cause[0].lower()}{cause[1:]})", shown)


def _next_letter(source: Source) -> str:
    """Pass white space. Empty at the end of the input."""
    while True:
        space = _SPACE.match(source.text, source.at)
        assert space is not None
        source.consume(space.end())
        if source.at < len(source.text) or not source.extend():
            return source.text[source.at : source.at + 1]


def _expect(source: Source, letters: str) -> str:
    letter = _next_letter(source)
    if not letter or letter not in letters:
        raise _unexpected(source, " or ".join(map(repr, letters)))
    return source.consume(source.at + 1)


def _unexpected(source: Source, expected: str) -> ConfigurationError:
    found = source.peek(200)
    cause = f"expected {expected}" if found else f"the input ends before {expected}"
    if found.startswith(COMMENT_MARKS):
        cause = NO_COMMENTS
    return bad_input(source.line, f"not JSON ({cause})", found or None)
