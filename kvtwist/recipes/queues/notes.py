"""What a job remembers of its attempts, as JSON beside it.

An attempt ends in one of four ways:

=========  ============================================================  =====================
done       the job is gone
released   a clean stop, or an outage of the store                       as if it had not begun
failed     an exception, a time limit, or ``retry``                      counts
lost       its claim has expired: a crash, a stall or a lost connection  counts if it ran alone
=========  ============================================================  =====================
"""

from __future__ import annotations

import json
from traceback import format_exception_only, walk_tb
from typing import Final, NamedTuple

ERROR_CHARACTERS_MAX: Final = 1000
LOST: Final = "the claim has expired: the worker has crashed, stalled or lost the cluster"


class Note(NamedTuple):
    """Times are in Unix seconds, and 0 if they are unknown.

    :ivar attempt: the number of attempts when the note was written.
    :ivar counted: those that count towards ``attempts_max``.
    :ivar lost: those that were lost since the last failure.
    :ivar is_alone: the running attempt is the only job of its process.
    :ivar worker: the name of the last claim.
    :ivar buried_after: so many attempts had a dead letter.
    """

    attempt: int = 0
    counted: int = 0
    lost: int = 0
    is_running: bool = False
    is_alone: bool = False
    worker: str = ""
    error: str = ""
    put_at: float = 0.0
    started_at: float = 0.0
    failed_at: float = 0.0
    buried_after: int = 0

    def encoded(self) -> bytes:
        fields = {name: value for name, value in zip(self._fields, self, strict=True) if value}
        return json.dumps(fields, separators=(",", ":")).encode()

    def settled(self, attempts: int, now_seconds: float) -> Note:
        """For a job without a claim, which has had so many *attempts*."""
        note = self._replace(attempt=attempts, is_running=False, is_alone=False)
        if attempts != self.attempt:  # by workers of 0.3.0
            return note._replace(counted=max(0, self.counted + attempts - self.attempt))
        if not self.is_running:
            return note
        counted, lost = self.counted + self.is_alone, self.lost + 1
        return note._replace(counted=counted, lost=lost, error=LOST, failed_at=now_seconds)

    def begun(self, worker: str, is_alone: bool, now_seconds: float) -> Note:
        note = self._replace(attempt=self.attempt + 1, is_running=True, is_alone=is_alone)
        return note._replace(worker=worker, started_at=now_seconds)

    def released(self) -> Note:
        return self._replace(attempt=self.attempt - 1, is_running=False, is_alone=False)

    def failed(self) -> Note:
        return self._replace(counted=self.counted + 1, lost=0, is_running=False, is_alone=False)

    def with_error(self, error: str, now_seconds: float) -> Note:
        return self._replace(error=error, failed_at=now_seconds)

    def buried(self) -> Note:
        return self.afresh()._replace(buried_after=self.attempt)

    def afresh(self) -> Note:
        """With all its attempts again."""
        return self._replace(attempt=0, counted=0, lost=0, is_running=False, buried_after=0)


def read_note(value: bytes) -> Note:
    """Leaves out what it does not understand: a damaged note must not stop the queue."""
    try:
        fields = json.loads(value).items() if value else ()
    except (ValueError, AttributeError, RecursionError):
        return Note()
    usual = Note._field_defaults
    return Note(**{k: v for k, v in fields if k in usual and type(v) is type(usual[k])})


def error_text(error: BaseException) -> str:
    """Its type and message, and the last line outside of this library that it has passed."""
    text = "".join(format_exception_only(error)).strip()
    if len(text) > ERROR_CHARACTERS_MAX:
        text = text[:ERROR_CHARACTERS_MAX] + "..."
    frames = [
        (frame, line)
        for frame, line in walk_tb(error.__traceback__)
        if frame.f_globals.get("__name__", "").partition(".")[0] not in ("kvtwist", "twisted")
    ]
    return f"{text} (at {frames[-1][0].f_code.co_filename}:{frames[-1][1]})" if frames else text
