"""Backups while transactions run."""

from __future__ import annotations

import contextlib
import io
import os
import shutil
import tempfile
from collections import deque
from functools import partial
from itertools import pairwise, takewhile
from random import Random
from types import SimpleNamespace

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater

from kvtwist.cli.files import backup_output
from kvtwist.cli.files.backup import backup
from kvtwist.cli.files.backup_cut import Cut
from kvtwist.cli.progress import ProgressLine
from kvtwist.cli.show import Printer
from kvtwist.client import Get, Increment, Put
from kvtwist.core.ring import partition_of
from kvtwist.core.state.steps import Resolve
from kvtwist.errors import DiskFull, KvtwistError, Overloaded, Refused, Unavailable
from kvtwist.node.partitions import snapshot_reader
from kvtwist.node.replication.driving.applier import Applier
from kvtwist.node.replication.raft_partitions import RaftPartitions
from kvtwist.node.requests.backup_server import PIN_IDLE_SECONDS_MAX, BackupServer
from kvtwist.node.transactions.backup_pauses import PAUSE_SECONDS_MAX
from kvtwist.node.transactions.coordinator import Coordinator
from kvtwist.node.transactions.recovery import Recovery
from kvtwist.storage.backup import BackupReader, BackupWriter
from kvtwist.wire import commands
from tests.inside import router_of
from tests.node.requests.test_backup_server import BackupCase

ACCOUNTS = [f"account-{number}" for number in range(24)]


class TransferCase(BackupCase):
    """:ivar answered: when each transfer was answered."""

    size = 3
    partitions = 8

    def setUp(self):
        super().setUp()
        self.answered = []
        self.result(self.client.transaction(*[Increment(each, 100) for each in ACCOUNTS]))
        self.cluster.run(0.5)

    def sleep(self, seconds):
        return deferLater(self.reactor, seconds, lambda: None)

    def start_transfers(self, count=3):
        async def transfer(client, random):
            while True:
                source, target = random.sample(ACCOUNTS, 2)
                if partition_of(source.encode(), self.partitions) == partition_of(
                    target.encode(), self.partitions
                ):
                    continue
                amount = random.randrange(1, 1000)
                with contextlib.suppress(KvtwistError):
                    await client.transaction(Increment(source, -amount), Increment(target, amount))
                    self.answered.append(self.reactor.seconds())
                await self.sleep(0.01)

        for seed in range(count):
            Deferred.fromCoroutine(transfer(self.cluster.client(), Random(seed)))
        self.cluster.run(0.1)

    def longest_gap(self):
        times = [*self.answered, self.reactor.seconds()]
        return max(later - earlier for earlier, later in pairwise(times))

    def total(self):
        found = {
            key: each.value for state in self.read_back() for key, each in state.items(b"", None)
        }
        os.unlink(self.file)
        return sum(int(found[each.encode()]) for each in ACCOUNTS)

    def totals(self, count):
        totals = set()
        for _ in range(count):
            self.result(self.begin_backup())
            totals.add(self.total())
            self.cluster.run(0.2)
        return totals

    def paused(self):
        return [
            number
            for number, node in self.cluster.nodes.items()
            if router_of(node).transactions.paused_until > router_of(node).seconds()
        ]

    def open_counts(self):
        return [self.backups(number).open_count for number in (1, 2, 3)]

    def slow_down(self, command, seconds):
        """Delay the requests of the backup, for *seconds(member)* each."""
        ask = self.client.ask

        def slowly(member, asked, *rest):
            if asked is not command:
                return ask(member, asked, *rest)
            return deferLater(self.reactor, seconds(member), ask, member, asked, *rest)

        self.patch(self.client, "ask", slowly)

    def stagger_pins(self):
        self.slow_down(commands.PinBackup, lambda member: 0.1 * int(member.address.host[-1]))

    def ignore_pauses(self):
        self.patch(Coordinator, "check_not_paused", lambda _: None)


