"""Mirrors, compared with the true contents of their prefix."""

from random import Random

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client.log import StandardLog
from kvtwist.client.mirror import REFRESH_PAUSE_SECONDS_MAX
from kvtwist.errors import Compacted, KvtwistError, Unavailable
from kvtwist.testing import SimulatedCluster
from tests.client.test_log import Lines
from tests.cluster import MemoryCluster
from tests.durable import DurableCluster
from tests.node.test_restore import RestoreCase


async def contents(client, prefix):
    return {item.key: item.value async for item in client.scan(prefix)}


class Listener:
    """Rebuilds the contents from `on_change` alone."""

    def __init__(self):
        self.known = {}

    def __call__(self, change):
        if change.kind == "put":
            self.known[change.key] = change.value
        else:
            del self.known[change.key]


class FaultTests(SynchronousTestCase):
    snapshot = False

    def test_seeds(self):
        errors = set()
        for seed in range(3):
            with SimulatedCluster(seed=seed, groups="each") as cluster:
                errors |= self.run_seed(cluster, seed)
        for kind in (Compacted, Unavailable):
            self.assertTrue(any(issubclass(each, kind) for each in errors), kind)

    def run_seed(self, cluster, seed):
        """Returns the kinds of errors that the mirror has recovered from."""
        random, listener, errors = Random(seed), Listener(), set()
        # The writer has its own machine, so it goes on while the mirror is cut off.
        reactor, cluster.reactor = cluster.reactor, cluster._network.boot("127.0.1.2")
        writer = cluster.client(timeout_seconds=1)
        cluster.reactor = reactor
        fixed = {b"m/fixed%d" % number: b"" for number in range(30)}
        cluster.run(writer.with_timeout(5).put_many(fixed))
        mirror = cluster.run(
            cluster.client(timeout_seconds=2).mirror(
                "m/", on_change=listener, snapshot=self.snapshot
            )
        )

        def work(steps):
            for _ in range(steps):
                key = f"{random.choice('mmmx')}/{random.randrange(25)}"
                value = str(random.random()) * random.choice([1, 1, 400])
                ttl_seconds = random.choice([None, None, 1])
                is_put = random.random() < 0.6
                call = (
                    writer.put(key, value, ttl_seconds=ttl_seconds)
                    if is_put
                    else writer.delete(key)
                )
                call.addErrback(lambda failure: failure.trap(KvtwistError))
                for _ in range(40):
                    cluster.advance(0.005)
                    errors.add(type(mirror.error))
                    self.assertLessEqual(fixed.items(), mirror.items(), f"seed {seed}")
                    self.assertEqual(mirror.copy(), listener.known, f"seed {seed}")

        for fault in random.sample(["cut", "restart", "both", "kill", "freeze"], 5):
            node = random.choice(cluster.nodes)
            if fault in ("cut", "both"):
                cluster.cut("client")
            elif fault != "restart":
                getattr(node, fault)()
            work(40 if fault == "cut" else 10)
            if fault in ("restart", "both"):
                for each in cluster.nodes:
                    each.kill()
                    each.start()
                work(10)
            cluster.mend()
            {"kill": node.start, "freeze": node.wake}.get(fault, list)()
            work(10)
            cluster.advance(8)
            truth = cluster.run(contents(writer.with_timeout(5), "m/"))
            self.assertEqual((mirror.copy(), mirror.error), (truth, None), f"seed {seed}: {fault}")
        return errors


