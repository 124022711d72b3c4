"""Lets an import read its input twice: once to check it, and once to write it."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from io import RawIOBase
from tempfile import SpooledTemporaryFile
from typing import BinaryIO, Final, cast

MEMORY_BYTES_MAX: Final = 16 << 20
"""A longer copy goes to a temporary file without a name."""


def is_regular_file(stream: BinaryIO) -> bool:
    try:
        return stat.S_ISREG(os.fstat(stream.fileno()).st_mode)
    except OSError:
        return False


@contextmanager
def copying(stream: BinaryIO) -> Iterator[tuple[BinaryIO, BinaryIO]]:
    """Yield a reader of *stream*, and the file to which it copies all that it reads."""
    stack = ExitStack()
    copy = cast(BinaryIO, stack.enter_context(SpooledTemporaryFile(MEMORY_BYTES_MAX)))  # noqa: SIM115
    try:
        yield cast(BinaryIO, _Copying(stream, copy)), copy
    finally:
        with suppress(OSError):  # the disk is full, which the reader has reported
            stack.close()


class _Copying(RawIOBase):
    def __init__(self, stream: BinaryIO, copy: BinaryIO) -> None:
        self._read = getattr(stream, "read1", stream.read)
        self._copy = copy

    def read(self, size: int = -1) -> bytes:
        data: bytes = self._read(size)
        try:
            self._copy.write(data)
            self._copy.flush()
        except OSError as error:
            raise ValueError(
                f"--strict cannot keep a copy of the input in TMPDIR: {error.strerror}"
            ) from error
        return data
