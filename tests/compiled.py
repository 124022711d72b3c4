"""The tests that a compiled kvtwist can be put to: what goes in and what comes out.

Left out are those of modules that put mistakes or doubles in the place of parts of ours: what is
compiled does not let them. They say of the sources what these here say of the compiled modules.

    make compiled test-compiled
"""

from __future__ import annotations

import sys

from kvtwist import is_compiled
from tests import run

MODULES = {
    "cli": "commands",
    "cli.cluster": "replicated_status status",
    "client": "arguments lifetime operations",
    "client.connections": "slow_links",
    "client.fanout": "bulk_requests",
    "client.kv": "atomic_read_errors prefixes ranges transactions",
    "client.sending": "dead_keys exactly_once results sessions retries",
    "core": "ring",
    "core.cluster": "groups meta topology",
    "core.raft": "any_group any_message bounds configuration log log_writes message_check "
    "paper_elections paper_membership paper_pre_vote paper_reads paper_replication paper_snapshots "
    "paper_transfer pitfalls pitfalls_of_groups progress quiescence quorum role_changes settings "
    "sparing stalled_disk",
    "core.state": "single_put sorted_map",
    "core.status": "health",
    "node": "restore stopping",
    "node.controller": "meta_group",
    "node.membership": "bootstrap peers",
    "node.monitoring": "read_events",
    "node.partitions": "expiry",
    "node.port": "limits memory_limit",
    "node.replication": "heartbeats status transport",
    "node.replication.leadership": "slow_links slow_reads",
    "node.requests": "backup_server bulk_requests garbage leader_cache operations recent_reads "
    "router",
    "node.transactions": "in_doubt",
    "processes": "attacks quick_start signal_storm",
    "proxies.redis": "atomicity",
    "simulation.raft": "simulation",
    "storage": "backup bitflips check checksums crashes disk_threads logs range_cache "
    "record_cache scan_work snapshots states store watermarks",
    "testing": "memory_engine cluster machines",
    "wire": "commands handshake request_id values write_batch",
    "wire.amp": "arguments boxes codec",
    "wire.codecs": "error_codec fast_codec fragments raft_codec replica_status",
    "wire.connection": "connection direct_write fast_requests flow_control large_boxes one_way "
    "parked_requests send_queue timeouts unsent",
    "wire.link": "link",
}
SINGLE = (
    [
        f"tests.node.partitions.test_time_to_live.{name}Tests"
        for name in ("Replicated", "CleanStop", "CleanStopAlone", "FullDisk", "Memory")
    ]
    + [
        f"tests.client.kv.test_scan.DiskTests.test_{name}"
        for name in ("ranges", "values", "arguments", "own_writes", "a_node_dies", "no_majority")
    ]
    + [
        f"tests.client.fanout.test_plain_reads.HandOverTests.test_{name}"
        for name in ("a_killed_leader_fails_no_read", "values_on_a_slow_link_travel_once")
    ]
    + [
        f"tests.client.kv.test_snapshots.{name}"
        for name in (
            "DiskTests.test_bulk_writers",
            "TransactionTests.test_renames",
            "MemoryTests.test_bulk_writers",
        )
    ]
    + [
        f"tests.client.sending.test_abandoned_writes.{name}Tests"
        for name in ("Gateway", "SharedLog", "DeadCoordinator")
    ]
    + [
        f"tests.node.replication.test_absent_voter.{layout}Tests.test_{name}"
        for layout in ("Each", "One")
        for name in ("after_a_change_of_the_leader", "a_copy_is_made_if_that_is_cheaper")
    ]
    + ["tests.client.connections.test_table.TableTests.test_frozen"]
    + [f"tests.processes.test_chaos.ChaosTests.test_{name}" for name in ("short", "transactions")]
)
"""Of modules whose other tests use doubles, or would repeat these."""
NAMES = [
    *(f"tests.{folder}.test_{name}" for folder, names in MODULES.items() for name in names.split()),
    *SINGLE,
]


def main() -> None:
    """Run them. The arguments are those of `tests.run`."""
    if not is_compiled():
        sys.exit(f"the kvtwist of {sys.executable} is not compiled")
    run.main(NAMES)


if __name__ == "__main__":
    main()
