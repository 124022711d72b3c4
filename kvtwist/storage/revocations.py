"""The file ``revoked``: the serial numbers of the revoked certificates that a node has heard of.

The map has them too, but a store on a full disk saves no map. This file has its final size from the
start, so a later write needs no space, unless the file system copies on write.

It is a row of slots, none of which crosses a sector. A slot in use is never written again, so a
crash can only lose what was being added. A slot with a wrong checksum is free::

    slot  =  serial number (28 bytes)  CRC-32 (4)
"""

from __future__ import annotations

import os
from collections.abc import Collection
from pathlib import Path
from typing import Final
from zlib import crc32

from kvtwist.core.cluster.policy import REVOKED_MAX
from kvtwist.errors import StoreFailed
from kvtwist.storage.new_file import sync_directory
from kvtwist.storage.sync import sync_data

_SERIAL_BYTES: Final = 28
_SLOT_BYTES: Final = 32
_FILE_BYTES: Final = REVOKED_MAX * _SLOT_BYTES


class RevocationFile:
    """Its methods wait for the disk, and raise `StoreFailed`."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / "revoked"

    def read(self) -> frozenset[str]:
        try:
            return frozenset(filter(None, _serials(self._path.read_bytes())))
        except FileNotFoundError:
            return frozenset()
        except OSError as error:
            raise StoreFailed(f"{self._path}: {error.strerror}") from error

    def add(self, serials: Collection[str]) -> None:
        """Add these durably. The first call, also without any, takes the space for all."""
        try:
            with open(os.open(self._path, os.O_RDWR | os.O_CREAT, 0o600), "r+b") as file:
                data = file.read()
                file.write(b"\x01" * (_FILE_BYTES - len(data)))  # zeros could become a hole
                slots = _serials(data)
                free = [at for at, each in enumerate(slots) if not each]
                new = sorted({*serials}.difference(slots))
                if len(new) > len(free):
                    raise StoreFailed(f"{self._path} has room for {REVOKED_MAX} revocations")
                for at, serial in zip(free, new, strict=False):
                    file.seek(at * _SLOT_BYTES)
                    file.write(_slot(int(serial, 16)))
                file.flush()
                sync_data(file.fileno())
            sync_directory(self._path.parent)
        except OSError as error:
            raise StoreFailed(f"{self._path}: {error.strerror}") from error


def _slot(serial: int) -> bytes:
    packed = serial.to_bytes(_SERIAL_BYTES)
    return packed + crc32(packed).to_bytes(_SLOT_BYTES - _SERIAL_BYTES)


def _serials(data: bytes) -> list[str]:
    """One for each slot; empty for a free one."""
    serials = []
    for at in range(0, _FILE_BYTES, _SLOT_BYTES):
        serial = int.from_bytes(data[at : at + _SERIAL_BYTES])
        serials.append(f"{serial:X}" if data[at : at + _SLOT_BYTES] == _slot(serial) else "")
    return serials
