"""The peers of a ``Client()`` while a worker that names no cluster imports its application."""

from __future__ import annotations

from dataclasses import dataclass

from kvtwist.core.address import Address


@dataclass
class Fallback:
    """A worker's default peers, and what the application's clients have made of them.

    :ivar was_used: whether a client has taken them, because nothing named a cluster.
    :ivar was_passed_over: whether a client has named only other nodes.
    """

    addresses: tuple[Address, ...]
    was_used: bool = False
    was_passed_over: bool = False


current: Fallback | None = None
