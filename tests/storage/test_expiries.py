"""An expiry index that is mostly on disk gives the same results as one in memory."""

from contextlib import closing
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.raft import Entry, EntryKind
from kvtwist.core.state.commands import Expire, SinglePut, Write, decode_entry, encode
from kvtwist.core.state.machine import StateMachine
from kvtwist.core.state.operations import Delete, Put, Touch
from kvtwist.core.state.partition_state import PartitionState, expiry_key
from kvtwist.core.state.range_changes import expiring
from kvtwist.core.state.records import KEEP_TTL
from kvtwist.core.state.scan import KeyRange
from kvtwist.storage import expiries
from kvtwist.storage.engine import NOT_CACHED, Batch
from kvtwist.storage.expiries import StoredExpiries
from kvtwist.storage.offline.replay import catch_up
from kvtwist.storage.rocks import RocksEngine
from kvtwist.storage.states import load_state, new_state
from kvtwist.testing.memory_engine import MemoryEngine
from tests.expiries import index_problem
from tests.seeds import seeds

GROUP = 5


class Replica:
    """A stored state whose steps happen in any order, beside a *model* in memory."""

    def __init__(self, random):
        self.random, self.engine = random, MemoryEngine()
        self.state = new_state(GROUP, self.engine, lambda _: NOT_CACHED, 1, 0, 0)
        self.model = StateMachine(PartitionState(1))
        self.taken, self.written, self.job, self.page = [], [], None, None

    def apply(self):
        random, machine, records = self.random, self.state.machine, self.state.records
        index, key = machine.applied_index + 1, b"%d" % random.randrange(15)
        now_ms = index // 20 * 20  # so a key often gets the expiry that it had
        put = Put(key, b"v", random.choice((0, 20, 40, 60, 9000, KEEP_TTL)))
        operations = (put, put, put, put, Delete(key), Touch(key, 40))
        writes = [Write(now_ms, 1, 0, 0, 0, (each,)) for each in operations]
        command = decode_entry(encode(random.choice([*writes, Expire(now_ms, now_ms, 2)])))
        while isinstance(command, Expire) and machine.lacks_expiries_for(command):
            self.read()
        is_blind = isinstance(command, SinglePut) and command.ttl_ms != KEEP_TTL
        for key in machine.needed_keys(command):
            if records.is_missing(key, is_blind):
                self.state.add_fetched(records.fetch(self.engine, [key]))
        assert machine.apply_command(index, command) == self.model.apply_command(index, command)
        records.forget_fetched()

    def read(self):
        """Begin to read a page, read it, or deliver it."""
        if self.job is None:
            self.job = self.state.records.expiries.begin_read()
        elif self.page is None:
            self.page = self.job(self.engine)
        else:
            self.state.records.add_expiries(self.page)
            self.job = self.page = None

    def look_ahead(self):
        index = self.state.records.expiries
        start = index.look_ahead(self.model.log_time_ms, self.random.random() < 0.9)
        if start is not None and self.job is None:
            self.job = index.begin_read(start)

    def lead_at(self, now_ms):
        """Read all pages that a leader wants at this log time."""
        records = self.state.records
        while (start := records.expiries.look_ahead(now_ms, leads=True)) is not None:
            records.add_expiries(records.expiries.begin_read(start)(self.engine))

    def take(self):
        self.state.add_fetched(self.state.records.fetch_unread())
        self.taken.append(self.state.take_batch())

    def write(self):
        while self.taken:
            batch, number = self.taken.pop(0)
            self.engine.commit(batch, sync=False)
            self.written.append(number)

    def confirm(self):
        if self.written:
            self.state.committed(self.written.pop(0))

    def save(self):
        self.take()
        self.write()
        while self.written:
            self.confirm()

    def restart(self):
        self.save()
        self.state = load_state(GROUP, self.engine, lambda _: NOT_CACHED, 0)
        self.job = self.page = None

    def check(self):
        machine, model = self.state.machine, self.model
        assert index_problem(self.state.records) == ""
        after_ms = max(0, model.log_time_ms + self.random.choice((-60, -1, 0, 20)))
        span = [KeyRange(b"", None)], after_ms, after_ms + self.random.choice((20, 80))
        assert expiring(machine, *span) in (None, expiring(model, *span))
        if model.next_expiry_ms() is not None:
            assert machine.next_expiry_ms() <= model.next_expiry_ms()


