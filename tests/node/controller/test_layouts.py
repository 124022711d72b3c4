"""Partitions share one Raft log or have one each, and the cluster switches while it works."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from io import BytesIO, StringIO
from itertools import chain
from pathlib import Path

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater
from twisted.logger import LogLevel

from kvtwist.cli.files.backup import backup
from kvtwist.cli.progress import ProgressLine
from kvtwist.client import Condition, Delete, Get, Increment, Put
from kvtwist.client.fanout.rounds import PlainObserveKeys, Round
from kvtwist.client.fanout.scan_pages import ScanPages
from kvtwist.client.kv.snapshots.rounds import Rounds
from kvtwist.core.address import Address
from kvtwist.core.cluster.groups import META, SEAL, SHARED, group_of
from kvtwist.core.controller import layout
from kvtwist.core.controller.goal import goal
from kvtwist.core.controller.seen import Sealed, Seen
from kvtwist.core.raft import EntryKind
from kvtwist.core.ring import partition_of
from kvtwist.core.state.commands import Advance
from kvtwist.core.state.entries import encode_shared
from kvtwist.core.state.joint import JointCommit
from kvtwist.core.state.scan import BYTES_MAX, ScanRange
from kvtwist.core.state.snapshot import restore
from kvtwist.core.state.steps import Resolve
from kvtwist.errors import ConditionsFailed, ConfigurationError, KvtwistError, Refused
from kvtwist.node.replication.host import ReplicaHost
from kvtwist.node.replication.serving.group_log import GroupLog
from kvtwist.node.transactions.participant import Participants
from kvtwist.storage import logs
from kvtwist.storage.backup import BackupReader
from kvtwist.storage.checksums import encode_frame
from kvtwist.storage.engine import Batch
from kvtwist.storage.layout import (
    BASE,
    ENTRY,
    HARD,
    MAP,
    RECORD,
    STATE,
    data_prefix,
    entry_key,
    group_key,
)
from kvtwist.storage.offline.check import check_view
from kvtwist.storage.offline.salvage import Salvage, read_disk
from kvtwist.storage.states import load_header, save_header
from kvtwist.storage.store import Store
from kvtwist.testing.disk import full
from kvtwist.wire.survey import Survey
from tests.cluster import CLIENT_IP, PORT, ip_of
from tests.durable import DurableCase, SteadyDisk, salvaged_values, shorten_logs
from tests.inside import controller_of, partitions_of
from tests.node.monitoring.test_timeline_log import logged
from tests.simulation.transactions.backups import _Silent

PARTITIONS = 4
KEYS = [
    next(key for at in range(99) if partition_of((key := f"k{at}").encode(), PARTITIONS) == number)
    for number in range(PARTITIONS)
]
"""One in each partition."""
A, B, C, D = KEYS


class LayoutCase(DurableCase):
    size = 3
    partitions = PARTITIONS

    def setUp(self):
        super().setUp()
        self.run_for, self.host = self.cluster.run, self.cluster.network.host(CLIENT_IP)
        self.result(self.client.put_many(dict.fromkeys(KEYS, "0")))
        self.run_for(2)

    def maps(self):
        return [node.cluster.saved for node in self.cluster.nodes.values()]

    @property
    def map(self):
        return max(filter(None, self.maps()), key=lambda each: each.epoch)

    def until(self, holds, seconds=20.0, step=0.01):
        for _ in range(int(seconds / step)):
            if holds():
                return
            self.run_for(step)
        self.fail(f"not within {seconds} s: {self.map}, {self.cluster.fatal_errors}")

    def want(self, groups):
        self.result(self.client.change_map("set", "groups", groups))

    def until_shared(self, is_shared=True, seconds=20.0):
        def is_done():
            return all(
                each and each.is_shared == is_shared and not each.seal for each in self.maps()
            )

        self.until(is_done, seconds)

    def switch(self, groups):
        self.want(groups)
        self.until_shared(groups == "one")
        self.run_for(1.5)

    def leader(self, group=SHARED):
        (number,) = [n for n in self.cluster.nodes if self.replicas(n).replica(group).leads]
        return number

    def other_than(self, *numbers):
        return next(each for each in self.cluster.nodes if each not in numbers)

    def outcome(self, deferred):
        """An error fails a check."""
        try:
            return self.result(deferred)
        except KvtwistError as error:
            self.fail(repr(error))

    def values(self):
        return [int(each.value) for each in self.outcome(self.client.get_many(KEYS)).values()]

    def add_to_all(self):
        return self.client.transaction(*map(Increment, KEYS))

    def power_cut(self, kept=0):
        numbers = [*self.cluster.nodes]
        for number in numbers:
            self.cluster.crash(number, kept)
        try:
            self.cluster.start(*numbers)
        except (KvtwistError, ValueError) as error:
            self.fail(f"a node does not start: {error!r}")

    def join(self, number, **changes):
        self.cluster.disks[number] = SteadyDisk()
        known = Address(ip_of(self.other_than(number)), PORT)
        self.cluster.start_node(number, founders=(), join=(known,), **changes)

    def hold_reports(self, *numbers):
        """These nodes apply a seal, but do not report it while they are in the result."""
        held, before = {f"node-{each}" for each in numbers}, ReplicaHost.sync_seal

        async def sync_seal(host):
            return None if host._name in held else await before(host)

        self.patch(ReplicaHost, "sync_seal", sync_seal)
        return held

    def hold_resolves(self):
        """Intents stay until the result is cleared."""
        holding, propose = [True], Participants.propose

        def held(participants, number, step):
            return (
                Deferred()
                if holding and type(step) is Resolve
                else propose(participants, number, step)
            )

        self.patch(Participants, "propose", held)
        return holding

    def proposed(self):
        """The commands that are proposed from now on."""
        found, submit = [], GroupLog.submit
        self.patch(GroupLog, "submit", lambda *given: found.append(given[2]) or submit(*given))
        return found

    def status(self):
        return self.result(next(iter(self.cluster.nodes.values())).status())

    def assert_sound(self):
        self.assertEqual(self.cluster.fatal_errors, {})
        for number in self.cluster.nodes:
            self.assertEqual(check_view(self.cluster.disks[number].synced).problems, [])


class Load:
    """Transactions on all `KEYS`, four at a time."""

    def __init__(self, case):
        self.done, self.errors, self.longest_seconds, self.is_over = 0, [], 0.0, False
        self._case = case
        self.ended = gatherResults([Deferred.fromCoroutine(self._run()) for _ in range(4)])

    async def _run(self):
        host = self._case.host
        while not self.is_over:
            began = host.seconds()
            try:
                await self._case.add_to_all()
                self.done += 1
            except KvtwistError as error:
                self.errors.append(repr(error))
            self.longest_seconds = max(self.longest_seconds, host.seconds() - began)
            await deferLater(host, 0.1)

    def end(self):
        self.is_over = True
        self._case.result(self.ended)


class SwitchTests(LayoutCase):
    def test_the_default_stays(self):
        self.run_for(15)
        self.assertEqual((self.map.is_shared, self.map.origin), (False, None))

    def test_under_load(self):
        """No call fails, waits for a second, is lost or is done twice."""
        load = Load(self)
        for groups in ("one", "each", "one"):
            self.switch(groups)
            self.assertEqual(len(self.replicas().all()), 2 if groups == "one" else 1 + PARTITIONS)
        load.end()
        self.assertEqual((load.errors, self.values()), ([], [load.done] * PARTITIONS))
        self.assertLess(load.longest_seconds, 1.0)
        self.assert_sound()

    def test_a_watch_goes_on(self):
        """Also from a cursor of the other layout."""
        scan = self.client.scan()
        self.result(Deferred.fromCoroutine(anext_of(scan)))
        for groups in ("one", "each"):
            self.put(A, groups)
            self.switch(groups)
        watch = self.client.watch(after=scan.cursor)
        changes = [self.outcome(Deferred.fromCoroutine(anext_of(watch))) for _ in range(2)]
        self.assertEqual([each.value for each in changes], [b"one", b"each"])

    def test_a_lock_stays(self):
        lock = self.result(
            Deferred.fromCoroutine(self.client.lock("lock", ttl_seconds=3).__aenter__())
        )
        for groups in ("one", "each"):
            self.switch(groups)
            self.outcome(self.client.put(A, groups, held=lock))

    def test_sessions_stay(self):
        self.result(self.client.increment(A))
        self.switch("one")
        proposed = self.proposed()
        self.outcome(self.client.increment(A))
        self.assertEqual({type(each).__name__ for each in proposed}, {"Write"})
        self.assertEqual(self.get(A), b"2")

    def test_numbers_rise(self):
        """Session ids are indexes, the ids of transactions have the term, and messages are checked
        by the ids of replicas."""

        def numbers():
            rafts = [each.raft for id, each in self.replicas().all().items() if id != META]
            ids = [id for each in rafts for id in each.configuration.voters]
            return [each.last_index for each in rafts], [each.term for each in rafts], ids

        for number in range(20):
            self.put(D, str(number))
        for groups in ("one", "each"):
            before = numbers()
            self.want(groups)
            self.until_shared(groups == "one")
            for old, new in zip(before, numbers(), strict=True):
                self.assertGreater(min(new), max(old))

    def test_entries_are_counted(self):
        self.cluster.crash(1)
        node = self.cluster.start_node(1, http=Address(ip_of(1), 9001))
        self.run_for(3)

        def applied():
            found = {each.name: each for each in node._metrics.all()}
            return found["kvtwist_applied_entries_total"].values[()]

        for groups in ("one", "each"):
            for _ in range(50):
                self.result(self.add_to_all())
            before = applied()
            self.switch(groups)
            self.assertLess(applied() - before, 30)
            before = applied()
            for _ in range(10):
                self.put(A, "1")
            self.run_for(0.5)
            self.assertIn(applied() - before, range(10, 20))

    def test_it_is_logged(self):
        with logged(LogLevel.info) as lines:
            self.switch("one")
            self.run_for(5)
        self.assertEqual(sum("one Raft" in each for each in lines), 3, lines)

    def test_owners_spread_again(self):
        before = self.map.placement.replicas
        self.switch("one")
        self.switch("each")
        self.assertEqual(self.map.placement.replicas, before)

    def test_an_open_transaction(self):
        """It is committed, and its intents end in the shared log. Till then others wait."""
        holding = self.hold_resolves()
        self.result(self.client.transaction(Increment(A), Increment(B)))
        self.switch("one")
        waiting = self.client.transaction(Increment(C), Increment(B, 10))
        scanning = Deferred.fromCoroutine(all_items(self.client.scan()))
        self.run_for(0.5)
        self.assertNoResult(waiting)
        self.assertNoResult(scanning)
        holding.clear()
        self.replicas(self.leader()).replica(SHARED).hand_over(
            self.replicas(self.other_than(self.leader())).replica(SHARED).raft.replica
        )
        self.assertEqual(self.outcome(waiting), (1, 11))
        self.assertEqual(self.values(), [1, 11, 1, 0])
        found = {each.key.decode(): each.value for each in self.outcome(scanning)}
        self.assertIn(found[B], (b"1", b"11"))

    def test_power_cuts_at_each_moment(self):
        """Just when a node has the next map, and some milliseconds after that."""
        self.patch(layout, "RETRY_SECONDS_MAX", 1.0)
        for at in range(12):
            is_shared = self.map.is_shared
            self.outcome(self.add_to_all())
            self.want("each" if is_shared else "one")
            self.until(lambda: self.map.seal)
            if at % 3:
                self.until(lambda: not self.map.seal, step=0.001)
            self.run_for(at * 0.03 * (at % 3 == 0) + 0.002 * (at % 3 == 2))
            self.power_cut(kept=at % 2)
            self.until_shared(not is_shared)
            self.assertEqual(self.values(), [at + 1] * PARTITIONS)
            self.assert_sound()

    def test_the_map_and_the_logs_are_one_batch(self):
        kinds, write = [], Store.write

        def noted(store, batch, **how):
            if any(key == MAP for _, key, _ in batch.operations):
                kinds.append({key[:1] for _, key, _ in batch.operations})
            return write(store, batch, **how)

        self.patch(Store, "write", noted)
        self.switch("one")
        self.assertEqual(kinds[-1], {MAP, BASE, HARD, ENTRY, STATE})

    def test_a_report_is_durable(self):
        self.hold_reports(3)
        self.want("one")
        self.until(lambda: self.map.seal)
        sealing = partitions_of(self.cluster.nodes[1])._host.on_tick.__self__._sealing
        self.until(lambda: sealing.sealed, step=0.001)
        headers = [load_header(group_of(at), self.cluster.disks[1].synced) for at in range(4)]
        self.assertEqual({each.generation for each in headers}, {self.map.seal})

    def test_a_full_disk_at_the_switch(self):
        number = self.other_than(self.leader(META))
        self.want("one")
        self.until(lambda: self.map.is_shared, step=0.0005)
        self.assertFalse(self.cluster.nodes[number].cluster.saved.is_shared)
        self.cluster.disks[number].problem = full()
        self.outcome(self.add_to_all())
        self.cluster.disks[number].problem = None
        self.until_shared()
        self.until(lambda: self.replicas(number).partitions[3].revision == 2)
        self.assert_sound()

    def test_an_old_copy_is_no_layout_successor(self):
        copy = self.cluster.disks[3].copy()
        self.outcome(self.add_to_all())
        self.switch("one")
        layout_successors = self.map
        self.cluster.crash(3)
        self.cluster.disks[3] = copy
        node = self.cluster.start_node(3)
        self.assertFalse(partitions_of(node)._host.can_follow(layout_successors))
        self.run_for(15)
        self.assertEqual(self.values(), [1] * PARTITIONS)

    def test_behind_the_cluster_version(self):
        self.cluster = type(self.cluster)(3, PARTITIONS)
        for number in (1, 2, 3):
            self.cluster.start_node(number, cluster_version_max=4, groups="one")
        self.cluster.run(15)
        self.assertEqual((self.map.cluster_version, self.map.layout), (4, ""))
        with self.assertRaisesRegex(Refused, "needs cluster version 5"):
            self.result(self.cluster.client().change_map("set", "groups", "one"))

    def test_bad_values(self):
        with self.assertRaisesRegex(Refused, "use auto, each or one"):
            self.want("two")
        for changes in ({"groups": "two"}, {"groups": "one", "memory": True}):
            with self.assertRaisesRegex(ConfigurationError, "--groups"):
                self.cluster.start_node(1, **changes)


class CancelTests(LayoutCase):
    def test_all_must_report(self):
        """Writes wait until it is cancelled, reads do not, and the next attempt has a pause."""
        held = self.hold_reports(3)
        self.want("one")
        self.until(lambda: all(each.seal for each in self.maps()))
        self.run_for(0.5)
        self.assertTrue(self.map.seal)
        writing, putting = self.add_to_all(), self.client.put(f"{{{A}}}other", "")
        self.assertEqual(self.values(), [0] * PARTITIONS)
        self.run_for(0.5)
        self.assertNoResult(writing)
        self.assertNoResult(putting)
        self.until(lambda: not self.map.seal, 2)
        self.outcome(writing)
        self.outcome(putting)
        cancelled = self.map
        self.assertFalse(cancelled.is_shared)
        held.clear()
        self.run_for(layout.RETRY_SECONDS - 1)
        self.assertEqual(self.map, cancelled)
        self.until_shared()
        self.assertEqual(self.values(), [1] * PARTITIONS)

    def test_the_report_of_a_cancelled_seal(self):
        sealed = self.map.with_groups(
            *(replace(self.map.row_of(at), generation=2 * SEAL + 1) for at in range(PARTITIONS))
        )
        reports = {each.name: Sealed(sealed.seal, 5, 5) for each in sealed.members}
        self.assertTrue(layout.next_step(sealed, Seen(sealed=reports)).is_shared)
        reports["node-2"] = Sealed(SEAL, 5, 5)
        self.assertIs(layout.next_step(sealed, Seen(sealed=reports)), sealed)

    def test_without_the_meta_group(self):
        """No timer of a node ends a seal, and status says why writes wait."""
        self.patch(layout, "SEALED_SECONDS_MAX", 60)
        self.hold_reports(3)
        self.want("one")
        self.until(lambda: self.map.seal)
        self.run_for(5)
        self.assertRaises(KvtwistError, self.result, self.client.put(A, "1"))
        self.assertIn("writes pause until the meta group", self.cluster.nodes[1].trouble())
        self.assertIn("writes pause until the meta group", str(self.status()))
        self.assertEqual(self.values(), [0] * PARTITIONS)

    def test_a_node_that_keeps_its_seal(self):
        """Its disk is full, so it cannot store the next map. The others go on."""
        self.hold_reports(3)
        self.want("one")
        self.until(lambda: self.cluster.nodes[3].cluster.saved.seal)
        self.cluster.disks[3].problem = full()
        self.run_for(20)
        self.put(A, "1")
        survey = Survey(self.client.ask)
        self.result(Deferred.fromCoroutine(survey.ask_everything(self.cluster.addresses[2:])))
        self.assertTrue(survey.partition_map.is_stuck)
        self.assertEqual({each.problem for each in survey.verdicts(range(PARTITIONS))}, {""})

    def test_none_begins_without_a_member(self):
        self.cluster.crash(3)
        self.run_for(2)
        self.want("one")
        self.run_for(2)
        epoch = self.map.epoch
        self.run_for(10)
        self.assertEqual(self.map.epoch, epoch)
        self.assertIn("the switch waits", str(self.status()))
        self.restart(3)
        self.until_shared()

    def test_paused(self):
        self.result(self.client.change_map("pause"))
        self.want("one")
        self.run_for(5)
        self.assertFalse(self.map.is_shared)


class SharedTests(LayoutCase):
    def setUp(self):
        shorten_logs(self, 4)
        super().setUp()
        self.switch("one")
        self.result(self.client.put_many(dict.fromkeys(KEYS, "0")))

    def requests(self):
        """How often the client calls these from now on."""
        sent = Counter()
        for owner, name in (
            (Round, "pack"),
            (PlainObserveKeys, "result_of"),
            (ScanPages, "_ask"),
            (Rounds, "read"),
        ):
            before = getattr(owner, name)
            self.patch(owner, name, lambda *a, o=owner, call=before: sent.update([o]) or call(*a))
        return sent

    def test_a_transaction_is_one_entry(self):
        proposed = self.proposed()
        results = self.result(self.client.transaction(Increment(A), Put(B, "x"), Delete(C), Get(D)))
        self.assertEqual([type(each) for each in proposed], [JointCommit])
        self.assertEqual((results[0], results[3].value), (1, b"0"))
        self.assertEqual([self.get(key) for key in KEYS], [b"1", b"x", None, b"0"])

    def test_the_same_failures(self):
        def failures():
            when = [Condition(D, 0), Condition(A, None), Condition(B, 0)]
            with self.assertRaises(ConditionsFailed) as caught:
                self.result(self.client.transaction(Put(A, "x"), Put(C, "x"), when=when))
            return caught.exception.failures

        shared = failures()
        self.switch("each")
        self.assertEqual((shared, len(shared), self.values()), (failures(), 2, [0] * PARTITIONS))

    def test_reads_take_one_round(self):
        self.run_for(2)  # the client learns the layout
        sent = self.requests()
        self.assertEqual(len(self.result(self.client.transaction(*map(Get, KEYS)))), PARTITIONS)
        items = self.result(Deferred.fromCoroutine(all_items(self.client.scan(snapshot=True))))
        self.assertEqual([each.key.decode() for each in items], sorted(KEYS))
        self.assertEqual(sent, {PlainObserveKeys: 1, ScanPages: 1})

    def test_a_large_snapshot(self):
        """It is read from several views, so it needs rounds."""
        self.result(self.client.put_many({f"many/{at}": "" for at in range(2500)}))
        sent = self.requests()
        scan = self.client.scan("many/", snapshot=True)
        self.assertEqual(len(self.result(Deferred.fromCoroutine(all_items(scan)))), 2500)
        self.assertGreater(sent[Rounds], 0)

    def test_large_pages_are_not_collected(self):
        """Each is fitted to the answer when it is read."""
        for key in KEYS:
            self.put(key, "x" * BYTES_MAX)
        ranges = [ScanRange(b"", None, 100, BYTES_MAX)] * PARTITIONS
        pages = self.result(partitions_of(self.cluster.nodes[self.leader()]).scan_shared(ranges))
        self.assertEqual(len(pages), 1)
        items = self.result(Deferred.fromCoroutine(all_items(self.client.scan(snapshot=True))))
        self.assertEqual([len(each.value) for each in items], [BYTES_MAX] * PARTITIONS)

    def test_a_scan_sees_expiry(self):
        self.result(self.client.put_many(dict.fromkeys(KEYS[1:], "0"), ttl_seconds=1))
        partitions_of(self.cluster.nodes[self.leader()]).pause_expiry(True)
        self.run_for(1.1)
        items = self.result(Deferred.fromCoroutine(all_items(self.client.scan(snapshot=True))))
        self.assertEqual([each.key.decode() for each in items], [A])

    def test_a_scan_sees_expiry_behind_a_full_page(self):
        """Once the first record is gone, the same view reaches a further partition."""
        self.result(self.client.put(A, "x" * BYTES_MAX, ttl_seconds=1))
        self.result(self.client.put(B, "0", ttl_seconds=1))
        partitions_of(self.cluster.nodes[self.leader()]).pause_expiry(True)
        self.run_for(1.1)
        items = self.result(Deferred.fromCoroutine(all_items(self.client.scan())))
        self.assertEqual([each.key.decode() for each in items], sorted([C, D]))

    def test_a_record_that_is_cached_meanwhile(self):
        """The engine's cache changes on other threads."""
        self.run_for(2)
        leader, is_cold = self.leader(), iter([True])
        self.cluster.go_cold(leader)
        self.patch(self.cluster.disks[leader], "is_cold", lambda: next(is_cold, False))
        reading = self.replicas(leader).partitions[1].read(B.encode())
        self.run_for(0.02)
        self.assertEqual(self.successResultOf(reading)[0], b"0")

    def test_a_waiting_read_wakes(self):
        waiting = self.client.wait(C, self.result(self.client.get(C)).version)
        self.run_for(0.5)
        self.result(self.add_to_all())
        self.run_for(0.1)
        self.assertEqual(self.successResultOf(waiting).value, b"1")

    def test_each_has_its_own_log_time(self):
        """A transaction whose home is far ahead lets nothing else expire."""
        self.result(self.client.put(B, "0", ttl_seconds=30))
        home = self.replicas(self.leader()).partitions[0]
        self.result(home.propose(lambda stamp_ms: Advance(stamp_ms + 100_000)))
        self.outcome(self.client.transaction(Put(A, "1"), Put(f"{{{B}}}other", "1")))
        self.assertEqual(self.get(B), b"0")

    def test_time_passes_in_an_idle_partition(self):
        """Also across an election, while other partitions have entries in flight."""
        self.result(self.client.put(B, "0", ttl_seconds=10))
        self.run_for(8)
        leader = self.leader()
        self.client.put(A, "1").addErrback(lambda _: None)
        follower = self.replicas(self.other_than(leader)).replica(SHARED)
        self.until(lambda: follower.raft.last_index > follower.applied_index, step=0.0001)
        self.cluster.crash(leader)
        self.run_for(4)
        self.assertIsNone(self.get(B))

    def test_all_are_saved_at_one_index(self):
        for number in range(10):
            self.result(self.add_to_all())
            self.put(A, str(number + 1))
            self.run_for(0.15)
            self.assert_sound()
        self.power_cut(kept=1)
        self.assertEqual(self.values(), [10] * PARTITIONS)

    def test_a_snapshot(self):
        behind = self.other_than(self.leader())
        self.cluster.crash(behind)
        for _ in range(60):
            self.result(self.add_to_all())
            self.run_for(0.1)
        self.restart(behind)
        replica = self.replicas(behind).replica(SHARED)
        self.assertEqual(replica.data_versions, [2] * PARTITIONS)
        self.assertEqual([each.revision for each in replica.partitions], [62] * PARTITIONS)
        self.switch("each")
        self.assert_sound()

    def test_a_lost_disk(self):
        self.cluster.crash(3)
        self.run_for(2)
        self.join(3, replace=True)
        self.until(lambda: len(self.replicas(3).partitions) == PARTITIONS, 40, 0.1)
        self.switch("each")
        self.assertEqual(set(salvaged_values(self.cluster.disks[3])), {*map(str.encode, KEYS)})

    def test_status_counts_partitions(self):
        status = self.status()
        self.assertEqual(sorted(each["leads"] for each in status["nodes"]), [0, 0, PARTITIONS])
        self.assertIn("All 4 partitions share one Raft log", str(status))
        events = partitions_of(self.cluster.nodes[1])._host._events.after(0)
        (event,) = [each.fields for each in events if each.kind == "layout"]
        self.assertEqual((event["groups"], event["has_switched"]), ("one", True))

    def test_a_backup_sees_transactions(self):
        """Its second survey must differ, in each partition."""
        before = [
            each.transactions.latest for each in self.replicas(self.leader()).partitions.values()
        ]
        self.result(self.add_to_all())
        after = [
            each.transactions.latest for each in self.replicas(self.leader()).partitions.values()
        ]
        self.assertGreater(min(after), max(before))

    def test_a_backup_under_load(self):
        load, file = Load(self), BytesIO()
        self.run_for(0.5)
        copying = backup(
            self.host,
            self.client,
            _Silent(False),
            Path("-"),
            False,
            0,
            ProgressLine(StringIO()),
            file,
        )
        self.result(Deferred.fromCoroutine(copying))
        load.end()
        parts = BackupReader(BytesIO(file.getvalue())).partitions()
        values = [
            each.value for *_, chunks in parts for _, each in restore(chunks).items(b"", None)
        ]
        self.assertEqual(values, values[:1] * PARTITIONS)
        self.assertGreater(int(values[0]), 0)

    def test_check(self):
        engine = self.cluster.disks[1].copy().synced
        header, batch = load_header(group_of(1), engine), Batch()
        save_header(batch, group_of(1), header._replace(applied_index=header.applied_index + 1))
        batch.delete(group_key(STATE, group_of(2)))
        engine.commit(batch, sync=True)
        found = [(each.group, each.what[:16]) for each in check_view(engine).problems]
        self.assertEqual(found, [(3, "its state is at "), (4, "its state is mis")])

    def test_check_refuses_what_a_node_refuses(self):
        engine, batch = self.cluster.disks[1].copy().synced, Batch()
        index, term = check_view(engine).groups[SHARED].last
        key = entry_key(SHARED, index + 1)
        head = logs._ENTRY.pack(logs._VERSION, term, EntryKind.DATA)
        batch.put(key, encode_frame(key, head + encode_shared(Advance(1), PARTITIONS)))
        engine.commit(batch, sync=True)
        self.assertIn("for none of 4 partitions", str(check_view(engine).problems))


