"""What a job remembers of its attempts, as JSON beside it."""

from __future__ import annotations

import json
from typing import Final, NamedTuple

LOST: Final = "the claim has expired: the worker has crashed, stalled or lost the cluster"


class JobMetadata(NamedTuple):
    """Times are in Unix seconds, and 0 if they are unknown.

    :ivar attempt: the number of attempts when the metadata was written.
    :ivar counted: those that count towards ``attempts_max``.
    :ivar lost: those that were lost since the last failure.
    :ivar is_alone: the running attempt is an isolated suspect, or is counted strictly. Either way
        it counts if it is lost.
    :ivar worker: the name of the last claim.
    :ivar buried_after: so many attempts had a dead letter.
    :ivar interrupted: the attempts that Ctrl-C, a cancellation or a clean exit has ended, and the
        crashes of child processes that have not counted.
    :ivar traceback: of `error`. Only dead letters have one, because workers scan the metadata of
        other jobs.
    :ivar due_at: the due time, if the program has named it. It is kept even if a clock was wrong.
    :ivar delay_seconds: of the latest delay. It tells when a due time was computed.
    :ivar traceparent: with `tracestate`, the W3C context of the span that has put the job.
    :ivar is_once: the producer has declared that the job runs at most once.
    :ivar put_digest: of the operations of the ``put`` that has chosen the job's id, if it had any.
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
    interrupted: int = 0
    traceback: str = ""
    delay_seconds: float = 0.0
    due_at: float = 0.0
    traceparent: str = ""
    tracestate: str = ""
    is_once: bool = False
    put_digest: str = ""

    def encoded(self) -> bytes:
        fields = {name: value for name, value in zip(self._fields, self, strict=True) if value}
        return json.dumps(fields, separators=(",", ":")).encode()

    def begun(self, worker: str, is_alone: bool, now_seconds: float) -> JobMetadata:
        metadata = self._replace(attempt=self.attempt + 1, is_running=True, is_alone=is_alone)
        return metadata._replace(worker=worker, started_at=now_seconds)

    def ended(self) -> JobMetadata:
        return self._replace(is_running=False, is_alone=False)

    def released(self) -> JobMetadata:
        return self.ended()._replace(attempt=self.attempt - 1)

    def with_error(self, error: str, now_seconds: float) -> JobMetadata:
        return self._replace(error=error, failed_at=now_seconds, traceback="")

    def dead_lettered(self) -> JobMetadata:
        return self.afresh()._replace(buried_after=self.attempt, traceback=self.traceback)

    def afresh(self) -> JobMetadata:
        """With all its attempts again."""
        metadata = self.ended()._replace(attempt=0, counted=0, lost=0, interrupted=0)
        return metadata._replace(buried_after=0, traceback="")


def read_metadata(value: bytes) -> JobMetadata:
    """Leaves out what it does not understand: damaged metadata must not stop the queue."""
    try:
        fields = json.loads(value).items() if value else ()
    except ValueError, AttributeError, RecursionError:
        return JobMetadata()
    usual = JobMetadata._field_defaults
    return JobMetadata(**{k: v for k, v in fields if k in usual and type(v) is type(usual[k])})
