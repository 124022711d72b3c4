"""A broker and a result backend for Celery. Importing this package registers their URL scheme::

    import kvtwist.celery

    broker_url = result_backend = "kvtwist://"

See docs/guides/celery.md. A message for a queue is a job, and a result is a key.
"""

from __future__ import annotations

from typing import Any

try:
    from celery import signals
    from celery.app.backends import BACKEND_ALIASES
    from celery.exceptions import ImproperlyConfigured
    from kombu.transport import TRANSPORT_ALIASES
except ModuleNotFoundError as error:
    raise ModuleNotFoundError(
        "kvtwist.celery needs Celery: pip install 'kvtwist[celery]'", name=error.name
    ) from error

from kvtwist.celery import process
from kvtwist.errors import ConfigurationError

__all__: list[str] = []

# kombu has no entry point for transports, and refuses a dotted path in a URL.
TRANSPORT_ALIASES["kvtwist"] = "kvtwist.celery.transport:Transport"
BACKEND_ALIASES["kvtwist"] = "kvtwist.celery.backend:Backend"


def _worker_starts(**_: Any) -> None:
    from celery.worker.consumer import Mingle

    process.is_worker = True
    # So a new worker learns from the others which tasks are revoked.
    Mingle.compatible_transports.add("kvtwist")


def _check_backend(sender: Any, **_: Any) -> None:
    """Otherwise the worker would run all tasks, and lose their results."""
    from kvtwist.celery.results import ResultBackend

    try:
        if isinstance(backend := sender.app.backend, ResultBackend):
            backend.check_settings()
    except (ImproperlyConfigured, ConfigurationError) as error:
        raise SystemExit(f"result_backend: {error}") from None  # a signal only logs other errors


signals.worker_init.connect(_check_backend)
signals.worker_init.connect(_worker_starts)
signals.worker_process_init.connect(_worker_starts)
