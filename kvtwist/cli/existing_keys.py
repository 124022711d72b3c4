"""Finds out which of many keys exist."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvtwist.client import Client

GETS_AT_ONCE: Final = 64
"""Few, because the present values may have any size."""


async def value_sizes(client: Client, keys: Sequence[bytes]) -> dict[bytes, int]:
    """Return the length of the value of each of *keys* that exists."""
    sizes: dict[bytes, int] = {}
    for at in range(0, len(keys), GETS_AT_ONCE):
        found = await client.get_many(keys[at : at + GETS_AT_ONCE])
        sizes |= {key: len(record.value) for key, record in found.items() if record}
    return sizes
