"""Writes Django's cache far beyond its bound, and measures what that does to everything else.

"Without eviction" is the same load on a cache alias with ``"EVICTABLE": False``.
"""

from __future__ import annotations

import argparse
import logging
import os
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import accumulate, count
from random import Random

import django
from django.conf import settings

from harness.generator import quantile_ms
from harness.machine import facts
from harness.nodes import Nodes
from harness.script import script
from kvtwist import blocking
from kvtwist.blocking import calls
from kvtwist.core.address import parse_address
from kvtwist.core.cluster.groups import META
from kvtwist.core.status.replica_status import ReplicaStatus
from kvtwist.errors import KvtwistError
from kvtwist.node.eviction.durable import RECORD_BYTES
from kvtwist.wire.codecs.replica_status import read_replicas
from kvtwist.wire.commands import DescribeReplicas

MIB = 1 << 20
BOUND_BYTES = 16 * MIB
TIMES = 10
PAGE_BYTES = 50_000
FRAGMENT_BYTES = 2000
CRAWLERS = 32
HIT_BOUND_BYTES = 4 * MIB
ZIPF = 0.9


class Site:
    """The backends of a Django process, on one cluster."""

    def __init__(self, nodes: Nodes, timeout_seconds: float, ignores: bool = False) -> None:
        from kvtwist.django.cache import KvtwistCache
        from kvtwist.django.clients import shared_client

        settings.KVTWIST = {"peers": nodes.peers, "timeout_seconds": timeout_seconds}
        self.nodes, self.kv = nodes, shared_client()
        wanted = "--groups=one" in nodes.options
        while calls.worker.call(lambda: self.kv._twisted().topology()).is_shared != wanted:
            time.sleep(0.2)
        self.caches = {
            each: KvtwistCache("", {"OPTIONS": {"EVICTABLE": each, "IGNORE_EXCEPTIONS": ignores}})
            for each in (True, False)
        }

    def replicas(self, address: str) -> list[ReplicaStatus]:
        """Those of the partitions at one node."""
        arguments = parse_address(address), DescribeReplicas, {"first": 0, "count": 256}
        answer = calls.worker.call(lambda: self.kv.with_timeout(2)._twisted().ask(*arguments))
        return [each for each in read_replicas(answer["statuses"]) if each.group != META]

    def size_bytes(self, address: str) -> int:
        """Of all data at one node, counted as the bound counts it."""
        found = self.replicas(address)
        return sum(each.data_bytes + RECORD_BYTES * each.key_count for each in found)

    def crawl(
        self, threads: int, value_bytes: int, goes_on: Callable[[int], bool], evicts: bool = True
    ) -> int:
        """Set new keys while *goes_on* accepts their count. Returns that count."""

        def crawler(_: int) -> int:
            done = 0
            while goes_on(next(started)):
                self.caches[evicts].set(
                    f"page:{os.urandom(8).hex()}", os.urandom(value_bytes), None
                )
                done += 1
            return done

        started = count()
        with ThreadPoolExecutor(threads) as pool:
            return sum(pool.map(crawler, range(threads)))

    def log_in(self) -> str:
        from kvtwist.django.sessions import SessionStore

        session = SessionStore()
        session["user"] = 1
        session.create()
        return str(session.session_key)


@contextmanager
def running(
    bound_bytes: int,
    layout: str = "one",
    timeout_seconds: float = 60,
    ignores: bool = False,
    node_count: int = 3,
) -> Iterator[Site]:
    options = f"--evictable-bytes-max={bound_bytes}", f"--groups={layout}"
    with Nodes.running(node_count, *options) as nodes:
        site = Site(nodes, timeout_seconds, ignores)
        with site.kv:
            yield site


@contextmanager
def repeated(
    step: Callable[[], object], pause_seconds: float, threads: int = 1
) -> Iterator[list[float]]:
    """Call *step* again and again beside the block. Yields the seconds of each call."""

    def repeat() -> None:
        while not is_over.wait(pause_seconds):
            began = time.monotonic()
            step()
            seconds.append(time.monotonic() - began)

    is_over, seconds = threading.Event(), list[float]()
    with ThreadPoolExecutor(threads) as pool:
        repeating = [pool.submit(repeat) for _ in range(threads)]
        try:
            yield seconds
        finally:
            is_over.set()
        for each in repeating:
            each.result()


def peak(layout: str, writers: int) -> str:
    """The largest size while the leader of partition 0 is killed halfway, and what else is lost."""
    with running(BOUND_BYTES, layout) as site, blocking.Client(site.nodes.peers) as other:
        nodes, sizes, sessions, jobs, errors = site.nodes, [0], [], [], []
        total = TIMES * BOUND_BYTES // PAGE_BYTES

        def measure() -> None:
            for address in [*alive]:
                with suppress(KvtwistError):  # it has just been killed
                    sizes.append(site.size_bytes(address))

        def use() -> None:
            try:
                sessions.append(site.log_in())
                with other.lock(f"lock:{threading.get_ident()}") as held:
                    jobs.append(other.queue("jobs").put("job", held=held))
            except KvtwistError as error:
                errors.append(error)

        def goes_on(number: int) -> bool:
            if number == total // 2:
                leader = next(at for at in alive if site.replicas(at)[0].role.name == "LEADER")
                alive.remove(leader)
                nodes.nodes[nodes.addresses.index(leader) + 1].kill()
            return number < total

        alive = nodes.addresses
        with repeated(measure, 0.02), repeated(use, 0.1, threads=4):
            site.crawl(writers, PAGE_BYTES, goes_on)
        lost = len(sessions) - other.count("session:") + len(jobs) - other.queue("jobs").count()
        return (
            f"peak, groups {layout}, {writers} writers: {max(sizes) / BOUND_BYTES:.2f} of the "
            f"bound in {len(sizes):,} samples; of {len(sessions)} logins, locks and jobs "
            f"{len(errors)} failed and {lost} vanished"
        )


