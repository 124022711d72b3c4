"""The cluster version rises when all members allow it, and keeps older releases out."""

from __future__ import annotations

from typing import Any, get_args

from twisted.internet.defer import Deferred

from kvtwist.core.cluster import cluster_version
from kvtwist.core.cluster.cluster_version import CLUSTER_VERSION, SINCE, Support
from kvtwist.core.state import commands, joint, operations, steps
from kvtwist.core.status.status import status_object
from kvtwist.errors import ConfigurationError, KvtwistError, Refused, Unavailable
from kvtwist.node.membership import handshakes
from kvtwist.wire.survey import Survey
from tests.durable import DurableCase, DurableCluster, SteadyDisk, replicas_of

RISE_SECONDS = 14.0


class VersionCase(DurableCase):
    size = 3
    partitions = 1

    def setUp(self) -> None:
        self.cluster = DurableCluster(self.size, self.partitions)
        self.client = self.cluster.client()

    def start_old(self, number: int, **changes: Any) -> None:
        """Start a node that supports version 1 only."""
        patch = self.patch(handshakes, "CLUSTER_VERSION", 1)
        self.cluster.start_node(number, **changes)
        patch.restore()

    def versions(self) -> set[int]:
        return {node.cluster.founded().cluster_version for node in self.cluster.nodes.values()}

    def blocked_by(self) -> str | None:
        survey = Survey(self.client.ask)
        self.result(Deferred.fromCoroutine(survey.ask_everything(self.cluster.addresses)))
        why: str | None = status_object(survey)["cluster_version_blocked_by"]
        return why

    def assert_stays(self, why: str) -> None:
        self.cluster.run(RISE_SECONDS)
        self.assertEqual((self.versions(), self.blocked_by()), ({1}, why))

    def assert_rises_after_restart(self, number: int) -> None:
        if number in self.cluster.nodes:
            self.cluster.crash(number)
        self.cluster.start_node(number)
        self.cluster.run(RISE_SECONDS)
        self.assertEqual((self.versions(), self.blocked_by()), ({CLUSTER_VERSION}, None))


class RaiseTests(VersionCase):
    def test_a_new_cluster(self) -> None:
        """It has no release to go back to, so it does not wait."""
        self.cluster.found()
        self.cluster.run(2.0)
        self.assertEqual(self.versions(), {CLUSTER_VERSION})

    def test_an_upgraded_cluster_waits(self) -> None:
        self.cluster.start(1, 2)
        self.start_old(3)
        self.cluster.run(RISE_SECONDS)
        for number in (1, 2, 3):
            self.cluster.crash(number)
        self.cluster.start()
        self.cluster.run(8.0)
        self.assertEqual(self.versions(), {1})

    def test_an_old_member(self) -> None:
        self.cluster.start(1, 2)
        self.start_old(3)
        self.assert_stays("node-3 runs an older release")
        self.assert_rises_after_restart(3)

    def test_a_hold(self) -> None:
        """One node is enough. Later its option lowers nothing."""
        self.cluster.start(1, 3)
        self.cluster.start_node(2, cluster_version_max=1)
        self.assert_stays("node-2 holds it with --cluster-version-max=1")
        self.assert_rises_after_restart(2)
        self.cluster.crash(2)
        self.cluster.crash(3)
        self.cluster.start_node(2, cluster_version_max=1)
        self.put("key", "value")
        self.assertEqual(self.versions(), {CLUSTER_VERSION})

    def test_a_member_that_is_away(self) -> None:
        """It may come back with any release."""
        self.cluster.start(1, 2)
        self.start_old(3)
        self.cluster.run(3.0)
        self.cluster.crash(3)
        self.assert_stays("node-3 does not answer")
        self.assert_rises_after_restart(3)


class FenceTests(VersionCase):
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
            troubles = self.cluster.nodes[number].peers.unreachable()
            self.assertIn("upgrade kvtwist on node-3", troubles[0])


class GateTests(VersionCase):
    def setUp(self) -> None:
        super().setUp()
        self.patch(cluster_version, "SINCE", SINCE | {operations.Touch: CLUSTER_VERSION})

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
        """Odd ones are ignored, and none at all is release 0.1.0."""
        for support in (Support(2), Support(3, 1)):
            self.assertEqual(Support.from_features(support.features()), support)
        odd = ("fragments", "cluster-version=", "cluster-version=²", "cluster-version=-1")
        self.assertEqual(Support.from_features(odd), Support(1))
