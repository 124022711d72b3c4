"""Snapshots of a partition: `read_snapshot` makes a stream of bytes, `SnapshotWriter` stores one.

The stream is the one of `kvtwist.core.state.snapshot`, byte for byte. So a replica on disk and a
replica in memory have the same digest.

**Reading.** The whole snapshot comes from one view, so it shows one moment. Each chunk is read, and
its checksums verified (S3), when the caller asks for it. This waits for the disk: use a thread. Do
not take long, because a view pins disk space (S5).

**Writing.** `SnapshotWriter` writes the records under a new *data version*, which nothing reads
yet. One small batch then makes this version the current one, together with everything else that
changes (R13). Before that commit the group's old state is untouched, whatever the stream contains.
The caller does this, in this order:

1. Commit, without sync, the batches that `SnapshotWriter.feed` returns for each chunk, then those
   of `SnapshotWriter.finish`.
2. Give the snapshot to the Raft core.
3. If the core accepts it: call `SnapshotWriter.install`, commit its batch with sync, and load the
   state again. If not: commit `SnapshotWriter.discard`.

After a crash, `remove_orphans` finds unfinished snapshots at the next start.
"""

from __future__ import annotations

from collections.abc import Iterator

from kvtwist.core.raft import Ready
from kvtwist.core.state.answers import RESULTS_MAX, Written
from kvtwist.core.state.fields import MalformedBytes
from kvtwist.core.state.partition_state import PartitionState
from kvtwist.core.state.partition_state import StateView as StateView
from kvtwist.core.state.records import RecordTuple, encode_record
from kvtwist.core.state.snapshot import Restore, Snapshot
from kvtwist.errors import StoreDamaged
from kvtwist.storage import logs
from kvtwist.storage.checksums import HEAD_BYTES, encode_frame
from kvtwist.storage.engine import Batch, EngineView
from kvtwist.storage.layout import (
    ANSWER,
    DATA_PREFIX_BYTES,
    DUE,
    RECORD,
    SESSION,
    STATE,
    TRANSACTION,
    VERSIONED_KINDS,
    data_prefix,
    data_range,
    data_version_of,
    group_key,
    group_of,
    groups_range,
)
from kvtwist.storage.records import read_record
from kvtwist.storage.states import (
    Header,
    StoredState,
    header_of,
    load_header,
    load_sessions,
    load_transactions,
    remove_data,
    save_header,
    save_item,
    save_sessions,
)

STEP_BYTES = 16 << 10
"""A node reads or decodes so much of a snapshot at a time, while requests wait for its thread."""
BATCH_BYTES = 1 << 20
"""The size of the batches that write a snapshot. Only a batch's last record or session may exceed
it."""


def snapshot_ends(group: int) -> list[bytes]:
    """Where the scans of `read_snapshot` end, for `kvtwist.storage.engine.Engine.view`."""
    return [group_key(kind, group + 1) for kind in (SESSION, ANSWER, RECORD, TRANSACTION)]


def backup_of(state: StateView) -> StateView:
    """What a backup has of *state*: nothing of transactions.

    The sessions can have their answers. A restore leaves out all sessions anyway.
    """
    answers = [each for session in state.sessions for each in session.answers.values()]
    if state.transactions or any(
        isinstance(each, Written) and len(each.results) > RESULTS_MAX for each in answers
    ):
        return state._replace(sessions=[], transactions=())
    return state


def read_snapshot(
    view: EngineView, group: int, *, for_backup: bool = False, now_ms: int = 0
) -> Snapshot | None:
    """Return the group's state in *view* as a snapshot. ``None`` if there is none.

    Any thread may read its chunks, one after the other, while the view is open.

    :param for_backup: whether to apply `backup_of`.
    :param now_ms: for a backup, the leader's log time when it was asked for. The stored one stands
        still between entries, which would lengthen the TTLs.
    :raises StoreDamaged: some of the data is damaged. Reading a chunk can raise this too. The
        receiver refuses a stream that ends early.
    """
    header = load_header(group, view)
    if header is None:
        return None
    sessions = sorted(load_sessions(view, group, header.data_version), key=lambda each: each.id)
    state = StateView(
        header.generation,
        header.revision,
        header.applied_index,
        max(header.log_time_ms, now_ms),
        sessions,
        _StoredRecords(view, group, header),
        load_transactions(view, group, header).items(),
    )
    return Snapshot(backup_of(state) if for_backup else state)


