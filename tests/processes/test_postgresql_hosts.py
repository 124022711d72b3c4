"""Gateways find the primary among the hosts of their URL, also behind a PgBouncer for each."""

import os
import signal
from unittest import mock

from kvtwist.errors import Unavailable
from kvtwist.gateway.engines.postgresql.schema import HAS_SLOW_WRITE
from tests.processes.databases import until
from tests.processes.postgresql import PgBouncer, own_directory, url_of
from tests.processes.test_postgresql import PostgresqlCase
from tests.releases.stored import Stored

CREATE_ROLE = """CREATE ROLE app LOGIN;
    GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO app"""


class PoolerForEachTests(PostgresqlCase):
    def setUp(self):
        super().setUp()
        self.second = self.standby()
        self.poolers = [PgBouncer(self.processes, each) for each in (self.server, self.second)]
        self.ports = [pooler.port for pooler in self.poolers]

    def check_promotion(self, *urls, fail=None):
        """Each URL has a gateway. The poolers have seen both servers in their old roles."""
        clients = [self.start(url) for url in urls]
        clients[0].put("fig", "old")
        written = self.server.sql("SELECT pg_current_wal_lsn()")
        until(lambda: self.second.sql(f"SELECT pg_last_wal_replay_lsn() >= '{written}'") == "t")
        (fail or self.server.stop)()
        self.assertRaises(Unavailable, clients[0].with_timeout(1).get, "fig")
        self.second.promote()
        for number, client in enumerate(clients):
            client.put(f"new-{number}", "")
            self.assertEqual(client.get("fig").value, b"old")
        self.assertNotIn("read-only transaction", self.second.server.output)

    def test_both_orders_and_any_wish(self):
        forward, backward = url_of(*self.ports), url_of(*reversed(self.ports))
        wishes = ("read-write", "standby")
        self.check_promotion(
            forward, backward, *(f"{backward}?target_session_attrs={wish}" for wish in wishes)
        )

    def test_pooler_that_queues(self):
        self.addCleanup(self.server.kill)
        self.check_promotion(
            url_of(*self.ports), fail=lambda: self.server.server.signal_all(signal.SIGSTOP)
        )

    def test_service_file(self):
        path = self.processes.directory / "services"
        ports = ",".join(map(str, reversed(self.ports)))
        path.write_text(f"[kv]\nhost=127.0.0.1,localhost\nport={ports}\nuser=kv\ndbname=postgres\n")
        with mock.patch.dict(os.environ, PGSERVICEFILE=str(path)):
            self.check_promotion("postgresql://?service=kv")


class HostTests(PostgresqlCase):
    def test_unix_socket_after_a_standby(self):
        standby, directory = self.standby(), own_directory(self.processes, "s")
        pooler = PgBouncer(self.processes, self.server, f"unix_socket_dir = {directory}")
        hosts = f"host=127.0.0.1,{directory}&port={standby.port},{pooler.port}"
        self.start(f"postgresql://kv@/postgres?{hosts}").put("fig", "")
        self.assertIn("@unix", pooler.program.output)

    def test_reason_of_each_host(self):
        standby = self.standby()
        self.start(f"{url_of(self.server.port, standby.port)}?target_session_attrs=read-write")
        self.server.set("default_transaction_read_only", "on")
        reasons = f"{self.server.port}: it is read-only", f"{standby.port}: it is a standby"
        until(lambda: all(reason in self.gateways.problem() for reason in reasons))


class SecondGatewayTests(PostgresqlCase):
    """Keys expire, and a role that owns nothing suffices for the second gateway."""

    def test_a_role_that_owns_nothing(self):
        one, gateways = self.start(), self.gateways
        self.server.sql(CREATE_ROLE)
        two = self.start(url_of(self.server.port, user="app"))
        self.check_expiry(one, two)
        self.check_expiry(two, one)
        gateways.nodes[0].kill()
        self.check_expiry(two, two)
        self.assertNotRegex(self.server.server.output, "deadlock|permission denied")

    def check_expiry(self, writer, watcher):
        scan = watcher.scan("fig")
        self.assertEqual([*scan], [])
        version = writer.put("fig", "", ttl_seconds=0.5)
        until(lambda: not self.server.sql("SELECT 1 FROM kvtwist_entry WHERE key LIKE '%/fig'"))
        changes = watcher.watch("fig", after=scan.cursor)  # a stored database has expired keys, too
        change = next(each for each in changes if each.version > version)
        self.assertEqual((change.key, change.kind), (b"fig", "expired"))

    def test_only_the_owner_replaces_a_stored_function(self):
        self.server.sql(Stored("0.3.0").file("postgresql.sql").decode())
        self.server.sql(CREATE_ROLE)
        clients = [self.start(url_of(self.server.port, user="app"))]
        self.check_expiry(clients[0], clients[0])
        self.assertEqual(self.server.sql(HAS_SLOW_WRITE), "1")
        clients.append(self.start())
        self.assertEqual(self.server.sql(HAS_SLOW_WRITE), "")
        versions = [client.put("fig", "") for client in clients * 2]
        self.assertEqual(versions, sorted({*versions}))
