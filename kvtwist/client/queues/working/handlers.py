"""Runs the handler of one job, and turns the way in which it ends into an event."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import Context
from inspect import isasyncgen, isawaitable, isgenerator
from math import inf
from typing import Any, Final, NamedTuple, TypeAlias

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.python.failure import Failure

from kvtwist.client.operations import Operation
from kvtwist.client.queues.claiming.attempt import Attempt
from kvtwist.client.queues.jobs import Job
from kvtwist.client.queues.model.failures import as_failure
from kvtwist.client.queues.model.lifecycle import Event, child_crash_event
from kvtwist.client.queues.working import timeout_stacks

LIMIT_REPEAT_SECONDS: Final = 1.0
"""A time limit that has not ended its handler is raised again so often."""
WORKER_STOPS: Final = "the worker stops"


class Running(NamedTuple):
    """One call of a handler. *interrupt* asks it to end, which a thread never does.

    *stack* says where the handler was interrupted, once its slot has abandoned it.
    If it *is_child*, a `ChildProcessError` means that its process has died.
    """

    result: Deferred[Any]
    interrupt: Callable[[], object]
    is_thread: bool = False
    stack: Callable[[], timeout_stacks.Stack] = list
    is_child: bool = False


Start: TypeAlias = Callable[[Job], Running]


class Ending(NamedTuple):
    """How a handler has ended, and why."""

    event: Event
    cause: BaseException | str = ""


def supervise(
    attempt: Attempt, running: Running, limit_seconds: float
) -> tuple[Deferred[Ending], Deferred[None]]:
    """Return two Deferreds: for the handler's ending, and for its return.

    The first also fires if the handler must be interrupted: by its time limit, by another worker,
    or because this Deferred is cancelled. A thread then returns later, or never.
    """
    kv = attempt.source.kv
    timer: Any = None

    def end(how: Ending) -> None:
        if not ending.called:
            if timer is not None and timer.active():
                timer.cancel()
            ending.callback(how)

    def end_handler(event: Event) -> None:
        if event is Event.TIME_LIMIT:
            text = f"the job took longer than {limit_seconds:g} s"
            end(Ending(Event.FAILURE, TimeoutError(text)))
        else:
            is_outage = attempt.claim.loss().is_outage
            end(Ending(Event.OUTAGE if is_outage else Event.LOSS, attempt.claim.why_over))

    def late() -> None:
        nonlocal timer
        timer = kv.reactor.callLater(LIMIT_REPEAT_SECONDS, late)
        attempt.fire(Event.TIME_LIMIT)

    def has_returned(result: object) -> None:
        returned.callback(None)
        end(_ending_of(attempt, result, running.is_child))

    ending: Deferred[Ending] = Deferred(lambda _: end(Ending(Event.STOP, WORKER_STOPS)))
    returned: Deferred[None] = Deferred()
    if limit_seconds < inf:
        timer = kv.reactor.callLater(limit_seconds, late)
    attempt.end_handler = end_handler
    running.result.addBoth(has_returned)
    return ending, returned


def _ending_of(attempt: Attempt, result: object, is_child: bool) -> Ending:
    if isinstance(result, Operation):
        text = f"the handler has returned {type(result).__name__}(...), which nothing commits"
        return Ending(Event.MISUSE, TypeError(f"{text}: pass it to job.done"))
    if is_child and isinstance(result, Failure) and isinstance(result.value, ChildProcessError):
        return Ending(child_crash_event(attempt.metadata), result.value)
    error = result.value if isinstance(result, Failure) else attempt.ignored_error()
    if error is None:
        return Ending(Event.RETURN)
    error = as_failure(error)
    return Ending(attempt.event_of(error), error)


def check_result(result: object) -> Operation | None:
    """Return what a handler has returned, if that is an operation, or the first one of a list.

    :raises TypeError: when it is what would do the handler's work, if anybody ran it.
    """
    if isawaitable(result) or isgenerator(result) or isasyncgen(result):
        getattr(result, "close", lambda: None)()
        raise TypeError(f"the handler has returned a {type(result).__name__}, which nothing runs")
    results = result if isinstance(result, list | tuple) else [result]
    return next((each for each in results if isinstance(each, Operation)), None)


def twisted_start(
    handle: Callable[[Job], object], job: Job, context: Context | None = None
) -> Running:
    """Call *handle* in *context*, or else in the worker's own."""
    stack: timeout_stacks.Stack = []

    def call() -> Deferred[Any]:
        return maybeDeferred(handle, job)

    def failed(failure: Any) -> Any:
        stack.extend(timeout_stacks.of_error(failure.value))
        return failure

    result = call() if context is None else context.run(call)
    result.addCallbacks(check_result, failed)
    return Running(result, result.cancel, stack=stack.copy)
