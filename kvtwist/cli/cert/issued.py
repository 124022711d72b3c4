"""``issued.txt``: the list of all certificates of a CA, and of their revocations.

Lines are only appended. Each has three fields::

    SERIAL  DAY-OF-EXPIRY  URI
    SERIAL  revoked        URI
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Final

from kvtwist.core.cluster.policy import SERIAL
from kvtwist.core.encoding import decode_text
from kvtwist.core.rights import Principal, read_principal
from kvtwist.errors import ConfigurationError, KvtwistError

ISSUED: Final = "issued.txt"
_REVOKED: Final = "revoked"


class Issued:
    """The list in *directory*. All errors are `ConfigurationError`.

    :param warn: makes the list optional, and is told of what cannot be read.

    :ivar holders: by serial number, the oldest first.
    :ivar revoked: the serial numbers that are marked.
    """

    def __init__(self, directory: Path, warn: Callable[[str], None] | None = None) -> None:
        self._path = path = directory / ISSUED
        self.holders: dict[str, Principal] = {}
        self.revoked: set[str] = set()
        complain, text = warn or _refuse, ""
        try:
            data = b"" if warn and not path.exists() else path.read_bytes()
            text = decode_text(data, "replace")
        except ValueError as error:
            complain(f"cannot use {path}: {error}")
        except OSError as error:
            complain(f"cannot read {path}: {error.strerror}")
        for number, line in enumerate(text.splitlines(), start=1):
            try:
                self._read(line.split())
            except ValueError, KvtwistError:
                complain(
                    f"line {number} of {path} is not 'SERIAL DATE kvtwist:KIND/NAME': correct it, "
                    "or begin it with #"
                )

    def _read(self, fields: Sequence[str]) -> None:
        if fields and not fields[0].startswith("#"):
            serial, note, uri = fields
            if not SERIAL.fullmatch(serial := serial.upper()):
                raise ValueError(serial)
            self.holders[serial] = read_principal(uri)
            if note.lower() == _REVOKED:
                self.revoked.add(serial)

    def serials_of(self, names: Sequence[str]) -> list[str]:
        """Return the serial numbers of all certificates with these names or serial numbers."""
        known = {*self.holders, *(each.name for each in self.holders.values())}
        if unknown := [name for name in names if name not in known]:
            raise ConfigurationError(f"{self._path} has no certificate of {unknown[0]}")
        return [serial for serial, each in self.holders.items() if {serial, each.name} & {*names}]

    def successors(self) -> set[str]:
        """The valid certificates that were issued after a revoked one of the same name."""
        names, found = set[str](), set[str]()
        for serial, holder in self.holders.items():
            if serial in self.revoked:
                names.add(holder.name)
            elif holder.name in names:
                found.add(serial)
        return found

    def mark(self, serials: Iterable[str]) -> None:
        for serial in serials:
            if serial not in self.revoked:
                append(self._path.parent, serial, _REVOKED, self.holders[serial])
                self.revoked.add(serial)


def _refuse(why: str) -> None:
    raise ConfigurationError(why)


def append(directory: Path, serial: str, note: str, holder: Principal) -> None:
    """:raises ConfigurationError: when the list cannot be written."""
    try:
        with open(directory / ISSUED, "a+b") as file:
            file.seek(0)  # an editor may have saved it without the last line end
            text = decode_text(file.read(), "replace")
            start = "\n" if text and not text.endswith("\n") else ""
            file.write(f"{start}{serial} {note} {holder.uri}\n".encode())
    except ValueError as error:
        raise ConfigurationError(f"cannot write {ISSUED}: {error}") from error
    except OSError as error:
        raise ConfigurationError(f"cannot write {ISSUED}: {error.strerror}") from error
