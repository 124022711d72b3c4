"""Checks the URL of a gateway's database."""

from typing import Final
from urllib.parse import unquote

from kvtwist.errors import ConfigurationError

SCHEMES: Final = {
    "etcd": "etcd",
    "etcds": "etcd",
    "postgresql": "postgresql",
    "postgres": "postgresql",
}
_PASSWORD_ADVICE: Final = {"etcd": "ETCD_PASSWORD", "postgresql": "~/.pgpass or PGPASSWORD"}


def check_url(url: str) -> str:
    """The engine of *url*. No error repeats more of it than its scheme.

    :raises ConfigurationError: when there is no such engine, or the URL has a password.
    """
    scheme, separator, rest = url.partition("://")
    if not separator or scheme not in SCHEMES:
        shown = f"={scheme}://..." if separator and scheme.isalnum() else ""
        raise ConfigurationError(
            f"--engine{shown} is not possible: use etcd://HOST:PORT,... or "
            "postgresql://USER@HOST:PORT/DATABASE"
        )
    user, at, _ = rest.rpartition("@")
    if (at and ":" in user) or "password=" in unquote(rest):
        raise ConfigurationError(
            "--engine has a password, which other users of this machine can see: leave it out, and "
            f"put it into {_PASSWORD_ADVICE[SCHEMES[scheme]]}"
        )
    return SCHEMES[scheme]
