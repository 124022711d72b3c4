"""Real PostgreSQL servers and PgBouncer. They refuse to run as root, so they may run as another
user."""

from __future__ import annotations

import atexit
import os
import shutil
import signal
import subprocess
import time
from functools import cache
from pathlib import Path

from tests.processes.databases import until
from tests.processes.nodes import SECONDS_MAX, Processes, Program, free_ports

AS_USER = (
    ("setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups", "--pdeathsig=KILL")
    if os.geteuid() == 0
    else ()
)


def binaries() -> Path | None:
    """Debian does not have them in the search path."""
    return max(Path("/usr/lib/postgresql").glob("*/bin"), default=None)


def own_directory(processes: Processes, name: str) -> Path:
    directory = processes.directory / name
    directory.mkdir()
    if AS_USER:
        shutil.chown(directory, "postgres")
        processes.directory.chmod(0o711)
    return directory


def _run(directory: Path, *command: str | Path) -> None:
    subprocess.run((*AS_USER, *command), cwd=directory, stdout=subprocess.DEVNULL, check=True)


@cache
def _lasting_processes() -> Processes:
    """A child of ``multiprocessing`` drops the exit handlers. Without the cache's reference, that
    would free this object, and so remove its directory."""
    processes = Processes(nodes=0)
    atexit.register(processes.close)
    return processes


@cache
def _new_database() -> Path:
    """A data directory on which no server has run. A copy costs much less than ``initdb``."""
    directory = own_directory(_lasting_processes(), "postgresql")
    _run(directory, f"{binaries()}/initdb", "--auth=trust", "--username=kv", "--no-sync", "data")
    return directory / "data"


def _name(program: str, port: int) -> str:
    """A new one each time, so that no output is overwritten."""
    return f"{program}-{port}-{time.monotonic_ns()}"


def url_of(*ports: int, user: str = "kv") -> str:
    return f"postgresql://{user}@{','.join(f'127.0.0.1:{port}' for port in ports)}/postgres"


class PostgresqlServer:
    """:param standby_of: it begins as a copy of this server, and follows it.

    :ivar url: for ``--engine``.
    """

    def __init__(
        self, processes: Processes, standby_of: PostgresqlServer | None = None, port: int = 0
    ) -> None:
        self._processes = processes
        self.port = port or free_ports(1)[0]
        self.url = url_of(self.port)
        directory = own_directory(processes, _name("postgresql", self.port))
        data = f"{directory}/data"
        if standby_of is None:
            _run(directory, "cp", "-a", _new_database(), data)
        else:
            options = ("-d", standby_of.url, "-D", data, "-R", "-N", "-cfast")
            _run(directory, f"{binaries()}/pg_basebackup", *options)
        self._command = (f"{binaries()}/postgres", "-D", data, "-p", f"{self.port}", "-k", "")
        self._command += (
            "-c",
            "dynamic_shared_memory_type=mmap",
        )  # not left behind by a kill
        self.server = self.start()

    @staticmethod
    def missing() -> str:
        """Why the tests are skipped; empty if they are not."""
        return "" if binaries() else "PostgreSQL is not installed"

    def start(self) -> Program:
        server = self._processes.run((*AS_USER, *self._command), _name("postgresql", self.port))
        server.wait_for("ready to accept (read-only )?connections")
        return server

    def sql(self, text: str) -> str:
        """Run statements, and return their output."""
        psql = ("psql", "-XqAt", "--set=ON_ERROR_STOP=1", self.url)
        done = subprocess.run(psql, input=text, capture_output=True, text=True, timeout=SECONDS_MAX)
        assert not done.returncode, done.stderr
        return done.stdout.strip()

    def set(self, setting: str, value: str) -> None:
        writable = "SET default_transaction_read_only = off;"
        self.sql(f"{writable} ALTER SYSTEM SET {setting} = '{value}'; SELECT pg_reload_conf();")
        until(lambda: self.sql(f"SHOW {setting}") == value)

    def delay_commits(self, seconds: float, when: str = "true") -> None:
        """Writes of gateways keep their locks so much longer, as with a slow standby.

        :param when: a condition on their row ``NEW`` in ``kvtwist_change``.
        """
        self.sql(f"""
            CREATE FUNCTION delay() RETURNS trigger LANGUAGE plpgsql
                AS 'BEGIN PERFORM pg_sleep({seconds}); RETURN NULL; END';
            CREATE CONSTRAINT TRIGGER delay AFTER INSERT ON kvtwist_change INITIALLY DEFERRED
                FOR EACH ROW WHEN ({when}) EXECUTE FUNCTION delay();
        """)

    def backends(self) -> list[int]:
        """The processes that serve gateways."""
        found = self.sql("SELECT pid FROM pg_stat_activity WHERE application_name = 'kvtwist'")
        return [*map(int, found.split())]

    def promote(self) -> None:
        assert self.sql("SELECT pg_promote()") == "t"

    def kill(self) -> None:
        """``kill -9`` of all its processes, if it runs. They may be frozen."""
        self.server.kill_all()

    def stop(self, number: signal.Signals = signal.SIGQUIT) -> None:
        """By default as in a crash."""
        self.server.signal(number)
        self.server.wait()

    def fail(self, number: int) -> None:
        """Stop the server, and start it again. Sometimes it must recover as after a crash."""
        self.stop((signal.SIGINT, signal.SIGQUIT)[number % 2])
        time.sleep(0.5)
        self.server = self.start()


class PgBouncer:
    """With transaction pooling, and otherwise its default settings.

    :param settings: more lines for its configuration.
    :ivar url: for ``--engine``.
    """

    def __init__(
        self, processes: Processes, server: PostgresqlServer | None = None, settings: str = ""
    ) -> None:
        self._processes, self._settings = processes, settings
        (self.port,) = free_ports(1)
        self.url = url_of(self.port)
        self._directory = own_directory(processes, f"pgbouncer-{self.port}")
        (self._directory / "users").write_text('"kv" ""\n')
        self._configure(server or PostgresqlServer(processes))
        self.start()

    def start(self) -> None:
        command = (*AS_USER, "/usr/sbin/pgbouncer", f"{self._directory}/ini")
        self.program = self._processes.run(command, _name("pgbouncer", self.port))
        self.program.wait_for("process up")

    @staticmethod
    def missing() -> str:
        is_there = Path("/usr/sbin/pgbouncer").exists()
        return PostgresqlServer.missing() if is_there else "PgBouncer is not installed"

    def switch_to(self, server: PostgresqlServer) -> None:
        self._configure(server)
        self.program.signal(signal.SIGHUP)

    def _configure(self, server: PostgresqlServer) -> None:
        (self._directory / "ini").write_text(
            f"[databases]\npostgres = host=127.0.0.1 port={server.port}\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {self.port}\nunix_socket_dir =\n"
            f"auth_type = trust\nauth_file = {self._directory}/users\npool_mode = transaction\n"
            f"{self._settings}\n"
        )
