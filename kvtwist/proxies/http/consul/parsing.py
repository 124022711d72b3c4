"""Checks what requests say. Whatever the proxy would not act on is an error. This is pure."""

from __future__ import annotations

import json
import math
import re
from base64 import b64decode
from collections.abc import Collection, Mapping
from decimal import Decimal
from typing import Any, Final, TypeVar

from kvtwist.core.text import excerpt
from kvtwist.errors import TooLarge
from kvtwist.proxies.http.consul.verbs import MISSING_SESSION, VERBS, WITH_SESSION, Operation

NODE: Final = "kvtwist"
SECOND_NS: Final = 10**9
WAIT_SECONDS: Final = 300.0
WAIT_SECONDS_MAX: Final = 600.0
SESSION_LETTERS_MAX: Final = 64

_CONSISTENCY: Final = {"stale", "consistent", "leader", "max_stale", "cached"}
_COMMON: Final = {"token", "pretty", "index", "wait", *_CONSISTENCY}
_SCOPES: Final = ("namespace", "partition")
_SCOPE_HEADERS: Final = {f"x-consul-{each}".encode(): each for each in _SCOPES}
_UNITS_NS: Final = {"ns": 1, "us": 10**3, "\xb5s": 10**3, "\u03bcs": 10**3, "ms": 10**6} | {
    unit: seconds * SECOND_NS for unit, seconds in (("s", 1), ("m", 60), ("h", 3600))
}
_QUANTITY: Final = re.compile(rf"([0-9]+(?:\.[0-9]*)?|\.[0-9]+)({'|'.join(_UNITS_NS)})")
_CHECKS: Final = ("checks", "nodechecks", "servicechecks")
_SESSION_FIELDS: Final = ("id", "name", "node", "ttl", "lockdelay", "behavior", *_CHECKS)
_KINDS: Final = {str: "a string", int: "a whole number", list: "a list"}

_Value = TypeVar("_Value")


class Rejected(Exception):
    """The request is wrong, and nothing was changed."""

    def __init__(self, text: str, status: int = 400, *headers: tuple[bytes, bytes]) -> None:
        super().__init__(text)
        self.status = status
        self.headers = headers


def check_query(query: Mapping[str, str], known: Collection[str], datacenter: str) -> None:
    for name, value in query.items():
        if name == "dc":
            if value not in ("", datacenter):
                raise Rejected(f"there is no dc {excerpt(value)}, only --datacenter={datacenter}")
        elif name in ("ns", "partition"):
            _check_scope(name, value)
        elif name not in known and name not in _COMMON:
            raise Rejected(f"this endpoint has no parameter {excerpt(name)}")
    one_of(query, "stale", "consistent")


def check_headers(headers: Mapping[bytes, bytes]) -> None:
    for header, name in _SCOPE_HEADERS.items():
        if header in headers:
            _check_scope(name, headers[header].decode(errors="replace"))


def _check_scope(name: str, value: str) -> None:
    """If it were ignored, tenants would share their keys."""
    if value not in ("", "default"):
        raise Rejected(f"there is no {name} {excerpt(value)}, only default")


def one_of(query: Mapping[str, str], *names: str) -> str:
    """The one that *query* has; empty if it has none."""
    given = [each for each in names if each in query]
    if len(given) > 1:
        raise Rejected(f"{' and '.join(given)} exclude each other")
    return given[0] if given else ""


def number(name: str, text: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) <= 20 and int(text) < 1 << 64):
        raise Rejected(f"{name} is a whole number from 0 to 2^64 - 1, not {excerpt(text)}")
    return int(text)


def duration_ns(name: str, text: str) -> int:
    """In Go's notation."""
    if text != "0" and (not 0 < len(text) < 64 or _QUANTITY.sub("", text)):
        raise Rejected(f"{name} is a duration such as 500ms, 15s or 1h30m, not {excerpt(text)}")
    return sum(int(Decimal(count) * _UNITS_NS[unit]) for count, unit in _QUANTITY.findall(text))


def blocking(query: Mapping[str, str]) -> tuple[int, float]:
    """The index, and the seconds to wait."""
    index, wait = query.get("index"), query.get("wait")
    seconds = min(duration_ns("wait", wait) / SECOND_NS, WAIT_SECONDS_MAX) if wait else 0
    return number("index", index) if index else 0, seconds or WAIT_SECONDS


def text_of(name: str, data: bytes | str) -> str:
    try:
        return (data.encode() if isinstance(data, str) else data).decode()
    except UnicodeError:
        raise Rejected(f"{name} must be UTF-8") from None


