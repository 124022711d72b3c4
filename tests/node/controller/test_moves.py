"""A replica moves from one member to another while clients read and write."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater

from kvtwist.client import Client
from kvtwist.core.cluster.groups import Group, group_of
from kvtwist.core.raft import Configuration
from kvtwist.core.raft.messages import Heartbeat
from kvtwist.core.state.answers import GenerationSet, Written
from kvtwist.core.state.commands import NO_SESSION, SetGeneration, Write
from kvtwist.core.state.operations import Put
from kvtwist.errors import KvtwistError, Refused
from kvtwist.node.controller.reconfiguration import Reconfiguration
from kvtwist.node.replication.driving.replica import Replica
from kvtwist.node.replication.leadership.leader_balancer import LeaderBalancer
from kvtwist.wire import commands
from tests.cluster import CLIENT_IP
from tests.durable import DurableCase, replicas_of
from tests.inside import partitions_of
from tests.node.replication.groups import stored_keys

MOVE_SECONDS = 8.0


class Load:
    """Writes one key after the other, eight at a time, and notes each error."""

    def __init__(self, reactor: Any, client: Client) -> None:
        self.reactor = reactor
        self.client = client
        self.written = 0
        self.errors: list[str] = []
        self.is_over = False
        self.done = gatherResults([Deferred.fromCoroutine(self._write()) for _ in range(8)])

    async def _write(self) -> None:
        while not self.is_over:
            try:
                await self.client.put(f"load-{self.written % 50}", str(self.written))
                self.written += 1
            except KvtwistError as error:
                self.errors.append(str(error))
            await deferLater(self.reactor, 0.01, lambda: None)


class MoveCase(DurableCase):
    size = 4
    partitions = 1

    def setUp(self) -> None:
        super().setUp()
        for at in range(60):
            self.put(f"key-{at}", "value")

    def row(self, group: int = group_of(0)) -> Group:
        """The row of a group in the latest map."""
        maps = [node.cluster.founded() for node in self.cluster.nodes.values()]
        return max(maps, key=lambda each: each.epoch).groups[group]

    def pause(self) -> None:
        """Otherwise the planner moves replicas back."""
        pause = {"change": "pause", "subjects": []}
        self.result(self.client.ask(self.cluster.addresses[0], commands.ChangeMap, pause, 5.0))

    def replica(self, name: str, group: int = group_of(0)) -> Replica:
        return replicas_of(self.cluster.nodes[int(name[-1])]).replica(group)

    def ask_to_move(self, source: str, target: str, partition: int = 0) -> Any:
        """Ask node-1, which need not be the controller."""
        arguments = {"change": "move", "subjects": [str(partition), source, target]}
        return self.client.ask(self.cluster.addresses[0], commands.ChangeMap, arguments, 5.0)

    def move(self, source: str, target: str, partition: int = 0) -> None:
        self.result(self.ask_to_move(source, target, partition))

    @property
    def free(self) -> str:
        """The member without a replica of the first partition."""
        (free,) = {f"node-{number}" for number in range(1, 5)} - {*self.row().members}
        return free

    def assert_settled(self, group: int = group_of(0)) -> None:
        """The group has the replicas that the map wants, and no other disk has its data."""
        row = self.row(group)
        self.assertEqual(row.leaving, ())
        for number, node in self.cluster.nodes.items():
            held = replicas_of(node).all()
            self.assertEqual(node.cluster.founded().groups[group], row)
            self.assertEqual(group in held, f"node-{number}" in row.members, number)
            if group in held:
                self.assertEqual(held[group].raft.configuration, Configuration(row.voters))
                self.assertEqual(held[group].raft.replica, row.replica_of(f"node-{number}"))

    def assert_served(self) -> None:
        for at in range(60):
            self.assertEqual(self.get(f"key-{at}"), b"value")
            self.put(f"key-{at}", "value")


class MoveTests(MoveCase):
    def setUp(self) -> None:
        super().setUp()
        self.pause()

    def move_under_load(self, source: str) -> None:
        """Move the first partition from *source* while a client writes. The client sees no
        error."""
        target, load = self.free, Load(self.cluster.network.host(CLIENT_IP), self.client)
        self.cluster.run(1.0)
        self.move(source, target)
        self.cluster.run(MOVE_SECONDS)
        load.is_over = True
        self.result(load.done)
        self.assertEqual(load.errors, [])
        self.assertGreater(load.written, 500)
        self.assertIn(target, self.row().members)
        self.assertNotIn(source, self.row().members)
        self.assert_settled()
        self.assert_served()

    def test_a_follower(self) -> None:
        """It moves with its data, and clients notice nothing."""
        self.move_under_load(self.row().members[1])

    def test_the_leader(self) -> None:
        """It hands over once before it goes. The new replica is at the next owner."""
        source, target = self.row().owner, self.free
        self.assertTrue(self.replica(source).leads)
        self.move_under_load(source)
        events = self.cluster.nodes[int(source[-1])].events.after(0)
        causes = [each.fields["cause"] for each in events if each.kind == "hand_over"]
        self.assertEqual(causes, ["move"])
        self.assertEqual(self.row().owner, target)
        self.cluster.run(MOVE_SECONDS)
        self.assertTrue(self.replica(target).leads)

    def test_without_a_session(self) -> None:
        """A stock AMP program does not know the generation of a partition. It sees no error when
        the generation changes just before its write."""
        owner = int(self.row().owner[-1])
        change = (
            self.replica(self.row().owner).partitions[0].propose(lambda ms: SetGeneration(ms, 1, 2))
        )
        write = {"key": b"key-1", "value": b"new"}
        address = self.cluster.addresses[owner - 1]
        written = self.client.ask(address, commands.Put, write, 5.0)
        self.assertEqual(self.result(change), GenerationSet(2))
        self.result(written)
        self.assertEqual(self.get("key-1"), b"new")

    def test_one_hand_over(self) -> None:
        """The leader that has to go hands over to the new owner, not to a third replica."""
        self.patch(LeaderBalancer, "balance", lambda *_: None)
        source, target = self.row().owner, self.free
        self.move(source, target)
        self.cluster.run(MOVE_SECONDS)
        self.assert_settled()
        self.assertTrue(self.replica(target).leads)

    def test_requests_to_the_source(self) -> None:
        """The node that loses its replica passes requests on, and none of them has to wait. The
        group has removed its replica before the map says so."""
        source, reactor = self.row().owner, self.cluster.network.host("10.9.9.7")
        address = self.cluster.addresses[int(source[-1]) - 1]
        latencies: list[float] = []

        async def ask() -> None:
            for _ in range(int(MOVE_SECONDS / 0.02)):
                began = reactor.seconds()
                put = {"key": b"key-1", "value": b"value", "timeout_ms": None}
                await self.client.ask(address, commands.Put, put, 5.0)
                latencies.append(reactor.seconds() - began)
                await deferLater(reactor, 0.02, lambda: None)

        asked = Deferred.fromCoroutine(ask())
        self.move(source, self.free)
        self.cluster.run(2 * MOVE_SECONDS)
        self.result(asked)
        self.assert_settled()
        self.assertLess(max(latencies), 0.3)

    def test_two_maps_at_once(self) -> None:
        """The map changes again before the group has applied the generation of the first change.
        Writes of clients without a session still succeed."""
        row = self.row()
        leader = self.replica(row.owner)
        node = self.cluster.nodes[int(row.owner[-1])]
        partitions: Any = partitions_of(node)
        work = Reconfiguration(
            partitions._host._liveness, partitions._host._events, partitions._host.facts
        )
        for generation in (2, 4):
            work.look([(replace(row, generation=generation), leader)])
            work.tick()
        done = leader.partitions[0].propose(
            lambda stamp_ms: Write(
                stamp_ms, leader.log.generation, NO_SESSION, 0, 0, (Put(b"k", b""),)
            )
        )
        self.assertIsInstance(self.result(done), Written)
        self.assertEqual(leader.log.applied_generation, 4)

    def test_an_idle_partition(self) -> None:
        """A quiescent group moves, too."""
        self.cluster.run(5.0)
        self.assertTrue(self.replica(self.row().owner).raft.is_quiescent)
        self.move(self.row().members[2], self.free)
        self.cluster.run(MOVE_SECONDS)
        self.assert_settled()
        self.assert_served()

    def test_there_and_back(self) -> None:
        """A member that gets a partition again has a new replica (M2)."""
        source, target = self.row().members[1], self.free
        self.move(source, target)
        self.cluster.run(MOVE_SECONDS)
        self.move(target, source)
        self.cluster.run(MOVE_SECONDS)
        self.assertEqual(self.row().replica_of(source), 5)
        self.assert_settled()
        self.assert_served()

    def test_cancelled(self) -> None:
        """A move that is taken back before it ends leaves everything as it was."""
        source, target = self.row().members[1], self.free
        self.move(source, target)
        self.cluster.run(0.5)
        self.move(target, source)
        self.cluster.run(MOVE_SECONDS)
        self.assertEqual(self.row().replica_of(source), 2)
        self.assert_settled()
        self.assert_served()

    def test_a_running_client(self) -> None:
        """A client learns where the partition is now. So it also finds its new replica."""
        source, target = self.row().members[1], self.free
        self.move(source, target)
        self.cluster.run(MOVE_SECONDS)
        for at in range(60):
            self.put(f"key-{at}", "value")
        self.cluster.run(1.0)
        partition_map = self.client._kv.runner.leaders.maps.current
        assert partition_map is not None
        names = [member.name for member in partition_map.replicas[0]]
        self.assertEqual(names, [*self.row().members])

    def test_refused(self) -> None:
        """A request that makes no sense gets an error that says why."""
        failure = self.failureResultOf(self.ended(self.ask_to_move("node-1", "node-9")))
        failure.trap(Refused)

    def ended(self, deferred: Deferred[Any]) -> Deferred[Any]:
        """The same Deferred, after it has fired."""
        self.cluster.run(6.0)
        return deferred

    def test_restart_after_a_move(self) -> None:
        """A promoted replica is still a voter after a restart, and a removed one does not return
        (etcd #19557)."""
        source, target = self.row().members[1], self.free
        self.move(source, target)
        self.cluster.run(MOVE_SECONDS)
        for number in (1, 2, 3, 4):
            self.cluster.crash(number)
        self.cluster.start()
        self.cluster.run(4.0)
        self.assert_settled()
        self.assert_served()


class EndedReplicaTests(MoveCase):
    """A follower has moved away. Its node has ended it, and is saving the map that says so."""

    def setUp(self) -> None:
        super().setUp()
        self.pause()
        name = self.row().members[1]
        self.source, self.old = int(name[-1]), self.replica(name).raft
        self.move(name, self.free)
        self.run_until(lambda: group_of(0) not in self.replicas(self.source).all())

    def run_until(self, is_so: Callable[[], bool]) -> None:
        clock = self.cluster.network.clock
        end = clock.now + MOVE_SECONDS
        while not is_so():
            self.assertLess(clock.now, end)
            clock.run_next()

    def test_a_crash(self) -> None:
        """When the node works with the new map, no crash brings the replica's data back (M3)."""
        node, disk = self.cluster.nodes[self.source], self.cluster.disks[self.source]
        self.assertTrue(stored_keys(disk.synced, group_of(0)))
        self.run_until(lambda: not node.cluster.founded().groups[group_of(0)].leaving)
        self.cluster.crash(self.source)
        self.assertEqual(stored_keys(disk.synced, group_of(0)), [])
        self.restart(self.source)
        self.assert_settled()

    def test_a_late_message(self) -> None:
        """A message does not start the replica again (M7). The transport would pass it on, because
        it still has the old map."""
        replicas = self.replicas(self.source)
        replicas.step(group_of(0), Heartbeat(1, self.old.replica, self.old.term, 0, 0, False))
        self.assertNotIn(group_of(0), replicas.all())
        self.cluster.run(2.0)
        self.assert_settled()


class StatsTests(MoveCase):
    partitions = 1

    def test_a_move_that_waits(self) -> None:
        """A partition with three working replicas is complete, also while a fourth one is away."""
        free, leader = self.free, self.row().owner
        self.cluster.crash(int(free[-1]))
        self.move(self.row().members[1], free)
        self.cluster.run(3.0)
        self.assertEqual(len(self.replica(leader).raft.configuration.learners), 1)
        stats = partitions_of(self.cluster.nodes[int(leader[-1])])._host.stats()
        self.assertEqual((stats.complete, stats.missing), (1, 0))


class NewReplicaTests(MoveCase):
    size = 3

    def test_a_stopped_replica(self) -> None:
        """A stopped replica is replaced by a new one on the same member, without a restart."""
        name = self.row().members[2]
        replica = self.replica(name)
        self.patch(replica.applier, "apply", lambda: 1 // 0)
        self.put("key-1", "value")
        self.cluster.run(0.2)
        for at in range(20):
            self.put(f"key-{at}", "value")
        self.cluster.run(1.0)
        self.assertTrue(self.flushLoggedErrors(ZeroDivisionError))
        self.cluster.run(MOVE_SECONDS)
        self.assertEqual(self.row().replica_of(name), 4)
        self.assertIsNot(self.replica(name), replica)
        self.assert_settled()
        self.assert_served()