class AtomicityTests(TransferCase):
    def test_transfers(self):
        self.start_transfers()
        self.stagger_pins()
        self.assertEqual(self.totals(5), {2400})
        self.assertLess(self.longest_gap(), 0.8)
        self.assertEqual((self.open_counts(), self.paused()), ([0, 0, 0], []))

    def test_a_transaction_between_the_pins(self):
        """Safety does not rest on the pause: the backup notices, and begins again."""
        self.assertEqual(self.total_with_a_transaction_between_the_pins(), 2400)

    def test_the_second_survey_is_needed(self):
        """Without it, and without the nodes' check of a view's ``latest``, the cut is torn."""

        async def confirm(*_):
            pass

        self.patch(Cut, "_confirm", confirm)
        self.patch(BackupServer, "_check_latest", lambda _, found, answer, *rest: answer)
        self.assertNotEqual(self.total_with_a_transaction_between_the_pins(), 2400)

    def total_with_a_transaction_between_the_pins(self):
        self.ignore_pauses()
        self.stagger_pins()
        done = self.begin_backup()
        while not self.backups(1)._pins:
            self.cluster.run(0.001)
        self.result(self.spread())
        self.result(done)
        return self.total()

    def spread(self):
        """Move money from one account to all others."""
        others = [Increment(each) for each in ACCOUNTS[1:]]
        return self.cluster.client().transaction(Increment(ACCOUNTS[0], -len(others)), *others)

    def test_a_committed_transaction_is_awaited(self):
        self.assertEqual(self.total_with_a_late_resolve(0.3), 2400)

    def test_the_wait_is_needed(self):
        async def settled(cut, led):
            return (await cut._survey(led))[0]

        self.patch(Cut, "_settled", settled)
        self.assertNotEqual(self.total_with_a_late_resolve(0.3), 2400)

    def test_a_transaction_that_does_not_end(self):
        error = self.assertRaises(Unavailable, self.total_with_a_late_resolve, 1000)
        home = r"a transaction of partition \d does not end: see `kvcli status` \(6 attempts\)"
        self.assertRegex(str(error), home)
        self.assertEqual(os.listdir(self.top), [])

    def total_with_a_late_resolve(self, seconds):
        resolve = Recovery._resolve

        async def late(*arguments):
            await self.sleep(seconds)
            await resolve(*arguments)

        self.patch(Recovery, "_resolve", late)
        self.result(self.spread())
        self.result(self.begin_backup())
        return self.total()

    def test_a_node_that_is_always_too_slow(self):
        """The backup gives up, and transactions have run between its attempts."""
        self.start_transfers(1)
        self.slow_down(commands.PinBackup, lambda _: 1.5)
        error = self.assertRaises(Unavailable, self.result, self.begin_backup())
        self.assertRegex(str(error), r"partition \d took part in a new transaction")
        self.assertLess(self.longest_gap(), 1.3)
        self.cluster.run(0.1)
        self.assertEqual((self.open_counts(), os.listdir(self.top)), ([0, 0, 0], []))

    def test_a_node_dies_before_it_pins(self):
        self.start_transfers(1)
        self.stagger_pins()
        done = self.begin_backup()
        while not self.backups(1)._pins:
            self.cluster.run(0.001)
        self.cluster.crash(3)
        self.result(done)
        self.assertEqual(self.total(), 2400)

    def test_an_election_meanwhile(self):
        """Another leader may have begun transactions that the surveys did not show."""
        attempts = []
        pin = Cut._pin

        async def pin_and_restart(cut, led):
            await pin(cut, led)
            attempts.append(led)
            if len(attempts) == 1:
                self.cluster.crash(3)
                self.cluster.start_node(3)
                await self.sleep(15.0)  # it leads its partitions again, in later terms

        self.patch(Cut, "_pin", pin_and_restart)
        self.result(self.begin_backup())
        self.assertEqual((len(attempts), self.total()), (2, 2400))

    def test_the_format_is_that_of_0_1_0(self):
        """Its snapshots have version 2, and no answer with more than 255 results."""
        self.result(self.client.transaction(*[Put(f"k{number}", "v") for number in range(300)]))
        self.result(self.begin_backup())
        with self.file.open("rb") as stream:
            heads = {b"".join(each)[:15] for _, _, each in BackupReader(stream).partitions()}
        self.assertEqual(heads, {b"kvtwist state\x01\x02"})
        self.assertEqual([each for state in self.read_back() for each in state.sessions.ids()], [])

    def test_an_old_kvcli_is_refused(self):
        number = partition_of(ACCOUNTS[0].encode(), self.partitions)
        error = self.refused(
            self.client.ask_leader(number, commands.OpenBackup, {"partition": number})
        )
        self.assertIsInstance(error, Refused)
        self.assertIn("with a kvcli as new as the nodes", str(error))
        self.assertEqual(self.open_counts(), [0, 0, 0])


