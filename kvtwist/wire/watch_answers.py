"""The changes in an answer to `kvtwist.wire.commands.Watch`."""

from __future__ import annotations

from kvtwist.core.state.changes import DELETED, EXPIRED, PUT, Change
from kvtwist.errors import OutcomeUnknown
from kvtwist.wire.amp.codec import Values


def watch_answer(changes: list[Change], reached: dict[int, int], forgotten: list[int]) -> Values:
    """:param reached: by partition, the revision after these changes."""
    return {
        "watched": [*reached],
        "revisions": [*reached.values()],
        "forgotten": forgotten,
        "versions": [version for version, _, _, _ in changes],
        "kinds": [kind for _, kind, _, _ in changes],
        "keys": [key for _, _, key, _ in changes],
        "values": [value for _, _, _, value in changes],
    }


def changes_of(answer: Values) -> list[Change]:
    """:raises OutcomeUnknown: when the lists in the answer do not fit together."""
    columns = answer["versions"], answer["kinds"], answer["keys"], answer["values"]
    if len({*map(len, columns)}) > 1 or not {PUT, DELETED, EXPIRED} >= {*answer["kinds"]}:
        raise OutcomeUnknown("the node's answer contradicts itself: its changes are not whole")
    return [*zip(*columns, strict=True)]
