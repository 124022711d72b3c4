"""The worker's side of the process pool. It runs on the event loop of the worker's clients."""

from __future__ import annotations

import asyncio
import errno
import json
import os
import signal
import socket
import subprocess
from collections.abc import Callable
from contextlib import ExitStack
from contextvars import Context
from secrets import token_hex
from typing import Any, Final

from twisted.internet.defer import CancelledError, Deferred, DeferredSemaphore, maybeDeferred
from twisted.python.failure import Failure

from kvtwist import __version__
from kvtwist.client.queues.claiming.attempt import Attempt, wait_at_most
from kvtwist.client.queues.jobs import Job
from kvtwist.client.queues.source import Source
from kvtwist.client.queues.working import timeout_stacks
from kvtwist.client.queues.working.context_copies import ReportShared, SharingWarning
from kvtwist.client.queues.working.handlers import Running
from kvtwist.client.queues.working.pools import Slot, SlotFailed
from kvtwist.errors import LockLost
from kvtwist.runtime.waiting import shielded
from kvtwist.workers import child_invocation, job_guard
from kvtwist.workers.pool.messages import decode, encode
from kvtwist.workers.pool.orders import Orders

TERM_SECONDS: Final = 1.0
"""From SIGTERM to SIGKILL, unless the claims of a dead worker would expire meanwhile."""
KILL_SECONDS: Final = 5.0
"""A kill that takes longer is logged. A process may wait for a dead disk, or be another user's."""
KILL_POLL_SECONDS: Final = 0.2
EXIT_SECONDS: Final = 6.0
"""A child without a job gets this long to exit. Its own limit, which it logs, is shorter."""
STARTS_MAX: Final = 3
"""A slot tries this often to start a child that a signal kills during its import."""
RESTART_PAUSES_SECONDS: Final = (1.0, 2.0, 4.0)
"""Once a child of its queue has been ready, a slot repeats a failed start after these pauses."""
STARTING_MAX: Final = 8
"""This many children of a queue import at once, so that the worker gets to renew its claims."""
SLOW_START_SECONDS: Final = 30.0
"""A longer import is logged, and no longer counts towards `STARTING_MAX`."""
_MARK_VARIABLE: Final = "_KVWORKER_SLOT"


def _check(attempt: Attempt) -> float:
    attempt.claim.check()
    return job_guard.seconds() + attempt.claim.seconds_left


_CALLS: Final[dict[str, Callable[..., object]]] = {
    "fire": Attempt.fire,
    "done": Attempt.done,
    "put_back": Attempt.put_back,
    "fail": Attempt.fail,
    "progress": Attempt.progress,
    "end": Attempt.end,
    "is_last_failure": Attempt.is_last_failure,
    "may_announce": Attempt.may_announce,
    "is_foreign": lambda attempt, error: attempt.source.kv.links.is_foreign(error),
    "overtaken": lambda attempt, error: attempt.claim.overtaken(error),
    "when_lost": lambda attempt: attempt.claim.when_lost(),
    "check": _check,
}


class ProcessPool:
    """The children of one queue. Each is replaced when it ends, or has had *jobs_max* jobs."""

    def __init__(
        self,
        source: Source,
        ttl_seconds: float,
        jobs_max: float,
        report_shared: ReportShared | None = None,
    ) -> None:
        self.report_shared = report_shared or SharingWarning()
        self.source = source
        self.jobs_max = jobs_max
        self.term_seconds = min(TERM_SECONDS, ttl_seconds / 3)
        self.starting = DeferredSemaphore(STARTING_MAX)
        self.has_been_ready = False

    def slot(self) -> Slot:
        return _ProcessSlot(self)


