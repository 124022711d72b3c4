"""``kvcli events``: what has happened in the cluster, in plain sentences."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from datetime import datetime
from functools import partial
from typing import Any, Final

from twisted.internet.task import deferLater

from kvtwist.cli.cluster.ring import no_cluster
from kvtwist.cli.cluster.survey import survey_of
from kvtwist.cli.exit_codes import EXIT_OK
from kvtwist.cli.probe import probe
from kvtwist.cli.show import Printer
from kvtwist.client import Client
from kvtwist.core.address import parse_addresses
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.cluster.target import Target
from kvtwist.core.timeline import TimelineItem, TimelineLines
from kvtwist.wire.event_reader import EventReader

LOOK_SECONDS: Final = 0.25


async def events(
    client: Client,
    printer: Printer,
    peers: str,
    follow: bool,
    with_details: bool,
    reactor: Any,
    wall_seconds: Callable[[], float],
) -> int:
    """Print what the nodes still know, then, with *follow*, what happens."""
    survey = survey_of(client)
    await survey.ask_status(parse_addresses(peers))
    if survey.partition_map is None:
        raise no_cluster(survey)
    partition_map = survey.partition_map
    timeline = TimelineLines((member.name for member in partition_map.members), with_keys=True)
    reader = EventReader(reactor, partial(probe, client), timeline.add)
    try:
        await reader.start(partition_map.members)
        _report_missing(printer, partition_map, reader.problems)
        is_end = True
        while True:
            now_seconds = reactor.seconds()
            offset_seconds = wall_seconds() - now_seconds
            _print(printer, timeline.take(now_seconds, is_end), offset_seconds, with_details)
            if not follow:
                return EXIT_OK
            is_end = False
            await deferLater(reactor, LOOK_SECONDS, lambda: None)
    finally:
        reader.stop()


def _report_missing(
    printer: Printer, partition_map: PartitionMap, problems: dict[Target, str]
) -> None:
    for member in partition_map.members:
        if member in problems:
            printer.error(f"the events of {member.name} are missing: {problems[member]}")


def _print(
    printer: Printer, items: Iterable[TimelineItem], offset_seconds: float, with_details: bool
) -> None:
    for item in items:
        when = datetime.fromtimestamp(item.at_seconds + offset_seconds).astimezone()
        if printer.as_json:
            printer.object({"time": when.isoformat(timespec="milliseconds"), **_fields(item)})
            continue
        took = f" ({item.took_seconds:.1f} s)" if item.took_seconds >= 0.05 else ""
        printer.line(f"{when:%Y-%m-%d %H:%M:%S}  {item.text}{took}")
        for detail in item.details if with_details else ():
            printer.line(f"{'':21}  {detail}")
    printer.flush()


def _fields(item: TimelineItem) -> dict[str, Any]:
    fields = item._asdict()
    del fields["at_seconds"], fields["why"]  # only what a person does has a reason
    facts = fields.pop("facts")
    return fields | dict(facts)
