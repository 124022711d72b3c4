"""The file of a backup: a reader gets the written data, or an error."""

from __future__ import annotations

import io
import json
import os
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import asdict
from pathlib import Path
from shutil import rmtree

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.state.fields import MalformedBytes
from kvtwist.core.state.partition_state import PartitionState
from kvtwist.core.state.records import NEVER
from kvtwist.core.state.snapshot import Snapshot, restore
from kvtwist.errors import ConfigurationError, KvtwistError, StoreDamaged
from kvtwist.storage import backup
from kvtwist.storage.backup import BackupHeader, BackupReader, BackupWriter
from kvtwist.storage.new_file import new_file
from kvtwist.storage.offline.restore import read_partitions

Pairs = dict[bytes, bytes]

CONTENTS: list[Pairs] = [{b"a": b"1", b"b": b"2" * 100}, {}]


def header_of(partitions: int) -> BackupHeader:
    return BackupHeader("c" * 32, partitions, 3, 128, 1_700_000_000_000, "0.1.0")


def contents_of(pairs: Pairs) -> PartitionState:
    """Return a state with these records, written in this order."""
    contents = PartitionState(1)
    for key, value in pairs.items():
        contents.revision += 1
        contents.put(key, (value, contents.revision, NEVER))
    contents.applied_index = contents.revision + 7
    return contents


def written(partitions: Sequence[Pairs], chunk_bytes: int = 64) -> bytes:
    """Return the file of these partitions."""
    stream = io.BytesIO()
    writer = BackupWriter(stream, header_of(len(partitions)))
    for number, pairs in enumerate(partitions):
        contents = contents_of(pairs)
        writer.begin(number, contents.applied_index)
        for chunk in Snapshot(contents.freeze()).chunks(chunk_bytes):
            writer.add(chunk)
        writer.end()
    writer.finish()
    return stream.getvalue()


def beginning(header: bytes) -> bytes:
    """Return the beginning of a file, with this header and its checksum."""
    head = backup._HEAD.pack(b"h", backup._crc(b"h", header), len(header))
    return backup._MAGIC + bytes((backup.FORMAT,)) + head + header


def read(data: bytes) -> tuple[str, list[tuple[int, Pairs]]]:
    """Return the digest, and the applied index and records of each partition."""
    reader = BackupReader(io.BytesIO(data))
    found = []
    for _, applied_index, chunks in reader.partitions():
        contents = restore(chunks)
        records = contents.items(b"", None)
        found.append((applied_index, {key: record.value for key, record in records}))
    return reader.digest, found


def verified(data: bytes) -> str:
    """Return the digest of a sound file."""
    header, digest, _ = read_partitions(io.BytesIO(data), None, None)
    assert header == BackupReader(io.BytesIO(data)).header
    return digest


