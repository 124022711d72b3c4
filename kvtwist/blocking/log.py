"""Keeps the handlers of ``logging`` away from the I/O thread.

There, one that blocks would cost all clients their locks. One that calls a client would hold its
own lock while it waits for the I/O thread, which waits for that lock.
"""

from __future__ import annotations

import _thread
import atexit
import queue
import sys
import threading
from contextlib import suppress
from typing import Final

from kvtwist.forks import after_fork, notice_fork
from kvtwist.recipes.log import StandardLog, write_record

RECORDS_MAX: Final = 1000
FLUSH_SECONDS: Final = 1.0


class ThreadLog(StandardLog):
    """Has a thread from its first record on. Only the I/O thread writes to it."""

    def __init__(self) -> None:
        self.forget()

    def forget(self) -> None:
        """The parent of a new process writes its own records."""
        self._records: queue.Queue[tuple[str, BaseException | None]] | None = None
        self._number = self._writer = self._dropped = self._dropped_known = 0

    def flush(self) -> None:
        """Wait until the handlers have all records, but not for one that hangs."""
        if sys.is_finalizing():
            return
        notice_fork()
        records = self._records
        if records is not None and threading.get_ident() not in (self._number, self._writer):
            with records.all_tasks_done:
                records.all_tasks_done.wait_for(lambda: not records.unfinished_tasks, FLUSH_SECONDS)

    def _write(self, text: str, error: BaseException | None, is_critical: bool) -> None:
        if self._records is None:
            self._records, self._writer = queue.Queue(RECORDS_MAX), threading.get_ident()
        try:
            self._records.put_nowait((text, error))
        except queue.Full:
            self._dropped += 1
        if not self._number:
            with suppress(RuntimeError):  # Python is exiting, or the next record tries again
                self._number = _thread.start_new_thread(self._run, (self._records,))

    def _run(self, records: queue.Queue[tuple[str, BaseException | None]]) -> None:
        while True:
            record = records.get()
            if records is not self._records:  # a greenlet survives a fork
                return
            with suppress(SystemExit):
                write_record(*record)
                if records.empty() and (count := self._dropped - self._dropped_known):
                    self._dropped_known += count
                    write_record(f"records dropped because a handler was slow: {count}", None)
            del record
            records.task_done()


thread_log = ThreadLog()
atexit.register(thread_log.flush)  # runs before that of `logging`, which closes the handlers
after_fork(thread_log.forget)
