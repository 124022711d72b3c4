"""``kvcli import``: its options and help."""

from __future__ import annotations

import codecs
import os
from contextlib import ExitStack, closing
from functools import partial

import click

from kvtwist.cli.confirmation import confirm_in_cluster, yes_option
from kvtwist.cli.data.command import binary_stdin
from kvtwist.cli.data.many_keys import meta_prefix_option
from kvtwist.cli.group import FILE_NAME, DataCommand, Invocation, cli, json_too
from kvtwist.cli.input_lines import line_limit_option
from kvtwist.errors import ConfigurationError


def _codec(_: click.Context, __: click.Parameter, given: str) -> str:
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
@click.option(
    "--encoding",
    default="utf-8-sig",
    callback=_codec,
    help="Such as cp1252 or utf-16.  [default: UTF-8]",
)
@click.option("--prefix", default="", help="Put this in front of every key.")
@click.option("--missing", is_flag=True, help="Write only keys that do not exist.")
@click.option("--dry-run", is_flag=True, help="Only check FILE. Needs no cluster.")
@click.option(
    "--allow",
    multiple=True,
    metavar="DOUBT",
    type=click.Choice(
        ("damage", "decimals", "empty", "escapes", "lost-flags", "lost-ttls", "repeats", "spaces")
    ),
    help="Import in spite of this, as the error advises. You can repeat the option.",
)
@meta_prefix_option
@line_limit_option
@yes_option
@json_too
@click.pass_obj
def import_(
    invocation: Invocation,
    file: str,
    format_: str | None,
    encoding: str,
    prefix: str,
    missing: bool,
    dry_run: bool,
    allow: tuple[str, ...],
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

    Each key gets a new version. Numbers and objects are stored as their JSON text. Binary data
    goes into key_base64 or value_base64.

    The whole input is read first, and waits in TMPDIR. If it looks damaged, can be read in two
    ways, has a time to live that would be lost, or has no keys, the exit code is 2 and nothing is
    written. The error names the option that settles it. On a terminal, the command asks before it
    overwrites keys.

    The writes are not atomic. If a node refuses a key or fails, the error says how much was
    written. You can repeat the import.

    A flat object is detected if it is the whole input, has no object inside, and has no member
    "key" or "value". Name the format of any other.

    --missing never overwrites a key, even one that is written at the same moment, and prints how
    many it skipped. To bring deleted keys back from a backup:

    \b
    kvcli export --from=night.backup pay: | kvcli import --missing
    """
    from kvtwist.cli.data.importing.document import Document
    from kvtwist.cli.data.importing.transfer import Transfer
    from kvtwist.cli.run import report

    with ExitStack() as stack:
        try:
            stream = binary_stdin() if file == "-" else stack.enter_context(open(file, "rb"))
        except OSError as error:
            name = "the input" if file == "-" else file
            raise click.ClickException(f"cannot read {name}: {error.strerror}") from error
        document = Document(stream, line_bytes_max, encoding, format_, file, allow)
        transfer = Transfer(document, os.fsencode(prefix), missing, meta_prefix)
        stack.enter_context(closing(transfer))
        try:
            transfer.read(invocation.printer)
        except ConfigurationError as error:
            invocation.run_offline(partial(report, error, extent=transfer.extent))  # exits
        if dry_run:
            invocation.run_offline(transfer.check)
        else:
            if file != "-" and not missing:
                confirm_in_cluster(
                    invocation, "overwrite", transfer.overwritten, extent=transfer.extent
                )
            invocation.run(transfer.write, is_write=True, extent=transfer.extent)
