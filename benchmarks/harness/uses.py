"""The rows of ``gaps.py``, and the generator that measures them on one store.

It reads lines of JSON with the arguments of `measure`, and answers with the row's figure.
"""

from __future__ import annotations

import asyncio
import json
import os
import resource
import sys
import threading
import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, redirect_stdout
from functools import cache, partial
from inspect import isawaitable
from itertools import count, islice
from typing import Any, NamedTuple
from unittest.mock import patch

from harness.interfaces import INTERFACES, PUT_MANY, TIMEOUT_SECONDS
from kvtwist.cli.show import Printer, field_of
from peers.http_stores import Etcd

SMALL, LARGE = b"v" * 100, os.urandom(100_000)
BULK = 3000
CONTENDERS, TURNS, HOLD_SECONDS = 8, 10, 0.002

_numbers = count()


@cache
def values(prefix: str, keys: int) -> dict[str, bytes]:
    return {f"{prefix}{number:06}": SMALL for number in range(keys)}


class Store:
    """:ivar it: the object of the row's interface."""

    def __init__(self, new: Callable[[], Any], put_many: Callable[[dict[str, bytes]], Any]) -> None:
        self.new, self.it, self.put_many = new, new(), put_many
        self.state: Any = None

    def fill(self, prefix: str, keys: int) -> None:
        pairs = iter(values(prefix, keys).items())
        while part := dict(islice(pairs, BULK)):
            self.put_many(part)


_Step = Callable[[Store], Any]


class Use(NamedTuple):
    """One row. A result of a step is awaited or read to its end.

    :ivar call: the step that is measured.
    :ivar first: prepares the row, once.
    :ivar before: prepares each call.
    :ivar data: the prefix and the number of keys that must exist.
    :ivar units: so many changes, lines, turns or jobs are in a call. The figure is for one.
    :ivar figure: ``all`` CPU time, that of the ``client``, or the ``result`` of the call.
    :ivar has_peer: if not, only another commit can be beside it.
    """

    call: _Step
    first: _Step = id
    before: _Step = id
    data: tuple[str, int] = ("", 0)
    units: int = 1
    figure: str = "all"
    has_peer: bool = True


def _take_turns(store: Store) -> None:
    def contend(client: Any) -> None:
        for _ in range(TURNS):
            with client.lock("contended"):
                time.sleep(HOLD_SECONDS)

    with ThreadPoolExecutor(CONTENDERS) as threads:
        list(threads.map(contend, store.state))


def _take_free_lock(store: Store) -> None:
    with store.it.lock("free"):
        pass


def _write_backlog(store: Store) -> None:
    if isinstance(store.it, Etcd):
        store.state = store.it.revision()
    else:
        with store.it.watch("watched/") as watch:
            store.state = watch.cursor
    store.fill("watched/", BULK)


def _read_backlog(store: Store) -> None:
    with closing(store.it.watch("watched/", after=store.state)) as watch:
        deque(islice(watch, BULK), 0)


def _hold_up_mirror(store: Store) -> None:
    """Write while the first ``on_change`` of a new mirror waits."""
    go, done, calls = threading.Event(), threading.Event(), count(1)

    def on_change(_: object) -> None:
        if (number := next(calls)) == 1:
            go.wait()
        elif number == BULK:
            done.set()

    prefix = f"mirrored/{next(_numbers)}/"
    store.state = store.it.mirror(prefix, on_change=on_change), go, done
    store.fill(prefix, BULK)


def _let_mirror_go(store: Store) -> None:
    mirror, go, done = store.state
    with mirror:
        go.set()
        if not done.wait(TIMEOUT_SECONDS):
            raise TimeoutError("the mirror has not reported all changes")


def _print_lines(_: Store) -> None:
    printer = Printer(as_json=False)
    with open(os.devnull, "w") as nowhere, redirect_stdout(nowhere):
        for key, value in values("1k/", 1000).items():
            printer.line(f"{field_of(key.encode())}\t{field_of(value)}")


