"""The layout of a new cluster.

Founders of all releases compute the same first map, which has a group for each partition. The
controller names the layout together with the first rise of the cluster version, and then switches
(`kvtwist.core.controller.layout`). Until then each founder refuses writes, which clients repeat. So
no program sees a cluster that works and then pauses.
"""

from __future__ import annotations

from typing import Final

from twisted.logger import Logger

from kvtwist.core.cluster.cluster_version import FIRST_VERSION, SHARED_LOG_SINCE
from kvtwist.core.cluster.groups import AUTO, EACH
from kvtwist.core.cluster.topology import Topology
from kvtwist.node.ticks import TICK_SECONDS

WAIT_TICKS: Final = round(3 / TICK_SECONDS)
"""Then the cluster serves with a log for each partition, and switches when it can. With more, a
first write could run out of a client's default timeout."""
WARNING_TICKS: Final = round(30 / TICK_SECONDS)
"""By then a new cluster has taken the ``--groups`` of its controller."""

_log = Logger(namespace="kvtwist.node")


class FirstLayout:
    """:param option: this node's ``--groups``; ``None`` if it was not given.

    :ivar wanted: what this node would write into the map as the controller; or empty.
    :ivar is_awaited: whether this node refuses writes until the log is shared.
    """

    def __init__(self, option: str | None) -> None:
        self._option = option
        self._tick = 0
        self.wanted = ""
        self.is_awaited = False

    def start(self, topology: Topology) -> None:
        """A restart may come before the layout is in the map, so the first map counts as new."""
        if topology.epoch > 1:
            return
        # Early releases never left the first map. Only clusters of later ones have host zones.
        layout = self._option or (AUTO if topology.has_host_zones else EACH)
        self.wanted = "" if layout == EACH else layout
        self.is_awaited = True
        self._look(topology, is_large=False)

    def tick(self, topology: Topology, is_large: bool) -> None:
        """:param is_large: whether `AUTO` has too much data for one log, as after a restore."""
        self._tick += 1
        if topology.cluster_version >= SHARED_LOG_SINCE:  # a controller has chosen
            self.wanted = ""
        if self.is_awaited:
            self._look(topology, is_large)
        if self._tick == WARNING_TICKS and self._option not in (None, EACH) and not topology.layout:
            _log.warn(
                "--groups={wanted} is ignored: the cluster was bootstrapped without it, and kvcli "
                "cluster set groups changes that",
                wanted=self._option,
            )

    def _look(self, topology: Topology, is_large: bool) -> None:
        layout = self.wanted if topology.cluster_version == FIRST_VERSION else topology.layout
        self.is_awaited = (
            layout not in ("", EACH)
            and not (layout == AUTO and is_large)
            and topology.origin is None
            and topology.settings.partitions > 1
            and len(topology.members) <= topology.replicas_wanted
            and not topology.is_paused
            and self._tick < WAIT_TICKS
        )
        if not self.is_awaited:
            _log.info("the new cluster accepts writes")
