"""Finds the widest gaps: the CPU time of each feature through each interface, beside its peer.

A figure is the CPU time of the client, the proxy and the servers together, less what the servers
use when they are idle. The peers are three members of etcd, through its JSON gateway, and one Redis
that does not sync. Both sides take turns, and the median of the rounds counts. `harness.uses` has
the rows.
"""

from __future__ import annotations

import argparse
import compileall
import json
import re
import sys
import time
from contextlib import ExitStack, closing
from pathlib import Path
from statistics import median

from harness.commits import checkout
from harness.generator import FILL_SECONDS_MAX, Generator
from harness.interfaces import INTERFACES
from harness.machine import facts
from harness.nodes import Nodes
from harness.script import progress, script, seconds, span
from harness.uses import USES, servers_seconds
from peers import consul, etcd
from peers.redis_server import start_redis

HERE = Path(__file__).resolve().parents[1]
SETTLE_SECONDS = 4.0
IDLE_SECONDS = 2.0


class Side:
    """The servers of one store, and the generator that uses them."""

    def __init__(self, generator: Generator) -> None:
        self._generator = generator
        self.addresses: dict[str, str] = {}
        self.pids: dict[str, list[int]] = {}
        self.idle: dict[str, float] = {}

    def add(self, server: str, address: object, pids: list[int]) -> None:
        self.addresses[server], self.pids[server] = str(address), pids

    def measure(self, name: str, length_seconds: float) -> float:
        interface = INTERFACES[name.partition(" ")[0]]
        servers = {"nodes", interface.server, interface.peer} & self.pids.keys()
        question = {
            "name": name,
            "addresses": self.addresses,
            "pids": [pid for each in servers for pid in self.pids[each]],
            "idle": sum(self.idle[each] for each in servers),
            "seconds": length_seconds,
        }
        self._generator.ask(json.dumps(question))
        return float(self._generator.answer(FILL_SECONDS_MAX))


def start_kvtwist(stack: ExitStack, tree: Path, groups: str, servers: set[str]) -> Side:
    compileall.compile_dir(tree / "kvtwist", quiet=1)  # as an installation does
    nodes = stack.enter_context(
        closing(Nodes(3, (f"--groups={groups}",), sys.executable, False, tree))
    )
    nodes.found()
    side = Side(nodes.generator("uses"))
    side.add("nodes", nodes.peers, nodes.node_pids)
    if "kvredis" in servers:
        proxy, port = nodes.proxy()
        side.add("kvredis", port, [proxy.pid])
    if "kvhttp" in servers:
        front = consul.proxy(nodes, twistd=nodes.twistd)
        side.add("kvhttp", front.port, [front.program.pid])
    return side


def start_peers(stack: ExitStack, servers: set[str]) -> Side:
    processes = stack.enter_context(closing(Nodes(0, (), sys.executable, False, HERE)))
    side = Side(processes.generator("uses"))
    if "etcd" in servers:
        members = etcd.start(stack)
        side.add("etcd", members.ports[0], [each.pid for each in members.members])
    if "redis" in servers:
        server, port = start_redis(processes, is_durable=False)
        side.add("redis", port, [server.pid])
    return side


def note_idle_use(sides: list[Side]) -> None:
    time.sleep(SETTLE_SECONDS)
    used = [(side, each, servers_seconds(side.pids[each])) for side in sides for each in side.pids]
    time.sleep(IDLE_SECONDS)
    for side, each, before in used:
        side.idle[each] = (servers_seconds(side.pids[each]) - before) / IDLE_SECONDS


def compare(names: list[str], options: argparse.Namespace) -> list[tuple[float, str]]:
    """Return the ratio and the line of each row."""
    interfaces = {name: INTERFACES[name.partition(" ")[0]] for name in names}
    servers = {one for each in interfaces.values() for one in (each.server, each.peer)}
    lines = []
    with ExitStack() as stack:
        sides = [start_kvtwist(stack, HERE, options.groups, servers)]
        if options.beside:
            tree = stack.enter_context(checkout(options.beside))
            sides.append(start_kvtwist(stack, tree, options.groups, servers))
        else:
            sides.append(start_peers(stack, servers))
        note_idle_use(sides)
        for name in names:
            progress(name)
            rounds = [
                [side.measure(name, options.seconds) for side in sides]
                for _ in range(options.rounds)
            ]
            ours, theirs = map(median, zip(*rounds, strict=True))
            ratios = span([one / other for one, other in rounds], ".2f")
            peer = options.beside or interfaces[name].peer
            figures = f"{ours:>10.4f}{theirs:>10.4f} {peer:<10}{ours / theirs:>7.2f}  {ratios}"
            lines.append((ours / theirs, f"{name:<30}{figures}"))
    progress("")
    return lines


def main() -> None:
    parser = argparse.ArgumentParser(description="CPU time of each feature, beside its peer")
    parser.add_argument("rows", nargs="*", metavar="REGEX", help="only the rows that match one")
    parser.add_argument("--list", action="store_true", help="print the rows' names")
    parser.add_argument("--beside", metavar="COMMIT", help="the peer is this commit")
    parser.add_argument("--groups", choices=("auto", "each"), default="auto", help="for all nodes")
    parser.add_argument("--rounds", type=int, default=3, help="the median counts (3)")
    parser.add_argument("--seconds", type=seconds, default=0.3, help="of a round, at least (0.3)")
    options = parser.parse_args()
    names = [
        name
        for name, use in USES.items()
        if (use.has_peer or options.beside) and re.search("|".join(options.rows), name)
    ]
    if not names or options.rounds < 1:
        parser.error("nothing to measure: see --list; some rows need --beside")
    if options.list:
        print(*names, sep="\n")
        return
    with script():
        about = facts() if options.beside else facts("etcd", "redis")
        lines = sorted(compare(names, options), reverse=True)
    print(f"{'ms of CPU':<30}{'here':>10}{'peer':>10}{'ratio':>18}  in the rounds")
    print(*(line for _, line in lines), about, sep="\n")


if __name__ == "__main__":
    main()