class PinTests(TransferCase):
    def pinned_backup(self):
        self.slow_down(commands.ReadBackup, lambda _: 20.0)
        done = self.begin_backup()
        self.cluster.run(1.0)
        self.assertEqual((self.open_counts(), self.paused()), ([1, 1, 1], []))
        return done

    def test_a_long_copy(self):
        """The views outlive their idle limit, and later transactions are not in them."""
        began, done = self.reactor.seconds(), self.pinned_backup()
        self.result(self.client.transaction(*[Increment(each) for each in ACCOUNTS]))
        self.cluster.run(20.0 * self.partitions)
        self.successResultOf(done)
        self.assertGreater(self.reactor.seconds() - began, 2 * PIN_IDLE_SECONDS_MAX)
        self.assertEqual(self.total(), 2400)

    def test_kvcli_hangs(self):
        self.slow_down(commands.ReadBackup, lambda _: 1000.0)
        self.begin_backup()
        self.cluster.run(PIN_IDLE_SECONDS_MAX + 1)
        self.assertEqual(self.open_counts(), [0, 0, 0])

    def test_kvcli_dies(self):
        self.pinned_backup().addErrback(lambda _: None)
        self.result(self.client.close())
        self.cluster.run(0.1)
        self.assertEqual(self.open_counts(), [0, 0, 0])

    def test_ctrl_c_during_the_pause(self):
        self.stagger_pins()
        done = self.begin_backup()
        while not self.backups(1)._pins:
            self.cluster.run(0.001)
        self.cluster.run(0.01)
        self.assertEqual(self.paused(), [1, 2, 3])
        done.cancel()
        self.failureResultOf(done, CancelledError)
        self.cluster.run(0.01)
        self.assertEqual((self.open_counts(), self.paused()), ([0, 0, 0], []))
        self.assertEqual(os.listdir(self.top), [])

    def test_a_full_disk(self):
        done = self.pinned_backup()
        self.cluster.disks[2].problem = DiskFull("the disk is full")
        self.put("k", "v")
        self.cluster.run(0.5)
        self.assertEqual(self.open_counts(), [1, 0, 1])
        self.cluster.run(20.0 * self.partitions)
        self.successResultOf(done)
        self.assertEqual(self.total(), 2400)


