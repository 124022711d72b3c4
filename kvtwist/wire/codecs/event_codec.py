"""Events of a node as JSON, in the answer to `kvtwist.wire.commands.ReadEvents`.

Each event is a list: its number, how many milliseconds ago it was, its kind and its fields.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Final

from kvtwist.core.events import Event, is_complete

EVENTS_BYTES_MAX: Final = 60_000
"""Some 400 events. Stock AMP can read an answer of this size."""


def write_events(events: Iterable[Event], now_seconds: float) -> bytes:
    """The JSON text of the first events: as many as an answer may have."""
    rows: list[bytes] = []
    size_bytes = 0
    for event in events:
        ago_ms = round((now_seconds - event.at_seconds) * 1000)
        item = [event.number, ago_ms, event.kind, event.fields]
        row = json.dumps(item, separators=(",", ":")).encode()
        size_bytes += len(row) + 1
        if rows and size_bytes >= EVENTS_BYTES_MAX:
            break
        rows.append(row)
    return b"[" + b",".join(rows) + b"]"


def read_events(data: bytes, node: str, now_seconds: float) -> list[Event]:
    """The events of *node*. One that lacks fields gets no kind, so that it is ignored like a new
    kind of a later release.

    :raises ValueError: when a node of another release, or one with a bug, has written the text.
    """
    events: list[Event] = []
    try:
        for number, ago_ms, kind, fields in json.loads(data):
            if not (type(number) is int and type(kind) is str and type(fields) is dict):
                raise ValueError("a value has the wrong type")
            known = kind if is_complete(kind, fields) else ""
            events.append(Event(number, now_seconds - ago_ms / 1000, node, known, fields))
    except (TypeError, ValueError, RecursionError) as error:
        raise ValueError(f"the events of {node} cannot be read: {error}") from error
    return events
