"""One table: each front end of the group commit, under each kind of contention, in virtual time."""

from collections import Counter
from itertools import count
from random import Random

from twisted.internet.defer import CancelledError
from twisted.internet.task import deferLater
from twisted.logger import capturedLogs

from kvtwist.client import Increment, Put
from kvtwist.errors import KvtwistError
from kvtwist.runtime.group_commit import Batch
from tests.client.kv.test_update_rounds import add
from tests.client.recipes.case import start, together
from tests.gateway.test_hot_keys import HotKeyCase
from tests.proxies.http.consul.case import Proxy, op
from tests.proxies.redis.simulated import ProxyTestCase

HUGE = "x" * (5 << 20)


class Columns:
    """A row has `front`, which starts a client or proxy and returns its function ``write``. That
    changes some keys atomically, and returns whether it has succeeded."""

    prefix = ""

    def rate(self, keys_of, tasks, total, fronts=1):
        writes, numbers, sent = [self.front() for _ in range(fronts)], count(), []
        for write in writes:
            self.wait(start(write([f"warm:{n}" for n in range(32)])))
        name, began = f"{tasks}:", self.reactor.seconds()

        async def work(write):
            while (number := next(numbers)) < total:
                sent.extend(keys := [f"{name}{key}" for key in keys_of(number)])
                self.assertTrue(await write(keys))
                await deferLater(self.reactor, 0)

        self.wait(together(work(writes[n % fronts]) for n in range(tasks)))
        seconds = self.reactor.seconds() - began
        self.assert_written(Counter(sent))
        return total / seconds

    def stored(self, keys):
        found = self.wait(self.kv.get_many([self.prefix + key for key in keys]))
        return {key: int(each.value) for key in keys if (each := found[self.prefix + key])}

    def assert_written(self, counts):
        self.assertEqual(self.stored(counts), +Counter(counts))

    def assert_gain(self, gain, keys_of, total=128, fronts=1):
        alone = self.rate(keys_of, 1, 8)
        self.assertGreaterEqual(self.rate(keys_of, 64, total, fronts) / alone, gain)

    def test_one_key(self):
        self.assert_gain(10, lambda _: ["stock"])

    def test_a_hot_key_and_an_own_key(self):
        self.assert_gain(10, lambda number: ["stock", number], 192)

    def test_transfers_among_ten_accounts(self):
        self.assert_gain(5, lambda number: Random(number).sample(range(10), 2))

    def test_four_clients(self):
        self.assert_gain(2, lambda number: ["stock", number], 64, fronts=4)

    def crowded(self):
        """Return a ``write`` that has met contention on the stock, with 4 calls."""
        write = self.front()
        self.wait(together(write(["stock", f"early:{n}"]) for n in range(4)))
        return write

    def test_a_refused_job(self):
        write = self.crowded()
        done = self.wait(together(write(["stock", f"{n}"], n == 5) for n in range(9)))
        self.assertEqual(done, [n != 5 for n in range(9)])
        self.assert_written({"stock": 12, "4": 1, "5": 0})


class Cancellation:
    """Redis commands and the writes of a gateway cannot be cancelled."""

    def test_cancellation(self):
        write = self.crowded()
        calls = [start(write(["stock", key])) for key in "aabc"]
        for each in calls[1:3]:  # one waits in the queues, and one is being probed
            each.cancel()
            self.failureResultOf(each, CancelledError)
        self.assertEqual([self.wait(calls[0]), self.wait(calls[3])], [True, True])
        self.assert_written({"stock": 6, "a": 1, "b": 0, "c": 1})


class OnNodes(Columns):
    nodes = 3

    @property
    def reactor(self):
        return self.cluster.reactor


class DeadPartition:
    def five_nodes(self):
        """Return a ``write``, the nodes without the stock, and which keys depend on those."""
        self.cluster.close()
        self.nodes = 5
        self.setUp()
        layout = self.wait(self.kv.topology())

        def holders(key):
            partition = layout.partition_of((self.prefix + key).encode())
            return {each.name for each in layout.replicas[partition]}

        doomed = [each for each in self.cluster.nodes if each.name not in holders("stock")]
        self.is_lost = lambda key: {each.name for each in doomed} <= holders(key)
        is_lost = {f"{n}": self.is_lost(f"{n}") for n in range(24)}
        self.assertEqual({*is_lost.values()}, {False, True})
        self.enterContext(capturedLogs())
        return self.crowded(), doomed, is_lost

    def lose(self, nodes):
        for node in nodes:
            node.kill()
        self.cluster.advance(3)

    def test_a_dead_partition(self):
        write, doomed, is_lost = self.five_nodes()
        self.lose(doomed)
        keys = sorted([*is_lost] * 2, key=lambda key: (not is_lost[key], key))  # lost ones lead
        done = self.wait(together(write(["stock", key]) for key in keys))
        self.assertEqual(done, [not is_lost[key] for key in keys])
        self.assert_written({"stock": 4 + sum(done)})


