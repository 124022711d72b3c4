"""Finds out which members a node in memory cannot reach.

Nodes with disks send each other node heartbeats. `NodeLiveness` notices when these are missing. A
node in memory only has its links. It looks at them every half second, and only two failed looks in
a row count. So a connection that is replaced at once is no news.
"""

from __future__ import annotations

from typing import Any, Final

from twisted.internet.task import LoopingCall

from kvtwist.core.cluster.topology import Topology
from kvtwist.node.events import NodeEvents
from kvtwist.node.membership.peers import Peers, leads_to

CHECK_SECONDS: Final = 0.5


class Reachability:
    """Reports members without a connection as silent.

    :param name: of this node.
    """

    def __init__(self, reactor: Any, name: str, peers: Peers, events: NodeEvents) -> None:
        self._name = name
        self._peers = peers
        self._events = events
        self._topology: Topology | None = None
        self._missing: set[str] = set()
        self._checking = LoopingCall(self._check)
        self._checking.clock = reactor

    def start(self, topology: Topology) -> None:
        self._topology = topology
        self._checking.start(CHECK_SECONDS, now=False)

    def stop(self) -> None:
        if self._checking.running:
            self._checking.stop()

    def _check(self) -> None:
        assert self._topology is not None
        before, self._missing = self._missing, set()
        for member in self._topology.members:
            name, is_silent = member.name, member.name in self._events.silent_members
            if name == self._name:
                continue
            if not leads_to(self._peers.control_to(member.address), name):
                self._missing.add(name)
                if name in before and not is_silent:
                    self._events.member_silent(name)
            elif is_silent:
                self._events.member_alive(name)
