"""Gateways in the ordinary accidents of a real PostgreSQL."""

import contextlib
import os
import re
import shlex
import signal
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.blocking import Client
from kvtwist.errors import Compacted, ConfigurationError, KvtwistError, TooLarge, Unavailable
from kvtwist.gateway.engines import open_engine
from kvtwist.gateway.engines.postgresql.engine import WRITES_PER_ID
from kvtwist.gateway.engines.postgresql.schema import HAS_SLOW_WRITE
from tests.processes.databases import Gateways, until
from tests.processes.nodes import SECONDS_MAX, Processes
from tests.processes.postgresql import PgBouncer, PostgresqlServer, url_of
from tests.releases.stored import Stored


class PostgresqlCase(SynchronousTestCase):
    skip = PgBouncer.missing() or None

    def setUp(self):
        self.processes = Processes(nodes=0)
        self.addCleanup(self.processes.close)
        self.server = PostgresqlServer(self.processes)
        self.threads = ThreadPoolExecutor()
        self.addCleanup(self.threads.shutdown)

    def start(self, url=None, count=1, **options):
        self.gateways = Gateways(self.processes, url or self.server.url, count, **options)
        return self.client()

    def client(self, number=0, timeout_seconds=20):
        client = Client(self.gateways.peers[number], timeout_seconds=timeout_seconds)
        self.addCleanup(client.close)
        return client

    def standby(self):
        return PostgresqlServer(self.processes, standby_of=self.server)

    def keep_writing(self, client, key):
        """Until the end of the test. Returns the list of errors."""
        is_over, errors = threading.Event(), []
        self.addCleanup(is_over.set)

        def write():
            while not is_over.is_set():
                try:
                    client.put(key, "")
                except KvtwistError as error:
                    errors.append(error)

        self.threads.submit(write)
        return errors


class BackInTimeTests(PostgresqlCase):
    def check(self, save, go_back):
        """Old and new clients write for real, no version repeats, and watchers start again."""
        kept = self.client().put("kept", "")
        save()
        old = [self.client() for _ in range(40)]
        lost = [client.put("lost", "", ttl_seconds=600) for client in old]
        scan = old[0].scan()
        self.assertEqual([item.key for item in scan], [b"kept", b"lost"])
        go_back()
        new = [self.client() for _ in range(40)]
        for number, client in enumerate([*new, *new, *old]):
            version = client.put(f"key-{number}", "new", ttl_seconds=600)
            self.assertGreater(version, max(lost))
            self.assertEqual(client.get(f"key-{number}")[:2], (b"new", version))
        self.assertEqual((old[0].get("lost"), old[0].get("kept").version), (None, kept))
        self.assertRaises(Compacted, next, new[0].watch(after=scan.cursor))

    def test_restore(self):
        self.start()
        dump = []
        command = ("pg_dump", "--clean", "--if-exists", self.server.url)
        self.check(
            lambda: dump.append(subprocess.check_output(command, text=True)),
            lambda: self.restore(dump[0]),
        )

    def restore(self, dump):
        """As the manual says. It has its locks until a sweep of the gateway waits for one."""
        manual = (Path(__file__).parents[2] / "docs/operations/gateways.md").read_text()
        command = re.search(r"^psql --single-transaction.*? URL$", manual, re.M | re.S)[0]
        (self.processes.directory / "kv.sql").write_text(f"""
            DO $$ BEGIN
                WHILE NOT EXISTS (
                    SELECT FROM pg_locks WHERE NOT granted AND mode = 'RowExclusiveLock'
                ) LOOP PERFORM pg_sleep(0.01); END LOOP;
            END $$; {dump}
        """)
        self.server.set("deadlock_timeout", "20ms")
        done = subprocess.run(
            shlex.split(command.replace("\\\n", "").replace("URL", self.server.url)),
            cwd=self.processes.directory,
            capture_output=True,
            timeout=SECONDS_MAX,
        )
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertNotIn("deadlock detected", self.server.server.output)

    def test_asynchronous_failover(self):
        standby = self.standby()
        self.start(url_of(self.server.port, standby.port))

        def stop_standby():
            until(
                lambda: (
                    standby.sql("SELECT count(*) FROM pg_tables WHERE tablename ~ 'writer'") == "1"
                )
            )
            until(
                lambda: standby.sql("SELECT 1 FROM kvtwist_entry WHERE key = 'kvtwist/data/kept'")
            )
            standby.stop(signal.SIGINT)

        def fail_over():
            self.server.stop()
            standby.server = standby.start()
            standby.promote()

        self.check(stop_standby, fail_over)

    def test_clock_goes_back(self):
        """To the server, the latest revision is then in the future."""
        client, future = self.start(), 1 << 52
        self.server.sql(f"INSERT INTO kvtwist_writer VALUES (7, {future})")
        self.server.sql(f"INSERT INTO kvtwist_change VALUES ({future}, 7, '')")
        versions = [client.put("fig", ""), client.delete("fig") and client.put("fig", "")]
        self.assertTrue(future < versions[0] < versions[1], versions)


