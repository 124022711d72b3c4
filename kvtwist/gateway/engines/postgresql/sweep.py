"""The statements that delete what has expired. The work of each has a bound.

``kvtwist_expiry`` is a queue in the order of ``ends_at``. A round takes the first leases that are
due, deletes a share of the entries of each, and puts them back:

=================== =========== =================================
the lease           ``seconds`` is due again
=================== =========== =================================
has more entries    0           at once, after all others
is empty            -1          in `SOON_SECONDS`
is still empty      -2          in `LATE_SECONDS`, and is deleted
=================== =========== =================================

So a large lease delays another by one round. An empty one stays, because a write that has found it
alive may not have committed yet.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from math import ceil
from typing import Final

from kvtwist.gateway.engines.postgresql import schema
from kvtwist.gateway.engines.postgresql.change_log import EXPIRY_OF_KEY

HISTORY_SECONDS: Final = 300
WRITER_SECONDS: Final = 60
"""The row of a gateway that has not written for so long is deleted. It makes a new one."""
SOON_SECONDS: Final = 3
LATE_SECONDS: Final = 60
LEASES_PER_ROUND: Final = 500
KEYS_PER_ROUND: Final = 20_000
"""Until a vacuum, each search in a lease passes the index entries of all keys that it has lost, and
during ``pg_dump`` their rows, too. So one search serves many writes."""
KEYS_PER_WRITE: Final = 500
OLD_CHANGES_PER_ROUND: Final = 10_000
STATEMENT_SECONDS: Final = 1.0
"""A batch shrinks if it takes longer, and otherwise grows if that leaves room."""
ROUND_SECONDS: Final = 10.0


class Batch:
    """How many rows one statement deletes. Rows can have any size, and a statement that is given up
    is undone, so it would never get further. Also, writes wait for it."""

    def __init__(self, rows_max: int) -> None:
        self.rows = self._rows_max = rows_max

    @contextmanager
    def timed(self) -> Iterator[None]:
        """Around a statement, whether it succeeds or not."""
        began = time.monotonic()
        try:
            yield
        finally:
            factor = STATEMENT_SECONDS / max(time.monotonic() - began, STATEMENT_SECONDS / 2)
            least = self._rows_max // 64  # the time of a slow commit does not depend on the rows
            self.rows = max(least, min(ceil(self.rows * factor), self._rows_max))


_NO_WAIT: Final = "FOR UPDATE SKIP LOCKED"
_OLDER_THAN: Final = "revision < (SELECT max(revision) FROM kvtwist_writer) - 1000000::bigint *"
_OF_LEASE: Final = "FROM kvtwist_entry WHERE lease BETWEEN x.lease AND x.lease ORDER BY lease"
"""With ``=`` the planner drops the order. If there are few leases, it then expects an early match
in the table, and only a setting that needs libpq 14 keeps it from reading all of it."""

TIDY: Final = f"""
SET LOCAL synchronous_commit = off;
DELETE FROM kvtwist_writer WHERE id IN (
    SELECT id FROM kvtwist_writer WHERE {_OLDER_THAN} {WRITER_SECONDS} {_NO_WAIT}
);
DELETE FROM kvtwist_change WHERE revision <= (SELECT max(revision) FROM (
    SELECT revision FROM kvtwist_change WHERE {_OLDER_THAN} {HISTORY_SECONDS}
    ORDER BY revision LIMIT {{rows}}
) AS old);
"""

END_LEASES: Final = f"""
WITH due AS (
    SELECT lease, seconds FROM kvtwist_expiry WHERE ends_at < now()
    ORDER BY ends_at LIMIT {LEASES_PER_ROUND} {_NO_WAIT}
), ended AS (
    UPDATE kvtwist_expiry SET seconds = 0
    WHERE lease = ANY(ARRAY(SELECT lease FROM due WHERE seconds > 0))
) SELECT lease, {schema.NO_SYNC} FROM due
"""
"""Returns the leases of a round."""

FIND_KEYS: Final = f"""
SELECT key FROM unnest($1) AS x (lease), LATERAL (SELECT key {_OF_LEASE} LIMIT $2) AS found
"""
"""Takes leases, and the share of each."""

DELETE_KEYS: Final = f"""
WITH writer AS (SELECT 1 FROM kvtwist_writer WHERE id = $1 FOR UPDATE), ended AS (
    SELECT key FROM kvtwist_entry e WHERE EXISTS (TABLE writer) AND key = ANY($2)
    AND (SELECT seconds <= 0 FROM kvtwist_expiry WHERE lease = e.lease) ORDER BY key {_NO_WAIT}
) SELECT CASE WHEN NOT EXISTS (TABLE writer) THEN {schema.NO_WRITER}
    WHEN count(*) = 0 THEN {schema.FAILED}
    ELSE kvtwist_write(
        $1, array_agg(key), array_agg({schema.NO_CONDITION}::bigint), array_agg(NULL::bytea),
        array_agg(''::bytea), array_agg({schema.DELETE}::bigint), '{{}}',
        string_agg({EXPIRY_OF_KEY}, '')
    ) END
FROM ended HAVING {schema.SYNC}
"""
"""A write of those keys that are still in an ended lease, and that nobody has locked. So no client
or other gateway can make it wait or fail. Like each write, it locks its gateway's row first."""

PUT_BACK: Final = f"""
WITH taken AS (
    SELECT lease, (SELECT lease {_OF_LEASE} LIMIT 1) IS NULL AS is_empty, seconds = -2 AS is_old
    FROM kvtwist_expiry x WHERE lease = ANY($1) AND seconds <= 0
    AND now() - ends_at > interval '0' {_NO_WAIT}
), deleted AS (
    DELETE FROM kvtwist_expiry
    WHERE lease = ANY(ARRAY(SELECT lease FROM taken WHERE is_empty AND is_old))
), emptied AS (
    UPDATE kvtwist_expiry SET seconds = seconds - 1, ends_at = now()
        + CASE seconds WHEN 0 THEN {SOON_SECONDS} ELSE {LATE_SECONDS} END * interval '1 s'
    WHERE lease = ANY(ARRAY(SELECT lease FROM taken WHERE is_empty AND NOT is_old))
), unfinished AS (
    UPDATE kvtwist_expiry SET seconds = 0, ends_at = now()
    WHERE lease = ANY(ARRAY(SELECT lease FROM taken WHERE NOT is_empty))
) SELECT count(*) FILTER (WHERE is_empty), {schema.NO_SYNC} FROM taken
"""
"""Returns how many are empty. It leaves those that another gateway has put back, by a condition
that cannot use the index of ``ends_at``: that would lead through all leases that are due."""