class _ProcessSlot:
    def __init__(self, pool: ProcessPool) -> None:
        self._pool = pool
        self._child: _Child | None = None

    @property
    def is_ready(self) -> bool:
        child = self._child
        return child is not None and child.is_usable and child.jobs < self._pool.jobs_max

    @property
    def pid(self) -> int:
        return self._child.pid if self._child else 0

    async def prepare(self) -> None:
        pool, pauses = self._pool, [*RESTART_PAUSES_SECONDS]
        while True:
            try:
                await self._replace_child()
            except SlotFailed as error:
                if not (pool.has_been_ready and pauses):
                    raise
                news = f"tries again in {pauses[0]:g} s: {error}"
                pool.source.kv.links.log.report(f"a slot of {pool.source.what}", news)
                await pool.source.kv.links.pause(pauses.pop(0))
            else:
                pool.has_been_ready = True
                return

    async def _replace_child(self) -> None:
        if self._child is not None:
            await self._wait_for_end(EXIT_SECONDS + KILL_SECONDS, "its slot waits")
            await self._child.close()
        for _ in range(STARTS_MAX):
            child = await self._new_child()
            if child.start_error:
                raise SlotFailed(f"cannot start a child process: {child.start_error}")
            if child.pid:
                return
            if 0 < child.status < 128:  # a signal's handler exits with 0, or with 128 and more
                break
        text = f"a new child process {_fate(child.status)} before it was ready"
        if not self._pool.has_been_ready:
            text += ". If the application's import binds a port or takes a lock, pass --pool thread"
        raise SlotFailed(text)

    async def _new_child(self) -> _Child:
        """Return a child that has become ready, or has failed to."""
        kv = self._pool.source.kv
        async with self._pool.starting:
            try:
                child = self._child = _Child(self._pool)
            except OSError as error:
                text = f"cannot start a child process: {error}"
                if error.errno == errno.EMFILE:
                    text += ". Each slot needs three file descriptors: raise ulimit -n"
                raise SlotFailed(text) from None
            await wait_at_most(kv, SLOW_START_SECONDS, shielded(child.started))
        if not child.started.called:
            news = f"still imports the application after {SLOW_START_SECONDS:g} s: its slot waits"
            kv.links.log.report(child.name, news)
            await shielded(child.started)
        return child

    def start(self, job: Job) -> Running:
        assert self._child is not None
        return self._child.start(job._attempt)

    async def abandon(self, returned: Deferred[None], limit_at_seconds: float) -> None:
        """Keep the claim while a process of the job exists. Only the worker's stop ends that."""
        child = self._child
        assert child is not None
        await self._wait_for_end(KILL_SECONDS, "its job waits until it ends, or the worker stops")
        while child.attempt is not None and not child.attempt.is_worker_stopping():
            await wait_at_most(self._pool.source.kv, KILL_SECONDS, child.close())

    async def close(self) -> None:
        await self._wait_for_end(EXIT_SECONDS + KILL_SECONDS, "the worker leaves it behind")

    async def _wait_for_end(self, seconds: float, otherwise: str) -> None:
        child, kv = self._child, self._pool.source.kv
        if child is not None:
            await wait_at_most(kv, seconds, child.close())
            if not child.ended.called:
                news = f"or one of its subprocesses runs on after SIGKILL: {otherwise}"
                kv.links.log.error(child.name, news)


