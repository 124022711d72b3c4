"""Recycles Django's database connections on the threads that run a program's functions.

Django keeps connections for each thread, and replaces broken or old ones only at the start and the
end of a request. These functions do that for the calling thread. They never import Django, never
raise its errors, and leave a connection alone while it is in an atomic block.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from typing import Any

from kvtwist.client.log import StandardLog


def is_set_up() -> bool:
    """Whether the program has loaded Django's database layer and its settings."""
    has_layer = hasattr(sys.modules.get("django.db"), "connections")
    return has_layer and bool(sys.modules["django.conf"].settings.configured)


def close_old() -> None:
    """Close the connections that are broken or older than ``CONN_MAX_AGE``, as a request does."""
    _for_each(lambda connection: connection.close_if_unusable_or_obsolete())


def close_broken() -> None:
    """Like `close_old`, but test an old connection, and keep it if it works."""
    _for_each(_close_if_broken)


def close_all() -> None:
    """Close the connections of a thread that ends."""
    _for_each(lambda connection: connection.close())


def _close_if_broken(connection: Any) -> None:
    is_old = connection.close_at is not None and connection.close_at <= time.monotonic()
    is_suspect = is_old or connection.errors_occurred or connection.health_check_enabled
    if is_suspect and not connection.is_usable():
        connection.close()


def _for_each(close: Callable[[Any], object]) -> None:
    for connection in _open_connections():
        try:
            close(connection)
        except Exception as error:
            what = f"recycling Django's connection {connection.alias!r}"
            StandardLog().callback_failed(what, error)


def _open_connections() -> list[Any]:
    if not is_set_up():
        return []
    try:
        connections = sys.modules["django.db"].connections.all(initialized_only=True)
    except Exception:  # DATABASES is invalid, or Django is older than 4.1
        return []
    return [
        each for each in connections if each.connection is not None and not each.in_atomic_block
    ]