class StandbyTests(PostgresqlCase):
    def check_no_stale_read(self, client, standby, switch):
        client.put("fig", "old")
        until(lambda: standby.sql("SELECT pg_last_wal_replay_lsn()") and self.has_fig(standby))
        standby.sql("SELECT pg_wal_replay_pause()")
        until(lambda: standby.sql("SELECT pg_get_wal_replay_pause_state()") == "paused")
        client.put("fig", "new")
        switch()
        until(self.gateways.problem)
        impatient = client.with_timeout(1)
        self.assertRaises(Unavailable, impatient.get, "fig")
        self.assertRaises(Unavailable, list, impatient.scan())
        self.assertRaises(Unavailable, impatient.put, "fig", "")

    def has_fig(self, server):
        with contextlib.suppress(AssertionError):  # it lacks the table
            return server.sql("SELECT 1 FROM kvtwist_entry WHERE key = 'kvtwist/data/fig'")

    def test_in_the_url(self):
        standby = self.standby()
        client = self.start(url_of(self.server.port, standby.port))
        self.check_no_stale_read(client, standby, self.server.stop)
        self.server.start()
        self.assertEqual(client.get("fig").value, b"new")

    def test_behind_a_pooler(self):
        standby, pooler = self.standby(), PgBouncer(self.processes, self.server)
        client = self.start(pooler.url)
        self.check_no_stale_read(client, standby, lambda: pooler.switch_to(standby))

    def test_health_needs_writes(self):
        """Reads go on. Writes that wait for a standby do not use up the server's connections."""
        client = self.start()
        client.put("fig", "green")
        cases = (
            ("default_transaction_read_only", "on", "off"),
            ("synchronous_standby_names", "x", ""),
        )
        for setting, bad, good in cases:
            until(lambda: not self.gateways.problem())
            self.server.set(setting, bad)
            until(self.gateways.problem)
            for _ in range(3):
                self.assertRaises(KvtwistError, self.client(timeout_seconds=1).put, "other", "")
            self.assertEqual([item.value for item in client.scan()], [b"green"])
            self.assertEqual(client.get("fig").value, b"green")
            waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
            self.assertLessEqual(int(self.server.sql(waiting)), 1)
            self.server.set(setting, good)
        until(lambda: not self.gateways.problem())


class FrozenTests(PostgresqlCase):
    def test_gateway(self):
        """It holds no lock, not even on its own key."""
        self.keep_writing(self.start(count=2), "fig")
        other, frozen = self.client(1, timeout_seconds=10), self.gateways.nodes[0]
        self.addCleanup(frozen.signal, signal.SIGCONT)
        for _ in range(30):
            other.get("fig")
            frozen.signal(signal.SIGSTOP)
            other.put("fig", "")
            frozen.signal(signal.SIGCONT)

    def freeze_backends(self, but=frozenset()):
        """Those that are idle: one that has locks rightly stops the writes of its keys. Returns
        them. None may be frozen twice, because it ends when it is first thawed."""
        gateway = self.gateways.nodes[0]
        gateway.signal(signal.SIGSTOP)
        busy = (
            "SELECT 1 FROM pg_stat_activity WHERE application_name = 'kvtwist' AND state <> 'idle'"
        )
        until(lambda: not self.server.sql(busy))
        frozen = {*self.server.backends()} - but
        for pid in frozen:
            os.kill(pid, signal.SIGSTOP)
            self.addCleanup(os.kill, pid, signal.SIGCONT)
        gateway.signal(signal.SIGCONT)
        return frozen

    def test_connections(self):
        """The gateway opens new ones, and SIGTERM ends it."""
        client = self.start()
        client.increment("hits")
        frozen = self.freeze_backends()
        self.assertEqual(client.increment("hits").number, 2)
        self.assertEqual(client.get("hits").value, b"2")
        self.freeze_backends(but=frozen)
        with contextlib.suppress(Unavailable):  # unless it has needed a new connection
            client.with_timeout(0.3).get("hits")
        self.gateways.nodes[0].signal(signal.SIGTERM)
        self.gateways.nodes[0].wait()
        self.assertIn("has stopped", self.gateways.nodes[0].output)

    def test_table_lock(self):
        """Repeated reads give up on the server, so they leave no backend behind."""
        client = self.start()
        client.put("fig", "green")
        with psycopg.connect(self.server.url) as other:
            other.execute("LOCK kvtwist_entry")
            getting = self.threads.submit(client.get, "fig")
            until(
                lambda: re.search("lock timeout.*\n.*SELECT key, data", self.server.server.output)
            )
        self.assertEqual(getting.result().value, b"green")

    def test_slow_commit(self):
        """Other keys do not wait for it. A watcher gets it, although a later version came first."""
        one, two = self.start(count=2), self.client(1)
        two.put("other", "")
        self.server.delay_commits(2, "position('slow'::bytea IN NEW.changes) > 0")
        slow = self.threads.submit(one.put, "slow", "")
        sleeping = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
        until(lambda: self.server.sql(sleeping))
        later = two.put("fast", "")
        scan = two.scan()
        self.assertEqual([item.key for item in scan], [b"fast", b"other"])
        self.assertLess(slow.result(), later)
        two.put("end", "")
        seen = []
        for change in two.watch(after=scan.cursor):
            seen.append(change.key)
            if change.key == b"end":
                break
        self.assertEqual(seen[-3:], [b"slow", b"fast", b"end"])


