"""Asks the members of a cluster for their status."""

from __future__ import annotations

from collections.abc import Iterable

from twisted.internet.defer import Deferred
from twisted.protocols import amp

from kvtwist.cli.probe import probe
from kvtwist.client import Client
from kvtwist.client.connections.cluster_choice import ambiguous
from kvtwist.client.connections.route import Mute
from kvtwist.core.address import Address
from kvtwist.core.cluster.cluster_ids import disagreement, majority
from kvtwist.core.cluster.target import Target, address_of
from kvtwist.core.cluster.topology import Member
from kvtwist.errors import NoAnswer, Unavailable
from kvtwist.wire.connection.connection import Arguments
from kvtwist.wire.survey import Survey


class _OutsideSurvey(Survey):
    """A survey by a client, which may reach fewer members than they reach of each other."""

    def __init__(self, client: Client, allows_tie: bool = False) -> None:
        super().__init__(lambda *request: Deferred.fromCoroutine(self._probe(*request)))
        self._client = client
        self._allows_tie = allows_tie
        self._mute: set[Address] = set()

    async def _probe(
        self, target: Target, command: type[amp.Command], arguments: Arguments, seconds: float
    ) -> Arguments:
        try:
            return await probe(self._client, target, command, arguments, seconds)
        except Unavailable as error:
            if isinstance(error, Mute) or isinstance(error.__cause__, NoAnswer):
                self._mute.add(address_of(target))
            raise

    async def ask_nodes(self, targets: Iterable[Target]) -> None:
        await super().ask_nodes(targets)
        failed = {address_of(at) for at, each in self.answers.items() if isinstance(each, str)}
        failed -= {*map(address_of, self.answered())}
        votes = self._client._kv.links.other_clusters()
        self.foreign = {each.address: each for each in votes if each.address in failed}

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
        again: set[str] = set()
        for member in members:
            answer = self.answers.get(member.address)
            if isinstance(answer, dict) and answer["name"] in names - {member.name}:
                again |= {member.name, answer["name"]}
            elif answer is not None and member.name in heard:
                again.add(member.name)
        asked = {each.address: each for each in members if each.name in again}
        self.answers = {asked.get(address_of(at), at): each for at, each in self.answers.items()}
        await self.ask_nodes(each for each in members if each.name in again)


def survey_of(client: Client, allows_tie: bool = False) -> Survey:
    """:param allows_tie: if no cluster has most of the addresses, take the first one."""
    return _OutsideSurvey(client, allows_tie)
