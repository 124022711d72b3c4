"""`Client.wait`: a read that is answered when the key changes."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import CancelledError, Deferred, gatherResults
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Client, Put, Record
from kvtwist.core.cluster.groups import group_of
from kvtwist.errors import Unavailable
from kvtwist.node.limits import Limits
from kvtwist.node.partitions.memory import MemoryPartitions
from kvtwist.node.replication.leadership.leader_balancer import LeaderBalancer
from kvtwist.node.replication.raft_partitions import RaftPartitions
from tests.cluster import CLIENT_IP, MemoryCluster, ip_of
from tests.durable import DurableCluster, replicas_of
from tests.inside import partitions_of
from tests.wire.loopback import Outcome


class WaitCase(SynchronousTestCase):
    cluster: MemoryCluster
    client: Client

    def setUp(self) -> None:
        self.cluster = self.make_cluster()
        self.cluster.found()
        self.client = self.cluster.client()
        self.other = self.cluster.client()

    def make_cluster(self) -> MemoryCluster:
        return MemoryCluster(3, partitions=1)

    def result(self, deferred: Deferred[Any]) -> Any:
        return self.cluster.network.result_of(deferred)

    def wait(self, key: str, version: int, **options: Any) -> Outcome:
        """Begin to wait, and give the request time to be parked."""
        outcome = Outcome(self.client.wait(key, version, **options))
        self.cluster.run(0.5)
        self.assertEqual(outcome.ends, 0)
        return outcome

    def leader(self) -> int:
        """The number of the node that leads the only partition."""
        (number,) = (at for at, node in self.cluster.nodes.items() if partitions_of(node).leads(0))
        return number

    def parked_count(self) -> int:
        """How many reads are parked on all nodes."""
        return sum(map(self.parked_at, self.cluster.nodes))

    def parked_at(self, number: int) -> int:
        partitions: Any = partitions_of(self.cluster.nodes[number])
        if isinstance(partitions, MemoryPartitions):
            parked = partitions.partition(0).parked_reads
        else:
            parked = replicas_of(self.cluster.nodes[number]).partitions[0].parked_reads
        return sum(map(len, parked.by_key.values()))

    def count_requests(self) -> list[str]:
        """The list gets the time of each `Wait` that a node receives."""
        times: list[str] = []
        for partitions in (MemoryPartitions, RaftPartitions):

            def wait(*arguments: Any, before: Any = partitions.wait) -> Any:
                times.append(f"{self.cluster.network.clock.now:.1f}")
                return before(*arguments)

            self.patch(partitions, "wait", wait)
        return times


class MemoryTests(WaitCase):
    """What holds for all clusters, with one in memory."""

    def test_changes(self) -> None:
        """The answer comes with the next change of the key, and not earlier."""
        version = self.result(self.client.put("theme", "dark"))
        waiting = self.wait("theme", version)
        self.result(self.other.put("theme-2", "value"))
        self.result(self.other.touch("theme", 60))
        self.cluster.run(1.0)
        self.assertEqual(waiting.ends, 0)
        version = self.result(self.other.put("theme", "light"))
        self.cluster.run(0.01)
        self.assertEqual(waiting.answer, Record(b"light", version))
        waiting = self.wait("theme", version)
        self.result(self.other.delete("theme"))
        self.cluster.run(0.01)
        self.assertIsNone(waiting.answer)
        waiting = self.wait("theme", 0)
        self.result(self.other.batch(Put("theme", "blue", ttl_seconds=60)))
        self.cluster.run(0.01)
        self.assertEqual(waiting.answer.value, b"blue")
        self.assertTrue(59 < waiting.answer.ttl_seconds <= 60)

    def test_another_version(self) -> None:
        """If the key has another version already, the answer comes at once."""
        version = self.result(self.client.put("theme", "dark"))
        self.assertEqual(self.result(self.client.wait("theme", 0)), Record(b"dark", version))
        self.assertIsNone(self.result(self.client.wait("no-theme", version)))

    def test_expiry(self) -> None:
        """A key that expires is a change. The answer comes a second later at most."""
        version = self.result(self.client.put("lease", "me", ttl_seconds=10))
        waiting = self.wait("lease", version)
        self.cluster.run(9.4)
        self.assertEqual(waiting.ends, 0)
        self.cluster.run(1.2)
        self.assertIsNone(waiting.answer)

    def test_timeout(self) -> None:
        """The caller's time may be shorter or longer than that of one request."""
        version = self.result(self.client.put("theme", "dark"))
        for seconds in (2, 45):
            waiting = self.wait("theme", version, timeout_seconds=seconds)
            self.cluster.run(seconds - 0.6)
            self.assertEqual(waiting.ends, 0)
            self.cluster.run(0.3)
            self.assertIsInstance(waiting.error, TimeoutError)
            self.assertEqual(str(waiting.error), f"'theme' is still at version {version}")
        waiting = self.wait("no-theme", 0, timeout_seconds=1)
        self.cluster.run(1)
        self.assertEqual(str(waiting.error), "'no-theme' still does not exist")

    def test_requests(self) -> None:
        """A client asks every 30 seconds, and goes on for ever."""
        version = self.result(self.client.put("theme", "dark"))
        times = self.count_requests()
        waiting = self.wait("theme", version)
        self.cluster.run(299.5)
        self.assertEqual(len(times), 10, times)
        self.result(self.other.put("theme", "light"))
        self.cluster.run(0.01)
        self.assertEqual(waiting.answer.value, b"light")

    def test_many(self) -> None:
        """A client can wait for a thousand keys, and has the same room for other requests. A change
        wakes only the requests that wait for its key."""
        versions = self.result(self.client.put_many({f"{{a}}{at}": "1" for at in range(1024)}))
        waiting = {key: Outcome(self.client.wait(key, versions[key])) for key in versions}
        self.cluster.run(1.0)
        self.result(gatherResults([self.client.put("{a}", str(at)) for at in range(2000)]))
        self.result(self.client.put("{a}7", "2"))
        self.cluster.run(0.01)
        self.assertEqual([key for key, each in waiting.items() if each.ends], ["{a}7"])
        self.result(self.client.put_many(dict.fromkeys(versions, "3")))
        self.cluster.run(2.0)
        self.assertEqual({each.answer.value for each in waiting.values()}, {b"2", b"3"})

    def test_cancel(self) -> None:
        """A program that waits no more gets no answer, and nothing is left on the node after 30
        seconds."""
        waiting = self.client.wait("theme", 0)
        self.cluster.run(1.0)
        waiting.cancel()
        self.failureResultOf(waiting, CancelledError)
        self.assertEqual(self.parked_count(), 1)
        self.cluster.run(30.0)
        self.assertEqual(self.parked_count(), 0)

    def test_cut_off(self) -> None:
        """A client that cannot reach the leader reads the key through another node, once a
        second."""
        version = self.result(self.client.put("theme", "1"))
        waiting = self.wait("theme", version)
        with self.cluster.network.cut(CLIENT_IP, ip_of(self.leader())):
            self.cluster.run(10.0)
            self.assertEqual(waiting.ends, 0)
            self.result(self.other.put("theme", "2"))
            self.cluster.run(1.2)
            self.assertEqual(waiting.answer.value, b"2")

    def test_arguments(self) -> None:
        """Wrong arguments are errors at once."""
        self.assertRaises(TypeError, self.client.wait, "key", None)
        self.assertRaises(ValueError, self.client.wait, "key", -1)

    def test_closed(self) -> None:
        """The end of the client ends its waits."""
        waiting = self.wait("theme", 0)
        self.result(self.client.close())
        self.cluster.run(1.0)
        self.assertIsInstance(waiting.error, Unavailable)


