"""The private interface through which a circuit breaker sees its client."""

from __future__ import annotations

from collections.abc import Hashable
from typing import Final

from twisted.internet.defer import Deferred

from kvtwist.client.kv.kv import KV
from kvtwist.client.log import Log
from kvtwist.errors import KvtwistError

UNKNOWN_PARTITION: Final = -1
"""Stands for all partitions until the client has a map."""


class ClientState:
    """A client's clock, partitions and log, and the refusals of its nodes. It sends no request."""

    __slots__ = ("_kv",)

    def __init__(self, kv: KV) -> None:
        self._kv = kv

    @property
    def identity(self) -> Hashable:
        """Equal for all clients that share their connections and their prefix."""
        return self._kv.links, self._kv.prefix

    @property
    def timeout_seconds(self) -> float:
        return self._kv.timeout_seconds

    @property
    def is_closed(self) -> bool:
        return self._kv.links.is_stopped

    @property
    def log(self) -> Log:
        return self._kv.links.log

    def seconds(self) -> float:
        return self._kv.seconds()

    def pause(self, seconds: float) -> Deferred[None]:
        """Fires after *seconds*, or earlier if the client is closed."""
        return self._kv.links.pause(seconds)

    def partitions(self) -> set[int]:
        return {*range(len(self._kv.runner.leaders.partitions))} or {UNKNOWN_PARTITION}

    def partition_of(self, key: bytes) -> int:
        leaders = self._kv.runner.leaders
        if not leaders.partitions:
            return UNKNOWN_PARTITION
        return leaders.locate(self._kv.prefix + key).number

    def refusals(self) -> dict[str, str]:
        """Return a text for each `HelloRefused.reason` that keeps the client from its cluster.

        The result is empty while it reaches a member, or at most half of the addresses refuse.
        """
        links = self._kv.links.dialled()
        refusing = [each for each in links if each.refusal_reason]
        if 2 * len(refusing) <= len(links) or self._kv.links.reaches_a_member:
            return {}
        return {each.refusal_reason: f"{each.address}: {each.problem}" for each in refusing}

    def mark(self, error: KvtwistError) -> KvtwistError:
        """Note in *error* which cluster it comes from, as the client does in its own errors."""
        return self._kv.links.mark(error)
