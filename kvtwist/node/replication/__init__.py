"""The replicas of a node that keeps its data on disk. Each partition is a Raft group.

How a write passes through this package:

1. `raft_partitions` finds the replica of the partition. The replica must be the leader.
2. `serving.partition` proposes an entry to the Raft core (`log.proposals`).
3. `driving.multiraft` drives all replicas together: `messaging.transport` sends their messages, and
   one batch saves their entries.
4. When a majority has the entry on disk, `driving.applier` applies it, and calls the request back.

`driving.multiraft` also explains the order of these steps, on which the safety of the data depends.
`host` starts and ends the replicas, as the map says.
"""