class LimitTests(WaitCase):
    def make_cluster(self) -> MemoryCluster:
        return MemoryCluster(1, Limits(parked_requests_max=2))

    def test_too_many(self) -> None:
        """If the node parks no more requests, the client reads the key about once a second."""
        times = self.count_requests()
        waiting = [self.wait("key", 0) for _ in range(5)]
        times.clear()
        self.cluster.run(20.0)
        self.assertTrue(50 <= len(times) <= 90, len(times))
        self.result(self.other.put("key", "1"))
        self.cluster.run(0.01)
        self.assertEqual([each.ends for each in waiting].count(1), 2)
        self.cluster.run(1.1)
        self.assertEqual({each.answer.value for each in waiting}, {b"1"})


class DiskTests(MemoryTests):
    """The same with disks, and with leaders that change."""

    def make_cluster(self) -> MemoryCluster:
        return DurableCluster(3, partitions=1)

    def test_a_leader_dies(self) -> None:
        """The client waits at the next leader."""
        version = self.result(self.client.put("theme", "dark"))
        waiting = self.wait("theme", version)
        self.cluster.crash(self.leader())
        self.cluster.run(3.0)
        self.assertEqual(waiting.ends, 0)
        self.result(self.other.put("theme", "light"))
        self.cluster.run(0.01)
        self.assertEqual(waiting.answer.value, b"light")

    def test_a_leader_freezes(self) -> None:
        """The connection's pings notice it, long before the time of the request is up."""
        version = self.result(self.client.put("theme", "dark"))
        waiting = self.wait("theme", version)
        host = self.cluster.network.host(ip_of(self.leader()))
        host.freeze()
        self.cluster.run(2.0)
        self.result(self.other.put("theme", "light"))
        self.cluster.run(5.0)
        self.assertEqual(waiting.answer.value, b"light")

    def test_a_new_leader(self) -> None:
        """A node that no longer leads ends its parked requests. The client asks the next one."""
        version = self.result(self.client.put("theme", "dark"))
        before = self.leader()
        waiting = self.wait("theme", version)
        self.assertEqual(self.parked_at(before), 1)
        self.patch(LeaderBalancer, "balance", lambda *_: None)
        replica = replicas_of(self.cluster.nodes[before]).all()[group_of(0)]
        self.assertTrue(replica.hand_over(replica.closest_followers()[0]))
        self.cluster.run(0.5)
        self.assertNotEqual(self.leader(), before)
        self.assertEqual((self.parked_at(before), self.parked_at(self.leader())), (0, 1))
        self.result(self.other.put("theme", "light"))
        self.cluster.run(0.01)
        self.assertEqual(waiting.answer.value, b"light")

    def test_a_node_stops(self) -> None:
        """A node that stops does not wait for the requests that it has parked."""
        version = self.result(self.client.put("theme", "dark"))
        waiting = self.wait("theme", version)
        node = self.cluster.nodes.pop(self.leader())
        began = self.cluster.network.clock.now
        self.result(node.stopService())
        self.assertLess(self.cluster.network.clock.now - began, 1.0)
        self.result(self.other.put("theme", "light"))
        self.cluster.run(0.3)
        self.assertEqual(waiting.answer.value, b"light")

    def test_no_leader(self) -> None:
        """Without a leader, a wait lasts as long as it was asked to."""
        waiting, limited = self.wait("theme", 0), self.wait("theme", 0, timeout_seconds=20)
        for number in (1, 2):
            self.cluster.crash(number)
        self.cluster.run(18.0)
        self.assertEqual((waiting.ends, limited.ends), (0, 0))
        self.cluster.run(3.0)
        self.assertIsInstance(limited.error, TimeoutError)
        self.cluster.start_node(1)
        self.cluster.run(5.0)
        self.result(self.client.put("theme", "dark"))
        self.cluster.run(2.0)
        self.assertEqual(waiting.answer.value, b"dark")
