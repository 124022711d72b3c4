"""What the members report about evictable keys: their size, their bound, and what is wrong."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple, TypeAlias

from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.words import names, size

_Answers: TypeAlias = Mapping[str, Mapping[str, Any]]


class Eviction(NamedTuple):
    """The sums over the members that answer. The fields are those of the JSON object.

    :ivar is_in_use: whether a member has seen evictable keys; ``None`` if none has, but some do not
        look for them.
    :ivar bytes_max: the largest bound of any member; ``None`` if no member evicts.
    :ivar not_evicting: the members that evict nothing.
    :ivar notes: what matters to a cluster with evictable keys, in sentences.
    """

    is_in_use: bool | None
    bytes_max: int | None
    size_bytes: int
    evicted_keys: int
    oversized_keys: int
    not_evicting: list[str]
    notes: list[str]

    def lines(self) -> Iterator[str]:
        if self.bytes_max is not None:
            used = size(self.size_bytes) if self.size_bytes else "0 KB"
            yield f"evictable keys: {used} of {size(self.bytes_max)}, {self.evicted_keys:,} evicted"
        yield from self.notes


def eviction_of(partition_map: PartitionMap, answers: _Answers) -> Eviction:
    """:param answers: the status of each member."""
    evicting = {
        name: each for name, each in answers.items() if each.get("evictable_bytes_max") is not None
    }
    others = sorted(answers.keys() - evicting.keys())
    gateways = [name for name in others if answers[name].get("has_seen_evictable_keys") is None]
    signs = "evictable_bytes", "evicted_keys", "has_seen_evictable_keys"
    is_seen = any(_total(answers, each) for each in signs)
    return Eviction(
        None if gateways and not is_seen else is_seen,
        max((each["evictable_bytes_max"] for each in evicting.values()), default=None),
        _total(evicting, "evictable_bytes"),
        _total(evicting, "evicted_keys"),
        _total(evicting, "evicted_oversized_keys"),
        others,
        [
            *_not_evicting_notes(others, partition_map.engine),
            *_bound_notes(evicting),
            *_oversized_notes(evicting, partition_map.settings.partitions),
        ],
    )


def _total(answers: _Answers, field: str) -> int:
    return sum(each.get(field) or 0 for each in answers.values())


def _not_evicting_notes(members: list[str], engine: str) -> Iterator[str]:
    if engine:
        yield f"a gateway evicts nothing, so evictable keys can fill {engine}: give them short TTLs"
    elif members:
        yield (
            f"nothing is evicted in the partitions led by {names(members)}, so evictable keys can "
            "take all the room: give all nodes the same --evictable-bytes-max"
        )


def _bound_notes(answers: _Answers) -> Iterator[str]:
    by_bound: dict[int, list[str]] = {}
    for name, each in answers.items():
        by_bound.setdefault(each["evictable_bytes_max"], []).append(name)
    if len(by_bound) > 1:
        bounds = "; ".join(f"{n:,} bytes on {names(who)}" for n, who in sorted(by_bound.items()))
        yield (
            f"the bounds for evictable keys differ ({bounds}), and each leader applies its own: "
            "give all nodes the same --evictable-bytes-max"
        )


def _oversized_notes(answers: _Answers, partitions: int) -> Iterator[str]:
    affected = {name: each for name, each in answers.items() if each.get("evicted_oversized_keys")}
    if count := _total(affected, "evicted_oversized_keys"):
        share_bytes = min(each["evictable_bytes_max"] for each in affected.values()) // partitions
        values = "1 value was" if count == 1 else f"{count:,} values were"
        yield (
            f"{values} evicted at once for exceeding a partition's share of {share_bytes:,} bytes: "
            f"store smaller values, or raise --evictable-bytes-max well above {partitions:,} times "
            "the largest value"
        )
