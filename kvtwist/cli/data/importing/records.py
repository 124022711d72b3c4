"""Finds the format of the input, and makes a record of each row: key, value, time to live."""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from kvtwist.cli.data.importing.document import HEAD_LETTERS, Document, Row, filled, plain_name
from kvtwist.cli.data.importing.env_rows import ASSIGNMENT, OTHER_FORMATS, env_rows, is_named_env
from kvtwist.cli.data.importing.json_rows import json_rows, json_text
from kvtwist.cli.data.importing.table_rows import find_layout, table_rows
from kvtwist.cli.input_lines import bad_input
from kvtwist.cli.quantities import ttl_seconds
from kvtwist.core.text import excerpt

_JSON_START: Final = re.compile(r'(?:\s*+(?://|/\*|#).*+)*+\s*+[\[{]\s*(["{}\[\]/#]|$)')
"""JSON has no comments, but its parser explains that best. ``[name]`` is a section or a title."""
_OF_ONE_STORE: Final = frozenset(
    ("version", "createrevision", "modrevision", "createindex", "modifyindex", "lockindex")
)
_LIFETIME: Final = re.compile(
    r"p?ttl.*|.*ttl|exp|expir.*|(timetolive|lifetime|maxage|notafter).*|lease|session"
    r"|valid(until.*|to|till|thru|through)"
)
_UNKNOWN_FORMAT: Final = (
    "expected JSON objects, or a header with the columns key and value (two columns without one "
    f"need --format=csv or tsv, NAME=VALUE --format=env, etcdctl get -w json; {OTHER_FORMATS})"
)

_Fields = dict[str, Any]
"""A function removes those that it has used."""


class Record(NamedTuple):
    """What to write, and its place in the input.

    :ivar flags: Consul's, as decimal digits. Empty for none.
    :ivar is_tagged: the key's hash tag is part of the HTTP proxy's ``--prefix``.
    """

    key: bytes
    value: bytes
    ttl_seconds: float | None
    place: str
    flags: str = ""
    is_tagged: bool = False


def read_records(document: Document) -> Iterator[Record]:
    """:raises ConfigurationError: at the first doubt. That may come after the last record."""
    place, has_value = "", False
    for place, fields in _unless_encoded(document, _rows(document)):
        has_value = has_value or "value" in fields
        key = fields.get("key")
        try:
            yield _record(document, place, fields)
        except (ValueError, RecursionError) as error:
            cause = "nested too deeply" if isinstance(error, RecursionError) else str(error)
            about = f"key {excerpt(key, 40)}: " if isinstance(key, str) else ""
            raise bad_input(place, about + cause) from None
    if place and document.format == "etcd" and not has_value:
        cause = "no key has a value, as after etcdctl get --keys-only"
        document.doubt("damage", place, cause, "stores empty values")


def _rows(document: Document) -> Iterator[Row]:
    head = document.head()
    start = "".join(head)
    if not start.strip() and len(start) < HEAD_LETTERS:
        return iter(())
    if document.format not in (None, "csv", "tsv"):
        return (env_rows if document.format == "env" else json_rows)(document, head)
    if document.format is None and _JSON_START.match(start):
        return json_rows(document, head)
    statements = (each for each in filled(head) if not each[1].lstrip().startswith("#"))
    number, line = next(statements, (1, ""))
    is_named = document.format is None and is_named_env(document.name)
    may_be_env = document.format is None and (not line or ASSIGNMENT.match(line))
    if not (is_named and ("=" in line or not line)) and (layout := find_layout(document, head)):
        if may_be_env and line and layout.start < number:
            raise bad_input(layout.start, "a comment or a header: pass --format=env or csv")
        return table_rows(document, head, layout)
    if may_be_env or is_named:
        return env_rows(document, head)
    raise bad_input(number, _UNKNOWN_FORMAT)


def _unless_encoded(document: Document, rows: Iterator[Row]) -> Iterator[Row]:
    """Refuse JSON that may be etcd's or Consul's. ``consul kv import`` needs no ``flags``, so the
    only sign of a file for it may be that all values are base64, and some decode to text."""
    advice = "may be base64: --format={} decodes it, and --format=json stores it as written"
    may_be_consul, text_at = True, None
    for place, fields in rows:
        if document.format == "json" and not document.is_format_given:
            if "modrevision" in fields and _from_base64(fields.get("key")) is not None:
                raise bad_input(place, f"the key {advice.format('etcd')}")
            if "flags" in fields and _from_base64(fields.get("value")):
                raise bad_input(place, f"the value {advice.format('consul')}")
            if may_be_consul:
                data = None if "version" in fields else _from_base64(fields.get("value"))
                may_be_consul = data is not None
                text_at = text_at or (place if data and _is_encoded_text(data) else None)
        yield place, fields
    if may_be_consul and text_at:
        raise bad_input(text_at, f"the value {advice.format('consul')}")