def _miss(store: Store) -> None:
    store.it.get_or_set(f"miss{next(_numbers)}", SMALL)


def _requests_of_miss(store: Store) -> int:
    with patch.object(store.it, "_kv", wraps=store.it._kv) as client:
        _miss(store)
    return len(client.method_calls)


def _save_session(store: Store) -> None:
    session = store.it(store.state)
    session["visits"] = next(_numbers)
    session.save()
    store.state = session.session_key


def _pipeline(store: Store, *command: Any) -> None:
    pipeline = store.it.pipeline(transaction=False)
    for key in values("1k/", 100):
        pipeline.execute_command(command[0], key, *command[1:])
    pipeline.execute()


def _single_keys(interface: str, put: str) -> Iterator[tuple[str, Use]]:
    def write(value: bytes, store: Store) -> Any:
        return getattr(store.it, put)("key", value)

    for size, value in (("100 B", SMALL), ("100 kB", LARGE)):
        yield f"{interface} {put} {size}", Use(partial(write, value))
        yield f"{interface} get {size}", Use(lambda s: s.it.get("key"), partial(write, value))


_1K, _100K = ("1k/", 1000), ("100k/", 100_000)
_GET = Use(lambda s: s.it.get("1k/000000"), data=_1K)
_RANGES = {
    "get_many 1k": Use(lambda s: s.it.get_many([*values(*_1K)]), data=_1K),
    "put_many 100": Use(lambda s: s.it.put_many(values("bulk/", 100))),
    "put_many 3k": Use(lambda s: s.it.put_many(values("bulk/", BULK))),
    "scan 1k": Use(lambda s: s.it.scan("1k/"), data=_1K),
    "scan 100k": Use(lambda s: s.it.scan("100k/"), data=_100K),
}
USES: dict[str, Use] = {
    **{
        name: use
        for each in ("blocking", "asyncio", "kvhttp")
        for name, use in _single_keys(each, "put")
    },
    **{name: use for each in ("cache", "kvredis") for name, use in _single_keys(each, "set")},
    **{f"{each} {name}": use for each in ("blocking", "asyncio") for name, use in _RANGES.items()},
    "blocking count 1k": Use(lambda s: s.it.count("1k/"), data=_1K),
    "blocking count 100k": Use(lambda s: s.it.count("100k/"), data=_100K),
    "blocking delete_prefix 3k": Use(
        lambda s: s.it.delete_prefix("gone/"), before=lambda s: s.fill("gone/", BULK)
    ),
    "blocking lock, free": Use(_take_free_lock),
    "blocking lock, 8 clients": Use(
        _take_turns,
        lambda s: setattr(s, "state", [s.new() for _ in range(CONTENDERS)]),
        units=CONTENDERS * TURNS,
    ),
    "blocking watch, backlog": Use(
        _read_backlog, before=_write_backlog, units=BULK, figure="client"
    ),
    "blocking mirror, backlog": Use(
        _let_mirror_go, before=_hold_up_mirror, units=BULK, figure="client", has_peer=False
    ),
    "cache add": Use(lambda s: s.it.add(f"new{next(_numbers)}", SMALL)),
    "cache incr": Use(lambda s: s.it.incr("number"), lambda s: s.it.set("number", 0)),
    "cache get_or_set, miss": Use(_miss),
    "cache get_or_set, requests": Use(_requests_of_miss, figure="result", has_peer=False),
    "cache set_many 100": Use(lambda s: s.it.set_many(values("", 100))),
    "cache get_many 100": Use(
        lambda s: s.it.get_many(values("", 100)), lambda s: s.it.set_many(values("", 100))
    ),
    "cache clear 3k": Use(lambda s: s.it.clear(), before=lambda s: s.it.set_many(values("", BULK))),
    "session load": Use(lambda s: s.it(s.state)["visits"], _save_session),
    "session load and save": Use(_save_session),
    "queue work 100": Use(
        lambda s: s.it.work(id, until_empty=True),
        before=lambda s: [s.it.put(SMALL) for _ in range(100)],
        units=100,
    ),
    "queue put": Use(lambda s: s.it.put(SMALL)),
    "script import and get": _GET,
    "aio-script import and get": _GET,
    "kvcli get": _GET,
    "kvcli put": Use(lambda s: s.it.put("key", SMALL.decode())),
    "kvcli status": Use(lambda s: s.it.status()),
    "kvcli export 1k": Use(lambda s: s.it.export("1k/"), data=_1K),
    "kvcli scan 100k": _RANGES["scan 100k"],
    "kvcli scan, printing a line": Use(_print_lines, units=1000, figure="client", has_peer=False),
    "kvredis mset 100": Use(lambda s: s.it.mset(values("1k/", 100))),
    "kvredis mget 100": Use(lambda s: s.it.mget([*values("1k/", 100)]), data=_1K),
    "kvredis pipeline, 100 set": Use(lambda s: _pipeline(s, "SET", SMALL)),
    "kvredis pipeline, 100 get": Use(lambda s: _pipeline(s, "GET"), data=_1K),
    "kvhttp scan 1k": _RANGES["scan 1k"],
}
"""The first word of a name is its interface."""


