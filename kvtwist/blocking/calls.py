"""Carries calls to the I/O thread, and keeps the program's own code away from it.

All clients of a process share that thread, so anything slow on it would cost them their locks.

================================  ===============================================
iterables and mappings            are read by the caller, before anything is sent
functions of updates              run on the caller's thread, which waits anyway
``on_change``                     runs on one thread for all mirrors, in order
``on_lost``                       runs on a new thread, so that nothing delays it
log handlers and ``on_call``      run on the threads of `kvtwist.blocking.log`
================================  ===============================================
"""

from __future__ import annotations

import _thread
import inspect
import threading
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Concatenate, ParamSpec, TypeVar, cast

from twisted.internet.defer import Deferred, DeferredQueue, succeed
from twisted.python.failure import Failure

from kvtwist.blocking.thread_queue import ThreadQueue
from kvtwist.client import django_connections
from kvtwist.client.kv.updating.pending_records import VersionNeeded, call_with_records
from kvtwist.client.kv.updating.user_functions import Elsewhere, ForEach
from kvtwist.client.log import StandardLog
from kvtwist.client.loop_client import described
from kvtwist.client.loops.thread import LoopThread
from kvtwist.client.operations import checked_function, checked_list
from kvtwist.client.recipes.acquisition import checked_callback
from kvtwist.client.typed.mirror import Validation
from kvtwist.runtime.forks import after_fork, notice_fork
from kvtwist.runtime.real_clock import real_seconds

_P = ParamSpec("_P")
_Result = TypeVar("_Result")
_Wrapped = TypeVar("_Wrapped")
_Function = Callable[[Any], object]

_IDLE_SECONDS = 1.0
_TURN_SECONDS = 0.005
"""A mirror's run pauses after so long, for other mirrors, and under gevent for the I/O thread."""


class _MirrorThread:
    """Starts with the first change. Each mirror waits for its run, which bounds the queue."""

    def __init__(self) -> None:
        self.number = 0
        self._calls: ThreadQueue[tuple[_Function, Iterator[object], Elsewhere]] | None = None

    def call(self, function: _Function, changes: Iterator[object]) -> Elsewhere:
        if self._calls is None:
            self._calls = ThreadQueue()
            _thread.start_new_thread(self._run, (worker,))
        result = Elsewhere()
        self._calls.put((function, changes, result))
        return result

    def _run(self, own: LoopThread) -> None:
        assert self._calls is not None
        self.number = threading.get_ident()
        while True:
            try:
                function, changes, result = self._calls.get(_IDLE_SECONDS)
            except TimeoutError:
                if not own.is_inherited:
                    # Not after each change: a first scan would connect once for each key.
                    django_connections.close_old()
                function, changes, result = self._calls.get()
            outcome = self._take_turn(own, function, changes, result)
            if own.is_inherited:  # a greenlet survives a fork
                return
            own.loop.call_soon_threadsafe(result.callback, outcome)
            del function, changes, result, outcome

    def _take_turn(
        self, own: LoopThread, function: _Function, changes: Iterator[object], result: Elsewhere
    ) -> tuple[None] | Failure:
        end_seconds = real_seconds() + _TURN_SECONDS
        while not (own.is_inherited or result.called):  # it is called if it was cancelled
            if (change := next(changes, None)) is None:
                break
            django_connections.close_broken()
            try:
                function(change)
            except Exception as error:
                return Failure(error)
            except BaseException as error:  # the other mirrors need this thread
                return Failure(RuntimeError(f"on_change has raised {error!r}"))
            if real_seconds() >= end_seconds:
                break
        return (None,)


worker = LoopThread()
_mirrors, _validations = _MirrorThread(), _MirrorThread()
_inherited: list[LoopThread] = []
"""Never freed: closing the parent's event loop would change the selector that they share."""


def _forked() -> None:
    global worker, _mirrors, _validations
    worker.forked()
    _inherited.append(worker)
    worker, _mirrors, _validations = LoopThread(), _MirrorThread(), _MirrorThread()


after_fork(_forked)


def blocked(
    method: Callable[Concatenate[Any, _P], Deferred[_Result]],
) -> Callable[Concatenate[Any, _P], _Result]:
    """The same method for blocking programs. ``self._twisted()`` must give its object."""
    return _translated(method, method, None)


