"""etcd as an external engine. It speaks to etcd's JSON gateway, so it needs no other package.

A request goes to one member. If that one cannot be reached, it goes to the next. A read is repeated
there, too, if the answer is lost. A write is not.

What is special about the JSON gateway: bytes are in base64, 64-bit numbers are strings, and zeros
and empty lists are left out.
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections.abc import Mapping, Sequence
from io import BytesIO
from typing import Any, Final

from twisted.internet.defer import Deferred, DeferredSemaphore, TimeoutError
from twisted.internet.error import (
    ConnectError,
    ConnectingCancelledError,
    ConnectionDone,
    ConnectionLost,
    DNSLookupError,
)
from twisted.web.client import (
    Agent,
    FileBodyProducer,
    HTTPConnectionPool,
    PartialDownloadError,
    RequestTransmissionFailed,
    ResponseFailed,
    readBody,
)
from twisted.web.http_headers import Headers

from kvtwist.core.address import Address, parse_address
from kvtwist.errors import (
    ConfigurationError,
    DiskFull,
    EngineUnavailable,
    KvtwistError,
    OutcomeUnknown,
    Overloaded,
    Refused,
    TooLarge,
)
from kvtwist.storage.external import (
    ABSENT,
    Entry,
    EntryPage,
    LeaseEnded,
    Transaction,
)

PORT_DEFAULT: Final = 2379
CONNECT_SECONDS: Final = 1.0
ANSWER_SECONDS: Final = 3.0
"""A member that does not answer for so long may be frozen."""
IN_FLIGHT_MAX: Final = 128
"""More requests wait for their turn. Each one takes a connection."""
REQUEST_BYTES_MAX: Final = 3 << 19
"""1.5 MiB: the default of etcd's ``--max-request-bytes``."""
FIRST_ENTRIES: Final = 32
"""A scan begins with so many entries, because their values can be large."""

Body = dict[str, Any]

_HEADERS: Final = Headers({b"Content-Type": [b"application/json"]})
_NOT_CONNECTED: Final = (ConnectError, ConnectingCancelledError, DNSLookupError)
_NO_ANSWER: Final = (
    TimeoutError,
    ConnectionLost,
    ConnectionDone,
    RequestTransmissionFailed,
    ResponseFailed,
    PartialDownloadError,
    ValueError,  # it is not JSON
)

_NOT_FOUND, _EXHAUSTED, _UNAVAILABLE = 5, 8, 14
"""gRPC's codes of errors."""
_UNSURE: Final = (1, 2, 4, 13, _UNAVAILABLE)
"""After these codes, a write may have been done."""


class _Failed(Exception):
    """A member has answered with an error."""

    def __init__(self, code: int, message: str) -> None:
        super().__init__(message)
        self.code = code


def open_etcd(reactor: Any, url: str) -> Etcd:
    """The engine for ``etcd://HOST:PORT,...``.

    :raises ConfigurationError: when an address is wrong.
    """
    _, _, listed = url.partition("://")
    if "/" in listed.rstrip("/") or "@" in listed or "?" in listed:
        raise ConfigurationError(
            f"--engine={url[:80]}: etcd takes only addresses here, such as "
            "etcd://10.0.0.1:2379,10.0.0.2:2379"
        )
    texts = listed.rstrip("/").split(",")
    members = [parse_address(each if ":" in each else f"{each}:{PORT_DEFAULT}") for each in texts]
    return Etcd(reactor, members)


