"""``kvcli import``: its options and help."""

from __future__ import annotations

import codecs
from contextlib import ExitStack

import click

from kvtwist.cli.data.command import binary_stdin
from kvtwist.cli.group import DataCommand, Invocation, cli, json_too
from kvtwist.cli.source import Source, line_limit_option


def _codec(_: click.Context, __: click.Parameter, given: str | None) -> str | None:
    if given is None:
        return None
    try:
        "a".encode(given)  # refuses codecs such as base64
    except (LookupError, ValueError):
        raise click.BadParameter(f"{given!r} is no encoding: try cp1252") from None
    return codecs.lookup(given).name


@cli.command("import", cls=DataCommand)
@click.argument("file", default="-")
@click.option(
    "--format",
    "format_",
    type=click.Choice(("json", "jsonl", "csv", "tsv", "etcd", "consul")),
    help="The format of FILE.  [default: detected]",
)
@click.option("--encoding", callback=_codec, help="Such as cp1252.  [default: UTF-8 or UTF-16]")
@click.option("--dry-run", is_flag=True, help="Only check FILE. Needs no cluster.")
@line_limit_option
@json_too
@click.pass_obj
def import_(
    invocation: Invocation,
    file: str,
    format_: str | None,
    encoding: str | None,
    dry_run: bool,
    line_bytes_max: int,
) -> None:
    """Write the keys in FILE into the cluster.

    Without FILE they come from standard input. The formats:

    \b
    json, jsonl  objects as from kvcli export, one on each line or in an array
    csv, tsv     a table with the columns key, value and, if you like, ttl_seconds
    etcd         etcdctl get "" --prefix -w json
    consul       consul kv export

    Each key gets a new version. Numbers and objects are stored as their JSON text. A field that
    cannot be stored gets a warning. An import is not atomic. It stops at the first line that it
    cannot read. If a node refuses a key, later lines of the same chunk may be written, too. The
    error says how much was written. You can repeat the import.
    """
    from kvtwist.cli.data.importing.transfer import Transfer

    with ExitStack() as stack:
        try:
            stream = binary_stdin() if file == "-" else stack.enter_context(open(file, "rb"))
        except OSError as error:
            name = "the input" if file == "-" else file
            raise click.ClickException(f"cannot read {name}: {error.strerror}") from error
        transfer = Transfer(Source(stream, line_bytes_max, encoding), format_)
        if dry_run:
            invocation.run_offline(transfer.check)
        else:
            transfer.read_ahead()
            invocation.run(transfer.write, is_write=True, extent=transfer.extent)
