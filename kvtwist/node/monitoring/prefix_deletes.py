"""Answers `NotePrefixDelete`: the events and the log say who deletes which prefix."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any, Final

from twisted.logger import Logger

from kvtwist.core.timeline.callers import prefix_delete_text
from kvtwist.node.events import DETAIL_CHARACTERS_MAX, NodeEvents
from kvtwist.wire.connection.connection import Arguments, Connection

WINDOW_SECONDS: Final = 60.0
DELETES_MAX: Final = 60
"""The most deletes of one caller in a window. So a busy program hides nobody else's."""
REPEATS_MAX: Final = 3
"""The most deletes of one prefix in a window. So a caller's routine does not hide its mistake."""
CALLERS_MAX: Final = 10
"""In a window. All further ones share one allowance."""

_log = Logger(namespace="kvtwist.node")


class PrefixDeletes:
    """The responder.

    :param hosts: of all connections to this node.
    :param seconds: a monotonic clock.
    """

    def __init__(
        self, events: NodeEvents, hosts: Mapping[Connection, str], seconds: Callable[[], float]
    ) -> None:
        self._events = events
        self._hosts = hosts
        self._seconds = seconds
        self._window_end_seconds = 0.0
        self._stages: dict[tuple[str, str] | None, Counter[object]] = {}

    def respond(self, connection: Connection, arguments: Arguments) -> Arguments:
        prefix, deleted = arguments["prefix"], arguments["deleted"]
        connection.principal.writing.check_some(prefix)
        who = str(connection.principal) if connection.certificate else "a client"
        address = self._hosts.get(connection, "")
        stage = "began" if deleted is None else "ended"
        counts, repeat = self._counts_of((who, address)), (stage, hash(prefix))
        if counts[repeat] >= REPEATS_MAX:
            return {}
        count = counts[stage] = counts[stage] + 1
        if count == DELETES_MAX + 1 and stage == "began":
            stage = "more"
        elif count > DELETES_MAX:
            return {}
        counts[repeat] += 1
        text = prefix[:DETAIL_CHARACTERS_MAX].decode(errors="backslashreplace")
        text += "..." * (len(prefix) > DETAIL_CHARACTERS_MAX)
        fields: dict[str, Any] = {"who": who, "address": address, "prefix": text, "stage": stage}
        fields["keys"] = deleted or 0
        self._events.add("prefix_delete", **fields)
        _log.info("{text}", text=prefix_delete_text(**fields))
        return {}

    def _counts_of(self, caller: tuple[str, str]) -> Counter[object]:
        now_seconds = self._seconds()
        if not self._stages or now_seconds >= self._window_end_seconds:
            self._window_end_seconds = now_seconds + WINDOW_SECONDS
            self._stages.clear()
        has_own = caller in self._stages or len(self._stages) < CALLERS_MAX
        return self._stages.setdefault(caller if has_own else None, Counter())
