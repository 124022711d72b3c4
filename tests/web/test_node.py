"""The HTTP port of a node: when a load balancer should use the node."""

from __future__ import annotations

import gc
import json
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.protocol import ClientFactory, Protocol
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.address import LOOPBACK, Address
from kvtwist.core.status.status import status_object
from kvtwist.errors import DiskFull
from kvtwist.testing.garbage import collect_quietly
from kvtwist.wire.commands import Status
from kvtwist.wire.survey import Survey
from tests.cluster import CLIENT_IP, MemoryCluster, ip_of
from tests.durable import DurableCase, DurableCluster
from tests.inside import asker_of

HTTP_PORT = 8101
NOTICED_SECONDS = 2.0
"""A change is visible within this time."""


class Request(Protocol):
    """Sends a request and collects the answer."""

    transport: Any

    def __init__(self, path: str) -> None:
        self.data = b""
        self._path = path

    def connectionMade(self) -> None:
        self.transport.write(f"GET {self._path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())

    def dataReceived(self, data: bytes) -> None:
        self.data += data


def get(
    cluster: MemoryCluster, number: int, path: str, client_ip: str = CLIENT_IP
) -> tuple[int, str]:
    """Ask a node. Returns the status and the body."""
    request = Request(path)
    factory = ClientFactory.forProtocol(lambda: request)
    cluster.network.host(client_ip).connectTCP(ip_of(number), HTTP_PORT, factory)
    for _ in range(100):
        cluster.run(0.01)
        if request.data:
            head, _, body = request.data.decode().partition("\r\n\r\n")
            return int(head.split()[1]), body
    raise AssertionError("no answer")


class ReadinessTests(SynchronousTestCase):
    """Three nodes with HTTP ports."""

    def setUp(self) -> None:
        self.cluster = DurableCluster(3, 4)

    def start(self, *numbers: int) -> None:
        for number in numbers:
            self.cluster.start_node(number, http=Address(ip_of(number), HTTP_PORT))

    def found(self) -> None:
        self.start(1, 2, 3)
        self.cluster.run(NOTICED_SECONDS)

    def ready(self, number: int = 1) -> tuple[int, str]:
        return get(self.cluster, number, "/health/ready")

    def test_not_founded(self) -> None:
        """A node is not ready before its cluster is founded."""
        self.start(1, 2)
        self.cluster.run(NOTICED_SECONDS)
        status, why = self.ready()
        self.assertEqual(status, 503)
        self.assertIn("not bootstrapped yet: node-1 waits for 10.0.0.3:8001", why)
        self.assertEqual(get(self.cluster, 1, "/health/live")[0], 200)
        self.start(3)
        self.cluster.run(NOTICED_SECONDS)
        self.assertEqual(self.ready(), (200, "ready\n"))

    def test_full_disk(self) -> None:
        """A node is not ready while its disk is full. It learns that from the next write."""
        self.found()
        disk = self.cluster.disks[1]
        disk.problem = DiskFull("the disk is full")
        self.cluster.client().put("key", "value").addErrback(lambda _: None)
        self.cluster.run(NOTICED_SECONDS)
        self.assertEqual(self.ready(), (503, "node-1 cannot write: the disk is full\n"))
        disk.problem = None
        self.cluster.run(NOTICED_SECONDS)
        self.assertEqual(self.ready()[0], 200)

    def test_frozen_majority(self) -> None:
        """A node is not ready while it hears no majority."""
        self.found()
        others = [self.cluster.network.host(ip_of(number)) for number in (2, 3)]
        others[0].freeze()
        self.cluster.run(NOTICED_SECONDS)
        self.assertEqual(self.ready()[0], 200)
        others[1].freeze()
        self.cluster.run(NOTICED_SECONDS)
        status, why = self.ready()
        self.assertEqual(status, 503)
        self.assertIn("node-1 hears 0 of the 2 other members", why)
        others[0].thaw()
        self.cluster.run(NOTICED_SECONDS)
        self.assertEqual(self.ready()[0], 200)

    def test_restart_without_the_others(self) -> None:
        """A node that is back is not ready before it has heard a majority."""
        self.found()
        for number in (1, 2, 3):
            self.cluster.crash(number)
        self.start(1)
        self.cluster.run(0.01)
        self.assertEqual(self.ready()[0], 503)

    def test_stopping(self) -> None:
        """A node that is stopping says so, until its port is closed."""
        self.found()
        node = self.cluster.nodes[1]
        stopping = node.stopService()
        status = asker_of(node).ask(node.cluster.me.address, Status, {}, 1)
        self.assertEqual(self.successResultOf(status)["not_ready"], "node-1 is stopping")
        self.assertEqual(self.ready(), (503, "node-1 is stopping\n"))
        self.cluster.network.result_of(stopping)
        self.assertNotIn(HTTP_PORT, self.cluster.network.host(ip_of(1)).ports)

    def test_rolled_back(self):
        """From the moment at which it refuses connections."""
        self.found()
        node = self.cluster.nodes[1]
        node._rolled_back("node-2 knows a later run")
        self.assertEqual(node.trouble(), "node-1 is starting")
        self.cluster.run(NOTICED_SECONDS)

    def test_memory(self) -> None:
        """A node in memory does not need the others."""
        cluster = MemoryCluster(2)
        for number in (1, 2):
            cluster.start_node(number, http=Address(ip_of(number), HTTP_PORT))
        cluster.run(NOTICED_SECONDS)
        cluster.crash(2)
        cluster.run(NOTICED_SECONDS)
        self.assertEqual(get(cluster, 1, "/health/ready")[0], 200)


class StatusTests(DurableCase):
    """``/status.json`` of one of three nodes."""

    size = 3

    def status(self, number: int = 1) -> dict[str, Any]:
        code, body = get(self.cluster, number, "/status.json", LOOPBACK)
        self.assertEqual(code, 200, body)
        status: dict[str, Any] = json.loads(body)
        for node in status["nodes"]:
            node.pop("uptime_ms", None)
        return status

    def restart_with_http(self, number: int) -> None:
        self.cluster.crash(number)
        self.cluster.start_node(number, http=Address(ip_of(number), HTTP_PORT))
        self.cluster.run(8.0)

    def test_same_as_kvcli(self) -> None:
        """A node says the same as a client."""
        self.restart_with_http(1)
        self.put("key", "value")
        self.cluster.run(1.0)
        survey = Survey(self.client.ask)
        self.result(Deferred.fromCoroutine(survey.ask_everything(self.cluster.addresses)))
        expected = json.loads(json.dumps(status_object(survey)))
        for node in expected["nodes"]:
            del node["uptime_ms"]
        said = self.status()
        self.assertEqual(said, expected)
        self.assertEqual((said["key_count"], said["complete"]), (1, self.partitions))

    def test_lost_node(self) -> None:
        """A node that is down is in the status, with the reason."""
        self.restart_with_http(1)
        self.cluster.crash(3)
        self.cluster.run(2.0)
        nodes = {node["name"]: node["answers"] for node in self.status()["nodes"]}
        self.assertEqual(nodes, {"node-1": True, "node-2": True, "node-3": False})

    def test_hanging_up(self) -> None:
        """A program that does not wait for the answer leaves no error in the log."""
        collect_quietly()  # the garbage of earlier tests
        self.restart_with_http(1)
        self.cluster.network.host(ip_of(2)).freeze()
        self.cluster.network.host(ip_of(3)).freeze()
        request = Request("/status.json")
        factory = ClientFactory.forProtocol(lambda: request)
        self.cluster.network.host(LOOPBACK).connectTCP(ip_of(1), HTTP_PORT, factory)
        self.cluster.run(0.1)
        request.transport.abortConnection()
        self.cluster.run(2.0)
        gc.collect()
        self.assertEqual((request.data, self.flushLoggedErrors()), (b"", []))

    def test_other_machines(self) -> None:
        """Another machine does not get it."""
        self.restart_with_http(1)
        self.assertEqual(get(self.cluster, 1, "/status.json")[0], 403)

    def test_not_founded(self) -> None:
        """A node says who is missing before the bootstrap."""
        cluster = DurableCluster(3, 4)
        cluster.start_node(1, http=Address(ip_of(1), HTTP_PORT))
        cluster.run(1.0)
        code, body = get(cluster, 1, "/status.json", LOOPBACK)
        self.assertEqual((code, json.loads(body)["founded"]), (200, False))
