"""``cjson.encode`` and ``cjson.decode`` for scripts. Both raise `ValueError`."""

from __future__ import annotations

import json
from math import isfinite
from typing import Any, Final

from lupa.lua51 import lua_type

DEPTH_MAX: Final = 100


def encode(value: Any, depth: int = DEPTH_MAX) -> bytes:
    match value:
        case bool():
            return b"true" if value else b"false"
        case int() | float() if isfinite(value):
            return b"%.14g" % value
        case bytes():
            text = json.dumps(value.decode("latin-1"), ensure_ascii=False)
            return text.replace("/", "\\/").replace("\x7f", "\\u007f").encode("latin-1")
    kind = lua_type(value)
    if value is None or kind == "userdata":  # `cjson.null` is the only one that a script has
        return b"null"
    if kind != "table":
        raise ValueError(f"Cannot serialise {kind or 'number'}: type not supported")
    if not depth:
        raise ValueError("Cannot serialise, excessive nesting")
    fields = dict(value.items())
    if fields and all(type(key) is int and key > 0 for key in value):
        if max(fields) > max(10, 2 * len(fields)):
            raise ValueError("Cannot serialise table: excessively sparse array")
        items = (fields.get(at + 1) for at in range(max(fields)))
        return b"[%b]" % b",".join(encode(each, depth - 1) for each in items)
    pairs = (b"%b:%b" % (_name(key), encode(each, depth - 1)) for key, each in value.items())
    return b"{%b}" % b",".join(pairs)


def _name(key: Any) -> bytes:
    if type(key) not in (bytes, int, float):
        raise ValueError("Cannot serialise table: a key must be a number or string")
    return encode(key if isinstance(key, bytes) else encode(key))


def decode(lua: Any, null: Any, text: bytes) -> Any:
    def value(found: Any) -> Any:
        match found:
            case str():
                return found.encode(errors="surrogateescape")
            case list():
                return lua.table_from([*map(value, found)])
            case dict():
                return lua.table_from({value(key): value(each) for key, each in found.items()})
        return null if found is None else found

    return value(json.loads(str(text, errors="surrogateescape"), parse_int=float, strict=False))
