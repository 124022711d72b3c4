"""Judges rollback evidence: a peer's report that this node is an old copy, or has run with one.

The peer has seen a sync that this directory lacks, or it knows another version of some member's
directory. It may have seen a real rollback. Or it is a *clone*: it runs from a copy of a
member's directory, and has run with copies of others. Sync histories
(`kvtwist.core.cluster.sync_history`) show that two histories have forked, but not which one is the
copy. So a ruling depends on what each history has to lose.

Evidence is *undisputed* if the rollback of this one directory explains it. So the accuser must
not lack syncs of its own directory, or contradict those of a majority of the members. A history has
*worked* if it has applied a client's write since the fork, or if the other one began with a copy of
its running processes.

============  ===========================================================================
`REFUTED`     It is disputed, and this node's history has worked. To stop that history
              would save no write.
`BELIEVED`    It is undisputed, and the accuser has seen more of a run of this directory.
              Or the accuser is credible, this history has not worked, and this process
              has started since the fork. This is final.
`UNDECIDED`   In all other cases. The node must not vote, and later evidence may decide.
============  ===========================================================================
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections.abc import Collection, Mapping
from enum import Enum, auto
from typing import NamedTuple

from kvtwist.core.cluster import sync_history
from kvtwist.core.cluster.sync_history import (
    RUNS_MAX,
    SyncHistory,
    contradicts,
    has_worked_since_fork,
    is_behind,
    is_cut_short,
    is_known,
    last_sync,
    served_id,
)


class Ruling(Enum):
    """What a node concludes from rollback evidence."""

    REFUTED = auto()
    BELIEVED = auto()
    UNDECIDED = auto()


class Peer(NamedTuple):
    """A node that claims to be a member.

    :ivar told: the sync histories that it knows, by identity.
    :ivar evidence_id: the id of its undecided rollback evidence, if it has any.
    """

    name: str
    identity: str
    address: str
    told: Mapping[str, SyncHistory]
    evidence_id: str = ""

    def encode(self) -> str:
        table = b64encode(sync_history.encode(self.told)).decode()
        return json.dumps([self.name, self.identity, self.address, table, self.evidence_id])

    @classmethod
    def decode(cls, text: str) -> Peer:
        name, identity, address, table, evidence_id = json.loads(text)
        return cls(name, identity, address, sync_history.decode(b64decode(table)), evidence_id)


class History(NamedTuple):
    """What one node knows of its cluster's directories.

    :ivar me: the identity of that node.
    :ivar members: the identities of all members.
    :ivar known: the sync histories, by identity.
    :ivar running: the directories whose last known run has not ended.
    """

    me: str
    members: Collection[str]
    known: Mapping[str, SyncHistory]
    running: Collection[str]

    def is_behind(self, peer: Peer) -> bool:
        """Whether *peer* has seen a sync that this node's own directory lacks."""
        return is_behind(self.known[self.me], peer.told.get(self.me, ()))

    def evidence_id(self, peer: Peer) -> str:
        """The name of the rollback evidence of *peer*, for operators; empty if it has none. It
        identifies a process of the other history, so it does not fit a later rollback."""
        accused = [self.me] if self.is_behind(peer) else sorted(self.forked(peer))
        return f"{peer.told[accused[0]][-1].nonce:016x}"[:8] if accused else ""

    def forked(self, peer: Peer) -> set[str]:
        """The members of which *peer* knows another version."""
        pairs = ((each, peer.told.get(each, ())) for each in self.members)
        return {each for each, told in pairs if contradicts(self._compared(each, peer), told)}

    def _compared(self, identity: str, peer: Peer) -> SyncHistory:
        """A sync history has only the latest runs, so all that *peer* knows may come after ours.
        Our last run is then no predecessor of those if it still goes on. It may have ended
        unnoticed, so that only counts against a peer that says that this node is behind."""
        own, told = self.known.get(identity, ()), peer.told.get(identity, ())
        goes_on = identity in self.running and identity != peer.identity
        has_gap = len(told) == RUNS_MAX and told[0].first > last_sync(own)
        if goes_on and has_gap and self.is_behind(peer):
            return (*own[:-1], own[-1]._replace(last=told[0].first))
        return own

    def is_majority(self, identities: Collection[str]) -> bool:
        return 2 * sum(each in identities for each in self.members) > len(self.members)

    def disputes(self, accuser: Peer) -> bool:
        own, seen = accuser.told.get(accuser.identity, ()), self.known.get(accuser.identity, ())
        has_other_cause = is_behind(own, seen) or not self.is_behind(accuser)
        return has_other_cause or self.is_majority(self.forked(accuser))

    def judge(self, accuser: Peer, is_credible: bool) -> Ruling:
        known, told = self.known, accuser.told
        is_copy = is_cut_short(known[self.me], told.get(self.me, ()))
        has_worked = not is_copy and any(
            has_worked_since_fork(
                self._compared(each, accuser), known.get(served_id(each), ()), told[each]
            )
            for each in self.forked(accuser)
        )
        if self.disputes(accuser):
            return Ruling.REFUTED if has_worked else Ruling.UNDECIDED
        predates_fork = self.me in self.running and is_known(known[self.me][-1], told[self.me])
        is_believed = is_copy or (is_credible and not has_worked and not predates_fork)
        return Ruling.BELIEVED if is_believed else Ruling.UNDECIDED
