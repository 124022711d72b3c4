"""Gives each member a route of its own, even if the map has several members at one address.

That happens when a member takes over the address of another one, which is down, or has moved
out of reach of the node that sent the map. The client has one route for each address, so all but
one of those members get an *alias*: an address that dials the same port, but is not equal.

Programs see real addresses. Only `ask_leader` can return an alias, because backups use its result
to ask that member again.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

from kvtwist.core.address import Address
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.cluster.topology import Member


@dataclass(frozen=True, slots=True)
class _Alias(Address):
    """It can be sorted together with real addresses."""

    member: str

    def __lt__(self, other: Address) -> bool:
        return real_address(self) < real_address(other)

    def __gt__(self, other: Address) -> bool:
        return real_address(self) > real_address(other)


def real_address(address: Address) -> Address:
    """Return the address for which an alias stands, or else *address* itself."""
    return Address(address.host, address.port) if isinstance(address, _Alias) else address


def with_aliases(found: PartitionMap) -> PartitionMap:
    """Return the map with distinct addresses. A member that is not suspected keeps the real one."""
    suspects_first = sorted(found.members, key=lambda each: each.name not in found.suspects)
    owners = {each.address: each.name for each in suspects_first}

    def own_address(member: Member) -> Address:
        address = member.address
        is_owner = owners[address] == member.name
        return address if is_owner else _Alias(address.host, address.port, member.name)

    return _with_addresses(found, own_address)


def without_aliases(found: PartitionMap) -> PartitionMap:
    """Return the map as its node has sent it."""
    return _with_addresses(found, lambda each: real_address(each.address))


def _with_addresses(found: PartitionMap, address_of: Callable[[Member], Address]) -> PartitionMap:
    if all(address_of(each) == each.address for each in found.members):
        return found
    members = {each.name: replace(each, address=address_of(each)) for each in found.members}
    return replace(
        found,
        members=tuple(members.values()),
        replicas=tuple(tuple(members[each.name] for each in row) for row in found.replicas),
        leaders=tuple(each and members[each.name] for each in found.leaders),
    )
