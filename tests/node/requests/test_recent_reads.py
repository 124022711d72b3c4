"""Recent reads: a leader that was confirmed in the last 0.4 s answers at once."""

from twisted.internet.defer import gatherResults

from kvtwist.client import Client, Put
from kvtwist.core.cluster.groups import SEAL
from kvtwist.core.raft import AddLearner
from kvtwist.errors import KvtwistError
from kvtwist.wire.commands import RECENT, Watch
from kvtwist.wire.connection.connection import Connection
from tests.cluster import MemoryCluster, ip_of
from tests.node.requests.test_stale_reads import StaleCase


class RecentCase(StaleCase):
    def setUp(self):
        super().setUp()
        self.cluster.run(3)
        self.put("key", "old")
        self.earlier_rounds = 0
        self.earlier_rounds = self.rounds

    @property
    def rounds(self):
        """Return how many have begun in this test, by their numbers."""
        logs = [self.replica(number).log for number in self.cluster.nodes]
        numbers = [int(repr(each.rounds._contexts).strip("count()")) for each in logs]
        return sum(numbers) - self.earlier_rounds

    def recent(self, key="key"):
        record = self.result(self.client.get(key, consistency="recent"))
        return record and record.value


class OwnLogTests(RecentCase):
    def test_one_round_serves_the_next_reads(self):
        self.assertEqual((self.recent(), self.rounds), (b"old", 1))
        self.cluster.run(0.35)
        self.assertEqual((self.recent(), self.recent("missing"), self.rounds), (b"old", None, 1))
        self.cluster.run(0.05)
        self.assertEqual((self.recent(), self.rounds), (b"old", 2))

    def test_other_reads_have_their_rounds(self):
        self.recent()
        self.assertEqual((self.get("key"), self.get("key"), self.rounds), (b"old", b"old", 3))

    def test_it_sees_the_callers_writes(self):
        for number in range(50):
            self.put("key", str(number))
            self.assertEqual(self.recent(), b"%d" % number)
        self.assertLess(self.rounds, 3)

    def test_each_method_and_the_default_of_a_client(self):
        self.result(self.client.put_json("number", 7))
        self.recent()
        client, how = self.cluster.client(consistency="recent"), {"consistency": "recent"}
        calls = [
            client.get_json("number"),
            self.client.get_json("number", **how),
            self.client.typed("", int).get("number", **how),
            self.client.get_many(["number", "missing"], **how),
        ]
        *numbers, many = self.result(gatherResults(calls))
        self.assertEqual((numbers, many["number"].value, many["missing"]), ([7] * 3, b"7", None))
        self.assertEqual(self.rounds, 1)

    def test_256_callers_on_a_cold_disk(self):
        self.recent()
        self.cluster.go_cold(self.leader())
        calls = [self.client.get("key", consistency="recent") for _ in range(256)]
        self.assertEqual({each.value for each in self.result(gatherResults(calls))}, {b"old"})
        self.assertEqual(self.rounds, 1)

    def test_a_key_expires_in_time(self):
        self.result(self.client.put("key", "short", ttl_seconds=0.1))
        self.assertEqual(self.recent(), b"short")
        self.cluster.run(0.15)
        self.assertEqual((self.recent(), self.rounds), (None, 1))

    def test_the_time_counts_from_the_start_of_the_round(self):
        leader = ip_of(self.leader())
        self.cluster.network.delay_seconds = lambda *ends: (
            0.15 if leader in ends and all(each.startswith("10.0.0.") for each in ends) else 0.001
        )
        self.recent()
        self.cluster.run(0.11)
        self.recent()
        self.assertEqual(self.rounds, 2)

    def test_a_leader_that_was_frozen_refuses(self):
        leader = self.leader()
        self.recent()
        host = self.cluster.network.host(ip_of(leader))
        host.freeze()
        self.put("key", "new")
        self.cluster.network.cuts |= {(ip_of(each), host.ip) for each in (1, 2, 3)}
        host.thaw()
        self.assertRaises(KvtwistError, self.ask, leader, "key", RECENT)

    def test_a_transfer_ends_the_window(self):
        replica, follower = self.replica(self.leader()), self.replica(self.followers()[0])
        self.recent()
        self.assertTrue(replica.log.rounds.is_recently_confirmed)
        self.assertTrue(replica.hand_over(follower.raft.replica))
        self.assertFalse(replica.log.rounds.is_recently_confirmed)

    def test_so_does_another_configuration(self):
        replica = self.replica(self.leader())
        self.recent()
        self.assertTrue(replica.change_membership(AddLearner(99)))
        self.assertFalse(replica.log.rounds.is_recently_confirmed)

    def test_so_does_a_seal(self):
        replica = self.replica(self.leader())
        self.recent()
        self.result(replica.propose_generation(SEAL))
        self.assertEqual((self.recent(), self.recent(), self.rounds), (b"old", b"old", 3))

    def test_a_follower_forwards_it(self):
        answer = self.answer(self.followers()[0], "key", RECENT)
        self.assertEqual((answer["value"], answer["leader"]), (b"old", f"node-{self.leader()}"))

    def test_watches_never_send_it(self):
        sent, send = [], Connection.send

        def noted(connection, call, arguments):
            if call.codec.name == Watch.commandName:
                sent.append(arguments.get("consistency"))
            send(connection, call, arguments)

        self.patch(Connection, "send", noted)
        self.result(self.cluster.client(consistency="recent").mirror("k"))
        self.cluster.run(1)
        self.assertEqual({*sent}, {None})


class TransactionTests(RecentCase):
    partitions = 8

    def test_it_sees_an_answered_transaction_in_each_partition(self):
        keys = [f"key-{number}" for number in range(8)]
        for turn in range(20):
            self.result(self.client.transaction(*(Put(key, str(turn)) for key in keys)))
            self.assertEqual({self.recent(key) for key in keys}, {b"%d" % turn})

    def test_nodes_in_memory_read_linearizably(self):
        cluster = MemoryCluster()
        cluster.found()
        client: Client = cluster.client(consistency="recent")
        cluster.network.result_of(client.put("key", "value"))
        self.assertEqual(cluster.network.result_of(client.get("key")).value, b"value")
