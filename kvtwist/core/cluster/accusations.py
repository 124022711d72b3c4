"""Judges an accusation: a peer has seen a sync of this node's directory that the directory lacks.

There are two explanations. This node was rolled back, and the peer is its witness. Or the peer is a
*clone*: it runs from a copy of a member's directory, and has run with a copy of this one. Lineages
(`kvtwist.core.cluster.lineage`) show that two histories have forked, but not which one is the copy.
So a ruling depends on what each history has to lose.

An accusation is *disputed* if the accuser lacks syncs of its own directory, too, or if it
contradicts those of a majority of the members. The rollback of one directory causes neither. A
history has *worked* if it has applied a client's write since the fork, or if the other one began
with a copy of its running processes.

============  ===========================================================================
`REFUTED`     It is disputed, and this node's history has worked. To stop that history
              would save no write.
`BELIEVED`    It is not disputed, this history has not worked, and the accuser is credible.
              Any accuser is credible against a copy of a running process. This is final.
`UNDECIDED`   In all other cases. The node must not vote, and later evidence may decide.
============  ===========================================================================
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections.abc import Collection, Mapping
from enum import Enum, auto
from typing import NamedTuple

from kvtwist.core.cluster import lineage
from kvtwist.core.cluster.lineage import (
    Lineage,
    contradicts,
    has_worked_since_fork,
    is_behind,
    is_cut_short,
    served_id,
)


class Ruling(Enum):
    """What a node concludes from an accusation."""

    REFUTED = auto()
    BELIEVED = auto()
    UNDECIDED = auto()


class Peer(NamedTuple):
    """A node that claims to be a member.

    :ivar told: the lineages that it knows, by identity.
    """

    name: str
    identity: str
    address: str
    told: Mapping[str, Lineage]

    def accusation_id(self, accused: str) -> str:
        """The name of its accusation, for operators. It identifies the last process that this peer
        has seen with the identity *accused*, so it does not fit a later rollback."""
        return f"{self.told[accused][-1].nonce:016x}"[:8]

    def encode(self) -> str:
        table = b64encode(lineage.encode(self.told)).decode()
        return json.dumps([self.name, self.identity, self.address, table])

    @classmethod
    def decode(cls, text: str) -> Peer:
        name, identity, address, table = json.loads(text)
        return cls(name, identity, address, lineage.decode(b64decode(table)))


class History(NamedTuple):
    """What one node knows of its cluster's directories.

    :ivar me: the identity of that node.
    :ivar members: the identities of all members.
    :ivar known: the lineages, by identity.
    """

    me: str
    members: Collection[str]
    known: Mapping[str, Lineage]

    def is_accused_by(self, peer: Peer) -> bool:
        return is_behind(self.known[self.me], peer.told.get(self.me, ()))

    def forked(self, peer: Peer) -> set[str]:
        """The members of which *peer* knows another version."""
        known, told = self.known, peer.told
        return {
            each for each in self.members if contradicts(known.get(each, ()), told.get(each, ()))
        }

    def is_majority(self, identities: Collection[str]) -> bool:
        return 2 * sum(each in identities for each in self.members) > len(self.members)

    def disputes(self, accuser: Peer) -> bool:
        own, seen = accuser.told.get(accuser.identity, ()), self.known.get(accuser.identity, ())
        return is_behind(own, seen) or self.is_majority(self.forked(accuser))

    def judge(self, accuser: Peer, is_credible: bool) -> Ruling:
        known, told = self.known, accuser.told
        is_copy = is_cut_short(known[self.me], told[self.me])
        has_worked = not is_copy and any(
            has_worked_since_fork(known[each], known.get(served_id(each), ()), told[each])
            for each in self.forked(accuser)
        )
        if self.disputes(accuser):
            return Ruling.REFUTED if has_worked else Ruling.UNDECIDED
        is_believed = is_copy or (is_credible and not has_worked)
        return Ruling.BELIEVED if is_believed else Ruling.UNDECIDED
