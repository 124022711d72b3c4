"""``kvcli lock``: runs another program while it has a lock."""

from __future__ import annotations

import os
from contextlib import AsyncExitStack
from typing import TYPE_CHECKING

import click

from kvtwist.cli.data.command import data_command
from kvtwist.cli.group import bytes_argument
from kvtwist.cli.quantities import DURATION, TIME_TO_WAIT
from kvtwist.cli.show import Printer
from kvtwist.core.text import quoted
from kvtwist.errors import ConfigurationError, LockLost, LockTaken

if TYPE_CHECKING:
    from kvtwist.client import Client


@data_command(in_shell=False)
@bytes_argument("key")
@click.argument("command", nargs=-1, required=True, metavar="-- COMMAND...")
@click.option(
    "--ttl",
    type=DURATION,
    default="10s",
    show_default=True,
    metavar="TIME",
    help="If this machine fails, the lock is free after this time.",
)
@click.option(
    "--wait",
    type=TIME_TO_WAIT,
    metavar="TIME",
    help="Exit with 3 if the lock is not free after this time; 0 does not wait.",
)
@click.option(
    "--conflict-exit-code",
    type=click.IntRange(0, 255),
    metavar="N",
    help="With --wait: exit with N if another client has the lock. An outage still exits with 3.",
)
async def lock(
    client: Client,
    printer: Printer,
    key: bytes,
    command: tuple[str, ...],
    ttl: float,
    wait: float | None = None,
    conflict_exit_code: int | None = None,
) -> int:
    """Run COMMAND under the lock KEY. Exits with the status of COMMAND.

    Only one COMMAND at a time has the lock, and `kvcli get KEY` says on which machine. Its
    environment has KVTWIST_TOKEN, a fencing token that is higher for each later holder. Signals are
    forwarded. The lock is held until COMMAND's child processes have exited, too.

    If the lock is lost, for example because no node can be reached, all of them are ended, first
    with SIGTERM and soon with SIGKILL. Then the exit code is 5. They are also ended if kvcli is
    killed, or is stopped for longer than the lease.
    """
    from twisted.internet import reactor

    from kvtwist.cli.data.process_tree import Job, end_like
    from kvtwist.cli.run import report
    from kvtwist.client.recipes.renewal import RETRY_PART, SAFE_PART
    from kvtwist.wire.clock import Ticker

    if conflict_exit_code is not None and wait is None:
        raise ConfigurationError("--conflict-exit-code needs --wait: without it, no run is skipped")
    try:
        wanted = client.lock(key, ttl_seconds=ttl, wait_seconds=wait)
    except ValueError as error:
        raise ConfigurationError(str(error)) from error
    async with AsyncExitStack() as stack:
        try:
            held = await stack.enter_async_context(wanted)
        except LockTaken as error:
            if conflict_exit_code is None:
                raise
            report(error, printer)
            return conflict_exit_code
        environment = {**os.environ, "KVTWIST_TOKEN": str(held.token)}
        # The other half of the lease's margin is for the kill itself, and for clocks that differ.
        kill_seconds = (1 - SAFE_PART) * ttl / 2
        job = Job(command, environment, lambda: held.seconds_left, kill_seconds)
        held.when_lost().addCallback(lambda _: job.renew())
        renewals = Ticker(reactor, RETRY_PART * ttl, job.renew)
        renewals.start()
        try:
            status, is_lost = await job.finish()
        finally:
            renewals.stop()
        if is_lost:
            held.check()
            raise LockLost(f"the lock {quoted(key)} is lost: its lease was renewed too late")
    return end_like(status)
