"""The peers of a ``Client()`` while a worker that names no cluster imports its application."""

from __future__ import annotations

from dataclasses import dataclass

from kvtwist.core.address import Address


@dataclass
class Fallback:
    """A worker's default peers.

    :ivar was_used: whether a client has taken them, because nothing named a cluster.
    """

    addresses: tuple[Address, ...]
    was_used: bool = False


current: Fallback | None = None
