"""The paths of a node's HTTP port."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from twisted.internet.defer import Deferred

from kvtwist.core.address import Address
from kvtwist.core.status.metrics import Metric
from kvtwist.web.metrics import metrics_reply
from kvtwist.web.page import page
from kvtwist.web.server import GetResource, HttpPort, Reply, as_json, html, readiness
from kvtwist.web.source import ClusterSource
from kvtwist.web.watcher import Watcher
from kvtwist.wire.survey import Ask


def node_port(
    reactor: Any,
    name: str,
    address: Address,
    ask: Ask,
    members: Callable[[], tuple[Address, ...]],
    wall_seconds: Callable[[], float],
    trouble: Callable[[], str],
    status: Callable[[], Deferred[dict[str, Any]]],
    metrics: Callable[[], Iterable[Metric]],
) -> HttpPort:
    """Health and metrics are served to everybody, the dashboard only to this machine."""
    facts = {"title": f"Seen by {name}", "from": name}
    watcher = Watcher(reactor, ClusterSource(reactor, ask, members), wall_seconds, facts)
    for_all = {
        "/health/live": GetResource(lambda: Reply("this node works\n")),
        "/health/ready": GetResource(lambda: readiness(trouble())),
        "/metrics": GetResource(lambda: metrics_reply(metrics())),
    }
    for_this_machine = {
        "/": GetResource(lambda: html(page())),
        "/events": watcher.viewers,
        "/status.json": GetResource(lambda: status().addCallback(as_json)),
    }
    return HttpPort(reactor, address, for_all, for_this_machine, watcher.stop)
