"""Opens the backup that ``kvcli restore`` or ``kvcli check`` reads."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import BinaryIO, Final

from kvtwist.cli.progress import ProgressLine
from kvtwist.cli.show import counted
from kvtwist.errors import ConfigurationError
from kvtwist.storage.backup import Readable

STANDARD_STREAM: Final = Path("-")


def name_of(file: Path) -> str:
    return "standard input" if file == STANDARD_STREAM else str(file)


@contextmanager
def open_backup(file: Path, doing: str) -> Iterator[Readable]:
    """Open *file* or standard input. A terminal shows how much of it is read.

    :raises ConfigurationError: it cannot be read.
    """
    is_stdin = file == STANDARD_STREAM
    if is_stdin and (not sys.stdin or sys.stdin.isatty()):
        raise ConfigurationError("standard input is a terminal or closed: redirect a backup to it")
    with _naming(file):
        size_bytes = 0 if is_stdin else file.stat().st_size
        opened = nullcontext(sys.stdin.buffer) if is_stdin else file.open("rb")
    progress = ProgressLine(sys.stderr)
    try:
        with opened as stream:
            yield _Watched(file, stream, size_bytes, progress, doing)
    finally:
        progress.clear()


@contextmanager
def _naming(file: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise ConfigurationError(f"{name_of(file)}: {error.strerror}") from error


class _Watched:
    """:param size_bytes: 0 if it is unknown."""

    def __init__(
        self, file: Path, stream: BinaryIO, size_bytes: int, progress: ProgressLine, doing: str
    ) -> None:
        self._file = file
        self._stream = stream
        self._size_bytes = size_bytes
        self._progress = progress
        self._doing = doing
        self._done_bytes = 0

    def read(self, count: int) -> bytes:
        with _naming(self._file):
            data = self._stream.read(count)
        self._done_bytes += len(data)
        if self._size_bytes:
            self._progress.show_share(self._done_bytes, self._size_bytes, self._doing)
        else:
            self._progress.show(f"{counted(self._done_bytes, 'byte')} {self._doing}")
        return data
