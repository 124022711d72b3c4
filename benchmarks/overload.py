"""Offers a cluster ten times the puts that it can serve, and measures what becomes of them."""

from __future__ import annotations

import argparse
import math
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from twisted.internet.threads import deferToThread

from harness import crowd, crowd_report
from harness.cluster import Cluster
from harness.generator import Generator
from harness.machine import facts
from harness.nodes import Nodes
from harness.overload_client import Outcomes
from harness.script import Failed, progress, react, script, seconds
from kvtwist.client import Client

PEAK_IN_FLIGHT = 500
SMALL_BYTES = 100
LARGE_BYTES = 8000
"""With these values the cluster is slow enough for Python clients to offer ten times its rate."""


class Case(NamedTuple):
    """One row of the report.

    :ivar shape: a method of `harness.overload_client.Load`.
    :ivar is_many: whether all client processes take part, or one.
    :ivar times: the load, as a multiple of the peak rate. A burst has the puts of a whole timeout.
    """

    shape: str
    is_many: bool
    value_bytes: int
    times: int = 10


CASES = {
    "burst": Case("burst", False, LARGE_BYTES),
    "gather": Case("gather", False, LARGE_BYTES),
    "bursts": Case("burst", True, LARGE_BYTES),
    "steady": Case("steady", True, LARGE_BYTES),
    "put-many": Case("burst_many", False, SMALL_BYTES),
    "small-gather": Case("gather", False, SMALL_BYTES, times=2),
    "small-bursts": Case("burst", True, SMALL_BYTES, times=2),
    "small-burst": Case("burst", False, SMALL_BYTES),
}
TITLES = {"burst_many": "burst of put_many", "gather": "asyncio.gather", "steady": "steady rate"}


def together(
    clients: Sequence[Generator], shape: str, value_bytes: int, amount: float, length: float
) -> Outcomes:
    """Divide *amount* among *clients*, and add up their outcomes."""
    for client in clients:
        client.ask(f"{shape} {value_bytes} {math.ceil(amount / len(clients))} {length}")
    parts = [Outcomes(**client.answer(length)) for client in clients]
    return Outcomes(
        began=min(part.began for part in parts),
        started=min(part.started for part in parts),
        last_done=max(part.last_done for part in parts),
        ended=max(part.ended for part in parts),
        done=sum(part.done for part in parts),
        not_done=sum(part.not_done for part in parts),
        unknown=sum(part.unknown for part in parts),
    )


def rate(outcomes: Outcomes, with_start: bool = False) -> float:
    """Successful puts in a second, from when the first client can send to the last success.

    :param with_start: count from the first call.
    """
    first = outcomes.began if with_start else outcomes.started
    return outcomes.done / (outcomes.last_done - first) if outcomes.done else 0.0


def row(case: Case, clients: Sequence[Generator], options: argparse.Namespace) -> str:
    """Measure the peak rate, and right after it the overload.

    :raises Failed: the peak rate is 0.
    """
    shape, size = case.shape, case.value_bytes
    together(clients, shape, SMALL_BYTES, PEAK_IN_FLIGHT, 0.2)  # connections and sessions
    closed = {"burst_many": "closed_many", "gather": "closed_gather"}.get(shape, "closed")
    peak = rate(together(clients, closed, size, PEAK_IN_FLIGHT, options.seconds))
    if not peak:
        raise Failed("no put succeeded without overload")
    if shape == "steady":
        got = together(clients, shape, size, case.times * peak, 2 * options.timeout)
    else:
        got = together(clients, shape, size, case.times * peak * options.timeout, options.timeout)
    offered = got.done + got.not_done + got.unknown
    return (
        f"{TITLES.get(shape, shape):<18}{len(clients):>8}{size:>7,}{case.times:>6}{peak:>8,.0f}"
        f"{offered:>10,}{got.done:>8,}{got.not_done:>9,}{got.unknown / offered:>9.2%}"
        f"{got.ended - got.began:>9.1f}{rate(got, with_start=True) / peak:>12.2f}"
        f"{rate(got) / peak:>9.2f}"
    )


