"""Finds the members that cannot talk to each other, and names the likely cause.

Each member sends on connections that it has opened itself, so the two directions between two
members fail separately. Raft needs both. A broken link between two followers goes unnoticed by
their leader, but they cannot elect a successor.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple, TypeAlias

from kvtwist.core.cluster.topology import Member
from kvtwist.core.words import names

Link: TypeAlias = tuple[str, str]
"""The names of a sender and a receiver."""


class LinkFault(NamedTuple):
    """Broken links that probably have one cause.

    :ivar member: the end that they have in common.
    :ivar others: their other ends.
    :ivar fact: what does not work, as a clause.
    :ivar advice: what to check, as a clause.
    """

    member: str
    others: tuple[str, ...]
    fact: str
    advice: str

    @property
    def is_one_link(self) -> bool:
        """Whether only two members are involved. Then the cause may be at either of them."""
        return len(self.others) == 1


def broken_links(
    members: Iterable[Member], answers: Mapping[str, Mapping[str, Any]], has_heartbeats: bool
) -> set[Link]:
    """The links whose sender has no connection, or whose receiver hears nothing.

    :param answers: to `kvtwist.wire.commands.Status`, by member.
    :param has_heartbeats: false in memory, where "silent" only repeats "unreachable".
    """
    members = [*members]
    broken, known = unconnected(members, answers), {each.name for each in members}
    if has_heartbeats:
        for name, answer in answers.items():
            broken |= {(other, name) for other in answer["silent"] if other in known}
    return {(sender, receiver) for sender, receiver in broken if sender != receiver}


def link_faults(
    members: Iterable[Member], answers: Mapping[str, Mapping[str, Any]], broken: set[Link]
) -> list[LinkFault]:
    """Explain the *broken* links by as few members as possible. A member that neither answers nor
    is heard by anyone is simply down, and left out."""
    addresses = {member.name: str(member.address) for member in members}
    running = {*answers}
    for answer in answers.values():
        running |= {each["name"] for each in answer["seen"]} - {*answer["silent"]}
    left = {link for link in broken if running.issuperset(link)}
    faults = []
    for name in sorted(running):  # first those that dial out, but that nobody can dial
        senders = {sender for sender, receiver in left if receiver == name}
        is_heard = any((name, each) not in broken for each in senders)
        if is_heard and senders >= {*answers} - {name}:
            faults.append(_fault(name, addresses[name], senders, set(), len(running)))
            left -= {(sender, name) for sender in senders}
    while left:
        ends = Counter(name for link in left for name in link)
        receivers = Counter(receiver for _, receiver in left)
        name = max(sorted(ends), key=lambda each: (ends[each], receivers[each]))
        senders = {sender for sender, receiver in left if receiver == name}
        deaf = {receiver for sender, receiver in left if sender == name}
        faults.append(_fault(name, addresses[name], senders, deaf, len(running)))
        left = {link for link in left if name not in link}
    return faults


def _fault(name: str, address: str, senders: set[str], deaf: set[str], running: int) -> LinkFault:
    """:param senders: they do not reach the member.
    :param deaf: the member does not reach them.
    :param running: the number of members that run.
    """
    others = tuple(sorted(senders | deaf))
    if not deaf:
        fact = f"{names(others)} cannot reach {name} at {address}"
        advice = f"check --advertise of {name}, and any firewall in front of it"
    elif not senders:
        fact = f"{name} cannot reach {names(others)}"
        advice = f"check the routes and the outgoing firewall rules of {name}"
    else:
        fact = f"{name} has no contact with {names(others)}"
        advice = "check the network between them"
    if len(others) == 1 and not (senders and deaf):
        advice = f"check the link between {names([name, *others])}, and the firewalls at both ends"
        if running == 2:  # no third member can confirm that an address is wrong
            advice += ", and --advertise of both"
    return LinkFault(name, others, fact, advice)


def unconnected(members: Iterable[Member], answers: Mapping[str, Mapping[str, Any]]) -> set[Link]:
    """The links whose sender has no connection, by the *answers* to ``Status``.

    Nodes report addresses, as ``ADDRESS (reason)``. They do not report that of a dead member if
    another member is there now.
    """
    taken = {each["address"] for each in answers.values()}
    lost = {
        name: {text.partition(" ")[0] for text in each["unreachable"]}
        for name, each in answers.items()
    }
    links = set()
    for member in members:
        address = str(member.address)
        is_displaced = member.name not in answers and address in taken
        links |= {(name, member.name) for name in answers if is_displaced or address in lost[name]}
    return links
