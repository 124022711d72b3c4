"""The commands of ``kvcli`` that read and write one key. Each command is one function."""

from __future__ import annotations

import os
from functools import partial
from typing import TYPE_CHECKING

import click

from kvtwist.cli.confirmation import confirm_deletion, yes_option
from kvtwist.cli.data.command import data_command, key_unless_prefix, version_fields
from kvtwist.cli.data.many_keys import delete_all, helper_keys_option
from kvtwist.cli.exit_codes import EXIT_NOT_FOUND, EXIT_OK
from kvtwist.cli.group import Invocation, bytes_argument, json_too
from kvtwist.cli.quantities import TIME_TO_LIVE
from kvtwist.cli.show import Printer, json_of, text_of
from kvtwist.errors import ConfigurationError

if TYPE_CHECKING:
    from kvtwist.client import Client

_VERSION_MAX = (1 << 63) - 1
_AMOUNT = click.IntRange(-(1 << 63), (1 << 63) - 1)


def _unless_ttl(context: click.Context, _: click.Parameter, given: bool) -> bool:
    if given and context.get_parameter_source("ttl") is click.core.ParameterSource.COMMANDLINE:
        raise click.UsageError("--ttl and --keep-ttl exclude each other.", context)
    return given


_ttl_option = click.option(
    "--ttl",
    type=TIME_TO_LIVE,
    is_eager=True,
    metavar="TIME",
    help="Delete KEY after this time: 90 (seconds), 500ms, 10m, 1h30m, 7d.",
)
_keep_ttl_option = click.option(
    "--keep-ttl", is_flag=True, callback=_unless_ttl, help="Expire when the old value would have."
)
_version_option = click.option(
    "--version", type=click.IntRange(1, _VERSION_MAX), help="Only if KEY is at this version."
)


@data_command(is_write=True)
@bytes_argument("key")
@bytes_argument("value")
@_ttl_option
@_keep_ttl_option
@json_too
async def put(
    client: Client,
    printer: Printer,
    key: bytes,
    value: bytes,
    ttl: float | None = None,
    keep_ttl: bool = False,
) -> int:
    """Write VALUE under KEY, and replace an existing value.

    If VALUE is -, it is read from standard input, byte for byte. Write -- before a KEY or VALUE
    that starts with a dash and is no number. Prints nothing when done.
    """
    version = await client.put(key, value, ttl_seconds=ttl, keep_ttl=keep_ttl)
    if printer.as_json:
        printer.object({**json_of("key", key), "version": version})
    return EXIT_OK


@data_command(is_write=True)
@bytes_argument("key")
# Not as its type: "never" becomes None, which click before 8.3 takes for a missing argument.
@click.argument("time", callback=lambda _, __, given: TIME_TO_LIVE(given))
@_version_option
@json_too
async def touch(
    client: Client, printer: Printer, key: bytes, time: float | None, version: int | None = None
) -> int:
    """Set the TTL of KEY; exit with 1 if there is no such key.

    A TIME is a duration such as 90 (seconds), 30s or 1h30m. With "never", KEY stays for ever.
    Its value and version stay as they are.
    """
    touched = await client.touch(key, time, version=version)
    if printer.as_json:
        printer.object({**json_of("key", key), "touched": touched})
    if not touched:
        printer.error(f"{text_of(key)}: not found")
        return EXIT_NOT_FOUND
    return EXIT_OK


@data_command()
@bytes_argument("key")
@click.option(
    "--raw", is_flag=True, help="Add no line end to text, and escape nothing on a terminal."
)
@click.option(
    "--stale", is_flag=True, help="Ask any replica: works without a majority, may be old."
)
@json_too
async def get(client: Client, printer: Printer, key: bytes, raw: bool, stale: bool = False) -> int:
    """Print the value of KEY; exit with 1 if there is none.

    A file or a pipe gets the exact bytes, and a line end after text: UTF-8 without control
    characters other than tabs and line ends. A terminal shows other values with escapes, as in
    Python. --json has UTF-8 as "value", and everything else as "value_base64". A key that expires
    has "ttl_seconds", the time that is left:

    \b
    {"key": "user:42", "value": "alice", "version": 3}
    {"key": "photo", "value_base64": "/9j/4AAQ", "version": 7, "ttl_seconds": 61.5}
    """
    record = await client.get(key, consistency="stale" if stale else None)
    if record is None:
        printer.error(f"{text_of(key)}: not found")
        return EXIT_NOT_FOUND
    if printer.as_json:
        value = json_of("value", record.value)
        printer.object({**json_of("key", key), **value, **version_fields(record)})
    elif raw:
        printer.raw(record.value)
    else:
        printer.value(record.value)
    return EXIT_OK


def _helper_choice(helper_keys: bool, no_helper_keys: bool) -> bool | None:
    if helper_keys and no_helper_keys:
        raise click.UsageError("--helper-keys and --no-helper-keys exclude each other.")
    return helper_keys if helper_keys or no_helper_keys else None


