"""Copies of all data directories have run as a cluster, and then meet the original one."""

from __future__ import annotations

import re

from twisted.internet.defer import Deferred
from twisted.logger import LogLevel

from kvtwist.cli.files.backup_source import require_one_cluster
from kvtwist.client.operations import Put
from kvtwist.core.address import Address
from kvtwist.core.cluster import sync_history
from kvtwist.core.status.status import status_object
from kvtwist.errors import ConfigurationError, Unavailable, VersionMismatch
from kvtwist.storage.directory import (
    put_sync_history,
    read_accusers,
    read_rolled_back,
    read_sync_histories,
)
from kvtwist.storage.engine import Batch
from kvtwist.storage.offline.check import check_view
from kvtwist.wire.survey import Survey
from tests.cluster import PORT, ip_of
from tests.durable import DurableCase, DurableCluster, SteadyDisk
from tests.node.monitoring.test_timeline_log import logged
from tests.web.test_node import HTTP_PORT, get

ALL = (1, 2, 3)


def at(number):
    return Address(ip_of(number), PORT)


class CloneCase(DurableCase):
    """The clone of node-1 has the number 11, and so on."""

    size = 3
    partitions = 2

    def setUp(self):
        super().setUp()
        self.put("k", "original")
        self.cluster.run(1.0)

    def rehearse(self, *numbers, replaced=None, restarts=0):
        """Run copies of these nodes in a network of their own."""
        apart, numbers = DurableCluster(3, self.partitions), numbers or ALL
        apart._start_count = 100
        for number in numbers:
            apart.disks[number] = self.cluster.disks[number].copy()
            apart.start_node(number, listen=at(10 + number), founders=(at(11), at(12), at(13)))
        apart.run(2.0)
        if replaced:
            apart.disks[replaced] = SteadyDisk()
            apart.start_node(replaced, founders=(), join=(at(13),), replace=True)
            apart.run(4.0)
        for count in range(restarts):
            for each in range(40 if count == 0 else 1):
                apart.network.result_of(apart.client(13).put("k", str(each)))
            for number in numbers:
                apart.network.crash(ip_of(10 + number))
                apart.disks[number].crash(1000)
                apart.start_node(number, listen=at(10 + number), founders=())
            apart.run(2.0)
        apart.network.result_of(apart.client(13).put("k", "rehearsal"))
        apart.run(1.0)
        for number in numbers:
            self.cluster.disks[10 + number] = apart.disks[number].copy()

    def start_clone(self, number, **changes):
        self.cluster.start_node(10 + number, name=f"node-{number}", **changes)

    def work(self):
        self.put("work", "done")
        self.cluster.run(1.0)

    def said(self, *numbers):
        survey = Survey(self.cluster.client().ask)
        self.result(Deferred.fromCoroutine(survey.ask_everything(map(at, numbers or ALL))))
        return status_object(survey)

    def demoted(self):
        return [each for each in ALL if read_rolled_back(self.cluster.disks[each].synced)]

    def restart_all(self):
        for number in ALL:
            self.cluster.crash(number, kept=1000)
        self.cluster.start(*ALL)
        self.cluster.run(3.0)

    def copies_at_rest(self, *numbers):
        for number in numbers:
            self.cluster.crash(number)
        copies = {number: self.cluster.disks[number].copy() for number in numbers}
        self.cluster.start(*numbers)
        self.cluster.run(2.0)
        return copies

    def assert_nothing_is_served(self):
        self.assertRaises(Unavailable, self.get, "k")

    def assert_refused(self, address):
        """The majority serves, status names the clone, and all is well once node-3 is back."""
        self.cluster.run(2.0)
        self.assertEqual(self.demoted(), [])
        self.assertEqual([each.trouble() for each in map(self.cluster.nodes.get, (1, 2))], ["", ""])
        self.assertEqual(self.get("k"), b"original")
        self.assertIn(f"node-3 at {address} has another history", self.said()["conflicts"][0])
        self.cluster.network.crash(address.host)
        self.restart(3)
        self.cluster.run(2.0)
        self.assertEqual(self.said()["summary"]["level"], "good")
        self.assertEqual(self.cluster.fatal_errors, {})


