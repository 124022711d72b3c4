"""Reads the partitions or the records of a backup of any format, and verifies it. Needs no engine.

The callbacks get data before the whole file is verified. Publish it only after the call returns.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator

from kvtwist.core.state.fields import MalformedBytes, UnknownKind
from kvtwist.core.state.partition_state import PartitionState
from kvtwist.core.state.records import NEVER, RecordTuple
from kvtwist.core.state.snapshot import Restore
from kvtwist.errors import ConfigurationError, StoreDamaged
from kvtwist.storage.backup import OLD_FORMAT, BackupReader
from kvtwist.storage.offline.legacy.records import convert_snapshot

_DIGEST = re.compile(r"[0-9A-Fa-f]{64}")


def check_digest_form(known_digest: str | None) -> None:
    """:raises ConfigurationError: no backup can have it."""
    if known_digest is not None and not _DIGEST.fullmatch(known_digest):
        raise ConfigurationError(
            f"--digest={known_digest} is not a digest, which has 64 hexadecimal digits: "
            "use the one that `kvcli backup` printed"
        )


def read_snapshots(
    reader: BackupReader,
    known_digest: str | None,
    take: Callable[[int, int, Iterator[bytes]], None],
) -> None:
    """Call *take* with each partition's number, applied index, and snapshot in today's format.

    :raises StoreDamaged: the backup is damaged, or has another digest.
    """
    for number, applied_index, chunks in reader.partitions():
        try:
            current = convert_snapshot(chunks) if reader.format == OLD_FORMAT else chunks
            take(number, applied_index, current)
        except (MalformedBytes, UnknownKind) as error:
            raise StoreDamaged(f"partition {number} of the backup: {error}") from error
    if known_digest is not None and reader.digest != known_digest.lower():
        raise StoreDamaged(
            f"the digest of the backup is {reader.digest}, not {known_digest.lower()}"
        )


def check_partition(state: PartitionState, applied_index: int) -> None:
    """A backup is cut where no transaction is open. Other records could be half of one.

    :raises MalformedBytes: *state* is not what a backup has at *applied_index*.
    """
    if state.applied_index != applied_index:
        raise MalformedBytes(f"it ends at entry {state.applied_index}, not at {applied_index}")
    if state.transactions.latest:
        raise MalformedBytes("it has the state of transactions, which no backup has")


def read_records(
    reader: BackupReader,
    known_digest: str | None,
    prefix: bytes | tuple[bytes, ...],
    take: Callable[[bytes, RecordTuple, int | None], None],
) -> None:
    """Call *take* for each key with *prefix* that had not expired, partition by partition.

    :param take: gets the key, its record, and the ms that it had left; ``None`` if it stays.
    :raises StoreDamaged: as `read_snapshots`.
    """

    def read_partition(_: int, applied_index: int, chunks: Iterator[bytes]) -> None:
        state = PartitionState(0)

        def put(key: bytes, record: RecordTuple) -> None:
            if not key.startswith(prefix):
                return
            if record[2] == NEVER:
                take(key, record, None)
            elif record[2] > state.log_time_ms:
                take(key, record, record[2] - state.log_time_ms)

        reading = Restore(state, put)
        for chunk in chunks:
            reading.feed(chunk)
        check_partition(reading.finish(), applied_index)

    read_snapshots(reader, known_digest, read_partition)
