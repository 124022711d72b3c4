"""Real nodes for a measurement, and the processes that put load on them."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, nullcontext
from pathlib import Path
from typing import Self

from harness.commits import checkout
from harness.databases import Database, servers_of, start_database
from harness.generator import KEYS, Generator
from harness.machine import cpu_seconds, family_cpu_seconds
from kvtwist.testing.processes import KVCLI, TWISTD, Processes, Program, free_ports, node_command

_BENCHMARKS = Path(__file__).resolve().parents[1]
_LOG_LINES = 5


class Nodes(Processes):
    """Nodes and load generators, which use the kvtwist that is installed for *python*, or else
    the one in *tree*.

    :ivar database: if there is one, the nodes are its gateways.
    """

    database: Database | None = None

    def __init__(
        self,
        count: int,
        options: tuple[str, ...],
        python: str,
        has_tls: bool,
        tree: Path | None = None,
    ) -> None:
        # Earlier commits had another default, and both sides of a comparison need one layout.
        super().__init__(count, groups=None if "--memory" in options else "auto")
        self.options = options
        self._has_tls = has_tls
        self._generators = ExitStack()
        cert = [f"KVTWIST_CERT={self.directory / 'admin.pem'}"] * has_tls
        path = f"{_BENCHMARKS}:{tree}" if tree else _BENCHMARKS
        self._python = ("env", f"PYTHONPATH={path}", *cert, python)
        self.twistd, self.cli = (*self._python, *TWISTD[1:]), (*self._python, *KVCLI[1:])
        if has_tls:
            self.kvcli("cert", "init").check_returncode()
            names = (f"node-{number + 1}" for number in range(count))
            self.kvcli("cert", "node", *names).check_returncode()

    @classmethod
    @contextmanager
    def running(
        cls,
        count: int = 0,
        *options: str,
        python: str = sys.executable,
        has_tls: bool = False,
        commit: str = "",
        engine: str = "",
    ) -> Iterator[Self]:
        """Bootstrap a cluster. An exception gets the ends of the nodes' logs as notes.

        :param count: by default three nodes, or two gateways.
        :param commit: run that one, and not the working tree.
        :param engine: start this database, and gateways in place of nodes.
        """
        count = count or (2 if engine else 3)
        files = checkout(commit) if commit else nullcontext()
        with files as tree, closing(cls(count, options, python, has_tls, tree)) as nodes:
            if engine:
                nodes.database = start_database(nodes, engine)
            nodes.found()
            others = "--groups", "--memory", "--replicas", "--partitions"
            if count <= 3 and not engine and not any(each.startswith(others) for each in options):
                nodes.nodes[1].wait_for("share one Raft log")
            try:
                yield nodes
            except Exception as error:
                for number, node in nodes.nodes.items():
                    for line in node.output.splitlines()[-_LOG_LINES:]:
                        error.add_note(f"node-{number}: {line}")
                raise

    @property
    def addresses(self) -> list[str]:
        return self.peers.split(",")

    @property
    def node_pids(self) -> list[int]:
        return [each.pid for each in self.nodes.values()]

    @property
    def database_pids(self) -> list[int]:
        return [each.pid for each in servers_of(self.database)] if self.database else []

    def cpu_seconds(self) -> float:
        """Of the nodes and their database."""
        return cpu_seconds(self.node_pids) + family_cpu_seconds(self.database_pids)

    def command(self, number: int) -> tuple[str, ...]:
        _, *arguments = (
            node_command(
                f"node-{number}",
                self.addresses[number - 1],
                *self.options,
                f"--engine={self.database.url}",
            )
            if self.database
            else super().command(number)
        )
        return (*self._python, *arguments, *[f"--cert=node-{number}.pem"] * self._has_tls)

    def proxy(self) -> tuple[Program, int]:
        """Start a Redis proxy, and return it with its port."""
        (port,) = free_ports(1)
        options = (f"--addr=:{port}", f"--peers={self.peers}")
        proxy = self.run((*self.twistd, "-n", "kvredis", *options), f"proxy-{port}")
        proxy.wait_for("serving Redis clients")
        return proxy, port

    def load(self, keys: int = KEYS, module: str = "load") -> Generator:
        """Start `harness.load` or `harness.blocking_load`."""
        return self.generator(module, self.peers, str(keys))

    def generator(self, module: str, *arguments: str, tree: Path | None = None) -> Generator:
        """Run a module of the harness as a generator, with the nodes' kvtwist or that in *tree*."""
        *env, python = self._python
        path = [f"PYTHONPATH={_BENCHMARKS}:{tree}"] if tree else []
        command = (*env, *path, python, "-P", "-m", f"harness.{module}", *arguments)
        return self._generators.enter_context(closing(Generator(module, command)))

    def close(self) -> None:
        self._generators.close()
        super().close()
