"""The bodies and headers of responses. This is pure."""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Sequence
from typing import Final, Literal, NamedTuple

from kvtwist.core.error_text import explain
from kvtwist.errors import (
    DifferentTags,
    Forbidden,
    KvtwistError,
    OutcomeUnknown,
    TooLarge,
)
from kvtwist.proxies.http.consul.parsing import Rejected
from kvtwist.proxies.http.consul.verbs import INVALID_SESSION, READING, Entry, Outcome
from kvtwist.proxies.http.messages import JSON, TEXT, Response

TRUE: Final = Response(200, b"true")
FALSE: Final = Response(200, b"false")
LEADER_HEADERS: Final = ((b"X-Consul-KnownLeader", b"true"), (b"X-Consul-LastContact", b"0"))
_NOTHING: Final = Response(404, b"", TEXT)
_RESULT: Final = b'{"KV":%s}'
_RESULTS: Final = b'{"Results":[%s],"Errors":null}'
_NAMES_PER_PIECE: Final = 1000
_ENTRY: Final = (
    b'{"LockIndex":%d,"Key":%s,"Flags":%d,"Value":%s,%s"CreateIndex":%d,"ModifyIndex":%d}'
)


class Form(NamedTuple):
    """:ivar argument: the separator of keys, or the node of sessions."""

    name: Literal["entries", "raw", "keys", "sessions", "tree"]
    argument: str = ""


def as_json(value: object, status: int = 200) -> Response:
    return Response(status, json.dumps(value, separators=(",", ":")).encode())


def with_index(response: Response, index: int) -> Response:
    return Response(*response[:3], ((b"X-Consul-Index", b"%d" % index), *LEADER_HEADERS))


def found(form: Form, entry: Entry | None, root: bytes) -> Response:
    """Return the response to a read of one key or session."""
    if entry is not None and form.name == "raw":
        return Response(200, entry.value, b"application/octet-stream")
    return listed(form, [] if entry is None else [element(form, entry, root)])


def element(form: Form, entry: Entry, root: bytes) -> bytes:
    """The JSON of a key or a session; empty for a session of another node.

    :param root: is left out of the key.
    """
    if form.name == "tree":
        return _RESULT % _entry(entry, root)
    if form.name != "sessions":
        return _entry(entry, root)
    session = json.loads(entry.value) | {"CreateIndex": entry.index, "ModifyIndex": entry.index}
    return as_json(session).body if form.argument in ("", session["Node"]) else b""


def listed(form: Form, elements: Sequence[bytes]) -> Response:
    if form.name == "tree":
        return Response(200, _RESULTS % b",".join(elements))
    if elements or form.name == "sessions":
        return Response(200, b"[%s]" % b",".join(elements))
    return _NOTHING


class Names:
    """A list of keys, which is encoded as it grows: it can be long.

    :param root: is left out of each key.

    :ivar size_bytes: of the JSON.
    """

    def __init__(self, root: bytes) -> None:
        self._root = root
        self._pieces: list[bytes] = []
        self._names: list[str] = []
        self.count = self.size_bytes = self._encoded_bytes = 0

    def add(self, key: bytes) -> None:
        if len(self._names) == _NAMES_PER_PIECE:
            self._pieces += (as_json(self._names).body[1:-1], b",")
            self._encoded_bytes += len(self._pieces[-2]) + 1
            self.size_bytes = self._encoded_bytes  # escapes make it longer
            self._names.clear()
        self._names.append(_name(key, self._root))
        self.count += 1
        self.size_bytes += len(key) - len(self._root) + 3

    def response(self, is_root: bool) -> Response:
        if not (self._names or is_root):
            return _NOTHING
        return Response(200, b"".join((b"[", *self._pieces, as_json(self._names).body[1:])))


def of_write(outcome: Outcome) -> Response:
    for _, what in outcome.errors:
        if what.startswith(INVALID_SESSION):
            raise Rejected(what, 500)
        return FALSE
    return TRUE


def of_transaction(outcome: Outcome, root: bytes) -> Response:
    if outcome.errors:
        errors = [{"OpIndex": number, "What": what} for number, what in outcome.errors]
        return as_json({"Results": None, "Errors": errors}, 409)._replace(headers=LEADER_HEADERS)
    results = b",".join(
        _RESULT % _entry(entry if verb in READING else entry._replace(value=b""), root)
        for verb, entry in outcome.results
    )
    return Response(200, _RESULTS % results, JSON, LEADER_HEADERS)


def of_error(error: KvtwistError | Rejected) -> Response:
    """An outage is 500, which Patroni retries. After a 503 it would demote its primary."""
    status, text, outcome = 500, f"nothing was changed: {error}", b"not-done"
    match error:
        case Rejected():
            status, text = error.status, str(error)
        case TooLarge():  # Terraform and Vault look for "is too large"
            status, text = 413, f"the request or its result is too large: {error}"
        case Forbidden():
            status, text = 403, f"the proxy's --cert must allow the key and --meta-prefix: {error}"
        case DifferentTags():
            text = (
                "nothing was changed: for this, a cluster in memory needs a proxy with a hash tag "
                "in its prefix, as in --prefix={http}:"
            )
        case OutcomeUnknown():
            text, outcome = f"the request may have taken effect: {explain(error)}", b"unknown"
    headers = (b"X-Kvtwist-Outcome", outcome), *getattr(error, "headers", ())
    return Response(status, f"{text}\n".encode(errors="backslashreplace"), TEXT, headers)


def _entry(entry: Entry, root: bytes) -> bytes:
    key, value, (flags, lock_index, session, _), index = entry
    name = json.dumps(_name(key, root)).encode()
    text = b'"%s"' % b64encode(value) if value else b"null"
    holder = b'"Session":%s,' % json.dumps(session).encode() if session else b""
    return _ENTRY % (lock_index, name, flags, text, holder, index, index)


def _name(key: bytes, root: bytes) -> str:
    return key.removeprefix(root).decode(errors="replace")
