"""The log of a blocking client while two of three real nodes are frozen."""

from threading import Event

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.blocking import Client
from kvtwist.errors import LockLost
from tests.chaos.cluster import Cluster
from tests.client.test_log import Lines


class FrozenMajorityTests(SynchronousTestCase):
    def expect(self, expected):
        is_complete = Event()
        self.lines.action = lambda: len(self.lines.records) >= len(expected) and is_complete.set()
        self.lines.action()
        is_complete.wait(60)
        self.assertEqual(self.lines.take(), sorted(expected))

    def test_each_change_once(self):
        self.lines, cluster = Lines(self), Cluster(3, None, ())
        self.addCleanup(cluster.close)
        cluster.found()
        kv = Client(cluster.peers)
        self.addCleanup(kv.close)
        kv.with_timeout(60).count()
        mirrors = [f"the mirror of '{each}'" for each in "ab" if kv.mirror(each).is_in_sync]
        others = [f"the connection to node-{n} at {cluster.peers[n - 1]}" for n in (1, 2)]
        others.append("the registration 'r'")
        with kv.register("r", "", ttl_seconds=8):
            with self.assertRaises(LockLost), kv.lock("l", ttl_seconds=8, on_lost=list):
                self.expect([])
                for number in (1, 2):
                    cluster.freeze(number)
                try:
                    lost = [f"{each} is lost" for each in (*others, "the lock 'l'")]
                    self.expect([*lost, *(f"{each} is out of sync" for each in mirrors)])
                finally:
                    for number in (1, 2):
                        cluster.thaw(number)
            back = [f"{each} is back" for each in others]
            self.expect([*back, *(f"{each} is in sync again" for each in mirrors)])
        kv.close()
        self.assertEqual((len(mirrors), self.lines.take()), (2, []))
