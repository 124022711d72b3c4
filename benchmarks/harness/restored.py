"""Gives nodes millions of keys by a restore, which is much faster than puts."""

from __future__ import annotations

import os
from pathlib import Path
from random import randrange
from time import monotonic, time_ns

from harness.generator import KEY_FORMAT
from harness.machine import take_peak_rss_bytes
from harness.nodes import Nodes
from harness.script import Failed
from kvtwist.core.ring import partition_of
from kvtwist.core.state.partition_state import StateView
from kvtwist.core.state.snapshot import Snapshot
from kvtwist.storage.backup import BackupHeader, BackupWriter
from kvtwist.testing.processes import Program

PARTITIONS = 64
LONG_TTL_SECONDS = 14 * 24 * 3600


def write_backup(path: Path, count: int, value_bytes: int, has_ttls: bool) -> None:
    """Write a backup of *count* keys with random values, which expire in one to two weeks."""

    def expiry_ms() -> int:
        return randrange(500 * LONG_TTL_SECONDS, 1000 * LONG_TTL_SECONDS) if has_ttls else 0

    partitions: list[list[bytes]] = [[] for _ in range(PARTITIONS)]
    for key in map(KEY_FORMAT.__mod__, range(count)):
        partitions[partition_of(key, PARTITIONS)].append(key)
    with path.open("wb") as file:
        now_ms = time_ns() // 1_000_000  # a restore subtracts the backup's age from the TTLs
        writer = BackupWriter(file, BackupHeader("0" * 32, PARTITIONS, 3, 64, now_ms, "0"))
        for number, keys in enumerate(partitions):
            records = [(key, (os.urandom(value_bytes), 1, expiry_ms())) for key in keys]
            writer.write(number, 1, Snapshot(StateView(1, 1, 1, 0, [], records)).chunks())
        writer.finish()


def kvcli(nodes: Nodes, *commands: str) -> tuple[float, float]:
    """Run them at once. Returns the seconds, and the highest peak RSS in MB."""
    began = monotonic()
    programs = [
        nodes.run((*nodes.cli, f"--peers={nodes.peers}", *each.split()), f"kvcli-{number}")
        for number, each in enumerate(commands)
    ]
    peak_bytes = max(map(finish, programs))
    return monotonic() - began, peak_bytes / 1e6


def finish(program: Program) -> int:
    """Wait until *program* has succeeded. Returns its peak RSS in bytes."""
    peak_bytes = 0
    while not program.ends_within(0.1):
        peak_bytes = max(peak_bytes, take_peak_rss_bytes(program.pid))
    if program.status:
        raise Failed(program.output)
    return peak_bytes