class _StoredRecords:
    """The records of one data version, read while the caller iterates."""

    def __init__(self, view: EngineView, group: int, header: Header) -> None:
        self._view = view
        self._group = group
        self._header = header

    def __len__(self) -> int:
        return self._header.key_count

    def __iter__(self) -> Iterator[tuple[bytes, RecordTuple]]:
        data_version = self._header.data_version
        found = 0
        for db_key, frame in self._view.scan(*data_range(RECORD, self._group, data_version)):
            found += 1
            yield db_key[DATA_PREFIX_BYTES:], read_record(db_key, frame)
        if found != len(self):
            raise StoreDamaged(f"group {self._group} has {found} records, not {len(self)}")


class SnapshotWriter:
    """Writes one snapshot to the store. After an exception, only `discard` may be called.

    :param data_version: of the group's current data.
    :param index: the index of the snapshot's last entry, as its sender announced it.

    :ivar data_version: of the data that is being written.
    """

    def __init__(
        self, group: int, data_version: int, index: int, batch_bytes: int = BATCH_BYTES
    ) -> None:
        self.data_version = data_version + 1
        self._group = group
        self._index = index
        self._batches = Batches(batch_bytes)
        self._batches.begin(self.discard())  # an earlier snapshot may have left data
        self._restore = Restore(write_only_state(self._batches, group, self.data_version))
        self._header: Header | None = None

    def feed(self, chunk: bytes) -> list[Batch]:
        """Take the next chunk. Returns batches; commit them before the next call.

        :raises MalformedBytes: this is not a part of a snapshot.
        :raises UnknownKind: a later release made the snapshot, or it is damaged.
        """
        self._restore.feed(chunk)
        return self._batches.take_full()

    def finish(self) -> Iterator[Batch]:
        """Call this after the last chunk. Returns the remaining batches to commit.

        :raises MalformedBytes: the snapshot is cut off or damaged, or is not the announced one.
        """
        contents = self._restore.finish()
        if contents.applied_index != self._index:
            raise MalformedBytes(
                f"the snapshot ends at entry {contents.applied_index}, not at {self._index}"
            )
        self._header = header_of(contents, self.data_version)
        return self._last_batches(contents)

    def _last_batches(self, contents: PartitionState) -> Iterator[Batch]:
        yield from self._batches.take_all()
        sessions = contents.sessions.freeze()
        for batch in save_sessions(self._group, self.data_version, sessions):
            self._batches.extend(batch)
            yield from self._batches.take_full()
        for item in contents.transactions.items():
            batch = Batch()
            save_item(batch, self._group, self.data_version, item)
            self._batches.extend(batch)
            yield from self._batches.take_full()
        yield from self._batches.take_all()

    def install(self, batch: Batch, ready: Ready, replaced: StoredState) -> int:
        """Put into *batch* everything that makes this the group's state and log, and the changes of
        *ready*.

        Commit it with sync, after all other batches of this snapshot.

        :param replaced: the state that this one replaces. Take no more batches from it.
        :returns: the last index of the new log, as `logs.save` does.
        """
        base = ready.snapshot
        assert base is not None and base.index == self._index, (base, self._index)
        self.replace_state(batch, replaced)
        logs.save_replaced(batch, self._group, base)
        return logs.save(batch, self._group, ready, base.index)

    def replace_state(self, batch: Batch, replaced: StoredState) -> None:
        """`install` without the log."""
        assert self._header is not None, "finish was not called"
        assert self.data_version == replaced.data_version + 1, (
            "another snapshot was installed meanwhile"
        )
        assert self._index > replaced.machine.applied_index, (
            "the snapshot is older than the state (R13)"
        )
        save_header(batch, self._group, self._header)
        remove_data(batch, self._group, replaced.data_version)

    def discard(self) -> Batch:
        """Return a batch that deletes everything that was written."""
        batch = Batch()
        remove_data(batch, self._group, self.data_version)
        return batch


def write_only_state(batches: Batches, group: int, data_version: int) -> PartitionState:
    """Its records go into *batches*. No key may be put twice."""
    where = batches, group, data_version
    return PartitionState(0, 0, _WriteOnlyRecords(*where), _WriteOnlyDue(*where))


