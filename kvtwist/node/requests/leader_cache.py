"""Which member leads each partition, as far as this node knows.

A node that has a replica of the partition asks the replica. Any other node remembers what other
nodes have answered, and starts with the owner, which is the leader most of the time.

A silent node gets no requests. It may be frozen. Then the requests would wait in its socket, and
it is unknown whether it carries them out later. Another node becomes the leader soon.
"""

from __future__ import annotations

from collections.abc import Callable, Container

from kvtwist.core.cluster.topology import Member, Topology
from kvtwist.node.partitions.interface import Partitions


class LeaderCache:
    """The leaders that one node knows or guesses.

    :param me: the name of this node.
    :param is_alive: whether this node has heard from a member recently.
    """

    def __init__(
        self, me: str, topology: Topology, partitions: Partitions, is_alive: Callable[[str], bool]
    ) -> None:
        self._is_alive = is_alive
        self._me = me
        self._topology = topology
        self._partitions = partitions
        self._reported: dict[int, str] = {}

    def leader_of(self, number: int, excluded: Container[str] = ()) -> Member | None:
        """The member to ask about partition *number*; ``None`` if no leader is known.

        :param excluded: members that cannot be reached, or have answered that they do not lead.
        """
        name = self._partitions.leader(number)
        if name is None:
            name = self._guess(number, excluded)
        elif name in excluded or not self._is_alive(name or self._me):
            return None  # this node will soon know another leader
        return self._topology.member(name) if name else None

    def relay_for(self, number: int, excluded: Container[str]) -> Member | None:
        """Another member that may know and reach the leader of partition *number*."""
        for each in (*self._topology.replicas(number), *self._topology.members):
            if each.name != self._me and each.name not in excluded and self._is_alive(each.name):
                return each
        return None

    def learn(self, number: int, name: str) -> None:
        """Another node has answered that *name* leads the partition. Any member can: the other node
        may have a later map."""
        if any(name == each.name for each in self._topology.members):
            self._reported[number] = name
        else:
            self._reported.pop(number, None)

    def _guess(self, number: int, excluded: Container[str]) -> str:
        is_alive, reported = self._is_alive, self._reported.get(number)
        if reported not in (None, self._me) and reported not in excluded and is_alive(reported):
            return reported
        names = [each.name for each in self._topology.replicas(number)]
        # This node comes last. It has no running replica, but can say why.
        names.sort(key=lambda name: name == self._me)
        return next((name for name in names if name not in excluded and is_alive(name)), "")
