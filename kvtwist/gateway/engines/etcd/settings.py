"""Reads ``--engine=etcd://...``, and the files that it names. No error repeats a secret."""

from __future__ import annotations

import os
import ssl
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from urllib.parse import unquote

from kvtwist.core.address import Address, parse_address
from kvtwist.core.encoding import decode_text
from kvtwist.errors import ConfigurationError

PORT_DEFAULT: Final = 2379
_TLS_FILES: Final = ("cacert", "cert", "key")
_PASSWORD_FILE: Final = "password-file"


@dataclass(frozen=True)
class EtcdSettings:
    """:ivar files: paths, by the names of the URL's parameters."""

    members: tuple[Address, ...]
    is_secure: bool
    user: str
    files: Mapping[str, str]

    def password(self) -> str:
        """The first line that the file or the environment has now.

        :raises ConfigurationError: when there is none.
        """
        path = self.files.get(_PASSWORD_FILE)
        lines = os.environ.get("ETCD_PASSWORD", "") if path is None else _read(path)
        password = lines.partition("\n")[0].removesuffix("\r")
        if not password:
            raise ConfigurationError(
                f"{path} has no password"
                if path
                else "--engine names a user of etcd: set ETCD_PASSWORD, or add ?password-file=PATH"
            )
        return password

    def tls(self) -> ssl.SSLContext:
        """The settings of a connection, from what the files have now.

        :raises ConfigurationError: when one cannot be used.
        """
        path = self.files.get("cacert")
        try:
            trusted = None if path is None else _read(path).encode("ascii", "ignore").decode()
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            if trusted is None:
                context.load_default_certs()
            else:
                context.load_verify_locations(cadata="\n".join(trusted.splitlines()))
        except ssl.SSLError, ValueError:
            raise ConfigurationError(f"{path} has no certificate in PEM format") from None
        if "cert" in self.files:
            cert, key = self.files["cert"], self.files.get("key", self.files["cert"])
            paths = " and ".join(dict.fromkeys((cert, key)))
            try:
                context.load_cert_chain(cert, key, password="")  # never ask at the terminal
            except ssl.SSLError:
                raise ConfigurationError(
                    f"cannot use {paths}: etcd needs a certificate and its unencrypted key, in PEM "
                    "format and UTF-8"
                ) from None
            except OSError as error:
                raise ConfigurationError(f"cannot read {paths}: {error.strerror}") from None
        return context


def read_url(url: str) -> EtcdSettings:
    """Read ``etcd[s]://[USER@]HOST[:PORT],...[?NAME=PATH&...]``.

    :raises ConfigurationError: when it is wrong, or a file that it names.
    """
    scheme, _, rest = url.partition("://")
    rest, _, query = rest.partition("?")
    user, _, listed = rest.rstrip("/").rpartition("@")
    if "/" in listed:
        raise ConfigurationError(
            "--engine: etcd takes no path, only addresses, such as "
            "etcds://10.0.0.1:2379,10.0.0.2:2379"
        )
    members = tuple(
        parse_address(each if ":" in each.rpartition("]")[2] else f"{each}:{PORT_DEFAULT}")
        for each in listed.split(",")
    )
    pairs = (each.partition("=") for each in query.split("&") if each)
    files = {name: unquote(path) for name, _, path in pairs}
    settings = EtcdSettings(members, scheme == "etcds", unquote(user), files)
    _check(settings)
    return settings


def _check(settings: EtcdSettings) -> None:
    files = settings.files
    if files.keys() - {*_TLS_FILES, _PASSWORD_FILE} or not all(files.values()):
        raise ConfigurationError(
            "--engine: the parameters for etcd are cacert=PATH, cert=PATH, key=PATH and "
            "password-file=PATH"
        )
    if files.keys() & {*_TLS_FILES} and not settings.is_secure:
        raise ConfigurationError("--engine has certificates, but no TLS: begin it with etcds://")
    if "key" in files and "cert" not in files:
        raise ConfigurationError("--engine has a key without its certificate: add cert=PATH")
    if _PASSWORD_FILE in files and not settings.user:
        raise ConfigurationError("--engine has a password file, but no user: put USER@ after ://")
    if settings.user:
        settings.password()
    if settings.is_secure:
        settings.tls()


def _read(path: str) -> str:
    try:
        return decode_text(Path(path).read_bytes())
    except OSError as error:
        raise ConfigurationError(f"cannot read {path}: {error.strerror}") from None
    except ValueError:
        raise ConfigurationError(f"cannot read {path}: save it as UTF-8") from None
