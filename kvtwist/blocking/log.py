"""Keeps the handlers of ``logging`` and the ``on_call`` hook away from the I/O thread.

There, one that blocks would cost all clients their locks. One that calls a client would hold its
own lock while it waits for the I/O thread, which waits for that lock.
"""

from __future__ import annotations

import _thread
import atexit
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from kvtwist.blocking import calls
from kvtwist.blocking.thread_queue import ThreadQueue
from kvtwist.client.log import StandardLog, write_record
from kvtwist.runtime.forks import after_fork, notice_fork

RECORDS_MAX: Final = 1000
REPORTS_MAX: Final = 10_000
FLUSH_SECONDS: Final = 1.0


class _Handlers:
    """Calls handlers in order, on a thread that starts with the first. Only the I/O thread adds."""

    _progress: threading.Condition

    def __init__(self, what: str, count_max: int) -> None:
        self._what = what
        self._count_max = count_max
        self.forget()

    def forget(self) -> None:
        """Drop the records after a fork, because the parent writes them."""
        self._records: ThreadQueue[Callable[[], None]] | None = None
        self._number = self._writer = self._dropped = self._dropped_known = 0
        self._added = self._handled = 0

    def flush(self) -> None:
        """Wait until the handlers have all records, but not for one that hangs."""
        if sys.is_finalizing():
            return
        notice_fork()
        if self._added and threading.get_ident() not in (self._number, self._writer):
            calls.worker.catch_up(FLUSH_SECONDS)  # a recent read does not wait for its report
            with self._progress:
                self._progress.wait_for(lambda: self._handled == self._added, FLUSH_SECONDS)

    def add(self, handle: Callable[[], None]) -> None:
        if self._records is None:
            self._records, self._writer = ThreadQueue(), threading.get_ident()
            self._progress = threading.Condition()  # made only now, because gevent replaces locks
            atexit.register(self.flush)  # so late that it runs before the handlers are closed
        if len(self._records) < self._count_max:
            self._added += 1
            self._records.put(handle)
        else:
            self._dropped += 1
        if not self._number:
            with suppress(RuntimeError):  # Python is exiting, or the next record tries again
                self._number = _thread.start_new_thread(self._run, (self._records,))

    def _run(self, records: ThreadQueue[Callable[[], None]]) -> None:
        while True:
            record = records.get()
            if records is not self._records:  # a greenlet survives a fork
                return
            with suppress(SystemExit, KeyboardInterrupt):
                record()
                if not records and (count := self._dropped - self._dropped_known):
                    self._dropped_known += count
                    write_record(f"{self._what} dropped because a handler was slow: {count}", None)
            del record
            if records is not self._records:  # it has survived a fork during the handler
                return
            with self._progress:
                self._handled += 1
                self._progress.notify_all()


class ThreadLog(StandardLog):
    """The log of the blocking clients. Warnings have their own thread, so no flood drops them."""

    def __init__(self) -> None:
        self._warnings = _Handlers("records", RECORDS_MAX)
        self._reports = _Handlers("call reports and debug records", REPORTS_MAX)

    def forget(self) -> None:
        self._warnings.forget()
        self._reports.forget()

    def flush(self) -> None:
        self._warnings.flush()
        self._reports.flush()

    def _write(self, text: str, error: BaseException | None, is_critical: bool) -> None:
        self._warnings.add(partial(write_record, text, error))

    def _run_soon(self, function: Callable[[], None]) -> None:
        self._reports.add(function)


thread_log = ThreadLog()
atexit.register(thread_log.flush)  # runs before that of `logging`, which closes the handlers
after_fork(thread_log.forget)
