"""Notes what a program cannot see: claims whose job never ran, and whether a job got back.

=================  =======================================================================
``claim``          is about to be sent. Its name stands for the attempt in all later notes
``not claimed``    another worker was faster
``leaving``        the job is about to be put back, or dead-lettered
``stopping``       a stop of ``work`` ends the attempt, also if its handler has just failed
``put back``       that has succeeded
=================  =======================================================================
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from kvtwist.client.kv.kv import KV
from kvtwist.client.queues.claiming.attempt import Attempt
from kvtwist.client.queues.model.layout import id_of, shown
from kvtwist.client.queues.model.lifecycle import Event, Move
from kvtwist.client.queues.model.policy import SUSPECT_LOST
from kvtwist.client.queues.working import taking
from kvtwist.errors import ConditionsFailed
from tests.simulation.planting import Patch


def note_claims(patch: Patch, program_of: Callable[[KV], Any]) -> None:
    """:param program_of: returns ``None`` for the client of the scenario."""

    def claiming(before: Any) -> Any:
        async def _claim(source: Any, entry: Any, metadata: Any, *more: Any) -> Any:
            if (program := program_of(source.kv)) is None:
                return await before(source, entry, metadata, *more)
            name = program.new_name()
            program.note("claim", name, shown(id_of(entry.sort_key)), metadata.lost >= SUSPECT_LOST)
            try:
                job = await before(source, entry, metadata, *more)
            except ConditionsFailed:
                program.note("not claimed", name)
                raise
            if job is not None:
                job.claim.noted_as = name
            return job

        return _claim

    patch.replace(taking, "_claim", claiming)
    _note_endings(patch, program_of)


def _note_endings(patch: Patch, program_of: Callable[[KV], Any]) -> None:
    def putting_back(before: Any) -> Any:
        def _write(attempt: Attempt, write: Any, *more: Any) -> Any:
            if not isinstance(write, Move):
                return before(attempt, write, *more)
            note, name = program_of(attempt.source.kv).note, attempt.claim.noted_as
            note("leaving", name)
            return before(attempt, write, *more).addCallback(lambda _: note("put back", name))

        return _write

    def ending(before: Any) -> Any:
        def end(attempt: Attempt, event: Event, *more: Any, **options: Any) -> Any:
            if event is Event.STOP:
                program_of(attempt.source.kv).note("stopping", attempt.claim.noted_as)
            return before(attempt, event, *more, **options)

        return end

    patch.replace(Attempt, "end", ending)
    patch.replace(Attempt, "_write", putting_back)


def claim_of(job: Any) -> tuple[str, int]:
    """Its name in the notes, and its token, also after a loss."""
    return job._renewal.noted_as, job._renewal.token
