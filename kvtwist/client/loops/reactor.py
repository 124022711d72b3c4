"""Runs a client on an asyncio event loop."""

from __future__ import annotations

from asyncio import AbstractEventLoop
from contextvars import Context
from typing import Any

from twisted.internet.asyncioreactor import AsyncioSelectorReactor

from kvtwist.client.loops.selector_thread import with_readers
from kvtwist.runtime.real_clock import real_seconds


class LoopReactor(AsyncioSelectorReactor):
    """A reactor on an event loop that belongs to the program.

    It is neither installed nor started. A started reactor would take the program's signals, and
    stop its event loop. Each client has its own.
    """

    def __init__(self, loop: AbstractEventLoop) -> None:
        super().__init__(with_readers(loop))
        self.loop = loop
        self.seconds = real_seconds

    def installWaker(self) -> None:
        """Only a started reactor needs one."""


class DetachedReactor(LoopReactor):
    """A `LoopReactor` whose sockets and timers have no context variables.

    asyncio gives them those of whichever call has registered them. A lock's renewals would then
    reach ``on_call`` as children of an unrelated span.
    """

    def addReader(self, reader: Any) -> None:  # noqa: N802
        Context().run(super().addReader, reader)

    def addWriter(self, writer: Any) -> None:  # noqa: N802
        Context().run(super().addWriter, writer)

    def callLater(self, *arguments: Any, **keywords: Any) -> Any:
        return Context().run(super().callLater, *arguments, **keywords)
