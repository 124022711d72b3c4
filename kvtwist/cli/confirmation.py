"""Names the cluster and the amount before a command destroys data, and asks the person.

A script that runs on a terminal has that terminal as its input, but must not stop at a question
that earlier releases did not ask. It gets a notice instead. `_is_typed` tells the two apart.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

import click

from kvtwist.cli.exit_codes import EXIT_NOT_FOUND
from kvtwist.cli.show import Printer, harmless
from kvtwist.errors import KvtwistError

if TYPE_CHECKING:
    from kvtwist.cli.extent import Extent
    from kvtwist.cli.group import Invocation
    from kvtwist.client import Client

SHELL_VARIABLE: Final = "_KVCLI_SHELL_PID"
"""``kvcli shell`` sets it for the commands that it runs as processes."""

Amount = Callable[["Client"], Awaitable[str | None]]
"""Counts what would be lost, such as ``3 keys``. Returns ``None`` if there is no need to ask."""

yes_option = click.option(
    "--yes",
    is_flag=True,
    expose_value=False,
    callback=lambda context, _, given: context.meta.update({__name__: given}),
    help="On a terminal, do not ask before data is destroyed.",
)


def is_wanted(asks_scripts: bool = False) -> bool:
    """Return whether the command runs on a terminal, and without ``--yes``."""
    context = click.get_current_context(silent=True)
    if context is None or context.meta.get(__name__) or not (sys.stdin and sys.stdin.isatty()):
        return False
    return asks_scripts or sys.stderr.isatty()


def confirm(action: str, asks_scripts: bool = False) -> None:
    """Exit with 1 unless the person agrees to *action*, such as ``delete 3 keys in ...``."""
    if not (asks_scripts or _is_typed()):
        Printer(False).error(f"about to {action}")
    elif not click.confirm(harmless(f"{action[0].upper()}{action[1:]}?"), err=True):
        sys.exit(EXIT_NOT_FOUND)


def confirm_in_cluster(
    invocation: Invocation,
    verb: str,
    amount: Amount,
    *,
    asks_scripts: bool = False,
    extent: Extent | None = None,
) -> None:
    """Count and `confirm`, if that `is_wanted`. Exits as the command would without a cluster."""
    if not is_wanted(asks_scripts):
        return
    from kvtwist.cli.run import report

    async def describe(client: Client) -> str | None:
        cluster_id = (await client.topology()).cluster_id
        try:
            what = await amount(client)
        except KvtwistError as error:  # the command may need fewer partitions than the count
            what = f"keys that cannot be counted ({error})"
        return what and f"{verb} {what} in cluster {cluster_id[:8]} at {invocation.peers}"

    try:
        action = invocation.query(describe)
    except KvtwistError as error:
        sys.exit(report(error, invocation.printer, extent))
    if action:
        confirm(action, asks_scripts)


def _is_typed() -> bool:
    """An interactive shell makes each command the leader of the foreground process group. The
    commands of a script stay in the script's group."""
    if sys.platform == "win32":
        return False
    try:
        leader = os.tcgetpgrp(sys.stdin.fileno())
    except OSError:  # not the controlling terminal
        return False
    is_of_shell = leader == os.getppid() and os.environ.get(SHELL_VARIABLE) == str(leader)
    return leader == os.getpid() or is_of_shell
