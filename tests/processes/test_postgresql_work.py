"""How much a real PostgreSQL reads for the engine, and what its sweep gets done."""

import signal
from contextlib import asynccontextmanager
from types import SimpleNamespace

import psycopg
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import Clock
from twisted.trial.unittest import TestCase

from kvtwist.core.state.changes import EXPIRED
from kvtwist.errors import KvtwistError
from kvtwist.gateway.engines import (
    ABSENT,
    DATA,
    DATA_END,
    EntryChange,
    EntryScan,
    ExternalEngine,
    NewEntry,
    Transaction,
)
from kvtwist.gateway.engines.postgresql import pool, sweep
from kvtwist.gateway.engines.postgresql.engine import COUNTED_MAX, Postgresql
from kvtwist.gateway.engines.postgresql.schema import NOW
from tests.processes.databases import until
from tests.processes.nodes import Processes
from tests.processes.postgresql import PgBouncer, PostgresqlServer, url_of

KEYS, LEASES = 200_000, 20_000
LARGE_TABLES = f"""
INSERT INTO kvtwist_expiry SELECT n, 86400, now() + interval '1 day' FROM generate_series(1, 4) n;
INSERT INTO kvtwist_entry SELECT ('kvtwist/data/' || to_char(n, 'FM000000'))::bytea, '\\x00', 1,
    1 + n % 4 FROM generate_series(0, {KEYS - 1}) n;
INSERT INTO kvtwist_expiry SELECT 1000 + n, 600, now() + interval '600 s'
    FROM generate_series(1, {LEASES}) n;
INSERT INTO kvtwist_change SELECT {NOW} - 60000000, n, '' FROM generate_series(1, 50000) n;
"""
REPORT_COUNTS = "SELECT pg_stat_force_next_flush()"
READ_SO_FAR = """
SELECT (SELECT sum(seq_tup_read) FROM pg_stat_user_tables)
    + (SELECT sum(idx_tup_read) FROM pg_stat_user_indexes),
    (SELECT sum(heap_blks_hit + heap_blks_read + idx_blks_hit + idx_blks_read)
    FROM pg_statio_user_tables)
"""


def key(number):
    return DATA + b"%06d" % number


class Recorded:
    """Notes which methods of an engine are used."""

    def __init__(self, engine):
        self._engine, self.used = engine, set()

    def __getattr__(self, name):
        self.used.add(name)
        return getattr(self._engine, name)


class EngineCase(TestCase):
    skip = PgBouncer.missing() or None

    def setUp(self):
        self.processes = Processes(nodes=0)
        self.addCleanup(self.processes.close)
        self.server = PostgresqlServer(self.processes)
        self.server.set("autovacuum", "off")
        self.admin = self.connect(autocommit=True)

    def connect(self, url=None, **options):
        connection = psycopg.connect(url or self.server.url, **options)
        self.addCleanup(connection.close)
        return connection

    def value(self, sql):
        return self.admin.execute(sql).fetchone()[0]

    async def open(self, url=None):
        from twisted.internet import reactor

        self.pool = pool.Pool(reactor, url or self.server.url)
        self.addCleanup(self.pool.close)
        engine = Postgresql(self.pool, "a test")
        await engine.prepare()
        await engine.heartbeat()
        return engine

    def add_ended(self, lease, keys, prefix="kvtwist/data/"):
        self.admin.execute(f"""
            INSERT INTO kvtwist_expiry VALUES ({lease}, 1, now());
            INSERT INTO kvtwist_entry SELECT ('{prefix}{lease}-' || n)::bytea, '\\x00', 1, {lease}
                FROM generate_series(1, {keys}) n
        """)

    def keys_of(self, lease):
        return self.value(f"SELECT count(*) FROM kvtwist_entry WHERE lease = {lease}")

    async def sweep_all(self, engine):
        for _ in range(200):
            if not await engine.sweep():
                return
        self.fail("the sweep does not end")


