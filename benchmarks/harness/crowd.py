"""Compares few clients with many, on servers that lack CPU time.

The servers share one core with some busy processes, and the clients have another core.
"""

from __future__ import annotations

import argparse
import os
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from itertools import product
from pathlib import Path

import kvtwist
from harness.bystander import Harm
from harness.commits import checkout
from harness.crowd_load import Counts, Load
from harness.crowd_report import Row
from harness.generator import KEYS, Generator
from harness.machine import cpu_seconds, version_of
from harness.nodes import Nodes
from harness.script import Failed, progress
from kvtwist.testing.processes import Processes
from peers import etcd

FEW_CLIENTS = 3
CALLERS = {"put": 3000, "get": 3000, "transaction": 192, "job": 192}
"""Of a closed loop. With thousands of the slower calls, most would time out in few clients too."""
VALUE_BYTES = 100
WARM_UP_SECONDS = 0.2


def rows(options: argparse.Namespace) -> Iterator[Row]:
    """Measure each store."""
    if len(os.sched_getaffinity(0)) < 2:
        raise Failed("the crowd needs two cores")
    with ExitStack() as stack:
        program = "" if options.no_etcd else etcd.build(stack)
        tree = stack.enter_context(checkout(options.clients_of)) if options.clients_of else None
        for commit, groups in product(("", *filter(None, [options.beside])), options.groups):
            with Nodes.running(3, f"--groups={groups}", commit=commit) as nodes:
                generator = nodes.generator("crowd_load", nodes.peers, tree=tree)
                title = f"{commit or 'kvtwist'} --groups={groups}"
                yield from _Kvtwist(title, nodes, generator, options).rows(options.calls)
        if program:
            members = etcd.start(stack)
            generator = etcd.load(stack, program, "leader", members.ports, KEYS)
            pids = [each.pid for each in members.members]
            store = _Store(f"etcd {version_of('etcd')}", pids, generator, options)
            yield from store.rows([each for each in options.calls if each != "job"])


class _Store:
    """Running servers, and their load generator."""

    def __init__(
        self, title: str, pids: Sequence[int], generator: Generator, options: argparse.Namespace
    ) -> None:
        self._title, self._pids, self._generator, self._options = title, pids, generator, options
        self._server_core, self._client_core, *_ = sorted(os.sched_getaffinity(0))

    def rows(self, calls: Sequence[str]) -> Iterator[Row]:
        """Measure few clients first, since even the idle connections of a crowd cost CPU time."""
        self._connect(FEW_CLIENTS)
        if "get" in calls:
            self._generator.fill(VALUE_BYTES)
        few: dict[str, float] = {}
        for call in calls:
            row = self._measure(self._load(call, FEW_CLIENTS), is_crowd=False)
            if not row.done_per_second:
                raise Failed(f"no {call} of {FEW_CLIENTS} clients succeeded")
            few[call] = row.done_per_second
            yield row._replace(few_per_second=few[call])
        self._connect(self._options.crowd)
        for call, times in product(calls, self._options.times or [0.0]):
            load = self._load(call, self._options.crowd)._replace(per_second=times * few[call])
            yield self._measure(load, is_crowd=True)._replace(few_per_second=few[call])

    def _load(self, call: str, clients: int) -> Load:
        options = self._options
        seconds = options.crowd_seconds or 4 * options.timeout
        callers = options.callers or CALLERS[call]
        return Load(VALUE_BYTES, callers, seconds, clients, options.timeout, call)

    def _connect(self, clients: int) -> None:
        load = self._load("put", clients)._replace(callers=clients, seconds=WARM_UP_SECONDS)
        self._generator.ask(str(load))
        self._generator.answer(clients)

    def _measure(self, load: Load, is_crowd: bool) -> Row:
        return self._run(load)

    def _run(self, load: Load, at_half: Callable[[], None] | None = None) -> Row:
        progress(f"{self._title}: {load.call}, {load.clients} clients")
        generator, half_seconds = self._generator, load.seconds / 2
        with closing(Processes(nodes=0)) as busy:
            spin = ("sh", "-c", "while :; do :; done")
            spinning = [busy.run(spin, f"busy-{at}").pid for at in range(self._options.busy)]
            _pin([*self._pids, *spinning], self._server_core)
            _pin([generator.pid], self._client_core)
            generator.ask(str(load))
            time.sleep(half_seconds)
            if at_half:
                at_half()
            before = cpu_seconds([generator.pid])
            time.sleep(half_seconds)
            cpu_part = (cpu_seconds([generator.pid]) - before) / half_seconds
            counts = Counts(**generator.answer(4 * load.timeout_seconds))
        progress("")
        return Row(self._title, load, counts, cpu_part)


class _Kvtwist(_Store):
    """Adds a bystander, the light load, and the failure of a node."""

    def __init__(
        self, title: str, nodes: Nodes, generator: Generator, options: argparse.Namespace
    ) -> None:
        super().__init__(title, nodes.node_pids, generator, options)
        self._nodes = nodes
        tree = Path(kvtwist.__file__).parents[1]  # whatever commit the nodes run
        self._bystander = nodes.generator("bystander", nodes.peers, tree=tree)
        _pin([self._bystander.pid], self._client_core)
        self._killed = 0

    def _measure(self, load: Load, is_crowd: bool) -> Row:
        nodes, bystander = self._nodes, self._bystander
        if self._killed:
            nodes.start(self._killed)
            self._pids = nodes.node_pids
        bystander.ask("prepare")
        leader = bystander.answer(load.seconds)
        self._killed = leader if is_crowd and self._options.kill else 0
        at_half = nodes.nodes[leader].kill if self._killed else None
        row = self._run(load._replace(has_light_load=is_crowd), at_half)
        living = (each for number, each in enumerate(nodes.addresses, 1) if number != self._killed)
        bystander.ask(f"report {','.join(living)}")
        return row._replace(harm=Harm(*bystander.answer(0)))


def _pin(pids: Sequence[int], core: int) -> None:
    for pid in pids:
        for thread in os.listdir(f"/proc/{pid}/task"):
            with suppress(ProcessLookupError):
                os.sched_setaffinity(int(thread), [core])
