"""The result backend ``kvtwist://``: results, and the end of chords.

Celery does not run a task again whose success is stored. So a chord's part is counted first, and
its result is stored afterwards. The commit that sends the body also stores the results that are
still missing, so the body never starts before them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from operator import methodcaller
from typing import Any, Final, TypeVar

from celery import states
from celery.canvas import maybe_signature
from celery.exceptions import ChordError
from celery.result import GroupResult

from kvtwist.blocking import Put
from kvtwist.celery import gathering
from kvtwist.celery.chords import Chord
from kvtwist.celery.outages import persist
from kvtwist.celery.process import log
from kvtwist.celery.results import Meta, ResultBackend
from kvtwist.errors import Refused

IS_RESULT: Final = b"r"
IS_NO_RESULT: Final = b"-"
"""The first byte of a part's outcome says whether the rest is to be stored as its result."""

_Result = TypeVar("_Result")


class Backend(ResultBackend):
    """Celery makes one for each thread."""

    def _on_chord(self, group_id: str, call: Callable[[Chord], _Result]) -> _Result:
        expires = self.prepare_expires(self.app.conf.get("result_chord_expires"), float)
        return self._persist(lambda kv: call(Chord(kv, str(group_id), expires)))

    def apply_chord(self, header_result_args: tuple[Any, ...], body: Any, **_: Any) -> None:
        group_id, results = header_result_args[:2]
        # Reading a generator's results would run it to its end.
        is_nested = type(results) in (list, tuple) and any(
            isinstance(each, GroupResult) for each in results
        )
        shape = _ids(results) if is_nested else None
        self._on_chord(group_id, lambda chord: chord.begin(shape))

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        self._on_chord(group_id, lambda chord: chord.set_size(chord_size))

    def add_to_chord(self, group_id: str, result: Any) -> None:
        self._on_chord(group_id, lambda chord: chord.add_part(result.id))

    def mark_as_done(
        self,
        task_id: str,
        result: Any,
        request: Any = None,
        store_result: bool = True,
        state: str = states.SUCCESS,
    ) -> None:
        is_result = store_result and not getattr(request, "ignore_result", False)
        if request and request.chord:
            self._count_part(request, state, result, IS_RESULT if is_result else IS_NO_RESULT)
        if is_result:
            self.store_result(task_id, result, state, request=request)

    def on_chord_part_return(self, request: Any, state: str, result: Any, **_: Any) -> None:
        self._count_part(request, state, result, IS_NO_RESULT)

    def _count_part(self, request: Any, state: str, result: Any, mark: bytes) -> None:
        task_id, group_id, index = request.id, request.group, request.group_index
        if not (task_id and group_id):
            return
        meta = self._encoded(task_id, self.encode_result(result, state), state, None, request)
        if size := self._on_chord(group_id, lambda c: c.count_part(index, task_id, mark + meta)):
            self._end_chord(group_id, task_id, size, maybe_signature(request.chord, app=self.app))

    def _end_chord(self, group_id: str, task_id: str, size: int, body: Any) -> None:
        outcomes, shape = self._on_chord(group_id, lambda chord: (chord.outcomes(), chord.shape()))
        if self._on_chord(group_id, Chord.has_ended):  # then they may be incomplete
            return
        try:
            metas = [self.decode_result(each[1:]) for each in outcomes]
            values = _values(metas, size, shape)
            with gathering.gather(self.kv) as gathered:
                _send(body, values)
        except Exception as error:
            self._fail_chord(group_id, body, _as_chord_error(error, "Join error"))
        else:
            try:
                self._commit(group_id, task_id, gathered, self._missing_results(outcomes, metas))
            except Refused as error:  # such as results that together exceed the size of a message
                self._fail_chord(group_id, body, _as_chord_error(error, "Callback error"))
        self._on_chord(group_id, Chord.clean_up)

    def _fail_chord(self, group_id: str, body: Any, error: Exception) -> None:
        """Call this in an ``except`` block, whose traceback Celery stores."""
        log.exception("the chord %s has failed", group_id)
        self.chord_error_from_stack(body, error)
        self._on_chord(group_id, Chord.end)

    def _missing_results(self, outcomes: list[bytes], metas: list[Meta]) -> dict[bytes, bytes]:
        wanted = {
            self.get_key_for_task(meta["task_id"]): outcome[1:]
            for outcome, meta in zip(outcomes, metas, strict=True)
            if outcome.startswith(IS_RESULT)
        }
        stored = self._persist(lambda kv: kv.get_many(wanted))
        return {
            key: wanted[key]
            for key, record in stored.items()
            if record is None or self.decode(record.value)["status"] != states.SUCCESS
        }

    def _commit(
        self, group_id: str, task_id: str, gathered: gathering.Gathered, results: dict[bytes, bytes]
    ) -> None:
        """Send the body once. If one transaction cannot do that, send it at least once."""
        ttl_seconds, own = self.expires or None, self.get_key_for_task(task_id)
        puts = [Put(key, value, ttl_seconds) for key, value in results.items()]
        jobs = [job for _, job in gathered.jobs]
        try:
            self._on_chord(group_id, lambda chord: chord.end(*jobs, *puts))
        except Refused:  # it is too large, the nodes have no disks, or the broker has other rights
            others = {key: value for key, value in results.items() if key != own}
            self._persist(lambda kv: kv.put_many(others, ttl_seconds=ttl_seconds))
            for broker, job in gathered.jobs:
                persist(broker, methodcaller("batch", job))
            self._on_chord(group_id, Chord.end)


def _send(body: Any, values: list[Any]) -> None:
    try:
        body.delay(values)
    except Exception as error:
        raise _as_chord_error(error, "Callback error") from error


def _ids(results: Iterable[Any]) -> list[Any]:
    return [_ids(each.results) if isinstance(each, GroupResult) else each.id for each in results]


def _values(metas: list[Meta], size: int, shape: list[Any] | None) -> list[Any]:
    """Return the argument of the body.

    :raises ChordError: when a part has failed, or has expired.
    """
    for meta in metas:
        if meta["status"] in states.PROPAGATE_STATES:
            cause = meta["result"]
            raise ChordError(f"Dependency {meta['task_id']} raised {cause!r}") from (
                cause if isinstance(cause, Exception) else None
            )
    if len(metas) < size:
        raise ChordError(f"{size - len(metas)} of its {size} results have expired")
    if shape is None:
        return [meta["result"] for meta in metas]
    by_id, used = {meta["task_id"]: meta["result"] for meta in metas}, set[str]()

    def filled(ids: Any) -> Any:
        if isinstance(ids, list):
            return [*map(filled, ids)]
        used.add(ids)
        return by_id[ids]

    return [*filled(shape), *(value for each, value in by_id.items() if each not in used)]


def _as_chord_error(error: Exception, kind: str) -> Any:
    if isinstance(error, ChordError):
        return error
    wrapped = ChordError(f"{kind}: {error!r}")
    wrapped.__cause__ = error
    return wrapped
