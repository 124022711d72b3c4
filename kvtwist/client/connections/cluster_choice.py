"""Chooses the cluster of a new client: that of most of the nodes that answer.

A host that has come back empty may be a cluster of its own, and may answer first. So the client
waits until the missing answers cannot change the result, but at most `WAIT_SECONDS` and the
transit time.

A client that replaces another one knows more (`Links.former_id`). It takes another cluster than the
former one only if most of the user's addresses answer for it. A silent address counts against it.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Final

from kvtwist.client.connections.distance import transit_seconds
from kvtwist.client.connections.links import Links, log_if_bug
from kvtwist.core.cluster.cluster_ids import Vote, disagreement, majority
from kvtwist.errors import NotSent
from kvtwist.wire import commands
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.link.link import Link

WAIT_SECONDS: Final = 0.5
"""How long the client waits for votes after the first answer. With a shorter wait, a fast node of
the wrong cluster can win."""


class ClusterChoice:
    """Finds a link for the requests that need no partition map.

    :param earliest_deadline: of the calls that wait for the map.
    """

    def __init__(self, links: Links, earliest_deadline: Callable[[], float]) -> None:
        self._links = links
        self._earliest_deadline = earliest_deadline
        self._reported = ""

    async def any_link(
        self, seconds: float, failed: Link | None = None, deadline: float = inf
    ) -> Link:
        """Return a connected link as `Links.any_link` does, but never to an outvoted cluster.

        If the cluster is still to be chosen, the nodes vote and the majority wins. A client that
        replaces another client has a stricter rule (`_former_or_successor`).

        :raises NotSent: also when no cluster has a majority. The error names all clusters.
        """
        links = self._links
        link = await links.any_link(seconds, failed)
        # No vote is needed if the cluster is known, the user has named it, or there is only one
        # address.
        if links.cluster_id or links.expected_id or len(links.dialled()) == 1:
            return link
        votes = await self._collect_votes(deadline)
        chosen, clusters = majority(votes), disagreement(votes)
        if links.former_id:
            chosen = self._former_or_successor(votes)
        # `clusters` describes the disagreement, and is empty if all nodes agree.
        if clusters and not chosen:
            raise NotSent(ambiguous(clusters))
        # Each retry votes again, so log the same disagreement only once.
        if clusters and clusters != self._reported:
            self._reported = clusters
            links.log.report("the addresses", f"lead to {clusters}: this client uses {chosen[:8]}")
        agreeing = [links.link_to(each.address) for each in votes if each.cluster_id == chosen]
        # If no node has a cluster yet, there are no votes, and any link will do.
        return link if link in agreeing or not agreeing else links.draw(agreeing)

    def _former_or_successor(self, votes: list[Vote]) -> str:
        """:raises NotSent: when neither answers."""
        named, former_id = {*self._links.named}, self._links.former_id
        named_votes = [each for each in votes if each.address in named]
        if chosen := majority(named_votes, missing=len(named) - len(named_votes)):
            return chosen
        if any(each.cluster_id == former_id for each in votes):
            return former_id
        raise NotSent(
            f"no node of cluster {former_id[:8]} answers, and no other cluster answers at most of "
            "the addresses: check the nodes, or restart this program after a restore"
        )

    async def _collect_votes(self, deadline: float) -> list[Vote]:
        links, ballot = self._links, _Ballot(self._links)
        began = links.timeouts.seconds()
        wait_seconds = WAIT_SECONDS + transit_seconds(*links.connected_links())
        while not links.is_stopped:
            votes, missing = ballot.count()
            # A call spends at most half of its time on the vote. With more, it could not finish
            # afterwards. With less, a call with a short timeout would decide on fewer votes.
            share_seconds = (min(deadline, self._earliest_deadline()) - began) / 2
            left_seconds = began + min(wait_seconds, share_seconds) - links.timeouts.seconds()
            if not missing or majority(votes, missing) or left_seconds < 0.001:
                return votes
            await links.when_changed(left_seconds)
        raise NotSent(links.why_stopped)


def ambiguous(clusters: str) -> str:
    """The error message for a `disagreement`."""
    return (
        f"the addresses lead to {clusters}: correct --peers of the nodes or of this client, or "
        "name one with --cluster-id (cluster_id= in a program)"
    )


class _Ballot:
    """A node votes with its handshake. If it had no cluster then, it is asked once more."""

    def __init__(self, links: Links) -> None:
        self._links = links
        self._asked: dict[tuple[Link, str], str | None] = {}  # ``None`` until the answer

    def count(self) -> tuple[list[Vote], int]:
        """The votes, and how many may still come."""
        votes, missing = [], 0
        usable = self._links.connected_links()
        for link in self._links.dialled():
            if (theirs := link.handshake) is None or link not in usable:
                missing += link.is_first_attempt or link.is_resolving
            elif cluster_id := theirs.cluster_id or self._ask(link, theirs.identity):
                votes.append(Vote(link.address, theirs.identity, cluster_id))
            else:
                missing += cluster_id is None
        return votes, missing

    def _ask(self, link: Link, identity: str) -> str | None:
        def ended(answer: Values | None) -> None:
            self._asked[link, identity] = answer["cluster_id"] if answer else ""
            self._links.notify()

        if (link, identity) not in self._asked:
            self._asked[link, identity] = None
            seconds = WAIT_SECONDS + transit_seconds(link)
            link.call(commands.Status, {}, seconds).addErrback(log_if_bug).addCallback(ended)
        return self._asked[link, identity]