class BootstrapTests(LayoutCase):
    def test_metrics_without_a_map(self):
        for number in 1, 2, 3:
            self.cluster.crash(number)
        self.cluster.disks[1] = SteadyDisk()
        node = self.cluster.start_node(1, http=Address(ip_of(1), 9001))
        self.run_for(1)
        self.assertIsNone(node.cluster.topology)
        self.assertTrue([*node._metrics.all()])


class SalvageTests(LayoutCase):
    def salvaged(self, *disks):
        found = salvaged_values(*disks)
        return [int(found[key.encode()]) for key in KEYS]

    def test_disks_in_both_layouts(self):
        """The disk that has missed the switch stands for its layout successor."""
        late = self.other_than(self.leader(META))
        for groups, value in (("one", 1), ("each", 2)):
            self.want(groups)
            self.until(lambda: self.map.seal)
            self.until(lambda: not self.map.seal, step=0.0005)
            self.cluster.crash(late)
            self.outcome(self.add_to_all())
            self.run_for(1)
            old, new = self.cluster.disks[late], self.cluster.disks[self.other_than(late)]
            self.assertEqual(self.salvaged(old), [value - 1] * PARTITIONS)
            self.assertEqual(self.salvaged(old, new), [value] * PARTITIONS)
            left = [read_disk(Path(str(at)), e.synced, e.marks) for at, e in enumerate((old, new))]
            self.assertNotEqual(left[0].topology.is_shared, left[1].topology.is_shared)
            found = Salvage(left, self.fail, lambda *_: None).write(BytesIO(), 0, False)
            self.assertTrue(all(each.is_complete for each in found.sources))
            self.restart(late)

    def test_all_come_from_one_disk(self):
        """One log has a transaction that is not committed, and a damaged partition."""
        self.switch("one")
        self.result(self.add_to_all())
        self.run_for(1)
        self.put(A, "1")
        leader = self.leader()
        others = [self.cluster.disks[n].copy() for n in self.cluster.nodes if n != leader]
        self.result(self.client.transaction(Increment(A), Increment(B)))
        self.run_for(0.01)
        damaged, batch = self.cluster.disks[leader].copy(), Batch()
        batch.put(data_prefix(RECORD, group_of(1), 1) + b"other", b"damaged")
        damaged.synced.commit(batch, sync=True)
        self.assertEqual(self.salvaged(damaged, *others), [1] * PARTITIONS)


