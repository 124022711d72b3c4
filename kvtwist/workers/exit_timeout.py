"""Bounds the time that a worker's exit waits for threads and ``atexit`` hooks."""

from __future__ import annotations

import atexit
import os
import threading
import time
from contextlib import suppress

from kvtwist.blocking.work import threads_left_by_handlers
from kvtwist.workers import signals


class ExitLimit:
    """Ends the process with *code* if Python's exit is not over within *seconds*.

    It does nothing to a program that has not begun to exit by then, such as a test runner.
    """

    def __init__(self, code: int, seconds: float) -> None:
        self._code = code
        self._seconds = seconds
        self._end_seconds = time.monotonic() + seconds
        self._is_exiting = False

    def start(self) -> None:
        # No public hook runs before Python waits for the threads of executors.
        if register := getattr(threading, "_register_atexit", None):
            register(self._begin_exit)
        else:
            atexit.register(self._begin_exit_late)
        threading.Thread(target=self._watch, name="kvtwist-exit", daemon=True).start()

    def _begin_exit(self) -> None:
        self._is_exiting = time.monotonic() < self._end_seconds
        if self._is_exiting:
            signals.exiting(self._code)
            atexit.register(self._wait_for_threads)  # it runs before the older hooks

    def _begin_exit_late(self) -> None:
        """Python does not run a hook that another hook has registered."""
        self._begin_exit()
        if self._is_exiting:
            self._wait_for_threads()

    def _wait_for_threads(self) -> None:
        """Wait for what handlers have started, without using up the time of the other hooks."""
        # A supervisor's SIGKILL follows the grace time, and the threads may be waiting for a hook.
        end_seconds = min(self._end_seconds, signals.grace_end_seconds())
        when = "at the end of the grace time" if end_seconds < self._end_seconds else ""
        if threads_left_by_handlers():
            self._end_seconds += self._seconds
        while (threads := threads_left_by_handlers()) and time.monotonic() < end_seconds:
            threads[0].join(end_seconds - time.monotonic())
        for thread in threads:
            self._say_cut_off(f"the thread {thread.name!r} of a handler", when)

    def _watch(self) -> None:
        while (seconds := self._end_seconds - time.monotonic()) > 0:
            time.sleep(seconds)
        if self._is_exiting or not threading.main_thread().is_alive():
            self._say_cut_off("threads or atexit hooks")
            os._exit(self._code)

    def _say_cut_off(self, what: str, when: str = "") -> None:
        """This avoids ``logging``, whose lock the hanging code may hold."""
        when = when or f"after {self._seconds:g} s"
        with suppress(OSError):
            os.write(2, f"kvtwist: the exit cuts off {what} {when}\n".encode())
