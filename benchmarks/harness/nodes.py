"""Real nodes for a measurement, and the processes that put load on them."""

from __future__ import annotations

import sys
from collections.abc import Callable, Coroutine, Iterator
from contextlib import ExitStack, closing, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Any, Self, TypeVar

from twisted.internet import task
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from harness.commits import checkout
from harness.generator import KEYS, Generator
from harness.script import Failed
from kvtwist.testing.processes import TWISTD, Processes, Program, free_ports
from kvtwist.wire.clock import make_monotonic

_BENCHMARKS = Path(__file__).resolve().parents[1]
_LOG_LINES = 5

_Result = TypeVar("_Result")


class Nodes(Processes):
    """Nodes and load generators, which use the kvtwist that is installed for *python*, or else
    the one in *tree*."""

    def __init__(
        self,
        count: int,
        options: tuple[str, ...],
        python: str,
        has_tls: bool,
        tree: Path | None = None,
    ) -> None:
        super().__init__(count)
        self.options = options
        self._has_tls = has_tls
        self._generators = ExitStack()
        cert = [f"KVTWIST_CERT={self.directory / 'admin.pem'}"] * has_tls
        path = f"{_BENCHMARKS}:{tree}" if tree else _BENCHMARKS
        self._python = ("env", f"PYTHONPATH={path}", *cert, python)
        self.twistd = (*self._python, *TWISTD[1:])
        if has_tls:
            self.kvcli("cert", "init").check_returncode()
            names = (f"node-{number + 1}" for number in range(count))
            self.kvcli("cert", "node", *names).check_returncode()

    @classmethod
    @contextmanager
    def running(
        cls,
        count: int = 3,
        *options: str,
        python: str = sys.executable,
        has_tls: bool = False,
        commit: str = "",
    ) -> Iterator[Self]:
        """Bootstrap a cluster. An exception gets the ends of the nodes' logs as notes.

        :param commit: run that one, and not the working tree.
        """
        files = checkout(commit) if commit else nullcontext()
        with files as tree, closing(cls(count, options, python, has_tls, tree)) as nodes:
            nodes.found()
            try:
                yield nodes
            except Exception as error:
                for number, node in nodes.nodes.items():
                    for line in node.output.splitlines()[-_LOG_LINES:]:
                        error.add_note(f"node-{number}: {line}")
                raise

    def command(self, number: int) -> tuple[str, ...]:
        _, *arguments = super().command(number)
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

    def generator(self, module: str, *arguments: str) -> Generator:
        """Run a module of the harness as a generator."""
        command = (*self._python, "-P", "-m", f"harness.{module}", *arguments)
        return self._generators.enter_context(closing(Generator(module, command)))

    def close(self) -> None:
        self._generators.close()
        super().close()


def react(main: Callable[..., Coroutine[Any, Any, _Result]], *arguments: object) -> _Result:
    """Run the reactor until ``main(reactor, *arguments)`` ends. Return its result, or raise its
    error."""
    outcome: list[Any] = []

    def start(reactor: Any) -> Deferred[None]:
        make_monotonic(reactor)
        return Deferred.fromCoroutine(main(reactor, *arguments)).addBoth(outcome.append)

    with suppress(SystemExit):  # `task.react` always ends with it
        task.react(start)
    if not outcome:
        raise Failed("interrupted")
    if isinstance(outcome[0], Failure):
        outcome[0].raiseException()
    result: _Result = outcome[0]
    return result