def session_name(data: bytes | str) -> str:
    name = text_of("a session ID", data)
    if not name:
        raise Rejected(f"{MISSING_SESSION}: this needs an ID from /v1/session/create")
    if len(name) > SESSION_LETTERS_MAX:
        raise Rejected(f"this needs an ID from /v1/session/create, not {excerpt(name)}")
    return name


def session(body: bytes) -> dict[str, Any]:
    """The fields of a new session, as ``info`` shows them."""
    fields = _scoped("a session", _json(body) if body else None, _SESSION_FIELDS)
    ttl, behavior = _field(fields, "TTL", ""), _field(fields, "Behavior", "") or "release"
    if behavior not in ("release", "delete"):
        raise Rejected(f"Behavior is release or delete, not {excerpt(behavior)}")
    seconds = duration_ns("TTL", ttl or "0") / SECOND_NS
    if seconds and not 10 <= seconds <= 24 * 3600:  # Patroni looks for the status and three words
        raise Rejected(f"Invalid Session TTL {excerpt(ttl)}: it is from 10s to 24h", 500)
    checks: list[Any] = [each for name in _CHECKS for each in _field(fields, name, list[Any]())]
    if any(each != "serfHealth" for each in checks):
        raise Rejected("there are no health checks: give the session a TTL, and renew it")
    return {
        "Name": _field(fields, "Name", ""),
        "Node": _field(fields, "Node", "") or NODE,
        "LockDelay": _lock_delay_ns(fields.get("lockdelay", "15s")),
        "Behavior": behavior,
        "TTL": ttl,
        "NodeChecks": checks if fields.keys() & _CHECKS[:2] else ["serfHealth"],
        "ServiceChecks": None,
    }


def _lock_delay_ns(given: object) -> int:
    """As in Consul, a small number is in seconds, and loses its fraction."""
    if isinstance(given, str):
        return number("LockDelay", str(duration_ns("LockDelay", given)))
    if isinstance(given, float) and math.isfinite(given):
        given = math.floor(given)
    count = number("LockDelay", str(given))
    return count * SECOND_NS if count < 1000 else count


def transaction(body: bytes, operations_max: int) -> list[Operation]:
    given = _json(body)
    if not isinstance(given, list):
        raise Rejected('a transaction is a list, such as [{"KV": {"Verb": "get", "Key": "a"}}]')
    if len(given) > operations_max:
        raise TooLarge(f"{len(given)} operations are over --operations-max={operations_max}")
    return [_operation(_object("an operation", each, ("kv",)).get("kv")) for each in given]


def _operation(given: object) -> Operation:
    fields = _scoped("KV", given, Operation._fields)
    verb, name = _field(fields, "Verb", ""), _field(fields, "Session", "")
    if verb not in VERBS:
        raise Rejected(f"Verb is one of {', '.join(sorted(VERBS))}; not {excerpt(verb)}")
    try:
        value = b64decode(re.sub("[\r\n]", "", _field(fields, "Value", "")), validate=True)
    except ValueError:
        raise Rejected("Value must be in base64") from None
    return Operation(
        verb,
        text_of("a key", _field(fields, "Key", "")).encode(),
        value,
        number("Flags", str(_field(fields, "Flags", 0))),
        number("Index", str(_field(fields, "Index", 0))),
        session_name(name) if name and verb in WITH_SESSION else "",
    )


def _json(body: bytes) -> object:
    try:
        return json.loads(body)
    except (ValueError, RecursionError) as error:
        raise Rejected(f"the body is not JSON: {error}") from None


def _object(what: str, given: object, known: Collection[str]) -> dict[str, Any]:
    """As in Go, case does not matter in names, and ``null`` is the same as no field."""
    if not isinstance(given, dict | None):
        raise Rejected(f"{what} is a JSON object")
    for name, value in (given or {}).items():
        if value and name.lower() not in known:
            raise Rejected(f"{excerpt(name)} is not served in {what}, only: {', '.join(known)}")
    return {name.lower(): value for name, value in (given or {}).items() if value is not None}


def _scoped(what: str, given: object, known: Collection[str]) -> dict[str, Any]:
    """An `_object` that may name the default namespace and admin partition."""
    fields = _object(what, given, (*known, *_SCOPES))
    for name in _SCOPES:
        if fields.get(name):
            _check_scope(name, _field(fields, name, ""))
    return fields


def _field(fields: Mapping[str, Any], name: str, default: _Value) -> _Value:
    value: _Value = fields.get(name.lower(), default)
    if type(value) is not type(default):
        raise Rejected(f"{name} is {_KINDS[type(default)]}")
    return value
