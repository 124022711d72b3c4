"""Asks all leaders what has changed in some ranges, and has them hold writers."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from kvtwist.client.connections.route import Route
from kvtwist.client.fanout.scan_pages import ask_for_pages
from kvtwist.client.kv.scan import ScanArguments, partitions_of
from kvtwist.client.kv.view import View
from kvtwist.client.sending.tracing import Trace
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.state.scan import KeyRange
from kvtwist.wire.amp.arguments import NATURAL_MAX
from kvtwist.wire.commands import HoldRanges, ReadChanges
from kvtwist.wire.pages import FORGOTTEN, MORE, Page, Paged, range_arguments

CHANGES_PER_PAGE: Final = 4000
CHANGES_PER_KEY: Final = 100
"""A node passes over so many changes of other keys in the time that a scan takes."""


class Mark(NamedTuple):
    """Up to where the changes of a partition are known."""

    revision: int
    time_ms: int


NOWHERE: Final = Mark(NATURAL_MAX, 0)


class Rounds:
    """Reads the changes of disjoint ranges. Of *wanted*, only the keys and ``keys_only`` count."""

    def __init__(self, view: View, trace: Trace, wanted: Sequence[ScanArguments]) -> None:
        self.view = view
        self.trace = trace
        self.wanted = wanted
        self.ranges = [KeyRange(each.start, each.end) for each in wanted]
        self.keys_only = wanted[0].keys_only

    async def locate(self) -> tuple[PartitionMap, list[int]]:
        """The map, and the partitions that can have such keys."""
        found = await self.view.runner.topology(self.view.timeout_seconds)
        count = found.settings.partitions
        return found, sorted({n for each in self.wanted for n in partitions_of(each.prefix, count)})

    async def read(
        self, marks: Mapping[int, Mark], advances: bool, key_count: int | None = None
    ) -> dict[int, Page]:
        """The changes after *marks*, by partition.

        :param key_count: of the ranges, if *marks* may be so old that a scan is cheaper.
        """
        common = range_arguments(self.ranges) | {"keys_only": self.keys_only, "advances": advances}
        if key_count is not None:
            common["changes_max"] = CHANGES_PER_PAGE + CHANGES_PER_KEY * key_count // len(marks)

        async def ask(route: Route, numbers: Sequence[int], seconds: float) -> Sequence[Paged]:
            revisions, times = zip(*[marks[number] for number in numbers], strict=True)
            arguments = common | {"revisions": revisions, "times": times}
            return await ask_for_pages(calls, route, ReadChanges, arguments, numbers, seconds)

        calls = self.view.calls
        return await calls.ask_leaders([*marks], ask, self.view.timeout_seconds, self.trace)

    def hold(self, id: int, stops_time: bool) -> None:
        """Make writers wait at all nodes, since any may coordinate a transaction on the keys."""
        self._tell_all(id, self.ranges, stops_time)

    def release(self, id: int) -> None:
        self._tell_all(id, (), False)

    def _tell_all(self, id: int, ranges: Sequence[KeyRange], stops_time: bool) -> None:
        runner = self.view.runner
        arguments = range_arguments(ranges) | {"hold": id, "stops_time": stops_time}
        leaders = () if runner.links.is_stopped else runner.leaders.partitions
        for route in dict.fromkeys([each.leader for each in leaders]):
            if route.connection is not None:
                route.connection.send_one_way(HoldRanges, arguments)


class ChangeProbe:
    """Tells whether keys have changed, without reading those that have not."""

    def __init__(self, rounds: Rounds) -> None:
        self._rounds = rounds
        self._marks: dict[int, Mark] = {}

    async def has_changed(self, key_count: int) -> bool | None:
        """Since the last call. ``None`` if that is unknown: at the first call, after an error,
        through a gateway, and when a node has forgotten it.

        :param key_count: the caller can read so many keys instead, if that is cheaper.
        """
        partition_map, numbers = await self._rounds.locate()
        if partition_map.engine:
            return None
        marks, self._marks = self._marks or dict.fromkeys(numbers, NOWHERE), {}
        has_changed, is_known = False, True
        while numbers:
            pages = await self._rounds.read(
                {each: marks[each] for each in numbers}, True, key_count
            )
            has_changed = has_changed or any(page.keys for page in pages.values())
            numbers = [number for number, page in pages.items() if page.note & MORE]
            for number, page in pages.items():
                is_known = is_known and not page.note & FORGOTTEN
                marks[number] = Mark(page.revision, page.time_ms)
            if has_changed:  # which skips the rest
                marks |= dict.fromkeys(numbers, NOWHERE)
        self._marks = marks
        return has_changed or (False if is_known else None)
