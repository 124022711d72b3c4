"""What an exception means for the job that has raised it, and how it is stored."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from itertools import islice
from traceback import format_exception, format_exception_only, walk_tb
from typing import Final

from twisted.internet.defer import CancelledError, FirstError

from kvtwist.client.queues.model.lifecycle import Event
from kvtwist.client.recipes.outages import (
    OUTAGES,
)
from kvtwist.errors import DiskFull, LockLost, ManyFailed

STORE_PROBLEM: Final = (*OUTAGES, DiskFull)
_LIBRARIES: Final = ("kvtwist", "twisted", "asyncio")
ERROR_CHARACTERS_MAX: Final = 1000
LEAVES_MAX: Final = 5
"""The text of an exception group names so many of its exceptions."""
TRACEBACK_BYTES_MAX: Final = 4000
"""As JSON."""


class ChildError(Exception):
    """A handler's exception, as the child process that ran the handler has described it."""

    def __init__(self, text: str, traceback: str, event: Event, type_name: str) -> None:
        super().__init__(text)
        self.traceback, self.event, self.type_name = traceback, event, type_name


def type_name(error: BaseException) -> str:
    """Return the name of the class of *error*, with its module unless it is built in."""
    if isinstance(error, ChildError):
        return error.type_name
    return f"{type(error).__module__}.{type(error).__qualname__}".removeprefix("builtins.")


def as_failure(error: BaseException) -> BaseException:
    """Turn a handler's request to exit into an error, because only the worker decides on a stop."""
    if not is_exit(error):
        return error
    failure = RuntimeError(f"the handler has raised {error!r}")
    failure.__cause__ = error
    return failure


def event_of(error: BaseException, is_foreign: Callable[[BaseException], bool]) -> Event:
    """Return the event of a program that has ended with *error*.

    :param is_foreign: whether an error comes from another cluster than the queue's.
    """
    if isinstance(error, ChildError):
        return error.event
    events = {_event_of_leaf(each, is_foreign) for each in leaves(error)}
    if events == {Event.OUTAGE}:
        return Event.OUTAGE
    is_interrupted = is_exit(error) and Event.FAILURE not in events
    return Event.INTERRUPT if is_interrupted else Event.FAILURE


def is_exit(error: BaseException) -> bool:
    """Whether *error* asks a task or a process to end."""
    return isinstance(error, CancelledError) or not isinstance(error, Exception)


def leaves(error: BaseException) -> Iterator[BaseException]:
    """Yield the exceptions that *error* only wraps, or else *error* itself."""
    wrapped: list[BaseException] = []
    if isinstance(error, BaseExceptionGroup):
        wrapped = [*error.exceptions]
    elif isinstance(error, ManyFailed):
        wrapped = [*error.errors.values()]
    elif isinstance(error, FirstError) and error.subFailure.value is not None:
        wrapped = [error.subFailure.value]
    if not wrapped:
        yield error
    for each in wrapped:
        yield from leaves(each)


def _event_of_leaf(error: BaseException, is_foreign: Callable[[BaseException], bool]) -> Event:
    if isinstance(error, SystemExit) and error.code not in (None, 0):
        return Event.FAILURE
    if is_exit(error):
        return Event.INTERRUPT
    is_outage = error.is_outage if isinstance(error, LockLost) else isinstance(error, STORE_PROBLEM)
    return Event.OUTAGE if is_outage and not is_foreign(error) else Event.FAILURE


def error_text(error: BaseException) -> str:
    """Return the type and message of *error*, and its last line outside of `_LIBRARIES`."""
    if isinstance(error, ChildError):
        return str(error)
    text = _summary(error)
    if isinstance(error, BaseExceptionGroup):
        text += ": " + "; ".join(map(_summary, islice(leaves(error), LEAVES_MAX)))
    if len(text) > ERROR_CHARACTERS_MAX:
        text = text[:ERROR_CHARACTERS_MAX] + "..."
    frames = [
        (frame, line)
        for frame, line in walk_tb(error.__traceback__)
        if frame.f_globals.get("__name__", "").partition(".")[0] not in _LIBRARIES
    ]
    return f"{text} (at {frames[-1][0].f_code.co_filename}:{frames[-1][1]})" if frames else text


def traceback_text(error: BaseException) -> str:
    """Return the traceback of *error*; empty if it has none.

    One that is too long loses its causes, and then its middle. So the handler's own frame stays.
    """
    if isinstance(error, ChildError):
        return error.traceback
    if isinstance(error, FirstError):
        error = next(leaves(error))
    if error.__traceback__ is None and error.__cause__ is None:
        return ""
    frames = error.__traceback__  # the worker's own come first, and say nothing
    while frames and frames.tb_frame.f_globals.get("__name__", "").startswith("kvtwist."):
        frames = frames.tb_next
    frames = frames or error.__traceback__
    text = "".join(format_exception(None, error, frames))
    if len(json.dumps(text)) > TRACEBACK_BYTES_MAX and error.__traceback__ is not None:
        text = "".join(format_exception(None, error, frames, chain=False))
    half = TRACEBACK_BYTES_MAX // 2
    while len(json.dumps(text)) > TRACEBACK_BYTES_MAX:
        half = min(half, len(text) // 2) * 9 // 10
        text = f"{text[:half]}\n[...]\n{text[-half:]}"
    return text


def _summary(error: BaseException) -> str:
    return "".join(format_exception_only(error)).strip()