def wrapped(
    method: Callable[Concatenate[Any, _P], _Result], wrap: Callable[[_Result], _Wrapped]
) -> Callable[Concatenate[Any, _P], _Wrapped]:
    """The same for a method that returns no Deferred."""
    return _translated(method, lambda *args, **kwargs: succeed(method(*args, **kwargs)), wrap)


def _translated(
    method: Callable[..., Any], begin: Callable[..., Deferred[Any]], wrap: _Function | None
) -> Callable[..., Any]:
    special = [
        (each.name, None if each.kind == each.KEYWORD_ONLY else position)
        for position, each in enumerate(inspect.signature(method).parameters.values(), -1)
        if each.name in (*_PREPARE, *_UPDATING)
    ]
    is_updating = any(name in _UPDATING for name, _ in special)

    @described(method)
    def call(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        notice_fork()
        given, lender = [*args], _Lender() if is_updating else None
        for name, position in special:
            prepare = partial(lender.lend, name) if lender and name in _UPDATING else _PREPARE[name]
            if name in kwargs:
                kwargs[name] = prepare(kwargs[name])
            elif position is not None and position < len(given):
                given[position] = prepare(given[position])
        result = (lender or worker).call(lambda: begin(self._twisted(), *given, **kwargs))
        return result if wrap is None else wrap(result)

    return call


class _Lender:
    """Lends the caller's thread to its function, during one call."""

    def __init__(self) -> None:
        self._steps: DeferredQueue[tuple[Elsewhere | None, Any]] = DeferredQueue()

    def lend(self, name: str, function: _Function) -> _Function:
        checked_function(name, function)

        def ask(argument: object) -> Elsewhere:
            result = Elsewhere()
            self._steps.put((result, partial(_outcome, function, argument)))
            return result

        return ask

    def call(self, begin: Callable[[], Deferred[_Result]]) -> _Result:
        own, running = worker, []

        def start() -> Deferred[Any]:
            running.append(begin().addBoth(lambda result: self._steps.put((None, result))))
            return self._steps.get()

        def resume(asked: Elsewhere, outcome: tuple[Any] | Failure) -> Deferred[Any]:
            asked.callback(outcome)
            return self._steps.get()

        try:
            asked, step = own.call(start)
            while asked is not None:
                asked, step = own.call(partial(resume, asked, step()))
        except BaseException:  # Ctrl-C
            if not own.is_inherited:
                own.loop.call_soon_threadsafe(lambda: running[0].cancel() if running else None)
            raise
        if isinstance(step, Failure):
            step.raiseException()
        return cast("_Result", step)


def _outcome(function: _Function, argument: object) -> tuple[Any] | Failure:
    try:
        return (call_with_records(function, argument),)
    except (Exception, VersionNeeded) as error:
        return Failure(error)


def on_new_thread(function: Callable[..., object], *arguments: object) -> None:
    def run() -> None:
        try:
            function(*arguments)
        finally:
            django_connections.close_all()

    _thread.start_new_thread(run, ())


def _on_change(function: _Function | None) -> _Function | None:
    if function is None:
        return None
    checked_function("on_change", function)
    thread = _validations if isinstance(function, Validation) else _mirrors
    if threading.get_ident() == thread.number:
        raise RuntimeError(
            "on_change must not make a mirror with on_change: it would wait for ever"
        )
    return ForEach(thread.call, function)


def _copied(mapping: Any) -> Any:
    """The method refuses what is no mapping."""
    if type(mapping) is dict or not callable(getattr(mapping, "values", None)):
        return mapping
    return dict(zip([*mapping], mapping.values(), strict=True))


_UPDATING = ("change", "function")
_PREPARE: dict[str, _Function] = {
    "keys": lambda keys: keys if isinstance(keys, str | bytes) else checked_list("keys", keys),
    "when": partial(checked_list, "when"),
    "mapping": _copied,
    "on_change": _on_change,
    "on_lost": lambda call: (
        None if call is None else partial(on_new_thread, checked_callback(call, StandardLog()))
    ),
}
"""By the name of the parameter."""
