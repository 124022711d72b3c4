"""What the tools for data directories do with transactions that have not ended."""

from __future__ import annotations

from io import BytesIO

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.cluster.groups import group_of
from kvtwist.core.state.answers import RESULTS_MAX
from kvtwist.core.state.operations import Get, Put
from kvtwist.core.state.partition_state import PartitionState
from kvtwist.core.state.snapshot import Snapshot
from kvtwist.core.state.steps import Begin, Part, Prepare, Resolve
from kvtwist.core.state.transactions import Coordinated, Intent, Transactions
from kvtwist.errors import StoreDamaged
from kvtwist.storage.backup import BackupHeader, BackupWriter
from kvtwist.storage.engine import Batch
from kvtwist.storage.layout import TRANSACTION, data_prefix, groups_range
from kvtwist.storage.offline.check import check_view
from kvtwist.storage.offline.decisions import Decisions, settle
from kvtwist.storage.offline.restore import read_partitions
from kvtwist.storage.snapshots import backup_of, remove_orphans
from kvtwist.storage.states import load_header, load_state, save_header, save_item
from kvtwist.testing.memory_engine import MemoryEngine
from tests.core.state.machines import GENERATION, CountingMachine
from tests.storage.test_check import LAST, fill

PART = Part((), (Put(b"written", b"v", 0), Get(b"read")), (0, 1))
HOME = next(number for number in range(8) if group_of(number) == 5)


class BackupTests(SynchronousTestCase):
    def test_a_long_answer_in_one_partition(self):
        """It makes no intent, but release 0.1.0 could not read its session."""
        for count, sessions in ((RESULTS_MAX, 1), (RESULTS_MAX + 1, 0)):
            state = PartitionState(GENERATION)
            machine = CountingMachine(state)
            part = Part((), (Get(b"key"),) * count, tuple(range(count)))
            machine.apply_next(Begin(0, GENERATION, machine.open(), 0, 0, 0, (), part))
            self.assertEqual(len(backup_of(state.freeze()).sessions), sessions)


class CheckTests(SynchronousTestCase):
    """Group 5 has an undecided transaction of its own, and the intent of another."""

    def setUp(self):
        self.engine = MemoryEngine()
        fill(self.engine)
        state = load_state(5, self.engine, self.engine.get_cached)
        other = Part((), (Put(b"other", b"v", 0),), (0,))
        steps = Begin(0, 1, 0, 0, 0, HOME, (0,), PART), Prepare(0, 0, 9, other)
        for index, step in enumerate(steps, LAST - 1):
            missing = state.records.missing(state.machine.needed_keys(step))
            state.add_fetched(state.records.fetch(self.engine, missing))
            state.machine.apply_command(index, step)
            state.note(index, step)
        self.engine.commit(state.take_batch()[0], sync=True)
        self.items = dict(self.engine.scan(*groups_range(TRANSACTION)))

    def problems(self, change, *arguments):
        batch = Batch()
        change(batch, *arguments)
        self.engine.commit(batch, sync=True)
        return "; ".join(f"{each.kind}: {each.what}" for each in check_view(self.engine).problems)

    def key(self, name):
        return [each for each in self.items if each[17:].startswith(name)][-1]

    def test_sound(self):
        report = check_view(self.engine)
        self.assertEqual((report.problems, report.groups[5].current.items), ([], 4))

    def test_damage(self):
        for key, frame in self.items.items():
            said = self.problems(Batch.put, key, frame[:-1] + bytes([frame[-1] ^ 1]))
            self.assertRegex(said, "^transaction: [^;]*wrong checksum[^;]*$")
            self.problems(Batch.put, key, frame)

    def test_missing_items(self):
        for name, said in {b"l": "is missing", b"r": "do not match", b"i": "do not match"}.items():
            key = self.key(name)
            self.assertIn(said, self.problems(Batch.delete, key))
            self.problems(Batch.put, key, self.items[key])

    def test_wrong_items(self):
        for latest, said in {LAST + 1: "but its state at", 1: "intents after"}.items():
            self.assertIn(said, self.problems(save_item, 5, 1, (b"l", latest.to_bytes(8, "big"))))
        self.assertIn("transaction: ", self.problems(save_item, 5, 1, (b"z", b"")))

    def test_the_header_denies_them(self):
        header = load_header(5, self.engine)._replace(has_transactions=False)
        self.assertIn("never had one", self.problems(save_header, 5, header))

    def test_an_interrupted_snapshot(self):
        """Its items are no problem, and the next start removes them."""
        self.assertEqual(self.problems(save_item, 5, 2, (b"l", bytes(7) + b"\1")), "")
        self.engine.commit(remove_orphans(self.engine), sync=True)
        self.assertIsNone(self.engine.get(data_prefix(TRANSACTION, 5, 2) + b"l"))
        self.assertEqual(dict(self.engine.scan(*groups_range(TRANSACTION))), self.items)


class RestoreTests(SynchronousTestCase):
    def test_a_backup_with_an_intent(self):
        state, stream = PartitionState(1), BytesIO()
        state.applied_index = 7
        state.transactions.lock((1, 3), Intent(7, 0, 0, PART))
        writer = BackupWriter(stream, BackupHeader("id", 1, 1, 64, 0, ""))
        writer.write(0, 7, Snapshot(state.freeze()).chunks())
        writer.finish()
        stream.seek(0)
        error = self.assertRaises(StoreDamaged, read_partitions, stream, None, None)
        self.assertIn("state of transactions", str(error))


class SettleTests(SynchronousTestCase):
    def test_each_case(self):
        """Partition 2 has voted at index 7 for transaction 3 of partition 1."""
        transactions = Transactions()
        transactions.lock((1, 3), Intent(7, 0, 0, PART))
        committed, dropped, doubted = ([Resolve(0, 1, 3, 7)], []), ([], []), ([], [b"written"])
        for votes, home_is_complete, is_complete, wanted in [
            ((5, 7), False, False, committed),
            ((7, 5), False, False, dropped),
            ((), True, False, dropped),
            ((), False, True, doubted),
            (None, True, True, dropped),
            (None, True, False, doubted),
            (None, False, True, doubted),
        ]:
            found = {} if votes is None else {3: Coordinated(1, 0, 0, (0, 2), votes)}
            homes = {1: Decisions(found, home_is_complete), 2: Decisions({}, is_complete)}
            self.assertEqual(settle(2, transactions, homes), wanted, homes)
        self.assertEqual(settle(2, transactions, {2: Decisions({}, True)}), doubted)