class SetupTests(PostgresqlCase):
    def test_limits_and_expiry(self):
        client = self.start()
        self.assertRaisesRegex(TooLarge, "2,600 bytes", client.put, os.urandom(3000), "")
        client.put_many({f"key-{number}": "" for number in range(1000)}, ttl_seconds=86_400)
        self.assertEqual(self.server.sql("SELECT count(*) < 4 FROM kvtwist_expiry"), "t")
        self.server.sql("""
            INSERT INTO kvtwist_expiry VALUES (7, 1, now());
            INSERT INTO kvtwist_entry
                SELECT ('kvtwist/data/old-' || n)::bytea, '\\x00', 1, 7
                FROM generate_series(1, 20000) n
        """)
        self.client().put("new", "")
        until(lambda: not self.server.sql("SELECT 1 FROM kvtwist_entry WHERE lease = 7 LIMIT 1"))
        largest = "SELECT max(octet_length(changes)) FROM kvtwist_change"
        self.assertLess(int(self.server.sql(largest)), 20_000, "not in small batches")

    def test_old_rows_are_deleted(self):
        self.start()
        self.server.sql("""
            INSERT INTO kvtwist_change VALUES (7, 7, '');
            INSERT INTO kvtwist_writer VALUES (7, 7);
            INSERT INTO kvtwist_expiry VALUES (7, 1, now() - interval '1 hour');
        """)
        left = """SELECT 1 FROM kvtwist_change WHERE writer = 7
            UNION SELECT 1 FROM kvtwist_writer WHERE id = 7
            UNION SELECT 1 FROM kvtwist_expiry WHERE lease = 7"""
        until(lambda: self.server.sql("SELECT 1 FROM kvtwist_expiry WHERE seconds = -2"))
        self.server.sql("UPDATE kvtwist_expiry SET ends_at = now()")  # its last minute passes
        until(lambda: not self.server.sql(left))

    def test_options_of_the_url(self):
        self.server.sql("CREATE SCHEMA staging")
        self.start().put("fig", "")
        url = f"{self.server.url}?options=-csearch_path%3Dstaging"
        self.assertIsNone(self.start(url.replace("postgresql:", "postgres:")).get("fig"))

    def test_starts(self):
        """Several at once, beside a writer, and with a role that does not own the tables."""
        errors = self.keep_writing(self.start(count=3), "fig")
        self.server.sql("CREATE ROLE app LOGIN; GRANT ALL ON ALL TABLES IN SCHEMA public TO app")
        self.start(url_of(self.server.port, user="app")).put("other", "")
        self.assertEqual(errors, [])
        self.assertNotIn("deadlock", self.server.server.output)

    def test_asynchronous_commit(self):
        """The server's setting does not make a gateway acknowledge what a crash loses."""
        self.server.set("wal_writer_delay", "10s")
        self.server.set("synchronous_commit", "off")
        client = self.start()
        for number in range(20):
            client.put("count", str(number))
        self.server.kill()
        self.server.server = self.server.start()
        self.assertEqual(client.get("count").value, b"19")

    def test_reboot(self):
        """No gateway is left to make the first write, after which reads are allowed."""
        self.start().put("fig", "green")
        for number in range(2):
            self.gateways.nodes[0].kill()
            self.server.fail(number)
            self.assertEqual(self.start().get("fig").value, b"green")

    def test_open_snapshot(self):
        """A write does not pass the row versions of all earlier ones, also in a stored database."""
        self.server.sql(Stored("0.2.0").file("postgresql.sql").decode())
        new, ids = self.start(), "SELECT id FROM kvtwist_writer ORDER BY id"
        self.assertEqual(self.server.sql(HAS_SLOW_WRITE), "")
        versions = [new.put("fig", "")]
        before = self.server.sql(ids).split()
        versions += [new.put("fig", "") for _ in range(WRITES_PER_ID)]
        until(lambda: self.server.sql(ids).split() != before)
        versions.append(new.put("fig", ""))
        self.assertEqual(versions, sorted({*versions}))
        self.assertLessEqual(len(self.server.sql(ids).split()), len(before))

    def test_the_migration_stops_the_writes_of_format_1(self):
        """Each of them raises the revision. No handshake can refuse a gateway that shares only the
        database."""
        write = "UPDATE kvtwist_revision SET revision = revision + 1"
        self.server.sql(Stored("0.1.0").file("postgresql.sql").decode())
        self.server.sql(write)
        self.start().put("fig", "new")
        with psycopg.connect(self.server.url) as connection:
            self.assertRaisesRegex(psycopg.Error, "upgrade_this_gateway", connection.execute, write)


class UrlTests(SynchronousTestCase):
    def test_no_secret_in_the_error(self):
        with self.assertRaises(ConfigurationError) as caught:
            open_engine(None, "postgresql://kv@[x/kv?token=secret")
        self.assertNotIn("secret", str(caught.exception))
