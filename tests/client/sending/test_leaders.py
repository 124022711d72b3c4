"""The client finds the leader: by its first guess, or from the next answer."""

from __future__ import annotations

import gc
from typing import Any

from twisted.internet.defer import CancelledError, Deferred, gatherResults
from twisted.protocols import amp

from kvtwist.client.sending import runner
from kvtwist.core.cluster.groups import group_of
from kvtwist.core.ring import partition_of
from kvtwist.errors import Unavailable
from kvtwist.node.monitoring.responders import StatusResponders
from kvtwist.node.requests.router import Router
from kvtwist.testing.garbage import collect_quietly
from kvtwist.wire.commands import Get, Put
from kvtwist.wire.connection.connection import Arguments
from tests.cluster import CLIENT_IP, MemoryCluster, ip_of
from tests.durable import DurableCase
from tests.inside import partitions_of


class LeaderCase(DurableCase):
    """Three nodes. Node-1 leads a partition that it does not own, or is down."""

    size = 3

    def setUp(self) -> None:
        super().setUp()
        self.forwarded: list[str] = []
        forward = Router.forward

        def noted(
            router: Router, command: type[amp.Command], arguments: Arguments, *rest: Any
        ) -> Any:
            self.forwarded.append(command.__name__)
            return forward(router, command, arguments, *rest)

        self.patch(Router, "forward", noted)
        self.key = self.cluster.key_of(1)
        self.group = group_of(partition_of(self.key.encode(), self.partitions))

    def led_by(self, number: int) -> bool:
        return self.replicas(number).replica(self.group).leads

    def move(self, number: int) -> None:
        """Make another node lead the partition of this key."""
        for node in self.cluster.nodes.values():
            partitions: Any = partitions_of(node)
            self.patch(partitions._host.leader_balancer, "balance", lambda *_: None)
        replica = self.replicas(1).replica(self.group)
        partitions = partitions_of(self.cluster.nodes[1])
        successor = partitions._host.groups[self.group].replica_of(f"node-{number}")
        self.assertTrue(replica.hand_over(successor))
        self.cluster.run(1.0)
        self.assertTrue(self.led_by(number))


