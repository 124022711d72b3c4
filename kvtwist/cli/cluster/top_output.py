"""Prints a sample of ``kvcli top``: as tables, as a live screen, or as JSON."""

from __future__ import annotations

import shutil
import sys
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

from kvtwist.cli.show import Printer, counted, field_of, harmless, json_of, table
from kvtwist.core.status.busiest import Load, Name, ranked
from kvtwist.wire.codecs.load_codec import KEY_BYTES_MAX, Caller, Sample

_RATES: Final = ("REQUESTS/S", "BYTES IN/S", "BYTES OUT/S")
_CLEAR: Final = "\x1b[H\x1b[J"
_FRAME_LINES: Final = 8
"""The lines for the summary, the heads of three tables with a gap before each, and the cursor."""


class View(NamedTuple):
    """The options of ``kvcli top``.

    :ivar order: one of `kvtwist.core.status.busiest.ORDERS`.
    :ivar seconds: of one sample.
    :ivar all_callers: show only callers, but all that are connected, with their certificates.
    """

    order: str = "requests"
    limit: int = 10
    seconds: float = 2.0
    all_callers: bool = False
    is_live: bool = False


def show(
    printer: Printer, view: View, rates: Sample, nodes: Sequence[str], missing: Mapping[str, str]
) -> None:
    """:param missing: why a node is not among *nodes*, by its name."""
    notes = [f"the load of {name} is missing: {why}" for name, why in missing.items()]
    if printer.as_json:
        printer.object(_as_object(view, rates) | {"nodes": [*nodes], "missing": {**missing}})
    elif view.is_live and sys.stdout.isatty():
        columns, height = shutil.get_terminal_size()
        rows = max(1, (height - _FRAME_LINES - len(notes)) // 3)
        summary, *tables = _lines(view._replace(limit=min(view.limit, rows)), rates, len(nodes))
        sys.stdout.write(_CLEAR)
        for line in (summary, *notes, *tables):
            printer.line(harmless(line)[:columns])
        notes = []
    else:
        for line in _lines(view, rates, len(nodes)) + [""] * view.is_live:
            printer.line(line)
    printer.flush()
    for note in notes:
        printer.error(note)


def _busiest(loads: Mapping[Name, Load], view: View) -> list[tuple[Name, Load]]:
    return [each for each in ranked(loads, view.order) if any(each[1])][: view.limit]


def _callers(view: View, rates: Sample) -> list[tuple[Caller, Load]]:
    return ranked(rates.callers, view.order) if view.all_callers else _busiest(rates.callers, view)


def _lines(view: View, rates: Sample, node_count: int) -> list[str]:
    requests, bytes_in, bytes_out = _cells(rates.total)
    summary = (
        f"{requests} requests/s, {bytes_in} bytes/s in, {bytes_out} out "
        f"({counted(node_count, 'node')}, {rates.seconds:.1f} s)"
    )
    if view.all_callers:
        head = ("CALLER", "ADDRESS", "LIBRARY", "SERIAL", "EXPIRES", "CONNECTIONS", _RATES[0])
        rows = [
            (
                *_names(each),
                field_of(each.serial.encode()) or "-",
                (_expiry(each) or "-")[:10],
                f"{rates.connections.get(each, 0):,}",
                _cells(load)[0],
            )
            for each, load in _callers(view, rates)
        ]
        return [summary, "", *table(head, rows)]
    callers = [(*_cells(load), *_names(each)) for each, load in _callers(view, rates)]
    keys = [
        (*_cells(load), kind, field_of(key[:KEY_BYTES_MAX]) + _ending(kind, key))
        for (kind, key), load in _busiest(rates.keys, view)
    ]
    partitions = [(*_cells(load), str(each)) for each, load in _busiest(rates.partitions, view)]
    return [
        summary,
        *("", *table((*_RATES, "CALLER", "ADDRESS", "LIBRARY"), callers)),
        *("", *table((*_RATES, "KIND", "KEY"), keys)),
        *("", *table((*_RATES, "PARTITION"), partitions)),
    ]


def _ending(kind: str, key: bytes) -> str:
    return "..." * (len(key) > KEY_BYTES_MAX) + "*" * (kind != "key")


def _cells(load: Load) -> list[str]:
    return [f"{each:.2g}" if 0 < each < 10 else f"{each:,.0f}" for each in load]


def _names(caller: Caller) -> list[str]:
    texts = caller.name or "-", caller.address, caller.library or "unknown"
    return [field_of(each[:80].encode(errors="replace")) for each in texts]


def _expiry(caller: Caller) -> str | None:
    return datetime.fromtimestamp(caller.end_seconds, UTC).isoformat() if caller.serial else None


def _as_object(view: View, rates: Sample) -> dict[str, Any]:
    callers = [
        {
            "name": each.name or None,
            "address": each.address,
            "library": each.library or None,
            "serial": each.serial or None,
            "expires": _expiry(each),
            "connections": rates.connections.get(each, 0),
            **_fields(load),
        }
        for each, load in _callers(view, rates)
    ]
    keys = [
        {
            "kind": kind,
            **json_of("key", key[:KEY_BYTES_MAX]),
            "is_cut": len(key) > KEY_BYTES_MAX,
            **_fields(load),
        }
        for (kind, key), load in _busiest(rates.keys, view)
    ]
    partitions = [
        {"partition": each, **_fields(load)} for each, load in _busiest(rates.partitions, view)
    ]
    tables = {"callers": callers, "keys": keys, "partitions": partitions}
    return {"seconds": rates.seconds, **_fields(rates.total), **tables}


def _fields(load: Load) -> dict[str, float]:
    return {f"{name}_per_second": round(rate, 2) for name, rate in load._asdict().items()}
