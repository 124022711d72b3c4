"""A copy of some ranges that can be brought to one moment, without a log entry or a right to write.

1. Scan each partition, and note the revision and log time of its first page.
2. In a *round*, ask all leaders for the changes since then, and apply them.
3. If a round changes nothing, each partition was as in the copy when that round began. One round is
   enough for a single partition that says so. Otherwise repeat it.
4. After `PLAIN_ROUNDS`, have new writes wait (`kvtwist.node.requests.range_holds`). Safety does not
   depend on that.

A long scan has rounds between its pages, or other keys' writes could push its changes out of the
history. A partition that has lost them all the same is scanned again.

If the partitions share a log, a small scan says that it is of one moment, and needs no round.

A gateway reads the ranges from one moment of its engine.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Collection, Sequence
from itertools import count
from typing import Final

from kvtwist.client.connections.route import Route
from kvtwist.client.fanout.scan_pages import ask_for_pages
from kvtwist.client.kv.cursor import Position
from kvtwist.client.kv.scan import ScanArguments, items_of, runs_of, selected
from kvtwist.client.kv.snapshots.rounds import Mark, Rounds
from kvtwist.client.records import Item
from kvtwist.client.sending.retries import whole_ms
from kvtwist.core.state.scan import ITEM_BYTES
from kvtwist.errors import TooLarge, Unavailable
from kvtwist.runtime.gather import all_of
from kvtwist.wire.commands import ReadSnapshot
from kvtwist.wire.pages import ATOMIC, FORGOTTEN, MORE, WRITTEN, Page, Paged, range_arguments

PLAIN_ROUNDS: Final = 3
HELD_ROUNDS_MIN: Final = 5
"""So many are tried, however slow they are."""
CATCH_UP_ROUNDS_MAX: Final = 256
_EXPIRED: Final = 1 << 17
"""A flag of the client's own: keys of the copy have expired, and none was written."""


