"""Asks the members of a cluster for their status."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from twisted.internet.defer import Deferred
from twisted.protocols import amp

from kvtwist.client import Client
from kvtwist.core.address import Address
from kvtwist.core.cluster.cluster_ids import disagreement, majority
from kvtwist.core.cluster.topology import Member
from kvtwist.errors import NoAnswer, Unavailable
from kvtwist.kv.sending.cluster_choice import ambiguous
from kvtwist.kv.sending.route import Mute
from kvtwist.names import Unresolved
from kvtwist.wire.commands import Ping
from kvtwist.wire.connection.connection import Arguments
from kvtwist.wire.survey import Survey


class _OutsideSurvey(Survey):
    """A survey by a client, which may reach fewer members than they reach of each other."""

    def __init__(self, client: Client, allows_tie: bool = False) -> None:
        super().__init__(lambda *request: Deferred.fromCoroutine(self._ask_patiently(*request)))
        self._client = client
        self._allows_tie = allows_tie
        self._mute: set[Address] = set()

    async def _ask_patiently(
        self, address: Address, command: type[amp.Command], arguments: Arguments, seconds: float
    ) -> Arguments:
        """A node has a second for its answer. The lookup of its name and a tunnel have the client's
        whole timeout, so that a slow way to it does not look like an outage."""
        try:
            with suppress(Unresolved):
                return await self._client.ask(address, command, arguments, seconds)
            await self._client.ask(address, Ping, {})
            return await self._client.ask(address, command, arguments, seconds)
        except Unavailable as error:
            if isinstance(error, Mute) or isinstance(error.__cause__, NoAnswer):
                self._mute.add(address)
            raise

    async def ask_nodes(self, addresses: Iterable[Address]) -> None:
        await super().ask_nodes(addresses)
        votes = self._client._kv.links.other_clusters()
        self.foreign = {
            each.address: each for each in votes if isinstance(self.answers.get(each.address), str)
        }

    def _not_reached(self) -> set[str]:
        """The members that run, by what the others say, and whose ports this client misses."""
        assert self.partition_map is not None
        mute = {each.name for each in self.partition_map.members if each.address in self._mute}
        return self.heard_by_others() - mute

    async def ask_replicas(self, members: Iterable[Member], first: int, count: int | None) -> None:
        members = [*members]
        await super().ask_replicas(members, first, count)
        if not self._not_reached():
            return
        # A member that has just lost power is not silent yet, so ask the others once more.
        await self.ask_nodes([at for at, each in self.answers.items() if isinstance(each, dict)])
        self.out_of_reach = self._not_reached() & {each.name for each in members}

    async def ask_status(self, addresses: Iterable[Address]) -> None:
        """With the map, the client finds other ways to the members. So ask again for those whose
        address has failed, or has led to another member."""
        await super().ask_status(addresses)
        if self.partition_map is None:
            return
        if not (self._allows_tie or majority(self.votes())):
            raise Unavailable(ambiguous(disagreement(self.votes())))
        heard, members = self._not_reached(), self.partition_map.members
        names = {each.name for each in members}
        again = [
            each.address
            for each in members
            if (answer := self.answers.get(each.address)) is not None
            and (
                each.name in heard
                or (isinstance(answer, dict) and answer["name"] in names - {each.name})
            )
        ]
        displaced = [self.answers[each] for each in again]
        moved = {each["name"] for each in displaced if isinstance(each, dict)}
        await self.ask_nodes(
            each.address for each in members if each.address in again or each.name in moved
        )


def survey_of(client: Client, allows_tie: bool = False) -> Survey:
    """:param allows_tie: if no cluster has most of the addresses, take the first one."""
    return _OutsideSurvey(client, allows_tie)
