"""A program that writes far more evictable keys than their bound allows, and reads them back.

It deletes nothing. Each evictable key belongs to one lane, which has one call at a time, so the
lane knows which values a read may find. `kept_keys` only resemble evictable ones, and must stay.
"""

from collections import Counter, defaultdict
from itertools import count
from random import Random

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from kvtwist.client import Client, Put
from kvtwist.core.ring import partition_of
from kvtwist.errors import KvtwistError, ManyFailed, NotDone, OutcomeUnknown
from kvtwist.node.eviction.durable import RECORD_BYTES
from tests.simulation.nodes.keys import one_in_each

PREFIX = b"kvtwist-evictable:"
"""It is not imported, so that a wrong prefix in the nodes cannot change the checks."""
MARKABLE, MARK = b"django:cache:", b"\0kvtwist-evictable"
NEAR_MISSES = (
    b"django:cache:unmarked",
    b"django:cache",
    b"django:cache;x",
    b"kvtwist-evictable",
    b"kvtwist-evictable;x",
    b"kvtwist-evictable9",
    b"kvtwist-evictablf",
    b"Kvtwist-evictable:x",
    b"x:kvtwist-evictable:y",
    b"{kvtwist-evictable:}x",
)
KEYS_PER_PARTITION = 30
"""Together they are several times as large as its share."""
HOT_KEYS = 6
"""Half of a lane's calls go to so few keys, which are often overwritten before they are evicted."""
LANES = 2
THINK_SECONDS = 0.2
OVERSHOOT_MAX = 1.25
KEPT = "only_evictable_keys_are_evicted"


def kept_value(key):
    """It is too large to be spared as a small value, and has the mark where that means nothing."""
    return b"kept" * 75 + (b"" if key.startswith(MARKABLE) else MARK)