class WorkTests(EngineCase):
    """The server's counters have all statements, also those in functions.

    A backend reports its counts late, that of ``psql`` even after the program has ended. So only
    the engine's one backend and `admin` use the tables, and both report before each look.
    """

    async def read_so_far(self):
        await self.pool.run(REPORT_COUNTS, ())
        self.admin.execute(REPORT_COUNTS)
        return self.admin.execute(READ_SO_FAR).fetchone()

    @asynccontextmanager
    async def at_most(self, rows, pages=None):
        """Rows and index entries. Only the pages show the entries that are marked as dead."""
        before = await self.read_so_far()
        yield
        after = await self.read_so_far()
        self.assertLessEqual(after[0] - before[0], rows, "rows")
        self.assertLessEqual(after[1] - before[1], pages or 100 + 5 * rows, "pages")

    async def check(self, url=None, before="", after=""):
        """:param before, after: statements around the load."""
        engine = Recorded(await self.open(url))
        self.admin.execute(before)
        for _ in range(10):  # the functions keep the plans for empty tables
            await self.write_some(engine, await engine.lease(3600, False))
            await engine.revision()
        self.admin.execute(LARGE_TABLES)
        self.admin.execute(after)
        await self.check_requests(engine)
        await self.check_sweeps(engine)
        async with self.at_most(50):
            await engine.prepare()
        engine.close()
        self.assertEqual(engine.used, {name for name in vars(ExternalEngine) if name[0] != "_"})

    async def write_some(self, engine, lease):
        one, two = DATA + b"one", DATA + b"two"
        first = await engine.write(Transaction({one: ABSENT}, {one: NewEntry(b"1", lease)}))
        self.assertIsNone(await engine.write(Transaction({one: 1}, {two: NewEntry(b"")})))
        self.assertTrue(await engine.write(Transaction({}, {one: None}, at_most={one: b"1"})))
        return first

    async def check_requests(self, engine):
        async with self.at_most(50):
            await engine.heartbeat()
            self.assertEqual(len(await engine.advance(50)), 50)
            await engine.renew(await engine.lease(3600, True))
        async with self.at_most(100):
            first = await self.write_some(engine, 1)
        async with self.at_most(100):
            self.assertGreater(await engine.revision(), first)
            self.assertEqual(len((await engine.changes(first)).revisions), 2)
        for count in (1, 8, 1000):
            keys = [key(number) for number in range(0, KEYS, KEYS // count)]
            async with self.at_most(20 + count):
                self.assertTrue(all(await engine.read(keys)))
        async with self.at_most(5000, pages=50_000):
            changes = dict.fromkeys(keys, NewEntry(b"", 4))
            self.assertTrue(await engine.write(Transaction(dict.fromkeys(keys, 1), changes)))
        thirds = [(key(start), key(start + 60_000)) for start in (0, 70_000, 140_000)]
        for spans in ([(DATA, DATA_END)], thirds):
            for reverse in (False, True):
                async with self.at_most(200):
                    page = await engine.scan(EntryScan(spans, 100, 1 << 20, reverse))
                    self.assertEqual(len(page.entries), 100)
        async with self.at_most(100):
            await engine.delete(key(1), key(11))
            self.assertEqual(await engine.count(key(0), key(20)), 10)
        async with self.at_most(COUNTED_MAX + 1000):
            self.assertGreater(await engine.count(DATA, DATA_END), 0.9 * KEYS)

    async def check_sweeps(self, engine):
        self.add_ended(10, keys=0)
        self.add_ended(11, keys=3)
        self.admin.execute("INSERT INTO kvtwist_change VALUES (7, 7, '')")
        async with self.at_most(150):
            self.assertFalse(await engine.sweep())
        self.assertEqual(self.keys_of(11), 0)

        self.admin.execute("UPDATE kvtwist_expiry SET ends_at = now() WHERE seconds = 600")
        async with self.at_most(10 * sweep.LEASES_PER_ROUND, pages=50 * sweep.LEASES_PER_ROUND):
            self.assertTrue(await engine.sweep())
        await self.sweep_all(engine)
        # As after their second look, which would else come at some point of this test.
        self.admin.execute("UPDATE kvtwist_expiry SET ends_at = now() + '1h' WHERE seconds < 0")
        self.admin.execute("""  -- The first scan that meets an old row marks its index entry dead.
            SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off;
            SELECT count(seconds) FROM kvtwist_expiry WHERE ends_at < 'infinity'
        """)
        async with self.at_most(100):
            self.assertFalse(await engine.sweep())

        dump = self.connect()  # no index entry is dead while its snapshot is open
        dump.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        self.admin.execute("UPDATE kvtwist_expiry SET ends_at = now() WHERE lease = 2")
        async with self.at_most(15 * KEYS // 4):
            await self.sweep_all(engine)
        self.assertEqual(self.keys_of(2), 0)

    async def test_no_statistics(self):
        await self.check()

    async def test_statistics_of_empty_tables_and_generic_plans(self):
        self.server.set("plan_cache_mode", "force_generic_plan")
        await self.check(before="VACUUM ANALYZE")

    async def test_good_statistics_behind_a_pooler(self):
        pooler = PgBouncer(self.processes, self.server, "default_pool_size = 1")
        await self.check(pooler.url, after="ANALYZE")
        with psycopg.connect(pooler.url) as other:
            self.assertEqual(other.execute("SHOW enable_seqscan").fetchone(), ("on",))


class SweepTests(EngineCase):
    async def test_large_lease_delays_no_other(self):
        engine = await self.open()
        self.add_ended(1, keys=sweep.KEYS_PER_ROUND)
        self.add_ended(2, keys=1)
        self.add_ended(3, keys=sweep.KEYS_PER_ROUND)
        self.assertTrue(await engine.sweep())
        self.assertEqual([self.keys_of(lease) > 0 for lease in (1, 2, 3)], [True, False, True])

    async def test_locked_key(self):
        """The others go, the sweep does not spin, and the key can still get another lease."""
        engine, other = await self.open(), self.connect()
        self.add_ended(1, keys=1000)
        other.execute("UPDATE kvtwist_entry SET lease = NULL WHERE key = 'kvtwist/data/1-1'")
        await self.sweep_all(engine)
        self.assertEqual(self.keys_of(1), 1)
        other.commit()
        await self.sweep_all(engine)
        self.assertEqual(self.value("SELECT count(*) FROM kvtwist_entry"), 1)

    async def test_key_renewed_during_a_round(self):
        engine = await self.open()
        self.add_ended(1, keys=1000)
        alive = await engine.lease(600, False)
        self.server.delay_commits(0)
        self.admin.execute(f"""
            CREATE OR REPLACE FUNCTION delay() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                UPDATE kvtwist_entry SET lease = {alive} WHERE key = 'kvtwist/data/1-1000';
                RETURN NULL;
            END $$
        """)
        await self.sweep_all(engine)
        self.assertEqual((self.keys_of(1), self.keys_of(alive)), (0, 1))

    async def test_two_gateways(self):
        """Watchers get each expiry once, and none of a session."""
        engines = [await self.open(), await self.open()]
        first = await engines[0].revision()
        self.add_ended(1, keys=5000)
        self.add_ended(2, keys=10, prefix="kvtwist/sessions/")
        await gatherResults([Deferred.fromCoroutine(self.sweep_all(each)) for each in engines])
        self.assertEqual(self.value("SELECT count(*) FROM kvtwist_entry"), 0)
        page = await engines[0].changes(first)
        seen = [change for _, changes in page.revisions for change in changes]
        wanted = {EntryChange(EXPIRED, DATA + b"1-%d" % n, b"") for n in range(1, 5001)}
        self.assertEqual((len(seen), len(wanted.intersection(seen))), (5000, 5000))

    async def test_late_commit(self):
        """A write may commit after the end of its lease. The lease goes after two more looks."""
        engine = await self.open()
        self.add_ended(1, keys=0)
        await engine.sweep()
        for seconds in (sweep.SOON_SECONDS, sweep.LATE_SECONDS):
            self.assertEqual(self.value("SELECT count(*) FROM kvtwist_expiry"), 1)
            self.admin.execute(f"""
                INSERT INTO kvtwist_entry VALUES ('late', '', 1, 1);
                UPDATE kvtwist_expiry SET ends_at = ends_at - interval '{seconds} s'
            """)
            await engine.sweep()
            self.assertEqual(self.keys_of(1), 0)
        self.assertEqual(self.value("SELECT count(*) FROM kvtwist_expiry"), 0)

    async def test_slow_deletions(self):
        """A statement that takes too long is undone. The next ones are smaller."""
        engine = await self.open()
        self.add_ended(1, keys=sweep.KEYS_PER_WRITE)
        self.admin.execute("""
            CREATE FUNCTION slowly() RETURNS trigger LANGUAGE plpgsql
                AS 'BEGIN PERFORM pg_sleep(0.008); RETURN OLD; END';
            CREATE TRIGGER slowly BEFORE DELETE ON kvtwist_entry
                FOR EACH ROW EXECUTE FUNCTION slowly()
        """)
        with self.assertRaises(KvtwistError):
            await engine.sweep()
        await engine.heartbeat()  # it waits until the server has ended that statement
        await self.sweep_all(engine)
        self.assertEqual(self.keys_of(1), 0)

    def test_batch_grows_again(self):
        batch, clock = sweep.Batch(500), Clock()
        self.patch(sweep, "time", SimpleNamespace(monotonic=clock.seconds))
        for seconds, rows in ((2.5, 7), (0.9, 500)):
            for _ in range(60):
                with batch.timed():
                    clock.advance(seconds)
            self.assertEqual(batch.rows, rows)

    async def test_overdue_lease_stays_for_late_commits(self):
        engine = await self.open()
        self.admin.execute("INSERT INTO kvtwist_expiry VALUES (1, 1, now() - interval '1 hour')")
        await engine.sweep()
        self.assertEqual(self.value("SELECT count(*) FROM kvtwist_expiry"), 1)

    async def test_failure_has_its_reason(self):
        engine = await self.open()
        self.add_ended(1, keys=1)
        for table in ("kvtwist_entry", "kvtwist_expiry", "kvtwist_change"):
            self.admin.execute(f"ALTER TABLE {table} RENAME TO gone")
            with self.assertRaises(KvtwistError) as caught:
                await engine.sweep()
            self.assertIn(f'"{table}" does not exist', str(caught.exception))
            self.admin.execute(f"ALTER TABLE gone RENAME TO {table}")


class GivenUpTests(EngineCase):
    async def check(self, url):
        """Only the first plain statement that the gateway gives up keeps its backend."""
        await self.open(url)
        sleeping = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
        for is_plain in (False, True):
            with self.assertRaises(pool.NoAnswer):
                await self.pool.run("SELECT pg_sleep(600)", (), 0.3, is_plain)
            until(lambda: self.value(sleeping) == 0)

    async def test_backend_ends(self):
        await self.check(self.server.url)

    async def test_behind_a_pooler(self):
        await self.check(PgBouncer(self.processes, self.server).url)

    async def test_host_comes_last(self):
        """Its pooler takes logins, and queues their statements for a frozen server."""
        frozen = PostgresqlServer(self.processes)
        self.addCleanup(frozen.kill)
        pooler = PgBouncer(self.processes, frozen)
        psycopg.connect(pooler.url).close()
        frozen.server.signal_all(signal.SIGSTOP)
        await self.open(url_of(pooler.port, self.server.port))
        self.pool.drop_idle()
        await self.pool.run("SELECT 1::bigint", ())
        self.assertEqual(pooler.program.output.count("login attempt"), 2)
