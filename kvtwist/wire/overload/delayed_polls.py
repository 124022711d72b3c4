"""Lets the long polls of watches wait for admission while a node is behind.

A later poll carries more changes, so the node sends fewer answers. A poll is never refused, because
refusals can end a watch. It begins after a third of its timeout at the latest.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from kvtwist.wire import commands
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.overload.admission_control import AdmissionControl

TIMEOUT_MS_MIN: Final = 1000
"""A poll with a shorter timeout asks for a prompt answer."""


class DelayedPolls:
    """The `Watch` requests of one connection that have not begun.

    They are a caller of their own, so the connection's other requests do not queue behind them.

    :param count_max: further polls begin at once.
    :ivar size_bytes: of all these requests.
    """

    def __init__(self, seconds: Callable[[], float], count_max: int) -> None:
        self._seconds = seconds
        self._count_max = count_max
        self._by_tag: dict[bytes, tuple[float, int, Values, Callable[[], None]]] = {}
        self._queued = self.size_bytes = 0

    def add(
        self,
        admission: AdmissionControl,
        tag: bytes,
        size: int,
        arguments: Values,
        respond: Callable[[], None],
    ) -> None:
        """Call *respond* now or later. The wait is taken from ``timeout_ms`` in *arguments*."""
        timeout_ms = arguments["timeout_ms"] or commands.REQUEST_TIMEOUT_MS
        timeout_ms = min(timeout_ms, commands.REQUEST_TIMEOUT_MS_MAX)
        has_room = self._queued < self._count_max and tag not in self._by_tag
        may_wait = has_room and timeout_ms >= TIMEOUT_MS_MIN and _is_plain_poll(arguments)
        if not may_wait or admission.try_admit(self, b"Watch", arguments):
            respond()
            return
        self._by_tag[tag] = self._seconds() + timeout_ms / 1000, size, arguments, respond
        self._queued += 1
        self.size_bytes += size
        admission.wait(self, {"timeout_ms": timeout_ms}, size, partial(self._decided, tag))

    def begin(self, tag: bytes) -> None:
        """Begin the poll with this tag, if it waits."""
        if tag in self._by_tag:
            deadline, size, arguments, respond = self._by_tag.pop(tag)
            self.size_bytes -= size
            arguments["timeout_ms"] = max(1, round(1000 * (deadline - self._seconds())))
            respond()

    def begin_all(self) -> None:
        for tag in [*self._by_tag]:
            self.begin(tag)

    def forget(self, admission: AdmissionControl) -> None:
        """Drop the polls of a connection that is lost."""
        self._by_tag.clear()
        self.size_bytes = 0
        admission.forget(self)

    def _decided(self, tag: bytes, _is_admitted: bool) -> None:
        self._queued -= 1
        self.begin(tag)


def _is_plain_poll(arguments: Values) -> bool:
    """Whether a `Watch` may wait for a change, and is not that of a worker that waits for jobs."""
    is_special = arguments["consistency"] or arguments["takes_turns"]
    return bool(arguments["revisions"]) and not is_special
