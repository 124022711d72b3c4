"""Measures how much the permits of a semaphore are in use, with twice as many callers as permits.

One process with the asyncio client has all callers, and each holds its permit for 0.2 s. The
cluster has three durable nodes, or is that of --engine.
"""

from __future__ import annotations

import argparse

from harness.databases import add_engine_option
from harness.machine import facts
from harness.nodes import Nodes
from harness.script import script, seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--limits", type=int, nargs="+", default=[1, 4, 20], metavar="N", help="(1 4 20)")
    add("--seconds", type=seconds, default=5.0, metavar="S", help="for each row (5)")
    add("--beside", metavar="COMMIT", help="also measure the nodes and the client of this commit")
    add_engine_option(parser)
    options = parser.parse_args()
    about = facts(options.engine)
    print(f"{'':<12}{'permits':>8}{'callers':>8}{'in use':>8}{'longest wait':>14}")
    with script():
        for commit in ("", options.beside) if options.beside else ("",):
            with Nodes.running(commit=commit, engine=options.engine) as nodes:
                load = nodes.generator("semaphore_load", nodes.peers)
                for limit in options.limits:
                    load.ask(f"{limit} {2 * limit} {options.seconds}")
                    used, wait_seconds = load.answer(options.seconds)
                    name = commit or "this tree"
                    print(f"{name:<12}{limit:>8}{2 * limit:>8}{used:>8.0%}{wait_seconds:>12.2f} s")
    print(f"\n{about}")


if __name__ == "__main__":
    main()