def succeeded(call):
    return call.addCallbacks(lambda _: True, lambda failure: not failure.trap(KvtwistError))


class ThroughClient(OnNodes, Cancellation):
    def front(self):
        kv = self.cluster.client()

        async def write(keys, is_refused=False, held=None):
            def change(records):
                changes = {key: add(each) for key, each in records.items()}
                return changes | ({keys[-1]: HUGE} if is_refused else {})

            return await succeeded(kv.update_many(keys, change, held=held))

        return write


class ClientTests(ThroughClient, DeadPartition, ProxyTestCase):
    def test_locks_in_a_dead_partition(self):
        write, doomed, is_lost = self.five_nodes()
        locks = [self.kv.lock(key, ttl_seconds=600) for key in is_lost if is_lost[key]]
        held = [*(self.wait(each.take()) for each in locks), None, None]
        self.lose(doomed)
        calls = (write(["stock", f"{{stock}}{n}"], held=each) for n, each in enumerate(held))
        self.assertEqual(self.wait(together(calls)), [each is None for each in held])

    def test_a_partition_dies_after_the_probes(self):
        write, doomed, is_lost = self.five_nodes()
        read = Batch.read

        def kill_first(batch, reading):
            if len(batch.calls) > 8:
                patch.restore()
                for node in doomed:
                    node.kill()
            return read(batch, reading)

        patch = self.patch(Batch, "read", kill_first)
        keys = sorted(is_lost, key=is_lost.get)
        done = self.wait(together(write(["stock", key]) for key in keys))
        self.assertEqual(done, [not is_lost[key] for key in keys])
        self.assert_written({"stock": 4 + sum(done)})


class SharedLogTests(ThroughClient, ProxyTestCase):
    def setUp(self):
        super().setUp()
        self.wait(self.kv.change_map("set", "groups", "one"))
        self.cluster.advance(10)
        self.assertTrue(self.wait(self.cluster.client().topology()).is_shared)


class HttpTests(OnNodes, Cancellation, DeadPartition, ProxyTestCase):
    def front(self):
        proxy, values = Proxy(self.cluster.client(), listing_bytes_max=1000), count(1)

        async def write(keys, is_refused=False):
            sets = [op("set", key, f"{next(values)}", Flags=7) for key in keys]
            return (await proxy.txn(*sets, *[op("get", keys[0])] * 50 * is_refused)).status == 200

        return write

    def assert_written(self, counts):
        """No verb counts."""
        self.assertEqual({*self.stored(counts)}, {*+Counter(counts)})

    def test_a_session_in_a_dead_partition(self):
        _, doomed, _ = self.five_nodes()
        proxy = Proxy(self.cluster.client())
        names = (self.wait(start(proxy.session())) for _ in count())
        lock = op("lock", "{stock}lock", Session=next(filter(self.is_lost, names)))
        self.lose(doomed)
        own = op("set", "{stock}a"), op("set", "{stock}b"), lock, op("set", "{stock}c")
        sent = [proxy.txn(op("set", "stock", f"{n}"), each) for n, each in enumerate(own)]
        self.assertEqual([self.wait(each).status for each in sent], [200, 200, 500, 200])


class RedisTests(OnNodes, DeadPartition, ProxyTestCase):
    prefix = "redis:0:"

    def front(self):
        port = self.start()
        idle = [self.connect(port) for _ in range(64)]

        async def write(keys, is_refused=False):
            commands = [f"{verb} {key}" for key in keys for verb in ("INCR", "GET")]
            commands += [f"SETRANGE {keys[-1]} {len(HUGE)} x"] * is_refused
            replies = await (caller := idle.pop()).pipeline("MULTI", *commands, "EXEC")
            idle.append(caller)
            return isinstance(replies[-1], list)

        return write


class GatewayTests(Columns, HotKeyCase):
    def setUp(self):
        super().setUp()
        self.reactor, self.kv, self.numbers = self.host, self.clients[0], count()

    def front(self):
        kv = self.gateways.client(1 + next(self.numbers) % 2)

        async def write(keys, is_refused=False):
            refused = [Put("other", "refused")] * is_refused
            return await succeeded(kv.transaction(*map(Increment, keys), *refused))

        return write
