"""Times one blocking call at a time, beside etcd and Consul through their Python clients.

Each store has three members with disks, on this machine. The clients of etcd and Consul talk to the
leader, and all reads are linearizable. A Consul lock reuses one session, and an etcd lock takes a
lease, as their clients do. Install these with ``pip install etcd3 'protobuf<3.21' py-consul``.
"""

from __future__ import annotations

import argparse
from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack, closing
from importlib import import_module
from statistics import median
from time import monotonic
from typing import Any

from harness.machine import facts
from harness.nodes import Nodes
from harness.script import Failed, progress, script, seconds, span
from kvtwist.blocking import Client
from kvtwist.testing.processes import Processes
from peers import etcd
from tests.interop.programs import find
from tests.interop.servers import consul

VALUE = b"v" * 100
LISTED_KEYS = 100
FOLDERS = 10
ROWS = ("get", "put", "lock and unlock", "repeated listing")
Calls = tuple[Callable[[str], object], ...]
"""One function for each row. It takes a key, and returns something true if it has succeeded."""


def folder_of(key: str) -> str:
    return key[: key.index("/") + 1]


def library(name: str) -> Any:
    try:
        return import_module(name)
    except ImportError:
        raise Failed("pip install etcd3 'protobuf<3.21' py-consul") from None


def start_kvtwist(stack: ExitStack, layout: str) -> Calls:
    nodes = stack.enter_context(Nodes.running(3, f"--groups={layout}"))
    load = nodes.load(keys=1)
    load.fill(1)  # it waits until the leaders are in place
    if layout == "one":
        load.ask("shared")
        load.answer(60)
    kv = stack.enter_context(Client(nodes.peers))

    def lock(key: str) -> object:
        with kv.lock(f"lock/{key}") as held:
            return held

    return (
        kv.get,
        lambda key: kv.put(key, VALUE),
        lock,
        lambda key: len([*kv.scan(folder_of(key))]) == LISTED_KEYS,
    )


def start_etcd(stack: ExitStack) -> Calls:
    etcd3 = library("etcd3")
    with etcd3.client("127.0.0.1", etcd.start(stack).ports[0]) as first:
        port = int(first.status().leader.client_urls[0].rpartition(":")[2])
    kv = stack.enter_context(etcd3.client("127.0.0.1", port))

    def lock(key: str) -> object:
        held = kv.lock(key, ttl=10)
        return held.acquire() and held.release()

    return (
        lambda key: kv.get(key)[0],
        lambda key: kv.put(key, VALUE),
        lock,
        lambda key: len([*kv.get_prefix(folder_of(key))]) == LISTED_KEYS,
    )


def start_consul(stack: ExitStack) -> Calls:
    make_client = library("consul").Consul
    if not find("consul"):
        raise Failed("install consul: see CONTRIBUTING.md")
    leader, *_ = consul(stack.enter_context(closing(Processes(nodes=0))), 3)
    client = make_client("127.0.0.1", leader.port, consistency="consistent")
    kv, session = client.kv, client.session.create(checks=[])

    def lock(key: str) -> object:
        name = f"lock/{key}"
        return kv.put(name, "", acquire=session) and kv.put(name, "", release=session)

    return (
        lambda key: kv.get(key)[1],
        lambda key: kv.put(key, VALUE),
        lock,
        lambda key: len(kv.get(folder_of(key), recurse=True)[1]) == LISTED_KEYS,
    )


def key_of(number: int) -> str:
    return f"{number % FOLDERS}/{number // FOLDERS % LISTED_KEYS}"


def mean_ms(call: Callable[[str], object], length_seconds: float) -> float:
    began, count = monotonic(), 0
    while (elapsed := monotonic() - began) < length_seconds or not count:
        if not call(key_of(count)):
            raise Failed(f"a call for {key_of(count)} had a wrong result")
        count += 1
    return 1000 * elapsed / count


def main() -> None:
    parser = argparse.ArgumentParser(description="One blocking call, beside etcd and Consul")
    parser.add_argument("--seconds", type=seconds, default=1.0, help="for each measurement (1)")
    parser.add_argument("--rounds", type=int, default=5, metavar="N", help="the median counts (5)")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds is at least 1")
    about, times = facts("etcd"), defaultdict[tuple[str, str], list[float]](list)
    with script(), ExitStack() as stack:
        stores = {f"kvtwist, {each}": start_kvtwist(stack, each) for each in ("each", "one")}
        # etcd is last: once gRPC runs, its threads abort some forked children before their exec.
        stores |= {"Consul": start_consul(stack), "etcd": start_etcd(stack)}
        for _, put, *_ in stores.values():
            for number in range(FOLDERS * LISTED_KEYS):
                put(key_of(number))
        for number in range(options.rounds):
            for at, row in enumerate(ROWS):
                for name, calls in stores.items():
                    progress(f"round {number + 1}: {row}, {name}")
                    times[row, name].append(mean_ms(calls[at], options.seconds))
    progress("")
    print(f"{'':32}{'ms':>6}{'range':>15}{'time / etcd':>14}{'/ Consul':>10}")
    for (row, name), own in times.items():
        ms, spread = median(own), span(own, ".2f")
        to_etcd, to_consul = (ms / median(times[row, peer]) for peer in ("etcd", "Consul"))
        print(f"{row:<17}{name:<15}{ms:>6.2f}{spread:>15}{to_etcd:>14.2f}{to_consul:>10.2f}")
    print(about)


if __name__ == "__main__":
    main()
