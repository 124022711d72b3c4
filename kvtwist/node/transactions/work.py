"""The coroutines that work on transactions, so that a node can end them when it stops."""

from __future__ import annotations

from collections.abc import Coroutine
from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvtwist.errors import KvtwistError

_log = Logger(namespace="kvtwist.node")


class Work:
    """Errors of the cluster end a coroutine quietly: a later tick finds what is left."""

    def __init__(self) -> None:
        self._running: dict[Deferred[Any], None] = {}

    def run(self, work: Coroutine[Any, Any, Any]) -> None:
        running = Deferred.fromCoroutine(work)
        self._running[running] = None
        running.addBoth(self._ended, running)

    def _ended(self, result: object, running: Deferred[Any]) -> None:
        del self._running[running]
        if isinstance(result, Failure) and not result.check(KvtwistError, CancelledError):
            _log.failure("a bug in the work on a transaction", result)

    def stop(self) -> None:
        while self._running:
            next(iter(self._running)).cancel()
