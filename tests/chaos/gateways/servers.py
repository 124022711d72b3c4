"""The database behind the gateways, and its faults.

A fault is a method with the name of its `ServerKind`. It blocks until the database is whole again,
so it runs on a thread. That thread lives until `Servers.close`, because the kernel kills a process
when the thread ends that has started it.
"""

from __future__ import annotations

import shutil
import signal
import threading
from collections.abc import Callable
from concurrent.futures import CancelledError, Future, ThreadPoolExecutor
from enum import Enum
from pathlib import Path
from urllib.request import urlopen

from tests.chaos.gateways.schedule import ServerKind
from tests.chaos.schedule import Fault
from tests.processes.databases import EtcdMembers, until
from tests.processes.nodes import SECONDS_MAX, Processes
from tests.processes.postgresql import PgBouncer, PostgresqlServer, url_of


class Servers:
    """:ivar url: for ``--engine``."""

    url: str

    def __init__(self, processes: Processes) -> None:
        self._processes = processes
        self._thread = ThreadPoolExecutor(1)
        self._is_closed = threading.Event()

    def make(self, fault: Fault) -> Future[None]:
        """Make a fault happen. The future is done when it is over."""
        return self._thread.submit(getattr(self, f"_{fault.kind.name.lower()}"), fault.seconds)

    def stops_writes(self, kind: Enum) -> bool:
        """Return whether the database may accept no write during such a fault."""
        raise NotImplementedError

    def keep(self, evidence: Path) -> None:
        """Copy the output of the servers."""
        for path in self._processes.directory.glob("*.out"):
            shutil.copy(path, evidence)

    def close(self) -> None:
        self._is_closed.set()
        self._thread.submit(self._kill_all).result()
        self._thread.shutdown()

    def _kill_all(self) -> None:
        """Kill the servers with their children, which would outlive the thread."""

    def _pause(self, seconds: float) -> None:
        if self._is_closed.wait(seconds):
            raise CancelledError

    def _freeze(self, send: Callable[[signal.Signals], object], seconds: float) -> None:
        send(signal.SIGSTOP)
        self._pause(seconds)
        send(signal.SIGCONT)


class Etcd(Servers):
    """Three members."""

    def __init__(self, processes: Processes) -> None:
        super().__init__(processes)
        self._etcd = EtcdMembers(processes)
        self.url = self._etcd.url

    def stops_writes(self, kind: Enum) -> bool:
        return kind is ServerKind.KILL_ETCD

    def _kill_etcd_leader(self, seconds: float) -> None:
        self._kill([self._leader()], seconds)

    def _kill_etcd_follower(self, seconds: float) -> None:
        self._kill([self._follower()], seconds)

    def _kill_etcd(self, seconds: float) -> None:
        self._kill([0, 1, 2], seconds)

    def _freeze_etcd_leader(self, seconds: float) -> None:
        self._freeze(self._etcd.members[self._leader()].signal, seconds)

    def _freeze_etcd_follower(self, seconds: float) -> None:
        self._freeze(self._etcd.members[self._follower()].signal, seconds)

    def _kill(self, numbers: list[int], seconds: float) -> None:
        members = self._etcd.members
        for number in numbers:
            members[number].kill()
        self._pause(seconds)
        for number in numbers:
            members[number] = self._etcd.start(number)
        for number in numbers:
            members[number].wait_for("ready to serve client requests")

    def _leader(self) -> int:
        found: list[int] = []
        until(lambda: found.extend(filter(self._leads, range(3))) or found)
        return found[0]

    def _follower(self) -> int:
        """The first in the URL, which gateways are most likely to use."""
        return 1 if self._leader() == 0 else 0

    def _leads(self, number: int) -> bool:
        url = f"http://127.0.0.1:{self._etcd.ports[number]}/metrics"
        with urlopen(url, timeout=SECONDS_MAX) as page:
            return b"\netcd_server_is_leader 1" in page.read()