class LearningTests(LeaderCase):
    """A wrong guess costs one extra hop, once."""

    def test_a_new_client_knows_at_once(self) -> None:
        """The partition map names the leader, even if it is not the owner."""
        self.put(self.key, "v")
        self.move(2)
        self.client = self.cluster.client(3)
        self.put(self.key, "w")
        self.assertEqual(self.get(self.key), b"w")
        self.assertEqual(self.forwarded, [])

    def test_one_partition_map_for_all_first_requests(self) -> None:
        """A new client asks once for the partition map, however many requests it begins with."""
        asked: list[StatusResponders] = []
        topology = StatusResponders._topology

        def noted(server: StatusResponders) -> Arguments:
            asked.append(server)
            return topology(server)

        self.patch(StatusResponders, "_topology", noted)
        client = self.cluster.client()
        requests = [client.get(f"key-{at}") for at in range(20)]
        requests[0].addErrback(lambda failure: failure.trap(CancelledError))
        requests.pop(0).cancel()
        self.assertEqual([self.result(request) for request in requests], [None] * 19)
        self.assertEqual(len(asked), 1)

    def test_client_that_was_never_closed(self) -> None:
        """The garbage collector takes a client that waits for a first connection. Nothing of it
        runs then."""
        collect_quietly()  # the garbage of earlier tests
        cluster = MemoryCluster(1)
        getting = cluster.client().get("key")
        cluster.run(0.1)
        del cluster, getting
        gc.collect()
        self.assertEqual(self.flushLoggedErrors(), [])

    def test_thousands_of_first_requests(self) -> None:
        """A new client that gets thousands of requests at once does them all.

        They share their timers while they wait for the partition map, for sessions, and for room in
        a connection. With a timer for each, the client is so busy that most of them time out.
        """
        host = self.cluster.network.host(CLIENT_IP)
        for is_write in (False, True):
            client, timers_max = self.cluster.client(), 0
            requests: list[Deferred[Any]] = [
                client.put(f"key-{at}", "v") if is_write else client.get(f"key-{at}")
                for at in range(4000)
            ]
            all_done = gatherResults(requests)
            while not all_done.called:
                timers_max = max(timers_max, len(host.getDelayedCalls()))
                self.cluster.run(0.001)
            self.assertEqual(len(self.successResultOf(all_done)), 4000)
            self.assertLess(timers_max, 100)

    def test_an_old_client_learns(self) -> None:
        """A client that knows an old leader learns the new one from the next answer."""
        self.put(self.key, "v")
        self.move(2)
        for _ in range(5):
            self.put(self.key, "w")
        self.assertEqual(self.forwarded, [Put.__name__])

    def test_learns_from_reads(self) -> None:
        """A client also learns from answers to reads."""
        self.get(self.key)
        self.move(2)
        for _ in range(5):
            self.get(self.key)
        self.assertEqual(self.forwarded, [Get.__name__])

    def test_learns_from_other_requests(self) -> None:
        """It also learns from requests that the fast codec does not read."""
        version = self.put(self.key, "v")
        self.move(2)
        for _ in range(5):
            version = self.result(self.client.compare_and_set(self.key, "w", version))
        self.assertEqual(len(self.forwarded), 1)

    def test_leader_killed(self) -> None:
        """After a leader is killed, requests succeed and then go directly to the new one."""
        self.put(self.key, "v")
        self.cluster.crash(1)
        started = self.cluster.network.clock.now
        self.put(self.key, "w")
        self.assertLess(self.cluster.network.clock.now - started, 2.0)
        self.forwarded.clear()
        for _ in range(5):
            self.put(self.key, "x")
        self.assertLessEqual(len(self.forwarded), 1)

    def test_leader_frozen(self) -> None:
        """If the leader hangs but its connections stay open, writes continue at another node."""
        self.put(self.key, "v")
        self.cluster.network.host(ip_of(1)).freeze()
        started = self.cluster.network.clock.now
        writes: list[Deferred[int]] = [self.client.put(self.key, f"{at}") for at in range(5)]
        for write in writes:
            self.result(write)
        self.put(self.key, "last")
        self.assertLess(self.cluster.network.clock.now - started, 2.5)
        self.assertEqual(self.get(self.key), b"last")

    def test_other_partitions_of_a_frozen_leader(self) -> None:
        """A frozen node costs one attempt, not one for each partition that it led."""
        found = {partition_of(f"{at}".encode(), self.partitions): f"{at}" for at in range(200)}
        for key in found.values():
            self.put(key, "v")
        self.cluster.network.host(ip_of(1)).freeze()
        started = self.cluster.network.clock.now
        for key in found.values():
            self.put(key, "w")
        self.assertLess(self.cluster.network.clock.now - started, 2.0)

    def test_one_late_answer_is_no_sign_of_a_frozen_node(self) -> None:
        """From a distant node, even the error for a slow request comes too late."""
        self.assertFalse(self.is_avoided(last_answer_seconds=0.2))

    def test_an_early_answer_is_no_sign_of_life(self) -> None:
        self.assertTrue(self.is_avoided(last_answer_seconds=0.0))

    def is_avoided(self, last_answer_seconds: float) -> bool:
        """After an attempt of 0.3 s without an answer, for another partition."""
        keys = (self.cluster.key_of(1, f"{at}") for at in range(50))
        groups = {group_of(partition_of(key.encode(), self.partitions)): key for key in keys}
        other = next(key for group, key in groups.items() if group != self.group)
        self.get(other)
        self.patch(
            self.replicas(1).replica(self.group).partitions[0], "submit_read", lambda _: None
        )
        self.patch(runner, "GRACE_SECONDS", -0.2)
        slow = self.client.get(self.key)
        self.cluster.run(last_answer_seconds)
        self.get(other)
        self.cluster.run(0.6 - last_answer_seconds)
        self.forwarded.clear()
        self.get(other)
        was_forwarded = bool(self.forwarded)
        self.assertRaises(Unavailable, self.result, slow)
        return was_forwarded

    def test_no_attempt_ends_for_a_retry_that_would_be_too_late(self) -> None:
        self.client = self.cluster.client(1, timeout_seconds=1.0)
        self.put(self.key, "v")
        for seconds in (0.225, 0.225, 0.36):
            self.patch(
                self.cluster.network,
                "delay_seconds",
                lambda *ends, far=seconds: far if CLIENT_IP in ends else 0.0005,
            )
            self.assertEqual(self.get(self.key), b"v")

    def test_one_stall_does_not_cost_the_retry_at_a_frozen_leader(self) -> None:
        self.client = self.cluster.client(1, timeout_seconds=2.0)
        self.put(self.key, "v")
        hosts = [self.cluster.network.host(ip_of(number)) for number in (1, 2, 3)]
        for host in hosts:
            host.freeze()
        stalled = gatherResults([self.client.put(self.key, "x") for _ in range(3)])
        self.cluster.run(1.0)
        for host in hosts:
            host.thaw()
        self.result(stalled)
        self.assertTrue(self.led_by(1))
        hosts[0].freeze()
        self.put(self.key, "w")
        self.assertEqual(self.get(self.key), b"w")

    def test_back_at_the_owner(self) -> None:
        """When the owner leads again, the client goes back to it."""
        self.put(self.key, "v")
        self.cluster.crash(1)
        self.put(self.key, "w")
        self.restart(1)
        self.cluster.run(5.0)
        self.assertTrue(self.led_by(1))
        self.put(self.key, "x")
        self.forwarded.clear()
        for _ in range(5):
            self.put(self.key, "y")
        self.assertEqual(self.forwarded, [])
