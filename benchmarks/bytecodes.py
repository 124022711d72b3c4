"""Counts the Python bytecodes of a call, in a client and three simulated nodes.

The counts are the same on each run and machine, for one version of Python. They include Twisted,
and the second after the calls, in which followers apply and all nodes save. They leave out the work
of an equally long idle time, the simulator, and all that runs in C. The rows that measure one
second include the idle work.

--client counts only the client. --recent counts the recent reads of a blocking client, on all its
threads. That needs real nodes, so those counts vary a little.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import closing, nullcontext
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Any
from unittest.mock import patch

from twisted.internet.defer import Deferred, gatherResults, succeed
from twisted.internet.task import deferLater

HERE = Path(__file__).resolve().parent.parent
CALLS = 100
LISTED_KEYS = 100
READ_KEYS = 10
VALUE = b"v" * 100
APPLY_SECONDS = 1.0
SETTLE_SECONDS = 6.0
"""A new cluster takes its layout only after its cluster version has risen."""
ROWS_OF_A_SECOND = ("idle second", "10 gets/s")
ROWS = (
    "put",
    "get",
    "transaction",
    "get_many",
    "atomic read",
    "lock",
    "first listing",
    "repeated listing",
    *ROWS_OF_A_SECOND,
    "drained job",
)


RECENT_KEYS = 5
hidden_hosts: list[object] = []
"""Has an item while a host runs whose work does not count."""


def is_simulator(frame: FrameType) -> bool:
    """Return whether *frame* belongs to the simulator, whose disks use `SortedMap`."""
    while frame.f_code.co_filename.endswith("sorted_map.py") and frame.f_back:
        frame = frame.f_back
    return "kvtwist/testing/" in frame.f_code.co_filename


def counter(counts: Counter[str]) -> Callable[..., Any]:
    """Return a function for `sys.settrace` that adds each function's bytecodes to *counts*."""

    def enter(frame: FrameType, *_: object) -> Any:
        file = frame.f_code.co_filename
        if hidden_hosts or is_simulator(frame) or file == __file__:
            return None
        name = f"{Path(file).stem}.{frame.f_code.co_qualname}"
        frame.f_trace_opcodes, frame.f_trace_lines = True, False

        def step(_frame: FrameType, event: str, _: object) -> Any:
            counts[name] += event == "opcode"
            return step

        return step

    return enter


def counted(run: Callable[[], object]) -> Counter[str]:
    """Return the number of bytecodes that each function executes during *run*."""
    counts = Counter[str]()
    sys.settrace(counter(counts))
    try:
        run()
    finally:
        sys.settrace(None)
    return counts


def counted_until_saved(cluster: Any, run: Callable[[], object]) -> Counter[str]:
    """Count *run* and the work that it leaves to the nodes, without their idle work."""
    cluster.advance(APPLY_SECONDS)
    began = cluster.reactor.seconds()
    counts = counted(lambda: (run(), cluster.advance(APPLY_SECONDS)))
    seconds = cluster.reactor.seconds() - began
    counts.subtract(counted(lambda: cluster.advance(seconds)))
    return counts


def only_on(client_host: Any) -> Any:
    """Return a patch that hides the work of all simulated hosts but one."""
    run = type(client_host).run

    def hiding(host: Any, call: Callable[[], object]) -> None:
        before, hidden_hosts[:] = hidden_hosts[:], [] if host is client_host else [host]
        try:
            run(host, call)
        finally:
            hidden_hosts[:] = before

    return patch.object(type(client_host), "run", hiding)


def measure_recent(layout: str, profile_lines: int) -> dict[str, float]:
    """Return the bytecodes of each recent read, on the caller's thread and the I/O thread."""
    from kvtwist import blocking
    from kvtwist.blocking.calls import worker
    from kvtwist.testing.processes import Processes

    def trace_io_thread(function: Any) -> None:
        worker.call(lambda: succeed(function).addCallback(sys.settrace))

    keys, costs = [f"key:{number}" for number in range(RECENT_KEYS)], {}
    calls: dict[str, Callable[[Any], object]] = {
        "get": lambda kv: kv.get(keys[0]),
        "get_json": lambda kv: kv.get_json(keys[0]),
        "get_many": lambda kv: kv.get_many(keys),
    }
    with closing(Processes(3)) as nodes:
        nodes.options = (f"--groups={layout}",)
        nodes.found()
        time.sleep(SETTLE_SECONDS)
        for suffix, hook in (("", None), (" with on_call", id)):
            with blocking.Client(nodes.peers, consistency="recent", on_call=hook) as kv:
                kv.put_many(dict.fromkeys(keys, json.dumps(VALUE.decode())))
                for name, call in calls.items():
                    for _ in range(10 * CALLS):  # until the client has its socket
                        call(kv)
                    counts = Counter[str]()
                    trace_io_thread(counter(counts))
                    own = counted(lambda kv=kv, call=call: [call(kv) for _ in range(CALLS)])  # type: ignore[misc]
                    trace_io_thread(None)
                    costs[name + suffix] = per_result(counts + own, CALLS, profile_lines)
    return costs


def per_result(counts: Counter[str], results: float, profile_lines: int) -> float:
    """Return the bytecodes for one of the *results*, and print the costliest functions."""
    for name, count in counts.most_common(profile_lines):
        print(f"{count / results:10.0f}  {name}", file=sys.stderr)
    return counts.total() / results


