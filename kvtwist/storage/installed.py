"""Whether this Python can have data directories. pip leaves rocksdict out where it has no wheel."""

from __future__ import annotations

import sys
from importlib.util import find_spec

from kvtwist.errors import ConfigurationError


def has_rocksdict() -> bool:
    """Without the import, which is slow."""
    return find_spec("rocksdict") is not None


def check_rocksdict() -> None:
    """Call it before any file is made or deleted.

    :raises ConfigurationError: with what to do, if rocksdict is missing.
    """
    is_windows = sys.platform == "win32"  # by a name, or mypy finds the rest unreachable there
    if is_windows:
        raise ConfigurationError("a data directory needs Linux or macOS: on Windows, use WSL")
    if has_rocksdict():
        return
    remedy = "run pip install rocksdict"
    if sys.version_info >= (3, 15):
        remedy = "install kvtwist with Python 3.14 for this; nodes with --memory work here"
    python = "Python {}.{}".format(*sys.version_info)
    raise ConfigurationError(f"a data directory needs rocksdict, which {python} lacks: {remedy}")