class CacheWriters:
    """Such a program.

    :param peers: the addresses of the members, which can change.
    :param wrong: called with the name of an invariant that does not hold, and the reason.

    :ivar is_resting: whether it begins no call.
    :ivar open_count: how many lanes are in a call.
    """

    def __init__(self, plan, network, history, peers, wrong):
        self._plan = plan
        self._network = network
        self._history = history
        self._peers = peers
        self._wrong = wrong
        self._random = Random(f"cache writers {plan.seed}")
        self._numbers = count(1)
        self._current = {}  # by key, the last value that is known to have been applied
        self._unknown = defaultdict(set)  # by key, the values that may be applied at any time
        self._kept_keys = [*NEAR_MISSES, *one_in_each(plan.partitions, b"kvtwist-evictable-")]
        self._kept_written = []
        self._refilled_bytes = None  # by partition
        self._sizes = {}  # by partition, in the end
        self.is_resting = False
        self.open_count = 0
        self.counts = Counter()

    def start(self):
        self._host = self._network.boot("10.0.22.1")
        keys = [
            (PREFIX if at % 4 < 2 else MARKABLE) + b"%d" % at
            for at in range(KEYS_PER_PARTITION * self._plan.partitions)
        ]
        for lane in range(LANES):
            running = self._run(keys[lane::LANES], self._kept_keys[lane::LANES])
            Deferred.fromCoroutine(running).addErrback(self._history.is_bug)

    def refill(self):
        """Write again, but only values that neither expire nor go at once."""
        self._refilled_bytes = dict.fromkeys(range(self._plan.partitions), 0)
        self.is_resting = False

    def is_refilled(self):
        """Whether each partition has since accepted more than it may keep."""
        return min(self._refilled_bytes.values()) > 1.5 * self._plan.cache_share_bytes

    def check(self, name, partition):
        """Check a replica that has caught up, after `refill`."""
        records = dict(partition.state.records.items())
        where = f"{name}: partition {partition.number}"
        for key in self._kept_written:
            if partition_of(key, self._plan.partitions) == partition.number and key not in records:
                self._wrong(KEPT, f"{where} has lost {key!r}")
        cached = {
            key: record[0]
            for key, record in records.items()
            if key.startswith((PREFIX, MARKABLE)) and key not in NEAR_MISSES
        }
        for key, value in cached.items():
            self._must_be_possible(key, bytes(value))
        size_bytes = sum(len(key) + len(value) + RECORD_BYTES for key, value in cached.items())
        self._sizes[partition.number] = size_bytes
        bound = self._plan.cache_share_bytes * self._plan.partitions  # a leader pools its shares
        if sum(self._sizes.values()) > OVERSHOOT_MAX * bound:
            what = f"the partitions have {self._sizes} bytes, and a bound of {bound}"
            self._wrong("cache_is_bounded", what)
        self.counts["sizes checked"] += 1

    async def _run(self, keys, kept_keys):
        random, client = self._random, self._new_client()
        while True:
            await deferLater(self._host, 2 * THINK_SECONDS * random.random())
            if self.is_resting:
                continue
            self.open_count += 1
            try:
                for key in kept_keys:
                    if key not in self._kept_written:
                        await client.put(key, kept_value(key))
                        self._kept_written.append(key)
                some = keys[:HOT_KEYS] if random.random() < 0.5 else keys
                await self._write(client, some, random.choice(kept_keys))
                if random.random() < 0.5:
                    await self._read(client, random.sample(some, 6), random.sample(kept_keys, 2))
            except KvtwistError:
                if random.random() < 0.5:  # all members may have moved
                    client.close()
                    client = self._new_client()
            self.open_count -= 1

    def _new_client(self):
        options = {"timeout_seconds": 2.0, "random": self._random.random}
        return Client(self._host, [*map(str, self._peers)], insecure=True, **options)

    def _new_value(self):
        random, share_bytes = self._random, self._plan.cache_share_bytes
        drawn = random.random()
        if drawn < 0.04 and self._refilled_bytes is None:
            size_bytes = random.randrange(share_bytes, 2 * share_bytes)
        elif drawn < 0.35:
            size_bytes = random.randrange(257)
        else:
            size_bytes = random.randrange(257, share_bytes // 3)
        return (b"%d" % next(self._numbers)).ljust(size_bytes - len(MARK), b".") + MARK

    async def _write(self, client, keys, kept_key):
        random = self._random
        kind, size = random.choice((("put", 1), ("put_many", 6), ("transaction", 3)))
        values = {key: self._new_value() for key in random.sample(keys, size)}
        expires = self._refilled_bytes is None and random.random() < 0.3
        ttl_seconds = random.uniform(0.05, 1.0) if expires else None
        try:
            if kind == "put":
                await client.put(*next(iter(values.items())), ttl_seconds=ttl_seconds)
            elif kind == "put_many":
                await client.put_many(values, ttl_seconds=ttl_seconds)
            else:
                puts = [Put(key, value, ttl_seconds) for key, value in values.items()]
                await client.transaction(*puts, Put(kept_key, kept_value(kept_key)))
        except KvtwistError as error:
            errors = error.errors if isinstance(error, ManyFailed) else dict.fromkeys(values, error)
            self._note(kind, values, errors)
            raise
        self._note(kind, values, {})

    def _note(self, kind, values, errors):
        for key, value in values.items():
            error = errors.get(key)
            if error is None:
                self._current[key] = value
                self.counts[f"keys written by {kind}"] += 1
                self.counts["oversized values"] += len(value) >= self._plan.cache_share_bytes
                if self._refilled_bytes is not None:
                    self._refilled_bytes[partition_of(key, self._plan.partitions)] += len(value)
            elif isinstance(error, OutcomeUnknown):
                self._unknown[key].add(value)
            else:
                assert isinstance(error, NotDone), repr(error)

    async def _read(self, client, keys, kept_keys):
        records = await client.get_many([*keys, *kept_keys])
        for key in kept_keys:
            if records[key] is None:
                self._wrong(KEPT, f"{key!r} has disappeared")
        for key in keys:
            value = None if records[key] is None else bytes(records[key].value)
            if value is not None:
                self._must_be_possible(key, value)
                self._unknown[key].discard(value)
            self._current[key] = value
            self.counts["misses" if value is None else "hits"] += 1

    def _must_be_possible(self, key, value):
        """No value returns once it was overwritten or seen to be gone."""
        current = self._current.get(key)
        if value != current and value not in self._unknown[key]:
            what = f"{key!r} is {value[:12]!r}, after {current and current[:12]!r}"
            self._wrong("cached_values_are_current", what)
