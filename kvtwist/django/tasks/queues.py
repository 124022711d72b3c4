"""Runs the tasks of one queue, and reads their results.

Until a task has succeeded, its `History` is in a key with the queue's hash tag. Only the worker
that holds the job can write that key. The commit that removes the job moves it into the result.
"""

from __future__ import annotations

import logging
import os
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final
from urllib.parse import quote, unquote

from django.conf import settings

from kvtwist.blocking import Job
from kvtwist.client.log import write_record
from kvtwist.client.operations import Delete, Put
from kvtwist.client.queues.model.failures import error_text, traceback_text
from kvtwist.client.queues.model.layout import stored
from kvtwist.client.queues.scheduling.times import time_of_job
from kvtwist.client.queues.working.context_variables import ThreadVariables
from kvtwist.client.recipes.arguments import helper_prefix
from kvtwist.django.clients import shared_client
from kvtwist.django.tasks.framework import (
    find_task,
    find_task_for,
    local_error_path,
    normalize_json,
    tasks,
)
from kvtwist.django.tasks.loops import call_task
from kvtwist.django.tasks.options import Options
from kvtwist.django.tasks.outbox import Outbox
from kvtwist.django.tasks.records import Call, History, Run, encoded, read_call, read_history
from kvtwist.django.tasks.unknown_tasks import UnknownTasks
from kvtwist.errors import DiskFull, JobFailed, KvtwistError, LockLost, OutcomeUnknown, TooLarge
from kvtwist.workers import child_invocation

HISTORY_TTL_SECONDS: Final = 30 * 86_400.0
"""``kvcli queue cancel`` does not know the history's key, so the key must expire."""
QUEUE_NAME_BYTES_MAX: Final = 200
STATUSES: Final = {"waiting": "READY", "delayed": "READY", "running": "RUNNING", "dead": "FAILED"}


def split_result_id(result_id: str) -> tuple[str, str]:
    """Return the queue's name and the job's id, or raise `ValueError`."""
    name, _, job_id = result_id.partition(":")
    stored(job_id)
    return unquote(name), job_id


