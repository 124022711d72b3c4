"""Two equal scans miss a key that has come and gone between them. Up to release 0.3.0, only a watch
can tell."""

from __future__ import annotations

from typing import Final

from kvtwist.core.state.changes import PUT
from kvtwist.core.state.range_changes import is_in
from kvtwist.errors import Refused, Unavailable
from kvtwist.kv.snapshots.rounds import Rounds
from kvtwist.wire.commands import STALE, Watch

WAIT_MS: Final = 100
"""A node answers a stale watch at once. A gateway waits for a change."""
_REVISION_MASK: Final = (1 << 62) - 1
"""A gateway marks its revisions."""


async def was_written(rounds: Rounds, number: int, after: int, until: int) -> bool:
    """Whether a key of the ranges may have been put between two revisions of a partition."""
    view = rounds.view
    deadline = view.runner.seconds() + view.timeout_seconds
    for prefix in dict.fromkeys([each.prefix for each in rounds.wanted]):
        arguments = {"watched": [number], "prefix": prefix, "consistency": STALE}
        revision = after
        while revision & _REVISION_MASK < until:
            asked = arguments | {"revisions": [revision], "timeout_ms": WAIT_MS}
            seconds = deadline - view.runner.seconds()
            try:
                _, answer = await view.calls.ask_leader(number, Watch, asked, seconds)
            except Refused:  # it keeps no history
                return True
            changes = zip(answer["versions"], answer["kinds"], answer["keys"], strict=False)
            if not answer["revisions"] or any(
                after < version and kind == PUT and is_in(rounds.ranges, key)
                for version, kind, key in changes
            ):
                return True
            if view.runner.seconds() > deadline:
                raise Unavailable(f"the changes of partition {number} did not come in time")
            revision = answer["revisions"][0]
    return False
