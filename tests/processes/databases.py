"""Real external engines, with gateways in front of them."""

from __future__ import annotations

import os
import shutil
import subprocess
import time
from collections.abc import Callable, Sequence
from urllib.error import HTTPError
from urllib.request import urlopen

from twisted.trial.unittest import FailTest, SkipTest

from tests.processes.nodes import CHECKOUT, SECONDS_MAX, TWISTD, Processes, Program, free_ports


def current_etcd() -> str:
    """The path of the etcd that ``.ci/current-etcd`` unpacks. Without it, only CI fails."""
    if (path := CHECKOUT / ".venv/current-etcd/etcd").exists():
        return str(path)
    raise (FailTest if os.environ.get("CURRENT_ETCD_REQUIRED") else SkipTest)(
        "run .ci/current-etcd"
    )


class EtcdMembers:
    """Members of etcd. Each one keeps its data when it is killed.

    :param options: more options for each. With ``--cert-file``, clients need TLS.

    :ivar ports: for clients.
    :ivar url: for ``--engine``.
    """

    def __init__(
        self,
        processes: Processes,
        count: int = 3,
        options: Sequence[str] = (),
        program: str = "etcd",
    ) -> None:
        self._processes, self._options, self._program = processes, options, program
        ports = free_ports(2 * count)
        self.ports, self._peers = ports[:count], ports[count:]
        self._s = "s" if any(each.startswith("--cert-file") for each in options) else ""
        self.url = f"etcd{self._s}://" + ",".join(f"127.0.0.1:{port}" for port in self.ports)
        self.start_all()

    @staticmethod
    def missing() -> str:
        """Why the tests are skipped; empty if they are not."""
        return "" if shutil.which("etcd") else "etcd is not installed"

    def url_of(self, user: str, password: str) -> str:
        """`url` with a login."""
        (path := self._processes.directory / f"{user}.password").write_text(password, "utf-8")
        return self.url.replace("://", f"://{user}@") + f"?password-file={path}"

    def start_all(self) -> None:
        self.members = [self.start(number) for number in range(len(self.ports))]
        for member in self.members:
            member.wait_for("ready to serve client requests")

    def start(self, number: int) -> Program:
        client = f"http{self._s}://127.0.0.1:{self.ports[number]}"
        command = (
            self._program,
            *self._identity(number),
            f"--listen-client-urls={client}",
            f"--advertise-client-urls={client}",
            f"--listen-peer-urls=http://127.0.0.1:{self._peers[number]}",
            *self._options,
        )
        return self._processes.run(command, f"etcd-{number}")

    def _identity(self, number: int) -> tuple[str, ...]:
        cluster = ",".join(
            f"etcd-{each}=http://127.0.0.1:{port}" for each, port in enumerate(self._peers)
        )
        return (
            f"--name=etcd-{number}",
            f"--data-dir=etcd-{number}.data",
            f"--initial-advertise-peer-urls=http://127.0.0.1:{self._peers[number]}",
            f"--initial-cluster={cluster}",
        )

    def etcdctl(self, *arguments: str) -> str:
        """Run it against the first member, and return its output."""
        endpoint = f"--endpoints=http{self._s}://127.0.0.1:{self.ports[0]}"
        done = subprocess.run(
            ("etcdctl", endpoint, *arguments),
            cwd=self._processes.directory,
            capture_output=True,
            text=True,
            timeout=SECONDS_MAX,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def restore(self, snapshot: str) -> None:
        """Go back to a file of ``etcdctl snapshot save``. The id of the cluster stays."""
        for number, member in enumerate(self.members):
            member.kill()
            shutil.rmtree(self._processes.directory / f"etcd-{number}.data")
            self.etcdctl("snapshot", "restore", snapshot, *self._identity(number))
        self.start_all()

    def fail(self, number: int) -> None:
        """Kill a member, and start it again after an election had time to take place."""
        self.members[number].kill()
        time.sleep(2)
        self.members[number] = self.start(number)
        self.members[number].wait_for("ready to serve client requests")


class Gateways:
    """Gateways in front of one engine.

    :ivar peers: the address of each.
    """

    def __init__(
        self,
        processes: Processes,
        url: str,
        count: int = 2,
        twistd: tuple[str, ...] = TWISTD,
        options: tuple[str, ...] = (),
    ) -> None:
        self._processes, self._twistd = processes, twistd
        self._options = f"--engine={url}", *options
        ports = free_ports(2 * count)
        self.ports, self._http_ports = ports[:count], ports[count:]
        self.peers = [f"127.0.0.1:{port}" for port in self.ports]
        self.nodes = [self.start(number) for number in range(count)]
        for node in self.nodes:
            node.wait_for("bootstrapped cluster")

    def start(self, number: int) -> Program:
        port = self.ports[number]
        options = f"--id=gate-{port}", f"--addr=:{port}", f"--http=:{self._http_ports[number]}"
        command = (*self._twistd, "-n", "kvnode", *options, *self._options)
        return self._processes.run(command, f"gate-{port}")

    def problem(self, number: int = 0) -> str:
        """Why a gateway is not ready; empty if it is."""
        try:
            urlopen(f"http://127.0.0.1:{self._http_ports[number]}/health/ready", timeout=30).close()
        except HTTPError as error:
            with error:
                return error.read().decode()
        return ""


def until(condition: Callable[[], object]) -> None:
    """Wait for something that a server does by itself."""
    deadline = time.monotonic() + SECONDS_MAX
    while not condition():
        assert time.monotonic() < deadline, "it has not happened"
        time.sleep(0.05)
