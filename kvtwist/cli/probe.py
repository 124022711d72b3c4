"""Asks one node, with separate time limits for the network and for the node."""

from __future__ import annotations

from twisted.internet.defer import Deferred
from twisted.protocols import amp

from kvtwist.client import Client
from kvtwist.core.cluster.target import Target
from kvtwist.wire.connection.connection import Arguments


def probe(
    client: Client, target: Target, command: type[amp.Command], arguments: Arguments, seconds: float
) -> Deferred[Arguments]:
    """Ask a node that may be frozen. It has *seconds* for its own work. The way to it has the
    client's timeout, so that a slow network does not look like an outage."""
    ready = Deferred.fromCoroutine(client._kv.prepare_probe(target, seconds))
    return ready.addCallback(lambda timeout: client.ask(target, command, arguments, timeout))
