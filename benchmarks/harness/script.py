"""How a script parses lengths, shows progress and ranges, runs the reactor, and fails."""

from __future__ import annotations

import argparse
import signal
import sys
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, TypeVar

from twisted.internet import task
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.errors import KvtwistError
from kvtwist.wire.clock import make_monotonic

SECONDS_MIN, SECONDS_MAX = 0.05, 60.0

_Result = TypeVar("_Result")


class Failed(Exception):
    """A measurement is not valid. The message is for people."""


@contextmanager
def script() -> Iterator[None]:
    """Turn a failure into a message. SIGTERM and SIGHUP unwind the stack, as Ctrl-C does, so that
    temporary directories are removed."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    try:
        yield
    except (Failed, KvtwistError) as reason:
        sys.exit("\n".join([*getattr(reason, "__notes__", ()), f"failed: {reason}"]))


def seconds(text: str) -> float:
    """Parse the length of a measurement.

    :raises argparse.ArgumentTypeError: it is too short or too long.
    """
    length = float(text)
    if not SECONDS_MIN <= length <= SECONDS_MAX:
        raise argparse.ArgumentTypeError(f"{SECONDS_MIN:g} to {SECONDS_MAX:g}, not {text}")
    return length


def progress(text: str) -> None:
    """Show the progress, if the output is a terminal."""
    if sys.stderr.isatty():
        print(f"\r\x1b[K{text}", end="", file=sys.stderr, flush=True)


def span(figures: Sequence[float], spec: str = ",.0f") -> str:
    """Return the lowest and the highest figure of some rounds, as in "950 to 1,020"."""
    return f"{min(figures):{spec}} to {max(figures):{spec}}"


def react(main: Callable[..., Coroutine[Any, Any, _Result]], *arguments: object) -> _Result:
    """Run the reactor until ``main(reactor, *arguments)`` ends. Return its result, or raise its
    error."""
    outcome: list[Any] = []

    def start(reactor: Any) -> Deferred[None]:
        make_monotonic(reactor)
        return Deferred.fromCoroutine(main(reactor, *arguments)).addBoth(outcome.append)

    with suppress(SystemExit):  # `task.react` always ends with it
        task.react(start)
    if not outcome:
        raise Failed("interrupted")
    if isinstance(outcome[0], Failure):
        outcome[0].raiseException()
    result: _Result = outcome[0]
    return result
