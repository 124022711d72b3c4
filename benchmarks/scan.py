"""Measures how fast scans read from disk, and how long puts take at the same time."""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from statistics import median
from typing import Any, NamedTuple

from twisted.internet import task
from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThread

from harness.cluster import Cluster, fill
from harness.generator import Sample
from harness.machine import facts
from harness.nodes import Nodes
from harness.script import progress, react, script, seconds
from kvtwist.client import Client

PREFIX = "scan:"
VALUE_BYTES = 100
_PUTS = {"quiet": "without", "busy": "during"}


class Round(NamedTuple):
    """The results of one round.

    :ivar alone: records that the scan has read in a second when nothing else ran.
    :ivar beside: the same while the client was putting.
    :ivar quiet: puts without a scan.
    :ivar busy: puts during a scan.
    """

    alone: float
    beside: float
    quiet: Sample
    busy: Sample


async def measure(reactor: Any, nodes: Nodes, options: argparse.Namespace) -> Iterator[str]:
    """Write the keys, then measure all rounds.

    :raises Failed: a put has failed.
    """
    client = Client(reactor, nodes.peers, timeout_seconds=60.0)
    await Cluster(reactor, client, nodes.peers).settled()
    await fill(client, PREFIX, options.keys, VALUE_BYTES)
    puts = nodes.load()

    def put() -> Deferred[Sample]:
        load = "put", VALUE_BYTES, options.in_flight, options.seconds
        return deferToThread(puts.measure, *load)

    rounds = []
    for number in range(options.rounds):
        progress(f"round {number + 1} of {options.rounds}")
        quiet = await put()
        pause: Deferred[None] = task.deferLater(reactor, options.seconds)
        alone = await scanned_per_second(reactor, client, pause)
        putting = put()
        beside = await scanned_per_second(reactor, client, putting)
        busy = await putting
        rounds.append(Round(alone, beside, quiet, busy))
    progress("")
    await client.close()
    return lines(rounds, options)


async def scanned_per_second(reactor: Any, client: Client, end: Deferred[Any]) -> float:
    """Scan all keys again and again until *end* has fired."""
    count, began = 0, reactor.seconds()
    while True:
        async for _ in client.scan(PREFIX):
            count += 1
            if end.called:
                seconds_taken: float = reactor.seconds() - began
                return count / seconds_taken


def lines(rounds: list[Round], options: argparse.Namespace) -> Iterator[str]:
    """The report."""
    alone = median(each.alone for each in rounds)
    quiet, busy = (median(getattr(each, name).p99_ms for each in rounds) for name in _PUTS)
    yield f"{'records scanned in a second':<40}{alone:>10,.0f}"
    yield f"{'    during puts':<40}{median(each.beside for each in rounds):>10,.0f}"
    for name, title in _PUTS.items():
        samples = [getattr(each, name) for each in rounds]
        p99_ms = median(sample.p99_ms for sample in samples)
        yield f"{f'puts {title} a scan: p99, ms':<40}{p99_ms:>10.2f}"
        yield f"{'    puts in a second':<40}{median(each.per_second for each in samples):>10,.0f}"
    slower = busy / quiet
    yield f"{'a scan makes the p99 longer by':<40}{slower:>10.2f}"
    yield ""
    yield (
        f"{options.keys:,} keys with {VALUE_BYTES}-byte values on three nodes; "
        f"{options.in_flight} puts in flight. Median of {options.rounds} rounds."
    )


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="Scans, and puts at the same time")
    parser.add_argument("--keys", type=int, default=200_000, metavar="N", help="(200,000)")
    parser.add_argument(
        "--seconds", type=seconds, default=5.0, metavar="S", help="for each measurement (5)"
    )
    parser.add_argument("--rounds", type=int, default=5, metavar="N", help="(5)")
    parser.add_argument("--in-flight", type=int, default=16, metavar="N", help="puts (16)")
    return parser.parse_args()


def main() -> None:
    options, about = parse_options(), facts()
    with script(), Nodes.running() as nodes:
        print("\n".join(react(measure, nodes, options)), about, sep="\n")


if __name__ == "__main__":
    main()
