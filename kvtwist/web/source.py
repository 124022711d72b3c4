"""Asks the nodes of a cluster for what the page shows."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from twisted.internet.defer import Deferred

from kvtwist.core.address import Address
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.cluster.target import Target
from kvtwist.core.events import Event
from kvtwist.core.status.dashboard_messages import ClusterView, view_of
from kvtwist.core.status.rates import RequestRates
from kvtwist.wire.event_reader import EventReader
from kvtwist.wire.survey import Ask, Survey


class ClusterSource:
    """A cluster whose nodes answer over the network.

    :param addresses: some nodes of the cluster. Each look begins with them. If none has a map, it
        goes on with the last map that was seen.
    :param known_states: what is known about nodes that do not answer, by name: for example
        "frozen". Otherwise they are "silent".
    """

    def __init__(
        self,
        reactor: Any,
        ask: Ask,
        addresses: Callable[[], Sequence[Address]],
        known_states: Callable[[], Mapping[str, str]] = dict,
    ) -> None:
        self._reactor = reactor
        self._ask = ask
        self._addresses = addresses
        self._known_states = known_states
        self._rates = RequestRates()
        self._map: PartitionMap | None = None
        self._reader: EventReader | None = None
        self._followed: set[Target] = set()

    def look(self) -> Deferred[ClusterView]:
        """Ask all nodes how they are."""
        return Deferred.fromCoroutine(self._look())

    async def _look(self) -> ClusterView:
        survey = Survey(self._ask, with_syncs=True)
        await survey.ask_everything(self._addresses())
        if survey.partition_map is None and self._map is not None:
            known = (each.address for each in self._map.members)
            await survey.ask_everything([each for each in known if each not in survey.answers])
        self._map = survey.partition_map = survey.partition_map or self._map
        if self._map is not None:
            self._follow_all(self._map.members)
        rates = self._rates.update(self._reactor.seconds(), survey.by_name())
        return view_of(survey, self._known_states(), rates=rates)

    def follow(self, on_event: Callable[[Event], None]) -> Callable[[], None]:
        """Have *on_event* called with the events of all nodes: first those that they still know,
        then each new one. Their times are those of the reactor. Returns a function that ends it.
        """
        self._reader = EventReader(self._reactor, self._ask, on_event)
        self._followed = set()
        self._follow_all(self._addresses())
        return self._reader.stop

    def _follow_all(self, targets: Sequence[Target]) -> None:
        """Get the events of these nodes, too: a member may have joined or moved."""
        if self._reader is not None and not self._followed.issuperset(targets):
            self._followed = {*targets}
            self._reader.start(targets)
