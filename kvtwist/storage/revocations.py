"""The file ``revoked``: the serial numbers of the revoked certificates that a node has heard of.

The map has them too, but a store on a full disk saves no map. This file has its final size from the
start, so a later write needs no space, unless the file system copies on write.

It is a row of slots, none of which crosses a sector. A slot in use is never written again, so a
crash can only lose what was being added. The file gets its name when it is complete, and free slots
are filled with ones. So zeros and a missing end are damage, too::

    slot  =  serial number (28 bytes)  CRC-32 (4)
"""

from __future__ import annotations

import os
from collections.abc import Collection
from itertools import zip_longest
from pathlib import Path
from typing import Final
from zlib import crc32

from kvtwist.core.cluster.policy import REVOKED_MAX
from kvtwist.errors import StoreFailed
from kvtwist.storage.sync import sync_data, sync_directory

_SERIAL_BYTES: Final = 28
_SLOT_BYTES: Final = 32
_FILE_BYTES: Final = REVOKED_MAX * _SLOT_BYTES
_FILLER: Final = b"\x01"  # zeros could become a hole


class RevocationFile:
    """Its methods wait for the disk, and raise `StoreFailed`."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / "revoked"

    def read(self) -> frozenset[str]:
        """Return the serial numbers in the undamaged slots."""
        return frozenset(filter(None, _serials(self._data())))

    def damage(self) -> str:
        """What is wrong; empty if nothing is."""
        is_damaged = None in _serials(self._data())
        return f"{self._path} is damaged, and may have lost revocations" if is_damaged else ""

    def _data(self) -> bytes:
        try:
            return self._path.read_bytes()
        except FileNotFoundError:
            return _FILLER * _FILE_BYTES
        except OSError as error:
            raise StoreFailed(f"{self._path}: {error.strerror}") from error

    def add(self, serials: Collection[str]) -> None:
        """Add these durably, and free damaged slots. The first call takes the space for all."""
        try:
            if not self._path.exists():
                self._create()
            with open(self._path, "r+b") as file:
                slots = _serials(file.read())
                free = [at for at, each in enumerate(slots) if not each]
                new = sorted({*serials}.difference(slots))
                if len(new) > len(free):
                    raise StoreFailed(f"{self._path} has room for {REVOKED_MAX} revocations")
                for at, serial in zip_longest(free, new):
                    if serial or slots[at] is None:
                        file.seek(at * _SLOT_BYTES)
                        file.write(_slot(int(serial, 16)) if serial else _FILLER * _SLOT_BYTES)
                file.flush()
                sync_data(file.fileno())
            sync_directory(self._path.parent)
        except OSError as error:
            raise StoreFailed(f"{self._path}: {error.strerror}") from error

    def _create(self) -> None:
        new = self._path.with_suffix(".new")
        with open(os.open(new, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
            file.write(_FILLER * _FILE_BYTES)
            file.flush()
            sync_data(file.fileno())
        new.replace(self._path)


def _slot(serial: int) -> bytes:
    packed = serial.to_bytes(_SERIAL_BYTES)
    return packed + crc32(packed).to_bytes(_SLOT_BYTES - _SERIAL_BYTES)


def _serials(data: bytes) -> list[str | None]:
    """One for each slot; empty for a free or half written one, ``None`` for a damaged one."""
    serials: list[str | None] = []
    for at in range(0, _FILE_BYTES, _SLOT_BYTES):
        found = data[at : at + _SLOT_BYTES]
        serial = int.from_bytes(found[:_SERIAL_BYTES])
        sound = _slot(serial)
        is_free = len(found) == _SLOT_BYTES and sound.startswith(found.rstrip(_FILLER))
        serials.append(f"{serial:X}" if found == sound else "" if is_free else None)
    return serials