def _confirm_prefix(
    invocation: Invocation,
    prefix: str | None,
    version: int | None,
    dry_run: bool,
    helper_keys: bool,
    no_helper_keys: bool,
    **_: object,
) -> None:
    choice = _helper_choice(helper_keys, no_helper_keys)
    if prefix and version is None and not dry_run:
        from kvtwist.cli.data.delete_preview import amount

        count = partial(amount, prefix=os.fsencode(prefix), helper_keys=choice)
        confirm_deletion(invocation, "delete", count)


@data_command(is_write=True, confirm=_confirm_prefix)
@click.argument("key", required=False, callback=key_unless_prefix)
@_version_option
@click.option("--prefix", is_eager=True, help="Delete all keys with this prefix.")
@click.option("--dry-run", is_flag=True, help="Only show what --prefix would delete.")
@click.option("--helper-keys", is_flag=True, help="Also delete the queues that --prefix covers.")
@helper_keys_option
@yes_option
@json_too
async def delete(
    client: Client,
    printer: Printer,
    key: bytes | None = None,
    version: int | None = None,
    prefix: str | None = None,
    no_helper_keys: bool = False,
    dry_run: bool = False,
    helper_keys: bool = False,
) -> int:
    """Delete KEY; exit with 1 if there is none.

    With --version, delete KEY only if it is at that version; otherwise exit with 1. With --prefix,
    delete many keys. On a terminal this asks first; elsewhere it needs --yes.
    --dry-run prints their number, the first ten, and how many belong to queues, semaphores and lock
    waiters. A prefix that covers a queue needs --helper-keys or --no-helper-keys.
    """
    if key is None:
        if version is not None:
            raise ConfigurationError("--version is that of one key: it does not go with --prefix")
        whole = os.fsencode(prefix or "")
        choice = _helper_choice(helper_keys, no_helper_keys)
        return await delete_all(client, printer, whole, choice, dry_run)
    if dry_run:
        raise ConfigurationError("--dry-run is for --prefix: it does not go with KEY")
    if helper_keys:
        raise ConfigurationError("--helper-keys is for --prefix: it does not go with KEY")
    if no_helper_keys:
        raise ConfigurationError("--no-helper-keys is for --prefix: it does not go with KEY")
    deleted = await client.delete(key, version=version)
    if printer.as_json:
        printer.object({**json_of("key", key), "deleted": deleted})
    if not deleted:
        printer.error(f"{text_of(key)}: not found")
        return EXIT_NOT_FOUND
    return EXIT_OK


@data_command(is_write=True)
@bytes_argument("key")
@bytes_argument("value")
@click.argument("version", type=click.IntRange(0, _VERSION_MAX))
@_ttl_option
@_keep_ttl_option
@json_too
async def cas(
    client: Client,
    printer: Printer,
    key: bytes,
    value: bytes,
    version: int,
    ttl: float | None = None,
    keep_ttl: bool = False,
) -> int:
    """Write VALUE only if KEY is at VERSION (compare and set).

    VERSION 0 means: only if KEY does not exist. `kvcli get --json` shows versions. If VALUE is -,
    it is read from standard input. Prints the new version. If KEY is at another version, names
    that version, and exits with 1; --json also has its value.
    """
    new_version = await client.compare_and_set(
        key, value, version, ttl_seconds=ttl, keep_ttl=keep_ttl
    )
    if printer.as_json:
        printer.object({**json_of("key", key), "version": new_version})
    else:
        printer.line(str(new_version))
    return EXIT_OK


def _unless_by(context: click.Context, _: click.Parameter, given: int | None) -> int | None:
    source = context.get_parameter_source("by")
    if given is not None and source is click.core.ParameterSource.COMMANDLINE:
        raise click.UsageError("N and --by exclude each other.", context)
    return given


@data_command(is_write=True)
@bytes_argument("key")
@click.argument("amount", type=_AMOUNT, required=False, metavar="[N]", callback=_unless_by)
@click.option(
    "--by",
    type=_AMOUNT,
    is_eager=True,
    default=1,
    show_default=True,
    metavar="N",
    help="The number to add, like the argument N; may be negative.",
)
@click.option(
    "--ttl",
    type=TIME_TO_LIVE,
    metavar="TIME",
    help="If KEY is new, delete it after this time. Otherwise it expires as before.",
)
@json_too
async def incr(
    client: Client,
    printer: Printer,
    key: bytes,
    by: int,
    amount: int | None = None,
    ttl: float | None = None,
) -> int:
    """Add to the number under KEY, and print the sum.

    A KEY that does not exist counts as 0. The value is the number in decimal digits, from -2^63 to
    2^63 - 1. If KEY has another value, or the sum is out of range, nothing changes and the exit
    code is 4.
    """
    counted = await client.increment(key, by if amount is None else amount, ttl_seconds=ttl)
    if printer.as_json:
        number = {"number": counted.number, "version": counted.version}
        printer.object({**json_of("key", key), **number})
    else:
        printer.line(str(counted.number))
    return EXIT_OK
