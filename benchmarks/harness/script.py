"""How a script parses lengths, shows progress, and fails."""

from __future__ import annotations

import argparse
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from kvtwist.errors import KvtwistError

SECONDS_MIN, SECONDS_MAX = 0.05, 60.0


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