def lines(nodes: Nodes, options: argparse.Namespace) -> Iterator[str]:
    """Measure each case. Yields the report."""
    words = nodes.peers, str(options.timeout)
    clients = [nodes.generator("overload_client", *words) for _ in range(options.clients)]
    together(clients, "burst", SMALL_BYTES, len(clients), 0.0)  # until all have started
    yield (
        f"{'':<18}{'clients':>8}{'bytes':>7}{'load':>6}{'peak/s':>8}{'offered':>10}{'done':>8}"
        f"{'NotDone':>9}{'unknown':>9}{'seconds':>9}{'with start':>12}{'of peak':>9}"
    )
    for name in filter(CASES.get, options.only):
        progress(name)
        yield row(CASES[name], clients if CASES[name].is_many else clients[:1], options)
    progress("")
    yield ""
    yield f"Puts on three nodes, with a timeout of {options.timeout:g} s."


async def measure(reactor: Any, nodes: Nodes, options: argparse.Namespace) -> list[str]:
    client = Client(reactor, nodes.peers)
    await Cluster(reactor, client, nodes.peers).settled()
    await client.close()
    report: list[str] = await deferToThread(lambda: [*lines(nodes, options)])
    return report


def report_crowd(options: argparse.Namespace) -> None:
    """Print each row as soon as it is measured, and draw the plot."""
    print(crowd_report.HEAD)
    rows = []
    for each in crowd.rows(options):
        print(each, flush=True)
        rows.append(each)
    if options.plot:
        options.plot.write_text(crowd_report.plot(rows, options.crowd), "utf-8")


def add_crowd_options(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument_group("the crowd").add_argument
    add("--crowd", type=int, default=100, metavar="N", help="its clients (100)")
    add("--crowd-seconds", type=seconds, metavar="S", help="of each row (four timeouts)")
    add("--calls", nargs="+", choices=[*crowd.CALLERS], default=["put"], help="(put)")
    add("--groups", nargs="+", choices=("each", "one"), default=["each"], help="layouts (each)")
    add("--times", nargs="+", type=float, metavar="X", help="offer X times three clients' rate")
    add("--callers", type=int, metavar="N", help="of a closed loop (3000; 192 for slower calls)")
    add("--busy", type=int, default=6, metavar="N", help="processes on the servers' core (6)")
    add("--kill", action="store_true", help="kill a node in the middle; implies --no-etcd")
    add("--no-etcd", action="store_true", help="leave etcd out")
    add("--beside", metavar="COMMIT", help="also run the crowd on this commit")
    add("--clients-of", metavar="COMMIT", help="make the calls with the client of this commit")
    add("--plot", type=Path, metavar="FILE.svg", help="draw successful against offered puts")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="More puts than a cluster can serve")
    parser.add_argument("--clients", type=int, default=16, metavar="N", help="processes (16)")
    parser.add_argument(
        "--timeout", type=seconds, default=5.0, metavar="S", help="of the clients (5)"
    )
    parser.add_argument(
        "--seconds", type=seconds, default=4.0, metavar="S", help="for each peak rate (4)"
    )
    add_crowd_options(parser)
    names = [*CASES, "crowd"]
    parser.add_argument(
        "--only", nargs="+", choices=names, default=names, metavar="NAME", help=", ".join(names)
    )
    options = parser.parse_args()
    amounts = options.clients, options.crowd, options.callers, *(options.times or ())
    if not all(each is None or 0 < each < math.inf for each in amounts):
        parser.error("--crowd, --clients, --callers and --times must be positive")
    if options.busy < 0:
        parser.error("--busy must not be negative")
    if options.plot and not ("crowd" in options.only and options.times and "put" in options.calls):
        parser.error("--plot needs the crowd, with --times and puts")
    if options.plot and (options.plot.is_dir() or not options.plot.parent.is_dir()):
        parser.error("--plot must be a file in a directory that exists")
    options.no_etcd |= options.kill or options.calls == ["job"]
    return options


def main() -> None:
    options = parse_options()
    has_crowd = "crowd" in options.only
    about = facts("go", "etcd") if has_crowd and not options.no_etcd else facts()
    if CASES.keys() & options.only:
        with script(), Nodes.running(3, "--groups=each") as nodes:
            print(*react(measure, nodes, options), sep="\n")
    if has_crowd:
        with script():
            report_crowd(options)
    print(about)


if __name__ == "__main__":
    main()
