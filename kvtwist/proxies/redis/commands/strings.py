"""The string commands."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from decimal import Context, Decimal
from typing import Final

from kvtwist.proxies.redis.commands.arguments import (
    INT64_MAX,
    INT64_MIN,
    SYNTAX,
    UNITS,
    Unit,
    integer,
    wrong_arguments,
)
from kvtwist.proxies.redis.resp import OK, Error, Reply
from kvtwist.proxies.redis.view import KEEP, NEVER, VALUE_BYTES_MAX, View

_EXCLUSIVE: Final = ({b"NX", b"XX"}, {b"KEEPTTL", b"PERSIST", *UNITS})
_FLOAT: Final = re.compile(rb"[+-]?(([0-9]++\.?[0-9]*+|\.[0-9]++)(e[+-]?[0-9]{1,9})?|inf(inity)?)")
_FLOAT_BYTES_MAX: Final = 5 << 10
_FLOAT_MAX: Final = Decimal("1.18e4932")
"""That of a ``long double``."""
_EXACT: Final = Context(prec=_FLOAT_BYTES_MAX, traps=[])


def get(view: View, key: bytes) -> Reply:
    return view.get(key)


def mget(view: View, *keys: bytes) -> Reply:
    return [view.get(key) for key in keys]


def strlen(view: View, key: bytes) -> Reply:
    return len(view.get(key) or b"")


def getrange(view: View, key: bytes, first: bytes, last: bytes) -> Reply:
    start, end, value = integer(first), integer(last), view.get(key) or b""
    if end < start < 0:
        return b""
    start, end = (max(0, each + len(value)) if each < 0 else each for each in (start, end))
    return value[start : end + 1]


def set_(view: View, key: bytes, value: bytes, *words: bytes) -> Reply:
    if not words:
        view.set(key, value, NEVER)
        return OK
    options = _options(words, (b"NX", b"XX", b"GET", b"KEEPTTL"))
    end_ms = _end_ms("set", options, view)
    old = view.get(key) if b"GET" in options else None
    if (b"NX" in options and view.has(key)) or (b"XX" in options and not view.has(key)):
        return old
    if end_ms is None:
        view.set(key, value, KEEP if b"KEEPTTL" in options else NEVER)
    else:
        view.set_until(key, value, end_ms)
    return old if b"GET" in options else OK


def setex(name: str, unit: Unit, view: View, key: bytes, time: bytes, value: bytes) -> Reply:
    view.set_until(key, value, unit.end_ms(name, time, view.now_ms, least=1))
    return OK


def getset(view: View, key: bytes, value: bytes) -> Reply:
    return set_(view, key, value, b"GET")


def getdel(view: View, key: bytes) -> Reply:
    value = view.get(key)
    if value is not None:
        view.delete(key)
    return value


def getex(view: View, key: bytes, *words: bytes) -> Reply:
    options, value = _options(words, (b"PERSIST",)), view.get(key)
    if value is None:
        return None
    if (end_ms := _end_ms("getex", options, view)) is not None:
        view.set_until(key, value, end_ms)
    elif options and view.ttl_ms(key) != NEVER:
        view.set(key, value, NEVER)
    return value


def mset(view: View, *words: bytes) -> Reply:
    if len(words) % 2:
        raise wrong_arguments("mset")
    for key, value in zip(words[::2], words[1::2], strict=True):
        view.set(key, value, NEVER)
    return OK


def msetnx(view: View, *words: bytes) -> Reply:
    if len(words) % 2:
        raise wrong_arguments("msetnx")
    if any(map(view.has, words[::2])):
        return 0
    mset(view, *words)
    return 1


def append(view: View, key: bytes, more: bytes) -> Reply:
    value = view.get(key) or b""
    _check_length(len(value) + len(more))
    view.set(key, value + more, KEEP)
    return len(value) + len(more)


def setrange(view: View, key: bytes, offset: bytes, part: bytes) -> Reply:
    start = integer(offset)
    if start < 0:
        raise Error("ERR offset is out of range")
    value = view.get(key) or b""
    if part:
        _check_length(start + len(part))
        value = value[:start].ljust(start, b"\0") + part + value[start + len(part) :]
        view.set(key, value, KEEP)
    return len(value)


def incrby(view: View, key: bytes, delta: bytes = b"1") -> Reply:
    return _add(view, key, integer(delta))


def decrby(view: View, key: bytes, delta: bytes = b"1") -> Reply:
    if integer(delta) == INT64_MIN:
        raise Error("ERR decrement would overflow")
    return _add(view, key, -integer(delta))


def incrbyfloat(view: View, key: bytes, delta: bytes) -> Reply:
    old = view.get(key)
    total = _EXACT.add(_float(b"0" if old is None else old), _float(delta))
    if not total.is_finite() or total.copy_abs() > _FLOAT_MAX:
        raise Error("ERR increment would produce NaN or Infinity")
    value = f"{total:z.17f}".rstrip("0").rstrip(".").encode()
    view.set(key, value, KEEP)
    return value


def _add(view: View, key: bytes, delta: int) -> int:
    old = view.get(key)
    total = delta + (0 if old is None else integer(old))
    if not INT64_MIN <= total <= INT64_MAX:
        raise Error("ERR increment or decrement would overflow")
    view.set(key, b"%d" % total, KEEP)
    return total


def _float(text: bytes) -> Decimal:
    if len(text) < _FLOAT_BYTES_MAX and _FLOAT.fullmatch(text.lower()):
        number = Decimal(text.decode())
        if number.is_infinite() or number.copy_abs() <= _FLOAT_MAX:
            return number
    raise Error("ERR value is not a valid float")


def _check_length(size_bytes: int) -> None:
    if size_bytes > VALUE_BYTES_MAX:
        raise Error(f"ERR string exceeds maximum allowed size ({VALUE_BYTES_MAX >> 20} MiB)")


def _options(words: Sequence[bytes], flags: Collection[bytes]) -> dict[bytes, bytes]:
    """The *flags* in *words*, and the `UNITS` with their times."""
    options, rest = {}, iter(words)
    for word in rest:
        name = word.upper()
        value = next(rest, None) if name in UNITS else b"" if name in flags else None
        if value is None:
            raise Error(SYNTAX)
        options[name] = value
    if any(len(each.intersection(options)) > 1 for each in _EXCLUSIVE):
        raise Error(SYNTAX)
    return options


def _end_ms(command: str, options: dict[bytes, bytes], view: View) -> int | None:
    for name in options.keys() & UNITS:
        return UNITS[name].end_ms(command, options[name], view.now_ms, least=1)
    return None