class LostNodeTests(TransferCase):
    """Each partition has several pieces, and a node is lost between two of them."""

    def setUp(self):
        super().setUp()
        self.patch(snapshot_reader, "_CHUNK_BYTES", 8)
        self.result(self.client.put_many({f"k{number}": "v" * 50 for number in range(40)}))

    def begin(self, output=None):
        self.patch(Printer, "object", lambda *_: None)
        progress = ProgressLine(io.StringIO())
        arguments = Printer(True), self.file, False, 0, progress, output
        return Deferred.fromCoroutine(backup(self.reactor, self.client, *arguments))

    def run_until_read(self, number):
        for _ in range(2000):
            if any(each.next_piece for each in self.backups(number)._open.values()):
                return
            self.cluster.run(0.001)
        self.fail(f"node-{number} is not read")

    def total_after(self, lose, output=None):
        self.start_transfers(1)
        self.slow_down(commands.ReadBackup, lambda _: 0.01)
        done = self.begin(output)
        self.run_until_read(2)
        lose()
        self.result(done)
        if output:
            self.file.write_bytes(output.getvalue())
        self.assertEqual(sum(each.key_count for each in self.read_back()), 64)
        return self.total()

    def restart_all(self):
        for number in (1, 2, 3):
            self.cluster.crash(number)
            self.cluster.start_node(number)
        self.client.transaction(Increment(ACCOUNTS[0], 0), *map(Get, ACCOUNTS[1:]))

    def test_a_stream(self):
        self.patch(backup_output, "MEMORY_BYTES_MAX", 100)
        self.assertEqual(self.total_after(lambda: self.cluster.crash(2), io.BytesIO()), 2400)

    def test_a_stream_without_a_temporary_file(self):
        self.patch(backup_output, "MEMORY_BYTES_MAX", 100)
        self.patch(tempfile, "tempdir", str(self.top / "missing"))
        self.assertEqual(self.total_after(lambda: None, io.BytesIO()), 2400)
        lose = partial(self.cluster.crash, 2)
        self.assertRaises(Unavailable, self.total_after, lose, io.BytesIO())

    def test_a_stream_spares_the_reserve_of_the_temporary_directory(self):
        """It may be on the disk of a node."""
        self.patch(backup_output, "MEMORY_BYTES_MAX", 100)
        self.patch(shutil, "disk_usage", lambda _: SimpleNamespace(total=4000, free=1000))
        self.patch(tempfile, "TemporaryFile", lambda **_: self.fail("a file was made"))
        self.assertEqual(self.total_after(lambda: None, io.BytesIO()), 2400)

    def test_a_partition_that_cannot_be_held_streams_from_its_start(self):
        self.patch(backup_output, "MEMORY_BYTES_MAX", 1000)
        self.patch(tempfile, "tempdir", str(self.top / "missing"))
        self.put(self.cluster.key_of(2), "v" * 2000)
        held_bytes, output, begin = [], io.BytesIO(), BackupWriter.begin

        def begun(writer, *arguments):
            begin(writer, *arguments)
            held_bytes.append(writer.written_bytes - output.tell())

        self.patch(BackupWriter, "begin", begun)
        self.result(self.begin(output))
        self.assertEqual(held_bytes.count(0), 1)

    def test_a_file_begins_again(self):
        self.assertEqual(self.total_after(self.restart_all), 2400)

    def test_no_later_state_stands_in(self):
        self.assertRaises(Unavailable, self.total_after, self.restart_all, io.BytesIO())

    def test_the_present_state_stands_in(self):
        """No transaction has run since the cut."""
        output = io.BytesIO()
        done = self.begin(output)
        self.run_until_read(2)
        for number in (1, 2, 3):
            self.backups(number).stop()
        self.result(done)
        self.file.write_bytes(output.getvalue())
        self.assertEqual(self.total(), 2400)

    def test_a_follower_without_the_end_of_a_transaction(self):
        """It has applied `Prepare`, but not `Resolve`."""

        def transfer():
            others = [Increment(each) for each in ACCOUNTS[1:]]
            self.result(self.client.transaction(Increment(ACCOUNTS[0], -len(others)), *others))

        self.assertEqual(self.total_with_lagging_followers(transfer, Resolve), 2400)

    def test_a_follower_without_a_plain_write(self):
        """It has the right ``latest``."""
        self.assertEqual(self.total_with_lagging_followers(self.deposit), 2400 + len(ACCOUNTS))

    def test_the_applied_index_is_needed(self):
        self.patch(RaftPartitions, "applied_index", lambda *_: 1 << 60)
        self.assertLess(self.total_with_lagging_followers(self.deposit), 2400 + len(ACCOUNTS))

    def deposit(self):
        for each in ACCOUNTS:
            self.result(self.client.increment(each))

    def total_with_lagging_followers(self, write, stop_at=object):
        """During *write* and the cut, they apply nothing from an entry of that class on."""
        apply, is_lagging = Applier.apply, [True]

        def lagging(applier):
            entries, raft = applier._to_apply, applier._log.raft
            if raft.leader == raft.replica or not is_lagging:
                return apply(applier)
            ready = [*takewhile(lambda each: not isinstance(each[1], stop_at), entries)]
            applier._to_apply = deque(ready)
            missing = apply(applier)
            applier._to_apply.extend([*entries][len(ready) :])
            return missing

        self.patch(Applier, "apply", lagging)
        write()
        self.cluster.run(0.5)
        done = self.begin()
        self.run_until_read(2)
        is_lagging.clear()
        self.cluster.crash(2)
        self.result(done)
        return self.total()


