"""What a `Job` in a child has in place of the worker's `Attempt` and `Claim`."""

from __future__ import annotations

import asyncio
import os
import select
import socket
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial, partialmethod
from itertools import count
from typing import Any, Final

from twisted.internet.defer import Deferred, fail, succeed
from twisted.python.failure import Failure

from kvtwist.blocking.thread_queue import ThreadQueue
from kvtwist.client.operations import Condition
from kvtwist.client.queues.claiming.claims import send_fenced, why_overtaken
from kvtwist.client.queues.model import failures
from kvtwist.client.queues.model.layout import id_of, shown
from kvtwist.client.queues.model.lifecycle import Event
from kvtwist.client.queues.model.metadata import JobMetadata
from kvtwist.client.queues.model.spans import JobTracer
from kvtwist.client.queues.source import Source
from kvtwist.errors import ConditionsFailed, LockLost, Unavailable
from kvtwist.workers.job_guard import seconds
from kvtwist.workers.pool.messages import decode, encode

CHECK_SECONDS: Final = 0.1
"""``check`` relies on the worker's last answer for so long."""
ANSWER_SECONDS: Final = 5.0
"""``check`` waits for a frozen worker until the lease ends, but at least so long."""


class WorkerConnection:
    """A child's socket to its worker. Any thread can use it.

    :param orders: the guard's pipe, which the child only watches for its end.
    :ivar jobs: the fields of each job, and ``None`` at the end.
    """

    def __init__(self, descriptor: int, orders: int) -> None:
        for each in (descriptor, orders):
            os.set_inheritable(each, False)
        self.jobs: ThreadQueue[Any] = ThreadQueue()
        self._pid, self._orders = os.getpid(), orders
        self._descriptor, self._sending = descriptor, threading.Lock()
        self._numbers, self._calls = count(1), dict[int, Future[Any]]()
        self._is_closed = False
        threading.Thread(target=self._read, name="kvtwist-pool", daemon=True).start()

    @property
    def is_inherited(self) -> bool:
        return os.getpid() != self._pid

    @property
    def is_killed(self) -> bool:
        """Whether the worker has died, or has told the guard to kill this child."""
        poll = select.poll()
        poll.register(self._orders, select.POLLIN)
        return bool(poll.poll(0))

    def send(self, *message: object) -> None:
        if not self.is_inherited:
            with self._sending, suppress(ConnectionError):  # the guard ends this process then
                _write_all(self._descriptor, encode(*message))

    def call(self, job: int, name: str, *arguments: object) -> tuple[int, Future[Any]]:
        """Call the worker's attempt. Returns the number of the call, and its answer."""
        if self.is_inherited:
            raise Unavailable("the job belongs to the parent process: write with held=")
        number = next(self._numbers)
        answer = self._calls[number] = Future()
        if self._is_closed:  # tested after the entry is made, so that `_read` cannot miss it
            self._fail_calls()
        else:
            self.send("call", job, number, name, *arguments)
        return number, answer

    def _read(self) -> None:
        # Under gevent, only the thread that has made a socket object can wait for it.
        self._socket = socket.socket(fileno=self._descriptor)
        self._socket.setblocking(True)
        with self._socket.makefile("rb") as lines, suppress(OSError, ValueError):
            for line in lines:
                match decode(line):
                    case ("job", *fields):
                        self.jobs.put(fields)
                    case ("answer", number, result, None):
                        self._calls.pop(number).set_result(result)
                    case ("answer", number, _, error):
                        self._calls.pop(number).set_exception(error)
        self._is_closed = True
        self._fail_calls()
        self.jobs.put(None)

    def _fail_calls(self) -> None:
        with suppress(KeyError):  # none is left. Several threads may be here at once
            while True:
                _, answer = self._calls.popitem()
                answer.set_exception(LockLost("the job is lost: its worker no longer answers"))


def _write_all(descriptor: int, data: bytes) -> None:
    rest = memoryview(data)
    while rest:
        try:
            rest = rest[os.write(descriptor, rest) :]
        except BlockingIOError:  # gevent makes every socket non-blocking
            poll = select.poll()
            poll.register(descriptor, select.POLLOUT)
            poll.poll()


