"""The commands of ``kvcli`` that make certificates, with their options and help."""

from __future__ import annotations

import os
from pathlib import Path

import click

from kvtwist.cli.group import Invocation, cli, json_too
from kvtwist.cli.quantities import DAYS
from kvtwist.cli.show import Printer
from kvtwist.errors import ConfigurationError

days_option = click.option(
    "--days",
    type=DAYS,
    metavar="DAYS",
    help="How long the certificate is valid.  [default: 3650 for nodes, 365 for others]",
)
trust_option = click.option(
    "--also-trust",
    type=click.Path(path_type=Path, dir_okay=False),
    multiple=True,
    metavar="FILE",
    help="Also trust the CA in this ca.pem. For CA rotation.",
)
force_option = click.option("--force", is_flag=True, help="Overwrite the file if it exists.")


@cli.group()
def cert() -> None:
    """Make certificates, which let nodes and clients in.

    A certificate says who its holder is, and what the holder may do. It is one file, NAME.pem. The
    option --cert=FILE names it, for nodes and for kvcli.

    \b
    kvcli cert init
    kvcli cert node node-1 node-2 node-3
    kvcli cert client web --write=app: --read=shared:

    Run these commands in one directory. It has the file authority.pem, which signs all
    certificates. Whoever has that file can do everything, so never copy it to a server.
    """


@cert.command()
@click.option("--passphrase", is_flag=True, help="Ask for a passphrase that encrypts the file.")
def init(passphrase: bool) -> None:
    """Make a new CA, and an admin certificate.

    Writes authority.pem, which signs all certificates; admin.pem for you; and ca.pem, which has no
    secret, for programs that use AMP without kvtwist.
    """
    from kvtwist.cli.cert.cert import make_ca

    make_ca(Path(), passphrase)


@cert.command()
@click.argument("names", nargs=-1, required=True, metavar="NAME...")
@click.option(
    "--host", "hosts", multiple=True, metavar="HOST", help="An additional host name (SAN)."
)
@days_option
@trust_option
@force_option
def node(
    names: tuple[str, ...],
    hosts: tuple[str, ...],
    days: int | None,
    also_trust: tuple[Path, ...],
    force: bool,
) -> None:
    """Make certificates for nodes. The name of a node is its --id.

    Copy each file to the machine of its node. A certificate has no address, so the node may move.
    Whoever has the file of a node can read and change all data.
    """
    from kvtwist.cli.cert.cert import issue, principals
    from kvtwist.core.rights import Kind

    issue(Path(), principals(Kind.NODE, names), days, also_trust, force, hosts)


@cert.command()
@click.argument("names", nargs=-1, required=True, metavar="NAME...")
@days_option
@trust_option
@force_option
def admin(
    names: tuple[str, ...], days: int | None, also_trust: tuple[Path, ...], force: bool
) -> None:
    """Make certificates for people who operate the cluster.

    They can use all keys, make backups, and change who belongs to the cluster.
    """
    from kvtwist.cli.cert.cert import issue, principals
    from kvtwist.core.rights import Kind

    issue(Path(), principals(Kind.ADMIN, names), days, also_trust, force)


@cert.command()
@click.argument("names", nargs=-1, required=True, metavar="NAME...")
@click.option("--read", multiple=True, metavar="PREFIX", help="Read keys with this prefix.")
@click.option(
    "--write", multiple=True, metavar="PREFIX", help="Read and write keys with this prefix."
)
@click.option("--no-keys", is_flag=True, help="Use no keys at all, only the status.")
@days_option
@trust_option
@force_option
def client(
    names: tuple[str, ...],
    read: tuple[str, ...],
    write: tuple[str, ...],
    no_keys: bool,
    days: int | None,
    also_trust: tuple[Path, ...],
    force: bool,
) -> None:
    """Make certificates for programs that use the cluster.

    Without --read, --write and --no-keys, they can read and write all keys. Each of --read and
    --write can be given several times.
    """
    from kvtwist.cli.cert.cert import issue, principals
    from kvtwist.core.rights import ALL_KEYS, INDEX_PREFIX, Kind

    if no_keys and (read or write):
        raise click.UsageError("--no-keys excludes --read and --write: use one of them")
    reads, writes = tuple(map(os.fsencode, read)), tuple(map(os.fsencode, write))
    if not (no_keys or read or write):
        writes = ALL_KEYS
    issue(Path(), principals(Kind.CLIENT, names, reads, writes), days, also_trust, force)
    for prefix in dict.fromkeys((*reads, *writes)):
        if prefix and INDEX_PREFIX.startswith(prefix):
            Printer(False).error(
                f"warning: the prefix {prefix.decode()!r} also covers {INDEX_PREFIX.decode()!r}, "
                "where all clients list their queues: choose a longer or another prefix"
            )


@cert.command()
@click.argument("names", nargs=-1, metavar="NAME...")
@click.option("--again", is_flag=True, help="Repeat the revocations that issued.txt marks.")
@json_too
@click.pass_obj
def revoke(invocation: Invocation, names: tuple[str, ...], again: bool) -> None:
    """Revoke all certificates of NAME.

    The nodes close their connections at once. This is for ever, and it concerns all certificates
    that NAME has had until now. So make the new one afterwards. To revoke only one of them, give
    its serial number from issued.txt in the place of NAME.

    \b
    kvcli --cert=admin.pem cert revoke web
    kvcli cert client web --force

    Run it where issued.txt is. If members have not confirmed within --timeout, it names them and
    exits with 5.
    """
    from kvtwist.cli.cert.issued import Issued
    from kvtwist.cli.cert.revocation import revoke as work
    from kvtwist.cli.run import running_reactor
    from kvtwist.cli.signals import is_interrupted

    if again == bool(names):
        raise click.UsageError("give either NAME or --again")
    try:
        issued = Issued(Path())
        names = names or tuple(sorted(issued.revoked))
        if not issued.serials_of(names):
            raise ConfigurationError("issued.txt marks no revocation: give names or serial numbers")
    except ConfigurationError as error:
        raise click.ClickException(str(error)) from error
    seconds = invocation.timeout_seconds
    invocation.run(
        lambda client, printer: work(
            running_reactor(), client, printer, issued, names, seconds, is_interrupted
        ),
        is_write=True,
        advice="the revocation may be committed: check with kvcli cert revoked",
    )


@cert.command()
@json_too
@click.pass_obj
def revoked(invocation: Invocation) -> None:
    """List the revoked certificates.

    Each line names the members that have not confirmed the revocation. The names of the holders
    come from issued.txt, if it is here.
    """
    from kvtwist.cli.cert.issued import Issued
    from kvtwist.cli.cert.revocation import list_revoked

    invocation.run(
        lambda client, printer: list_revoked(client, printer, Issued(Path(), warn=printer.error))
    )


@cert.command()
@click.argument(
    "files", type=click.Path(path_type=Path), nargs=-1, required=True, metavar="FILE..."
)
@json_too
@click.pass_obj
def show(invocation: Invocation, files: tuple[Path, ...]) -> None:
    """Show whose certificate is in FILE, its rights, its expiry, and its serial number."""
    from kvtwist.cli.cert.cert import show_files

    show_files(files, invocation.printer)
