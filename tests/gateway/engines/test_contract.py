"""The contract for kvtwist itself, in memory and on disk, and for gateways. In virtual time."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Client
from kvtwist.testing import SimulatedCluster
from tests.cluster import CLIENT_IP, MemoryCluster
from tests.gateway.engines.contract import Contract, Place, Test
from tests.gateway.gateways import Gateways


class DiskTests(Contract, SynchronousTestCase):
    """A cluster with disks."""

    def run_test(self, test: Test) -> None:
        with SimulatedCluster(nodes=3, groups="each") as cluster:
            cluster.run(test(_place(cluster.reactor, cluster.client(), cluster.client())))


class MemoryTests(Contract, SynchronousTestCase):
    """A cluster in memory."""

    tag = "{t}"

    def run_test(self, test: Test) -> None:
        cluster = MemoryCluster()
        cluster.found()
        place = _place(cluster.network.host(CLIENT_IP), cluster.client(), cluster.client())
        cluster.network.result_of(Deferred.fromCoroutine(test(place)))


class GatewayTests(Contract, SynchronousTestCase):
    """Two gateways in front of one engine."""

    def run_test(self, test: Test) -> None:
        gateways = Gateways(2)
        place = _place(gateways.network.host(CLIENT_IP), gateways.client(1), gateways.client(2))
        gateways.run(test(place))


def _place(reactor: Any, one: Client, two: Client) -> Place:
    return Place((one, two), lambda seconds: deferLater(reactor, seconds, lambda: None))
