"""Reports how a node has come to its cluster, and which of its options have no effect there."""

from __future__ import annotations

from typing import Final

from twisted.logger import Logger

from kvtwist import __version__
from kvtwist.core.cluster.topology import PARTITIONS_DEFAULT, REPLICAS_DEFAULT, Topology
from kvtwist.node.config import NodeConfig
from kvtwist.node.events import NodeEvents
from kvtwist.node.membership.cluster import Cluster

_VERBS: Final = {
    "back": "is back in",
    "empty": "rejoined, with empty memory,",
    "founded": "bootstrapped",
    "joined": "joined",
}

_log = Logger(namespace="kvtwist.node")


class Arrival:
    """Make it before the cluster is founded."""

    def __init__(self, cluster: Cluster, config: NodeConfig, events: NodeEvents) -> None:
        self._cluster = cluster
        self._config = config
        self._events = events
        self._is_back = cluster.saved is not None
        self._was_rolled_back = bool(cluster.rolled_back)

    def report(self, topology: Topology) -> None:
        """In the log, and as the event ``started``."""
        me, how = self._cluster.me.name, self._how(topology)
        _log.info(
            "{me} {verb} cluster {id} of {names}",
            me=me,
            verb=_VERBS[how],
            id=topology.cluster_id[:8],
            names=", ".join(member.name for member in topology.members),
        )
        if unknown := self._cluster.unknown_peers:
            _log.warn(
                "{me} has the data of cluster {id} in {place}, and knows no member at {addresses} "
                "(--peers). This is right if members have moved. To create a new cluster, start it "
                "with another --data-dir",
                me=me,
                id=topology.cluster_id[:8],
                place=str(self._config.data_dir or "memory"),
                addresses=",".join(map(str, unknown)),
            )
        more = {"rolled_back": True} if self._was_rolled_back else {}
        self._events.add("started", version=__version__, how=how, **more)

    def warn_of_options(self, topology: Topology) -> None:
        """A gateway has none of these options."""
        me = self._cluster.me
        has_peers = self._config.peers or self._is_back or self._was_rolled_back
        if not (has_peers or me.address.is_loopback):
            _log.warn(
                "{me} has no --peers, so it is a cluster of its own. To add it to another one, "
                "start it with --peers and an empty --data-dir",
                me=me.name,
            )
        for option, default, remedy in (
            ("partitions", PARTITIONS_DEFAULT, "that cannot change"),
            ("replicas", REPLICAS_DEFAULT, "kvcli cluster set replicas changes that"),
        ):
            wanted = getattr(self._config.settings, option)
            actual = getattr(topology.bootstrap_record.settings, option)
            if wanted not in (default, actual):
                _log.warn(
                    "--{option}={wanted} is ignored: the cluster was bootstrapped with {actual}, "
                    "and {remedy}",
                    option=option,
                    wanted=wanted,
                    actual=actual,
                    remedy=remedy,
                )

    def _how(self, topology: Topology) -> str:
        """See `kvtwist.core.events`."""
        if self._is_back:
            return "back"
        identity = self._cluster.me.identity
        if any(member.identity == identity for member in topology.bootstrap_record.members):
            return "founded"
        # No node can join a cluster in memory. But a member gets a new identity at each start.
        return "joined" if topology.settings.durable else "empty"