class _Child(asyncio.Protocol):
    """One child and its guard.

    :ivar started: fires when the child has become ready, and so has a `pid`, or has failed to.
    :ivar ended: fires when the child and all its descendants are gone.
    """

    def __init__(self, pool: ProcessPool) -> None:
        self.jobs = self.status = self.pid = 0
        self.is_usable = False
        self.start_error = ""
        self.started: Deferred[None] = Deferred()
        self.ended: Deferred[None] = Deferred()
        self._source, self._loop = pool.source, asyncio.get_running_loop()
        self._report_shared = pool.report_shared
        self._unread, self._report = bytearray(), b""
        self.attempt: Attempt | None = None
        self._result: Deferred[Any] = Deferred()
        self._failure: Exception | None = None
        self._calls: dict[int, tuple[str, Deferred[Any]]] = {}
        self._transport: Any = None
        self._exit_timer: asyncio.TimerHandle | None = None
        self._stack: timeout_stacks.Stack = []
        self._mark = token_hex(16)
        self._launch(pool.term_seconds)

    @property
    def name(self) -> str:
        which = self.pid or f"under the guard {self._guard.pid}"
        return f"the child process {which} of {self._source.what}"

    def start(self, attempt: Attempt) -> Running:
        self.jobs += 1
        self.attempt, self._result, claim = attempt, Deferred(), attempt.claim
        job = (
            self.jobs,
            attempt.sort_key,
            attempt.metadata.attempt,
            attempt.value,
            attempt.first_put,
        )
        lease = claim.fence, claim.token, job_guard.seconds() + claim.seconds_left
        self._transport.write(encode("job", *job, *lease, attempt.span and attempt.span.context))
        return Running(self._result, self.kill, stack=self._stack_at_kill, is_child=True)

    def _stack_at_kill(self) -> timeout_stacks.Stack:
        return self._stack or timeout_stacks.of_dump(self._orders.dump)

    def kill(self) -> None:
        self.is_usable = False
        self._orders.kill()

    def close(self) -> Deferred[None]:
        """Let a child whose handler has ended exit, and kill any other."""
        if self.is_usable:
            self.is_usable = False
            self._transport.write_eof()
            self._exit_timer = self._loop.call_later(EXIT_SECONDS, self.kill)
        elif self._exit_timer is None:
            self.kill()
        return shielded(self.ended)

    def _launch(self, term_seconds: float) -> None:
        with ExitStack() as theirs, ExitStack() as ours:
            own, jobs = socket.socketpair()
            ours.enter_context(own)
            theirs.enter_context(jobs)
            writing, guards = socket.socketpair()
            ours.enter_context(writing)
            guards.setblocking(True)  # despite the application's `setdefaulttimeout`
            orders = theirs.enter_context(guards).fileno()
            theirs.callback(os.close, watched := os.dup(orders))
            reading, report = os.pipe()
            ours.callback(os.close, reading)
            theirs.callback(os.close, report)
            self._orders = Orders(
                writing, job_guard.slot_order(child_invocation.COMMAND, term_seconds)
            )
            ours.callback(self._orders.close)
            about = f"{jobs.fileno()} {watched} {self._source.whole.sort_keys.hex()}"
            self._guard = job_guard.launch(
                orders,
                report,
                stdin=subprocess.DEVNULL,
                pass_fds=(orders, report, watched, jobs.fileno()),
                cwd=child_invocation.directory,
                env=child_invocation.ENVIRONMENT
                | {child_invocation.CHILD_VARIABLE: about, _MARK_VARIABLE: self._mark},
            )
            ours.pop_all()
        self._loop.add_reader(reading, self._read_report, reading)
        self._opening = asyncio.create_task(self._loop.connect_accepted_socket(lambda: self, own))

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        self._unread += data
        if b"\n" in data:
            *lines, self._unread = self._unread.split(b"\n")
            for line in lines:
                self._receive(decode(line))

    def _receive(self, message: Any) -> None:
        match message:
            case ("call", *call):
                self._call(*call)
            case ("shared", names):
                self._report_shared(names)
            case ("stack", stack):
                self._stack = stack
            case _ if self._orders.is_killing:
                pass  # a killed child's job ends only with its last process
            case ("end", outcome):
                self._end_job(outcome)
            case ("end_with_leftovers", failure):
                news = "is replaced, because its failed job has left processes, threads or tasks"
                self._source.kv.links.log.report(self.name, news)
                self._failure = failure
                self.close()
            case ("cancel", number) if number in self._calls:
                self._calls[number][1].cancel()
            case ("ready", version, _) if version != __version__:
                self.start_error = f"kvtwist {version} is installed now: restart the worker"
                self.kill()
            case ("ready", _, pid):
                self.pid, self.is_usable = pid, True
                self.started.callback(None)

    def _call(self, job: int, number: int, name: str, *arguments: object) -> None:
        def call() -> object:
            if job != self.jobs or self.attempt is None or not self.is_usable:
                raise LockLost("the job is lost: its attempt has ended")
            if self.attempt.span is not None:  # ``done`` may add jobs
                self.attempt.span.enter()
            return _CALLS[name](self.attempt, *arguments)

        def answer(result: Any) -> None:
            self._calls.pop(number, None)
            error = result.value if isinstance(result, Failure) else None
            if number and self._exit_timer is None and not self._transport.is_closing():
                raised = None if isinstance(error, CancelledError) else error
                self._transport.write(encode("answer", number, None if error else result, raised))

        calling: Deferred[Any] = Context().run(lambda: maybeDeferred(call))
        self._calls[number] = name, calling
        calling.addBoth(answer)

    def _end_job(self, outcome: object) -> None:
        self.attempt = None
        for name, calling in [*self._calls.values()]:
            if name == "when_lost":
                calling.cancel()
        self._result.callback(Failure(outcome) if isinstance(outcome, Exception) else outcome)

    def _read_report(self, pipe: int) -> None:
        if data := os.read(pipe, 4096):
            self._report += data
            return
        self._loop.remove_reader(pipe)
        os.close(pipe)
        self._guard.wait()  # its exit has closed the pipe
        report = json.loads(self._report) if self._report else {"status": -signal.SIGKILL}
        self.status = report.get("status", 1)
        if "error" in report:
            self.start_error = f"{child_invocation.COMMAND[0]}: {report['error']}"
        if self.is_usable and self.attempt is None:
            self._source.kv.links.log.report(self.name, f"{_fate(self.status)} without a job")
        self.kill()
        self._end_when_gone()

    def _end_when_gone(self) -> None:
        """Without a report, somebody has killed the guard, and the worker must do its work."""
        if not self._report and self.pid and job_guard.kill_unguarded(self.pid, self._mark):
            self._loop.call_later(KILL_POLL_SECONDS, self._end_when_gone)
            return
        self._orders.close()
        if self._transport is not None:
            self._transport.abort()
        if self._exit_timer is not None:
            self._exit_timer.cancel()
        if self.attempt is not None:
            crash = ChildProcessError(f"the job's process {_fate(self.status)}")
            self._end_job(self._failure or crash)
        self.ended.callback(None)
        if not self.started.called:
            self.started.callback(None)


def _fate(status: int) -> str:
    if status >= 0:
        return f"has exited with {status}"
    names = {each.value: each.name for each in signal.Signals}
    return f"was killed by {names.get(-status, f'signal {-status}')}"
