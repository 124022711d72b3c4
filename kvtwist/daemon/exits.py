"""Ends a program with its last output, or with one line on standard error."""

from __future__ import annotations

import os
import select
import sys
from typing import NoReturn, TextIO

from kvtwist.core.text import printable

EXIT_FAILED = 1
EXIT_USAGE = 2
WAIT_SECONDS_MAX = 2.0


def complain(program: str, message: str) -> None:
    """Print one line on the real standard error. twistd may have redirected ``sys.stderr`` to its
    log."""
    stream = sys.__stderr__
    if stream is not None and not _is_stuck(stream):
        print(f"{program}: {printable(' '.join(message.split()))}", file=stream, flush=True)


def _is_stuck(stream: TextIO) -> bool:
    """A pipe that nobody reads must not keep the process from ending."""
    try:
        return not select.select((), (stream,), (), WAIT_SECONDS_MAX)[1]
    except OSError, ValueError:  # it is no file, or this is Windows
        return False


def exit_with(program: str, message: str, status: int = EXIT_FAILED) -> NoReturn:
    complain(program, message)
    raise SystemExit(status)


def print_and_exit(program: str, text: str) -> NoReturn:
    """Print *text* on standard output. A closed output, as under ``head``, is no failure."""
    try:
        print(text, flush=True)  # noqa: T201 - does nothing after ``>&-``
    except OSError as error:
        # Python would report the error again when it exits.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        if not isinstance(error, BrokenPipeError):
            exit_with(program, f"cannot write the output: {error.strerror}")
    raise SystemExit(0)
