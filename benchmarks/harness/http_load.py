"""A `harness.generator` for Consul's HTTP API, on keep-alive connections. It checks each reply.

    python -m harness.http_load PORT

It shares the processor with the servers, so it uses bare sockets. Its operations are those of
`TASKS`, and:

* ``fill`` puts the keys that are read.
* ``wake`` and ``wake-prefix`` time a put from its start to the reply of a blocking query.
* ``park`` leaves IN_FLIGHT blocking queries on distinct keys, and ``unpark`` wakes them all.
"""

from __future__ import annotations

import json
import random
import re
import select
import socket
import sys
from base64 import b64encode
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import ExitStack, closing
from dataclasses import asdict
from itertools import count
from time import perf_counter, sleep
from typing import NamedTuple

from harness.generator import KEY_FORMAT, KEYS, REQUEST_SECONDS_MAX, Sample
from harness.script import Failed

LISTED_KEYS = 100
FILL_CONNECTIONS = 64
PARK_SECONDS = 0.05
"""For a blocking query to reach its wait."""

_LENGTH = re.compile(rb"(?i)\ncontent-length: (\d+)")
_INDEX = re.compile(rb"(?i)\nx-consul-index: (\d+)")
_serials = count()


class Reply(NamedTuple):
    head: bytes
    body: bytes

    def expect(self, text: bytes, times: int = 1) -> None:
        if self.body.count(text) != times:
            raise Failed(f"expected {times} of {text!r} in {self.body[:300]!r}")

    def consul_index(self) -> bytes:
        if not (found := _INDEX.search(self.head)):
            raise Failed(f"no index in {self.head!r}")
        return found[1]


Task = Generator[bytes, Reply]
"""One operation. It yields its requests, and is sent their replies."""


def request(method: bytes, path: bytes, body: bytes = b"") -> bytes:
    form = b"%b /v1/%b HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: %d\r\n\r\n%b"
    return form % (method, path, len(body), body)


def _unchunked(data: bytes) -> bytes:
    chunks = []
    while data:
        line, _, data = data.partition(b"\r\n")
        size = int(line, 16)
        chunks.append(data[:size])
        data = data[size + 2 :]
    return b"".join(chunks)