class LifetimeTests(SynchronousTestCase):
    def setUp(self):
        self.cluster = MemoryCluster(3)
        self.cluster.found()
        self.kv, self.result = self.cluster.client(), self.cluster.network.result_of
        self.result(self.kv.put_many({f"m/{number}": "" for number in range(20)}))

    def test_close(self):
        with self.result(self.kv.mirror("m/")) as mirror:
            self.cluster.run(1)
        self.result(self.kv.delete("m/1"))
        self.cluster.run(1)
        self.assertEqual((len(mirror), mirror.is_in_sync, self.kv._followers), (20, False, []))

    def test_a_listener_that_fails(self):
        mirror = self.result(self.kv.mirror("m/19", on_change=lambda change: 1 / 0))
        self.result(self.kv.delete("m/19"))
        self.cluster.run(1)
        self.assertEqual((mirror, len(self.flushLoggedErrors(ZeroDivisionError))), ({}, 2))

    def test_a_node_in_memory_restarts(self):
        """Its keys vanish without a change."""
        mirror = self.result(self.kv.mirror("m/"))
        self.cluster.crash(2)
        self.cluster.start_node(2)
        self.cluster.run(15)
        truth = self.result(Deferred.fromCoroutine(contents(self.kv, "m/")))
        self.assertLess(len(truth), 20)
        self.assertEqual(mirror, truth)

    def replaced_by(self, new):
        mirror = self.result(self.kv.mirror("m/"))
        registering = self.cluster.client().register("m/me", "here")
        self.result(Deferred.fromCoroutine(registering.__aenter__()))
        self.cluster.run(1)
        for number in (1, 2, 3):
            self.cluster.crash(number)
        new.network = self.cluster.network
        new.found()
        new.run(30)
        return mirror

    def test_all_nodes_in_memory_restart(self):
        mirror = self.replaced_by(MemoryCluster(3))
        self.assertEqual((mirror.is_in_sync, mirror.copy()), (True, {b"m/me": b"here"}))

    def test_an_empty_cluster_with_disks_takes_their_place(self):
        mirror = self.replaced_by(DurableCluster(3, 4))
        self.assertEqual((mirror.is_in_sync, len(mirror)), (False, 21))


class RestoreTests(RestoreCase):
    snapshot = False

    def test_an_empty_cluster_is_not_followed(self):
        self.assert_not_followed(DurableCluster(3, 4))

    def test_a_cluster_in_memory_is_not_followed(self):
        self.assert_not_followed(MemoryCluster(3))

    def assert_not_followed(self, empty):
        self.result(self.begin_backup())
        reader, writer, lines = self.cluster.client(), self.cluster.client(), Lines(self)
        reader._kv.links.log = writer._kv.links.log = StandardLog()
        mirror = self.result(reader.mirror("key-", snapshot=self.snapshot))
        registration = self.result(
            Deferred.fromCoroutine(writer.register("me", "here").__aenter__())
        )
        before = mirror.copy()
        for number in (1, 2, 3):
            self.cluster.crash(number)
        empty.network = self.cluster.network
        empty.found()
        empty.run(30)
        self.assertEqual((mirror.is_in_sync, mirror.copy(), len(before)), (False, before, 40))
        self.assertFalse(registration.is_registered)
        self.assertEqual(self.result(empty.client().count("")), 0)
        errors = [each.getMessage() for each in lines.records if each.levelname == "ERROR"]
        self.assertEqual(["was not restored" in each for each in errors], [True, True])
        for number in (1, 2, 3):
            empty.crash(number)
        restored = self.new_cluster([self.file] * 3)
        restored.network = self.cluster.network
        restored.found()
        restored.run(30)
        self.assertEqual((mirror.is_in_sync, registration.is_registered), (True, True))

    def test_a_restored_cluster(self):
        """The mirror goes back to the backup, follows the new cluster, and leaves no connection."""
        self.result(self.begin_backup())
        listener, network = Listener(), self.cluster.network
        client = self.cluster.client()
        client._kv.links.log, lines = StandardLog(), Lines(self)
        mirror = self.result(client.mirror("key-", on_change=listener, snapshot=self.snapshot))
        backed_up = mirror.copy()
        self.put("key-1", "lost")
        self.put("key-lost", "lost")
        if self.snapshot:  # it reads the changes after it has heard of them
            self.cluster.run(REFRESH_PAUSE_SECONDS_MAX)
        self.result(self.client.close())
        for number in (1, 2, 3):
            self.cluster.crash(number)
        self.cluster.run(15)
        self.assertEqual((mirror.is_in_sync, mirror["key-1"]), (False, b"lost"))
        restored = self.new_cluster([self.file] * 3)
        restored.network = network
        restored.found()
        restored.run(20)
        self.assertEqual((mirror.is_in_sync, mirror, listener.known), (True, backed_up, backed_up))
        self.assertNotIn("ERROR", [each.levelname for each in lines.records])
        self.assertEqual(lines.take().count("the cluster is another one now"), 1)
        writer = restored.client()
        self.result(writer.put("key-1", "new"))
        restored.run(1)
        self.assertEqual(mirror["key-1"], b"new")
        self.result(writer.close())
        self.result(client.close())
        restored.run(1)
        self.assertEqual([*client._kv.reactor.transports], [])
