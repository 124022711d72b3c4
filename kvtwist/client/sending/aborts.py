"""The request that keeps a write from being applied later, unless it has been applied already.

An *abort* has the request id of that write, and a condition that is always false. The session
answers both like the first one that arrives.
"""

from __future__ import annotations

from kvtwist.client.sending.request import Request
from kvtwist.core.state.operations import VersionCondition
from kvtwist.core.state.records import ABSENT, EXISTS
from kvtwist.wire.amp.codec import Values


def false_conditions(key: bytes) -> tuple[VersionCondition, ...]:
    """Return conditions of which exactly one fails."""
    return VersionCondition(key, ABSENT), VersionCondition(key, EXISTS)


class Abort(Request):
    """The abort of an abandoned write. It ignores its answer, which may be that of the write."""

    def answered(self, answer: Values) -> None:
        super().answered(answer | {"outcomes": (), "failures": ()})
