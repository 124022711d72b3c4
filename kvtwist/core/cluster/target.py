"""Names the node that a command is for."""

from __future__ import annotations

from typing import TypeAlias

from kvtwist.core.address import Address
from kvtwist.core.cluster.topology import Member

Target: TypeAlias = Member | Address
"""Use the member where it is known: a map can have a dead member and a live one at one address."""


def address_of(target: Target) -> Address:
    return target.address if isinstance(target, Member) else target