class Connection:
    """One user, with a key and a session of its own."""

    def __init__(self, port: int, number: int, value_bytes: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), REQUEST_SECONDS_MAX)
        self.number = number
        self.value = b"v" * value_bytes
        self._buffer = self._session = b""

    def close(self) -> None:
        self.socket.close()

    def read(self) -> Reply | None:
        """Read once. Return the reply if it is complete."""
        if not (data := self.socket.recv(1 << 16)):
            raise Failed("the server closed a connection")
        self._buffer += data
        head, gap, body = self._buffer.partition(b"\r\n\r\n")
        length = _LENGTH.search(head)
        if not (gap and (len(body) == int(length[1]) if length else body.endswith(b"0\r\n\r\n"))):
            return None
        if not head.startswith(b"HTTP/1.1 200"):
            raise Failed(f"{head[9:12].decode()} {body[:300]!r}")
        self._buffer = b""
        return Reply(head, body if length else _unchunked(body))

    def reply(self) -> Reply:
        while (reply := self.read()) is None:
            pass
        return reply

    def call(self, method: bytes, path: bytes, body: bytes = b"") -> Reply:
        self.socket.sendall(request(method, path, body))
        return self.reply()

    def block(self, query: bytes) -> None:
        """Leave a query that waits for the next change."""
        index = self.call(b"GET", query).consul_index()
        self.socket.sendall(request(b"GET", b"%b&wait=10m&index=%b" % (query, index)))

    def new_value(self) -> bytes:
        """Consul does less for a put that changes nothing."""
        return b"%0*d" % (len(self.value), next(_serials))

    def write(self, key: bytes, value: bytes = b"") -> Task:
        (yield request(b"PUT", b"kv/" + key, value or self.new_value())).expect(b"true")

    def put(self) -> Task:
        return self.write(b"put/" + _any_key())

    def hot_put(self) -> Task:
        return self.write(b"hot")

    def get(self) -> Task:
        (yield request(b"GET", b"kv/%b?consistent" % _any_key())).expect(b64encode(self.value))

    def create(self) -> Task:
        return self.write(b"cas/%d" % self.number)

    def cas(self) -> Task:
        reply = yield request(b"GET", b"kv/cas/%d?consistent" % self.number)
        yield from self.write(b"cas/%d?cas=%b" % (self.number, reply.consul_index()))

    def listing(self, prefix: int = 0) -> Task:
        reply = yield request(b"GET", b"kv/%b?recurse&consistent" % _prefix(prefix))
        reply.expect(b64encode(self.value), LISTED_KEYS)

    def own_listing(self) -> Task:
        return self.listing(self.number % (KEYS // LISTED_KEYS))

    def txn(self) -> Task:
        form, value = b'{"KV":{"Verb":"set","Key":"txn/%b","Value":"%b"}}', self.new_value()
        both = b",".join(form % (_any_key(), b64encode(value)) for _ in range(2))
        (yield request(b"PUT", b"txn", b"[%b]" % both)).expect(b'"ModifyIndex"', 2)

    def stock(self) -> Task:
        form = b'{"KV":{"Verb":"set","Key":"%b","Value":"%b","Flags":7}}'
        keys = b"stock", b"order/%d" % next(_serials)
        both = b",".join(form % (key, b64encode(self.new_value())) for key in keys)
        (yield request(b"PUT", b"txn", b"[%b]" % both)).expect(b'"ModifyIndex"', 2)

    def open_session(self) -> Task:
        reply = yield request(b"PUT", b"session/create", b'{"TTL":"1h"}')
        self._session = json.loads(reply.body)["ID"].encode()

    def become_active(self) -> Task:
        """All connections get the session that holds Vault's lock."""
        yield from self.open_session()
        yield request(b"PUT", b"kv/vault/lock?acquire=" + self._session)
        reply = yield request(b"GET", b"kv/vault/lock?consistent")
        self._session = json.loads(reply.body)[0]["Session"].encode()

    def vault(self) -> Task:
        body = (
            b'[{"KV":{"Verb":"check-session","Key":"vault/lock","Session":"%b"}},'
            b'{"KV":{"Verb":"set","Key":"vault/%b","Value":"%b"}}]'
        ) % (self._session, _any_key(), b64encode(self.new_value()))
        (yield request(b"PUT", b"txn", body)).expect(b'"ModifyIndex"', 2)

    def lock(self) -> Task:
        for verb in (b"acquire", b"release"):
            yield from self.write(b"lock/%d?%b=%b" % (self.number, verb, self._session))


TASKS: dict[str, Callable[[Connection], Task]] = {
    "put": Connection.put,
    "get": Connection.get,
    "hot-put": Connection.hot_put,
    "cas": Connection.cas,
    "list": Connection.own_listing,
    "hot-list": Connection.listing,
    "txn": Connection.txn,
    "stock": Connection.stock,
    "vault": Connection.vault,
    "lock": Connection.lock,
}
_PREPARATIONS = {
    "cas": Connection.create,
    "vault": Connection.become_active,
    "lock": Connection.open_session,
}
WAKES = {"wake": b"kv/wake/key?consistent", "wake-prefix": b"kv/wake/?recurse&consistent"}


def _any_key() -> bytes:
    return KEY_FORMAT % int(random.random() * KEYS)


def _prefix(number: int) -> bytes:
    """Of `LISTED_KEYS` keys."""
    return (KEY_FORMAT % (number * LISTED_KEYS))[:-2]


def drive(connections: list[Connection], tasks: Callable[[Connection], Iterable[Task]]) -> Sample:
    """Let each connection do its tasks, one at a time."""
    latencies = []

    def timed(connection: Connection) -> Task:
        for task in tasks(connection):
            start = perf_counter()
            yield from task
            latencies.append(perf_counter() - start)

    began, busy = perf_counter(), {}
    with select.epoll() as poll:
        for connection in connections:
            if first := next(steps := timed(connection), None):
                connection.socket.sendall(first)
                poll.register(connection.socket, select.EPOLLIN)
                busy[connection.socket.fileno()] = connection, steps
        while busy:
            if not (events := poll.poll(REQUEST_SECONDS_MAX)):
                raise Failed("no reply")
            for descriptor, _ in events:
                connection, steps = busy[descriptor]
                try:
                    if reply := connection.read():
                        connection.socket.sendall(steps.send(reply))
                except StopIteration:
                    poll.unregister(descriptor)
                    del busy[descriptor]
    return Sample(latencies, perf_counter() - began)


def repeat(connections: list[Connection], operation: str, seconds: float) -> Sample:
    def tasks(connection: Connection) -> Iterator[Task]:
        while perf_counter() < end:
            yield TASKS[operation](connection)

    if operation in _PREPARATIONS:
        drive(connections, lambda each: [_PREPARATIONS[operation](each)])
    end = perf_counter() + seconds
    return drive(connections, tasks)


def fill(connections: list[Connection], form: bytes, keys: int, value: bytes = b"") -> Sample:
    numbers = iter(range(keys))
    return drive(connections, lambda each: (each.write(form % n, value) for n in numbers))


def wake(connections: list[Connection], query: bytes, seconds: float) -> Sample:
    writer, waiter = connections
    writer.call(b"PUT", b"kv/wake/key").expect(b"true")
    latencies, began = [], perf_counter()
    while perf_counter() < began + seconds:
        waiter.block(query)
        sleep(PARK_SECONDS)
        value, start = writer.new_value(), perf_counter()
        writer.socket.sendall(request(b"PUT", b"kv/wake/key", value))
        waiter.reply().expect(b64encode(value))
        latencies.append(perf_counter() - start)
        writer.reply().expect(b"true")
    return Sample(latencies, perf_counter() - began)


class Load:
    def __init__(self, port: int) -> None:
        self._port = port
        self._parked: list[Connection] = []

    def run(self, operation: str, value_bytes: int, in_flight: int, seconds: float) -> Sample:
        wanted = in_flight if operation in TASKS else 2 if operation in WAKES else FILL_CONNECTIONS
        with ExitStack() as stack:
            connections = [
                stack.enter_context(closing(Connection(self._port, number, value_bytes)))
                for number in range(wanted)
            ]
            if operation in TASKS:
                return repeat(connections, operation, seconds)
            if operation in WAKES:
                return wake(connections, WAKES[operation], seconds)
            if operation == "park":
                return self._park(connections, in_flight)
            if operation == "unpark":
                return self._unpark(connections)
            return fill(connections, KEY_FORMAT, KEYS, connections[0].value)

    def _park(self, writers: list[Connection], waiters: int) -> Sample:
        sample = fill(writers, b"parked/%05d", waiters)
        for number in range(waiters):
            self._parked.append(Connection(self._port, number, 0))
            self._parked[-1].block(b"kv/parked/%05d?consistent" % number)
        return sample

    def _unpark(self, writers: list[Connection]) -> Sample:
        """A query that has returned early has the old value, and fails."""
        began, value = perf_counter(), writers[0].new_value()
        sample = fill(writers, b"parked/%05d", len(self._parked), value)
        while self._parked:
            with closing(self._parked.pop()) as waiter:
                waiter.reply().expect(b64encode(value))
        return Sample(sample.latencies, perf_counter() - began)


def main() -> None:
    load = Load(int(sys.argv[1]))
    for operation, value_bytes, in_flight, seconds in map(str.split, sys.stdin):
        try:
            sample = load.run(operation, int(value_bytes), int(in_flight), float(seconds))
        except (Failed, OSError) as error:
            sample = Sample([], 0, f"{operation}: {error}")
        print(json.dumps(asdict(sample)), flush=True)


if __name__ == "__main__":
    main()
