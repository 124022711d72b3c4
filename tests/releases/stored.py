"""What a release has stored (``fixtures/COMMIT/make.py``), and what it has answered then."""

from __future__ import annotations

import json
import lzma

from tests.releases import FIXTURES, LAST, RELEASES


def since(first):
    """The release *first*, and all later ones."""
    return [*RELEASES][[*RELEASES].index(first) :]


def case_for(name, version, *bases, **attributes):
    """A test class for the data of a release, such as ``Backup070Tests`` or ``BackupLastTests``."""
    name += f"{'Last' if version == LAST else version.replace('.', '')}Tests"
    attributes |= {"stored": Stored(version), "__module__": bases[0].__module__}
    return {name: type(name, bases, attributes)}


class Stored:
    def __init__(self, version):
        self.commit = RELEASES[version]
        self.folder = FIXTURES / self.commit

    def file(self, name):
        return lzma.decompress((self.folder / f"{name}.xz").read_bytes())

    def expected(self, kind):
        return json.loads(self.file("expected.json"))[kind]

    def records(self, kind):
        """Value, version and time to live, by key."""
        return {
            bytes.fromhex(row["key"]): (bytes.fromhex(row["value"]), row["version"], row["ttl"])
            for row in self.expected(kind)["records"]
        }

    def entries(self, engine, is_raw=False):
        """Key, data and revision of all that gateways have left in *engine*.

        :param is_raw: the database's own revision. In etcd it differs from format 2 on.
        """
        return [
            (bytes.fromhex(key), bytes.fromhex(data), revisions[0 if is_raw else -1])
            for key, data, *revisions in json.loads(self.file(f"{engine}.json"))
        ]
