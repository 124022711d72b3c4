"""Three Consul servers, and the proxy that serves the same API."""

from __future__ import annotations

from harness.nodes import Nodes
from harness.script import Failed
from tests.interop.programs import find
from tests.interop.servers import Server, call, consul, proxy

__all__ = ["Server", "proxy", "start", "version"]


def start(nodes: Nodes, *options: str) -> tuple[Server, list[Server]]:
    """Return the proxy, which gets the *options*, and the servers, with their leader first."""
    if not find("consul"):
        raise Failed("install consul: see CONTRIBUTING.md")
    servers = consul(nodes, 3)
    return proxy(nodes, *options, twistd=nodes.twistd), servers


def version(server: Server) -> str:
    return str(call(server.port, "GET", "agent/self").json()["Config"]["Version"])