class RangeCopy:
    """A snapshot of some ranges, which is cheap to take again.

    Use one `refresh` at a time. After an error, the next one begins anew.

    :ivar bytes_max: over this `size_bytes`, `refresh` raises `TooLarge`.
    :ivar size_bytes: of the keys and values, with `ITEM_BYTES` for each.
    :ivar position: from where a watch misses nothing.
    """

    def __init__(self, rounds: Rounds, bytes_max: int) -> None:
        self._rounds = rounds
        self._view = rounds.view
        self._items: dict[int, dict[bytes, Item]] = {}
        self._marks: dict[int, Mark] = {}
        self._changes: dict[bytes, Item | None] = {}
        self._is_one_moment = False
        self.bytes_max = bytes_max
        self.size_bytes = 0
        self.position = Position()

    def items(self) -> list[Item]:
        """In the order of their keys. TTLs are those at which each key was last read."""
        return sorted([item for each in self._items.values() for item in each.values()])

    @property
    def revision(self) -> int | None:
        """If all keys are in one partition: later changes get higher versions than this."""
        return next(iter(self._marks.values())).revision if len(self._marks) == 1 else None

    def includes(self, key: bytes, version: int) -> bool:
        """Whether the last `refresh` came after this change of one of the copy's keys."""
        revision = self.revision
        if revision is None:
            revision = self._marks[self._view.runner.leaders.locate(key).number].revision
        return version <= revision

    async def refresh(self, is_atomic: bool = True) -> dict[bytes, Item | None]:
        """Bring it to a moment within this call. Returns the keys that may have changed since the
        last result, with ``None`` for those that are gone.

        :param is_atomic: if not, each partition may be of another moment, which is cheaper.
        """
        marks, self._marks = self._marks, {}
        with self._rounds.trace.naming():
            partition_map, numbers = await self._rounds.locate()
            if partition_map.engine:
                await self._read_gateway(marks)
            else:
                key_count = sum(map(len, self._items.values())) if marks else None
                self._is_one_moment = False
                await self._scan([each for each in numbers if each not in marks], marks)
                if not self._is_one_moment:
                    await self._converge(marks, is_atomic and len(numbers) > 1, key_count)
        self._marks = marks
        self.position.begin(partition_map.cluster_id, numbers)
        self.position.revisions = {number: mark.revision for number, mark in marks.items()}
        changes, self._changes = self._changes, {}
        return changes

    async def _converge(
        self, marks: dict[int, Mark], is_together: bool, key_count: int | None
    ) -> None:
        """:param key_count: if the copy was kept."""
        seconds, timeout_seconds = self._view.runner.seconds, self._view.timeout_seconds
        numbers, deadline = [*marks], seconds() + timeout_seconds
        hold = 0
        try:
            for tries in count(1):
                own = {number: marks[number] for number in numbers}
                pages = await self._rounds.read(own, tries == 1, key_count if tries == 1 else None)
                notes = await self._take(pages, marks)
                unsettled = [each for each in numbers if not _is_settled(notes[each], is_together)]
                if not unsettled:
                    break
                numbers = numbers if is_together else unsettled
                if tries < CATCH_UP_ROUNDS_MAX and any(each & MORE for each in notes.values()):
                    deadline = seconds() + timeout_seconds  # as for the pages of a scan
                    continue
                if tries > PLAIN_ROUNDS + HELD_ROUNDS_MIN and seconds() > deadline:
                    raise Unavailable(
                        f"the keys of the snapshot kept changing for {timeout_seconds:g} s, and it "
                        "is too slow"
                    )
                if tries >= PLAIN_ROUNDS:
                    hold = hold or 1 + int(self._view.random() * 2**53)
                    self._rounds.hold(hold, _only_expired(notes.values()))
        except GeneratorExit:  # the garbage collector must send nothing
            hold = 0
            raise
        finally:
            if hold:
                self._rounds.release(hold)
        if hold:  # the release leaves before the caller gets to work on the keys
            await self._view.runner.links.pause(0)

    async def _take(self, pages: dict[int, Page], marks: dict[int, Mark]) -> dict[int, int]:
        """Finish a round. Returns the flags of each partition; none if it has not changed."""
        notes = {}
        for number, page in pages.items():
            notes[number] = page.note
            if not page.note & FORGOTTEN:
                marks[number] = Mark(page.revision, page.time_ms)
                if self._apply(number, page):
                    notes[number] |= 0 if page.note & WRITTEN else _EXPIRED
                if not notes[number] & ~ATOMIC:
                    notes[number] = 0
        await self._scan([each for each in pages if notes[each] & FORGOTTEN], marks)
        return notes

    async def _scan(self, numbers: Sequence[int], marks: dict[int, Mark]) -> None:
        """Replace the items and the marks of these partitions."""
        for number in numbers:
            self._clear(number)
            marks.pop(number, None)
        view, wanted = self._view, self._rounds.wanted
        bounds: list[dict[int, bytes | None]] = [dict.fromkeys(numbers) for _ in wanted]
        while any(bounds):
            reading = (
                view.pages.read(
                    self._rounds.trace, view.timeout_seconds, each.page_arguments(), own
                )
                for each, own in zip(wanted, bounds, strict=True)
            )
            waves, first = await all_of(reading), dict[int, Mark]()
            for number, page in [pair for wave in waves for pair in wave.items()]:
                mark = Mark(page.revision, page.time_ms)
                first[number] = Mark(*map(min, mark, first.get(number, mark), strict=False))
                self._apply(number, page)
            self._is_one_moment = (
                len(waves) == 1
                and not marks
                and all(page.note & ATOMIC for page in waves[0].values())
            )
            marks |= first | marks
            bounds = [
                {n: p.next_key for n, p in wave.items() if p.next_key is not None} for wave in waves
            ]
            if any(bounds):
                await self._keep_up(numbers, marks)

    async def _keep_up(self, numbers: Sequence[int], marks: dict[int, Mark]) -> None:
        """Apply the changes so far. A partition that has forgotten some says so again later."""
        pages = await self._rounds.read({number: marks[number] for number in numbers}, False)
        for number, page in pages.items():
            if not page.note & FORGOTTEN:
                marks[number] = Mark(page.revision, page.time_ms)
                self._apply(number, page)

    async def _read_gateway(self, marks: dict[int, Mark]) -> None:
        calls, rounds = self._view.calls, self._rounds
        common = range_arguments(sorted(rounds.ranges, key=lambda each: each.start))
        common |= {"keys_only": rounds.keys_only, "bytes_max": self.bytes_max}

        async def ask(route: Route, numbers: Sequence[int], seconds: float) -> Sequence[Paged]:
            arguments = common | {"timeout_ms": whole_ms(seconds)}
            return await ask_for_pages(calls, route, ReadSnapshot, arguments, numbers, seconds)

        page = (await calls.ask_leaders([0], ask, self._view.timeout_seconds, rounds.trace))[0]
        self._clear(0)
        self._apply(0, page)
        marks[0] = Mark(page.revision, 0)

    def _clear(self, number: int) -> None:
        if items := self._items.pop(number, None):
            self.size_bytes -= sum(map(_size_bytes, items.values()))
            self._changes |= dict.fromkeys(items)

    def _apply(self, number: int, page: Page) -> bool:
        """Returns whether a key was new, had another version, or is gone."""
        if not page.keys:
            return False
        items, has_changed = self._items.setdefault(number, {}), False
        for item in items_of(page):
            old = items.pop(item.key, None)
            has_changed = has_changed or item.version != (old.version if old else 0)
            self._changes[item.key] = item if item.version else None
            if old:
                self.size_bytes -= _size_bytes(old)
            if item.version:
                items[item.key] = item
                self.size_bytes += _size_bytes(item)
        if self.size_bytes > self.bytes_max:
            raise TooLarge(
                f"a snapshot has at most {self.bytes_max:,} bytes, in which each key counts "
                f"{ITEM_BYTES} more: use a longer prefix, only keys, or no snapshot",
                limit=self.bytes_max,
            )
        return has_changed


async def snapshot(
    copy: RangeCopy, wanted: ScanArguments, position: Position
) -> AsyncGenerator[list[Item]]:
    """`kvtwist.client.kv.scan.scan` of one moment."""
    copy.position = position
    await copy.refresh()
    items = copy.items()
    del copy
    for run in runs_of(selected(reversed(items) if wanted.reverse else items, wanted)):
        yield run


def _is_settled(note: int, is_together: bool) -> bool:
    return not note or (not is_together and bool(note & ATOMIC))


def _only_expired(notes: Collection[int]) -> bool:
    return any(each & _EXPIRED for each in notes) and not any(each & WRITTEN for each in notes)


def _size_bytes(item: Item) -> int:
    return len(item.key) + len(item.value) + ITEM_BYTES