class Etcd:
    """An `ExternalEngine`.

    :param members: the client addresses of some members, in the order of their use.
    """

    def __init__(self, reactor: Any, members: Sequence[Address]) -> None:
        self.name = f"etcd at {','.join(map(str, members))}"
        self._reactor = reactor
        self._members = [*members]
        self._turns = DeferredSemaphore(IN_FLIGHT_MAX)
        self._pool = HTTPConnectionPool(reactor)
        self._pool.maxPersistentPerHost = IN_FLIGHT_MAX
        self._pool._factory.noisy = False  # otherwise it logs each connection
        self._agent = Agent(reactor, connectTimeout=CONNECT_SECONDS, pool=self._pool)

    async def read(self, keys: Sequence[bytes], is_stale: bool = False) -> list[Entry | None]:
        gets = [{"requestRange": _range(key, serializable=is_stale)} for key in keys]
        answer = await self._ask("kv/txn", {"success": gets})
        return [_first_entry(each["response_range"]) for each in answer.get("responses", ())]

    async def write(self, transaction: Transaction) -> int | None:
        size_bytes = sum(len(each.data) for each in transaction.changes.values() if each)
        if size_bytes > REQUEST_BYTES_MAX:
            raise TooLarge(
                f"the values have {size_bytes:,} bytes; etcd accepts {REQUEST_BYTES_MAX:,} at once",
                limit=REQUEST_BYTES_MAX,
                actual=size_bytes,
            )
        compare: list[Body] = [
            _compare(key, "MOD", "EQUAL", modRevision=str(revision))
            if revision != ABSENT
            else _compare(key, "CREATE", "EQUAL", createRevision="0")
            for key, revision in transaction.revisions.items()
        ]
        compare += [
            _compare(key, "VALUE", "LESS", value=_text(most + b"\0"))
            for key, most in transaction.at_most.items()
        ]
        changes: list[Body] = [
            {"requestDeleteRange": {"key": _text(key)}}
            if entry is None
            else {
                "requestPut": {
                    "key": _text(key),
                    "value": _text(entry.data),
                    "lease": str(entry.lease),
                }
            }
            for key, entry in transaction.changes.items()
        ]
        body = {"compare": compare, "success": changes}
        answer = await self._ask("kv/txn", body, is_write=True)
        return _revision(answer) if answer.get("succeeded") else None

    async def scan(self, start: bytes, end: bytes, entries_max: int, bytes_max: int) -> EntryPage:
        entries: list[tuple[bytes, Entry]] = []
        revision, size_bytes, limit = 0, 0, FIRST_ENTRIES
        while True:
            limit = min(limit, entries_max - len(entries))
            wanted = _range(start, range_end=_text(end), limit=str(limit), revision=str(revision))
            answer = await self._ask("kv/range", wanted)
            revision = revision or _revision(answer)  # the next ones show the same moment
            for found in answer.get("kvs", ()):
                entry = _entry(found)
                start = b64decode(found["key"]) + b"\0"
                entries.append((start[:-1], entry))
                size_bytes += len(start) + len(entry.data)
            is_complete = not answer.get("more", False)
            if is_complete or len(entries) >= entries_max or size_bytes > bytes_max:
                return EntryPage(entries, is_complete, revision)
            limit *= 4

    async def count(self, start: bytes, end: bytes) -> int:
        answer = await self._ask("kv/range", _range(start, range_end=_text(end), countOnly=True))
        return int(answer.get("count", 0))

    async def delete(self, start: bytes, end: bytes) -> None:
        body = {"key": _text(start), "range_end": _text(end)}
        await self._ask("kv/deleterange", body, is_write=True)

    async def lease(self, seconds: int, is_renewable: bool) -> int:
        answer = await self._ask("lease/grant", {"TTL": str(seconds)})  # an unused one ends
        return int(answer["ID"])

    async def renew(self, lease: int) -> None:
        await self._ask("lease/keepalive", {"ID": str(lease)})

    def close(self) -> None:
        self._pool.closeCachedConnections()

    # -- HTTP -------------------------------------------------------------------------------------

    async def _ask(self, path: str, body: Body, is_write: bool = False) -> Body:
        """Send a request to one member after the other, until one answers.

        :param is_write: whether it must not be sent again if its answer is lost.
        """
        data = json.dumps(body, separators=(",", ":")).encode()
        troubles = []
        for member in tuple(self._members):
            try:
                return await self._turns.run(self._send, member, path, data)
            except _Failed as error:
                refused = self._error(error, is_write)
                if not isinstance(refused, EngineUnavailable):
                    raise refused from error
                trouble = str(error)
            except _NOT_CONNECTED:
                trouble = "it cannot be reached"
            except _NO_ANSWER as error:
                trouble = "it does not answer"
                if is_write:
                    self._use_last(member)
                    raise OutcomeUnknown(
                        f"the write was sent to etcd at {member}, and its outcome is unknown: read "
                        "the key to check"
                    ) from error
            troubles.append(f"{member}: {trouble}")
            self._use_last(member)
        raise EngineUnavailable(f"etcd does not work ({', '.join(troubles)})")

    def _use_last(self, member: Address) -> None:
        self._members.remove(member)
        self._members.append(member)

    def _send(self, member: Address, path: str, data: bytes) -> Deferred[Body]:
        return Deferred.fromCoroutine(self._post(member, path, data)).addTimeout(
            ANSWER_SECONDS, self._reactor
        )

    async def _post(self, member: Address, path: str, data: bytes) -> Body:
        url = f"http://{member}/v3/{path}".encode()
        response = await self._agent.request(
            b"POST", url, _HEADERS, FileBodyProducer(BytesIO(data))
        )
        answer: Body = json.loads(await readBody(response))
        if response.code != 200 or "error" in answer:
            raise _Failed(answer.get("code", 0), str(answer.get("message", response.code)))
        result: Body = answer.get("result", answer)  # a stream has each answer in "result"
        return result

    def _error(self, failed: _Failed, is_write: bool) -> KvtwistError:
        """What an error of etcd means for the request."""
        message, code = str(failed), failed.code
        if code == _NOT_FOUND:
            return LeaseEnded(message)
        if code == _EXHAUSTED:
            if "space" in message:
                return DiskFull(f"etcd accepts no writes: {message}")
            return Overloaded(f"etcd is overloaded: {message}")
        if code not in _UNSURE:
            return Refused(f"etcd refuses the request: {message}")
        if is_write and "no leader" not in message:
            return OutcomeUnknown(
                f"etcd does not know the outcome of the write ({message}): read the key to check"
            )
        return EngineUnavailable(message)


def _text(data: bytes) -> str:
    return b64encode(data).decode()


def _range(key: bytes, **options: Any) -> Body:
    return {"key": _text(key), **options}


def _compare(key: bytes, target: str, result: str, **value: str) -> Body:
    return {"key": _text(key), "target": target, "result": result, **value}


def _entry(found: Mapping[str, Any]) -> Entry:
    return Entry(b64decode(found.get("value", "")), int(found["mod_revision"]))


def _first_entry(answer: Body) -> Entry | None:
    found = answer.get("kvs")
    return _entry(found[0]) if found else None


def _revision(answer: Body) -> int:
    return int(answer["header"]["revision"])
