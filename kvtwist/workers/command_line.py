"""How this process was started. A child of the pool repeats that, so no handler is serialized.

Import this module before the application, which may change the directory or the environment.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from typing import Final

CHILD_VARIABLE: Final = "_KVWORKER_CHILD"
CHILD: Final = os.environ.pop(CHILD_VARIABLE, "")
"""In a child: its socket, its guard's pipe, and its queue. Its subprocesses do not inherit that."""
COMMAND: Final = (sys.executable, *sys.orig_argv[1:])
ENVIRONMENT: Final = dict(os.environ)
directory = None
with suppress(OSError):  # it was deleted
    directory = os.getcwd()
