"""A child of the process pool, which has run the worker's command line up to ``serve``."""

from __future__ import annotations

import asyncio
import faulthandler
import os
import signal
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

from twisted.internet.defer import succeed
from twisted.python.failure import Failure

from kvtwist import __version__, aio, blocking
from kvtwist.aio import work as aio_work
from kvtwist.blocking import calls
from kvtwist.blocking.signals import handling_signals, unhandled_hangup
from kvtwist.blocking.work import outcome_of
from kvtwist.client.log import write_record
from kvtwist.client.queues.jobs import Job
from kvtwist.client.queues.model.failures import error_text
from kvtwist.client.queues.working import timeout_stacks
from kvtwist.core.text import printable
from kvtwist.errors import ConfigurationError, LockLost
from kvtwist.workers import child_invocation
from kvtwist.workers.plan import Consumer
from kvtwist.workers.pool.leftovers import Leftovers
from kvtwist.workers.pool.remote_attempt import RemoteAttempt, WorkerConnection


class _PlainJob(blocking.Job):
    def _called(self) -> None:
        """Tell the worker at once, or the handler's ending could overtake this news."""
        self._job._called()


@contextmanager
def _dumping_stack(descriptor: int) -> Iterator[None]:
    """Write the stack at SIGTERM, before Python's handler, which C code can delay for ever."""
    faulthandler.register(signal.SIGTERM, descriptor, all_threads=False, chain=True)
    try:
        yield
    finally:
        faulthandler.unregister(signal.SIGTERM)


class Child:
    """Runs the jobs of one slot on the main thread, until the worker closes its socket."""

    def __init__(self, consumers: Sequence[Consumer]) -> None:
        descriptor, orders, queue = child_invocation.CHILD.split()
        own = [each for each in consumers if each.queue._whole.sort_keys.hex() == queue]
        if not own:
            raise ConfigurationError("the application no longer has this queue: restart the worker")
        self._consumer = own[0]
        self._orders = int(orders)
        self._worker = WorkerConnection(int(descriptor), self._orders)
        self._report_shared = partial(self._worker.send, "shared")
        self._is_handling = False
        self._task: asyncio.Task[Any] | None = None
        self._leftovers = Leftovers()

    def serve(self) -> None:
        faulthandler.enable(2)
        for number in unhandled_hangup():
            signal.signal(number, lambda *_: None)  # subprocesses would inherit SIG_IGN
        with handling_signals(self._signalled), _dumping_stack(self._orders):
            if isinstance(self._consumer.queue, aio.Queue):
                asyncio.run(self._serve_tasks())
            else:
                self._serve_plain()

    def _signalled(self, *_: object) -> None:
        """Obey only the guard's SIGTERM: a supervisor may signal all processes of the worker."""
        if self._is_handling and self._worker.is_killed:
            self._is_handling = False
            if self._task is None:
                raise SystemExit("the worker has ended the job")
            if asyncio.current_task() is self._task:  # it blocks the event loop
                raise asyncio.CancelledError
            self._task.get_loop().call_soon_threadsafe(self._task.cancel)

    def _serve_plain(self) -> None:
        def run(job: blocking.Job, call: Callable[[], object]) -> object:
            try:
                self._is_handling = True
                return self._consumer.run(variables, job, call)
            finally:
                self._is_handling = False

        loop = calls.worker.loop
        variables = self._consumer.pool.thread_variables(True, self._report_shared)
        source = calls.worker.call(lambda: succeed(self._consumer.queue._twisted()._source))
        self._worker.send("ready", __version__, os.getpid())
        while not self._worker.is_killed and (job := self._worker.jobs.get()):
            attempt: Any = RemoteAttempt(self._worker, loop, source, job)
            self._leftovers.begin_job()
            own = _PlainJob(Job(attempt))
            call = partial(self._consumer.handle, own)
            self._report(outcome_of(call, partial(run, own)), attempt)

    async def _serve_tasks(self) -> None:
        async def handle(job: aio.Job) -> object:
            try:
                self._task, self._is_handling = asyncio.current_task(), True
                handling: Any = self._consumer.handle(job)
                return await handling
            finally:
                self._is_handling = False

        loop, worker = asyncio.get_running_loop(), self._worker
        variables = self._consumer.pool.task_variables(self._report_shared)
        source, jobs = self._consumer.queue._twisted()._source, self._jobs_on(loop)
        self._leftovers.watch_loop()
        worker.send("ready", __version__, os.getpid())
        while not worker.is_killed and (job := await jobs.get()):
            attempt: Any = RemoteAttempt(worker, loop, source, job)
            self._leftovers.begin_job()
            running = aio_work.start(
                partial(handle, aio.Job(Job(attempt))), variables.new_context()
            )
            await running.result.addBoth(self._report, attempt).asFuture(loop)

    def _jobs_on(self, loop: asyncio.AbstractEventLoop) -> asyncio.Queue[Any]:
        """Forward the worker's jobs to *loop*. An executor's own queue can fail under gevent."""
        jobs = asyncio.Queue[Any]()

        def forward() -> None:
            with suppress(RuntimeError):  # the loop is closed
                for job in iter(self._worker.jobs.get, None):
                    loop.call_soon_threadsafe(jobs.put_nowait, job)
                loop.call_soon_threadsafe(jobs.put_nowait, None)

        threading.Thread(target=forward, name="kvtwist-pool", daemon=True).start()
        return jobs

    def _report(self, outcome: Any, attempt: RemoteAttempt) -> None:
        """Tell the worker how the handler has ended. Only this process has the traceback."""
        error = outcome.value if isinstance(outcome, Failure) else None
        if self._worker.is_inherited:  # the handler has forked, and its copy has come back
            code = error.code or 0 if isinstance(error, SystemExit) else error is not None
            os._exit(code if isinstance(code, int) else 1)
        kind = "end"
        with suppress(LockLost):  # the worker has given the job up meanwhile
            if error is not None:
                subject = (
                    f"{attempt.source.name_job(attempt.sort_key)}, "
                    f"attempt {attempt.metadata.attempt},"
                )
                if self._worker.is_killed:
                    stack = timeout_stacks.of_error(error.__cause__ or error)
                    self._worker.send("stack", [each for each in stack if each[0] != __file__])
                    write_record(f"{subject} has ended with {printable(error_text(error))}", None)
                    return
                write_record(f"{subject} has failed", error)
                outcome = attempt.described(error)
                if self._leftovers.exist():
                    kind = "end_with_leftovers"
            self._worker.send(kind, outcome)
