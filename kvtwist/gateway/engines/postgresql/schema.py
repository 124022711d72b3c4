"""The tables and functions in PostgreSQL.

**A write is one call of ``kvtwist_write``.** So no lock waits for a gateway, which may be frozen.
It locks the row of its gateway in ``kvtwist_writer``, then the rows of its keys in their order. An
absent key gets a row with revision 0 for the time of the write, except a new answer, which the lock
of its session covers. Gateways that write different keys have no lock in common.

**Revisions** are the server's time in microseconds, or one more than the latest revision of any
gateway if that is higher. The clock keeps them from repeating after a restore or a failover, and
the second rule keeps them growing if the clock goes back.

**Writes commit in another order than that of their revisions.** But a write in flight has locked
its gateway's row, and gets a higher revision than that row has. So ``kvtwist_complete`` knows a
revision up to which all have ended. Each write leaves a row in ``kvtwist_change``. If the row of a
watcher's revision is missing, it is too old, or the database has gone back in time.

**A restart shows commits that the synchronous standby does not have**, and a promotion would lose
them. So reads are refused until a write has committed since: the standby then has all before it.
That write leaves the server's start time in ``kvtwist_confirmed``. The table is unlogged, because
recovery from the crash of one backend empties it, and keeps the start time.

**So does an ended wait for the standby**, by ``pg_cancel_backend`` or ``pg_terminate_backend``. The
outcome of that write is unknown. A retry finds its answer, and confirms it with another write.

**A lease** ends in two steps. First its ``seconds`` become 0, and no write may use it. Only then
its entries are deleted, so no write sees a session that has lost some of its answers.
`kvtwist.gateway.engines.postgresql.sweep` has the rest.

**Tables are locked in the order** writer, expiry, entry, change, confirmed, so that the restore of
docs/operations/gateways.md cannot deadlock. A statement may deviate only if it first locks
``kvtwist_writer``, as a write does, or first changes ``kvtwist_expiry``, as the sweep of older
gateways does.

**Gateways of format 1** begin each write with an update of ``kvtwist_revision``, where a constraint
now refuses all rows. Their reads stay right.

There are no advisory locks, triggers or session settings, for the sake of connection poolers.
"""

from __future__ import annotations

from typing import Final

from kvtwist.gateway.engines import ABSENT, SESSIONS

FAILED: Final = 0
LEASE_ENDED: Final = -1
NO_WRITER: Final = -2
"""The results of ``kvtwist_write`` that are no revision."""

NO_CONDITION: Final = -1
KEEP: Final = -1
DELETE: Final = -2
"""In the place of a lease, for a key that gets no new data."""

NOW: Final = "(extract(epoch FROM clock_timestamp()) * 1000000)::bigint"
NO_SYNC: Final = "set_config('synchronous_commit', 'off', true)::bytea"
"""What may be lost in a crash waits for no disk or standby. The next write makes it durable."""
SYNC: Final = """set_config('client_min_messages', 'warning', true) || set_config(
    'synchronous_commit',
    coalesce(substring(current_setting('synchronous_commit') FROM 'remote_.*'), 'on'), true
) <> ''"""
"""A condition of each call of ``kvtwist_write``: its commit waits for the disk and the synchronous
standby, and the server warns if someone ends that wait. It is not in the function, because a
database may keep that of an older gateway."""

IS_CURRENT: Final = """
SELECT 1::bigint WHERE to_regclass('kvtwist_writer') IS NOT NULL
AND to_regclass('kvtwist_lease') IS NULL
"""

_WRITE: Final = f"""
CREATE OR REPLACE FUNCTION kvtwist_write(
    me bigint, keys bytea[], revisions bigint[], limits bytea[], datas bytea[], leases bigint[],
    used_leases bigint[], log bytea
) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    outcome bigint;
    unused text;
BEGIN
    -- The plans are cached, also if they were made while the tables were empty. So each
    -- statement below must be able to use an index: otherwise its cost would switch on the JIT.
    unused := set_config('enable_seqscan', 'off', true) || set_config('lock_timeout', '2s', true);
    SELECT revision INTO outcome FROM kvtwist_writer WHERE id = me FOR UPDATE;
    IF outcome IS NULL THEN
        RETURN {NO_WRITER};
    END IF;
    INSERT INTO kvtwist_entry (key, data, revision) SELECT key, '', 0
        FROM unnest(keys, revisions) AS c (key, revision) WHERE revision <> {ABSENT}
            OR substring(key FOR {len(SESSIONS)}) <> '{SESSIONS.decode()}'
        ON CONFLICT (key) DO UPDATE SET revision = 0 WHERE false;
    IF EXISTS (
        SELECT 1 FROM unnest(keys, revisions, limits) AS c (key, revision, most)
        WHERE (c.revision <> {NO_CONDITION} OR c.most IS NOT NULL) AND (
            SELECT c.revision NOT IN ({NO_CONDITION}, e.revision)
                OR c.most IS NOT NULL AND (e.revision = 0 OR e.data > c.most)
            FROM kvtwist_entry e WHERE e.key = c.key
        )
    ) THEN
        outcome := {FAILED};
    ELSIF cardinality(used_leases) > (
        SELECT count(*) FROM kvtwist_expiry WHERE lease = ANY(used_leases) AND seconds > 0
    ) THEN
        outcome := {LEASE_ENDED};
    ELSE
        -- Not max(), whose plan for a table of one row reads the whole index.
        outcome := greatest({NOW}, outcome + 1, 1 + (
            SELECT revision FROM kvtwist_change ORDER BY revision DESC LIMIT 1
        ));
        INSERT INTO kvtwist_entry (key, data, revision, lease)
            SELECT key, data, CASE WHEN lease = {DELETE} THEN 0 ELSE outcome END, nullif(lease, 0)
            FROM unnest(keys, datas, leases) AS c (key, data, lease) WHERE lease <> {KEEP}
            ON CONFLICT (key) DO UPDATE
            SET data = excluded.data, revision = excluded.revision, lease = excluded.lease;
        UPDATE kvtwist_writer SET revision = outcome WHERE id = me;
        INSERT INTO kvtwist_change VALUES (outcome, me, log);
        IF NOT kvtwist_is_confirmed() THEN
            INSERT INTO kvtwist_confirmed VALUES (pg_postmaster_start_time());
        END IF;
    END IF;
    DELETE FROM kvtwist_entry WHERE revision = 0 AND key = ANY(ARRAY(
        SELECT key FROM unnest(keys, leases) AS c (key, lease) WHERE lease < 0 OR outcome <= 0
    ));
    RETURN outcome;
END $$;
"""

