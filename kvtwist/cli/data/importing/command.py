"""``kvcli import``: its options and help."""

from __future__ import annotations

import codecs
import os
from contextlib import ExitStack
from typing import TYPE_CHECKING, BinaryIO

import click

from kvtwist.cli.confirmation import confirm_in_cluster, yes_option
from kvtwist.cli.data.command import binary_stdin
from kvtwist.cli.data.many_keys import meta_prefix_option
from kvtwist.cli.group import FILE_NAME, DataCommand, Invocation, cli, json_too
from kvtwist.cli.source import Source, line_limit_option

if TYPE_CHECKING:
    from kvtwist.client import Client


def _codec(_: click.Context, __: click.Parameter, given: str | None) -> str | None:
    if given is None:
        return None
    try:
        "a".encode(given)  # refuses codecs such as base64
    except (LookupError, ValueError):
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

    A flat object is detected if it is the whole input, has no object inside, and has no member
    "key" or "value". Name the format of any other.

    --missing never overwrites a key, even one that is written at the same moment, and prints how
    many it skipped. Empty input is an error, because the export before it may have failed. Of two
    records with one key, either may win. To bring deleted keys back from a backup:

    \b
    kvcli export --from=night.backup pay: | kvcli import --missing
    """
    from kvtwist.cli.data.importing.transfer import Transfer

    def transfer_of(stream: BinaryIO) -> Transfer:
        source = Source(stream, line_bytes_max, encoding, name=file)
        return Transfer(source, format_, os.fsencode(prefix), missing, meta_prefix)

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
        transfer = transfer_of(stream)
        if dry_run:
            invocation.run_offline(transfer.check)
        else:
            if transfer.read_ahead() and file != "-" and not missing:
                confirm_in_cluster(invocation, "overwrite", overwritten, extent=transfer.extent)
            invocation.run(transfer.write, is_write=True, extent=transfer.extent)