class Batches:
    """Collects changes in batches of a limited size."""

    def __init__(self, batch_bytes: int) -> None:
        self._batch_bytes = batch_bytes
        self._batch = Batch()
        self._index_keys: list[bytes] = []
        self._index_bytes = 0
        self._full: list[Batch] = []

    def begin(self, batch: Batch) -> None:
        """Start with this batch."""
        self._batch = batch

    def put(self, key: bytes, payload: bytes) -> None:
        self._batch.put(key, encode_frame(key, payload))
        self._close_if_full()

    def put_index_key(self, key: bytes) -> None:
        """Put a key without a payload. Such keys end their batch, in sorted order, because RocksDB
        inserts a key almost twice as fast if it follows the previous one."""
        self._index_keys.append(key)
        self._index_bytes += len(key) + HEAD_BYTES
        self._close_if_full()

    def extend(self, batch: Batch) -> None:
        self._batch.extend(batch)
        self._close_if_full()

    def _close_if_full(self) -> None:
        if self._batch.size_bytes + self._index_bytes >= self._batch_bytes:
            self._close()

    def _close(self) -> None:
        batch, self._batch = self._batch, Batch()
        for key in sorted(self._index_keys):
            batch.put(key, encode_frame(key, b""))
        self._index_keys, self._index_bytes = [], 0
        if batch:
            self._full.append(batch)

    def take_full(self) -> list[Batch]:
        full, self._full = self._full, []
        return full

    def take_all(self) -> list[Batch]:
        """Return the full batches and the last one."""
        self._close()
        return self.take_full()


class _WriteOnlyRecords:
    """`kvtwist.core.state.partition_state.Records` that supports only `put`."""

    def __init__(self, batches: Batches, group: int, data_version: int) -> None:
        self._batches = batches
        self._prefix = data_prefix(RECORD, group, data_version)
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def put(self, key: bytes, value: RecordTuple) -> None:
        """A snapshot has each key once, so there is no previous record to return."""
        self._batches.put(self._prefix + key, encode_record(value))
        self._count += 1

    def get(self, key: bytes) -> RecordTuple | None:
        raise AssertionError("a snapshot that is being written is not read")

    def remove(self, key: bytes) -> RecordTuple:
        raise AssertionError("a snapshot that is being written is not read")

    def items(
        self, start: bytes, end: bytes | None, reverse: bool = False
    ) -> Iterator[tuple[bytes, RecordTuple]]:
        raise AssertionError("a snapshot that is being written is not read")

    def freeze(self) -> _StoredRecords:
        raise AssertionError("a snapshot that is being written is not read")


class _WriteOnlyDue:
    """`kvtwist.core.state.partition_state.ExpiryIndex` that supports only `put`."""

    def __init__(self, batches: Batches, group: int, data_version: int) -> None:
        self._batches = batches
        self._prefix = data_prefix(DUE, group, data_version)

    def put(self, key: bytes, value: bool) -> None:
        self._batches.put_index_key(self._prefix + key)

    def remove(self, key: bytes) -> bool:
        raise AssertionError("a snapshot that is being written is not read")

    def items(self, start: bytes = b"", end: bytes | None = None) -> Iterator[tuple[bytes, bool]]:
        raise AssertionError("a snapshot that is being written is not read")

    def horizon_ms(self, start: bytes = b"") -> int | None:
        return 0


# -- after a crash --------------------------------------------------------------------------------


def remove_orphans(view: EngineView) -> Batch:
    """Return a batch that deletes the data of unfinished snapshots: all data versions that are not
    current.

    It reads one key of each data version, not all keys.
    """
    batch = Batch()
    for group, data_version in sorted(_data_versions(view) - _current(view)):
        remove_data(batch, group, data_version)
    return batch


def _current(view: EngineView) -> set[tuple[int, int]]:
    groups = [group_of(key) for key, _ in view.scan(*groups_range(STATE))]
    headers = [(group, load_header(group, view)) for group in groups]
    return {(group, header.data_version) for group, header in headers if header is not None}


def _data_versions(view: EngineView) -> set[tuple[int, int]]:
    """Return each group and data version that has at least one key."""
    found: set[tuple[int, int]] = set()
    for kind in VERSIONED_KINDS:
        start, end = groups_range(kind)
        while (key := next((key for key, _ in view.scan(start, end)), None)) is not None:
            group, data_version = group_of(key), data_version_of(key)
            found.add((group, data_version))
            start = data_range(kind, group, data_version)[1]
    return found
