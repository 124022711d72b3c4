"""A gateway acknowledges only what the synchronous standby has, whatever the server's settings."""

import signal

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from kvtwist.blocking import Client
from kvtwist.errors import OutcomeUnknown
from kvtwist.gateway.engines import DATA, NewEntry, Transaction
from tests.processes.databases import until
from tests.processes.postgresql import PgBouncer, PostgresqlServer, url_of
from tests.processes.test_postgresql import PostgresqlCase
from tests.processes.test_postgresql_work import EngineCase

FIG = DATA + b"fig"
PUT = Transaction({}, {FIG: NewEntry(b"green")})
WAITING = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
HAS_FIG = "SELECT 1 FROM kvtwist_entry WHERE key = 'kvtwist/data/fig'"


class WriteTests(EngineCase):
    async def reach(self, writing, waiting):
        """Return whether *writing* waits as that clause says. Otherwise it has ended."""
        from twisted.internet import reactor

        ended = []
        writing.addBoth(lambda result: ended.append(True) or result)
        while not ended:
            if self.value(f"SELECT count(*) {waiting}"):
                return True
            await deferLater(reactor, 0.01)
        return False

    async def waiting_write(self, engine):
        """The standby that the server needs is away."""
        self.server.set("synchronous_standby_names", "away")
        # The checkpointer tells the backends, and it reads the settings before a checkpoint.
        self.admin.execute("CHECKPOINT")
        writing = Deferred.fromCoroutine(engine.write(PUT))
        self.assertTrue(await self.reach(writing, WAITING), "it has not waited")
        return [writing]

    async def check_waits(self, scope, level):
        self.admin.execute(f"ALTER {scope} SET synchronous_commit = {level}")
        self.admin.execute("SELECT pg_reload_conf()")
        until(lambda: self.server.sql("SHOW synchronous_commit") == level)
        [writing] = await self.waiting_write(await self.open())
        self.server.set("synchronous_standby_names", "")
        self.assertTrue(await writing)

    async def test_local_in_the_server(self):
        await self.check_waits("SYSTEM", "local")

    async def test_local_in_the_database(self):
        await self.check_waits("DATABASE postgres", "local")

    async def test_local_in_the_role(self):
        await self.check_waits("ROLE kv", "local")

    async def test_off(self):
        await self.check_waits("ROLE kv", "off")

    async def test_levels_that_wait_stay(self):
        """So do the settings of a session, which a pooler gives to others."""
        pooler = PgBouncer(self.processes, self.server, "default_pool_size = 1")
        engine = await self.open(pooler.url)
        self.admin.execute("""
            ALTER TABLE kvtwist_change ADD level text DEFAULT current_setting('synchronous_commit')
        """)
        latest = "SELECT level FROM kvtwist_change ORDER BY revision DESC LIMIT 1"
        names = "synchronous_commit", "transaction_isolation", "client_min_messages"
        with self.connect(pooler.url, autocommit=True, prepare_threshold=None) as other:
            other.execute("SET default_transaction_isolation = serializable")
            other.execute("SET client_min_messages = error")
            for level in ("remote_apply", "remote_write", "on", "local"):
                other.execute(f"SET synchronous_commit = {level}")
                await engine.write(PUT)
                self.assertEqual(self.value(latest), level.replace("local", "on"))
                kept = [other.execute(f"SHOW {name}").fetchone()[0] for name in names]
                self.assertEqual(kept, [level, "serializable", "error"])
        self.assertNotIn("WARNING", self.server.server.output)

    async def check_cancelled(self, url=None):
        [writing] = await self.waiting_write(await self.open(url))
        self.admin.execute(f"SELECT pg_cancel_backend(pid) {WAITING}")
        with self.assertRaises(OutcomeUnknown) as caught:
            await writing
        self.assertIn("ended the wait", str(caught.exception.__cause__))

    async def test_cancelled_wait(self):
        await self.check_cancelled()

    async def test_cancelled_wait_behind_a_pooler_without_warnings(self):
        self.server.set("client_min_messages", "error")
        await self.check_cancelled(PgBouncer(self.processes, self.server).url)

    async def test_other_warnings_do_not_count(self):
        engine = await self.open()
        self.admin.execute("""
            CREATE FUNCTION warn() RETURNS trigger LANGUAGE plpgsql
                AS $$BEGIN RAISE WARNING 'vacuum soon'; RETURN NULL; END$$;
            CREATE TRIGGER warn AFTER INSERT ON kvtwist_change EXECUTE FUNCTION warn()
        """)
        self.assertTrue(await engine.write(PUT))

    async def check_isolation(self, level, url=None):
        """A key is deleted while a write that expects it waits for its lock."""
        self.server.set("default_transaction_isolation", level)
        engine = await self.open(url)
        revision = await engine.write(PUT)
        with self.connect() as other:
            other.execute("DELETE FROM kvtwist_entry")
            writing = Deferred.fromCoroutine(
                engine.write(Transaction({FIG: revision}, PUT.changes))
            )
            self.assertTrue(await self.reach(writing, "FROM pg_locks WHERE NOT granted"))
        self.assertIsNone(await writing)
        self.assertEqual(await engine.read([FIG]), [None])
        self.assertFalse(await engine.sweep())
        self.assertNotRegex(self.server.server.output, "ERROR|WARNING")

    async def test_read_committed(self):
        await self.check_isolation("read committed")

    async def test_repeatable_read(self):
        await self.check_isolation("repeatable read")

    async def test_serializable_behind_a_pooler(self):
        await self.check_isolation("serializable", PgBouncer(self.processes, self.server).url)


class FailoverTests(PostgresqlCase):
    """Two gateways, and a real standby."""

    def setUp(self):
        super().setUp()
        self.second = PostgresqlServer(self.processes, standby_of=self.server)
        self.server.set("synchronous_standby_names", "*")
        until(lambda: self.server.sql("SELECT sync_state FROM pg_stat_replication") == "sync")
        self.server.set("synchronous_commit", "local")
        self.start(url_of(self.server.port, self.second.port), count=2)
        self.kv = self.enterContext(Client(self.gateways.peers, timeout_seconds=60))
        self.assertEqual(self.kv.increment("fig").number, 1)

    def end_the_wait(self, function):
        """Return a call whose write the primary shows, and the standby lacks. Each later wait is
        ended, too, so the client's retries find the stored answer."""
        self.second.stop(signal.SIGINT)
        calling = self.threads.submit(self.kv.increment, "fig")

        def end_waits():
            return self.server.sql(f"SELECT {function}(pid) {WAITING}")

        is_shown = f"{HAS_FIG} AND data = '\\x3200'"
        until(lambda: end_waits() is not None and self.server.sql(is_shown))
        for _ in range(10):
            until(lambda: calling.done() or end_waits())
        self.assertFalse(calling.done(), "it has an answer that the standby lacks")
        return calling

    def check_promotion(self, function):
        calling = self.end_the_wait(function)
        self.server.stop()
        self.second.server = self.second.start()
        self.second.promote()
        self.assertEqual(calling.result().number, 2)
        self.assertEqual(self.kv.get("fig").value, b"2")

    def test_cancel(self):
        self.check_promotion("pg_cancel_backend")

    def test_terminate(self):
        self.check_promotion("pg_terminate_backend")

    def test_the_standby_returns(self):
        """The write is acknowledged then, and was done once."""
        calling = self.end_the_wait("pg_terminate_backend")
        self.second.server = self.second.start()
        self.assertEqual(calling.result().number, 2)
        self.server.stop()
        self.second.promote()
        self.assertEqual(self.kv.get("fig").value, b"2")
