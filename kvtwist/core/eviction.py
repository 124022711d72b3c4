"""Decides which evictable keys of a partition go, so that they stay within its share of a bound.

Rule 1: only keys under `EVICTABLE_PREFIX` are ever listed, and so only they become victims.
Rule 2: the oldest writes go first. Small values go last while they take under a quarter of the
    share, and a value that is larger than the share goes at once.
Rule 3: a victim is deleted on condition of its version. So an `Inventory` may be wrong, or get
    lost, without harm: that only costs hits, or room.
Rule 4: an inventory lists only as many of the oldest keys as its memory allows. Of the others it
    knows an upper bound of their size, which a `Survey` makes exact again.

`kvtwist.node.eviction` is the shell.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Container, Iterable
from typing import Final, NamedTuple, TypeAlias

EVICTABLE_PREFIX: Final = b"kvtwist-evictable:"
"""It is no option, so that no mistake in a node's options can delete other data."""
SMALL_BYTES: Final = 256
"""Values up to this size are often locks and counters."""
SMALL_PART: Final = 0.25
LISTING_BYTES: Final = 256
"""The memory that an inventory needs for a key, without the key itself."""
SCAN_ABOVE_PART: Final = 0.8
"""Below this part of the share, no victim is needed soon, and a wrong size does no harm."""
REFUSE_ABOVE_PART: Final = 1.2
UNCERTAIN_PART: Final = 0.25
"""So much of the share may be counted, although it has been overwritten, deleted or has expired.
More would evict keys well below the bound, and less would scan more often."""

Stored: TypeAlias = tuple[int, bytes, int]
"""The version of a record, its key, and the size of its value."""


class EvictionFigures(NamedTuple):
    """What a node reports.

    :ivar bytes_max: the bound for the whole cluster, as this node applies it.
    :ivar size_bytes: in the partitions that it leads, as of their last scans and the writes since.
        After its start, a node may count nothing until it has seen an evictable write.
    :ivar evicted_keys: since the node has started.
    :ivar oversized_keys: those of them whose value was larger than its partition's share.
    """

    bytes_max: int
    size_bytes: int
    evicted_keys: int
    oversized_keys: int


class NoBound(NamedTuple):
    """What a node reports that could evict, but has no bound.

    :ivar has_seen_keys: whether it has applied a change of an evictable key since it started.
    """

    has_seen_keys: bool


class Sizes(NamedTuple):
    """The limits of one partition.

    :ivar share_bytes: for its evictable keys.
    :ivar record_bytes: what a record counts besides its key and value.
    :ivar memory_bytes: for the listed keys of each `_Tier`.
    """

    share_bytes: int
    record_bytes: int
    memory_bytes: int

    def of(self, key: bytes, value_bytes: int) -> int:
        return len(key) + value_bytes + self.record_bytes

    def is_oversized(self, key: bytes, value_bytes: int) -> bool:
        return self.of(key, value_bytes) > self.share_bytes


class _Tier:
    """The keys with small values, those with large ones, or those that are over the share.

    :ivar listed: the version and size of the oldest keys, the oldest first.
    :ivar size_bytes: of all keys, listed or not.
    :ivar is_complete: whether all keys are listed. If not, no newer key may be.
    """

    def __init__(self, memory_bytes: int) -> None:
        self.listed: OrderedDict[bytes, tuple[int, int]] = OrderedDict()
        self.free_bytes = memory_bytes
        self.size_bytes = 0
        self.is_complete = True

    def add(self, key: bytes, version: int, size_bytes: int) -> None:
        self.is_complete = self.is_complete and self.free_bytes > 0
        if self.is_complete:
            self.put_back(key, version, size_bytes)
        else:
            self.size_bytes += size_bytes

    def put_back(self, key: bytes, version: int, size_bytes: int) -> None:
        self.listed[key] = version, size_bytes
        self.free_bytes -= LISTING_BYTES + len(key)
        self.size_bytes += size_bytes

    def remove(self, key: bytes) -> tuple[int, int]:
        version, size_bytes = self.listed.pop(key)
        self.free_bytes += LISTING_BYTES + len(key)
        self.size_bytes -= size_bytes
        return version, size_bytes

    def oldest(self, is_spared: Callable[[bytes], bool]) -> tuple[int, bytes] | None:
        for key, (version, _) in self.listed.items():
            if not is_spared(key):
                return version, key
        return None


