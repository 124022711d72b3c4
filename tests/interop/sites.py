"""What the tests of other people's web applications share."""

from __future__ import annotations

import json
from contextlib import ExitStack, closing

import httpx2

from kvtwist.blocking import Client
from tests.interop.programs import HANG_SECONDS, clean, lack, scripts
from tests.processes.nodes import CHECKOUT, SECONDS_MAX, Processes, Program, free_ports
from tests.processes.postgresql import PostgresqlServer


class BaseSite:
    """An application on three nodes and PostgreSQL. It runs between `start` and `close`.

    :param packages: from PyPI, for a virtual environment of its own.
    :param options: for the cluster.

    :cvar queue: the key prefix and the name of the task queue.
    :cvar variables: for the application's programs.
    :ivar cluster: it also runs the other programs, and has the project in its directory.
    :ivar kv: a client of the cluster, for the test's own checks.
    :ivar tasks: its handle of the task queue.
    :ivar programs: gunicorn and the worker, by name.
    """

    queue: tuple[str, str]
    variables: tuple[str, ...]

    def __init__(self, *packages: str, **options) -> None:
        if reason := PostgresqlServer.missing():
            raise lack(reason)
        self._scripts = scripts(*packages)
        self._opened = ExitStack()
        self.cluster = self._opened.enter_context(closing(Processes(**options)))
        (self.port,) = free_ports(1)
        self.programs = {}

    def start(self) -> None:
        self.cluster.found()
        self.database = PostgresqlServer(self.cluster)
        client = Client(peers=self.cluster.peers, timeout_seconds=SECONDS_MAX)
        self.kv = self._opened.enter_context(client)
        prefix, name = self.queue
        self.tasks = self.kv.with_prefix(prefix).queue(name)

    def close(self) -> None:
        self._opened.close()

    def browser(self) -> httpx2.Client:
        """A visitor with cookies of its own. Each thread needs one."""
        url = f"http://127.0.0.1:{self.port}"
        browser = httpx2.Client(base_url=url, timeout=HANG_SECONDS, trust_env=False)
        return self._opened.enter_context(browser)

    def leader_of_tasks(self) -> Program:
        """The node that leads the partition of the task queue."""
        tag = "{" + "".join(self.queue) + "}"
        where = json.loads(self.cluster.kvcli("where", "--json", tag).stdout)
        return self.cluster.nodes[int(where["leader"].removeprefix("node-"))]

    def logs(self) -> str:
        return "\n".join(f"== {name}\n{each.output}" for name, each in self.programs.items())

    def _serve(self, name: str, command: str) -> None:
        self.programs[name] = self.cluster.run(self._command(*command.split()), name)

    def _command(self, script: str, *arguments: str) -> tuple[str, ...]:
        return clean(
            f"PYTHONPATH={self.cluster.directory}:{CHECKOUT}",
            "PYTHONUNBUFFERED=1",
            f"KVTWIST_PEERS={self.cluster.peers}",
            *self.variables,
            f"{self._scripts}/{script}",
            *arguments,
        )
