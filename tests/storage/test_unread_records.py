"""Puts that do not wait for RocksDB leave the same state as those in memory."""

from contextlib import closing
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.state.commands import Expire, SinglePut, Write, decode_entry, encode
from kvtwist.core.state.machine import StateMachine
from kvtwist.core.state.operations import Delete, Put
from kvtwist.core.state.partition_state import PartitionState
from kvtwist.core.state.records import KEEP_TTL
from kvtwist.storage.engine import NOT_CACHED
from kvtwist.storage.rocks import RocksEngine
from kvtwist.storage.states import load_state, new_state
from tests.seeds import FIRST_SEED

GROUP = 5


def random_command(random, now_ms):
    key, value = b"%d" % random.randrange(30), bytes(random.choice((0, 3, 40, 5000)))
    put = Put(key, value, random.choice((0, 0, 5, 80, KEEP_TTL)))
    writes = [Write(now_ms, 1, 0, 0, 0, (each,)) for each in (put, put, put, Delete(key))]
    return decode_entry(encode(random.choice([*writes, Expire(now_ms, now_ms, 3)])))


def facts(machine):
    expiring = [*machine.expiring(0, 10**6)]
    return machine.key_count, machine.data_bytes, expiring, machine.digest()


class UnreadRecordTests(SynchronousTestCase):
    def test_with_deletes_ttls_and_restarts(self):
        with TemporaryDirectory() as name, closing(RocksEngine(Path(name, "db"))) as engine:
            self.compare(engine, FIRST_SEED)

    def compare(self, engine, seed):
        def cached(key):
            return NOT_CACHED if random.random() < 0.5 else engine.get_cached(key)

        random, expected, unread_count = Random(seed), StateMachine(PartitionState(1)), 0
        state = new_state(GROUP, engine, cached, 1, 0, 0)
        for index in range(1, 601):
            command, records = random_command(random, index), state.records
            is_plain = isinstance(command, SinglePut) and command.ttl_ms != KEEP_TTL
            for key in state.machine.needed_keys(command):
                if records.is_missing(key, is_plain):
                    state.add_fetched(records.fetch(engine, [key]))
            answer = state.machine.apply_command(index, command)
            self.assertEqual(answer, expected.apply_command(index, command), f"seed {seed}")
            records.forget_fetched()
            if index % 30 == 0:
                unread_count += len(records.unread)
                state.add_fetched(records.fetch_unread())
                batch, number = state.take_batch()
                engine.commit(batch, sync=False)
                state.committed(number)
                if random.random() < 0.3:
                    state = load_state(GROUP, engine, cached, random.choice((0, 8000)))
                self.assertEqual(facts(state.machine), facts(expected), f"seed {seed}")
        self.assertGreater(unread_count, 20)