_SMALL, _LARGE, _OVERSIZED = range(3)


def _tier_of(sizes: Sizes, key: bytes, value_bytes: int) -> int:
    if sizes.is_oversized(key, value_bytes):
        return _OVERSIZED
    return _SMALL if value_bytes <= SMALL_BYTES else _LARGE


class Survey:
    """Collects a scan of a partition's prefix: the size of all records, and the oldest ones.

    The scan need not be a snapshot. It counts only the records up to *revision*, and the inventory
    reports each later change.
    """

    def __init__(self, sizes: Sizes, revision: int) -> None:
        self._sizes = sizes
        self._revision = revision
        self._oldest: list[list[Stored]] = [[], [], []]
        self._memory_bytes = [0, 0, 0]
        self._size_bytes = [0, 0, 0]
        self._versions_max = [revision] * 3  # of those that may be listed
        self._changes: dict[bytes, tuple[int, int | None]] = {}
        self._changes_bytes = 0
        self._unnoted_bytes = [0, 0, 0]

    def add(self, records: Iterable[Stored]) -> None:
        """Take a page of the scan."""
        sizes = self._sizes
        for record in records:
            version, key, value_bytes = record
            if version <= self._revision and key.startswith(EVICTABLE_PREFIX):
                tier = _tier_of(sizes, key, value_bytes)
                self._size_bytes[tier] += sizes.of(key, value_bytes)
                if version <= self._versions_max[tier]:
                    self._oldest[tier].append(record)
                    self._memory_bytes[tier] += LISTING_BYTES + len(key)
        for tier, memory_bytes in enumerate(self._memory_bytes):
            if memory_bytes > 2 * sizes.memory_bytes:
                self._drop_newest(tier)

    def _drop_newest(self, tier: int) -> None:
        oldest = self._oldest[tier]
        oldest.sort()
        while len(oldest) > 1 and self._memory_bytes[tier] > self._sizes.memory_bytes:
            version, key, _ = oldest.pop()
            self._memory_bytes[tier] -= LISTING_BYTES + len(key)
            self._versions_max[tier] = version - 1

    def note(self, version: int, key: bytes, value_bytes: int | None) -> None:
        """Remember a change, or only its size once the memory for changes is used up."""
        if self._changes.pop(key, None) is None:
            self._changes_bytes += LISTING_BYTES + len(key)
            if self._changes_bytes > 2 * self._sizes.memory_bytes:
                if value_bytes is not None:
                    tier = _tier_of(self._sizes, key, value_bytes)
                    self._unnoted_bytes[tier] += self._sizes.of(key, value_bytes)
                return
        self._changes[key] = version, value_bytes

    def tiers(self, gone: Container[bytes]) -> list[_Tier]:
        """Return the present keys, without those that are being evicted."""
        sizes, tiers = self._sizes, []
        for number, oldest in enumerate(self._oldest):
            self._drop_newest(number)
            tiers.append(tier := _Tier(sizes.memory_bytes))
            unlisted_bytes = self._size_bytes[number] + self._unnoted_bytes[number]
            for version, key, value_bytes in oldest:
                unlisted_bytes -= (size_bytes := sizes.of(key, value_bytes))
                if key not in self._changes and key not in gone:
                    tier.put_back(key, version, size_bytes)
            tier.size_bytes += unlisted_bytes
            tier.is_complete = not unlisted_bytes
        for key, (version, new_bytes) in self._changes.items():
            if new_bytes is not None and key not in gone:
                tiers[_tier_of(sizes, key, new_bytes)].add(key, version, sizes.of(key, new_bytes))
        return tiers