def _is_encoded_text(decoded: bytes) -> bool:
    """Words such as ``true`` are valid base64, and many of four letters even decode to text."""
    text = decoded.decode(errors="surrogateescape")
    return len(decoded) != 3 and re.sub(r"[\t\r\n]", "", text).isprintable()


def _record(document: Document, place: str, fields: _Fields) -> Record:
    if "key" not in fields and "key_base64" not in fields:
        raise ValueError(_why_keyless(place, fields, document.format))
    if document.format == "etcd":  # it leaves out an empty value
        fields["key_base64"] = fields.pop("key", None)
        fields["value_base64"] = fields.pop("value", "")
    elif document.format == "consul" and "value" in fields:  # the HTTP API has null for empty
        fields["value_base64"] = "" if (text := fields.pop("value")) is None else text
        fields["consul_flags"] = fields.pop("flags", None)
    key, value = _bytes(fields, "key"), _bytes(fields, "value")
    if not fields:
        return Record(key, value, None, place)
    try:
        ttl = _text(fields.pop("ttl_seconds", None)).strip()
        seconds = ttl_seconds(ttl) if ttl else None
    except ValueError:
        raise ValueError("its ttl_seconds is no time to live, such as 90 or 1.5h") from None
    flags = _text(fields.pop("consul_flags", None)).lstrip("0")
    if flags and not (re.fullmatch("[0-9]{1,20}", flags) and int(flags) < 1 << 64):
        cause = "Consul's flags are not an unsigned integer of 64 bits"
        document.doubt("lost-flags", place, cause, "leaves them out")
        flags = ""
    is_tagged = _text(fields.pop("consul_tagged", None)).lower() == "true"
    for name, other in fields.items():
        if name not in _OF_ONE_STORE and other not in (None, False, "", "0", b"0"):
            _leave_out(document, place, name, other, has_ttl=seconds is not None)
    return Record(key, value, seconds, place, flags, is_tagged)


def _leave_out(document: Document, place: str, name: str, value: Any, has_ttl: bool) -> None:
    if not has_ttl and _LIFETIME.fullmatch(plain_name(name)) and value not in ("-1", b"-1"):
        cause = f"{excerpt(name, 40)} would be lost: give the time to live as ttl_seconds"
        document.doubt("lost-ttls", place, cause, "stores keys that never expire")
    elif name == "flags" and _text(value).isdigit():
        cause = "the field flags would be lost: name it consul_flags if it is Consul's"
        document.doubt("lost-flags", place, cause, "leaves it out")
    else:
        document.note(place, f"ignored the field {excerpt(name, 40)}")


def _why_keyless(place: str, fields: _Fields, format_: str | None) -> str:
    if [*fields][:2] == ["error", "message"]:
        return "the command that wrote the input has failed (if these are keys, pass --format=flat)"
    if "kvs" in fields and format_ != "etcd":
        return "it has no key (a response of etcd needs --format=etcd)"
    may_be_flat = place.isdigit() and format_ in ("json", "jsonl")
    return "it has no key" + " (--format=flat makes a key of each member)" * may_be_flat


def _bytes(fields: _Fields, name: str) -> bytes:
    """The opposite of `kvtwist.cli.show.json_of`."""
    value, encoded = fields.pop(name, None), fields.pop(f"{name}_base64", None)
    if (value is None) == (encoded is None):
        cause = f"its {name} is missing or null"
        raise ValueError(cause if value is None else f"it has both {name} and {name}_base64")
    try:
        data = _text(value).encode() if encoded is None else _from_base64(encoded)
    except UnicodeEncodeError:
        raise ValueError(f"its {name} has half a surrogate pair") from None
    if data is None:
        raise ValueError(f"its {name} is not base64")
    return data


def _text(value: Any) -> str:
    """Other JSON than a string or null gives its text."""
    return value if type(value) is str else "" if value is None else json_text(value)


def _from_base64(text: object) -> bytes | None:
    try:
        return base64.b64decode(text, validate=True) if type(text) is str else None
    except ValueError:
        return None
