"""Members of a Patroni cluster with real PostgreSQL, and an application that writes to all."""

import os
import re
import signal
import socket
import threading
from contextlib import suppress
from pathlib import Path

import psycopg
import yaml

from tests.interop.programs import python
from tests.interop.servers import eventually
from tests.processes.nodes import CHECKOUT, free_ports
from tests.processes.postgresql import AS_USER, binaries, own_directory, url_of

SCOPE = "orders"
TTL_SECONDS = 30
"""Patroni's default. The members also have the defaults of the other times."""


def documented_section(port):
    page = (CHECKOUT / "docs/guides/consul.md").read_text()
    block = re.search(r"(?s)```yaml\n(.*?)```", page)[1]
    block, addresses = re.subn(r"[\w.-]+:8500\b", f"127.0.0.1:{port}", block)
    assert addresses, "the example has no HOST:8500"
    return yaml.safe_load(block)["consul"]


class Member:
    """Its advertised REST port refuses connections, as in a partition, so only the store keeps two
    primaries apart. A replica that reaches the old primary defers to it, even if that is cut off.
    """

    def __init__(self, processes, name, proxy):
        self.name, self.proxy = name, proxy
        self._directory = own_directory(processes, name).resolve()
        command = (*AS_USER, "env", "-C", name, *python(), "-m", "patroni", "patroni.yml")
        self._refusing = socket.socket()
        self._refusing.bind(("127.0.0.1", 0))
        self.port, api_port = free_ports(2)
        (self._directory / "patroni.yml").write_text(yaml.safe_dump(self._settings(api_port)))
        self.program = processes.run(command, name)

    def _settings(self, api_port):
        def address(port, advertised):
            return {"listen": f"127.0.0.1:{port}", "connect_address": f"127.0.0.1:{advertised}"}

        return {
            "scope": SCOPE,
            "name": self.name,
            "consul": documented_section(self.proxy.port),
            "restapi": address(api_port, self._refusing.getsockname()[1]),
            "watchdog": {"mode": "off"},
            "bootstrap": {"dcs": {"ttl": TTL_SECONDS}, "initdb": ["no-sync"]},
            "postgresql": {
                **address(self.port, self.port),
                "data_dir": f"{self._directory}/data",
                "bin_dir": str(binaries()),
                "pgpass": f"{self._directory}/pgpass",
                "use_pg_rewind": True,
                "basebackup": ["no-sync", {"checkpoint": "fast"}],
                "authentication": {
                    "superuser": {"username": "kv"},
                    "replication": {"username": "replicator"},
                },
                "pg_hba": [
                    f"host {each} all 127.0.0.1/32 trust" for each in ("all", "replication")
                ],
                "parameters": {
                    "unix_socket_directories": "",
                    "dynamic_shared_memory_type": "mmap",
                    "fsync": "off",
                },
            },
        }

    def connect(self):
        return psycopg.connect(url_of(self.port), autocommit=True)

    def value(self, query):
        """``None`` while the server is down."""
        with suppress(psycopg.OperationalError), self.connect() as connection:
            return connection.execute(query).fetchone()[0]
        return None

    def kill(self):
        """As in a crash of the machine: Patroni cannot give up its lock."""
        self.program.kill()
        eventually("the end of PostgreSQL", lambda: not self._quit_descendants())

    def close(self):
        self.kill()
        self._refusing.close()

    def _quit_descendants(self):
        """Patroni detaches them, so only their directory identifies them. Return their number."""
        found = 0
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                if (process / "cwd").readlink().is_relative_to(self._directory):
                    os.kill(int(process.name), signal.SIGQUIT)
                    found += 1
        return found


class Writer:
    """Tries to insert a row on each member in turn, ten times a second.

    :ivar accepted: the member of each commit. Two primaries would alternate in it.
    """

    def __init__(self, members):
        self.accepted = []
        self._connections = dict.fromkeys(members)
        self._is_closed = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self):
        while not self._is_closed.wait(0.1):
            for member in self._connections:
                with suppress(psycopg.OperationalError, psycopg.errors.ReadOnlySqlTransaction):
                    self._insert(member)

    def _insert(self, member):
        connection = self._connections[member]
        if connection is None or connection.closed:
            connection = self._connections[member] = member.connect()
            connection.execute("SET log_min_messages = fatal")
        connection.execute("INSERT INTO writes VALUES (%s)", [member.name])
        self.accepted.append(member.name)

    def close(self):
        self._is_closed.set()
        self._thread.join()
        for connection in filter(None, self._connections.values()):
            connection.close()
