"""Runs one command with a reactor and a client, and ends the process with an exit code."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Coroutine
from typing import Any

from twisted.internet import task
from twisted.internet.defer import Deferred

from kvtwist.cli.exit_codes import (
    EXIT_BROKEN_PIPE,
    EXIT_NOT_FOUND,
    EXIT_OUTPUT,
    EXIT_REFUSED,
    EXIT_UNAVAILABLE,
    EXIT_UNKNOWN,
    EXIT_USAGE,
)
from kvtwist.cli.import_progress import Extent
from kvtwist.cli.show import Printer, json_of
from kvtwist.cli.signals import Interruption, end_at_signals, end_by, hold_signals
from kvtwist.client import Client
from kvtwist.core.error_text import explain
from kvtwist.errors import (
    ConfigurationError,
    HelloRefused,
    KvtwistError,
    NotANumber,
    NotDone,
    OutcomeUnknown,
    Refused,
    Unavailable,
    VersionMismatch,
)
from kvtwist.runtime.startup import end_imports
from kvtwist.wire.clock import make_monotonic

_EXIT_CODES: tuple[tuple[type[KvtwistError], int], ...] = (
    (ConfigurationError, EXIT_USAGE),
    (VersionMismatch, EXIT_NOT_FOUND),
    (Refused, EXIT_REFUSED),
    (NotANumber, EXIT_REFUSED),
    (NotDone, EXIT_UNAVAILABLE),
    (HelloRefused, EXIT_UNAVAILABLE),
    (OutcomeUnknown, EXIT_UNKNOWN),
)

MakeClient = Callable[[Any], Client]
"""Makes a client for a reactor: `kvtwist.cli.group.Invocation.client`."""
Work = Callable[[Client, Printer], Coroutine[Any, Any, int]]


def exit_code_of(error: KvtwistError) -> int:
    """Return the exit code that tells a script the outcome of the request."""
    return next((code for kind, code in _EXIT_CODES if isinstance(error, kind)), EXIT_UNKNOWN)


def run(work: Callable[[Any], Coroutine[Any, Any, int]]) -> None:
    """Call *work* with the reactor, and exit with the code that it returns."""

    async def main(reactor: Any) -> None:
        end_imports()
        make_monotonic(reactor)
        running: Deferred[None] = Deferred()
        reactor.callWhenRunning(running.callback, None)
        await running
        end_at_signals()
        raise SystemExit(await exit_code_after(work(reactor)))

    # Twisted's own handler for SIGTERM, which it sets as it starts, would end with 0.
    hold_signals()
    task.react(main)


def running_reactor() -> Any:
    """For the timers of a command. ``kvcli shell`` has an asyncio loop in place of the reactor."""
    import asyncio

    from kvtwist.client.loops.reactor import LoopReactor

    try:
        return LoopReactor(asyncio.get_running_loop())
    except RuntimeError:
        from twisted.internet import reactor

        return reactor


async def exit_code_after(work: Coroutine[Any, Any, int]) -> int:
    """Return the exit code of *work*, or another one if its output cannot be written."""
    try:
        status = await work
    except OSError as error:
        status = _output_failed(error)
    except MemoryError:
        Printer(False).error("out of memory: if this was a write, its outcome is unknown")
        status = EXIT_UNKNOWN
    return _flush(status)


def exit_code_offline(work: Callable[[Printer], int], printer: Printer) -> int:
    """Like `exit_code_after`, for *work* that needs no reactor. Prints its error."""
    end_imports()
    try:
        try:
            status = work(printer)
        except KvtwistError as error:
            status = report(error, printer)
    except OSError as error:
        return exit_code_of_output(error)
    return _flush(status)


def exit_code_of_output(error: OSError) -> int:
    """Report that a write to standard output has failed with *error*."""
    return _flush(_output_failed(error))


def _output_failed(error: OSError) -> int:
    if isinstance(error, BrokenPipeError):
        return EXIT_BROKEN_PIPE
    Printer(False).error(f"cannot write the output: {error.strerror}")
    return EXIT_OUTPUT


def run_with_client(
    make_client: MakeClient,
    printer: Printer,
    work: Work,
    is_write: bool = False,
    extent: Extent | None = None,
    advice: str = "",
) -> None:
    """Run *work* with a client, print its error if there is one, and exit.

    :param is_write: whether *work* writes. Then a signal ends the process only when it is known
        whether the write may have been done.
    :param extent: of *work*, if it is an import.
    :param advice: what to do after a signal, if *work* writes something else than keys.
    """
    run(lambda reactor: _run(reactor, make_client, printer, work, is_write, extent, advice))


async def _run(
    reactor: Any,
    make_client: MakeClient,
    printer: Printer,
    work: Work,
    is_write: bool,
    extent: Extent | None = None,
    advice: str = "",
) -> int:
    interruption = None
    try:
        client = make_client(reactor)
        if is_write:
            interruption = Interruption(lambda: reactor.callFromThread(client.close))
        status = await work(client, printer)
        if interruption is not None and interruption.number and status != EXIT_UNKNOWN:
            raise OutcomeUnknown("interrupted")  # the signal came together with the answer
    except KvtwistError as error:
        if interruption is not None and interruption.number:
            if exit_code_of(error) != EXIT_UNKNOWN and not (extent and extent.written):
                end_by(interruption.number)
            error = interrupted(advice)
        status = report(error, printer, extent)
    return status


def interrupted(advice: str) -> OutcomeUnknown:
    error = OutcomeUnknown("interrupted")
    error.advice = advice or error.advice
    return error


def report(error: KvtwistError, printer: Printer, extent: Extent | None = None) -> int:
    """Print *error*, and return its exit code."""
    if not isinstance(error, Unavailable | OutcomeUnknown):
        error._call = ""  # the user has typed the call, and its node matters only in an outage
    if extent is not None:
        error = extent.added_to(error)
    if printer.as_json:
        printer.object(_as_object(error) | (extent.counts() if extent else {}))
    printer.error(str(error) if extent else explain(error))
    return exit_code_of(error)


def _flush(status: int) -> int:
    """Flush standard output now, while an error can still change the exit code."""
    try:
        sys.stdout.flush()
    except OSError as error:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return EXIT_BROKEN_PIPE if isinstance(error, BrokenPipeError) else EXIT_OUTPUT
    return status


def _as_object(error: KvtwistError) -> dict[str, Any]:
    """The error as JSON: its class, its message, and its details."""
    message = {"error": type(error).__name__, "message": str(error), **error.details()}
    if isinstance(error, VersionMismatch):
        message["version"] = error.version
        message |= json_of("value", error.value) if error.value is not None else {"value": None}
    return message
