"""A Redis server on a loopback port."""

from __future__ import annotations

from kvtwist.testing.processes import Processes, Program, free_ports


def start_redis(processes: Processes, *, is_durable: bool) -> tuple[Program, int]:
    """Return the server and its port. A durable server syncs each write before it replies."""
    (port,) = free_ports(1)
    command = ("redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", "")
    durable = ("--appendonly", "yes", "--appendfsync", "always") * is_durable
    server = processes.run((*command, *durable), "redis")
    server.wait_for("Ready to accept")
    return server, port
