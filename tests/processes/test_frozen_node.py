"""The calls of `tests.client.connections` leave a real node that is frozen.

Their connections to it are never given up here. So no time is measured: a call that would wait for
that never ends.
"""

from functools import partial
from time import monotonic

from twisted.internet import reactor
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater
from twisted.trial.unittest import TestCase

from kvtwist.client import Client
from kvtwist.client.connections import links
from kvtwist.client.kv.watching import waits, watch_polls
from kvtwist.wire.link.intervals import LinkTimes
from kvtwist.wire.link.link import Link
from tests.chaos.cluster import Cluster
from tests.client.connections.test_table import Trial

ROWS = (
    *("get", "put large", "put_many", "transaction at home", "transaction that reads", "count"),
    *("mirror new", "watch_idle", "wait", "semaphore handed_over", "idle_worker", "change_map"),
)


class FrozenNodeTests(TestCase):
    timeout = 180

    def client(self):
        client = Client(reactor, self.cluster.peers, timeout_seconds=60, insecure=True)
        self.addCleanup(client.close)
        return client

    async def test_calls_go_on(self):
        self.patch(links, "Link", partial(Link, times=LinkTimes(pings_unheard_max=1000)))
        self.patch(watch_polls, "WAIT_SECONDS", 1000.0)
        self.patch(waits, "PARKED_SECONDS", 1000.0)
        self.cluster = Cluster(3, None, ())
        self.addCleanup(self.cluster.close)
        self.cluster.found()
        filler, end = self.client(), monotonic() + 60
        known = await filler.topology()
        trials = [Trial(self.client, name, True, known, "node-1") for name in ROWS]
        number = trials[0].partition
        while (await filler.topology()).leaders[number] != known.member("node-1"):
            self.assertLess(monotonic(), end)
            await deferLater(reactor, 0.1)
        running = [Deferred.fromCoroutine(each.run(filler)) for each in trials]
        await gatherResults([each.prepared for each in trials])
        await filler.put_many(dict.fromkeys(trials[0].keys, "1"))  # meanwhile the polls arrive
        self.cluster.freeze(1)
        self.addCleanup(self.cluster.thaw, 1)
        for each in trials:
            each.struck.callback(None)
        await gatherResults(running, consumeErrors=True)