class CloneTests(CloneCase):
    def test_while_its_namesake_restarts(self):
        self.rehearse()
        self.work()
        self.cluster.crash(3)
        self.start_clone(3)
        self.assert_refused(at(13))

    def test_at_the_address_of_its_namesake(self):
        """Only two of the copies have run, and only the clone's own sync history gives it away."""
        self.cluster.crash(1)
        self.rehearse(1, 3)
        self.work()
        self.cluster.crash(2)
        self.cluster.start_node(1)
        self.cluster.run(0.05)
        self.cluster.crash(3)
        self.start_clone(3, listen=at(3))
        self.cluster.run(1.0)
        self.assertEqual(self.demoted(), [])
        self.assertEqual(read_accusers(self.cluster.disks[1].synced), [])

    def test_its_namesake_has_not_run_since(self):
        self.cluster.crash(3)
        self.rehearse()
        self.work()
        self.start_clone(3, listen=at(3))
        self.assert_refused(at(3))

    def test_no_member_has_run_since(self):
        """The members might be old copies, and the clone their witness. So they keep their data,
        and wait for the operator."""
        for number in ALL:
            self.cluster.crash(number)
        self.rehearse()
        self.start_clone(3)
        self.restart(1)
        self.restart(2)
        self.assertEqual(self.demoted(), [])
        self.assert_nothing_is_served()
        said = self.said()
        self.assertIn("node-1 does not vote", said["summary"]["text"])
        self.assertIn(f"node-3 at {at(13)}", self.cluster.nodes[2].trouble())
        ids = [re.search(r"accusation (\w+)", each)[1] for each in said["conflicts"]]
        advice = f"restart node-1 and node-2 with --dismiss={','.join(sorted(ids))}."
        self.assertIn(advice, said["summary"]["more"])
        self.assertNotIn("check the network", str(said["notes"]))
        for number in (1, 2):
            self.cluster.crash(number)
            self.cluster.start_node(number, dismiss=",".join(ids).upper())
        self.assert_refused(at(13))
        self.restart_all()
        self.assertEqual(self.said()["summary"]["level"], "good")

    def assert_work_is_remembered(self, work):
        """The copies are made at rest. The clone calls when all members have just restarted."""
        for number in ALL:
            self.cluster.crash(number)
        self.rehearse()
        self.cluster.start(*ALL)
        self.cluster.run(2.0)
        work()
        self.cluster.run(1.0)
        for number in ALL:
            self.cluster.crash(number, kept=1000)
        self.start_clone(3)
        self.cluster.start(1, 2)
        self.assert_refused(at(13))

    def test_a_write_is_remembered(self):
        self.assert_work_is_remembered(self.work)

    def test_a_transaction_is_remembered(self):
        puts = [Put(f"key-{number}", "value") for number in range(8)]
        self.assert_work_is_remembered(lambda: self.result(self.client.transaction(*puts)))

    def test_an_idle_cluster_that_has_run_on(self):
        """Its processes are older than the copies."""
        self.rehearse()
        self.cluster.crash(3)
        self.start_clone(3)
        self.assert_refused(at(13))

    def test_an_idle_cluster_and_a_clone_at_a_usual_address(self):
        self.rehearse()
        self.cluster.crash(3)
        self.start_clone(3, listen=at(3))
        self.assert_refused(at(3))

    def test_clones_whose_sync_histories_no_longer_reach_the_fork(self):
        self.rehearse(restarts=9)
        self.work()
        self.cluster.crash(3)
        self.start_clone(3, listen=at(3))
        self.assert_refused(at(3))

    def test_a_member_that_was_down_learns_from_the_others(self):
        self.cluster.crash(1)
        self.rehearse()
        self.work()
        self.cluster.crash(2, kept=1000)
        self.cluster.crash(3, kept=1000)
        self.start_clone(3)
        self.restart(1)
        self.assertIn("does not vote", self.cluster.nodes[1].trouble())
        self.restart(2)
        self.assert_refused(at(13))

    def test_the_clones_have_replaced_a_member(self):
        """Its original keeps running."""
        self.rehearse(2, 3, replaced=1)
        self.work()
        self.cluster.crash(3)
        self.start_clone(3, listen=at(3))
        self.cluster.run(4.0)
        self.assertEqual(self.cluster.fatal_errors, {})
        self.assertEqual(self.get("k"), b"original")
        self.cluster.network.crash(ip_of(3))
        self.restart(3)
        self.cluster.run(2.0)
        self.assertEqual(self.said()["summary"]["level"], "good")

    def test_a_member_that_has_joined_since(self):
        self.rehearse()
        self.cluster.disks[4] = SteadyDisk()
        node = self.cluster.start_node(4, founders=(), join=(at(1),))
        self.cluster.run(2.0)
        self.cluster.crash(3)
        self.start_clone(3, founders=(), join=(at(4),))
        self.cluster.run(2.0)
        self.assertFalse(self.said()["diverged"])
        self.assertEqual(node.cluster.founded().member("node-3").address, at(3))

    def test_clones_that_keep_the_join_line(self):
        """The original cluster is idle, and then has a rolling restart."""
        self.rehearse()
        identity = self.cluster.nodes[1].cluster.me.identity
        for number in (2, 3):
            self.start_clone(number, founders=(), join=(at(1),))
        self.cluster.run(1.0)
        self.assertEqual(len(self.said()["conflicts"]), 2)
        for number in (3, 2, 1):
            self.cluster.crash(number)
            self.cluster.run(1.5)
            self.restart(number)
            self.assertEqual(self.cluster.nodes[1].cluster.me.identity, identity)
        self.assertEqual(self.get("k"), b"original")

    def test_a_node_and_its_copy_both_answer(self):
        self.rehearse()
        self.start_clone(3, founders=())
        self.cluster.run(0.5)
        for order in ((13, *ALL), (*ALL, 13)):
            said = self.said(*order)
            self.assertEqual((said["summary"]["level"], said["complete"]), ("bad", 2))
            self.assertIn(f"at {at(13)} and at {at(3)}", said["summary"]["text"])
        checking = Deferred.fromCoroutine(require_one_cluster(self.cluster.client(3, 13)))
        self.assertIn(str(at(13)), str(self.assertRaises(Unavailable, self.result, checking)))


