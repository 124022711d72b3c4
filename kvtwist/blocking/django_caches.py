"""Keeps Django's cache backends, and so their connections, from one job of a thread to the next.

Django stores them in context variables, which each job gets anew.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from typing import Any

_kept = threading.local()


def call_with_caches(call: Callable[[], object]) -> object:
    """Call this in the job's context. It never imports Django."""
    storage, backends = getattr(_kept, "backends", (None, {}))
    for alias, backend in backends.items():
        setattr(storage, alias, backend)  # Django ignores this storage once CACHES has changed
    try:
        return call()
    finally:
        caches: Any = getattr(sys.modules.get("django.core.cache"), "caches", None)
        if (storage := getattr(caches, "_connections", None)) is not None:
            aliases = vars(caches).get("settings", ())  # absent until a cache is used
            used = [each for each in aliases if hasattr(storage, each)]
            _kept.backends = storage, {each: getattr(storage, each) for each in used}
