"""Starts the Lua process when it is needed, and gives it one task at a time."""

from __future__ import annotations

import os
import signal
import sys
from collections import deque
from contextlib import suppress
from typing import Any, Final

from twisted.internet.defer import Deferred, succeed
from twisted.internet.error import ProcessExitedAlready
from twisted.internet.protocol import ProcessProtocol
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvtwist.errors import Unavailable
from kvtwist.proxies.redis.commands.arguments import Databases
from kvtwist.proxies.redis.lua.messages import MESSAGE_BYTES_MAX, stopped
from kvtwist.proxies.redis.resp import Parser, Request, encode

STUCK_SECONDS: Final = 10.0
"""Beyond a script's processor time. Then the process is frozen or starved, and is replaced."""

_log = Logger(namespace="kvtwist.redis")


class LuaProcess(ProcessProtocol):
    """It has no state between tasks, so a new one can take its place at any time."""

    transport: Any = None

    def __init__(
        self, reactor: Any, databases: Databases, seconds_max: float, bytes_max: int
    ) -> None:
        self._reactor = reactor
        self._seconds_max = seconds_max
        settings = (databases.prefix.hex(), databases.total, seconds_max, bytes_max)
        # -P: a file in the current directory must not replace a module.
        self._command = [sys.executable, "-P", "-m", "kvtwist.proxies.redis.lua.worker"]
        self._command += map(str, settings)
        self._parser = Parser(MESSAGE_BYTES_MAX)
        self._waiting: deque[tuple[Request, Deferred[Request]]] = deque()
        self._running: Deferred[Request] | None = None
        self._watchdog: Any = None
        self._ended: Deferred[None] | None = None

    def ask(self, task: Request) -> Deferred[Request]:
        """The result can be cancelled."""
        outcome: Deferred[Request] = Deferred()
        self._waiting.append((task, outcome))
        self._go_on()
        return outcome

    def stop(self) -> Deferred[None]:
        """Call it when no task is wanted any more."""
        if self.transport is None:
            return succeed(None)
        self._ended = Deferred()
        self._kill()
        return self._ended

    def outReceived(self, data: bytes) -> None:
        self._parser.feed(data)
        if words := self._parser.next():
            self._finish(words)

    def errReceived(self, data: bytes) -> None:
        _log.error("the Lua process says: {text}", text=data.decode(errors="replace").strip())

    def processEnded(self, reason: Failure) -> None:
        self.transport, self._parser = None, Parser(MESSAGE_BYTES_MAX)
        number = getattr(reason.value, "signal", None)
        if number in (signal.SIGSEGV, signal.SIGBUS, signal.SIGABRT):
            self._finish(stopped("the script has crashed Lua, perhaps with a very long pattern"))
        elif number == signal.SIGPROF:
            limit = f"--script-seconds-max={self._seconds_max:g}"
            self._finish(stopped(f"the script has run for longer than {limit}"))
        else:
            self._finish(Failure(Unavailable("the Lua process has ended during the script")))
        if self._ended is not None:
            self._ended.callback(None)

    def _go_on(self) -> None:
        while self._waiting and self._running is None:
            task, outcome = self._waiting.popleft()
            if outcome.called:
                continue
            try:
                if self.transport is None:
                    self._reactor.spawnProcess(self, sys.executable, self._command, env=os.environ)
            except OSError as error:
                outcome.errback(Unavailable(f"the Lua process cannot start: {error.strerror}"))
                continue
            self._running = outcome
            self._watchdog = self._reactor.callLater(self._seconds_max + STUCK_SECONDS, self._kill)
            self.transport.write(encode([*task]))

    def _finish(self, result: Request | Failure) -> None:
        outcome, self._running = self._running, None
        if outcome is not None:
            if self._watchdog.active():
                self._watchdog.cancel()
            self._go_on()
            if not outcome.called:
                outcome.callback(result)

    def _kill(self) -> None:
        with suppress(ProcessExitedAlready):
            self.transport.signalProcess("KILL")