def _described(error: BaseException, event: Event) -> failures.ChildError:
    texts = failures.error_text(error), failures.traceback_text(error)
    return failures.ChildError(*texts, event, failures.type_name(error))


class RemoteAttempt:
    """Forwards the calls of one job to the worker. It is also the job's claim."""

    def __init__(
        self, worker: WorkerConnection, loop: asyncio.AbstractEventLoop, source: Source, job: Any
    ) -> None:
        self._number, self.sort_key, attempt, self.value, self.first_put, *lease = job
        self._fence, self.token, end, trace = lease
        tracer = source.kv.links.on_call
        self.span = tracer._remote_span(trace) if trace and isinstance(tracer, JobTracer) else None
        self.source, self.kv, self.claim = source, source.kv, self
        self.id, self.metadata = shown(id_of(self.sort_key)), JobMetadata(attempt)
        self._worker, self._loop = worker, loop
        self._end_seconds: float = end
        self._ask_at_seconds = seconds() + CHECK_SECONDS

    def _forward(self, name: str, *arguments: object) -> Deferred[Any]:
        def answered() -> None:
            self._ask_at_seconds = 0.0
            if not result.called:
                error = answer.exception()
                result.callback(Failure(error) if error else answer.result())

        number, answer = self._worker.call(self._number, name, *arguments)
        result: Deferred[Any] = Deferred(lambda _: self._worker.send("cancel", number))
        answer.add_done_callback(lambda _: self._loop.call_soon_threadsafe(answered))
        return result

    done = partialmethod(_forward, "done")
    put_back = partialmethod(_forward, "put_back")
    end = partialmethod(_forward, "end")
    progress = partialmethod(_forward, "progress")

    def fail(self, cause: BaseException | str, limit_seconds: float) -> Deferred[None]:
        error = cause if isinstance(cause, str) else _described(cause, Event.FAILURE)
        return self._forward("fail", error, limit_seconds)

    def fire(self, event: Event) -> None:
        self._worker.send("call", self._number, 0, "fire", event)

    def is_last_failure(self, error: BaseException) -> bool:
        return bool(self._ask("is_last_failure", self.described(error)))

    def may_announce(self, party: str) -> bool:
        return bool(self._ask("may_announce", party))

    def described(self, error: BaseException) -> failures.ChildError:
        error = failures.as_failure(error)
        event = failures.event_of(error, partial(self._ask, "is_foreign"))
        return _described(error, event)

    @property
    def seconds_left(self) -> float:
        return max(0.0, self._end_seconds - seconds())

    def check(self) -> None:
        """Ask the worker. Pushed news would be unread after a call that kept the GIL."""
        if self.seconds_left and (seconds() < self._ask_at_seconds or self._worker.is_inherited):
            return
        _, answer = self._worker.call(self._number, "check")
        try:
            self._end_seconds = answer.result(max(self.seconds_left, ANSWER_SECONDS))
        except TimeoutError:
            raise self._loss("its worker does not answer") from None
        self._ask_at_seconds = seconds() + CHECK_SECONDS

    def tell(self) -> str:
        try:
            self.check()
        except (LockLost, Unavailable) as error:
            return str(error)
        return ""

    def when_lost(self) -> Deferred[LockLost]:
        if reason := self.tell():
            return succeed(LockLost(reason))
        lost: Deferred[LockLost] = Deferred()
        waiting: Any = self._forward("when_lost").addErrback(lambda failure: failure.value)
        waiting.addCallback(lambda loss: lost.callback(loss) if loss else None)  # or the job ended
        return lost

    def guard(self, send: Callable[[Condition], Deferred[Any]]) -> Deferred[Any]:
        """Send a fenced write straight to the cluster, which judges the fence."""
        if self._worker.is_killed:
            return fail(self._loss("its attempt has ended"))
        return send_fenced(self.kv, self._fence, send, self._overtaken)

    def _overtaken(self, error: ConditionsFailed) -> LockLost:
        self._ask_at_seconds = 0.0
        self._worker.send("call", self._number, 0, "overtaken", error)
        return self._loss(why_overtaken(error))

    def _ask(self, name: str, *arguments: object) -> Any:
        return self._worker.call(self._number, name, *arguments)[1].result()

    def _loss(self, reason: str) -> LockLost:
        return LockLost(f"{self.source.name_job(self.sort_key)} is lost: {reason}")