class ExpiryIndexTests(SynchronousTestCase):
    def setUp(self):
        self.patch(expiries, "PAGE_ENTRIES", 3)
        self.patch(expiries, "KEPT_ENTRIES", 1)
        self.patch(expiries, "SEARCHED_ENTRIES", 4)

    def test_random_steps(self):
        weights = {
            "apply": 50,
            "read": 20,
            "look_ahead": 15,
            "take": 5,
            "write": 5,
            "confirm": 6,
            "save": 8,
            "restart": 1,
        }
        for seed in seeds(10):
            replica = Replica(random := Random(seed))
            try:
                for step in random.choices([*weights], [*weights.values()], k=400):
                    getattr(replica, step)()
                    replica.check()
                replica.restart()
                self.assertEqual(replica.state.machine.digest(), replica.model.digest())
            except AssertionError as error:
                raise self.failureException(f"seed {seed}") from error

    def test_an_offline_replay_reads_pages(self):
        replica = Replica(Random(0))
        write = Write(0, 1, 0, 0, 0, tuple(Put(b"%d" % each, b"", 5) for each in range(20)))
        for index, command in enumerate((write, Expire(5, 5, 18)), 1):
            entry = Entry(index=index, term=1, kind=EntryKind.DATA, data=encode(command))
            catch_up([replica.state], replica.engine, [entry])
            replica.restart()
        self.assertEqual(replica.state.machine.key_count, 2)

    def loaded(self, ttls_ms):
        replica = Replica(Random(0))
        puts = tuple(Put(b"%d" % at, b"", each) for at, each in enumerate(ttls_ms))
        entry = Entry(index=1, term=1, kind=EntryKind.DATA, data=encode(Write(0, 1, 0, 0, 0, puts)))
        catch_up([replica.state], replica.engine, [entry])
        replica.restart()
        return replica

    def test_memory_is_bounded_while_removals_lag(self):
        """Both windows have the same horizon here, so each page would fit the first one too."""
        self.patch(expiries, "SEARCHED_ENTRIES", 9)
        replica = self.loaded(range(5000, 65_000, 1000))
        for now_ms in range(6000, 65_000, 250):
            replica.lead_at(now_ms)
        self.assertEqual(len([*replica.state.records.expiries.items()]), 3)

    def test_a_search_that_begins_long_before_a_burst(self):
        """A slow snapshot need not scan again because many keys outside its range expire."""
        self.patch(expiries, "SEARCHED_ENTRIES", 100)
        replica = self.loaded([6500, *[9000] * 20])
        replica.lead_at(8000)
        self.assertEqual(expiring(replica.state.machine, [KeyRange(b"9", None)], 0, 9000), [b"9"])

    def test_a_page_ends_within_a_long_run_of_tombstones(self):
        self.patch(expiries, "TOMBSTONES_MAX", 20)
        times = [*range(1000, 3000), *[5000] * 100, (1 << 64) - 1]
        entries = [expiry_key(each, b"%04d" % at) for at, each in enumerate(times)]
        kept = [*entries[:4], entries[1000], *entries[-2:]]
        with TemporaryDirectory() as name, closing(RocksEngine(Path(name, "db"))) as engine:
            index, batch = StoredExpiries(engine, GROUP, 1), Batch()
            for entry in entries:
                index.remove(entry)
            for entry in kept:
                index.put(entry, True)
            index.save(batch)
            engine.commit(batch, sync=False)
            index, pages = StoredExpiries(engine, GROUP, 1), 0
            while index.horizon_ms() is not None:
                index.add_page(index.begin_read()(engine), {})
                pages += 1
        self.assertEqual([entry for entry, _ in index.items()], kept)
        self.assertIn(pages, range(50, 150))
