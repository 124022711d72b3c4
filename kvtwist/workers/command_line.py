"""How this process was started. A child of the pool repeats that, so no handler is serialized.

Import this module before the application, which may change the directory or the environment.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from typing import Final

from kvtwist.workers.pid_1 import become_init

CHILD_VARIABLE: Final = "_KVWORKER_CHILD"
CHILD: Final = os.environ.pop(CHILD_VARIABLE, "")
"""In a child: its socket, its guard's pipe, and its queue. Its subprocesses do not inherit that."""
COMMAND: Final = (sys.executable, *sys.orig_argv[1:])
ENVIRONMENT: Final = dict(os.environ)


def _first_directory() -> str | None:
    """Return where Python started. Django's settings run first, and may have left it."""
    script, whole = "".join(sys.argv[:1]), getattr(sys.modules.get("__main__"), "__file__", "")
    if script and whole and whole.endswith(os.sep + script):
        return whole.removesuffix(script)
    with suppress(OSError):  # it was deleted
        return os.getcwd()
    return None


directory: Final = _first_directory()


def has(*words: str) -> bool:
    """Whether Python was started with these arguments, so that their command owns the process."""
    return {*words} <= {*COMMAND}


def leave_pid_1() -> None:
    """If this is the first process of a container, start again below an init process."""
    if os.getpid() == 1:
        os.chdir(directory or ".")
        become_init(COMMAND, ENVIRONMENT)
