"""The commands of ``kvcli`` that go through many keys."""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING, Final

import click

from kvtwist.cli.data.command import data_command, key_unless_prefix, version_fields
from kvtwist.cli.exit_codes import EXIT_NOT_FOUND, EXIT_OK
from kvtwist.cli.group import bytes_argument, json_too
from kvtwist.cli.progress import ProgressLine
from kvtwist.cli.show import Printer, counted, field_of, json_of
from kvtwist.errors import ConfigurationError

if TYPE_CHECKING:
    from kvtwist.client import Client

AT_ONCE: Final = 1000
"""So many keys are written or deleted together."""


@data_command()
@bytes_argument("prefix", default="")
@click.option("--keys-only", is_flag=True, help="Leave out the values.")
@click.option("--limit", type=click.IntRange(0), metavar="N", help="Print N keys at most.")
@json_too
async def scan(
    client: Client, printer: Printer, prefix: bytes, keys_only: bool, limit: int | None
) -> int:
    """Print all keys with PREFIX, and their values.

    They come in the order of their bytes, with a tab between key and value. Keys that are written
    or deleted meanwhile may be missing. Tabs, line ends, backslashes and bytes that are no text are
    escaped as in Python.
    """
    async for item in client.scan(prefix, limit=limit, keys_only=keys_only):
        if printer.as_json:
            value = {} if keys_only else json_of("value", item.value)
            printer.object({**json_of("key", item.key), **value, **version_fields(item)})
        elif keys_only:
            printer.line(field_of(item.key))
        else:
            printer.line(f"{field_of(item.key)}\t{field_of(item.value)}")
    return EXIT_OK


@data_command()
@bytes_argument("prefix", default="")
@json_too
async def export(client: Client, _: Printer, prefix: bytes) -> int:
    """Write the keys with PREFIX as JSON lines.

    `kvcli import` reads them again, also into another cluster. Keys that are written meanwhile may
    be missing, so this is no backup: see `kvcli backup`.
    """
    return await scan(client, Printer(as_json=True), prefix, False, None)


@data_command()
@click.argument("key", required=False, callback=key_unless_prefix)
@click.option("--prefix", is_eager=True, help="Watch all keys with this prefix.")
@json_too
async def watch(
    client: Client, printer: Printer, key: bytes | None = None, prefix: str | None = None
) -> int:
    """Print each change of KEY, until Ctrl-C.

    A line has what happened, the key and the new value, with tabs between them. What happened is
    "put", "deleted" or "expired". If a value is overwritten within moments, only the last one may
    be printed. Keys and values are escaped as by `kvcli scan`.
    """
    async for change in client.watch(os.fsencode(prefix or "") if key is None else key):
        if key is not None and change.key != key:
            continue  # its key only begins with KEY
        has_value = change.kind == "put"
        if printer.as_json:
            value = json_of("value", change.value) if has_value else {}
            what = {"change": change.kind, **json_of("key", change.key), **value}
            printer.object({**what, "version": change.version})
        else:
            value_too = [field_of(change.value)] if has_value else []
            printer.line("\t".join([change.kind, field_of(change.key), *value_too]))
        printer.flush()  # a signal ends the process, and would lose the line
    return EXIT_OK


async def delete_all(client: Client, printer: Printer, prefix: bytes) -> int:
    """Delete all keys that begin with *prefix*.

    :raises ConfigurationError: when the prefix is empty, as an unset variable of a script would be.
    """
    if not prefix:
        raise ConfigurationError(
            "--prefix is empty, which would delete all keys: name at least one letter"
        )
    progress, deleted = ProgressLine(sys.stderr), 0
    keys: list[bytes] = []

    async def delete() -> int:
        existed = await client.delete_many(keys)
        keys.clear()
        return sum(existed.values())

    async for item in client.scan(prefix, keys_only=True):
        keys.append(item.key)
        if len(keys) == AT_ONCE:
            deleted += await delete()
            progress.show(f"{counted(deleted, 'key')} deleted")
    deleted += await delete()
    progress.clear()
    if printer.as_json:
        printer.object({"deleted": deleted})
    else:
        printer.line(f"{counted(deleted, 'key')} deleted")
    return EXIT_OK if deleted else EXIT_NOT_FOUND
