"""Finds the damage in RocksDB's manifest and write-ahead logs that RocksDB 9.8 never gets past.

These files are blocks of 32 KiB. A block has records, each with a header: checksum (4 bytes),
length (2), type (1). Some types belong to recycled files, which kvtwist never writes. RocksDB looks
at the type before the checksum. At such a type it neither fails nor advances, and holds the GIL for
ever. It reports all other damage itself.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from struct import Struct
from typing import Final

from kvtwist.errors import StoreDamaged

_BLOCK_BYTES: Final = 32 << 10
_HEADER: Final = Struct("<4xHB")
_RECYCLED_TYPES: Final = frozenset({5, 6, 7, 8, 11, 131})


def check_framing(directory: Path) -> None:
    """Files that cannot be read are left to RocksDB.

    :raises StoreDamaged: RocksDB must not open this directory.
    """
    for path in _files(directory):
        with suppress(OSError):
            for offset, type in _records(path):
                if type in _RECYCLED_TYPES:
                    raise StoreDamaged(
                        f"the store is damaged: {path.name} has an invalid record at byte {offset}"
                    )


def _files(directory: Path) -> Iterator[Path]:
    """A crash can leave an unfinished manifest, so only the current one counts."""
    with suppress(OSError):
        current = (directory / "CURRENT").read_text(errors="replace").strip()
        yield from (path for path in directory.glob("MANIFEST-*") if path.name == current)
    yield from (path for path in directory.glob("*.log") if path.stem.isdigit())


def _records(path: Path) -> Iterator[tuple[int, int]]:
    """The offset and the type of each record."""
    with path.open("rb") as stream:
        for number, block in enumerate(iter(lambda: stream.read(_BLOCK_BYTES), b"")):
            at = 0
            while at + _HEADER.size <= len(block):
                length, type = _HEADER.unpack_from(block, at)
                if not (length or type):
                    break  # space that was allocated, and never written
                yield number * _BLOCK_BYTES + at, type
                at += _HEADER.size + length
