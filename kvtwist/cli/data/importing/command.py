"""``kvcli import``: its options and help."""

from __future__ import annotations

import codecs
import os
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import TYPE_CHECKING, BinaryIO

import click

from kvtwist.cli.confirmation import confirm_in_cluster, yes_option
from kvtwist.cli.data.command import binary_stdin
from kvtwist.cli.data.many_keys import meta_prefix_option
from kvtwist.cli.group import FILE_NAME, DataCommand, Invocation, cli, json_too
from kvtwist.cli.source import Source, line_limit_option
from kvtwist.errors import ConfigurationError

if TYPE_CHECKING:
    from kvtwist.cli.data.importing.transfer import Transfer
    from kvtwist.client import Client


def _codec(_: click.Context, __: click.Parameter, given: str | None) -> str | None:
    if given is None:
        return None
    try:
        "a".encode(given)  # refuses codecs such as base64
    except LookupError, ValueError:
        raise click.BadParameter(f"{given!r} is no encoding: try cp1252") from None
    return codecs.lookup(given).name


@cli.command("import", cls=DataCommand)
@click.argument("file", type=FILE_NAME, default="-")
@click.option(
    "--format",
    "format_",
    type=click.Choice(("json", "jsonl", "csv", "tsv", "env", "flat", "etcd", "consul")),
    help="The format of FILE.  [default: detected]",
)
@click.option("--encoding", callback=_codec, help="Such as cp1252.  [default: UTF-8 or UTF-16]")
@click.option("--prefix", default="", help="Put this in front of every key.")
@click.option("--missing", is_flag=True, help="Write only keys that do not exist.")
@click.option("--dry-run", is_flag=True, help="Only check FILE. Needs no cluster.")
@click.option("--strict", is_flag=True, help="Write nothing if FILE is invalid or looks damaged.")
@meta_prefix_option
@line_limit_option
@yes_option
@json_too
@click.pass_obj
def import_(
    invocation: Invocation,
    file: str,
    format_: str | None,
    encoding: str | None,
    prefix: str,
    missing: bool,
    dry_run: bool,
    strict: bool,
    meta_prefix: bytes | None,
    line_bytes_max: int,
) -> None:
    """Write the keys in FILE into the cluster.

    Without FILE they come from standard input. The formats:

    \b
    json, jsonl  objects as from kvcli export, one on each line or in an array
    csv, tsv     a table with the columns key, value and, if you like, ttl_seconds
    env          a .env file with lines NAME=VALUE; variables are not expanded
    flat         a JSON object such as {"banner": "Sale", "cart_max": 20}
    etcd         etcdctl get "" --prefix -w json
    consul       consul kv export; use the --prefix and --meta-prefix of the HTTP proxy

    Each key gets a new version. Numbers and objects are stored as their JSON text. A field that
    cannot be stored gets a warning. An import is not atomic. It stops at the first line that it
    cannot read. If a node refuses a key, later lines of the same chunk may be written, too. The
    error says how much was written. You can repeat the import. On a terminal, it asks before it
    overwrites keys.

    Signs of damage get a warning: a row with fewer cells than the header, a last line that ends in
    an unquoted value without a line break, NUL bytes, and a last row that looks like a total.
    --strict reads all input first. It exits with 2 and writes nothing if it finds such a sign, a
    line that it cannot read, or no keys.

    A flat object is detected if it is the whole input, has no object inside, and has no member
    "key" or "value". Name the format of any other.

    --missing never overwrites a key, even one that is written at the same moment, and prints how
    many it skipped. Empty input is an error, because the export before it may have failed. Of two
    records with one key, either may win. To bring deleted keys back from a backup:

    \b
    kvcli export --from=night.backup pay: | kvcli import --missing
    """
    from kvtwist.cli.data.importing.rereading import is_regular_file
    from kvtwist.cli.data.importing.transfer import Transfer

    def transfer_of(stream: BinaryIO, is_previewed: bool = False) -> Transfer:
        source = Source(stream, line_bytes_max, encoding, name=file)
        key_prefix = os.fsencode(prefix)
        return Transfer(source, format_, key_prefix, missing, meta_prefix, strict, is_previewed)

    async def overwritten(client: Client) -> str | None:
        if not stream.seekable():
            return f"any existing keys that {file} names (a pipe cannot be counted)"
        position = stream.tell()
        try:
            stream.seek(0)
            return await transfer_of(stream).overwritten(client)
        finally:
            stream.seek(position)

    with ExitStack() as stack:
        try:
            stream = binary_stdin() if file == "-" else stack.enter_context(open(file, "rb"))
        except OSError as error:
            name = "the input" if file == "-" else file
            raise click.ClickException(f"cannot read {name}: {error.strerror}") from error
        # Without --strict, a pipe is written as it arrives: it may never end.
        if is_previewed := not dry_run and (strict or is_regular_file(stream)):
            stream = _previewed(stream, transfer_of, invocation, stack)
        transfer = transfer_of(stream, is_previewed)
        if dry_run:
            invocation.run_offline(transfer.check)
        else:
            if transfer.read_ahead() and file != "-" and not missing:
                confirm_in_cluster(invocation, "overwrite", overwritten, extent=transfer.extent)
            invocation.run(transfer.write, is_write=True, extent=transfer.extent)


def _previewed(
    stream: BinaryIO,
    transfer_of: Callable[[BinaryIO], Transfer],
    invocation: Invocation,
    stack: ExitStack,
) -> BinaryIO:
    """Check *stream* to its end, and return a stream with the same content."""
    from kvtwist.cli.data.importing.rereading import copying, is_regular_file
    from kvtwist.cli.run import report

    again = stream
    if not is_regular_file(stream):
        stream, again = stack.enter_context(copying(stream))
    start, transfer = again.tell(), transfer_of(stream)
    try:
        transfer.preview(invocation.printer)
    except ConfigurationError as error:
        invocation.run_offline(partial(report, error, extent=transfer.extent))  # exits
    again.seek(start)
    return again