HAS_SLOW_WRITE: Final = """
SELECT 1::bigint FROM pg_proc WHERE oid = to_regproc('kvtwist_write')
AND prosrc LIKE '%max(revision)%' AND pg_has_role(proowner, 'USAGE')
"""
"""The functions of 0.2.0 and 0.3.0 have the same results. But the first reads all versions of all
writers' rows, and the second can read all changes."""
REPLACE_WRITE: Final = f"SET LOCAL lock_timeout = '2s'; SET LOCAL synchronous_commit = off;{_WRITE}"

# One transaction. It makes the tables of format 1 if they are missing, and migrates them.
CREATE: Final = f"""
SET LOCAL lock_timeout = '2s';
CREATE TABLE IF NOT EXISTS kvtwist_revision (id int PRIMARY KEY, revision bigint NOT NULL);
ALTER TABLE kvtwist_revision ADD CONSTRAINT upgrade_this_gateway CHECK (false) NOT VALID;
CREATE TABLE IF NOT EXISTS kvtwist_lease (id bigint, seconds bigint, ends_at timestamptz);
CREATE TABLE IF NOT EXISTS kvtwist_entry (
    key bytea PRIMARY KEY,
    data bytea NOT NULL,
    revision bigint NOT NULL,
    lease bigint
);
CREATE INDEX IF NOT EXISTS kvtwist_entry_lease ON kvtwist_entry (lease) WHERE lease IS NOT NULL;
ALTER TABLE kvtwist_entry DROP CONSTRAINT IF EXISTS kvtwist_entry_lease_fkey;

DROP TABLE IF EXISTS kvtwist_expiry, kvtwist_writer, kvtwist_change, kvtwist_confirmed;
CREATE UNLOGGED TABLE kvtwist_confirmed (started timestamptz NOT NULL);
CREATE INDEX kvtwist_confirmed_started ON kvtwist_confirmed (started);
CREATE TABLE kvtwist_expiry (
    lease bigint PRIMARY KEY,
    seconds bigint NOT NULL,
    ends_at timestamptz NOT NULL
);
CREATE INDEX kvtwist_expiry_end ON kvtwist_expiry (ends_at);
INSERT INTO kvtwist_confirmed VALUES (pg_postmaster_start_time());
INSERT INTO kvtwist_expiry SELECT id, seconds, ends_at FROM kvtwist_lease;
DROP TABLE kvtwist_lease;
CREATE TABLE kvtwist_writer (id bigint PRIMARY KEY, revision bigint NOT NULL);
INSERT INTO kvtwist_writer SELECT 0, coalesce(max(revision), 0) FROM kvtwist_revision;
CREATE TABLE kvtwist_change (
    revision bigint NOT NULL,
    writer bigint NOT NULL,
    changes bytea NOT NULL,
    PRIMARY KEY (revision, writer)
);

CREATE OR REPLACE FUNCTION kvtwist_is_confirmed() RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF pg_is_in_recovery() THEN
        RETURN false;
    END IF;
    RETURN EXISTS (SELECT 1 FROM kvtwist_confirmed WHERE started = pg_postmaster_start_time());
END $$;
{_WRITE}
CREATE OR REPLACE FUNCTION kvtwist_complete() RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    latest bigint;
    idle bigint[];
    unused text;
BEGIN
    IF current_setting('transaction_read_only') = 'on' THEN
        RETURN (SELECT min(revision) FROM kvtwist_writer);
    END IF;
    -- Writers wait for the locks below, so they must not last until a disk has synced.
    unused := set_config('synchronous_commit', 'off', true);
    SELECT max(revision) INTO latest FROM kvtwist_writer;
    idle := ARRAY(SELECT id FROM kvtwist_writer FOR SHARE SKIP LOCKED);
    RETURN least(latest, (SELECT min(revision) FROM kvtwist_writer WHERE id <> ALL(idle)));
END $$;
"""
