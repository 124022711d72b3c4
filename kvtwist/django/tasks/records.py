"""What is stored about a task, as JSON. Times are in Unix seconds.

Readers ignore unknown fields, so that a later release can add some.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field, fields
from typing import Any, Final, TypeVar

from kvtwist.client.queues.inspection import JobInfo
from kvtwist.client.queues.model.metadata import LOST
from kvtwist.django.tasks.framework import stored_error_path
from kvtwist.errors import JobFailed, LockLost

RUNS_MAX: Final = 20
TIMED_OUT: Final = "TimeoutError: the job took longer than "
"""How the worker's own note about a time limit begins."""

_Record = TypeVar("_Record", "Call", "Run", "History")


@dataclass
class Call:
    """The value of a job. The jobs of a schedule share one value, which has no times."""

    task: str
    args: list[Any]
    kwargs: dict[str, Any]
    enqueued_at: float | None = None
    run_after: float | None = None


@dataclass
class Run:
    """One attempt.

    :ivar earlier_failure_at: the job's ``failed_at`` when the attempt began.
    """

    worker: str
    started_at: float | None
    earlier_failure_at: float | None = None
    error_class: str = ""
    traceback: str = ""

    def fail(self, kind: type[BaseException], traceback: str) -> None:
        self.error_class, self.traceback = stored_error_path(kind), traceback


@dataclass
class History:
    """The attempts of a task. The queue itself keeps only the text of the last error.

    :ivar forgotten: the number of attempts before those in `runs`.
    """

    runs: list[Run] = field(default_factory=list)
    forgotten: int = 0
    started_at: float | None = None
    finished_at: float | None = None
    return_value: Any = None

    def add(self, run: Run) -> None:
        self.started_at = self.started_at or run.started_at
        self.runs.append(run)
        self.forgotten += len(self.runs[:-RUNS_MAX])
        del self.runs[:-RUNS_MAX]

    def settle(self, job: JobInfo) -> None:
        """Complete the last attempt from the job's metadata, if it could not record its own end."""
        if not self.runs and job.state == "dead":  # it was never stored, or has expired
            self.add(Run(job.worker or "", job.started_at))
        if not self.runs or self.runs[-1].error_class:
            return
        run, error = self.runs[-1], job.error or ""
        is_unclaimed_crash = error == LOST and job.failed_at is None
        if job.failed_at == run.earlier_failure_at and not is_unclaimed_crash:
            self.runs.pop()  # its worker has released the job, which is not an attempt
            self.started_at = self.started_at if self.runs else None
        elif error == LOST:
            run.fail(LockLost, error)
        elif error.startswith(TIMED_OUT):
            run.fail(TimeoutError, error)
        else:
            run.fail(JobFailed, job.traceback or error)


def encoded(*records: Call | History) -> bytes:
    """Return one object with the fields of all *records*. A result has a call and a history."""
    merged = {name: value for each in records for name, value in asdict(each).items()}
    return json.dumps(merged, separators=(",", ":")).encode()


def read_call(value: bytes) -> Call:
    """:raises ValueError: if something other than the backend has put the job."""
    try:
        call = _read(Call, json.loads(value))
        if [*map(type, (call.task, call.args, call.kwargs))] == [str, list, dict]:
            return call
    except TypeError, ValueError:
        pass
    raise ValueError("the job is not a Django task: add tasks with their method enqueue")


def read_history(value: bytes) -> History:
    stored = json.loads(value)
    return _read(History, {**stored, "runs": [_read(Run, each) for each in stored["runs"]]})


def _read(kind: type[_Record], stored: dict[str, Any]) -> _Record:
    return kind(**{each.name: stored[each.name] for each in fields(kind) if each.name in stored})
