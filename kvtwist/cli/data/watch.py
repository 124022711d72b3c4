"""``kvcli watch``: prints changes, through outages, for as long as its output has a reader."""

from __future__ import annotations

import os
from contextlib import aclosing
from typing import TYPE_CHECKING, Final

import click

from kvtwist.cli.data.command import data_command, key_unless_prefix
from kvtwist.cli.data.many_keys import helper_keys_option
from kvtwist.cli.exit_codes import EXIT_OK
from kvtwist.cli.group import json_too
from kvtwist.cli.quantities import TIME_TO_LIVE
from kvtwist.cli.show import Printer, field_of, json_of
from kvtwist.errors import Unavailable

if TYPE_CHECKING:
    from kvtwist.client import Change, Client
    from kvtwist.client.kv.watching.watch import Watch

LOOK_SECONDS: Final = 0.25
"""So often it looks whether the reader of its output has left."""


@data_command()
@click.argument("key", required=False, callback=key_unless_prefix)
@click.option("--prefix", is_eager=True, help="Watch all keys with this prefix.")
@click.option(
    "--for",
    "seconds",
    type=TIME_TO_LIVE,
    metavar="TIME",
    help="Exit after this time: with 0, or with 3 during an outage.",
)
@helper_keys_option
@json_too
async def watch(
    client: Client,
    printer: Printer,
    key: bytes | None = None,
    prefix: str | None = None,
    seconds: float | None = None,
    no_helper_keys: bool = False,
) -> int:
    """Print each change of KEY, until Ctrl-C.

    A line has what happened, the key and the new value, with tabs between them. What happened is
    "put", "deleted" or "expired". If a value is overwritten within moments, only the last one may
    be printed. Keys and values are escaped as by `kvcli scan`.

    After an outage it goes on where it was. It exits with an error if it cannot start, if the nodes
    have forgotten the changes since then, if they refuse it, or if the cluster was replaced. It
    also ends when the program that reads its output has ended.
    """
    from twisted.internet import defer, task

    from kvtwist.cli.run import running_reactor

    watched = os.fsencode(prefix or "") if key is None else key
    if watched.endswith(b"*"):
        printer.error(
            "warning: the * is taken literally: to watch many keys, use --prefix without it"
        )
    changes = client.watch(watched, helper_keys=not no_helper_keys)
    follower = _Follower(client, changes, printer, key)
    reactor = running_reactor()
    async with aclosing(changes):
        printing = defer.Deferred.fromCoroutine(follower.print_changes())
        if seconds is not None:
            printing.addTimeout(seconds, reactor)
        looking = task.LoopingCall(printer.flush)
        looking.clock = reactor
        looking.start(LOOK_SECONDS).addErrback(lambda _: printing.cancel())
        try:
            await printing
        except defer.CancelledError:
            printer.flush()  # raises if the reader has left; otherwise the shell has got Ctrl-C
            raise
        except defer.TimeoutError:
            # Exit code 0 would say that nothing else has changed.
            if changes.cursor is None:
                raise Unavailable(
                    f"the watch has not reached the cluster in {seconds:g} s"
                ) from None
            async with aclosing(client.watch(watched)) as probe:
                await probe
        finally:
            if looking.running:
                looking.stop()
    return EXIT_OK


class _Follower:
    """Prints the changes of *key*, or all if that is ``None``."""

    def __init__(self, client: Client, changes: Watch, printer: Printer, key: bytes | None) -> None:
        self._kv = client._kv
        self._changes = changes
        self._printer = printer
        self._key = key

    async def print_changes(self) -> None:
        from kvtwist.client.recipes.outages import (
            OUTAGES,
            RETRY_SECONDS_MAX,
            pause_up_to,
            stops_waiting,
        )

        await self._changes  # an outage before the start is an error: there is no cursor yet
        has_warned = False
        while True:
            try:
                change = await anext(self._changes)
            except OUTAGES as error:
                if stops_waiting(self._kv):
                    raise
                if not has_warned:
                    self._printer.error(f"warning: waiting for the cluster: {error}")
                has_warned = True
                await pause_up_to(self._kv, RETRY_SECONDS_MAX)
            else:
                has_warned = False
                if self._key in (None, change.key):  # not one that only begins with KEY
                    self._print(change)

    def _print(self, change: Change) -> None:
        has_value = change.kind == "put"
        if self._printer.as_json:
            value = json_of("value", change.value) if has_value else {}
            what = {"change": change.kind, **json_of("key", change.key), **value}
            self._printer.object({**what, "version": change.version})
        else:
            value_too = [field_of(change.value)] if has_value else []
            self._printer.line("\t".join([change.kind, field_of(change.key), *value_too]))
        self._printer.flush()  # a signal ends the process, and would lose the line
