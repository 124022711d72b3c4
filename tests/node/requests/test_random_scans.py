"""Random listings and reads agree with a model, between writes, failovers and layout switches."""

from itertools import groupby
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Delete, Get, Put
from kvtwist.client.kv import scan
from kvtwist.storage import record_cache
from kvtwist.testing import SimulatedCluster
from tests.durable import shorten_logs

KEYS = [f"{a}/{b}{c}" for a in "abc" for b in ("", "x/", "x0", "y/z/") for c in ("", *"01234")]
PREFIXES = ("", "a/", "a/", "a/x", "b/", "b/y/", "c")
LONG_TTL_SECONDS = 9000


class Run:
    """:ivar model: for each key, its value and whether it has a TTL."""

    def __init__(self, case, cluster, seed):
        self.case, self.cluster, self.random = case, cluster, Random(seed)
        self.writer, self.reader = (cluster.client(timeout_seconds=30) for _ in range(2))
        self.model = dict.fromkeys(KEYS, (b"first", False))
        self.layout = "each"
        cluster.run(self.writer.put_many(dict.fromkeys(KEYS, b"first")))

    async def items(self, prefix, **options):
        return [
            (each.key.decode(), (each.value, each.ttl_seconds is not None))
            async for each in self.reader.scan(prefix, **options)
        ]

    def write(self):
        """A listing runs at the same time, so that ranges are cached while they change."""
        random, model, kv = self.random, self.model, self.writer
        key, other = random.sample(KEYS, 2)
        value, ttl = random.randbytes(random.choice((0, 4, 4, 900))), None
        kind = random.choice(("put", "put", "touch", "transaction"))
        if kind == "transaction":
            writing = kv.transaction(Put(key, value), Delete(other))
            model.pop(other, None)
        elif kind == "touch" and key in model:
            value, ttl = model[key][0], random.choice((0.2, LONG_TTL_SECONDS))
            writing = kv.touch(key, ttl_seconds=ttl)
        else:
            ttl = random.choice((None, None, LONG_TTL_SECONDS))
            writing = kv.put(key, value, ttl_seconds=ttl)
        model[key] = value, ttl is not None
        self.cluster.advance(random.uniform(0, 0.004))
        self.cluster.run(self.items(random.choice((key[:2], key[:3]))))
        self.cluster.run(writing)
        if ttl == 0.2:
            self.cluster.advance(0.5)
            del model[key]

    def expected(self, prefix, start="", end="z", limit=None, separator=None, **options):
        def shown(key):
            at = key.find(separator, len(prefix)) if separator else -1
            if at >= 0:
                return key[: at + 1], (b"", False)
            value, has_ttl = self.model[key]
            return key, (b"" if "keys_only" in options else value, has_ttl)

        keys = [key for key in self.model if key.startswith(prefix) and start <= key < end]
        keys.sort(reverse="reverse" in options)
        return [each for each, _ in groupby(map(shown, keys))][:limit]

    def check(self):
        random, run = self.random, self.cluster.run
        prefix, keys = random.choice(PREFIXES), sorted(random.sample(KEYS, 2))
        options = {"start": keys[0], "end": keys[1], "limit": random.randint(1, 9)}
        options |= {"separator": "/", "reverse": True, "keys_only": True, "snapshot": True}
        options = {name: each for name, each in options.items() if random.random() < 0.25}
        found = run(self.items(prefix, **options))
        self.case.assertEqual(found, self.expected(prefix, **options), (prefix, options))
        values = [each and each.value for each in run(self.reader.transaction(*map(Get, keys)))]
        self.case.assertEqual(values, [self.model.get(key, [None])[0] for key in keys])

    def steps(self, count):
        for _ in range(count):
            self.write()
            self.check()

    def fail_over(self, kind):
        """A quiescent leader is replaced, and the reader does not know it."""
        cluster = self.cluster
        cluster.advance(2)
        cluster.run(self.items("a/"))
        node = cluster.leader(self.random.choice(KEYS))
        others = [each.name for each in cluster.nodes if each.name != node.name]
        begin, end = {
            "cut": (lambda: cluster.cut(node.name, *others), cluster.mend),
            "freeze": (node.freeze, node.wake),
            "crash": (node.cut_power, node.start),
        }[kind]
        begin()
        values = dict.fromkeys(self.random.sample(KEYS, 40), self.random.randbytes(4))
        cluster.run(self.writer.put_many(values))
        self.model |= {key: (value, False) for key, value in values.items()}
        if kind == "crash":
            cluster.advance(6)  # the leaders stop keeping entries for it
            cluster.run(self.writer.put_many(values))
            cluster.advance(1)
        if kind != "freeze":
            self.check()
        end()
        self.check()

    def switch(self):
        self.layout = "one" if self.layout == "each" else "each"
        self.cluster.run(self.writer.change_map("set", "groups", self.layout))
        for _ in range(8):
            self.cluster.advance(0.4)
            self.steps(1)


class RandomScanTests(SynchronousTestCase):
    def play(self, seed, steps=3):
        shorten_logs(self, 8)  # a node that returns needs snapshots
        with SimulatedCluster(seed=seed, groups="each") as cluster:
            run = Run(self, cluster, seed)
            for _ in range(2):
                for kind in run.random.sample(("cut", "freeze", "crash"), 3):
                    run.steps(steps)
                    run.fail_over(kind)
                run.switch()

    def test_usual_sizes(self):
        self.play(1)

    def test_small_pages_and_caches(self):
        self.patch(record_cache, "GROUP_BYTES_MAX", 16 << 10)
        self.patch(scan, "MEMORY_BYTES", 1024)
        self.patch(scan, "_PAGES_PER_MERGE", 3)
        self.play(2)