class FormatTests(SynchronousTestCase):
    @settings(max_examples=40, deadline=None)
    @given(
        st.sampled_from([1, 2, 4]).flatmap(
            lambda count: st.lists(
                st.dictionaries(st.binary(max_size=20), st.binary(max_size=300), max_size=8),
                min_size=count,
                max_size=count,
            )
        ),
        st.integers(1, 400),
    )
    def test_round_trip(self, partitions: list[Pairs], chunk_bytes: int) -> None:
        """Any records can be read back, however their stream was cut into chunks."""
        _, found = read(written(partitions, chunk_bytes))
        wanted = [(len(pairs) + 7, pairs) for pairs in partitions]
        self.assertEqual(found, wanted)

    def test_the_header(self) -> None:
        """The header has the facts that a restore needs, as readable text."""
        data = written(CONTENTS)
        self.assertEqual(BackupReader(io.BytesIO(data)).header, header_of(2))
        self.assertTrue(data.startswith(b"kvtwist backup\n\x02h"))
        self.assertIn(b'"partitions": 2', data)

    def test_a_digest_for_each_file(self) -> None:
        """S6: different files have different digests, so founders can compare them."""
        digest = read(written(CONTENTS))[0]
        self.assertEqual((len(digest), digest), (64, verified(written(CONTENTS))))
        self.assertEqual(read(written(CONTENTS))[0], digest)
        self.assertNotEqual(read(written(CONTENTS[::-1]))[0], digest)

    def test_large_chunks_are_cut(self) -> None:
        """No piece is larger than a reader keeps in memory."""
        value = os.urandom(3 << 20)
        data = written([{b"k": value}], chunk_bytes=4 << 20)
        _, _, chunks = next(BackupReader(io.BytesIO(data)).partitions())
        sizes = list(map(len, chunks))
        self.assertEqual(max(sizes), backup.PIECE_BYTES_MAX)
        self.assertGreater(len(sizes), 3)

    def test_every_truncation_is_refused(self) -> None:
        """S6: a file that is cut off anywhere is refused."""
        data = written(CONTENTS)
        for length in range(len(data)):
            self.assertRaises(KvtwistError, verified, data[:length])

    def test_every_flipped_bit_is_refused(self) -> None:
        """S3: a file with any flipped bit is refused."""
        data = written(CONTENTS)
        for place in range(len(data)):
            for bit in (1, 2, 4, 8, 16, 32, 64, 128):
                damaged = bytearray(data)
                damaged[place] ^= bit
                self.assertRaises(KvtwistError, verified, bytes(damaged))

    def test_data_after_the_end_is_refused(self) -> None:
        """A file with more data after its end is refused."""
        data = written(CONTENTS)
        self.assertRaises(StoreDamaged, verified, data + b"\0")
        self.assertRaises(StoreDamaged, verified, data + data)

    def test_pieces_that_change_places_are_refused(self) -> None:
        """A file whose pieces are in another order is refused, although each piece is sound."""
        data = written([{b"k": b"1" * 300}], chunk_bytes=64)
        first = data.index(b"d", data.index(b"}p") + 22)
        size = 9 + 64
        one, two = data[first : first + size], data[first + size : first + 2 * size]
        self.assertEqual((one[:1], two[:1]), (b"d", b"d"))
        self.assertRaises(
            StoreDamaged, verified, data[:first] + two + one + data[first + 2 * size :]
        )

    def test_other_files(self) -> None:
        """Other files are refused as no backup, or as another format, but not as damaged."""
        refused = self.assertRaises(ConfigurationError, read, b"PK\3\4" + bytes(100))
        self.assertIn("not a kvtwist backup", str(refused))
        for form, what_to_do in ((0, "use the kvtwist that made it"), (4, "use a later kvtwist")):
            other = bytearray(written(CONTENTS))
            other[15] = form
            refused = self.assertRaises(ConfigurationError, read, bytes(other))
            self.assertIn(f"format {form}; this release knows 3: {what_to_do}", str(refused))

    def test_a_header_that_makes_no_sense(self) -> None:
        """An invalid header is refused in one line, however deep or long it is."""
        said = asdict(header_of(2))
        del said["policy"]
        valid = io.BytesIO(beginning(json.dumps(said).encode()))
        self.assertEqual(BackupReader(valid).header, header_of(2))
        headers = [
            b"[" * 900_000,
            b"[" * backup.HEADER_BYTES_MAX,
            json.dumps(said | {"x" * backup.HEADER_BYTES_MAX: 1}).encode(),
            *(json.dumps(said | {name: [1]}).encode() for name in said),
            json.dumps(said | {"partitions": 2.0}).encode(),
        ]
        for header in headers:
            refused = self.assertRaises(StoreDamaged, read, beginning(header))
            self.assertIn("header", str(refused))
            self.assertLess(len(str(refused)), 300)

    def test_a_stream_that_is_cut_off_is_not_finished(self) -> None:
        """The writer refuses to end a partition whose stream is incomplete."""
        chunks = list(Snapshot(contents_of(CONTENTS[0]).freeze()).chunks(64))
        for some in (chunks[:-1], [], [*chunks[:-1], b"x" * 32]):
            writer = BackupWriter(io.BytesIO(), header_of(1))
            writer.begin(0, 9)
            for chunk in some:
                writer.add(chunk)
            self.assertRaises(StoreDamaged, writer.end)

    def test_written_again(self) -> None:
        """After an error in the middle of a partition, the same partition can be written again."""
        contents = contents_of(CONTENTS[0])
        chunks = list(Snapshot(contents.freeze()).chunks(64))

        def broken(error: Exception) -> Iterator[bytes]:
            yield chunks[0]
            raise error

        stream = io.BytesIO()
        writer = BackupWriter(stream, header_of(1))
        for error in (StoreDamaged("a record"), MalformedBytes("an answer"), ValueError("a key")):
            self.assertRaises(type(error), writer.write, 0, 1, broken(error))
        writer.write(0, contents.applied_index, chunks)
        writer.finish()
        self.assertEqual(stream.getvalue(), written(CONTENTS[:1]))


class FileTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.top = Path(tempfile.mkdtemp(prefix="kvtwist-test-"))
        self.addCleanup(rmtree, self.top)
        self.path = self.top / "backup"

    def names(self) -> list[str]:
        return sorted(os.listdir(self.top))

    def break_off(self, reason: type[BaseException], overwrite: bool) -> None:
        with new_file(self.path, overwrite=overwrite) as stream:
            stream.write(b"half")
            raise reason

    def test_the_file_appears_when_it_is_complete(self) -> None:
        """S4: a file has its final name only when it is complete and on the disk."""
        synced: list[int] = []
        fsync = os.fsync

        def sync(place: int) -> None:
            fsync(place)
            synced.append(place)

        self.patch(os, "fsync", sync)
        with new_file(self.path, overwrite=False) as stream:
            stream.write(b"all")
            self.assertEqual((self.names(), synced), (["backup.part"], []))
        self.assertEqual((self.path.read_bytes(), self.names()), (b"all", ["backup"]))
        self.assertEqual(len(synced), 2)
        self.assertEqual(self.path.stat().st_mode & 0o777, 0o600)

    def test_broken_off(self) -> None:
        """After any exception, no file is left."""
        for reason in (ValueError, KeyboardInterrupt):
            self.assertRaises(reason, self.break_off, reason, False)
            self.assertEqual(self.names(), [])

    def test_an_existing_file_stays(self) -> None:
        """An existing file is not overwritten, also if the new backup fails."""
        self.path.write_bytes(b"old")
        with self.assertRaises(ConfigurationError) as refused:
            new_file(self.path, overwrite=False).__enter__()
        self.assertIn("--force", str(refused.exception))
        self.assertRaises(ValueError, self.break_off, ValueError, True)
        self.assertEqual((self.path.read_bytes(), self.names()), (b"old", ["backup"]))
        with new_file(self.path, overwrite=True) as stream:
            stream.write(b"new")
        self.assertEqual((self.path.read_bytes(), self.names()), (b"new", ["backup"]))

    def test_a_file_that_appeared_meanwhile_stays(self) -> None:
        """A file that appeared during the backup is not overwritten."""
        with self.assertRaises(ConfigurationError), new_file(self.path, overwrite=False):
            self.path.write_bytes(b"other")
        self.assertEqual((self.path.read_bytes(), self.names()), (b"other", ["backup"]))

    def test_two_at_once(self) -> None:
        """Two backups cannot write the same file."""
        with new_file(self.path, overwrite=True) as first:
            first.write(b"first")
            second = new_file(self.path, overwrite=True)
            refused = self.assertRaises(ConfigurationError, second.__enter__)
        self.assertIn("another backup is writing", str(refused))
        self.assertEqual((self.path.read_bytes(), self.names()), (b"first", ["backup"]))

    def test_remains_of_a_killed_backup(self) -> None:
        """They are replaced by a new file: others may be able to read the old one."""
        (self.top / "backup.part").write_bytes(b"longer remains")
        (self.top / "backup.part").chmod(0o644)
        with new_file(self.path, overwrite=False) as stream:
            stream.write(b"all")
        self.assertEqual((self.path.read_bytes(), self.names()), (b"all", ["backup"]))
        self.assertEqual(self.path.stat().st_mode & 0o777, 0o600)

    def test_a_pipe(self) -> None:
        """``--force`` does not replace what is no file, such as /dev/stdout."""
        os.mkfifo(self.path)
        refused = self.assertRaises(
            ConfigurationError, new_file(self.path, overwrite=True).__enter__
        )
        self.assertIn("kvcli backup -", str(refused))
        self.assertTrue(self.path.is_fifo())

    def test_a_directory(self) -> None:
        """The name of a directory is refused before the backup begins."""
        for overwrite in (False, True):
            with self.assertRaises(ConfigurationError):
                new_file(self.top, overwrite=overwrite).__enter__()
