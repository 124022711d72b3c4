"""Copies of all data directories have run as a cluster, and then meet the original one."""

from __future__ import annotations

from twisted.internet.defer import Deferred

from kvtwist.cli.files.backup_source import require_one_cluster
from kvtwist.core.address import Address
from kvtwist.core.status.status import status_object
from kvtwist.errors import Unavailable
from kvtwist.storage.directory import read_rolled_back
from kvtwist.wire.survey import Survey
from tests.cluster import PORT, ip_of
from tests.durable import DurableCase, DurableCluster, SteadyDisk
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

    def rehearse(self, *numbers, replaced=None):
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

    def assert_refused(self, address):
        """The majority serves, status names the clone, and all is well once node-3 is back."""
        self.cluster.run(2.0)
        self.assertEqual(self.demoted(), [])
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
        """Only two of the copies have run, and only the clone's own lineage gives it away."""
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

    def test_its_namesake_has_not_run_since(self):
        self.cluster.crash(3)
        self.rehearse()
        self.work()
        self.start_clone(3, listen=at(3))
        self.assert_refused(at(3))

    def test_no_member_has_run_since(self):
        for number in ALL:
            self.cluster.crash(number)
        self.rehearse()
        self.start_clone(3)
        self.restart(1)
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


class RealRollbackTests(CloneCase):
    """Witnesses that resemble clones are still believed."""

    def copies_at_rest(self, *numbers):
        for number in numbers:
            self.cluster.crash(number)
        copies = {number: self.cluster.disks[number].copy() for number in numbers}
        self.cluster.start(*numbers)
        self.cluster.run(2.0)
        return copies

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

    def test_a_majority_that_has_worked(self):
        """It serves on, and status says that writes may be lost."""
        copies = self.copies_at_rest(1, 2)
        self.work()
        for number in ALL:
            self.cluster.crash(number, kept=1000)
        self.cluster.disks |= copies
        self.cluster.start(1, 2)
        self.cluster.run(3.0)
        self.restart(3)
        self.assertEqual(self.demoted(), [])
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
