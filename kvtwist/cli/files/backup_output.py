"""Lets a backup take back a partition whose node was lost, although a pipe cannot."""

from __future__ import annotations

import io
import shutil
import tempfile
from collections.abc import Iterator
from typing import IO, BinaryIO, Final

from kvtwist.storage.disk_reserve import default_reserve_bytes

MEMORY_BYTES_MAX: Final = 64 << 20
_CHUNK_BYTES: Final = 64 << 10


class HeldOutput:
    """Holds what is written until `release`: in memory, and beyond `MEMORY_BYTES_MAX` in a
    temporary file without a name. If that has no free space, the rest of the part is not held."""

    def __init__(self, output: BinaryIO) -> None:
        self._output = output
        self._memory = bytearray()
        self._file: IO[bytes] | None = None
        self._file_bytes = 0
        self._released_bytes = 0
        self._is_holding = True

    def expect(self, size_bytes: int) -> None:
        """A part of about this size begins. To give up holding it later would write out much at
        once, while the node that is being read waits."""
        if size_bytes > MEMORY_BYTES_MAX and not _has_free_space(size_bytes - MEMORY_BYTES_MAX):
            self._stop_holding()

    def write(self, data: bytes) -> None:
        if self._is_holding and not self._hold(data):
            self._stop_holding()
        if not self._is_holding:
            self._put(data)

    def _stop_holding(self) -> None:
        for _ in self.release():
            pass
        self._is_holding = False

    def _hold(self, data: bytes) -> bool:
        if self._file is None and len(self._memory) + len(data) <= MEMORY_BYTES_MAX:
            self._memory += data
            return True
        if not _has_free_space(len(data)):
            return False
        try:
            self._file = self._file or tempfile.TemporaryFile(buffering=0)  # noqa: SIM115
            if self._file.write(data) < len(data):
                return False
        except OSError:
            return False
        self._file_bytes += len(data)
        return True

    def release(self) -> Iterator[None]:
        """Write out what is held. Yields after each chunk, because the reader may be slow."""
        for at in range(0, len(self._memory), _CHUNK_BYTES):
            self._put(bytes(self._memory[at : at + _CHUNK_BYTES]))
            yield
        if self._file is not None:
            self._file.seek(0)
            for at in range(0, self._file_bytes, _CHUNK_BYTES):
                self._put(self._file.read(min(_CHUNK_BYTES, self._file_bytes - at)))
                yield
        self.close()
        self._memory.clear()
        self._is_holding = True

    def _put(self, data: bytes) -> None:
        self._output.write(data)
        self._released_bytes += len(data)

    def seek(self, place: int) -> None:
        """Go back to *place*, and drop what follows it.

        :raises io.UnsupportedOperation: some of that was written out.
        """
        kept_bytes = place - self._released_bytes
        if kept_bytes < 0:
            raise io.UnsupportedOperation("the output cannot be taken back")
        del self._memory[kept_bytes:]
        self._file_bytes = kept_bytes - len(self._memory)
        if self._file is not None:
            self._file.seek(self._file_bytes)

    def truncate(self) -> None:
        """`seek` has done that."""

    def close(self) -> None:
        file, self._file, self._file_bytes = self._file, None, 0
        if file is not None:
            file.close()


def _has_free_space(size_bytes: int) -> bool:
    """The temporary directory may be on the disk of a node, so leave the reserve free."""
    try:
        disk = shutil.disk_usage(tempfile.gettempdir())
    except OSError:
        return False
    return disk.free - size_bytes >= default_reserve_bytes(disk.total)