class AutoTests(LayoutCase):
    def test_it_spreads_before_a_member_gets_replicas(self):
        self.want("auto")
        self.until_shared()
        self.join(4)
        self.until_shared(False, 9)
        self.assertFalse(self.map.has_replicas("node-4"))
        self.until(lambda: self.map.has_replicas("node-4"), 30, 0.1)

    def test_it_spreads_with_a_low_disk(self):
        """That is why people add nodes."""
        self.want("auto")
        self.until_shared()
        self.cluster.crash(1)
        self.cluster.disks[1].capacity_bytes = 10 << 30
        self.restart(1)
        self.cluster.disks[1].foreign_bytes = 19 << 29
        self.run_for(15)
        self.assertTrue(partitions_of(self.cluster.nodes[1])._host._space.is_low)
        self.join(4)
        self.until_shared(False, 9)

    def test_it_leaves_an_exhausted_disk(self):
        """That holder cannot switch, so the new member first takes its place."""
        self.want("auto")
        self.until_shared()
        self.cluster.crash(3)
        self.cluster.disks[3].capacity_bytes = 10 << 30
        self.restart(3)
        self.cluster.disks[3].foreign_bytes = (10 << 30) - (200 << 20)
        self.run_for(8)
        self.join(4)
        self.until(lambda: not self.map.is_shared, 40, 0.1)
        self.assertTrue(self.map.has_replicas("node-4"))
        self.assertEqual(self.values(), [0] * PARTITIONS)

    def test_while_it_cannot_spread(self):
        """Status and the plan say what will come, and the whole log does not move."""
        self.want("auto")
        self.until_shared()
        self.patch(layout, "STEADY_SECONDS", 99)
        before = self.map.groups[SHARED]
        self.join(4)
        self.join(5)
        self.run_for(20)
        self.assertEqual(self.map.groups[SHARED], before)
        self.assertIn("the switch waits", str(self.status()))
        self.assertEqual(len({*chain(*goal(self.map))}), 5)

    def test_it_follows_the_size(self):
        self.patch(layout, "SHARE_AFTER_SECONDS", 9)
        for node in self.cluster.nodes.values():
            controller_of(node)._spread_bytes = 2000
        self.want("auto")
        self.until_shared()
        self.put("large", "x" * 2000)
        self.until_shared(False)
        self.put("large", "x" * 1500)
        self.run_for(12)
        self.put("large", "")
        self.run_for(8)
        self.assertFalse(self.map.is_shared)
        self.assertIn("the partitions share one Raft log after at most", str(self.status()))
        self.until_shared(seconds=4)

    def test_it_does_not_wait_when_people_ask(self):
        self.switch("one")
        self.switch("each")
        self.want("auto")
        self.until_shared(seconds=5)

    def test_a_flag_without_effect(self):
        self.cluster.crash(3)
        with logged(LogLevel.warn) as lines:
            self.cluster.start_node(3, groups="one")
            self.run_for(31)
        self.assertEqual(sum("--groups=one is ignored" in each for each in lines), 1)

    def test_at_the_bootstrap_only(self):
        for number in (1, 2, 3):
            self.cluster.crash(number)
            self.cluster.start_node(number, groups="auto")
        self.run_for(10)
        self.assertEqual(self.map.layout, "")
        self.cluster = type(self.cluster)(3, PARTITIONS)
        self.run_for = self.cluster.run
        for number in (1, 2, 3):
            self.cluster.start_node(number, groups="auto")
        self.run_for(1)
        self.until_shared(seconds=5)


class LargerTests(LayoutCase):
    size = 5

    def test_auto_stays_spread(self):
        self.want("auto")
        self.run_for(10)
        self.assertFalse(self.map.is_shared)

    def test_one_aligns_the_rows(self):
        before = self.map.placement.replicas
        self.want("one")
        self.until_shared(seconds=60)
        self.assertIn("are spares", str(self.status()))
        self.assertEqual(self.values(), [0] * PARTITIONS)
        self.want("each")
        self.until(lambda: self.map.placement.replicas == before, 60, 0.1)
        self.assert_sound()


async def anext_of(iterator):
    return [await anext(iterator)][0]


async def all_items(scan):
    return [each async for each in scan]
