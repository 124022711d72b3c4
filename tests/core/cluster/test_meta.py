"""The topology as the meta group stores it."""

from __future__ import annotations

import json
from dataclasses import replace

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.cluster.groups import LEAVING, META, WantedReplica
from kvtwist.core.cluster.meta import decode, encode
from kvtwist.core.cluster.topology import JOINING, BootstrapRecord, ClusterSettings, Topology
from kvtwist.errors import ConfigurationError
from tests.core.controller.planned_cluster import new_member


def topology(size: int, partitions: int = 2, **settings: int) -> Topology:
    members = tuple(map(new_member, range(1, size + 1)))
    chosen = ClusterSettings(partitions=partitions, durable=True, **settings)
    return BootstrapRecord(members, chosen).topology()


VECTOR = (
    b'{"cluster_version":1,"format":5,"founding":{"members":'
    b'[["node-1","00000000000000000000000000000001","10.0.0.1:8001"],'
    b'["node-2","00000000000000000000000000000002","10.0.0.1:8002"]],'
    b'"settings":{"durable":true,"partitions":2,"replicas":3,"tokens_per_member":128}},'
    b'"groups":[[1,null,1,[[1,"node-1","voter"]],2],'
    b'[2,0,1,[[1,"node-1","voter"],[2,"node-2","voter"]],3],'
    b'[3,1,1,[[1,"node-2","voter"],[2,"node-1","voter"]],3]],'
    b'"members":[["node-1","00000000000000000000000000000001","10.0.0.1:8001","active",""],'
    b'["node-2","00000000000000000000000000000002","10.0.0.1:8002","active",""]],'
    b'"next_group":4,"revoked":[],"settings":{"is_paused":false,"move_bytes_per_second":16777216,'
    b'"replace_after_seconds":300,"replicas_in_force":2,"replicas_wanted":3}}'
)


class FormatTests(SynchronousTestCase):
    def test_format_is_fixed(self) -> None:
        """The bytes are the same in all releases. A new cluster has one more field."""
        old = replace(topology(2), has_host_zones=False)
        self.assertEqual((encode(old), decode(VECTOR, 1)), (VECTOR, old))
        self.assertEqual(encode(topology(2)).replace(b'"has_host_zones":true,', b""), VECTOR)

    def test_round_trip(self) -> None:
        """A map is read as it was written. Its epoch is not in the bytes."""
        for size in (1, 3, 4, 7):
            first = topology(size, partitions=16)
            self.assertEqual(decode(encode(first), 1), first)
            self.assertEqual(decode(encode(first), 7), replace(first, epoch=7))

    def test_changed(self) -> None:
        """States, zones, settings and lost disks are in the bytes."""
        first = topology(3)
        joining = replace(first.members[0], state=JOINING, zone="a")
        row = first.groups[META]
        lost = replace(row, replicas=(WantedReplica(1, None, LEAVING), *row.replicas[1:]))
        changed = replace(
            first.with_groups(lost),
            members=(joining, *first.members[1:]),
            replicas_wanted=5,
            revoked=("A7",),
            replicas_in_force=1,
            replace_after_seconds=60,
            move_bytes_per_second=1000,
            is_paused=True,
        )
        self.assertEqual(decode(encode(changed), 1), changed)

    def test_a_later_release(self) -> None:
        """A later format, and a later version of the cluster, are refused."""
        for old, new in ((b'"format":5', b'"format":6'), (b'_version":1', b'_version":7')):
            error = self.assertRaises(ConfigurationError, decode, VECTOR.replace(old, new), 1)
            self.assertIn("use a later kvtwist", str(error))

    def test_damage(self) -> None:
        """Damaged bytes raise one clear error."""
        fields = json.loads(VECTOR)
        for name in fields:
            part = json.dumps({each: fields[each] for each in fields if each != name}).encode()
            self.assertRaises(ConfigurationError, decode, part, 1)
        for data in (
            b"",
            b"{}",
            b"[" * 100_000,
            b"\xff",
            VECTOR[:-1],
            VECTOR.replace(b"]],3]", b"]3]"),
        ):
            self.assertRaises(ConfigurationError, decode, data, 1)


class FirstTests(SynchronousTestCase):
    def test_next_free_ids(self) -> None:
        """The map keeps the next free ids, so no id is used twice (R11)."""
        first = topology(7, partitions=16)
        self.assertEqual([*first.groups], list(range(1, 18)))
        self.assertEqual(first.next_group, 18)
        for group in first.groups.values():
            ids = [each.id for each in group.replicas]
            self.assertEqual(ids, list(range(1, group.next_replica)))

    def test_more_replicas_than_members(self) -> None:
        """The wanted number of replicas is stored, even if there are too few members."""
        first = topology(2, replicas=5)
        self.assertEqual(first.replicas_wanted, 5)
        self.assertEqual([len(each.replicas) for each in first.groups.values()], [1, 2, 2])