def sessions() -> str:
    """Logins in the process that crawls, alternately with and without eviction."""

    class Warnings(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            warnings.append(record.getMessage())

    warnings: list[str] = []
    logging.getLogger("kvtwist").addHandler(handler := Warnings(logging.WARNING))
    seconds: dict[bool, list[float]] = {True: [], False: []}
    with running(BOUND_BYTES, timeout_seconds=3, ignores=True) as site:
        half = TIMES * BOUND_BYTES // PAGE_BYTES // 2
        site.crawl(8, PAGE_BYTES, lambda number: number < BOUND_BYTES // PAGE_BYTES)
        for evicts in (True, False, False, True) * 2:
            with repeated(site.log_in, 0.005, threads=4) as taken:
                site.crawl(CRAWLERS, PAGE_BYTES, lambda number: number < half, evicts)
            seconds[evicts] += taken
        logging.getLogger("kvtwist").removeHandler(handler)
    own, base = (quantile_ms(sorted(seconds[each]), 0.99) for each in (True, False))
    return (
        f"sessions beside {CRAWLERS} crawlers: p99 {own:.0f} ms, {own / base:.2f} times that "
        f"without eviction, of {len(seconds[True])} logins; {len(warnings)} warnings of the breaker"
    )


def large(bound_bytes: int, value_bytes: int, node_count: int, seconds: float) -> str:
    """A full cache of many keys, which must be scanned: the nodes' CPU time, and another client."""
    with running(bound_bytes, node_count=node_count) as site:
        nodes, bystander = site.nodes, site.nodes.load()
        for _ in range(bound_bytes // (value_bytes + RECORD_BYTES) // 500):
            values = {f"page:{os.urandom(8).hex()}": os.urandom(value_bytes) for _ in range(500)}
            site.caches[True].set_many(values, None)

        def measure(evicts: bool) -> tuple[float, float, int]:
            before, end = nodes.cpu_seconds(), time.monotonic() + seconds
            bystander.ask(f"put 100 1 {seconds}")
            sets = site.crawl(CRAWLERS, value_bytes, lambda _: time.monotonic() < end, evicts)
            return (nodes.cpu_seconds() - before) / sets, bystander.sample(seconds).p99_ms, sets

        terms = [each.term for each in site.replicas(nodes.addresses[0])]
        results = measure(True), measure(False)
        has_changed = terms != [each.term for each in site.replicas(nodes.addresses[0])]
    (cpu, p99, sets), (base_cpu, base_p99, _) = results
    return (
        f"a full cache of {bound_bytes // MIB:,} MiB, {sets:,} more sets: another client's p99 "
        f"{p99:.0f} ms, {p99 / base_p99:.2f} times that without eviction; nodes' CPU time "
        f"{cpu * 1e6:.0f} µs a set, {cpu / base_cpu:.2f} times; "
        f"{'a' if has_changed else 'no'} leader change"
    )


def hit_rate() -> str:
    """Ten times the keys that fit, beside exact LRU on the same requests."""
    with running(HIT_BOUND_BYTES) as site:
        cache, value = site.caches[True], os.urandom(FRAGMENT_BYTES)
        cache.set(f"page:{0:06}", value, None)
        (item,) = site.kv.scan("kvtwist-evictable:")
        fit = HIT_BOUND_BYTES // (len(item.key) + len(item.value) + RECORD_BYTES)
        weights = [*accumulate(rank**-ZIPF for rank in range(1, TIMES * fit + 1))]
        requests = Random(0).choices(range(TIMES * fit), cum_weights=weights, k=2 * TIMES * fit)

        def is_hit(number: int) -> bool:
            if cache.get(key := f"page:{number:06}") is None:
                cache.set(key, value, None)
                return False
            return True

        with ThreadPoolExecutor(8) as pool:
            hits = [*pool.map(is_hit, requests)]
    kept, ideal = OrderedDict[int, None](), []
    for number in requests:
        ideal.append(number in kept)
        kept[number] = None
        kept.move_to_end(number)
        if len(kept) > fit:
            kept.popitem(last=False)
    warm = len(requests) // 4
    own, best = (sum(each[warm:]) / len(each[warm:]) for each in (hits, ideal))
    return f"hit rate with Zipf {ZIPF}: {own:.3f}, {own / best:.2f} of exact LRU's"


def main() -> None:
    rows = "peak", "sessions", "large", "hits"
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", action="append", choices=rows, help="a row; may be repeated")
    parser.add_argument("--large-mib", type=int, default=1024, help="the bound of the row large")
    parser.add_argument("--value-bytes", type=int, default=FRAGMENT_BYTES, help="of the row large")
    parser.add_argument("--nodes", type=int, default=3, help="of the row large")
    parser.add_argument("--seconds", type=float, default=60, help="of each half of the row large")
    options, about = parser.parse_args(), facts()
    settings.configure(SECRET_KEY="benchmark")
    django.setup()
    only = options.only or rows
    with script():
        if "peak" in only:
            for layout in ("one", "each"):
                for writers in (1, 8, 256):
                    print(peak(layout, writers), flush=True)
        if "sessions" in only:
            print(sessions(), flush=True)
        if "large" in only:
            sizes = options.large_mib * MIB, options.value_bytes, options.nodes
            print(large(*sizes, options.seconds), flush=True)
        if "hits" in only:
            print(hit_rate(), flush=True)
    print(about)


if __name__ == "__main__":
    main()
