"""The keys of a bulk write share log entries, and still have outcomes of their own."""

from kvtwist.core.cluster.cluster_version import FLOOR_VERSION
from kvtwist.core.ring import partition_of
from kvtwist.core.state.commands import BulkWrite, encode, operations_of
from kvtwist.errors import ManyFailed, TooLarge
from kvtwist.node.replication.log import large_writes
from kvtwist.node.replication.messaging.bulk_link import LARGE_BYTES
from kvtwist.node.replication.serving.group_log import GroupLog
from kvtwist.node.replication.serving.lock_queue import QueueEntry
from kvtwist.node.requests.joined_writes import KEYS_MAX
from kvtwist.storage.read_load import ReadLoad
from tests.durable import DurableCase, partitions_of

ITEMS = {f"key:{number}": f"value {number}" for number in range(200)}


class JoinedCase(DurableCase):
    size, partitions = 3, 4

    def setUp(self):
        super().setUp()
        self.cluster.run(1.0)
        self.entries = []
        submit = GroupLog.submit

        def noted(log, position, command, callback):
            error = submit(log, position, command, callback)
            if error is None and operations_of(command):
                self.entries.append(command)
            return error

        self.patch(GroupLog, "submit", noted)

    def stored(self, keys):
        found = self.result(self.client.get_many([*keys]))
        return {key: record.value.decode() for key, record in found.items() if record}


class JoinedTests(JoinedCase):
    def test_one_entry_for_each_partition(self):
        versions = self.result(self.client.put_many(ITEMS))
        self.assertEqual([*map(type, self.entries)], [BulkWrite] * self.partitions)
        found = self.result(self.client.get_many([*ITEMS]))
        self.assertEqual({key: record.version for key, record in found.items()}, versions)
        self.assertEqual(self.stored(ITEMS), ITEMS)
        deleted = self.result(self.client.delete_many([*ITEMS, "absent"]))
        self.assertEqual(deleted, dict.fromkeys(ITEMS, True) | {"absent": False})
        self.assertEqual(len(self.entries), 2 * self.partitions)

    def test_entries_are_bounded(self):
        items = {f"{{a}}{at}": "" for at in range(300)}
        items |= {f"{{a}}large{at}": "x" * 9000 * at for at in range(12)}
        self.result(self.client.put_many(items))
        joined = [each for each in self.entries if isinstance(each, BulkWrite)]
        self.assertEqual(max(len(each.writes) for each in joined), KEYS_MAX)
        self.assertLess(max(len(encode(each)) for each in joined), LARGE_BYTES)
        self.assertEqual(self.stored(items), items)

    def test_a_saturated_disk_gets_single_keys(self):
        self.patch(ReadLoad, "is_saturated", True)
        for node in self.cluster.nodes.values():
            partitions_of(node)._store.read_load.record_seconds = 1e-6
        self.result(self.client.put_many(ITEMS))
        self.assertEqual(len(self.entries), len(ITEMS))

    def test_a_refused_key_fails_alone(self):
        long_key = "k" * 5000
        with self.assertRaises(ManyFailed) as raised:
            self.result(self.client.put_many(ITEMS | {long_key: ""}))
        self.assertEqual([*raised.exception.errors], [long_key])
        self.assertIsInstance(raised.exception.errors[long_key], TooLarge)
        self.assertEqual(self.stored(ITEMS), ITEMS)

    def test_a_locked_key_waits_alone(self):
        number = partition_of(b"key:7", self.partitions)
        replicas = [partitions_of(node).replicas.partitions for node in self.cluster.nodes.values()]
        (queue,) = [each[number].lock_queue for each in replicas if each[number].leads]
        queue_entry = QueueEntry({b"key:7": True}, 0, (0, 1), lambda _: None, lambda _: None)
        queue.add(queue_entry, 1)
        putting = self.client.put_many(ITEMS)
        self.cluster.run(0.5)
        self.assertEqual(ITEMS.keys() - self.stored(ITEMS), {"key:7"})
        queue.release(queue_entry)
        self.assertEqual(self.result(putting).keys(), ITEMS.keys())

    def test_the_answers_survive_a_restart(self):
        """The store has each of them, so a retry applies nothing again."""
        self.result(self.client.put_many(ITEMS))
        self.result(self.client.put_many(dict.fromkeys(ITEMS, "again")))
        self.cluster.run(5.0)
        before = self.answers()
        self.assertEqual(sum(map(len, before)), len(ITEMS))
        self.cluster.crash(1)
        self.restart(1)
        self.assertEqual(self.answers(), before)

    def answers(self):
        replicas = partitions_of(self.cluster.nodes[1]).replicas.partitions
        states = [replicas[number].state.freeze() for number in range(self.partitions)]
        return [session.answers for state in states for session in state.sessions]


class SharedLogTests(JoinedTests):
    groups = "one"


class LowerVersionTests(JoinedCase):
    def found(self):
        for number in self.cluster.disks:
            self.cluster.start_node(number, cluster_version_max=FLOOR_VERSION, groups=self.groups)
        self.cluster.run(15.0)
        self.client = self.cluster.client()

    def test_each_key_has_an_entry_that_the_last_release_reads(self):
        self.result(self.client.put_many(ITEMS))
        self.assertEqual(len(self.entries), len(ITEMS))
        self.assertEqual(self.stored(ITEMS), ITEMS)


class LowerVersionSharedLogTests(LowerVersionTests):
    groups = "one"

    def test_behind_a_large_write_of_one_key(self):
        """An entry that waited would be refused later, when its keys get no try of their own."""
        self.result(self.client.put_many(ITEMS))
        self.patch(large_writes, "WAIT_ABOVE_BYTES", 0)
        waited = []
        add = large_writes.LargeWrites.add

        def noted(queue, command, resume):
            waited.append([each.key for each in operations_of(command)])
            add(queue, command, resume)

        self.patch(large_writes.LargeWrites, "add", noted)
        large = self.client.put_many({"key:6": "", "key:7": "x" * LARGE_BYTES, "key:8": ""})
        small = self.client.put_many(ITEMS)
        self.result(large)
        self.assertEqual(self.result(small).keys(), ITEMS.keys())
        self.assertEqual(waited, [[b"key:7"], [b"key:7"]])
        self.assertEqual(self.stored(ITEMS), ITEMS)
