"""redis-py through two proxies, while nodes are killed."""

import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from threading import Event
from uuid import uuid4

import redis
from twisted.trial.unittest import SynchronousTestCase

from tests.processes.redis.servers import started

RELEASE = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end"
ADD = "return redis.call('set', KEYS[1], (redis.call('get', KEYS[1]) or 0) + 1)"
COUNTERS = {
    "incr": lambda r: r.incr("incr"),
    "script": lambda r: r.eval(ADD, 1, "script"),
    "multi": lambda r: r.pipeline().incr("multi").incr("copy").execute(),
}


def outcome(call, *arguments):
    try:
        call(*arguments)
    except redis.ResponseError as error:
        code = str(error).split()[0]
        assert code in ("NOTDONE", "UNKNOWN"), error
        return code
    return "done"


def count(client, name, over):
    outcomes = Counter()
    while not over.wait(0.005):
        outcomes[name, outcome(COUNTERS[name], client)] += 1
    return outcomes


def hold(client, holders, over):
    """The lock has no TTL, so only a lost or repeated write could give it two holders."""
    outcomes = Counter()
    while not over.wait(0.005):
        token, taken = uuid4().hex, []
        attempt = outcome(lambda t=token, r=taken: r.append(client.set("lock", t, nx=True)))
        if taken == [True]:
            holders.append(token)
            time.sleep(0.01)
            outcomes["holders", len(holders)] += 1
            holders.remove(token)
        if taken == [True] or attempt == "UNKNOWN":
            while outcome(client.eval, RELEASE, 1, "lock", token) != "done":
                pass
    return outcomes


class FaultTests(SynchronousTestCase):
    def test_counters_and_a_lock(self):
        servers, over, holders = started(self, nodes=3), Event(), []
        clients = [redis.Redis(port=servers.proxy()[0]) for _ in range(2)]
        for client in clients:
            self.addCleanup(client.close)

        with ThreadPoolExecutor(10) as pool:
            work = [pool.submit(count, each, name, over) for each in clients for name in COUNTERS]
            work += [pool.submit(hold, each, holders, over) for each in clients * 2]
            try:
                for number in (1, 2, 3):
                    time.sleep(1.5)
                    servers.nodes[number].kill()
                    time.sleep(1.5)
                    servers.start(number).wait_for("takes over")
            finally:
                over.set()
        outcomes = sum((each.result() for each in work), Counter())
        for name in COUNTERS:
            done = outcomes[name, "done"]
            self.assertGreater(done, 20, outcomes)
            extra = int(clients[0].get(name)) - done
            self.assertIn(extra, range(outcomes[name, "UNKNOWN"] + 1), outcomes)
        self.assertEqual(*clients[1].mget("multi", "copy"))
        self.assertEqual([count for name, count in outcomes if name == "holders"], [1])
        self.assertGreater(outcomes["holders", 1], 20)
