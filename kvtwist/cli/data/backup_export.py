"""``kvcli export --from``: the keys of a backup as JSON lines.

A backup is verified only at its end, and may come from a pipe. So the lines wait in a temporary
file without a name, and nothing is printed of a damaged backup.
"""

from __future__ import annotations

import json
import select
import shutil
import time
from base64 import b64decode
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from tempfile import SpooledTemporaryFile
from typing import IO, Final

from kvtwist.cli.data.consul_flags import META_PREFIX, Sidecar, read_sidecar
from kvtwist.cli.data.key_kinds import by_kind, helper_kind
from kvtwist.cli.exit_codes import EXIT_NOT_FOUND, EXIT_OK, EXIT_OUTPUT
from kvtwist.cli.files.backup_input import name_of, open_backup
from kvtwist.cli.import_progress import reworded
from kvtwist.cli.run import report
from kvtwist.cli.show import Printer, counted, json_of
from kvtwist.core.state.cleanup import HOLDER
from kvtwist.core.state.records import RecordTuple
from kvtwist.errors import StoreDamaged
from kvtwist.storage.backup import BackupHeader, BackupReader
from kvtwist.storage.offline.reading import check_digest_form, read_records

MEMORY_BYTES_MAX: Final = 8 << 20
"""More output than this waits on the disk."""
PIECE_BYTES: Final[int] = getattr(select, "PIPE_BUF", 512)
"""A pipe takes a write of this size wholly or not at all."""


class BackupExport:
    """One export.

    :param helper_keys: also export locks, and the keys of queues, semaphores and lock waiters.
    :param expired: TTLs count from now, so also those that have run out since the backup.
    :param meta_prefix: that of the HTTP proxy, unless it is the default.
    """

    def __init__(
        self,
        file: Path,
        prefix: bytes,
        digest: str | None,
        helper_keys: bool,
        expired: bool,
        meta_prefix: bytes | None = None,
    ) -> None:
        self._file, self._prefix, self._digest = file, prefix, digest
        self._with_helpers, self._with_expired = helper_keys, expired
        self._exported = self._with_ttl = self._expired = 0
        self._helpers: Counter[str] = Counter()
        self._meta_prefix = meta_prefix or META_PREFIX
        self._sidecars: dict[bytes, Sidecar] = {}

    def run(self, printer: Printer) -> int:
        """:raises ConfigurationError: the file cannot be read, or is no backup."""
        check_digest_form(self._digest)
        with SpooledTemporaryFile(MEMORY_BYTES_MAX) as lines:
            try:
                header = self._collect(lines)
                if self._sidecars:
                    self._apply_sidecars(lines)
                lines.seek(0)
            except StoreDamaged as error:
                message = f"{name_of(self._file)}: {error}: nothing was exported"
                report(reworded(error, message), printer)
                return EXIT_NOT_FOUND
            except OSError as error:
                with suppress(OSError):
                    lines.close()  # fails in the same way, while it has unwritten lines
                printer.error(
                    f"cannot write a temporary file: {error.strerror}: nothing was exported. "
                    "Set TMPDIR to a directory with room for the output"
                )
                return EXIT_OUTPUT
            for line in self._summary(header):
                printer.error(line)
            for piece in _pieces(lines):
                printer.raw(piece)
        return EXIT_OK

    def _collect(self, lines: IO[bytes]) -> BackupHeader:
        def take(key: bytes, record: RecordTuple, left_ms: int | None) -> None:
            value, version, _ = record
            if sidecar := read_sidecar(key, value, version, self._meta_prefix):
                self._note(sidecar)
            if not key.startswith(self._prefix):
                return
            if not self._with_helpers and (kind := _kind(key, value, left_ms)):
                self._helpers[kind] += 1
            elif not self._with_expired and left_ms is not None and left_ms <= age_ms:
                self._expired += 1
            else:
                fields = {**json_of("key", key), **json_of("value", value), "version": version}
                if left_ms is not None:
                    gone_ms = 0 if self._with_expired else max(0, age_ms)
                    fields["ttl_seconds"] = (left_ms - gone_ms) / 1000
                    self._with_ttl += 1
                lines.write(f"{json.dumps(fields)}\n".encode())
                self._exported += 1

        with open_backup(self._file, "read") as stream:
            reader = BackupReader(stream)
            age_ms = time.time_ns() // 1_000_000 - reader.header.created_ms
            read_records(reader, self._digest, (self._prefix, self._meta_prefix), take)
        return reader.header

    def _note(self, sidecar: Sidecar) -> None:
        if sidecar.key.startswith(self._prefix):
            self._sidecars[sidecar.key] = max(sidecar, self._sidecars.get(sidecar.key, sidecar))

    def _apply_sidecars(self, lines: IO[bytes]) -> None:
        """Rewrite *lines*. It is a second pass, because a sidecar may come after its key."""
        with SpooledTemporaryFile(MEMORY_BYTES_MAX) as rewritten:
            lines.seek(0)
            for line in lines:
                rewritten.write(self._with_sidecar(line))
            rewritten.seek(0)
            lines.seek(0)
            shutil.copyfileobj(rewritten, lines)
            lines.truncate()

    def _with_sidecar(self, line: bytes) -> bytes:
        """*line* with its key's flags, or nothing if the key ends with its Consul session."""
        fields = json.loads(line)
        key = fields["key"].encode() if "key" in fields else b64decode(fields["key_base64"])
        sidecar = self._sidecars.get(key)
        if sidecar is None or sidecar.version < fields["version"]:
            return line
        if (
            sidecar.extras.session
            and sidecar.extras.behavior == "delete"
            and not self._with_helpers
        ):
            self._helpers["locks"] += 1
            self._exported -= 1
            self._with_ttl -= "ttl_seconds" in fields
            return b""
        return f"{json.dumps(fields | sidecar.fields())}\n".encode()

    def _summary(self, header: BackupHeader) -> Iterator[str]:
        yield f"{counted(self._exported, 'key')} from the backup of {_date(header.created_ms)}"
        if self._helpers:
            yield (
                f"left out {counted(self._helpers.total(), 'key')} ({by_kind(self._helpers)}): "
                "finished jobs would run again, and locks would have no holder. "
                "--helper-keys exports them"
            )
        if self._expired:
            yield (
                f"left out {counted(self._expired, 'key')} whose TTL has run out since the backup. "
                "--expired exports them"
            )
        if self._with_ttl and self._with_expired:
            yield f"{counted(self._with_ttl, 'key')} with a TTL: it is what remained at the backup"


def _kind(key: bytes, value: bytes, left_ms: int | None) -> str | None:
    is_held = left_ms is not None and HOLDER.fullmatch(value)
    return helper_kind(key) or ("locks" if is_held else None)


def _date(unix_ms: int) -> str:
    try:
        return f"{datetime.fromtimestamp(unix_ms // 1000, UTC):%Y-%m-%d %H:%M:%S} UTC"
    except ValueError, OverflowError, OSError:
        return "an unknown date"


def _pieces(lines: IO[bytes]) -> Iterator[bytes]:
    """Only the last piece ends between two objects. So if this process is killed, its reader finds
    an open object, and cannot take what it got for the whole."""
    held = b""
    while len(held := held + lines.read(PIECE_BYTES + 1 - len(held))) > PIECE_BYTES:
        end = PIECE_BYTES
        while b"\n" in held[end - 1 : end + 1]:
            end -= 1
        yield held[:end]
        held = held[end:]
    yield held
