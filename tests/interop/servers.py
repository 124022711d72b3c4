"""Real Consul servers, HTTP proxies, and a plain client for both."""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from contextlib import closing, suppress
from email.message import Message
from http.client import HTTPConnection
from typing import Any, NamedTuple, TypeVar

from tests.interop.programs import HANG_SECONDS, clean, need
from tests.processes.nodes import TWISTD, Processes, Program, free_ports

_Found = TypeVar("_Found")


class Reply(NamedTuple):
    status: int
    headers: Message
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body)


def send(port: int, method: str, path: str, body: bytes = b"") -> HTTPConnection:
    connection = HTTPConnection("127.0.0.1", port, timeout=HANG_SECONDS)
    connection.request(method, f"/v1/{path}", body or None)
    return connection


def receive(connection: HTTPConnection) -> Reply:
    with closing(connection):
        reply = connection.getresponse()
        return Reply(reply.status, reply.headers, reply.read())


def call(port: int, method: str, path: str, body: bytes = b"") -> Reply:
    """:param path: what follows ``/v1/``."""
    return receive(send(port, method, path, body))


def eventually(what: str, look: Callable[[], _Found | None]) -> _Found:
    """Wait for something that may take as long as a session lasts."""
    deadline = time.monotonic() + HANG_SECONDS
    while not (found := look()):
        assert time.monotonic() < deadline, f"waited in vain for {what}"
        time.sleep(0.2)
    return found


class Server(NamedTuple):
    port: int
    program: Program

    def says(self, path: str, text: bytes) -> bool:
        """False also while it does not listen yet."""
        assert self.program.status is None, self.program.output
        with suppress(ConnectionRefusedError):
            reply = call(self.port, "GET", path)
            return reply.status == 200 and text in reply.body
        return False


def proxy(processes: Processes, *options: str, twistd: tuple[str, ...] = TWISTD) -> Server:
    (port,) = free_ports(1)
    command = (*twistd, "-n", "kvhttp", f"--addr=:{port}", f"--peers={processes.peers}", *options)
    server = Server(port, processes.run(command, f"proxy-{port}"))
    eventually("the proxy", lambda: server.says("session/list", b"["))
    return server


def consul(processes: Processes, count: int = 1) -> list[Server]:
    """Start durable Consul servers on loopback. The leader comes first."""
    ports, servers = free_ports(3 * count), {}
    for http, raft, gossip in zip(ports[::3], ports[1::3], ports[2::3], strict=True):
        name = f"consul-{http}"
        settings = {
            "server": True,
            "node_name": name,
            "data_dir": name,
            "bootstrap_expect": count,
            "bind_addr": "127.0.0.1",
            "client_addr": "127.0.0.1",
            "ports": {"http": http, "server": raft, "serf_lan": gossip, "serf_wan": -1, "dns": -1},
            "retry_join": [f"127.0.0.1:{each}" for each in ports[2::3] if each != gossip],
            "retry_interval": "1s",
            "disable_update_check": True,
            "limits": {"http_max_conns_per_client": 10_000},
            "performance": {"raft_multiplier": min(count, 2)},
        }
        (processes.directory / f"{name}.json").write_text(json.dumps(settings))
        command = clean(need("consul"), "agent", f"-config-file={name}.json")
        servers[f"127.0.0.1:{raft}"] = Server(http, processes.run(command, name))
    # A session needs the health check of its node.
    eventually(
        "Consul",
        lambda: all(e.says(f"health/node/consul-{e.port}", b"passing") for e in servers.values()),
    )
    return [servers.pop(call(ports[0], "GET", "status/leader").json()), *servers.values()]