class SyncTests(CloneCase):
    """What it costs to keep the sync histories durable."""

    def syncs(self):
        return sum(each.counts["syncs"] for each in self.cluster.disks.values())

    def test_an_idle_cluster_makes_no_syncs(self):
        before = self.syncs()
        self.cluster.run(3.0)
        self.assertEqual(self.syncs(), before)

    def test_a_busy_cluster_syncs_only_its_logs(self):
        before = self.syncs()
        for _ in range(40):
            self.put("k", "busy")
            self.cluster.run(0.02)
        self.assertEqual(self.syncs() - before, 40 * len(ALL))


class ServedRunTests(CloneCase):
    def test_a_served_run_of_a_clone_leaves_the_directory_readable(self):
        """A member has passed that run on, and this node's own run has then grown past it."""
        me = self.cluster.nodes[1].cluster.me.identity
        for number in ALL:
            self.cluster.crash(number, kept=1000)
        disk, batch = self.cluster.disks[1], Batch()
        key, stored = sync_history.served_id(me), read_sync_histories(disk.synced)
        last = sync_history.last_sync(stored[me])
        served = (*stored[key], sync_history.Run(7, last, last))
        put_sync_history(batch, key, sync_history.encode({key: served}))
        disk.synced.commit(batch, sync=True)
        self.cluster.start_node(1)
        self.cluster.run(0.5)
        self.assertEqual(read_sync_histories(disk.synced)[key], served)


class RealRollbackTests(CloneCase):
    """Witnesses that resemble clones are still believed."""

    def assert_found_by_moved(self, copies, witnesses):
        self.work()
        identity = self.cluster.nodes[1].cluster.me.identity
        for number in ALL:
            self.cluster.crash(number, kept=1000)
        self.cluster.disks |= copies
        self.cluster.start_node(1)
        for number in witnesses:
            self.cluster.start_node(number, listen=at(20 + number))
        self.cluster.run(2.0)
        self.assertNotEqual(self.cluster.nodes[1].cluster.me.identity, identity)

    def test_all_witnesses_have_moved(self):
        self.assert_found_by_moved(self.copies_at_rest(1), (2, 3))

    def test_one_moved_witness_of_a_snapshot(self):
        self.assert_found_by_moved({1: self.cluster.disks[1].copy()}, (2,))

    def test_a_majority_that_has_not_worked_yet(self):
        copies = self.copies_at_rest(1, 2)
        self.work()
        self.cluster.crash(1)
        self.cluster.crash(2)
        self.cluster.disks |= copies
        self.cluster.network.host(ip_of(3)).freeze()
        self.cluster.start(1, 2)
        self.cluster.run(0.8)
        self.cluster.network.host(ip_of(3)).thaw()
        self.cluster.run(1.0)
        self.assertEqual(self.demoted(), [1, 2])

    def start_old_majority(self):
        self.result(self.client.put("lease", "expires", ttl_seconds=8))
        copies = self.copies_at_rest(1, 2)
        self.work()
        for number in ALL:
            self.cluster.crash(number, kept=1000)
        self.cluster.disks |= copies
        self.cluster.start(1, 2)
        self.cluster.run(10.0)

    def test_a_majority_without_a_write(self):
        """Its elections, its expiries, and a write whose condition fails do not count."""
        self.start_old_majority()
        self.assertIsNone(self.get("lease"))
        self.assertRaises(VersionMismatch, self.result, self.client.compare_and_set("k", "no", 0))
        self.restart(3)
        self.assert_nothing_is_served()

    def test_a_majority_that_has_worked(self):
        """It serves on, and status says that writes may be lost."""
        self.start_old_majority()
        self.work()
        self.restart(3)
        self.assertEqual(self.demoted(), [])
        self.assertEqual(self.get("k"), b"original")
        self.assertIn("Acknowledged writes may be lost", self.said()["summary"]["text"])

    def test_a_refused_witness_raises_the_alert(self):
        """It has moved, so neither side stores a verdict."""
        copies = self.copies_at_rest(1, 2)
        self.work()
        for number in ALL:
            self.cluster.crash(number, kept=1000)
        self.cluster.disks |= copies
        self.cluster.start_node(1, http=Address(ip_of(1), HTTP_PORT))
        self.restart(2)
        self.cluster.start_node(3, listen=at(23))
        for _ in range(8):
            self.cluster.run(1.0)
            self.assertIn("\nkvtwist_diverged_members 1\n", get(self.cluster, 1, "/metrics")[1])
        self.assertIn("writes may be lost", self.said()["summary"]["more"])


