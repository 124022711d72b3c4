"""The console script ``kvcli``.

It imports almost nothing before the signal handlers are set, so that Ctrl-C always works.
"""

from __future__ import annotations

import os
import sys
from typing import TextIO

from kvtwist.cli.signals import end_at_signals
from kvtwist.runtime.startup import importing


def main() -> None:
    end_at_signals()
    sys.stdout = sys.stdout or _open_devnull()
    sys.stderr = sys.stderr or _open_devnull()

    with importing():  # a command imports its own code, and ends this when it begins its work
        from kvtwist.cli.program import run_command

        run_command()


def _open_devnull() -> TextIO:
    """Replaces a standard stream that the shell has closed (``>&-``)."""
    return os.fdopen(os.open(os.devnull, os.O_WRONLY), "w")
