"""Detects data directories that were rolled back, by their sync histories
(`kvtwist.core.cluster.sync_history`).

Members send each other the sync histories that they know: all of them in `Hello`, their own with
each Raft message, and those that have changed once a second. Nothing is announced before it is
durable, so a crash never looks like a rollback.

Rule 1. A node whose own directory is behind what any member has seen of it was **rolled back**. It
takes no part in Raft any more, and replaces itself (`kvtwist.node.membership.join.Rejoin`).

Rule 2. Two nodes that know contradicting sync histories of a directory have **diverged**: each has
relied on another version of it, so each may have committed entries that the other lacks. They
refuse each other. So neither overwrites the other's data, and both keep it for ``kvcli salvage``.

Rule 3. Otherwise a node adopts what it is told. So evidence reaches members that were away.

The rules apply only to peers whose handshake has passed `kvtwist.node.membership.clones`. Otherwise
one node of a cloned cluster would make all members replace themselves by rule 1.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from twisted.logger import Logger

from kvtwist.core.address import Address
from kvtwist.core.cluster import sync_history
from kvtwist.core.cluster.rollback_evidence import Peer
from kvtwist.core.cluster.sync_history import (
    NUMBER_BYTES,
    SYNC_HISTORIES_MAX,
    Run,
    SyncHistory,
    served_id,
)
from kvtwist.errors import HelloRefused, MalformedRequest
from kvtwist.node.membership.clones import CloneCheck
from kvtwist.node.membership.cluster import Cluster
from kvtwist.node.membership.handshakes import Handshakes
from kvtwist.storage.directory import DataDirectory, put_diverged, put_sync_history
from kvtwist.storage.engine import Batch
from kvtwist.wire.handshake import Handshake

_log = Logger(namespace="kvtwist.node")


class Divergence(NamedTuple):
    """Why this node refuses a member.

    :ivar started_ms: of that member's process; 0 if unknown. The next may have another directory.
    """

    started_ms: int
    why: str


class RollbackDetector:
    """What one node knows of the sync histories of all data directories.

    :param directory: of this node; ``None`` if it is an old copy.
    :param nonce: a random number of at most 64 bits, new for each process.
    :param dismissed: ``--dismiss``.
    :param on_rolled_back: called once, with the evidence.
    :param on_refusing: called when the node begins to refuse a member, or all of them.
    :param sync: syncs the directory. Its argument says whether that sync gets a number.
    :param seconds: a monotonic clock.

    :ivar own: the table with the latest durable run of this node; empty if there is none.
    :ivar is_rolled_back: see rule 1.
    :ivar diverged: by identity; see rule 2.
    :ivar has_urgent_news: whether `take_news` has a run that others may not know.
    """

    def __init__(
        self,
        cluster: Cluster,
        handshakes: Handshakes,
        directory: DataDirectory | None,
        nonce: int,
        dismissed: Collection[str],
        on_rolled_back: Callable[[str], None],
        on_refusing: Callable[[], None],
        sync: Callable[[bool], None],
        seconds: Callable[[], float],
    ) -> None:
        accusers = directory.accusers if directory else ()
        self.clones = CloneCheck(
            cluster, self._known, self._running, accusers, dismissed, self._accused, seconds
        )
        self._cluster = cluster
        self._handshakes = handshakes
        self._on_rolled_back = on_rolled_back
        self._on_refusing = on_refusing
        self._sync = sync
        self._me = cluster.me.identity
        self._others = {**directory.sync_histories} if directory else {}
        self._earlier_runs = self._others.pop(self._me, ())
        self._nonce = nonce
        self._numbered = self._durable = sync_history.last_sync(self._earlier_runs)
        self._first = self._numbered + 1
        run = (Run(nonce, self._first, 0),)
        self._own_head = _head(self._me, run)
        self._stored_head = _head(self._me, (*self._earlier_runs, *run)[-sync_history.RUNS_MAX :])
        self._heads: dict[str, bytes] = {}  # of the runs that members have last sent of themselves
        self._unread: dict[str, bytes] = {}  # later tables with these heads
        self._unsaved: dict[str, None] = {}
        self._news: dict[str, None] = {}
        self._has_served = False
        self.own = b""
        self.is_rolled_back = False
        stored = directory.diverged if directory else {}
        self.diverged = {identity: Divergence(0, why) for identity, why in stored.items()}
        self._unsaved_verdicts: dict[str, None] = {}
        self.has_urgent_news = False
        # The ends of the served runs show a fork in them, even after the sync history has dropped
        # them.
        served = self._others.get(served_id(self._me), ())
        ended = tuple(each for each in self._earlier_runs if sync_history.is_known(each, served))
        self._adopt(served_id(self._me), ended)

    # -- the disk -------------------------------------------------------------------------------

    def number_sync(self, batch: Batch) -> int:
        """Put the next number into a batch that will be synced. Returns it for `synced`."""
        self._numbered += 1
        put_sync_history(batch, self._me, self._stored_head + self._numbered.to_bytes(NUMBER_BYTES))
        return self._numbered

    def synced(self, number: int) -> None:
        self._durable = number
        self.own = self._own_head + number.to_bytes(NUMBER_BYTES)

    def served(self) -> None:
        """This node has applied a write that a client made during this run."""
        if self._durable >= self._first and not self._has_served:
            self._has_served = True
            self._adopt(served_id(self._me), (Run(self._nonce, self._first, self._first),))

    def collect(self, batch: Batch) -> None:
        """Put into *batch* what has changed in the sync histories of other directories."""
        self._read_unread()
        self.clones.collect(batch)
        unsaved, self._unsaved = self._unsaved, {}
        for identity in unsaved:
            table = sync_history.encode({identity: self._others.get(identity, ())})
            put_sync_history(batch, identity, table)
        verdicts, self._unsaved_verdicts = self._unsaved_verdicts, {}
        for identity in verdicts:
            divergence = self.diverged.get(identity)
            put_diverged(batch, identity, divergence.why if divergence else "")

    def save_again(self) -> None:
        """Batches may have been lost, because the disk was full."""
        self._unsaved |= dict.fromkeys(self._others)
        self._unsaved_verdicts |= dict.fromkeys(self.diverged)
        self.clones.save_again()

    def _own_sync_history(self) -> SyncHistory:
        if self._durable < self._first:
            return self._earlier_runs
        return sync_history.merged(
            self._earlier_runs, (Run(self._nonce, self._first, self._durable),)
        )

    # -- handshakes -----------------------------------------------------------------------------

    def handshake(self) -> Handshake:
        """This node's `Hello` for other nodes."""
        return replace(self._handshakes.own(), lineages=sync_history.encode(self._known()))

    def _known(self) -> dict[str, SyncHistory]:
        self._read_unread()
        return {**self._others, self._me: self._own_sync_history()}

    def _running(self) -> set[str]:
        """A member sends only the run of its present process with its Raft messages."""
        lasts = {each: _head(each, self._others.get(each, ())[-1:]) for each in self._heads}
        running = {each for each, head in self._heads.items() if lasts[each] == head}
        return running | {self._me} if self.own else running

    def clone_refusal(self, theirs: Handshake) -> HelloRefused | None:
        """Refuse a node of a cloned cluster. Call it before `greeted`. A node that the map lacks is
        not refused here, but may accuse this one.

        :raises MalformedRequest: when its sync histories cannot be decoded.
        """
        if self._cluster.has_member(theirs):
            return self.clones.refusal(_peer(theirs))
        if self._is_of_cluster(theirs):
            self.clones.hear(_peer(theirs))
        return None

    def exchange_evidence(self, theirs: Handshake, refusal: HelloRefused) -> None:
        """This node refuses another for any reason. Hear its rollback evidence, and add that of
        this node to *refusal*."""
        if self._is_of_cluster(theirs):
            with suppress(MalformedRequest):
                peer = _peer(theirs)
                self.clones.hear(peer)
                refusal.lineages = self.clones.evidence_for(peer)

    def _is_of_cluster(self, theirs: Handshake) -> bool:
        topology = self._cluster.topology
        is_same = topology is not None and topology.cluster_id == theirs.cluster_id
        return is_same and bool(theirs.name and re.fullmatch("[0-9a-f]{32}", theirs.identity))

    def _accused(self, accuser: Peer) -> None:
        """Enter quarantine, and make the rollback evidence durable.

        If the copy was made while this process ran, one more sync of this run proves that. Any
        other run must get no number, because an old copy's would make intact members diverge.
        """
        seen = accuser.told.get(self._me, ())
        self._sync(sync_history.is_known(Run(self._nonce, self._first, 0), seen))
        self._on_refusing()

    def greeted(self, theirs: Handshake) -> None:
        """A program has just sent `Hello`.

        :raises MalformedRequest: when its sync histories cannot be decoded.
        """
        before = self.diverged.get(theirs.identity)
        if self._cluster.has_member(theirs):
            if before is not None and before.started_ms != theirs.started_ms and theirs.lineages:
                del self.diverged[theirs.identity]
                self._unsaved_verdicts[theirs.identity] = None
            self._compare(theirs, theirs.lineages)

    def check_peer(self, address: Address, theirs: Handshake) -> HelloRefused | None:
        """As `Handshakes.check_peer`. Clones and diverged members are refused, too. A node in
        quarantine refuses all members, after it has compared their sync histories."""
        is_member = self._cluster.has_member(theirs)
        try:
            if refusal := self.clone_refusal(theirs):
                return refusal
            if is_member:
                self._compare(theirs, theirs.lineages)
        except MalformedRequest as error:
            return HelloRefused(str(error), reason="version")
        if is_member:
            if divergence := self.diverged.get(theirs.identity):
                return HelloRefused(divergence.why, reason="diverged")
            if why := self.clones.problem():
                return HelloRefused(why, reason="accused")
        return self._handshakes.check_peer(address, theirs)

    def diverged_members(self) -> list[str]:
        """The names of the members that this node refuses."""
        members = self._cluster.topology.members if self._cluster.topology else ()
        return [each.name for each in members if each.identity in self.diverged]

    def problem(self) -> str:
        """Why this node refuses a member; empty if it refuses none."""
        members = self._cluster.topology.members if self._cluster.topology else ()
        found = [self.diverged.get(each.identity) for each in members]
        return next((f"{each.why}: see kvcli status" for each in found if each), "")

    # -- Raft messages --------------------------------------------------------------------------

    def take_news(self) -> bytes:
        """The table of the other sync histories that have changed since the last call."""
        news, self._news, self.has_urgent_news = self._news, {}, False
        return sync_history.encode({each: self._others.get(each, ()) for each in news})

    def accepts(self, theirs: Handshake, table: bytes | None = None) -> bool:
        """Whether Raft messages of a member count. They came with this *table*.

        :raises MalformedRequest: when the table cannot be decoded.
        """
        identity = theirs.identity
        if table:
            if table[:-NUMBER_BYTES] != self._heads.get(identity):
                self._compare(theirs, table)
            elif table > self._unread.get(identity, b""):
                self._unread[identity] = table  # the usual case, and much faster
        return not (self.is_rolled_back or identity in self.diverged or self.clones.undecided)

    def rolled_back(self, evidence: str) -> None:
        """This node has forgotten something that it had acknowledged."""
        if not self.is_rolled_back:
            self.is_rolled_back = True
            self._on_rolled_back(evidence)

    # -- the rules ------------------------------------------------------------------------------

    def _compare(self, theirs: Handshake, data: bytes) -> None:
        table = _decoded(data)
        self._read_unread()
        if sync_history.is_behind(self._own_sync_history(), table.pop(self._me, ())):
            self.rolled_back(f"{theirs.name} has seen a later state of it")
        if self.is_rolled_back or theirs.identity in self.diverged:
            return
        for identity, told in table.items():
            if sync_history.contradicts(self._others.get(identity, ()), told):
                self._diverge(theirs, identity)
                return
        for identity, told in table.items():
            self._adopt(identity, told)
        if [*table] == [theirs.identity]:
            self._heads[theirs.identity] = data[:-NUMBER_BYTES]

    def _read_unread(self) -> None:
        """Only the end of a known run has moved. Runs end where the next one begins."""
        unread, self._unread = self._unread, {}
        for identity, table in unread.items():
            known, last = self._others.get(identity, ()), int.from_bytes(table[-NUMBER_BYTES:])
            is_latest = known and _head(identity, known[-1:]) == table[:-NUMBER_BYTES]
            if is_latest and last > known[-1].last:
                self._adopt(identity, (known[-1]._replace(last=last),))

    def _adopt(self, identity: str, told: SyncHistory) -> None:
        known = self._others.get(identity, ())
        if sync_history.contradicts(known, told):  # a member may have passed on the run of a clone
            return
        both = sync_history.merged(known, told)
        if both == known or not (known or self._make_room(identity)):
            return
        self._others[identity] = both
        self._unsaved[identity] = self._news[identity] = None
        self.has_urgent_news |= not known or known[-1].first != both[-1].first

    def _make_room(self, identity: str) -> bool:
        """Former members are remembered as long as possible: a node that returns may have relied on
        another version of their directories. The members' own sync histories always have room."""
        if len(self._others) < SYNC_HISTORIES_MAX - 1:
            return True
        members = {each.identity for each in self._cluster.founded().members}
        served = {*map(served_id, members)}

        def rank(each: str) -> tuple[bool, bool]:
            return each in members, each in served

        least = min(self._others, key=rank)
        if rank(least) >= rank(identity):
            return False
        del self._others[least]
        self._unsaved[least] = None
        return True

    def _diverge(self, theirs: Handshake, identity: str) -> None:
        members = self._cluster.founded().members
        names = [each.name for each in members if each.identity in (identity, served_id(identity))]
        name = names[0] if names else "a former member"
        why = (
            f"{self._cluster.me.name} and {theirs.name} have diverged, because {name} ran from an "
            "old copy of its data directory"
        )
        self.diverged[theirs.identity] = Divergence(theirs.started_ms, why)
        self._unsaved_verdicts[theirs.identity] = None
        _log.error("{why}. Acknowledged writes may be lost: see kvcli status", why=why)
        self._on_refusing()


def _peer(theirs: Handshake) -> Peer:
    return Peer(theirs.name, theirs.identity, theirs.address, _decoded(theirs.lineages))


def _decoded(table: bytes) -> dict[str, SyncHistory]:
    try:
        return sync_history.decode(table)
    except ValueError as error:
        raise MalformedRequest(str(error)) from None


def _head(identity: str, runs: SyncHistory) -> bytes:
    """The table of one sync history, without the number of its last sync."""
    return sync_history.encode({identity: runs})[:-NUMBER_BYTES]
