"""Finds out where a handler was when its time ran out, for the log and the dead letter."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterable
from itertools import dropwhile
from traceback import FrameSummary, format_list, walk_stack, walk_tb
from types import FrameType
from typing import Any, Final, TypeAlias

import kvtwist
from kvtwist.client.queues.working import scopes

Stack: TypeAlias = list[tuple[str, int, str]]
"""The file, line and function of each call, with the outermost first."""

_PACKAGE: Final = kvtwist.__path__[0] + os.sep


class HandlerStack(Exception):
    """The ``__cause__`` of a job's `TimeoutError`. It is never raised."""


def as_cause(stack: Stack) -> HandlerStack | None:
    """Describe *stack* without the worker's own calls, which lead to the handler."""
    start = next((at for at, each in enumerate(stack) if each[0] == scopes.__file__), 0)
    calls = dropwhile(lambda each: each[0].startswith(_PACKAGE), stack[start:])
    text = "".join(format_list([FrameSummary(*each) for each in calls])).rstrip()
    return HandlerStack(f"the handler was here (most recent call last):\n{text}") if text else None


def of_thread(ident: int) -> Stack:
    frame = sys._current_frames().get(ident)
    return [] if frame is None else _stack(walk_stack(frame))[::-1]


def of_coroutine(coroutine: Any) -> Stack:
    frames = []
    while frame := getattr(coroutine, "cr_frame", None):
        frames.append((frame, frame.f_lineno))
        coroutine = coroutine.cr_await
    return _stack(frames)


def of_error(error: BaseException) -> Stack:
    return _stack(walk_tb(error.__traceback__))


def of_dump(dump: bytes) -> Stack:
    """Parse what ``faulthandler`` has written about one thread."""
    calls = re.findall(r'File "(.*)", line (\d+) in (.*)', dump.decode(errors="replace"))
    return [(file, int(line), function) for file, line, function in reversed(calls)]


def _stack(frames: Iterable[tuple[FrameType, int]]) -> Stack:
    return [(frame.f_code.co_filename, line, frame.f_code.co_name) for frame, line in frames]
