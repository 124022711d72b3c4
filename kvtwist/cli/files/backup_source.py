"""Makes sure that a backup has no two clusters to choose from."""

from __future__ import annotations

from functools import partial

from kvtwist.cli.probe import probe
from kvtwist.client import Client
from kvtwist.client.connections.cluster_choice import ambiguous
from kvtwist.core.cluster.cluster_ids import disagreement
from kvtwist.core.status.conflicts import duplicate_members
from kvtwist.errors import Unavailable
from kvtwist.wire.survey import Survey


async def require_one_cluster(client: Client) -> None:
    """Ask all addresses of a new client. With ``--cluster-id`` it sees no other cluster.

    :raises Unavailable: they lead to two clusters, or to a node and its copy.
    """
    addresses, survey = client._kv.links.named, Survey(partial(probe, client))
    if len(addresses) == 1:
        return
    await survey.ask_nodes(addresses)
    if clusters := disagreement(survey.votes()):
        raise Unavailable(ambiguous(clusters))
    if twice := next(duplicate_members(survey.answered().values()), None):
        raise Unavailable(f"{twice.text} {twice.more}")
