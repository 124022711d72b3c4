"""The guarantee "Recent reads" of 0.10.0: other kinds of nodes read linearizably instead."""

from kvtwist.blocking import Client
from tests.releases.promises.tools import HANG_SECONDS, equal


def each_kind_of_node_answers(servers):
    for peers in (servers.peers, servers.gateway, servers.node("--memory")):
        with Client(peers, timeout_seconds=HANG_SECONDS) as kv:
            for value in (b"old", b"new"):
                kv.put("recent", value)
                equal(kv.get("recent", consistency="recent").value, value)
