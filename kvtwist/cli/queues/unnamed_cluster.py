"""What a worker does if neither ``--peers`` nor ``KVTWIST_PEERS`` names its cluster.

Settings libraries prefer the environment to their own files, so the default is exported only after
the imports. An import that demands the variable gets it in a second start.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvtwist.client import fallback
from kvtwist.client.client import PEERS_VARIABLE
from kvtwist.core.address import parse_addresses
from kvtwist.core.text import printable
from kvtwist.recipes.queues.model.failures import error_text
from kvtwist.workers import command_line

FIRST_ERROR_VARIABLE: Final = "_KVWORKER_FIRST_ERROR"
"""Marks the second start, in which ``KVTWIST_PEERS`` contains only the default."""
ERROR_CHARACTERS_MAX: Final = 200


class UnnamedCluster:
    """Gives the default *peers* to each ``Client()``, until `export` or `close`.

    :ivar first_error: why the import has failed without the variable; empty in the first start.
    """

    def __init__(self, peers: str) -> None:
        self._peers = peers
        self._is_exported = False
        self._fallback = fallback.current = fallback.Fallback(parse_addresses(peers))
        self.first_error = os.environ.pop(FIRST_ERROR_VARIABLE, "")
        if not self.first_error:
            os.environ.pop(PEERS_VARIABLE, None)  # even an empty one hides a `.env` file

    def needs_second_start(self, error: BaseException) -> bool:
        """Return whether an import that has raised *error* should get a second start.

        If the failure has another cause, that start could succeed on the wrong cluster. So an error
        that does not name the variable counts only if the file ``.env`` names no cluster.
        """
        if self.first_error or command_line.CHILD or os.environ.get(PEERS_VARIABLE):
            return False
        return PEERS_VARIABLE in error_text(error).upper() or not _dotenv_names_peers()

    def start_again(self, error: BaseException) -> None:
        """Replace this process with one that has the default in its environment.

        Within another program, and on Windows, this only exports it, and the caller imports again.
        """
        self.first_error = summary(error)
        if os.name == "posix" and command_line.has("queue", "work"):
            for stream in (sys.stdout, sys.stderr):
                with suppress(AttributeError, OSError, ValueError):
                    stream.flush()
            command_line.restart(
                {PEERS_VARIABLE: self._peers, FIRST_ERROR_VARIABLE: self.first_error}
            )
        os.environ[PEERS_VARIABLE] = self._peers

    def export(self) -> None:
        """Set the variable for handlers and their subprocesses, unless an import has set it."""
        if not os.environ.get(PEERS_VARIABLE):
            os.environ[PEERS_VARIABLE], self._is_exported = self._peers, True
        self.close()

    def close(self) -> None:
        fallback.current = None

    def warnings(self, has_named_queues: bool) -> Iterator[str]:
        """Yield who uses the default. Call this after `export`."""
        default, peers = f"default {PEERS_VARIABLE}={self._peers}", os.environ[PEERS_VARIABLE]
        advice = "set the variable, or pass --peers"
        if _dotenv_names_peers():
            advice += " (the worker does not load .env itself)"
        if peers != self._peers:
            if self._fallback.was_used or self.first_error:
                yield (
                    f"the application has read the {default}, and then set it to {peers}, so its "
                    "first clients may use another cluster: load the settings first, or pass "
                    "--peers"
                )
        elif self.first_error:
            yield (
                f"the worker uses the {default}, which may hide the application's own setting, "
                f"because the import has failed without it ({self.first_error}): {advice}"
            )
        elif self._is_exported and (has_named_queues or self._fallback.was_used):
            yield f"the worker uses the {default}: to choose a cluster, {advice}"
        elif self._is_exported:
            yield (
                "the queue objects keep their own cluster, but clients and settings that a handler "
                f"creates get the {default}: {advice}"
            )


def summary(error: BaseException) -> str:
    """Return the first line of *error*. In further ones, pydantic shows the other settings."""
    line = error_text(error).splitlines()[0].partition(" (at <frozen ")[0]
    return printable(line[:ERROR_CHARACTERS_MAX])


def _dotenv_names_peers() -> bool:
    file = Path(command_line.directory or ".", ".env")
    with suppress(OSError):
        text = file.read_text(errors="replace") if file.is_file() else ""  # a pipe would block
        return bool(re.search(rf"(?im)^[ \t]*(export +)?{PEERS_VARIABLE} *= *\S", text))
    return False
