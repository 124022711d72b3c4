"""etcd's JSON gateway and Consul's API, with the methods of kvtwist's blocking client."""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPResponse
from itertools import batched
from typing import Any

_OPERATIONS_MAX = 128
_SECONDS_MAX = 60


class _Http:
    def __init__(self, port: int) -> None:
        self.port = port
        self._connection = HTTPConnection("127.0.0.1", port, timeout=_SECONDS_MAX)

    def close(self) -> None:
        self._connection.close()

    def _send(self, method: str, path: str, body: bytes | None = None) -> HTTPResponse:
        self._connection.request(method, path, body)
        response = self._connection.getresponse()
        if response.status != 200:
            raise OSError(f"{path}: {response.status} {response.read()[:200]!r}")
        return response


class Consul(_Http):
    """A client of Consul, or of the HTTP proxy."""

    def put(self, key: str, value: bytes) -> None:
        self._send("PUT", f"/v1/kv/{key}", value).read()

    def get(self, key: str) -> list[bytes]:
        return [b64decode(each["Value"]) for each in json.load(self._send("GET", f"/v1/kv/{key}"))]

    def scan(self, prefix: str) -> list[bytes]:
        return self.get(f"{prefix}?recurse")


class Etcd(_Http):
    """A client of one member. A bulk call is one transaction for each 128 keys."""

    _lease = ""

    def put(self, key: str, value: bytes) -> None:
        self._call("kv/put", _key(key) | {"value": b64encode(value).decode()})

    def get(self, key: str) -> list[bytes]:
        return _values(self._call("kv/range", _key(key)))

    def scan(self, prefix: str) -> list[bytes]:
        return _values(self._call("kv/range", _range(prefix)))

    def count(self, prefix: str) -> int:
        return int(self._call("kv/range", _range(prefix) | {"count_only": True})["count"])

    def delete_prefix(self, prefix: str) -> None:
        self._call("kv/deleterange", _range(prefix))

    def put_many(self, values: Mapping[str, bytes]) -> None:
        puts = (_key(key) | {"value": b64encode(values[key]).decode()} for key in values)
        self._transactions({"request_put": each} for each in puts)

    def get_many(self, keys: Iterable[str]) -> list[list[bytes]]:
        answers = self._transactions({"request_range": _key(key)} for key in keys)
        return [_values(each["response_range"]) for each in answers]

    def revision(self) -> int:
        return int(self._call("kv/range", _key("-"))["header"]["revision"])

    def watch(self, prefix: str, after: int) -> Iterator[bytes]:
        wanted = {"create_request": _range(prefix) | {"start_revision": after + 1}}
        with closing(Etcd(self.port)) as own:
            for line in own._send("POST", "/v3/watch", json.dumps(wanted).encode()):
                for event in json.loads(line)["result"].get("events", ()):
                    yield b64decode(event["kv"]["value"])

    @contextmanager
    def lock(self, name: str) -> Iterator[None]:
        """All locks of this client share one lease."""
        self._lease = self._lease or self._call("lease/grant", {"TTL": 3600})["ID"]
        held = self._call("lock/lock", {"name": _key(name)["key"], "lease": self._lease})
        yield
        self._call("lock/unlock", {"key": held["key"]})

    def _transactions(self, operations: Iterable[object]) -> list[Any]:
        parts = batched(operations, _OPERATIONS_MAX, strict=False)
        return [
            one for part in parts for one in self._call("kv/txn", {"success": part})["responses"]
        ]

    def _call(self, path: str, body: object) -> Any:
        return json.load(self._send("POST", f"/v3/{path}", json.dumps(body).encode()))


def _key(key: str) -> dict[str, Any]:
    return {"key": b64encode(key.encode()).decode()}


def _range(prefix: str) -> dict[str, Any]:
    return _key(prefix) | {"range_end": _key(prefix[:-1] + chr(ord(prefix[-1]) + 1))["key"]}


def _values(answer: Any) -> list[bytes]:
    return [b64decode(each["value"]) for each in answer["kvs"]]