class MovedWitnessTests(CloneCase):
    """node-3 has missed a write. node-1 starts from an older copy, and node-2 at a new address."""

    def setUp(self):
        super().setUp()
        self.cluster.crash(3)
        copies = self.copies_at_rest(1)
        self.put("k", "acknowledged")
        self.cluster.run(1.0)
        for number in (1, 2):
            self.cluster.crash(number, kept=1000)
        self.cluster.disks |= copies
        self.cluster.start_node(1, http=Address(ip_of(1), HTTP_PORT))
        self.cluster.start_node(2, listen=at(22))
        self.cluster.run(3.0)

    def test_the_third_member_decides(self):
        identity = self.cluster.nodes[1].cluster.me.identity
        self.restart(3)
        self.assertEqual(self.get("k"), b"acknowledged")
        self.cluster.run(15.0)
        self.assertNotEqual(self.cluster.nodes[1].cluster.me.identity, identity)
        self.assertEqual(self.said()["summary"]["level"], "good")
        self.assertEqual(read_accusers(self.cluster.disks[1].synced), [])

    def test_the_rollback_evidence_outlasts_the_witness_and_a_power_cut(self):
        self.cluster.network.crash(ip_of(22))
        self.cluster.run(5.0)
        self.assertIn("\nkvtwist_diverged_members 1\n", get(self.cluster, 1, "/metrics")[1])
        self.cluster.crash(1)
        self.assertEqual(check_view(self.cluster.disks[1].synced).problems, [])
        with logged(LogLevel.warn) as lines:
            self.cluster.start_node(1, dismiss="0123abcd")
        self.assertIn("which --dismiss does not name", str(lines))
        self.restart(3)
        self.assert_nothing_is_served()
        self.assertIn("node-1 does not vote", self.said()["summary"]["text"])

    def test_a_wrong_id(self):
        error = self.assertRaises(ConfigurationError, self.cluster.start_node, 1, dismiss="node-2")
        self.assertIn("--dismiss=node-2 names no accusation", str(error))


