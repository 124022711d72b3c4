"""Reads any keys at one moment, without a log entry, a lock or the right to write.

It reads all keys, and when **all** have answered, reads them again. If the second round confirms
the first (`kvtwist.wire.observations`), all keys were so in the gap between the rounds. Otherwise
a further round is compared with the last. One round is enough if a node has read all keys at one
index of one log, or if no key has changed since earlier reads of the client
(`kvtwist.client.sending.seen_revisions`).

If the last read over several logs has found changed keys, the first round is *tentative*: no quorum
confirms its leaders, which saves most of its time. What it finds is committed. If that is stale,
the next round only has to confirm it for a longer time. The last round is always linearizable.

After `PLAIN_ROUNDS` they come in pairs, between which the leaders make writers wait
(`kvtwist.node.atomic_reads.holds`). All pairs have the age of the first round, so it gets its turn.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final, TypeAlias

from kvtwist.client.fanout.bulk_request import many_failed
from kvtwist.client.fanout.plain_reads import PlainRead
from kvtwist.client.fanout.rounds import Round
from kvtwist.client.records import Record
from kvtwist.client.sending.runner import RequestRunner
from kvtwist.client.sending.tracing import Trace
from kvtwist.core.state.steps import BYTES_MAX
from kvtwist.errors import DifferentTags, KvtwistError, TooLarge
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.observations import Observation

PLAIN_ROUNDS: Final = 3
RESERVE_PART: Final = 0.1
"""With so much of its time left, `AtomicRead.read_available` goes on without keys that fail."""
DISTURBED: Final = ", after writers have kept changing the keys of this read"

Observations: TypeAlias = dict[bytes, Observation]


class AtomicRead:
    """One atomic read.

    :param first: the attempt with which its first round has begun, if it has.
    """

    def __init__(
        self,
        runner: RequestRunner,
        random: Callable[[], float],
        trace: Trace,
        first: PlainRead | None = None,
    ) -> None:
        self._first = first
        self.runner = runner
        self.random = random
        self.trace = trace

    async def read(
        self, wanted: Iterable[bytes], checked: Iterable[bytes], seconds: float
    ) -> Observations:
        """Read all keys at one moment.

        :param wanted: the keys whose values are needed.
        :param checked: more keys. Their values may be missing.
        """
        found, errors = await self._rounds(dict.fromkeys(wanted), checked, seconds, 0.0)
        _raise_any(errors)
        return found

    async def read_available(
        self, keys: Sequence[bytes], seconds: float
    ) -> dict[bytes, Record | None]:
        """Read the keys at one moment. If some fail, raise `ManyFailed` with the others."""
        found, errors = await self._rounds(dict.fromkeys(keys), (), seconds, RESERVE_PART * seconds)
        records = {key: record_of(found[key]) for key in keys if key in found}
        if errors:
            self.trace.name_key(next(iter(errors)))  # later rounds have read the other keys
            raise many_failed(records, errors)
        return records

    async def observe(
        self, keys: Sequence[bytes], seconds: float, deadline: float | None = None
    ) -> Observations:
        """One round: each key at a moment of its own, and maybe without its value.

        :param deadline: that of a call whose *seconds* have begun earlier.
        """
        if deadline is None:
            deadline = self.runner.seconds() + seconds
        only = Round(self.runner, self.trace, keys, (), None, deadline, {})
        await only.run()
        _raise_any(only.final_errors(seconds))
        return only.found

    async def _rounds(
        self,
        wanted: Collection[bytes],
        checked: Iterable[bytes],
        seconds: float,
        reserve_seconds: float,
    ) -> tuple[Observations, dict[bytes, KvtwistError]]:
        now, keys = self.runner.seconds, [*dict.fromkeys((*wanted, *checked))]
        first = self._first
        began = now() if first is None else first.began
        deadline = began + seconds
        before: Round | None = None
        errors: dict[bytes, KvtwistError] = {}
        for number, options in enumerate(self._options(keys)):
            left_seconds = deadline - now()
            end = deadline - min(reserve_seconds, left_seconds / 2)
            if "hold" in options:
                options["waited_ms"] = max(0, int(1000 * (now() - began)))
            latest = Round(self.runner, self.trace, keys, wanted, before, end, options)
            if first is not None and before is None:
                latest.take_over(first)
            await latest.run()
            self._check_cluster(keys)
            found = latest.found
            self._check_size({key: each for key, each in found.items() if key in wanted})
            if latest.last_errors:
                is_disturbed = number > PLAIN_ROUNDS and left_seconds < seconds / 2
                errors |= latest.final_errors(seconds, DISTURBED if is_disturbed else "")
                if not reserve_seconds:
                    return {}, errors
                keys = [key for key in keys if key in found]
            if before is None and not latest.is_atomic:
                self.runner.seen_revisions.were_enough = latest.is_unchanged
            is_one_moment = latest.is_atomic or latest.is_unchanged or len(found) == 1
            agrees = is_one_moment or _confirms(found, before)
            if not found or (agrees and not options.get("is_tentative")):
                return found, errors
            before = latest
        raise AssertionError("unreachable: at the deadline all keys fail")

    def _options(self, keys: Sequence[bytes]) -> Iterator[Values]:
        """Yield the further arguments of each round."""
        known = self.runner.leaders.maps.current
        is_shared = self._first is not None or (known and known.is_shared)  # when it began
        may_be_last = self.runner.seen_revisions.were_enough or is_shared
        yield {"is_tentative": True} if not may_be_last and self._are_apart(keys) else {}
        for _ in range(PLAIN_ROUNDS - 1):
            yield {}
        while True:
            hold = 1 + int(self.random() * 2**53)
            yield {"is_tentative": True, "hold": hold}
            yield {"release": hold}

    def _check_cluster(self, keys: Sequence[bytes]) -> None:
        """Refuse several partitions in memory, where writers could starve the read."""
        partition_map = self.runner.leaders.maps.current
        if (
            partition_map is not None
            and not partition_map.settings.durable
            and self._are_apart(keys)
        ):
            self.trace.name_key(keys[0])
            raise DifferentTags(
                "a cluster in memory has no transactions across partitions: give all keys one hash "
                "tag, also a lock in held=, or keep the data on disk"
            )

    def _check_size(self, wanted: Observations) -> None:
        """Raise `TooLarge` for the key whose value is over the limit, or was left out by a node."""
        left_bytes = BYTES_MAX
        for key, each in wanted.items():
            left_bytes -= len(each.value or b"")
            if left_bytes < 0 or (each.version and each.value is None):
                self.trace.name_key(key)
                raise TooLarge(
                    f"a transaction that only reads gets at most {BYTES_MAX:,} bytes of values. "
                    "Read long values before, and add a condition with their versions",
                    limit=BYTES_MAX,
                )

    def _are_apart(self, keys: Sequence[bytes]) -> bool:
        partition_map = self.runner.leaders.maps.current
        return partition_map is not None and len({*map(partition_map.partition_of, keys)}) > 1


def record_of(found: Observation) -> Record | None:
    """Return the record of a key whose value was wanted."""
    if found.value is None:
        return None
    return Record(found.value, found.version, found.ttl_ms / 1000 if found.ttl_ms else None)


def _confirms(found: Observations, before: Round | None) -> bool:
    return before is not None and all(
        each.confirms(before.found[key]) for key, each in found.items()
    )


def _raise_any(errors: Mapping[bytes, KvtwistError]) -> None:
    for error in errors.values():
        raise error