class TaskQueue:
    """One of a backend's ``QUEUES``.

    :raises ValueError: if the backend has no such queue.
    """

    def __init__(self, backend: Any, name: str, options: Options) -> None:
        if backend.queues and name not in backend.queues:
            known = ", ".join(sorted(backend.queues))
            raise ValueError(f"TASKS[{backend.alias!r}]['QUEUES'] has no {name!r}, only {known}")
        if len(name.encode()) > QUEUE_NAME_BYTES_MAX:
            raise ValueError(f"the name of a task queue has at most {QUEUE_NAME_BYTES_MAX} bytes")
        self._backend = backend
        self._name = name
        self._options = options
        self._kv = shared_client()
        self._imported: set[str] = set()  # the modules whose tasks have begun here
        self._unknown_tasks = UnknownTasks(options.unknown_task_seconds)
        self._histories = helper_prefix("queue", options.prefix + name) + b"history:"
        self.jobs = self._kv.queue(
            options.prefix + name,
            attempts_max=options.attempts_max,
            backoff=options.backoff,
            strict_attempts=bool(options.strict_attempts),  # one attempt is the default here
            jitter=options.jitter,
        )
        self.outbox = Outbox(self._kv, options.prefix + name, self.jobs._is_once)

    def add(self, call: Call, due_at: datetime | None) -> Any:
        """Store a job, or a row of the caller's SQL transaction, and return its ``TaskResult``.

        Nothing can fail once it is stored.
        """
        result, value = self.task_result("", call, History(), "READY"), encoded(call)
        job_id = self.outbox.add(value, due_at) if self._options.on_commit else None
        result = replace(result, id=result.id + (job_id or self.jobs.put(value, due_at=due_at)))
        self._send(tasks.signals.task_enqueued, result)
        return result

    def read(self, job_id: str) -> Any:
        """Return the ``TaskResult`` of a job or of its row in the outbox, or ``None``."""
        if (result := self._read(job_id)) is not None:
            return result
        if (value := self.outbox.find(job_id)) is not None:
            return self.task_result(job_id, read_call(value), History(), "READY")
        return self._read(job_id)  # the row may have moved meanwhile

    def _read(self, job_id: str) -> Any:
        # In this order, so that the history is not older than the job's state, and a job that
        # succeeds meanwhile is found by its result.
        job = self.jobs.show(job_id)
        history = self._history(job_id) if job else History()
        if not history.runs and (done := self.jobs.result(job_id)) is not None:
            return self.task_result(job_id, read_call(done), read_history(done), "SUCCESSFUL")
        if job is None:
            return None
        if job.state != "running":
            history.settle(job)
        elif not history.runs:  # its worker is about to store this
            history.add(Run(job.worker or "", job.started_at))
        if job.state == "dead":
            history.finished_at = job.failed_at
        return self.task_result(job_id, read_call(job.value), history, STATUSES[job.state])

    def load(self, variables: ThreadVariables, job: Job) -> None:
        """Import the task of *job*. A worker that dies meanwhile has not attempted the task."""
        try:
            name = read_call(job.value).task
        except ValueError:
            return  # `run` raises it again, within the job scope
        module = name.rpartition(".")[0]
        if job._attempt.first_put is not None and module not in self._imported:
            job._attempt.first_put = None
            self._kv.delete(self._key(job.id), held=job)
        variables.load(name, find_task)

    def run(self, job: Job) -> None:
        """The worker's handler."""
        call = read_call(job.value)
        if self._unknown_tasks.release(job, call):
            return
        history, result = self._begin(job), None
        try:
            with self._unknown_tasks.explained():
                find_task(call.task)
            result = self.task_result(job.id, call, history, "RUNNING")
            self._imported.add(call.task.rpartition(".")[0])
            self._send(tasks.signals.task_started, result)
            context = [tasks.TaskContext(task_result=result)] if result.task.takes_context else []
            value = self._call(result.task, *context, *result.args, **result.kwargs)
            result_error = self._succeed(job, call, history, value)
        except BaseException as error:
            if self._record(job, history, error) and job._attempt.is_last_failure(error):
                self._send_failure(job.id, call, history, error, may_import=result is not None)
            raise
        if result_error is not None:  # another attempt would only repeat the task's work
            news = f"the task {call.task} has run, but its return value cannot be stored"
            result_error.add_note(f"{news}, so it is not retried")
            write_record(f"{news}: {result_error}", None, logging.ERROR)
            self._record(job, history, result_error)
            job.fail(result_error)
            if job._attempt.may_announce("handler"):  # it may have timed out meanwhile
                self._send_failure(job.id, call, history, result_error)

    def announce(self, job_id: str, value: bytes, error: Exception) -> None:
        """Send ``task_finished`` for a last attempt that has timed out, or whose process crashed.

        This imports no task: in a process pool, the import may be what has killed the child.
        """
        try:
            call = read_call(value)
        except ValueError:
            return  # the job is no task
        history = History()
        with suppress(KvtwistError):
            history = self._history(job_id)
        if not history.runs or history.runs[-1].error_class:  # the attempt has stored nothing
            history.add(Run("", None))
        is_timeout = isinstance(error, TimeoutError)
        history.runs[-1].fail(TimeoutError if is_timeout else JobFailed, error_text(error))
        self._send_failure(job_id, call, history, error, may_import=False)

    def first_history(self, job_id: str, pid: int) -> Put:
        """Return the history of a first attempt, for its claim. That saves a read and a commit."""
        history = History()
        history.add(_new_run(pid))
        return Put(self._key(job_id), encoded(history), HISTORY_TTL_SECONDS)

    def task_result(
        self, job_id: str, call: Call, history: History, status: str, may_import: bool = True
    ) -> Any:
        scheduled = time_of_job(job_id)
        due_seconds = scheduled.timestamp() if scheduled else call.run_after
        alias, runs = self._backend.alias, history.runs
        result = tasks.TaskResult(
            task=find_task_for(call.task, alias, self._name, _time(due_seconds), may_import),
            id=f"{quote(self._name, safe='')}:{job_id}",
            backend=alias,
            status=tasks.TaskResultStatus(status),
            args=call.args,
            kwargs=call.kwargs,
            enqueued_at=_time(call.enqueued_at or due_seconds),
            started_at=_time(history.started_at),
            last_attempted_at=_time(runs[-1].started_at if runs else None),
            finished_at=_time(history.finished_at),
            # Django counts the attempts by this list.
            worker_ids=[""] * history.forgotten + [run.worker for run in runs],
            errors=[
                tasks.base.TaskError(
                    exception_class_path=local_error_path(run.error_class), traceback=run.traceback
                )
                for run in runs
                if run.error_class
            ],
        )
        object.__setattr__(result, "_return_value", history.return_value)  # Django has no setter
        return result

    def _call(self, task: Any, /, *args: Any, **kwargs: Any) -> object:
        """On threads, a program may rely on a client that reconnects once its loop is closed."""
        if self._options.keep_event_loops or child_invocation.CHILD:
            return call_task(task, *args, **kwargs)
        return task.call(*args, **kwargs)

    def _begin(self, job: Job) -> History:
        if (first := job._attempt.first_put) is not None and isinstance(first.value, bytes):
            return read_history(first.value)
        history, run = self._history(job.id), _new_run(os.getpid())
        if (history.runs or job.attempt > 1) and (info := self.jobs.show(job.id)):
            history.settle(info)
            run.earlier_failure_at = info.failed_at
        history.add(run)
        try:
            with suppress(DiskFull):  # the task must run anyway, because that frees space
                self._store(job, history)
        except OutcomeUnknown as error:
            if not isinstance(error.__cause__, DiskFull):  # after an attempt without an answer
                raise
        return history

    def _succeed(self, job: Job, call: Call, history: History, value: object) -> Exception | None:
        """Remove *job*, and store its result. Return the error if *value* can never be stored."""
        try:
            history = replace(history, return_value=normalize_json(value), finished_at=time.time())
            whole = encoded(call, history)
        except Exception as error:  # a type that JSON lacks, or a structure that contains itself
            return error
        try:
            self._remove(job, whole, lambda: encoded(replace(call, args=[], kwargs={}), history))
        except TooLarge as error:
            return error
        result = self.task_result(job.id, call, history, "SUCCESSFUL")
        self._send(tasks.signals.task_finished, result)
        return None

    def _remove(self, job: Job, result: bytes, without_arguments: Callable[[], bytes]) -> None:
        """Remove *job* with the first form of its result that fits, or raise `TooLarge`."""
        done = partial(job.done, result_ttl_seconds=self._options.result_ttl_seconds)
        with suppress(TooLarge):
            done(Delete(self._key(job.id)), result=result)
            return
        # A transaction has a lower size limit, so delete the history separately.
        try:
            done(result=result)
        except TooLarge:
            done(result=without_arguments())
        with suppress(KvtwistError):  # readers ignore the history of a finished job, and it expires
            self._kv.delete(self._key(job.id))

    def _record(self, job: Job, history: History, error: BaseException) -> bool:
        """Record *error* in the history. Return whether the job may still be this attempt's."""
        history.runs[-1].fail(type(error), traceback_text(error))
        try:
            self._store(job, history)
        except LockLost:  # the attempt has timed out, or another worker has the job
            return False
        except KvtwistError:
            pass  # the worker must get the task's own error, whose text it stores
        return True

    def _send_failure(
        self,
        job_id: str,
        call: Call,
        history: History,
        error: BaseException,
        may_import: bool = True,
    ) -> None:
        history.finished_at = time.time()
        failed = self.task_result(job_id, call, history, "FAILED", may_import)
        traceback = error.__traceback__
        try:
            raise error
        except BaseException:  # receivers read sys.exc_info()
            error.__traceback__ = traceback
            self._send(tasks.signals.task_finished, failed)

    def _send(self, signal: Any, result: Any) -> None:
        """Django logs the error of a receiver, which does not change the task's outcome."""
        signal.send_robust(type(self._backend), task_result=result)

    def _history(self, job_id: str) -> History:
        record = self._kv.get(self._key(job_id))
        return History() if record is None else read_history(record.value)

    def _store(self, job: Job, history: History) -> None:
        self._kv.put(self._key(job.id), encoded(history), ttl_seconds=HISTORY_TTL_SECONDS, held=job)

    def _key(self, job_id: str) -> bytes:
        return self._histories + job_id.encode()


def _new_run(pid: int) -> Run:
    return Run(f"{socket.gethostname()}:{pid}", time.time())


def _time(seconds: float | None) -> datetime | None:
    zone = UTC if settings.USE_TZ else None
    return None if seconds is None else datetime.fromtimestamp(seconds, zone)
