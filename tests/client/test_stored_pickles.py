"""Pickles in users' values and in Django's cache name the module that a class had at the time."""

import pickle
import subprocess
from pickletools import genops
from typing import get_type_hints

import django
from django import conf
from django.test import override_settings
from twisted.trial.unittest import SynchronousTestCase

from kvtwist import client, typed
from kvtwist.client import (
    Address,
    Change,
    ClusterSettings,
    Condition,
    Delete,
    Get,
    Increment,
    Item,
    Member,
    PartitionMap,
    Put,
    Record,
    Touch,
)
from kvtwist.django import cache_values
from tests.releases import of_last, of_today

VALUES = (
    Record(b"v", 7, 1.5),
    Item(b"k", b"v", 7, None),
    Change("put", b"k", b"v", 7),
    Put("k", "v", 5),
    Delete("k", 7),
    Increment("k", 2),
    Touch("k", 5),
    Get("k"),
    Condition("k", 7),
)
PICKLED_VALUES = (
    b"\x80\x05\x95R\x01\x00\x00\x00\x00\x00\x00(\x8c\x16kvtwist.client.results\x94\x8c\x06Record"
    b"\x94\x93\x94C\x01v\x94K\x07G?\xf8\x00\x00\x00\x00\x00\x00\x87\x94\x81\x94\x8c\x13kvtwist.cl"
    b"ient.scan\x94\x8c\x04Item\x94\x93\x94(C\x01k\x94h\x03K\x07Nt\x94\x81\x94\x8c\x14kvtwist.cli"
    b"ent.watch\x94\x8c\x06Change\x94\x93\x94(\x8c\x03put\x94h\th\x03K\x07t\x94\x81\x94\x8c\x19kv"
    b"twist.client.operations\x94\x8c\x03Put\x94\x93\x94)\x81\x94]\x94(\x8c\x01k\x94\x8c\x01v\x94"
    b"K\x05\x89ebh\x12\x8c\x06Delete\x94\x93\x94)\x81\x94]\x94(h\x17K\x07ebh\x12\x8c\tIncrement"
    b"\x94\x93\x94)\x81\x94]\x94(h\x17K\x02Nebh\x12\x8c\x05Touch\x94\x93\x94)\x81\x94]\x94(h\x17K"
    b"\x05Nebh\x12\x8c\x03Get\x94\x93\x94)\x81\x94]\x94h\x17abh\x12\x8c\tCondition\x94\x93\x94)"
    b"\x81\x94]\x94(h\x17K\x07ebt\x94\x85\x94."
)
"""``(VALUES,)``, as 0.1.0 and 0.2.0 pickle it."""
SIGNATURE = bytes.fromhex("107e64eaabec262b94539a80a5378318dd6c467240aef135b86a70a7177828e0")
"""Of those bytes in the cache, under the key ``entry`` and with the secret ``first``."""
PICKLED_MAP = (
    b"\x80\x05\x95\xe6\x00\x00\x00\x00\x00\x00\x00\x8c\x1akvtwist.core.partition_map\x94\x8c\x0cP"
    b"artitionMap\x94\x93\x94)\x81\x94]\x94(\x8c\x01c\x94K\x03\x8c\x15kvtwist.core.topology\x94"
    b"\x8c\x0fClusterSettings\x94\x93\x94)\x81\x94]\x94(K\x01K\x01K\x08\x88ebh\x06\x8c\x06Member"
    b"\x94\x93\x94)\x81\x94]\x94(\x8c\x01a\x94\x8c\x02id\x94\x8c\x14kvtwist.core.address\x94\x8c"
    b"\x07Address\x94\x93\x94)\x81\x94]\x94(\x8c\x01h\x94K\x01eb\x8c\x06active\x94\x8c\x00\x94eb"
    b"\x85\x94h\r\x85\x94\x85\x94)K\x00\x89h\x18(\x91\x94eb\x85\x94."
)
"""A `PartitionMap` in a tuple, as 0.1.0 pickles it."""
PROGRAM = """
import pickle, sys
loaded = pickle.loads(sys.stdin.buffer.read())  # before any import of kvtwist
from kvtwist import client as c, typed
tuples = (c.Record, c.Item, c.Change, c.TypedItem, c.TypedChange, c.JobInfo, c.QueueStats)
tuples += (c.ScheduleInfo, c.WorkerInfo, typed.TypedJobInfo)
values = [each(*range(len(each._fields))) for each in tuples]
values += [c.Put("k", "v", 5), c.Delete("k"), c.Increment("k"), c.Touch("k", 5), c.Get("k")]
values += [c.Condition("k", 7), c.CallReport(**dict.fromkeys(c.CallReport.__slots__))]
"""


def _run(release, line, pickled=b"N."):
    command = (*release("python"), "-c", PROGRAM + line)
    return subprocess.run(command, input=pickled, stdout=subprocess.PIPE, check=True).stdout


class PickleTests(SynchronousTestCase):
    def assert_values(self, loaded):
        self.assertEqual(loaded, VALUES)
        self.assertEqual([*map(type, loaded)], [*map(type, VALUES)])

    def test_results_and_operations(self):
        self.assert_values(pickle.loads(PICKLED_VALUES)[0])

    def test_an_entry_of_djangos_cache(self):
        if not conf.settings.configured:
            conf.settings.configure(SECRET_KEY="only a test")
            django.setup()
        with override_settings(SECRET_KEY="first"):
            self.assert_values(cache_values.decode(b"entry", SIGNATURE + PICKLED_VALUES))

    def test_the_last_release_and_this_one_load_each_others_pickles(self):
        for write, read in ((of_last, of_today), (of_today, of_last)):
            pickled = _run(write, "sys.stdout.buffer.write(pickle.dumps(values))")
            _run(read, "assert repr(loaded) == repr(values), loaded", pickled)
        named = {each for _, each, _ in genops(pickled) if str(each).startswith("kvtwist")}
        self.assertEqual(named, {"kvtwist.client", "kvtwist.typed"})

    def test_annotations_can_be_resolved(self):
        """Libraries such as pydantic look their names up in the module that a class names."""
        classes = [getattr(client, name) for name in client.__all__]
        renamed = [each for each in classes if getattr(each, "__module__", "") == "kvtwist.client"]
        self.assertIn(Change, renamed)
        for each in (*renamed, typed.TypedJobInfo):
            self.assertTrue(get_type_hints(each))

    def test_a_partition_map(self):
        (loaded,) = pickle.loads(PICKLED_MAP)
        self.assertIsInstance(loaded, PartitionMap)
        self.assertEqual(loaded.settings, ClusterSettings(1, 1, 8, True))
        self.assertEqual(loaded.replicas, ((Member("a", "id", Address("h", 1)),),))
