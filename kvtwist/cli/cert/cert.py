"""``kvcli cert``: makes the files that let nodes and clients in."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

import click

from kvtwist.cli.cert import issued
from kvtwist.cli.cert.ca import (
    CA,
    CLIENT_DAYS,
    NODE_DAYS,
    certificates_in,
    end_of,
    now,
    read_certificate,
    write_file,
)
from kvtwist.cli.show import Printer, table, text_of
from kvtwist.core.rights import Certificate, Kind, Principal
from kvtwist.errors import ConfigurationError
from kvtwist.wire.tls import plain_pem

CA_KEY_FILE: Final = "authority.pem"
CA_FILE: Final = "ca.pem"
SECRET: Final = 0o600
PUBLIC: Final = 0o644


def make_ca(directory: Path, asks_passphrase: bool) -> None:
    """Write ``authority.pem``, ``ca.pem`` and ``admin.pem``."""
    if (directory / CA_KEY_FILE).exists():
        raise click.ClickException(
            f"there is an {CA_KEY_FILE} already: use it, or make another one in another directory"
        )
    passphrase = b""
    if asks_passphrase:
        passphrase = click.prompt(
            "Passphrase", hide_input=True, confirmation_prompt=True, err=True
        ).encode()
    ca = CA.new(now())
    # The last file that is written is the one whose existence ends this command the next time.
    _write(directory / CA_FILE, ca.certificate_pem, PUBLIC)
    _issue(directory, ca, Principal(Kind.ADMIN, "admin"), None, b"", True, ())
    _write(directory / CA_KEY_FILE, ca.pem(passphrase), SECRET)
    click.echo(f"{CA_KEY_FILE}  signs all certificates: keep it here, never on a server")
    click.echo("admin.pem      is for you: kvcli --cert=admin.pem")
    click.echo(f"{CA_FILE}         has no secret: it is for programs that use AMP without kvtwist")


def principals(
    kind: Kind, names: Iterable[str], read: tuple[bytes, ...] = (), write: tuple[bytes, ...] = ()
) -> list[Principal]:
    """The holders of new certificates."""
    try:
        return [Principal(kind, name, read, write) for name in names]
    except ConfigurationError as error:
        raise click.ClickException(str(error)) from error


def issue(
    directory: Path,
    principals: Sequence[Principal],
    days: int | None,
    also_trust: Iterable[Path],
    overwrite: bool,
    hosts: Sequence[str] = (),
) -> None:
    """Write ``NAME.pem`` for each of *principals*."""
    ca = read_ca(directory)
    trusted = b"".join(b"".join(_certificates(path)) for path in also_trust)
    for principal in principals:
        made = _issue(directory, ca, principal, days, trusted, overwrite, hosts)
        click.echo(f"{principal.name}.pem  {_rights(principal)}, until {end_of(made):%Y-%m-%d}")


def read_ca(directory: Path) -> CA:
    """Read ``authority.pem``, and ask for its passphrase if it has one."""
    path = directory / CA_KEY_FILE
    try:
        data = plain_pem(path.read_bytes())
    except FileNotFoundError:
        raise click.ClickException(
            f"there is no {CA_KEY_FILE} here: run 'kvcli cert init' first, or go to the directory "
            "where you ran it"
        ) from None
    except OSError as error:
        raise click.ClickException(f"cannot read {path}: {error.strerror}") from error
    except ValueError as error:
        raise click.ClickException(f"cannot use {path}: {error}") from error
    passphrase = None
    if b"ENCRYPTED" in data:
        passphrase = click.prompt(
            f"Passphrase of {CA_KEY_FILE}", hide_input=True, err=True
        ).encode()
    try:
        return CA.read(data, passphrase)
    except (ValueError, TypeError) as error:
        why = "the passphrase is wrong" if passphrase is not None else "it is damaged"
        raise click.ClickException(f"cannot use {path}: {why}") from error


def show_files(paths: Iterable[Path], printer: Printer) -> None:
    """Print what the certificates in *paths* say."""
    rows: list[tuple[str, ...]] = []
    for path in paths:
        try:
            found = read_certificate(_read(path))
        except ConfigurationError as error:
            raise click.ClickException(f"{path}: {error}") from error
        principal = found.principal
        if printer.as_json:
            printer.object(
                {
                    "file": str(path),
                    "kind": principal.kind.name.lower(),
                    "name": principal.name,
                    "read": [*map(text_of, principal.read)],
                    "write": [*map(text_of, principal.write)],
                    "end": end_of(found).isoformat(),
                    "serial": f"{found.serial:X}",
                }
            )
        end = end_of(found)
        until = f"{end:%Y-%m-%d}" + (" (expired)" if end <= now() else "")
        rows.append((principal.name, _rights(principal), until, f"{found.serial:X}"))
    if not printer.as_json:
        for line in table(("NAME", "RIGHTS", "VALID UNTIL", "SERIAL"), rows, printer.columns_max):
            printer.line(line)


def _rights(principal: Principal) -> str:
    """For people."""
    match principal.kind:
        case Kind.NODE:
            return "node"
        case Kind.ADMIN:
            return "admin"
    verbs = (("reads", principal.read), ("reads and writes", principal.write))
    rights = [
        f"{verb} {'all keys' if b'' in keys else ' '.join(map(text_of, keys))}"
        for verb, keys in verbs
        if keys
    ]
    return f"client: {', '.join(rights) or 'no keys'}"


def _issue(
    directory: Path,
    ca: CA,
    principal: Principal,
    days: int | None,
    also_trust: bytes,
    overwrite: bool,
    hosts: Sequence[str],
) -> Certificate:
    path = directory / f"{principal.name}.pem"
    if path.name in (CA_KEY_FILE, CA_FILE):
        raise click.ClickException(f"{path} is the name of another file here: choose another name")
    if path.exists() and not overwrite:
        raise click.ClickException(f"{path} exists: use --force to replace it")
    days = days or (NODE_DAYS if principal.kind is Kind.NODE else CLIENT_DAYS)
    data, made = ca.issue(principal, now(), days, hosts, also_trust)
    # First the list: a certificate that is missing there could not be revoked.
    try:
        issued.append(directory, f"{made.serial:X}", f"{end_of(made):%Y-%m-%d}", made.principal)
    except ConfigurationError as error:
        raise click.ClickException(str(error)) from error
    _write(path, data, SECRET)
    return made


def _write(path: Path, data: bytes, mode: int) -> None:
    try:
        write_file(path, data, mode)
    except OSError as error:
        raise click.ClickException(f"cannot write {path}: {error.strerror}") from error


def _read(path: Path) -> bytes:
    try:
        return plain_pem(path.read_bytes())
    except ValueError as error:
        raise click.ClickException(f"cannot use {path}: {error}") from error
    except OSError as error:
        raise click.ClickException(f"cannot read {path}: {error.strerror}") from error


def _certificates(path: Path) -> Sequence[bytes]:
    try:
        return certificates_in(_read(path))
    except ValueError as error:
        raise click.ClickException(f"{path} has no certificate") from error