class NodeTests(TransferCase):
    size = 1

    def pause(self, paused=True):
        self.result(self.ask(commands.PauseTransactions, paused=paused))

    def test_no_request_extends_a_pause(self):
        self.start_transfers(1)
        for _ in range(40):
            self.pause()
            self.cluster.run(0.1)
        self.assertTrue(PAUSE_SECONDS_MAX <= self.longest_gap() < 1.3, self.longest_gap())
        self.assertGreater(len(self.answered), 50)

    def test_a_pause_ends_with_its_last_connection(self):
        self.pause()
        first, self.client = self.client, self.cluster.client()
        self.pause()
        self.pause(False)
        self.assertEqual(self.paused(), [1])
        self.result(first.close())
        self.cluster.run(0.01)
        self.assertEqual(self.paused(), [])

    def test_a_pin_counts_as_one_backup(self):
        pins = [self.result(self.ask(commands.PinBackup, numbers=[0, 1]))["pin"] for _ in "1234"]
        self.result(self.ask(commands.OpenBackup, partition=0, pin=pins[0]))
        self.assertIsInstance(self.refused(self.ask(commands.PinBackup, numbers=[0])), Overloaded)
        for number in (0, 1, 2):
            asked = self.ask(commands.OpenBackup, partition=number, pin=pins[0])
            self.assertIsInstance(self.refused(asked), Refused)

    def test_another_connection_cannot_use_a_pin(self):
        pin = self.result(self.ask(commands.PinBackup, numbers=[0]))["pin"]
        self.client = self.cluster.client()
        asked = self.ask(commands.OpenBackup, partition=0, pin=pin)
        self.assertIsInstance(self.refused(asked), Unavailable)

    def test_bad_lists(self):
        for followed, applied in (([1], []), ([0], [1]), ([8], [1])):
            asked = self.ask(commands.PinBackup, numbers=[0], followed=followed, applied=applied)
            self.assertIsInstance(self.refused(asked), Refused)
        survey = commands.SurveyTransactions, {"confirmed": True}
        for command, more in ((commands.PinBackup, {}), survey):
            for numbers in ([], [1, 1], [0, 8]):
                asked = self.ask(command, numbers=numbers, **more)
                self.assertIsInstance(self.refused(asked), Refused)


class WithoutTransactionsTests(BackupCase):
    size = 3

    def test_a_lost_view_is_replaced(self):
        key = self.cluster.key_of(3)
        self.put(key, "v")
        take = Cut.take

        async def take_and_crash(cut):
            await take(cut)
            self.cluster.crash(3)

        self.patch(Cut, "take", take_and_crash)
        self.result(self.begin_backup())
        self.assertEqual(sum(each.key_count for each in self.read_back()), 1)