class UnacceptedWitnessTests(CloneCase):
    """The old copy and its witness meet, but neither takes the other for a member in its place."""

    def overwrite_and_stop(self, *numbers):
        self.put("k", "acknowledged")
        self.cluster.run(1.5)
        for number in numbers:
            self.cluster.crash(number, kept=1000)

    def test_it_has_joined_since(self):
        self.cluster.crash(3)
        copies = self.copies_at_rest(1)
        self.cluster.disks[4] = SteadyDisk()
        self.cluster.start_node(4, founders=(), join=(at(1),))
        self.cluster.run(4.0)
        self.overwrite_and_stop(1, 2)
        self.cluster.disks |= copies
        self.restart(1)
        self.cluster.crash(4)
        self.restart(3)
        self.assert_nothing_is_served()
        self.assertIn(f"node-4 at {at(4)} may have writes", self.said()["summary"]["text"])

    def test_it_was_replaced_since(self):
        copies = self.copies_at_rest(1, 2)
        self.cluster.crash(3)
        self.cluster.disks[3] = SteadyDisk()
        self.cluster.start_node(3, founders=(), join=(at(1),), replace=True)
        self.cluster.run(8.0)
        self.overwrite_and_stop(1, 2)
        self.cluster.disks |= copies
        self.cluster.start(1, 2)
        self.cluster.run(3.0)
        self.assert_nothing_is_served()

    def test_the_copy_has_run_beside_its_original(self):
        self.cluster.crash(3)
        self.cluster.disks[11] = self.copies_at_rest(1)[1]
        self.overwrite_and_stop()
        self.start_clone(1)
        self.cluster.run(1.0)
        self.assertIn("is already used", str(self.cluster.fatal_errors["node-1"]))
        self.assertEqual(self.get("k"), b"acknowledged")
        for number in (11, 1, 2):
            self.cluster.crash(number)
        self.cluster.disks[1] = self.cluster.disks[11]
        self.cluster.start(1, 3)
        self.cluster.run(2.0)
        self.assert_nothing_is_served()


class SoundMemberTests(CloneCase):
    groups = "one"

    def test_it_has_missed_more_restarts_than_a_sync_history_has(self):
        """It has last heard node-2 in a run without a write, and meets node-3 first."""
        for number in (2, 1, 3):  # the elections make node-2 sync
            self.cluster.crash(number, kept=1000)
            self.cluster.run(2.0)
            self.restart(number)
        links = [(ip_of(1), ip_of(each)) for each in (2, 3)]
        self.cluster.network.cuts = frozenset((*links, *(each[::-1] for each in links)))
        self.cluster.run(6.0)
        for _ in range(10):
            self.cluster.crash(2, kept=1000)
            self.restart(2)
            self.result(self.cluster.client(2, 3).put("k", "later"))
        self.cluster.crash(2, kept=1000)
        self.cluster.network.cuts = frozenset()
        self.cluster.run(5.0)
        self.assertEqual(self.cluster.nodes[1].trouble(), "")
        self.assertEqual(self.get("k"), b"later")


class SharedLogTests(CloneCase):
    groups = "one"
    assert_work_is_remembered = CloneTests.assert_work_is_remembered
    test_a_write_is_remembered = CloneTests.test_a_write_is_remembered
    test_a_transaction_is_remembered = CloneTests.test_a_transaction_is_remembered


class OnlyVoterTests(CloneCase):
    copies = 1
    partitions = 16

    def test_it_serves_nothing(self):
        """It needs no message to lead its partitions."""
        key = self.cluster.key_of(1)
        copies = self.copies_at_rest(1)
        self.put(key, "acknowledged")
        self.cluster.run(1.0)
        for number in ALL:
            self.cluster.crash(number, kept=1000)
        self.cluster.disks |= copies
        self.cluster.start_node(1)
        self.cluster.start_node(2, listen=at(22))
        self.cluster.run(2.0)
        self.assertRaises(Unavailable, self.get, key)


class JoinLineTests(CloneCase):
    """Members name node-1 in ``--join``, as docs/operations/deployment.md prescribes."""

    def restart_with_join(self, number, *more):
        self.cluster.crash(number)
        self.cluster.start_node(number, join=(at(1), *more))
        self.cluster.run(1.0)

    def start_empty(self, number):
        self.cluster.network.crash(ip_of(number))
        self.cluster.disks[number] = SteadyDisk()
        self.cluster.start_node(number, founders=())
        self.cluster.run(2.0)

    def test_it_returns_as_a_cluster_of_its_own(self):
        self.restart_with_join(2)
        self.start_empty(1)
        self.restart_with_join(3)
        self.assertEqual(self.cluster.fatal_errors, {})
        self.assertEqual(self.get("k"), b"original")

    def test_an_unused_address_is_used_again(self):
        self.restart_with_join(2, at(9))
        self.cluster.disks[9] = SteadyDisk()
        self.cluster.start_node(9, founders=())
        self.cluster.run(2.0)
        self.assertEqual(self.cluster.fatal_errors, {})

    def test_the_cluster_was_replaced(self):
        for number in ALL:
            self.cluster.crash(number)
        for number in (1, 2):
            self.cluster.disks[number] = SteadyDisk()
            self.cluster.start_node(number, founders=(at(1), at(2)))
        self.cluster.run(1.0)
        self.cluster.start_node(3, join=(at(1),))
        self.cluster.run(1.0)
        self.assertIn("empty --data-dir", str(self.cluster.fatal_errors["node-3"]))
