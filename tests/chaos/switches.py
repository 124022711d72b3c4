"""Switches the layout during a run: from a Raft group for each partition to one for all, and back.

The next switch is asked for a few seconds after the last one is done. The cluster begins it only
while all members are well, and it takes a moment. So faults wait a little to hit one.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from random import Random
from typing import Any

from twisted.internet.task import deferLater

from kvtwist.client.client import Client
from kvtwist.core.cluster.groups import EACH, ONE, SEAL, SHARED
from kvtwist.core.cluster.topology import Topology
from kvtwist.errors import KvtwistError
from tests.chaos.moves import Moves

_LOOK_SECONDS = 0.1
_PAUSE_SECONDS = (0.5, 3.0)
_AIM_SECONDS_MAX = 4.0
_HIT_SECONDS = (0.0, 0.5)
"""After the seal is seen. So faults hit each step, and the first elections of the new groups."""


class Switches:
    """The switches of a run.

    :param control: sends the requests.
    :param say: called with each switch that is done.

    :ivar done: how many switches were done between `begin` and `end`.
    :ivar cancelled: how many the cluster began and gave up in that time.
    """

    def __init__(
        self,
        reactor: Any,
        moves: Moves,
        control: Client,
        say: Callable[[str], None],
        random: Random,
    ) -> None:
        self._reactor = reactor
        self._moves = moves
        self._control = control
        self._say = say
        self._random = random
        self._is_over = self._is_sealed = False
        self._layout = EACH
        self._seals_before = 0
        self.done = self.cancelled = 0

    async def begin(self, layout: str) -> None:
        """Wait until the cluster has the version for switches, and *layout*."""
        while (latest := await self._moves.look()) is None or not _has(latest, layout):
            await self._ask(latest, layout)
        self._layout, self._seals_before = layout, _ended_seals(latest)

    async def run(self) -> None:
        """Switch until `end` is called. The last switch may still be due then."""
        while not self._is_over:
            await self._switch(EACH if self._layout == ONE else ONE)
            await self._pause(self._random.uniform(*_PAUSE_SECONDS))

    async def aim(self) -> None:
        """Wait a while for a switch to begin. The first one is left alone."""
        end = self._reactor.seconds() + _AIM_SECONDS_MAX
        while self._reactor.seconds() < end:
            if self._is_sealed and self.done:
                await self._pause(self._random.uniform(*_HIT_SECONDS))
                return
            await self._pause(_LOOK_SECONDS / 4)

    def end(self) -> None:
        """Ask for no more switches, and count no more."""
        self._is_over = True

    async def _switch(self, layout: str) -> None:
        while not self._is_over:
            latest = await self._moves.look()
            self._is_sealed = latest is not None and bool(latest.seal)
            # A node that has just started may be the only one to answer, with an earlier map.
            if latest is not None and (seals := self._new_seals(latest)) > 0:
                is_done = _has(latest, layout)
                self.cancelled += seals - is_done
                if is_done:
                    self._layout, self.done = layout, self.done + 1
                    self._say(f"done: switch to {layout}")
                    return
                self._say(f"cancelled: switch to {layout}")
            await self._ask(latest, layout)

    def _new_seals(self, latest: Topology) -> int:
        return _ended_seals(latest) - self._seals_before - self.done - self.cancelled

    async def _ask(self, latest: Topology | None, layout: str) -> None:
        if latest is not None and latest.layout != layout and not self._is_over:
            with suppress(KvtwistError):  # the caller asks again
                await self._control.change_map("set", "groups", layout)
        await self._pause(_LOOK_SECONDS)

    async def _pause(self, seconds: float) -> None:
        await deferLater(self._reactor, seconds, lambda: None)


def _has(topology: Topology, layout: str) -> bool:
    return topology.layout == layout and topology.is_shared == (layout == ONE)


def _ended_seals(topology: Topology) -> int:
    """The generation after a seal is the next multiple of ``SEAL + 1``, whatever was decided."""
    return topology.groups[SHARED].generation // (SEAL + 1)
