"""What release 0.1.0 has stored (``fixtures/31bb5bb/make.py``), and what it has answered then."""

from __future__ import annotations

import json
import lzma

from tests.releases import FIXTURES

FOLDER = FIXTURES / "31bb5bb"


def stored(name):
    return lzma.decompress((FOLDER / f"{name}.xz").read_bytes())


def expected(kind):
    return json.loads(stored("expected.json"))[kind]


def records(kind):
    """Value, version and time to live, by key."""
    return {
        bytes.fromhex(row["key"]): (bytes.fromhex(row["value"]), row["version"], row["ttl"])
        for row in expected(kind)["records"]
    }


def entries(engine):
    """Key, data and revision of all that a gateway has left in *engine*."""
    rows = json.loads(stored(f"{engine}.json"))
    return [(bytes.fromhex(key), bytes.fromhex(data), revision) for key, data, revision in rows]
