"""The status of replicas on the wire."""

from __future__ import annotations

import json

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.raft import Role
from kvtwist.core.raft_terms import SendMode
from kvtwist.core.status.replica_status import FollowerProgress, OtherReplica, ReplicaStatus
from kvtwist.wire.codecs.replica_status import read_replicas, write_replicas
from tests.seeds import scaled

MEMBERS = [f"node-{number}" for number in range(1, 65)]

quickly = settings(deadline=None, max_examples=scaled(60))
numbers = st.integers(0, (1 << 63) - 1)
followings = st.builds(
    FollowerProgress, numbers, st.booleans(), st.sampled_from(SendMode), st.booleans(), numbers
)
others = st.builds(
    OtherReplica,
    st.integers(1, 9),
    st.sampled_from(["", *MEMBERS]),
    st.booleans(),
    st.none() | followings,
)
statuses = st.builds(
    ReplicaStatus,
    group=numbers,
    partition=st.none() | st.integers(0, 4095),
    replica=numbers,
    role=st.sampled_from(Role),
    term=numbers,
    leader=numbers,
    commit=numbers,
    applied=numbers,
    last=numbers,
    compacted=numbers,
    is_quiescent=st.booleans(),
    is_voter=st.booleans(),
    has_confirmed=st.booleans(),
    key_count=numbers,
    data_bytes=numbers,
    others=st.lists(others, max_size=4).map(tuple),
    stopped=st.sampled_from(["", "the replica has stopped: a bug"]),
)


class ReplicaStatusTests(SynchronousTestCase):
    """There and back."""

    @quickly
    @given(st.lists(statuses, max_size=5))
    def test_round_trip(self, replicas: list[ReplicaStatus]) -> None:
        """A monitor reads what the node has written."""
        self.assertEqual(read_replicas(write_replicas(replicas)), replicas)

    def test_optional_fields(self) -> None:
        other = OtherReplica(2, "node-2", True, FollowerProgress(1, True, SendMode.PROBE, False))
        status = ReplicaStatus(9, 7, 1, others=(other,))
        (row,) = json.loads(write_replicas([status]))
        del row["is_replaying"], row["others"][0]["progress"]["ping_ms"]
        self.assertEqual(read_replicas(json.dumps([row]).encode()), [status])

    def test_a_later_release(self) -> None:
        """A field that this release does not know is ignored."""
        (row,) = json.loads(write_replicas([ReplicaStatus(9, 7, 1)]))
        read = read_replicas(json.dumps([row | {"colour": "blue"}]).encode())
        self.assertEqual(read, [ReplicaStatus(9, 7, 1)])

    def test_what_cannot_be_read(self) -> None:
        """A node with a bug never ends `kvcli status` with a traceback."""
        other = OtherReplica(2, "node-2", True, FollowerProgress(1, True, SendMode.PROBE, False))
        (good,) = json.loads(write_replicas([ReplicaStatus(9, 7, 1, others=(other,))]))
        (good_other,) = good["others"]
        for changes in (
            {"term": "4"},
            {"term": None},
            {"role": "king"},
            {"is_voter": 1},
            {"others": [7]},
            {"others": [good_other | {"member": 3}]},
            {"others": [good_other | {"progress": {"sending": "pigeon"}}]},
        ):
            self.assertRaises(ValueError, read_replicas, json.dumps([good | changes]).encode())
        for data in (b"", b"7", b"[7]", b"[{}]", b"\xff", b"[" * 100_000):
            self.assertRaises(ValueError, read_replicas, data)
