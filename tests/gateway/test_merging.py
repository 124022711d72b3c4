"""The pure parts of a gateway's rounds, with random writes."""

from __future__ import annotations

from random import Random

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.state.commands import Write
from kvtwist.core.state.execution import execute
from kvtwist.core.state.operations import Delete, Get, Increment, Put, Touch, VersionCondition
from kvtwist.core.state.records import StateRecord
from kvtwist.gateway.engines import Entry
from kvtwist.gateway.merging import MergedWrites, room_wanted, with_revision
from kvtwist.gateway.record_bytes import NEW, write_record

KEYS = (b"a", b"b", b"c")


def random_write(random, keys=KEYS, session=0):
    def operation(key):
        version = random.choice((None, None, None, 0, 10))
        value = b"%d" % random.randrange(100)
        kinds = Put(key, value, 0, version), Delete(key, version), Touch(key, 50), Get(key)
        return random.choice((*kinds, Increment(key), Increment(key)))

    operations = tuple(map(operation, random.sample(keys, random.randint(1, 2))))
    conditions = (VersionCondition(random.choice(keys), 10),) * (random.random() < 0.1)
    return Write(0, 1, session, 0, 0, operations, conditions)


class MergingTests(SynchronousTestCase):
    def test_as_one_by_one(self):
        """Some growing versions, one for each write and key, explain all answers."""
        overwritten = 0
        for seed in range(400):
            random = Random(seed)
            records = {key: random.choice((None, *[StateRecord(b"7", 10)] * 3)) for key in KEYS}
            plain = Entry(write_record(StateRecord(b"7", NEW + 1)), 10)
            entries = {key: record and plain for key, record in records.items()}
            spare, writes = range(*random.choice(((0,), (5, 11), (8, 13), (30, 33), (9, 40)))), []
            merged = MergedWrites(entries, spare, 0)
            while len(writes) < 12 and merged.add(write := random_write(random)):
                writes.append(write)
            revision = max(spare.stop, 11)
            last = {key: 10 for key, record in records.items() if record}
            for write, answer in zip(writes, merged.answers(), strict=True):
                answer = with_revision(answer, revision)
                expected, changes, noted = execute(write, records.get, NEW, 0)
                for provisional, key, record in noted:
                    at = [each.key for each in write.operations].index(key)
                    version = answer.results[at].version
                    self.assertGreater(version, last.get(key, revision - 1), seed)
                    self.assertEqual(expected.results[at].version, provisional)
                    last[key], changes[key] = (
                        version,
                        record and StateRecord(record[0], version, record[2]),
                    )
                    overwritten += version < revision
                    self.assertIn(version, (*spare, revision), seed)
                self.assertEqual(_without(answer, noted, write), _without(expected, noted, write))
                records |= changes
            for key, record in merged.changes.items():
                if record is not None and record.version > NEW:
                    record = record._replace(version=revision)
                self.assertEqual(record, records[key], seed)
        self.assertGreater(overwritten, 200)

    def test_room_wanted(self):
        def wanted(*operations):
            return room_wanted(Write(0, 1, 0, 0, 0, (each,)) for each in operations)

        self.assertEqual(wanted(*[Increment(b"a")] * 5, Put(b"b", b""), Get(b"a")), 4)
        self.assertEqual(wanted(*[Put(b"a", b"", 0, 0)] * 5, Touch(b"a", 5)), 0)
        self.assertEqual(wanted(*[Put(b"a", b"", 0, 0)] * 5, Delete(b"a")), 1)


def _without(answer, noted, write):
    """The outcomes, without the versions of the write's own changes."""
    if not noted:
        return answer
    changed = {key for _, key, _ in noted}
    return [
        getattr(result, "number", None) if each.key in changed else result
        for each, result in zip(write.operations, answer.results, strict=True)
    ]
