"""Surrounds a handler with the context manager of ``job_scope``.

A scope sees the handler's exception, but cannot suppress it: that would remove a job that has
failed, only because the code that reports errors lacks a ``raise``.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncExitStack
from functools import partial
from inspect import isasyncgenfunction, isawaitable, isgeneratorfunction, unwrap
from typing import Any

from kvtwist.client.operations import check_arguments, checked_function

_Function = Callable[[Any], Any]


def scoped(handle: _Function, scope: _Function | None, *, is_async: bool) -> _Function:
    """Return a handler that calls *handle* within ``scope(job)``, in the attempt's span."""
    return partial(_call_in_span, handle if scope is None else _within(scope, handle, is_async))


def _call_in_span(handle: _Function, job: Any) -> object:
    if (span := job._attempt.span) is not None:
        span.enter()  # the context variables are the job's own
    return handle(job)


def _within(scope: _Function, handle: _Function, is_async: bool) -> _Function:
    if isgeneratorfunction(scope) or isasyncgenfunction(scope):  # it would fail every job
        raise TypeError("the job scope is a generator: decorate it with contextlib.contextmanager")
    checked_function("job_scope", scope)
    if not is_async and isasyncgenfunction(unwrap(scope)):
        raise TypeError(
            "the job scope is async, which plain handlers and Django's tasks cannot use"
        )
    # `contextmanager` passes its arguments on. Other decorators may add some.
    inner = getattr(scope, "__wrapped__", None)
    called = inner if isgeneratorfunction(inner) or isasyncgenfunction(inner) else scope
    try:
        check_arguments(called, [None])
    except TypeError:
        raise TypeError("the job scope must take one argument, the job") from None
    return partial(_await_within if is_async else _call_within, scope, handle)


def _call_within(scope: _Function, handle: _Function, job: object) -> object:
    with _checked(scope(job)):
        try:
            return handle(job)
        except BaseException as error:
            suppressed = error
            raise
    raise suppressed


async def _await_within(scope: _Function, handle: _Function, job: object) -> object:
    async with AsyncExitStack() as stack:
        if isinstance(manager := scope(job), AbstractAsyncContextManager):
            await stack.enter_async_context(manager)
        else:
            stack.enter_context(_checked(manager))
        try:
            result = handle(job)
            return await result if isawaitable(result) else result
        except BaseException as error:
            suppressed = error
            raise
    raise suppressed


def _checked(manager: object) -> AbstractContextManager[object, bool]:
    if not isinstance(manager, AbstractContextManager):
        raise TypeError(
            f"the job scope must return a context manager, not {type(manager).__name__}"
        )
    return manager
