"""The commands of ``kvcli`` that go through many keys."""

from __future__ import annotations

import base64
import binascii
import json
import os
import sys
from collections.abc import Mapping
from itertools import islice
from typing import TYPE_CHECKING, Any, BinaryIO, Final

import click

from kvtwist.cli.data.command import binary_stdin, data_command, key_unless_prefix, version_fields
from kvtwist.cli.exit_codes import EXIT_NOT_FOUND, EXIT_OK
from kvtwist.cli.group import bytes_argument, json_too
from kvtwist.cli.progress import ProgressLine
from kvtwist.cli.show import Printer, counted, json_of, text_of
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
    or deleted meanwhile may be missing.
    """
    async for item in client.scan(prefix, limit=limit, keys_only=keys_only):
        if printer.as_json:
            value = {} if keys_only else json_of("value", item.value)
            printer.object({**json_of("key", item.key), **value, **version_fields(item)})
        elif keys_only:
            printer.line(text_of(item.key))
        else:
            printer.line(f"{text_of(item.key)}\t{text_of(item.value)}")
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
    be printed.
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
            value_too = [text_of(change.value)] if has_value else []
            printer.line("\t".join([change.kind, text_of(change.key), *value_too]))
        printer.flush()  # a signal ends the process, and would lose the line
    return EXIT_OK


@data_command(is_write=True, name="import")
@json_too
async def import_(client: Client, printer: Printer) -> int:
    """Write the keys of `kvcli export` into the cluster.

    They come from standard input. Each key gets a new version, and the time to live that was left.
    You can repeat an import.
    """
    progress, written = ProgressLine(sys.stderr), 0
    try:
        lines = binary_stdin()
    except OSError as error:
        raise ConfigurationError(f"the keys cannot be read: {error.strerror}") from error
    while records := await _read(lines, written):
        await _write(client, records)
        written += len(records)
        progress.show(counted(written, "key"))
    progress.clear()
    if printer.as_json:
        printer.object({"written": written})
    else:
        printer.line(f"{counted(written, 'key')} written")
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


async def _read(stream: BinaryIO, before: int) -> dict[bytes, tuple[bytes, float | None]]:
    """The values and times to live of the next keys. Empty at the end.

    :param before: so many were read before.
    :raises ConfigurationError: when a line is no record.
    """
    from twisted.internet.threads import deferToThread

    lines = await deferToThread(lambda: [*islice(stream, AT_ONCE)])
    from kvtwist.client.operations import checked_ttl

    records = {}
    for number, line in enumerate(lines, before + 1):
        try:
            fields = json.loads(line)
            ttl_seconds = fields.get("ttl_seconds")
            checked_ttl(ttl_seconds)
            key, value = _bytes_of(fields, "key"), _bytes_of(fields, "value")
            records[key] = value, ttl_seconds
        except (ValueError, TypeError, AttributeError, RecursionError) as error:
            raise ConfigurationError(
                f"line {number} is no line of kvcli export ({error}); {counted(before, 'key')} "
                "before it were written"
            ) from error
    return records


def _bytes_of(fields: Mapping[str, Any], name: str) -> bytes:
    """The opposite of `kvtwist.cli.show.json_of`.

    :raises ValueError: when there is no such field.
    """
    text, encoded = fields.get(name), fields.get(f"{name}_base64")
    if isinstance(text, str):
        return text.encode()
    if isinstance(encoded, str):
        try:
            return base64.b64decode(encoded, validate=True)
        except binascii.Error as error:
            raise ValueError(f"its {name}_base64 is damaged") from error
    raise ValueError(f"it has no {name}")


async def _write(client: Client, records: Mapping[bytes, tuple[bytes, float | None]]) -> None:
    """Those that stay go together, and the others one by one."""
    from twisted.internet.defer import Deferred

    from kvtwist.client.bulk_sender import for_each

    await client.put_many({key: value for key, (value, ttl) in records.items() if ttl is None})

    def put(key: bytes) -> Deferred[None]:
        value, ttl_seconds = records[key]
        return client.put(key, value, ttl_seconds=ttl_seconds).addCallback(lambda _: None)

    await for_each([key for key, (_, ttl) in records.items() if ttl is not None], put)
