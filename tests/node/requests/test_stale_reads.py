"""Stale reads: any voter answers with what it has applied."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Client
from kvtwist.core.cluster.groups import group_of
from kvtwist.errors import KvtwistError, ManyFailed, NotLeader, Unavailable
from kvtwist.node.replication.driving.replica import Replica
from kvtwist.wire.commands import STALE, Get, GetMany
from tests.cluster import CLIENT_IP, MemoryCluster, ip_of
from tests.durable import DurableCase
from tests.node.controller.test_moves import MoveCase


class StaleCase(DurableCase):
    """Three nodes with disks, and one partition."""

    size = 3
    partitions = 1

    def replica(self, number: int) -> Replica:
        return self.replicas(number).replica(group_of(0))

    def leader(self) -> int:
        """The number of the node that leads the partition."""
        (number,) = (each for each in self.cluster.nodes if self.replica(each).leads)
        return number

    def followers(self) -> list[int]:
        leader = self.leader()
        return [number for number in self.cluster.nodes if number != leader]

    def ask(self, number: int, key: str, consistency: int | None = STALE) -> bytes | None:
        """The value that this node itself answers with, without asking another one."""
        value: bytes | None = self.answer(number, key, consistency, forwarded=True)["value"]
        return value

    def answer(self, number: int, key: str, consistency: int | None, **how: Any) -> dict[str, Any]:
        arguments = {"key": key.encode(), "consistency": consistency, "timeout_ms": 1000, **how}
        address = self.cluster.nodes[number].cluster.me.address
        answer = self.result(self.client.ask(address, Get, arguments, 2.0))
        assert isinstance(answer, dict)
        return answer

    def stale(self, key: str, client: Client | None = None) -> bytes | None:
        record = self.result((client or self.client).get(key, consistency="stale"))
        return None if record is None else bytes(record.value)


class ReplicaTests(StaleCase):
    """What a replica answers."""

    def test_every_voter_answers(self) -> None:
        """Each of them has the value soon after the write."""
        self.put("key", "value")
        self.cluster.run(0.2)
        for number in (1, 2, 3):
            self.assertEqual(self.ask(number, "key"), b"value")

    def test_by_request_only(self) -> None:
        """A follower refuses a linearizable read, also if the number is an unknown one."""
        self.put("key", "value")
        for consistency in (None, 0, 2):
            self.assertRaises(NotLeader, self.ask, self.followers()[0], "key", consistency)

    def test_many_keys(self) -> None:
        """A follower answers a stale read of many keys, too."""
        self.put("key", "value")
        self.cluster.run(0.2)
        for consistency, value in ((STALE, b"value"), (None, None)):
            arguments = {"keys": [b"key"], "consistency": consistency, "forwarded": True}
            address = self.cluster.addresses[self.followers()[0] - 1]
            answer = self.result(self.client.ask(address, GetMany, arguments, 2.0))
            self.assertEqual(answer["values"], [value])

    def test_never_uncommitted(self) -> None:
        """A leader that is cut off has an entry that no other replica has. A stale read does not
        see it."""
        self.put("key", "committed")
        leader = self.leader()
        for other in self.followers():
            self.enterContext(self.cluster.network.cut(ip_of(leader), ip_of(other)))
        ignored = self.cluster.client(leader).put("key", "uncommitted")
        ignored.addErrback(lambda failure: failure.trap(KvtwistError))
        self.cluster.run(0.1)
        replica = self.replica(leader)
        self.assertGreater(replica.raft.last_index, replica.applied_index)
        self.assertEqual(self.ask(leader, "key"), b"committed")
        self.cluster.run(10.0)

    def test_may_be_old(self) -> None:
        """A follower that is cut off answers with the value that it has."""
        self.put("key", "old")
        self.cluster.run(0.2)
        alone, other = self.followers()
        for there in (self.leader(), other):
            self.enterContext(self.cluster.network.cut(ip_of(alone), ip_of(there)))
        self.put("key", "new")
        self.cluster.run(60.0)
        self.assertEqual(self.ask(alone, "key"), b"old")

    def test_not_in_memory(self) -> None:
        """A follower reads from its disk what it does not have in memory."""
        self.put("key", "value")
        self.cluster.run(0.2)
        follower = self.followers()[0]
        self.cluster.go_cold(follower)
        self.assertEqual(self.ask(follower, "key"), b"value")

    def test_stopped(self) -> None:
        """A replica that has stopped answers no read. The client gets the value from another
        one."""
        self.put("key", "value")
        stopped = self.followers()[0]
        self.patch(self.replica(stopped).applier, "apply", lambda: 1 // 0)
        self.put("key", "new")
        self.cluster.run(0.2)
        self.assertTrue(self.flushLoggedErrors(ZeroDivisionError))
        self.assertRaises(Unavailable, self.ask, stopped, "key")
        client = self.cluster.client(random=lambda: (stopped - 1) / 3)
        self.assertEqual(self.stale("key", client), b"new")

    def test_time_to_live(self) -> None:
        """Each replica knows the time that is left. It may show an expired key a second longer."""
        self.result(self.client.put("key", "value", ttl_seconds=60))
        self.cluster.run(50)
        for number in (1, 2, 3):
            left_ms = self.answer(number, "key", STALE, forwarded=True)["ttl_ms"]
            self.assertApproximates(left_ms, 10_000, 200)
        self.cluster.run(11.5)
        for number in (1, 2, 3):
            self.assertIsNone(self.ask(number, "key"))

    def test_expired_without_a_majority(self) -> None:
        """A leader that is cut off cannot move log time. It shows the expired key, and does not
        wait."""
        self.result(self.client.put("key", "value", ttl_seconds=0.1))
        leader = self.leader()
        for other in self.followers():
            self.enterContext(self.cluster.network.cut(ip_of(leader), ip_of(other)))
        self.cluster.run(0.2)
        clock = self.cluster.network.clock
        began = clock.now
        self.assertEqual(self.ask(leader, "key"), b"value")
        self.assertLess(clock.now - began, 0.1)


class ClientTests(StaleCase):
    """What the client does."""

    def setUp(self) -> None:
        super().setUp()
        self.put("key", "value")
        self.put("other", "value")
        self.cluster.run(0.2)

    def test_without_a_majority(self) -> None:
        """The last replica answers stale reads, and nothing else."""
        for number in self.followers():
            self.cluster.crash(number)
        self.cluster.run(2.0)
        self.assertEqual(self.stale("key"), b"value")
        many = self.result(self.client.get_many(["key", "other", "no"], consistency="stale"))
        found = {key: record and record.value for key, record in many.items()}
        self.assertEqual(found, {"key": b"value", "other": b"value", "no": None})
        self.assertRaises(Unavailable, self.get, "key")
        self.assertRaises(ManyFailed, self.result, self.client.get_many(["key"]))

    def test_default_of_the_client(self) -> None:
        """A client can make all reads stale. A call can still ask for a linearizable one."""
        for number in self.followers():
            self.cluster.crash(number)
        client = self.cluster.client(consistency="stale")
        self.assertEqual(self.result(client.get("key")).value, b"value")
        self.assertEqual(self.result(client.get_many(["key"]))["key"].value, b"value")
        linearizable: list[Deferred[Any]] = [
            client.get("key", consistency="linearizable"),
            client.update("key", lambda record: b"new"),
        ]
        for request in linearizable:
            self.assertRaises(Unavailable, self.result, request)

    def test_unknown_word(self) -> None:
        """Only the two words are accepted."""
        wrong: Any = "eventual"
        self.assertRaises(ValueError, self.client.get, "key", consistency=wrong)
        self.assertRaises(ValueError, self.client.get_many, ["key"], consistency=wrong)
        self.assertRaises(ValueError, self.cluster.client, consistency=wrong)

    def test_all_replicas_are_used(self) -> None:
        """Each client draws one replica. All reads of a key do not go to its leader."""
        asked = set()
        for drawn in (0.1, 0.5, 0.9):
            client = self.cluster.client(random=lambda drawn=drawn: drawn)
            self.stale("key", client)
            link = client._kv.runner.leaders.partitions[0].replica
            asked.add(link.address.host)
        self.assertEqual(asked, {ip_of(1), ip_of(2), ip_of(3)})

    def test_a_silent_replica(self) -> None:
        """If the replica does not answer, the client asks another one, and stays with it."""
        self.stale("key")
        link = self.client._kv.runner.leaders.partitions[0].replica
        clock = self.cluster.network.clock
        with self.cluster.network.cut(CLIENT_IP, link.address.host):
            began = clock.now
            self.assertEqual(self.stale("key"), b"value")
            self.assertLess(clock.now - began, 1.5)
            began = clock.now
            self.assertEqual(self.stale("key"), b"value")
            self.assertLess(clock.now - began, 0.1)


class OtherNodesTests(MoveCase):
    """Nodes without a voter of the partition."""

    def setUp(self) -> None:
        super().setUp()
        self.pause()
        self.put("key", "value")
        self.cluster.run(0.2)

    def ask(self, name: str, **how: Any) -> Any:
        arguments = {"key": b"key", "consistency": STALE, "timeout_ms": 1000, **how}
        address = self.cluster.addresses[int(name[-1]) - 1]
        return self.result(self.client.ask(address, Get, arguments, 2.0))

    def test_forwarding(self) -> None:
        """A node without a replica forwards the read to one that has it, also without a
        majority."""
        last, *others = self.row().members[::-1]
        for name in others:
            self.cluster.crash(int(name[-1]))
        self.cluster.run(2.0)
        answer = self.ask(self.free)
        self.assertEqual((answer["value"], answer["leader"]), (b"value", last))

    def test_a_client_with_an_old_map(self) -> None:
        """It asks the wrong node once. Then it knows a better one."""
        client = self.cluster.client(consistency="stale")
        self.result(client.get("key"))
        wrong = client._kv.links.to(self.cluster.addresses[int(self.free[-1]) - 1])
        client._kv.runner.leaders.partitions[0].replica = wrong
        self.assertEqual(self.result(client.get("key")).value, b"value")
        self.assertIsNot(client._kv.runner.leaders.partitions[0].replica, wrong)

    def test_a_learner(self) -> None:
        """A learner has no data at first, so it answers no stale read."""
        learner, row = self.free, self.row()
        with self.cluster.network.cut(ip_of(int(learner[-1])), ip_of(int(row.owner[-1]))):
            self.move(row.members[1], learner)
            self.cluster.run(3.0)
            self.assertEqual(self.replica(learner).key_count, 0)
            self.assertRaises(NotLeader, self.ask, learner, forwarded=True)
            self.assertEqual(self.ask(learner)["value"], b"value")


class MemoryTests(SynchronousTestCase):
    """Clusters in memory have one copy of each key."""

    def test_normal_read(self) -> None:
        """There a stale read is a normal read."""
        cluster = MemoryCluster()
        cluster.found()
        client, result = cluster.client(), cluster.network.result_of
        keys = [cluster.key_of(number) for number in (1, 2, 3)]
        for key in keys:
            result(client.put(key, "value"))
            self.assertEqual(result(client.get(key, consistency="stale")).value, b"value")
        self.assertEqual(len(result(client.get_many(keys, consistency="stale"))), 3)