def servers_seconds(pids: list[int]) -> float:
    """Read the CPU clocks of these processes. ``/proc`` is too coarse for a call of Redis."""
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)  # as clock_getcpuclockid(3)


def _client_seconds() -> float:
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime


async def _finish(result: Any) -> Any:
    if isinstance(result, AsyncIterator):
        async for _ in result:
            pass
    elif isinstance(result, Iterator):
        deque(result, 0)
    elif isawaitable(result):
        return await result
    return result


_stores: dict[tuple[str, str], Store] = {}
_filled: set[tuple[str, tuple[str, int]]] = set()
_prepared: set[str] = set()


async def _prepared_store(name: str, addresses: dict[str, str]) -> Store:
    use, kind = USES[name], name.partition(" ")[0]
    server, ours, peer, theirs = INTERFACES[kind]
    make, server, base = (ours, server, "nodes") if "nodes" in addresses else (theirs, peer, peer)
    if (store := _stores.get((kind, base))) is None:
        put_many = PUT_MANY[base](addresses[base])
        store = _stores[kind, base] = Store(partial(make, addresses[server]), put_many)
    if (base, use.data) not in _filled:
        _filled.add((base, use.data))
        store.fill(*use.data)
    if name not in _prepared:
        _prepared.add(name)
        store.state = None
        for step in (use.first, use.before, use.call):
            await _finish(step(store))
    return store


async def measure(
    name: str, addresses: dict[str, str], pids: list[int], idle: float, seconds: float
) -> float:
    """Repeat a row for *seconds*, and return its figure: for CPU time in ms.

    :param addresses: by server. If it has no ``nodes``, the peer is measured.
    :param idle: the cores that the processes *pids* use without a load.
    """
    use, store = USES[name], await _prepared_store(name, addresses)
    if use.figure == "result":
        return float(use.call(store))
    if use.figure == "client":
        pids, idle = [], 0.0

    def used_seconds() -> float:
        return _client_seconds() + servers_seconds(pids) - idle * time.monotonic()

    used, calls, end = 0.0, 0, time.monotonic() + seconds
    while not calls or time.monotonic() < end:
        use.before(store)
        used -= used_seconds()
        while True:
            await _finish(use.call(store))
            calls += 1
            if use.before is not id or time.monotonic() >= end:
                break
        used += used_seconds()
    return used * 1000 / calls / use.units


if __name__ == "__main__":
    with asyncio.Runner() as runner:
        for line in sys.stdin:
            print(json.dumps(runner.run(measure(**json.loads(line)))), flush=True)