class Postgresql(Servers):
    """A primary and a synchronous standby. The gateways know both.

    A standby is a copy of the primary with all its settings. So after its promotion it confirms no
    commit until it has a standby itself.
    """

    def __init__(self, processes: Processes) -> None:
        super().__init__(processes)
        self._primary = PostgresqlServer(processes)
        self._primary.set("synchronous_standby_names", "walreceiver")
        self._standby = PostgresqlServer(processes, standby_of=self._primary)
        self._wait_for_standby()
        self.url = url_of(self._primary.port, self._standby.port)

    def stops_writes(self, kind: Enum) -> bool:
        return kind not in (ServerKind.PAUSE_REPLAY, ServerKind.SLOW_COMMITS)

    def _kill_primary(self, seconds: float) -> None:
        self._restart(self._primary, seconds)
        self._wait_for_standby()

    def _kill_standby(self, seconds: float) -> None:
        self._restart(self._standby, seconds)
        self._wait_for_standby()

    def _kill_both(self, seconds: float) -> None:
        """The commits that have waited for the standby get no answer, and survive."""
        self._standby.kill()
        self._pause(0.2)
        self._restart(self._primary, seconds)
        self._standby.server = self._standby.start()
        self._wait_for_standby()

    def _freeze_primary(self, seconds: float) -> None:
        self._freeze(self._primary.server.signal_all, seconds)

    def _freeze_standby(self, seconds: float) -> None:
        self._freeze(self._standby.server.signal_all, seconds)

    def _pause_replay(self, seconds: float) -> None:
        self._standby.sql("SELECT pg_wal_replay_pause()")
        self._pause(seconds)
        self._standby.sql("SELECT pg_wal_replay_resume()")

    def _slow_commits(self, seconds: float) -> None:
        """Then writes with higher revisions overtake them."""
        self._primary.delay_commits(0.1, "random() < 0.2")
        self._pause(seconds)
        self._primary.sql("DROP FUNCTION delay CASCADE")

    def _promote(self, seconds: float) -> None:
        self._primary.kill()
        self._pause(seconds)
        self._take_over()

    def _promote_behind(self, seconds: float) -> None:
        """The commits that have waited for the standby are lost."""
        self._standby.kill()
        self._pause(seconds)
        self._primary.kill()
        self._standby.server = self._standby.start()
        self._take_over()

    def _promote_after_restart(self, seconds: float) -> None:
        """The restart makes those commits visible before they are lost."""
        self._standby.kill()
        self._pause(0.5)
        self._restart(self._primary, 0.0)
        self._promote_behind(seconds)

    def _restart(self, server: PostgresqlServer, seconds: float) -> None:
        server.kill()
        self._pause(seconds)
        server.server = server.start()

    def _take_over(self) -> None:
        """The old primary is dead, and never starts again. A new standby gets its port."""
        self._primary, port = self._standby, self._primary.port
        self._primary.promote()
        self._announce()
        self._standby = PostgresqlServer(self._processes, standby_of=self._primary, port=port)
        self._wait_for_standby()

    def _announce(self) -> None:
        """Gateways find the new primary by themselves."""

    def _wait_for_standby(self) -> None:
        standbys = "SELECT 1 FROM pg_stat_replication WHERE sync_state = 'sync'"
        until(lambda: self._primary.sql(standbys))

    def _kill_all(self) -> None:
        self._primary.kill()
        self._standby.kill()


class Pooled(Postgresql):
    """The same servers behind PgBouncer. The gateways know only that."""

    def __init__(self, processes: Processes) -> None:
        super().__init__(processes)
        # By default it leaves a server alone for 15 s after one failed connection.
        self._pooler = PgBouncer(processes, self._primary, "server_login_retry = 1")
        self.url = self._pooler.url

    def _kill_pooler(self, seconds: float) -> None:
        self._pooler.program.kill()
        self._pause(seconds)
        self._pooler.start()

    def _freeze_pooler(self, seconds: float) -> None:
        self._freeze(self._pooler.program.signal, seconds)

    def _announce(self) -> None:
        self._pooler.switch_to(self._primary)


ENGINES: dict[str, type[Servers]] = {"etcd": Etcd, "postgresql": Postgresql, "pgbouncer": Pooled}
