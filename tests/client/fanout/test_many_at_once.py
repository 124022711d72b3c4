"""One client has more watches, waits, scans or mirrors than a connection has room for."""

from __future__ import annotations

from dataclasses import replace

from twisted.internet.defer import Deferred, gatherResults

from kvtwist.client.connections import links
from kvtwist.client.kv.successor import Successor
from kvtwist.errors import ConfigurationError, Forbidden, Overloaded, Unavailable
from kvtwist.node.limits import Limits
from kvtwist.testing.disk import DiskQuality
from kvtwist.wire.commands import Ping
from tests.client.connections.test_reach import KEYS, ReachCase
from tests.cluster import CLIENT_IP, MemoryCluster, ip_of
from tests.durable import DurableCluster
from tests.inside import partitions_of

ROOM = 8
"""Requests in flight, in the place of 1,024."""


class ManyTests(ReachCase):
    def begin(self, parked, cluster=None):
        self.patch(links, "LIMITS", replace(links.LIMITS, requests_in_flight_max=ROOM))
        cluster = cluster or MemoryCluster(2, partitions=4)
        cluster.limits = Limits(parked_requests_max=parked, requests_in_flight_max=ROOM // 2)
        self.found(cluster)
        self.client = self.cluster.client()
        self.addCleanup(lambda: self.result(self.client.close()))

    def watch(self, count):
        """Returns the watches, and the list that gets their first changes or errors."""
        watches, results = [self.client.watch("k") for _ in range(count)], []
        for watch in watches:
            waiting = Deferred.fromCoroutine(watch.__anext__())
            waiting.addErrback(lambda failure: failure.value).addCallback(results.append)
        self.cluster.run(1.0)
        return watches, results

    def assert_all_see_a_put(self, results, count):
        results.clear()
        self.result(self.client.put("k", "v"))
        self.cluster.run(1.0)
        self.assertEqual([each.key for each in results], [b"k"] * count)

    def test_more_watches_than_requests_in_flight(self):
        """They are also more than start, or are woken, at a time."""
        self.begin(parked=300)
        _, results = self.watch(300)
        connections = self.network.transports(CLIENT_IP, ip_of(1))
        self.cluster.run(35.0)
        self.assertEqual(results, [])
        self.assertEqual(self.network.transports(CLIENT_IP, ip_of(1)), connections)
        self.assert_all_see_a_put(results, 300)

    def test_only_the_excess_fails(self):
        self.begin(parked=20)
        _, results = self.watch(20)
        _, excess = self.watch(5)
        self.assertEqual([type(each) for each in excess], [Overloaded] * 5)
        self.assertIn("parked_requests_max=20", str(excess[0]))
        self.assert_all_see_a_put(results, 20)

    def test_watches_do_not_raise_the_limit_that_an_error_names(self):
        self.begin(parked=20, cluster=MemoryCluster(1, partitions=1))
        self.watch(20)
        (route,) = self.client._kv.links.all()
        *sent, excess = [route.call(Ping, {}, 1.0) for _ in range(ROOM + 1)]
        self.assertEqual(self.failureResultOf(excess, Overloaded).value.limit, ROOM)
        self.result(gatherResults(sent))

    def test_a_forbidden_prefix_fails_alone(self):
        """Watches that begin together share a request."""
        self.found(MemoryCluster(1, partitions=1), is_secure=True)
        self.client = self.cluster.client(cert=self.cluster.certificates.client(write=(b"k",)))
        self.addCleanup(lambda: self.result(self.client.close()))
        self.result(self.client.get("k"))
        others = [Deferred.fromCoroutine(self.client.watch("x").__anext__()) for _ in range(2)]
        _, results = self.watch(3)
        for each in others:
            self.failureResultOf(each, Forbidden)
        self.assert_all_see_a_put(results, 3)

    def test_a_lost_client_leaves_nothing(self):
        self.begin(parked=300, cluster=MemoryCluster(1, partitions=1))
        self.watch(300)
        self.result(self.client.close())
        self.cluster.run(0.5)
        self.assertIsNone(partitions_of(self.cluster.nodes[1]).history.on_change)

    def test_a_closed_watch_frees_its_place(self):
        self.begin(parked=20)
        for watch in self.watch(20)[0]:
            self.result(watch.aclose())
        self.assert_all_see_a_put(self.watch(20)[1], 20)

    def test_a_cancelled_wait_frees_its_place(self):
        self.begin(parked=20, cluster=MemoryCluster(1, partitions=1))
        waits = [self.client.wait("other", 0).addErrback(lambda _: None) for _ in range(20)]
        self.cluster.run(3.0)
        for each in waits:
            each.cancel()
        self.assert_all_see_a_put(self.watch(20)[1], 20)

    def test_a_failover_needs_no_more_places(self):
        self.begin(parked=20, cluster=DurableCluster(3, 8))
        _, results = self.watch(20)
        self.cluster.crash(3)
        self.cluster.run(4.0)
        self.assertEqual(results, [])
        self.assert_all_see_a_put(results, 20)

    def test_scans(self):
        self.begin(parked=1, cluster=DurableCluster(1, 4))
        self.result(self.client.put_many(KEYS))

        async def count():
            return len([item async for item in self.client.scan()])

        scans = [Deferred.fromCoroutine(count()) for _ in range(20)]
        self.assertEqual(self.result(gatherResults(scans)), [len(KEYS)] * 20)

    def test_more_scans_than_fit_into_the_timeout(self):
        self.found(DurableCluster(1, 1))
        self.client = self.cluster.client(timeout_seconds=0.5)
        self.result(self.client.put("k", "v"))
        self.cluster.disks[1].quality = DiskQuality(read_seconds=0.01)
        mirrors = gatherResults([self.client.mirror("k") for _ in range(100)], consumeErrors=True)
        self.assertEqual([len(each) for each in self.result(mirrors)], [1] * 100)
        self.result(self.client.close())

    def test_queued_scans_end_by_their_timeout(self):
        self.begin(parked=1, cluster=DurableCluster(1, 1))
        self.result(self.client.put("k", "v"))
        self.cluster.crash(1)
        scans = [Deferred.fromCoroutine(self.client.scan().__anext__()) for _ in range(50)]
        self.cluster.run(5.5)
        for each in scans:
            self.failureResultOf(each, Unavailable)

    def test_a_busy_client_goes_on_looking_for_a_leader(self):
        """Each of its attempts takes as long as the timeout."""
        self.begin(parked=20, cluster=MemoryCluster(1, partitions=1))
        partitions, client = partitions_of(self.cluster.nodes[1]), self.client
        changes, pause, refusals = partitions.changes, client._kv.calls.pause, [1] * 6

        def refuse_at_first(*arguments, **options):
            if refusals and refusals.pop():
                raise Unavailable("it does not lead")
            return changes(*arguments, **options)

        async def slowly(*arguments):
            await client._kv.links.pause(5.0)
            return await pause(*arguments)

        self.patch(partitions, "changes", refuse_at_first)
        self.patch(client._kv.calls, "pause", slowly)
        _, results = self.watch(1)
        self.cluster.run(32.0)
        self.assertEqual((refusals, results), ([], []))
        self.assert_all_see_a_put(results, 1)

    def test_a_probe_that_cannot_begin(self):
        """As while a certificate is replaced. The next one is not stuck behind it."""
        self.begin(parked=1)
        self.result(self.client.get("k"))
        options = [{}, {"cert": "missing.pem"}]
        kv = self.client._kv
        successor = Successor(
            kv.links, kv.runner.leaders.maps, lambda: self.cluster.client(**options.pop())._kv
        )
        self.assertRaises(ConfigurationError, successor.find)
        self.assertIsNone(self.result(successor.find()))
        self.assertEqual(options, [])

    def test_mirrors_in_an_outage(self):
        """They do not open connections each."""
        self.begin(parked=20)
        mirrors = [self.result(self.client.mirror("k")) for _ in range(20)]
        self.cluster.crash(2)
        before = self.network.counts["connections"]
        self.cluster.run(8.0)
        self.assertFalse(any(each.is_in_sync for each in mirrors))
        self.assertLess(self.network.counts["connections"] - before, 20)
