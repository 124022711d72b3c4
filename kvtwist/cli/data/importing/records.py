"""Finds the format of the input, and makes a record of each row: key, value, time to live.

A field is used, or is known to mean nothing in another cluster, or gets a note.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from kvtwist.cli.data.importing.env_rows import env_rows
from kvtwist.cli.data.importing.flat_rows import flat_if_detected, flat_rows, is_failure
from kvtwist.cli.data.importing.json_rows import Number, json_rows, json_text
from kvtwist.cli.data.importing.other_formats import advice, other_format
from kvtwist.cli.data.importing.rows import Notes, Row, plain_name
from kvtwist.cli.data.importing.table_rows import ETCD_HINT, numbered, table_rows
from kvtwist.cli.quantities import ttl_seconds
from kvtwist.cli.source import Source, bad_input
from kvtwist.core.text import excerpt
from kvtwist.errors import ConfigurationError

_JSON_START: Final = re.compile(r'\s*(\[|\{\s*["}])')
_MAYBE_THOUSANDS: Final = re.compile(r"\+?[1-9]\d{0,2}\.\d{3}")
_OWN: Final = frozenset(("key", "key_base64", "value", "value_base64", "ttl_seconds"))
_CONSUL_INDEXES: Final = frozenset(("createindex", "modifyindex", "lockindex"))
_CONSUL: Final = _CONSUL_INDEXES | {"key", "value", "flags", "namespace", "partition", "session"}
_DECODED: Final = {"etcd": "keys and values", "consul": "values"}
_CONSUL_NOTE: Final = (
    "the values look like base64, and are stored as written (--format=json confirms that, and "
    "--format=consul decodes them)"
)

_Fields = dict[str, Any]
"""By `plain_name`. A function removes those that it has used."""


class Record(NamedTuple):
    """What to write, and its `Row.place`.

    :ivar flags: Consul's.
    :ivar is_tagged: the key's hash tag is part of the HTTP proxy's ``--prefix``.
    """

    key: bytes
    value: bytes
    ttl_seconds: float | None
    place: str
    flags: int = 0
    is_tagged: bool = False


class _ConsulHint:
    """``consul kv import`` needs no ``flags``, so `_guess` misses files that people write for it.
    All their values are base64, and as a rule some decode to text."""

    def __init__(self) -> None:
        self._may_fit = True
        self._place: str | None = None

    def see(self, fields: _Fields, place: str) -> None:
        is_pair = self._may_fit and fields.keys() == {"key", "value"}
        data = _from_base64(fields["value"]) if is_pair else None
        self._may_fit = data is not None
        if data and self._place is None and _is_encoded_text(data):
            self._place = place

    def add_to(self, notes: Notes) -> None:
        if self._may_fit and self._place is not None:
            notes.add(self._place, _CONSUL_NOTE)


def read_records(source: Source, notes: Notes, format_: str | None = None) -> Iterator[Record]:
    """:param format_: a choice of ``--format``.
    :raises ConfigurationError: at the first line that cannot be used.
    """
    other = None if format_ else other_format(source.suffix, source.peek(4096))
    try:
        yield from _records(source, notes, format_)
    except ConfigurationError as error:
        if other is None or {*notes.formats} - {"env"}:
            raise
        cause = str(error).replace(ETCD_HINT, "")
        raise ConfigurationError(f"{cause}; {advice(other)}") from error
    if other is not None and "env" in notes.formats:
        notes.add(1, f"read as a .env file (--format=env confirms that), but {advice(other)}")


def _records(source: Source, notes: Notes, format_: str | None) -> Iterator[Record]:
    guessed: dict[str, bool] = {}
    hint_at_consul = _ConsulHint()
    for row in _rows(source, notes, format_):
        fields, names = _fields(row, notes)
        kind = row.format or format_ or _guess(fields, guessed)
        if kind not in notes.formats:
            notes.formats.append(kind)
            if format_ is None and kind in _DECODED:
                notes.add(row.place, _decoding_note(kind, row))
        if format_ is None and kind == "json":
            hint_at_consul.see(fields, row.place)
        try:
            record = {"etcd": _of_etcd, "consul": _of_consul}.get(kind, _own)(fields, row, notes)
        except ValueError as error:
            raise _refusal(row, str(error), kind, format_) from error
        except RecursionError:
            raise row.bad("nested too deeply") from None
        for name in fields:
            is_ttl = name.startswith(("ttl", "expir", "timetolive"))
            hint = ", so the key never expires (a time to live is ttl_seconds)"
            has_hint = is_ttl and record.ttl_seconds is None
            notes.ignore(row.place, excerpt(names[name], 40) + hint * has_hint)
        if row.delimiter and "key" in names and _has_outer_space(record.key):
            notes.add(row.place, "the key begins or ends with a space, which is stored with it")
        yield record
    hint_at_consul.add_to(notes)


def _rows(source: Source, notes: Notes, format_: str | None) -> Iterator[Row]:
    if format_ == "env":
        return env_rows(source, numbered(source, notes), notes)
    is_json = format_ not in ("csv", "tsv") if format_ else _JSON_START.match(source.peek(4096))
    if not is_json:
        return table_rows(source, notes, format_)
    objects = json_rows(source, notes, format_)
    if format_ is None:
        return flat_if_detected(objects)
    return flat_rows(objects) if format_ == "flat" else objects


def _refusal(row: Row, cause: str, kind: str, format_: str | None) -> ConfigurationError:
    """The error for a row that gives no record, with a hint at the format that may fit."""
    names = {plain_name(name[:100]) for name, _ in row.fields}
    is_keyless = kind in ("json", "jsonl") and not names & {"key", "keybase64"}
    if is_keyless and is_failure(row):
        message = json_text(row.fields[1][1])[:300]
        hint = "if these are your own keys, pass --format=flat"
        return bad_input(
            row.place, f"the command that wrote the input has failed: {message} ({hint})"
        )
    if format_ and "kvs" in names:
        cause += " (a response of etcd needs --format=etcd)"
    elif is_keyless and names:
        cause += " (--format=flat makes a key of each member)"
    elif kind != "json" and not (row.format or format_):
        cause += f" (read as {kind}: --format=json reads it as text)"
    return row.bad(cause)


def _is_encoded_text(decoded: bytes) -> bool:
    """Words such as ``true`` are valid base64, and many of four letters even decode to text."""
    try:
        return len(decoded) != 3 and re.sub(r"[\t\r\n]", "", decoded.decode()).isprintable()
    except UnicodeDecodeError:
        return False


def _has_outer_space(key: bytes) -> bool:
    text = key.decode(errors="replace")
    return text != text.strip()


def _decoding_note(kind: str, row: Row) -> str:
    other = ", and --format=json stores them as written" * (row.format is None)
    return (
        f"taken for an export of {kind}, so {_DECODED[kind]} are decoded from base64 "
        f"(--format={kind} confirms that{other})"
    )


def _fields(row: Row, notes: Notes) -> tuple[_Fields, dict[str, str]]:
    """The values, and the names as written. Of two with one name the later wins, but the spelling
    of ``kvcli export`` wins over others."""
    fields: _Fields = {}
    names: dict[str, str] = {}
    for written, value in row.fields:
        name = plain_name(written[:100])
        if name in names:
            loses = names[name] in _OWN and written not in _OWN
            notes.ignore(row.place, f"{excerpt(written if loses else names[name], 40)} (repeated)")
            if loses:
                continue
        fields[name], names[name] = value, written
    return fields, names


def _guess(fields: _Fields, guessed: dict[str, bool]) -> str:
    """The format of a JSON object. The first one with the fields of etcd or Consul decides for all
    such: a text that happens to be base64 must not be decoded among others that are not."""
    if {"createrevision", "modrevision"} <= fields.keys():
        kind, sample = "etcd", fields.get("key")
    elif isinstance(fields.get("flags"), Number) and fields.keys() <= _CONSUL:
        kind, sample = "consul", fields.get("value") or ""
    else:
        return "json"
    if kind not in guessed:
        guessed[kind] = _from_base64(sample) is not None
    return kind if guessed[kind] else "json"


def _own(fields: _Fields, row: Row, notes: Notes) -> Record:
    """The fields of ``kvcli export``."""
    key, value = _text_or_base64(fields, "key"), _text_or_base64(fields, "value")
    fields.pop("version", None)
    ttl = fields.pop("ttlseconds", None)
    try:
        text = ttl if isinstance(ttl, str) else json_text(ttl)
        seconds = None if ttl is None or not text.strip() else ttl_seconds(text)
        if type(ttl) is str and _MAYBE_THOUSANDS.fullmatch(ttl.strip()):
            _doubt_point(ttl.strip(), row, notes)
    except ValueError as error:
        raise ValueError(f"ttl_seconds {error}") from error
    flags = _flags(fields.pop("consulflags", "0"), key, row, notes)
    is_tagged = fields.pop("consultagged", None) in (True, "true")
    return Record(key, value, seconds, row.place, flags, is_tagged)


def _flags(given: object, key: bytes, row: Row, notes: Notes) -> int:
    if given in ("0", ""):
        return 0
    if isinstance(given, str) and re.fullmatch("[0-9]{1,20}", given) and int(given) < 1 << 64:
        return int(given)
    notes.ignore_flags(row.place, key, "they are not an unsigned integer of 64 bits")
    return 0


def _doubt_point(ttl: str, row: Row, notes: Notes) -> None:
    """Where spreadsheets save with semicolons, ``3.600`` is an hour. Elsewhere it may be one."""
    if row.delimiter == ";":
        raise ValueError(f"{ttl!r} is ambiguous: write {ttl.replace('.', '')} or {ttl}s")
    notes.add(row.place, "the point in ttl_seconds is read as a decimal point: 3.600 is 3.6 s")


def _of_etcd(fields: _Fields, row: Row, notes: Notes) -> Record:
    key = _base64(fields, "key")
    if "value" not in fields:  # etcd leaves out empty fields
        notes.add(row.place, "no value, so the key is stored empty (or was it --keys-only?)")
        fields["value"] = ""
    if fields.pop("lease", "0") != "0":
        notes.add(row.place, "the key has a lease, whose time is not exported: it never expires")
    for name in ("createrevision", "modrevision", "version"):
        fields.pop(name, None)
    return Record(key, _base64(fields, "value"), None, row.place)


def _of_consul(fields: _Fields, row: Row, notes: Notes) -> Record:
    key = _text_or_base64(fields, "key")
    flags = _flags(fields.pop("flags", "0"), key, row, notes)
    if fields.get("value", "") is None:  # an empty value in the HTTP API
        fields["value"] = ""
    for name in _CONSUL_INDEXES:
        fields.pop(name, None)
    return Record(key, _base64(fields, "value"), None, row.place, flags)


def _text_or_base64(fields: _Fields, name: str) -> bytes:
    """The opposite of `kvtwist.cli.show.json_of`. Other JSON than a string gives its text."""
    value = fields.get(name)
    if type(value) is not str and fields.get(f"{name}base64") is not None:
        if value is None:
            fields.pop(name, None)
        return _base64(fields, f"{name}base64")
    if value is None:
        raise ValueError(f"its {name} is null" if name in fields else f"it has no {name}")
    del fields[name]
    try:
        return (value if isinstance(value, str) else json_text(value)).encode()
    except UnicodeEncodeError:
        raise ValueError(f"its {name} has half a surrogate pair") from None


def _base64(fields: _Fields, name: str) -> bytes:
    if name not in fields:
        raise ValueError(f"it has no {name}")
    data = _from_base64(fields.pop(name))
    if data is None:
        raise ValueError(f"its {name.replace('base64', '_base64')} is not base64")
    return data


def _from_base64(text: object) -> bytes | None:
    try:
        return base64.b64decode(text, validate=True) if type(text) is str else None
    except ValueError:
        return None
