"""The cluster version rises to its floor at once, and above that when all members allow it."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, get_args

from twisted.internet.defer import Deferred

from kvtwist.client import Put
from kvtwist.core.cluster import cluster_version, meta
from kvtwist.core.cluster.cluster_version import CLUSTER_VERSION, FLOOR_VERSION, SINCE, Support
from kvtwist.core.cluster.groups import group_of
from kvtwist.core.ring import partition_of
from kvtwist.core.state import commands, joint, operations, steps
from kvtwist.core.state.transaction_plan import join
from kvtwist.core.status.status import status_object
from kvtwist.errors import ConfigurationError, KvtwistError, Refused, Unavailable
from kvtwist.node.membership import handshakes, versions
from kvtwist.node.transactions.coordinator import Coordinator
from kvtwist.wire.survey import Survey
from tests.durable import DurableCase, DurableCluster, SteadyDisk, replicas_of

NEXT_VERSION = CLUSTER_VERSION + 1
RISE_SECONDS = 14.0


class VersionCase(DurableCase):
    size = 3
    partitions = 1

    def setUp(self) -> None:
        self.cluster = DurableCluster(self.size, self.partitions)
        self.client = self.cluster.client()

    def versions(self) -> set[int]:
        return {node.cluster.founded().cluster_version for node in self.cluster.nodes.values()}

    def blocked_by(self) -> str | None:
        survey = Survey(self.client.ask)
        self.result(Deferred.fromCoroutine(survey.ask_everything(self.cluster.addresses)))
        why: str | None = status_object(survey)["cluster_version_blocked_by"]
        return why


class NextVersionCase(VersionCase):
    """Nodes run a release that has another cluster version, unless `start_old` starts them."""

    def setUp(self) -> None:
        super().setUp()
        for module in (handshakes, meta, versions):
            self.patch(module, "CLUSTER_VERSION", NEXT_VERSION)

    def start_old(self, number: int, **changes: Any) -> None:
        patch = self.patch(handshakes, "CLUSTER_VERSION", CLUSTER_VERSION)
        self.cluster.start_node(number, **changes)
        patch.restore()

    def assert_stays(self, why: str) -> None:
        self.cluster.run(RISE_SECONDS)
        self.assertEqual((self.versions(), self.blocked_by()), ({CLUSTER_VERSION}, why))

    def assert_rises_after_restart(self, number: int) -> None:
        if number in self.cluster.nodes:
            self.cluster.crash(number)
        self.cluster.start_node(number)
        self.cluster.run(RISE_SECONDS)
        self.assertEqual((self.versions(), self.blocked_by()), ({NEXT_VERSION}, None))


class FloorTests(VersionCase):
    """Data directories with a version below the floor."""

    partitions = 2

    def setUp(self) -> None:
        super().setUp()
        by_number = {partition_of(key, 2): key for key in (b"%d" % n for n in range(20))}
        self.keys = [by_number[0], by_number[1]]

    def start_at(self, version: int) -> None:
        for number in (1, 2, 3):
            self.cluster.start_node(number, cluster_version_max=version)
        self.cluster.run(3.0)
        self.assertEqual(self.versions(), {version})

    def stop_all(self) -> None:
        for number in (1, 2, 3):
            self.cluster.crash(number)

    def write_both(self, value: bytes) -> None:
        self.result(self.client.transaction(*(Put(key, value) for key in self.keys)))
        self.assertEqual([self.get(key.decode()) for key in self.keys], [value] * 2)

    def propose(self, number: int, step: steps.Step) -> Any:
        replicas = (
            replicas_of(node).all()[group_of(number)] for node in self.cluster.nodes.values()
        )
        (leader,) = (each for each in replicas if each.leads)
        if isinstance(step, steps.Begin):
            step = replace(step, generation=leader.log.generation)
        return self.result(leader.partitions[0].propose(lambda _: step))

    def test_the_first_transaction_of_a_new_cluster(self) -> None:
        """It waits for the rise, also if a founder fails right after the bootstrap."""
        self.cluster.start()
        nodes = self.cluster.nodes.values()
        while not all(each.cluster.saved for each in nodes):
            self.cluster.run(0.001)
        self.cluster.crash(3)
        self.assertEqual(self.versions(), {1})
        self.write_both(b"first")

    def test_a_member_that_is_away(self) -> None:
        """Its hold does not count. It returns with its old map, and follows."""
        self.start_at(1)
        self.stop_all()
        self.cluster.start(1, 2)
        self.write_both(b"without node-3")
        self.assertEqual(self.versions(), {FLOOR_VERSION})
        self.cluster.start_node(3, cluster_version_max=1)
        self.cluster.run(3.0)
        self.cluster.crash(1)
        self.write_both(b"without node-1")
        self.assertEqual(self.versions(), {FLOOR_VERSION})

    def test_a_hold(self) -> None:
        """It counts while its member is connected. Transactions need version 4."""
        self.start_at(3)
        for number in (1, 2):
            self.cluster.crash(number)
            self.restart(number)
        self.cluster.run(RISE_SECONDS)
        why = "node-3 holds it with --cluster-version-max=3"
        self.assertEqual((self.versions(), self.blocked_by()), ({3}, why))
        self.put("plain", "write")
        self.assertIn(why, str(self.assertRaises(Refused, self.write_both, b"refused")))
        self.cluster.crash(3)
        self.cluster.start_node(3, cluster_version_max=4)
        self.write_both(b"done")

    def test_open_transactions_of_version_3(self) -> None:
        """One with a `Decide` is finished, and one without it is aborted."""
        self.start_at(3)
        no_recovery = self.patch(Coordinator, "look", lambda *_: None)
        keys = {b"decided": self.keys, b"undecided": [b"{%s}2" % key for key in self.keys]}
        for value, (home, other) in keys.items():
            own, theirs = (
                steps.Part((), (operations.Put(key, value),), (position,))
                for position, key in enumerate((home, other))
            )
            begun = self.propose(0, steps.Begin(0, 0, commands.NO_SESSION, 0, 0, 0, (1,), own))
            voted = self.propose(1, steps.Prepare(0, 0, begun.index, theirs))
            if value == b"decided":
                answer = join([((0,), begun.answer), ((1,), voted.answer)], 0)
                self.propose(0, steps.Decide(0, begun.index, answer, (voted.index,), 0))
        self.stop_all()
        no_recovery.restore()
        self.cluster.start(1, 2)
        found = [self.get(key.decode()) for pair in keys.values() for key in pair]
        self.assertEqual(found, [b"decided", b"decided", None, None])
        self.keys = keys[b"undecided"]
        self.write_both(b"unlocked")


class RaiseTests(NextVersionCase):
    def test_a_new_cluster(self) -> None:
        """It has no release to go back to, so it does not wait."""
        self.cluster.found()
        self.cluster.run(2.0)
        self.assertEqual(self.versions(), {NEXT_VERSION})

    def test_an_upgraded_cluster_waits(self) -> None:
        self.cluster.start(1, 2)
        self.start_old(3)
        self.cluster.run(RISE_SECONDS)
        for number in (1, 2, 3):
            self.cluster.crash(number)
        self.cluster.start()
        self.cluster.run(8.0)
        self.assertEqual(self.versions(), {CLUSTER_VERSION})

    def test_an_old_member(self) -> None:
        self.cluster.start(1, 2)
        self.start_old(3)
        self.assert_stays("node-3 runs an older release")
        self.assert_rises_after_restart(3)

    def test_a_hold(self) -> None:
        """One node is enough. Later its option lowers nothing."""
        self.cluster.start(1, 3)
        self.cluster.start_node(2, cluster_version_max=CLUSTER_VERSION)
        self.assert_stays(f"node-2 holds it with --cluster-version-max={CLUSTER_VERSION}")
        self.assert_rises_after_restart(2)
        self.cluster.crash(2)
        self.cluster.crash(3)
        self.cluster.start_node(2, cluster_version_max=CLUSTER_VERSION)
        self.put("key", "value")
        self.assertEqual(self.versions(), {NEXT_VERSION})

    def test_a_member_that_is_away(self) -> None:
        """It may come back with any release."""
        self.cluster.start(1, 2)
        self.start_old(3)
        self.cluster.run(3.0)
        self.cluster.crash(3)
        self.assert_stays("node-3 does not answer")
        self.assert_rises_after_restart(3)


class FenceTests(NextVersionCase):
    def setUp(self) -> None:
        super().setUp()
        self.cluster.found()
        self.cluster.run(RISE_SECONDS)

    def test_an_old_node_does_not_join(self) -> None:
        self.cluster.disks[4] = SteadyDisk()
        self.start_old(4, founders=(), join=self.cluster.addresses)
        self.cluster.run(3.0)
        error = self.cluster.fatal_errors["node-4"]
        self.assertIsInstance(error, ConfigurationError)
        self.assertIn("upgrade kvtwist on node-4", str(error))
        self.assertEqual(len(self.cluster.nodes[1].cluster.founded().members), 3)

    def test_an_old_member_does_not_connect(self) -> None:
        """It may have been downgraded before it had saved the map."""
        self.cluster.crash(3)
        self.start_old(3)
        self.cluster.run(3.0)
        for number in (1, 3):
            problems = self.cluster.nodes[number].peers.unreachable()
            self.assertIn("upgrade kvtwist on node-3", problems[0])


class GateTests(NextVersionCase):
    def setUp(self) -> None:
        super().setUp()
        self.patch(cluster_version, "SINCE", SINCE | {operations.Touch: NEXT_VERSION})

    def propose(self, operation: operations.Operation) -> Any:
        """Returns the answer of the leader, or its error."""
        replicas = (replicas_of(node).all()[2] for node in self.cluster.nodes.values())
        (leader,) = (each for each in replicas if each.leads)
        write = commands.Write(1, leader.log.generation, commands.NO_SESSION, 0, 0, (operation,))
        before = leader.raft.last_index
        try:
            return self.result(leader.partitions[0].propose(lambda _: write))
        except KvtwistError as error:
            self.assertEqual(leader.raft.last_index, before)
            return error

    def test_a_new_operation(self) -> None:
        """It gets into no log before every member can decode it."""
        touch = operations.Touch(b"key", 1000)
        self.cluster.start(1, 2)
        self.start_old(3)
        self.cluster.run(RISE_SECONDS)
        self.assertNotIsInstance(self.propose(operations.Put(b"key", b"value")), KvtwistError)
        self.assertIsInstance(self.propose(touch), Refused)
        self.assertIn("node-3 runs an older release", str(self.propose(touch)))
        self.cluster.crash(3)
        self.cluster.run(1.0)
        self.restart(3)
        self.assertIsInstance(self.propose(touch), Unavailable)
        self.cluster.run(RISE_SECONDS)
        self.assertNotIsInstance(self.propose(touch), KvtwistError)

    def test_a_new_operation_in_a_transaction(self) -> None:
        self.patch(cluster_version, "SINCE", SINCE | {operations.Touch: 99})
        part = steps.Part((), (operations.Touch(b"key", 1000),), (0,))
        for command in (
            steps.Begin(0, 0, 0, 0, 0, 0, (1,), part),
            steps.Prepare(0, 0, 1, part, True),
            steps.Commit(0, 0, 0, 0, 0, part, 0),
            joint.JointCommit(0, 0, 0, 0, 0, ((0, 0, steps.NO_PART), (1, 0, part))),
        ):
            self.assertEqual(cluster_version.needed_by(command), 99)

    def test_everything_has_a_version(self) -> None:
        kinds = {*get_args(commands.Logged), *get_args(operations.Operation)}
        self.assertEqual(SINCE.keys(), kinds)

    def test_features(self) -> None:
        """Odd ones are ignored."""
        for support in (Support(2), Support(3, 1)):
            self.assertEqual(Support.from_features(support.features()), support)
        odd = ("fragments", "cluster-version=", "cluster-version=²", "cluster-version=-1")
        self.assertEqual(Support.from_features(odd), Support(1))