def measure(
    layout: str, rows: list[str], profile_lines: int, in_flight: int, is_client_only: bool
) -> dict[str, float]:
    """Return the bytecodes of each row. It imports kvtwist late, since `main` picks the commit."""
    from kvtwist.client import Get, Put
    from kvtwist.testing import SimulatedCluster

    def key(number: int) -> str:
        return f"{number // LISTED_KEYS}/{number % LISTED_KEYS}"

    async def listing(number: int) -> None:
        assert len([item async for item in kv.scan(f"{number}/")]) == LISTED_KEYS

    async def lock(number: int) -> None:
        async with kv.lock(f"lock/{number}"):
            pass

    def slow_get(number: int) -> Awaitable[object]:
        reading = kv.get(key(number))
        return deferLater(cluster.reactor, 0.1, lambda: reading)

    calls: dict[str, tuple[Callable[[int], Awaitable[object]], int, float]] = {
        # the call, how often it is made, and how many calls make one result
        "put": (lambda n: kv.put(key(n), VALUE), CALLS, 1),
        "get": (lambda n: kv.get(key(n)), CALLS, 1),
        "transaction": (
            lambda n: kv.transaction(Put(key(n), VALUE), Put(key(n + 500), VALUE)),
            CALLS,
            1,
        ),
        "get_many": (lambda n: kv.get_many([key(n + 9 * k) for k in range(READ_KEYS)]), CALLS, 1),
        "atomic read": (
            lambda n: kv.transaction(*[Get(key(n + 9 * k)) for k in range(READ_KEYS)]),
            CALLS,
            1,
        ),
        "lock": (lock, CALLS, 1),
        "first listing": (lambda n: listing(1 + n), 4, 1),
        "repeated listing": (lambda _: listing(0), 8, 1),
        "idle second": (lambda _: deferLater(cluster.reactor, 1), 3, 1),
        "10 gets/s": (slow_get, 30, 10),
        "drained job": (
            lambda n: kv.queue(f"q{n}").work(id, concurrency=in_flight, until_empty=True),
            1,
            1 / CALLS,
        ),
    }

    async def repeat(row: str, first: int) -> None:
        call, count, _ = calls[row]
        numbers = iter(range(first * count, (first + 1) * count))

        async def caller() -> None:
            for number in numbers:
                await call(number)

        callers = range(in_flight if count == CALLS else 1)
        await gatherResults([Deferred.fromCoroutine(caller()) for _ in callers])

    def cost(row: str) -> float:
        cluster.advance(5)
        cluster.run(repeat(row, 0))  # a warm-up, on other keys
        count_of = counted if row in ROWS_OF_A_SECOND else partial(counted_until_saved, cluster)
        counts = count_of(lambda: cluster.run(repeat(row, 1)))
        return per_result(counts, calls[row][1] / calls[row][2], profile_lines)

    # The simulator's recording asks the nodes for their status, which would double their idle work.
    with (
        patch("kvtwist.testing.recorder.Recorder._tick"),
        SimulatedCluster(groups="each") as cluster,
    ):
        kv = cluster.client()
        cluster.advance(15)
        cluster.run(kv.change_map("set", "groups", layout))
        cluster.advance(30)
        cluster.run(kv.put_many({key(number): VALUE for number in range(9 * LISTED_KEYS)}))
        for jobs in map(kv.queue, ("q0", "q1") if "drained job" in rows else ()):
            cluster.run(kv.transaction(*(jobs.enqueue(VALUE) for _ in range(CALLS))))
        with only_on(cluster.reactor) if is_client_only else nullcontext():
            return {row: cost(row) for row in rows}


def main() -> None:
    parser = argparse.ArgumentParser(description="Python bytecodes of a call")
    parser.add_argument("--beside", metavar="COMMIT", help="measure this commit, too")
    parser.add_argument("--only", action="append", choices=ROWS, help="a row; may be repeated")
    parser.add_argument("--groups", choices=("each", "one"), help="only this layout")
    parser.add_argument("--profile", type=int, default=0, metavar="N", help="list N functions")
    parser.add_argument(
        "--in-flight", type=int, default=1, metavar="N", help="calls at once, except listings (1)"
    )
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--client", action="store_true", help="leave out the nodes")
    mode.add_argument("--recent", action="store_true", help="recent reads of a blocking client")
    parser.add_argument("--once", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.once and options.recent:
        print(json.dumps(measure_recent(options.once, options.profile)))
        return
    if options.once:
        rows, how = options.only or [*ROWS], (options.profile, options.in_flight, options.client)
        print(json.dumps(measure(options.once, rows, *how)))
        return
    from harness.commits import checkout  # ``--once`` runs without the harness

    def run(tree: Path, layout: str) -> Any:
        command = [sys.executable, "-P", __file__, *sys.argv[1:], f"--once={layout}"]
        environment = os.environ | {"PYTHONPATH": str(tree), "PYTHONHASHSEED": "0"}
        return json.loads(subprocess.check_output(command, env=environment))

    with checkout(options.beside or "HEAD") as other:
        print(
            f"{'bytecodes':<28}{'here':>9}", f"{options.beside:>9}  ratio" if options.beside else ""
        )
        for layout in [options.groups] if options.groups else ["each", "one"]:
            there = run(other, layout) if options.beside else {}
            for row, here in run(HERE, layout).items():
                rest = f"{there[row]:>9,.0f}{here / there[row]:>7.2f}" if there else ""
                print(f"{f'{row}, {layout}':<28}{here:>9,.0f}", rest, flush=True)


if __name__ == "__main__":
    main()
