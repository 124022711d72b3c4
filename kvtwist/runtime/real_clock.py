"""A monotonic clock that the tests of applications do not replace.

freezegun replaces ``time.monotonic``, also where a module has imported it. Timers that read it
would never fire, or all at once.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from functools import partial

real_seconds: Callable[[], float]
"""Returns what ``time.monotonic`` normally does."""

if sys.platform == "win32":
    real_seconds = partial(time.monotonic)  # this fails only if the import is within a freeze
elif sys.platform == "darwin":
    real_seconds = partial(time.clock_gettime, time.CLOCK_UPTIME_RAW)
else:
    real_seconds = partial(time.clock_gettime, time.CLOCK_MONOTONIC)
