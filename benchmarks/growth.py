"""Measures what it costs when a fourth node joins: copied bytes, and slower requests meanwhile."""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from statistics import median
from typing import Any, NamedTuple

from twisted.internet.threads import deferToThread

from harness.cluster import Cluster, fill
from harness.generator import Sample
from harness.machine import facts
from harness.nodes import Nodes
from harness.script import Failed, progress, react, script, seconds
from kvtwist.cli.cluster.members import survey_and_map
from kvtwist.client import Client
from kvtwist.core.cluster.groups import group_of
from kvtwist.core.controller.goal import remaining
from kvtwist.testing.processes import free_ports, node_command

OPERATIONS = ("put", "get")
VALUE_BYTES = 1000
QUIET_ROUNDS = 10
MOVING_SECONDS_MAX = 1200.0


class Growth(NamedTuple):
    """The results.

    :ivar copied_bytes: of all replicas that were made.
    :ivar ideal_bytes: the share of the new node, if all have the same.
    :ivar moving_seconds: from the start of the new node until it has its share.
    :ivar quiet: samples of each operation before that.
    :ivar moving: the same during that time.
    """

    copied_bytes: int
    ideal_bytes: float
    moving_seconds: float
    quiet: dict[str, list[Sample]]
    moving: dict[str, list[Sample]]


async def measure(reactor: Any, nodes: Nodes, options: argparse.Namespace) -> Iterator[str]:
    """Write the keys, then let a node join.

    :raises Failed: a request has failed, or the replicas do not arrive.
    """
    client = Client(reactor, nodes.peers, timeout_seconds=60.0)
    await Cluster(reactor, client, nodes.peers).settled()
    await fill(client, "growth:", options.keys, VALUE_BYTES)

    load = nodes.load()
    await deferToThread(load.fill, VALUE_BYTES)

    async def sample(samples: dict[str, list[Sample]]) -> None:
        for operation in OPERATIONS:
            how = operation, VALUE_BYTES, options.in_flight, options.seconds
            samples[operation].append(await deferToThread(load.measure, *how))

    quiet: dict[str, list[Sample]] = {operation: [] for operation in OPERATIONS}
    moving: dict[str, list[Sample]] = {operation: [] for operation in OPERATIONS}
    await sample({operation: [] for operation in OPERATIONS})
    for _ in range(QUIET_ROUNDS):
        progress("three nodes")
        await sample(quiet)
    _, before = await survey_and_map(client, nodes.peers)
    began = reactor.seconds()
    newcomer, (port,) = "node-4", free_ports(1)
    nodes.run(node_command(newcomer, f":{port}", f"--join={nodes.peers}"), newcomer)
    while True:
        await sample(moving)
        survey, topology = await survey_and_map(client, nodes.peers)
        left = remaining(topology)
        progress(f"{len(left)} partitions are left")
        moving_seconds = reactor.seconds() - began
        if not left and topology.has_replicas(newcomer):
            break
        if moving_seconds > MOVING_SECONDS_MAX:
            raise Failed(f"{len(left)} partitions are left after {moving_seconds:.0f} s")
    progress("")
    await client.close()
    sizes, copied_bytes = survey.sizes(), 0
    # Each new replica has an id that its group has never had.
    for partition, size in sizes.items():
        now, then = (each.groups[group_of(partition)] for each in (topology, before))
        copied_bytes += size * (now.next_replica - then.next_replica)
    ideal_bytes = sum(sizes.values()) * topology.replicas_in_force / len(topology.members)
    return lines(Growth(copied_bytes, ideal_bytes, moving_seconds, quiet, moving), options)


def lines(growth: Growth, options: argparse.Namespace) -> Iterator[str]:
    """The report."""
    times = growth.copied_bytes / growth.ideal_bytes
    yield f"{'bytes copied':<40}{growth.copied_bytes:>14,}"
    yield f"{'    ideal: the share of the new node':<40}{growth.ideal_bytes:>14,.0f}"
    yield f"{'    times the ideal':<40}{times:>14.2f}"
    yield f"{'until the new node has its share, s':<40}{growth.moving_seconds:>14.0f}"
    for operation in OPERATIONS:
        quiet, moving = (
            median(sample.p99_ms for sample in samples[operation])
            for samples in (growth.quiet, growth.moving)
        )
        yield f"{f'{operation}s before: p99, ms':<40}{quiet:>14.2f}"
        yield f"{'    meanwhile':<40}{moving:>14.2f}"
        slower = moving / quiet
        yield f"{'    longer by':<40}{slower:>14.2f}"
    yield ""
    yield (
        f"{options.keys:,} keys with {VALUE_BYTES}-byte values; {options.in_flight} requests in "
        f"flight, and none of them failed. Each p99 is the median of {options.seconds:g} s periods."
    )


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="A fourth node joins three others")
    parser.add_argument("--keys", type=int, default=200_000, metavar="N", help="(200,000)")
    parser.add_argument(
        "--seconds", type=seconds, default=2.0, metavar="S", help="for each measurement (2)"
    )
    parser.add_argument("--in-flight", type=int, default=16, metavar="N", help="requests (16)")
    return parser.parse_args()


def main() -> None:
    options, about = parse_options(), facts()
    with script(), Nodes.running(3, "--groups=each") as nodes:
        print("\n".join(react(measure, nodes, options)), about, sep="\n")


if __name__ == "__main__":
    main()
