"""``kvcli register``: keeps a key while another program runs."""

from __future__ import annotations

import os
import sys
from math import inf
from typing import TYPE_CHECKING

import click

from kvtwist.cli.data.command import data_command
from kvtwist.cli.group import bytes_argument
from kvtwist.cli.quantities import DURATION, TIME_TO_WAIT
from kvtwist.cli.show import Printer
from kvtwist.errors import ConfigurationError

if TYPE_CHECKING:
    from kvtwist.client import Client


@data_command(in_shell=False)
@bytes_argument("key")
@bytes_argument("value")
@click.argument("command", nargs=-1, required=True, metavar="-- COMMAND...")
@click.option(
    "--ttl",
    type=DURATION,
    default="10s",
    show_default=True,
    metavar="TIME",
    help="If this machine fails, KEY is gone after this time.",
)
@click.option(
    "--wait",
    type=TIME_TO_WAIT,
    metavar="TIME",
    help="Exit with 3 if KEY is not free after this time; 0 does not wait.",
)
async def register(
    client: Client,
    _: Printer,
    key: bytes,
    value: bytes,
    command: tuple[str, ...],
    ttl: float,
    wait: float | None = None,
) -> int:
    """Keep VALUE under KEY while COMMAND runs. Exits with the status of COMMAND.

    \b
    kvcli register services/web/1 10.0.0.1:80 -- ./server

    COMMAND starts when KEY is written, so it waits for a quorum, and for another process that has
    KEY. If no node answers at the start, it waits only with --wait. Signals are forwarded. KEY is
    deleted when COMMAND and its child processes have exited, or at once at SIGTERM and SIGINT, so
    that a server gets no new requests while it shuts down. It stays at SIGHUP.

    An outage does not end COMMAND, and KEY comes back after it. If kvcli is killed, COMMAND is
    ended, and KEY expires.
    """
    from twisted.internet.defer import Deferred

    from kvtwist.cli.data.process_tree import Job, end_like
    from kvtwist.cli.run import running_reactor

    _check_dashes(key, value, command)
    if command[0] == "--" and command[1:]:  # the first dashes came before KEY or VALUE
        command = command[1:]
    try:
        wanted = client.register(key, value, ttl_seconds=ttl, wait_seconds=wait)
    except ValueError as error:
        raise ConfigurationError(str(error)) from error
    reactor = running_reactor()
    stopping: Deferred[None] = Deferred()

    def stop() -> None:
        if not stopping.called:
            stopping.callback(None)

    async def run() -> int:
        try:
            job = Job(command, os.environ, lambda: inf, inf)
            return (await job.finish(lambda: reactor.callFromThread(stop))).status
        finally:
            stop()

    async with wanted:
        running = Deferred.fromCoroutine(run())
        await stopping
    return end_like(await running)


def _check_dashes(key: bytes, value: bytes, command: tuple[str, ...]) -> None:
    """click drops the dashes. Without this, COMMAND could become VALUE, or a part of VALUE run."""
    if "--" in sys.argv:
        after = len(sys.argv) - sys.argv.index("--") - 1
        needs_dashes = b"-" in (key[:1], value[:1])
        if after < len(command) or (after > len(command) and not needs_dashes):
            raise ConfigurationError(
                "KEY and VALUE come before the dashes, as one word each: "
                "kvcli register KEY VALUE -- COMMAND"
            )