class Inventory:
    """The evictable keys of one partition, as far as its leader knows them.

    The caller reports each applied change of such a key with `note`, and each that it proposes
    with `expect`.

    :param assumed_bytes: their size until the first scan has ended.

    :ivar victims: the tier, version and size of each key whose delete is proposed.
    :ivar survey: of the scan that is running.
    """

    def __init__(self, sizes: Sizes, assumed_bytes: int) -> None:
        self.sizes = sizes
        self._tiers = [_Tier(sizes.memory_bytes) for _ in range(3)]
        self._tiers[_LARGE].size_bytes = assumed_bytes
        for each in self._tiers:
            each.is_complete = False
        self.victims: dict[bytes, tuple[int, int, int]] = {}
        self.survey: Survey | None = None
        self.was_scanned = False
        self._has_changed = True  # since the last scan began
        self._uncertain_bytes = 0
        self._expected: OrderedDict[bytes, tuple[int, int]] = OrderedDict()  # log index and growth
        self._expected_bytes = 0
        self._expected_oversized: set[bytes] = set()

    @property
    def size_bytes(self) -> int:
        """An upper bound, without the victims."""
        small, large, oversized = self._tiers
        return small.size_bytes + large.size_bytes + oversized.size_bytes

    @property
    def projected_bytes(self) -> int:
        """The size after the proposed writes, without the values that go at once."""
        small, large, _ = self._tiers
        return small.size_bytes + large.size_bytes + self._expected_bytes

    def note(self, version: int, key: bytes, value_bytes: int | None) -> None:
        """Take an applied change. ``None`` means that the key is gone."""
        self._has_changed = True
        self.victims.pop(key, None)
        self._expected_bytes -= self._expected.pop(key, (0, 0))[1]
        self._expected_oversized.discard(key)
        for tier in self._tiers:
            if key in tier.listed:
                tier.remove(key)
        if value_bytes is not None and key.startswith(EVICTABLE_PREFIX):
            tier = self._tiers[_tier_of(self.sizes, key, value_bytes)]
            tier.add(key, version, size_bytes := self.sizes.of(key, value_bytes))
            self._uncertain_bytes += 0 if tier.is_complete else size_bytes
        if self.survey is not None and key.startswith(EVICTABLE_PREFIX):
            self.survey.note(version, key, value_bytes)

    def growth(self, key: bytes, value_bytes: int) -> int:
        """Return what a write of *key* would add to `projected_bytes`."""
        if self.sizes.is_oversized(key, value_bytes):
            return 0
        return max(0, self.sizes.of(key, value_bytes) - self._counted_bytes(key))

    def _counted_bytes(self, key: bytes) -> int:
        """Return the part of `projected_bytes` that is known to be that of *key*."""
        small, large, _ = self._tiers
        listed = small.listed.get(key) or large.listed.get(key) or (0, 0)
        return listed[1] + self._expected.get(key, (0, 0))[1]

    def expect(self, key: bytes, value_bytes: int, index: int) -> None:
        """Count a write that is about to get *index* in the log."""
        growth = self.growth(key, value_bytes)
        self._expected[key] = index, growth + self._expected.pop(key, (0, 0))[1]
        self._expected_bytes += growth
        if self.sizes.is_oversized(key, value_bytes):
            self._expected_oversized.add(key)

    def forget_expected(self, applied_index: int, locked: Container[bytes]) -> None:
        """Forget the expected writes that have ended without a change.

        A transaction changes its *locked* keys only in a later entry.
        """
        while self._expected and next(iter(self._expected.values()))[0] <= applied_index:
            key, (_, growth) = self._expected.popitem(last=False)
            if key in locked:
                self._expected[key] = applied_index + 1, growth
            else:
                self._expected_bytes -= growth
                self._expected_oversized.discard(key)

    def must_refuse(self, growth: int, keys: Iterable[bytes]) -> bool:
        """Whether a write of *keys* with this `growth` has outrun the trims.

        A partition with little else to evict takes any write, so that each can succeed at last.
        """
        share_bytes, projected = self.sizes.share_bytes, self.projected_bytes
        if not growth or projected + growth <= REFUSE_ABOVE_PART * share_bytes:
            return False
        return projected - sum(map(self._counted_bytes, keys)) > SMALL_PART * share_bytes

    @property
    def has_oversized(self) -> bool:
        """Whether a value over the share is being written, or has yet to be deleted."""
        is_victim = any(each[0] == _OVERSIZED for each in self.victims.values())
        return is_victim or bool(self._tiers[_OVERSIZED].listed or self._expected_oversized)

    def needs_trim(self, growth: int = 0) -> bool:
        is_over = self.projected_bytes + growth > self.sizes.share_bytes
        return is_over or bool(self._tiers[_OVERSIZED].listed)

    def take_victims(
        self, wanted_bytes: int, count_max: int, is_in_use: Callable[[bytes], bool]
    ) -> list[tuple[bytes, int]]:
        """Choose keys until `projected_bytes` is at most *wanted_bytes*, and return their versions.

        There are fewer if a scan must first find more. Keys that are being written stay.
        """

        def is_spared(key: bytes) -> bool:
            return key in self._expected or is_in_use(key)

        taken: list[tuple[bytes, int]] = []
        while len(taken) < count_max and (chosen := self._choose(wanted_bytes, is_spared)):
            tier, key = chosen
            version, size_bytes = self._tiers[tier].remove(key)
            self.victims[key] = tier, version, size_bytes
            taken.append((key, version))
        return taken

    def _choose(
        self, wanted_bytes: int, is_spared: Callable[[bytes], bool]
    ) -> tuple[int, bytes] | None:
        """Return the tier and the key of the next victim."""
        small, _, oversized = self._tiers
        if found := oversized.oldest(is_spared):
            return _OVERSIZED, found[1]
        if self.projected_bytes <= wanted_bytes:
            return None
        spares_small = small.size_bytes < SMALL_PART * self.sizes.share_bytes
        tiers = (_LARGE,) if spares_small else (_LARGE, _SMALL)
        heads = []
        for at in tiers:
            if head := self._tiers[at].oldest(is_spared):
                heads.append((*head, at))
            elif not self._tiers[at].is_complete:
                return None  # an older key may be among those that only a scan can find
        if not heads:
            return None
        _, key, tier = min(heads)
        return tier, key

    def is_oversized(self, victim: bytes) -> bool:
        return self.victims[victim][0] == _OVERSIZED

    def put_back(self, victims: Iterable[tuple[bytes, int]], changed: Container[bytes]) -> None:
        """List *victims* again that were not deleted, unless they are *changed* or gone."""
        self._has_changed = True
        for key, version in reversed([*victims]):
            if key in self.victims and self.victims[key][1] == version:
                tier, _, size_bytes = self.victims.pop(key)
                if key not in changed:
                    self._tiers[tier].put_back(key, version, size_bytes)
                    self._tiers[tier].listed.move_to_end(key, last=False)

    @property
    def needs_scan(self) -> bool:
        """Whether the size is too uncertain, or the listed victims will soon run out."""
        share_bytes, (small, large, oversized) = self.sizes.share_bytes, self._tiers
        if self.survey is not None or not self._has_changed:
            return False
        if not self.was_scanned or not (oversized.is_complete or oversized.listed):
            return True
        if self.projected_bytes <= SCAN_ABOVE_PART * share_bytes:
            return False
        needed = (large, small) if small.size_bytes >= SMALL_PART * share_bytes else (large,)
        spent_bytes = self.sizes.memory_bytes * 2 // 3
        is_short = any(not each.is_complete and each.free_bytes > spent_bytes for each in needed)
        return is_short or self._uncertain_bytes > UNCERTAIN_PART * share_bytes

    def begin_scan(self, revision: int) -> Survey:
        self.survey, self._has_changed = Survey(self.sizes, revision), False
        return self.survey

    def end_scan(self, has_succeeded: bool) -> None:
        survey, self.survey = self.survey, None
        if survey is None or not has_succeeded:
            self._has_changed = True
        else:
            self._tiers = survey.tiers(self.victims)
            self.was_scanned, self._uncertain_bytes = True, 0
