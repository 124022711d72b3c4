"""One round of an atomic read: an `ObserveKeys` to each node that leads some of the keys.

A node forwards only a box of one partition. If writers wait for the round, it passes no window.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Coroutine, Mapping, Sequence
from typing import Any, Final

from twisted.internet.defer import Deferred

from kvtwist.client.fanout.plain_reads import PlainRead
from kvtwist.client.fanout.scatter import Part, Scatter
from kvtwist.client.sending.results import records
from kvtwist.client.sending.retries import work_seconds
from kvtwist.client.sending.runner import RequestRunner
from kvtwist.client.sending.seen_revisions import Progress, SeenRevisions
from kvtwist.client.sending.tracing import Trace
from kvtwist.core.state.steps import BYTES_MAX
from kvtwist.errors import (
    Forbidden,
    KvtwistError,
    NoAnswer,
    NotLeader,
    NotSent,
    TooLarge,
    Unavailable,
)
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.commands import ObserveKeys
from kvtwist.wire.observations import KEYS_MAX, NUMBERS_PER_KEY, Observation, results_of
from kvtwist.wire.retry_policy import is_retryable

KEYS_PER_WEIGHT: Final = 4
"""So many observed keys weigh as much in a window as one small write."""


class Round(Scatter):
    """One read of all keys. `run` raises `Refused` when a node refuses one of the keys.

    :param keys: first the *wanted* ones, whose values are needed.
    :param before: the last round. Its values are not sent again.
    :param options: further arguments of each request.

    :ivar is_atomic: whether all keys were read at one moment.
    :ivar is_unchanged: whether all that it has found is known to have been so when it began.
    """

    def __init__(
        self,
        runner: RequestRunner,
        trace: Trace,
        keys: Sequence[bytes],
        wanted: Container[bytes],
        before: Round | None,
        deadline: float,
        options: Values,
    ) -> None:
        if len(keys) > KEYS_MAX:
            text = f"at most {KEYS_MAX:,} keys are read together, not {len(keys):,}"
            raise TooLarge(text, limit=KEYS_MAX, actual=len(keys))
        super().__init__(runner, trace, ObserveKeys, keys, deadline)
        self.is_urgent = "hold" in options or "release" in options
        self.has_results = before is not None
        self._wanted = wanted
        self._before: dict[bytes, Observation] = before.found if before else {}
        self._options = options
        self._boxes: list[list[int]] = []
        self.found: dict[bytes, Observation] = {}
        self.is_atomic = False
        self.is_unchanged = True
        self._seen = runner.seen_revisions
        self._seen_before = self._seen.snapshot()

    def take_over(self, first: PlainRead) -> None:
        assert isinstance(first, PlainObserveKeys)
        super().take_over(first)
        self._boxes.append([*range(len(self.keys))])
        self._seen, self._seen_before = first.seen, first.seen_before

    def final_errors(self, timeout_seconds: float, remark: str = "") -> dict[bytes, KvtwistError]:
        """Return the errors of the keys that were not read in time."""
        runner, final = self.runner, {}
        note = remark + runner.timeout_note(timeout_seconds)
        for index, error in self.last_errors.items():
            if isinstance(error, NotLeader):
                partition = runner.leaders.locate(self.keys[index])
                names = [each.name for each in partition.replicas]
                error = Unavailable(
                    f"partition {partition.number} of a key has no leader within reach: an "
                    f"election is under way, or there is no majority of {', '.join(names)}",
                    waiting_for=names,
                )
            if remark and isinstance(error, NoAnswer | NotSent):
                error = Unavailable(str(error))
            final[index] = runner.final_error(error, timeout_seconds, note=note)
        return {self.keys[index]: error for index, error in self.named(final).items()}

    def fill(self, parts: list[Part], is_probe: bool) -> list[Part]:
        box, parts[:] = parts.copy(), []
        return box

    def pack(self, indexes: list[int], is_apart: bool) -> tuple[Values, int, float]:
        self._boxes.append(indexes)
        keys = [self.keys[index] for index in indexes]
        wanted = sum(key in self._wanted for key in keys)
        arguments = self._options | {"keys": keys, "wanted": wanted}
        if is_apart:
            arguments["may_forward"] = True
        if self._before:
            arguments["is_continued"] = self.runner.call_limit.is_refusing or None
            arguments["versions"] = [self._before[key].version for key in keys]
        weight, work = _cost(keys)
        return arguments, weight, work

    def unpack(self, indexes: list[int], answer: Values) -> Mapping[int, KvtwistError]:
        results, errors = results_of(answer, len(indexes)), {}
        self.is_atomic = answer["is_atomic"] and not self.found
        needs_no_check = self.is_atomic and len(indexes) == len(self.keys)
        if needs_no_check or not self._note_revisions(indexes, results, answer):
            self.is_unchanged = False
        for index, found in zip(indexes, results, strict=True):
            if not isinstance(found, Observation):
                errors[index] = found
                continue
            earlier = self._before.get(self.keys[index])
            if earlier is not None and earlier.version == found.version:
                found = Observation(found.version, earlier.value, *found[2:])
            self.found[self.keys[index]] = found
            self.last_errors.pop(index, None)
        return errors

    def _note_revisions(self, indexes: list[int], results: Sequence[Any], answer: Values) -> bool:
        """Return whether all records are unchanged. Only replicas can show that."""
        log_indexes = answer["log_indexes"] or ()
        has_reconnected = self._seen is not self.runner.seen_revisions
        if has_reconnected or answer["errors"] or len(log_indexes) != 2 * len(indexes):
            return False
        numbers = map(self.numbers.__getitem__, indexes)
        rows = zip(numbers, results, log_indexes[::2], log_indexes[1::2], strict=True)
        return self._seen.note(self._seen_before, rows)

    def may_retry(self, index: int, error: KvtwistError) -> bool:
        if not is_retryable(ObserveKeys, error):
            self.trace.name_key(self._refused_key(index, error))
            raise error
        return True

    def _refused_key(self, index: int, error: KvtwistError) -> bytes:
        """Return the key that has caused *error*, so that the error's message names the right key.

        A node refuses a whole box for its first bad key, so the other keys get that error too. The
        client repeats the node's check of rights or of key size. For other errors, or if all keys
        pass, the result is the key at *index*.
        """
        # A retried key was in several boxes, and the error is that of the latest box. Each key with
        # an error was in a box, so the default is only a safeguard.
        box = next((each for each in reversed(self._boxes) if index in each), [index])
        keys, bad = [self.keys[each] for each in box], []
        if isinstance(error, Forbidden):
            prefixes = self.runner.links.readable_prefixes()
            bad = [key for key in keys if not key.startswith(prefixes)]
        elif isinstance(error, TooLarge) and error.setting == "key_bytes_max":
            # Among the size limits, only this limit can be checked for a single key here.
            bad = [key for key in keys if len(key) > error.limit]
        return bad[0] if bad else self.keys[index]


class PlainObserveKeys(PlainRead):
    """The first attempt of an atomic read that needs the values of all its keys.

    :ivar seen_before: what a `Round` must remember from before its first request.
    """

    seen: SeenRevisions
    seen_before: Mapping[int, Progress]
    _wanted: Sequence[bytes]
    _read: Callable[[PlainRead | None], Coroutine[Any, Any, Any]]

    def start(
        self, wanted: Sequence[bytes], read: Callable[[PlainRead | None], Coroutine[Any, Any, Any]]
    ) -> Deferred[Any]:
        """Begin the call. Its result is a tuple with the record of each *wanted* key.

        :param wanted: the keys, with repetitions.
        :param read: does the work of `scatter`.
        """
        self._wanted, self._read = wanted, read
        self.seen = self.runner.seen_revisions
        self.seen_before = self.seen.snapshot()
        weight, work = _cost(self.keys)
        return self.send(ObserveKeys, {"keys": self.keys, "wanted": len(self.keys)}, weight, work)

    def result_of(self, answer: Values) -> Any:
        values, numbers = answer["values"], answer["numbers"]
        if not answer["is_atomic"] or answer["errors"] is not None:
            return None
        if not len(values) == len(numbers) / NUMBERS_PER_KEY == len(self.keys):
            return None
        versions, ttls = numbers[::NUMBERS_PER_KEY], numbers[1::NUMBERS_PER_KEY]
        is_left_out = values.count(None) != versions.count(0)
        if is_left_out or sum(map(len, filter(None, values))) > BYTES_MAX:
            return None
        found = records(
            {"values": values, "versions": versions, "ttls": ttls if any(ttls) else None}
        )
        return tuple(map(dict(zip(self.keys, found, strict=True)).__getitem__, self._wanted))

    def scatter(self, first: PlainRead | None) -> Coroutine[Any, Any, Any]:
        return self._read(first)


def _cost(keys: Sequence[bytes]) -> tuple[int, float]:
    """Return the weight of a box in its window, and the seconds for its work."""
    return 1 + len(keys) // KEYS_PER_WEIGHT, work_seconds(len(keys), sum(map(len, keys)))
