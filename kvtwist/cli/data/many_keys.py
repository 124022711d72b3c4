"""The commands of ``kvcli`` that go through many keys."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from kvtwist.cli.data.command import data_command, version_fields
from kvtwist.cli.exit_codes import EXIT_NOT_FOUND, EXIT_OK
from kvtwist.cli.group import FILE_NAME, DataCommand, Invocation, bytes_argument, cli, json_too
from kvtwist.cli.progress import ProgressLine
from kvtwist.cli.show import Printer, counted, field_of, json_of
from kvtwist.core.text import excerpt
from kvtwist.errors import ConfigurationError

if TYPE_CHECKING:
    from kvtwist.client import Client

AT_ONCE: Final = 1000
"""So many keys are written together."""

helper_keys_option = click.option(
    "--no-helper-keys",
    is_flag=True,
    help="Leave out the keys that locks, semaphores and queues write for themselves.",
)
_snapshot_option = click.option(
    "--snapshot",
    is_flag=True,
    help="Read all keys at one moment. Fails over 32 MiB, in which each key counts 128 bytes more.",
)
_start_option = click.option("--start", metavar="KEY", help="The lowest key, with its PREFIX.")
_end_option = click.option("--end", metavar="KEY", help="The first key that is too high.")


def _not_empty(_: click.Context, __: click.Parameter, given: str | None) -> bytes | None:
    if given == "":
        raise click.BadParameter("it is empty: leave it out to get all keys")
    return None if given is None else os.fsencode(given)


def _meta_prefix(_: click.Context, __: click.Parameter, given: str | None) -> bytes | None:
    if given is None:
        return None
    from kvtwist.proxies.http.consul.layout import Layout

    try:
        return Layout(b"", os.fsencode(given)).hidden
    except ConfigurationError as error:
        raise click.BadParameter(str(error)) from None


meta_prefix_option = click.option(
    "--meta-prefix",
    callback=_meta_prefix,
    help="Where the HTTP proxy keeps Consul's flags.  [default: kvhttp:]",
)


def _bound(printer: Printer, prefix: bytes, option: str, given: str | None) -> bytes | None:
    key = None if given is None else os.fsencode(given)
    if key and not key.startswith(prefix):
        printer.error(
            f"warning: {option} is a whole key, and does not begin with {excerpt(prefix)}"
        )
    return key


@data_command()
@bytes_argument("prefix", default="")
@click.option("--keys-only", is_flag=True, help="Leave out the values.")
@click.option("--limit", type=click.IntRange(0), metavar="N", help="Print N keys at most.")
@_start_option
@_end_option
@click.option("--reverse", is_flag=True, help="Go from the highest key down.")
@click.option(
    "--separator",
    metavar="TEXT",
    callback=_not_empty,
    help="List one level: keys with TEXT after PREFIX come as one folder, which has no value.",
)
@_snapshot_option
@helper_keys_option
@json_too
async def scan(
    client: Client,
    printer: Printer,
    prefix: bytes,
    keys_only: bool,
    limit: int | None,
    start: str | None = None,
    end: str | None = None,
    reverse: bool = False,
    no_helper_keys: bool = False,
    separator: bytes | None = None,
    snapshot: bool = False,
) -> int:
    """Print all keys with PREFIX, and their values.

    They come in the order of their bytes, with a tab between key and value. Keys that are written
    or deleted meanwhile may be missing, unless you ask for --snapshot. Tabs, line ends, backslashes
    and bytes that are no text are escaped as in Python.
    """
    items = client.scan(
        prefix,
        start=_bound(printer, prefix, "--start", start),
        end=_bound(printer, prefix, "--end", end),
        limit=limit,
        keys_only=keys_only,
        reverse=reverse,
        helper_keys=not no_helper_keys,
        separator=separator,
        snapshot=snapshot,
    )
    item = None
    async for item in items:
        is_folder = not item.version
        if printer.as_json and is_folder:
            printer.object(json_of("folder", item.key))
        elif printer.as_json:
            value = {} if keys_only else json_of("value", item.value)
            printer.object({**json_of("key", item.key), **value, **version_fields(item)})
        elif keys_only or is_folder:
            printer.line(field_of(item.key))
        else:
            printer.line(f"{field_of(item.key)}\t{field_of(item.value)}")
    if item is None and limit != 0:
        printer.warn_of_pattern(prefix)
    return EXIT_OK


@data_command()
@bytes_argument("prefix", default="")
@_start_option
@_end_option
@helper_keys_option
@json_too
async def count(
    client: Client,
    printer: Printer,
    prefix: bytes,
    start: str | None,
    end: str | None,
    no_helper_keys: bool,
) -> int:
    """Print the number of keys with PREFIX.

    The nodes read all those keys. The exit code is 0 also if there is none.
    """
    number = await client.count(
        prefix,
        start=_bound(printer, prefix, "--start", start),
        end=_bound(printer, prefix, "--end", end),
        helper_keys=not no_helper_keys,
    )
    if printer.as_json:
        printer.object({"count": number})
    else:
        printer.line(str(number))
    if not number:
        printer.warn_of_pattern(prefix)
    return EXIT_OK


@cli.command("export", cls=DataCommand)
@bytes_argument("prefix", default="")
@_snapshot_option
@helper_keys_option
@click.option(
    "--from", "file", type=FILE_NAME, metavar="FILE", help="Read this backup; - is standard input."
)
@click.option("--digest", metavar="HEX", help="With --from: refuse a backup with another digest.")
@click.option(
    "--helper-keys",
    is_flag=True,
    help="With --from: include locks, and the keys of queues, semaphores and lock waiters.",
)
@click.option(
    "--expired",
    is_flag=True,
    help="With --from: let TTLs begin again, also those that have run out since.",
)
@meta_prefix_option
@json_too
@click.pass_obj
def export_command(
    invocation: Invocation,
    prefix: bytes,
    snapshot: bool,
    no_helper_keys: bool,
    file: str | None,
    digest: str | None,
    helper_keys: bool,
    expired: bool,
    meta_prefix: bytes | None,
) -> None:
    """Write the keys with PREFIX as JSON lines.

    `kvcli import` reads them again, also into another cluster. Without --snapshot, keys that are
    written meanwhile may be missing. This is no backup: see `kvcli backup`.

    --from reads a backup of any release, and needs no cluster. This brings deleted keys back:

    \b
    kvcli export --from=night.backup pay: | kvcli import --missing

    The whole backup is verified before the first line is printed; meanwhile the output waits in
    TMPDIR. The exit code is 1 if it is damaged. Keys come by partition, not sorted, and expire when
    they would have. Standard error says what is left out: keys whose TTL is shorter than the
    backup's age by this machine's clock, those of queues and semaphores, and locks that have the
    default value. With --helper-keys, jobs that were finished after the backup run again.
    """
    if snapshot and file is not None:
        raise click.UsageError("--snapshot and --from exclude each other.")
    if helper_keys and no_helper_keys:
        raise click.UsageError("--helper-keys and --no-helper-keys exclude each other.")
    if file is None:
        if digest is not None or helper_keys or expired:
            raise click.UsageError("--digest, --helper-keys and --expired need --from.")
        from kvtwist.cli.data.live_export import export

        options = prefix, snapshot, no_helper_keys, meta_prefix
        invocation.run(lambda client, printer: export(client, printer, *options))
    elif not file:
        raise click.UsageError("--from is empty: name a backup, or - for standard input.")
    else:
        from kvtwist.cli.data.backup_export import BackupExport

        backup = BackupExport(Path(file), prefix, digest, helper_keys, expired, meta_prefix)
        invocation.run_offline(backup.run)


async def delete_all(
    client: Client, printer: Printer, prefix: bytes, helper_keys: bool | None, dry_run: bool = False
) -> int:
    """Delete all keys that begin with *prefix*.

    :raises ConfigurationError: when the prefix is empty, as an unset variable of a script would be.
    """
    from kvtwist.cli.data.delete_preview import QUEUE_ADVICE, preview
    from kvtwist.client import delete_record

    if not prefix:
        raise ConfigurationError(
            "--prefix is empty, which would delete all keys: name at least one letter"
        )
    if dry_run:
        return await preview(client, printer, prefix, helper_keys)
    progress, count = ProgressLine(sys.stderr), 0

    async def delete_many(keys: list[bytes]) -> dict[bytes, bool]:
        nonlocal count
        results = await client.delete_many(keys)
        count += sum(results.values())
        progress.show(f"{counted(count, 'key')} deleted")
        return results

    try:
        deleted = await delete_record.delete_prefix(
            client._kv, prefix, helper_keys, delete_many, QUEUE_ADVICE
        )
    finally:
        progress.clear()
    if printer.as_json:
        printer.object({"deleted": deleted})
    else:
        printer.line(f"{counted(deleted, 'key')} deleted")
    if not deleted:
        printer.warn_of_pattern(prefix)
    return EXIT_OK if deleted else EXIT_NOT_FOUND
