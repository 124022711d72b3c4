"""Commands that only members send to each other."""

from __future__ import annotations

from typing import ClassVar

from twisted.protocols import amp

from kvtwist.errors import (
    DiskFull,
    NotLeader,
    Unavailable,
)
from kvtwist.wire.amp.arguments import Blob, Natural, Numbers
from kvtwist.wire.commands.common import (
    ANY_ERRORS,
    DATA,
    DATA_ERRORS,
    MEMBER,
    RELAY,
    RELAYED,
    SETTINGS,
    Errors,
    Pairs,
    error_codes,
)


class GetBootstrapState(amp.Command):
    """Ask a node how far it is with the bootstrap of the cluster
    (`kvtwist.core.cluster.bootstrap.BootstrapView`).

    The answer has the node's name, identity, address and settings, and:

    * ``founders``: the addresses in its ``--peers``.
    * ``founded``: whether it belongs to a cluster already. If so, ``members`` are the cluster's.
    * ``cluster_id``: the id of its cluster, or of the cluster that it proposes. Empty while it
      waits for other nodes.
    * ``restored``: the digest of the backup that the node was restored from. Empty or missing if it
      was not restored. Nodes with different digests do not found a cluster together.
    """

    arguments: ClassVar[Pairs] = []
    response: ClassVar[Pairs] = [
        *MEMBER,
        *SETTINGS,
        (b"founders", amp.ListOf(amp.Unicode())),
        (b"cluster_id", amp.Unicode()),
        (b"founded", amp.Boolean()),
        (b"members", amp.AmpList(MEMBER)),
        (b"restored", amp.Unicode(optional=True)),
    ]
    errors: ClassVar[Errors] = ANY_ERRORS


class Gossip(amp.Command):
    """Tell another member what this one knows of the map of the cluster. It has no answer.

    * ``epoch``: of the sender's map. If it is later than the receiver's, the receiver asks for it
      with `ReadTopology`.
    * ``reached``: pairs of a group and a generation. The sender leads the group, which has the
      voters of its row of this generation, and no other.
    * ``voters``: pairs of a group and a replica. The sender leads the group, whose replicas change,
      and the replica is a voter now.
    * ``stopped``: pairs of a group and a replica. The sender has the replica, and it cannot go on.
    * ``liveness``: messages of `kvtwist.core.swim`, in the format of
      `kvtwist.wire.codecs.swim_codec`.
    * ``sync_ms`` and ``is_slow`` (optional): as in `Status`. A slow link also sets ``is_slow``.
    * ``fixed_ms`` (optional): the part of ``sync_ms`` that less load would not save.
    * ``record_us`` (optional): the microseconds for each record, if reads have saturated its disk.
    * ``is_ready`` (optional): the sender would soon apply a seal.
    * ``sealed`` (optional): three numbers, as in `kvtwist.core.controller.seen.Sealed`.
    * ``lagging`` (optional): the replicas that do not keep up with the shared log, which the sender
      leads.
    * ``outrun`` (optional): the members whose copy of that log was outdated when it arrived.
    * ``spread_bytes`` (optional): above so much data, the sender's ``auto`` gives up a shared log.
    * ``cpu_share``, ``wants_shares`` and ``is_starved`` (optional): as in
      `kvtwist.core.controller.starvation.CpuReport`.
    * ``matches`` (optional): triples of a group that the sender leads, a voter, and a committed
      index that the voter's log reaches. Small groups are left out.
    * ``stalled`` (optional): groups that the sender leads, and in which it cannot commit. Followers
      that replay must then acknowledge entries at once.
    * ``replaying`` (optional): groups in which the sender has yet to apply entries that it missed.
    * ``link_state``, ``link_ms``, ``link_rate``, ``link_load``, ``lost_member`` and
      ``late_members`` (optional): the fields of `kvtwist.core.controller.slow_links.LinkReport`.
    """

    arguments: ClassVar[Pairs] = [
        (b"epoch", Natural()),
        (b"reached", Numbers()),
        (b"voters", Numbers()),
        (b"stopped", Numbers()),
        (b"liveness", Blob()),
        (b"sync_ms", Natural(optional=True)),
        (b"is_slow", amp.Boolean(optional=True)),
        (b"fixed_ms", Natural(optional=True)),
        (b"is_ready", amp.Boolean(optional=True)),
        (b"sealed", Numbers(optional=True)),
        (b"lagging", Numbers(optional=True)),
        (b"outrun", amp.ListOf(amp.Unicode(), optional=True)),
        (b"spread_bytes", Natural(optional=True)),
        (b"cpu_share", Natural(optional=True)),
        (b"wants_shares", amp.Boolean(optional=True)),
        (b"is_starved", amp.Boolean(optional=True)),
        (b"record_us", Natural(optional=True)),
        (b"matches", Numbers(optional=True)),
        (b"stalled", Numbers(optional=True)),
        (b"replaying", Numbers(optional=True)),
        (b"link_state", amp.Unicode(optional=True)),
        (b"link_ms", Natural(optional=True)),
        (b"link_rate", Natural(optional=True)),
        (b"link_load", Natural(optional=True)),
        (b"lost_member", amp.Unicode(optional=True)),
        (b"late_members", amp.ListOf(amp.Unicode(), optional=True)),
    ]
    response: ClassVar[Pairs] = []
    errors: ClassVar[Errors] = {}
    requiresAnswer = False


class TransactionStep(amp.Command):
    """Have the leader of a ``partition`` commit an ``entry``. It may be sent again.

    ``entry`` is a `Prepare` or a `Resolve` of `kvtwist.core.state.steps`. The answer to a `Prepare`
    has the index of its ``vote``, and its ``answer`` in the format of `kvtwist.core.state.answers`.

    * ``age`` (optional): of a `Prepare`; the lowest gets a lock first. ``clock`` in the answer is
      the age of a transaction that would begin now.
    * ``cleanup`` (optional): the `Prepare` may use part of a low disk's reserve.
    * ``relay`` (optional): a node that does not lead passes it on, once. The answer then names the
      ``leader``.
    """

    arguments: ClassVar[Pairs] = [
        (b"partition", Natural()),
        (b"entry", Blob()),
        *DATA,
        RELAY,
        (b"age", Natural(optional=True)),
        (b"cleanup", amp.Boolean(optional=True)),
    ]
    response: ClassVar[Pairs] = [
        (b"vote", Natural(optional=True)),
        (b"answer", Blob(optional=True)),
        (b"clock", Natural(optional=True)),
        RELAYED,
    ]
    errors: ClassVar[Errors] = DATA_ERRORS


class WoundTransaction(amp.Command):
    """Tell the leader of a ``partition`` that an older request waits for its transaction ``index``.

    Unless that is being committed, it releases its locks and begins again. ``relay`` is as in
    `TransactionStep`.
    """

    arguments: ClassVar[Pairs] = [(b"partition", Natural()), (b"index", Natural()), *DATA, RELAY]
    response: ClassVar[Pairs] = [RELAYED]
    errors: ClassVar[Errors] = ANY_ERRORS | error_codes(Unavailable, NotLeader)


class RaftMessages(amp.Command):
    """Send Raft messages from the replicas of one node to those of another one. It has no answer.

    Raft itself repeats a message that is lost (`kvtwist.core.raft.messages`).

    * ``cluster``: the cluster's id (16 bytes). A node refuses messages of another cluster.
    * ``messages``: any number of messages of any groups, in the order of sending. The format is in
      `kvtwist.wire.codecs.raft_codec`. It has at most 1 MiB, or a single longer message. An empty
      one only shows that the sender is alive.
    * ``willing`` (optional): whether the sender accepts leadership. Without it, nothing has
      changed.
    * ``lineages`` (optional): as in `Hello`, but only the sender's own, or those that have changed.
    * ``room`` (optional, in empty boxes): the bytes that the sender's disk has for new writes. 0
      means that its free space is under its reserve.
    * ``cleanup_room`` (optional, if ``room`` is 0): what it still has for locks and steps of jobs.
    * ``busy`` (optional, in empty boxes): the sender handles a huge value, so node heartbeats may
      be late.

    If one byte is wrong, or the kind of one message is unknown, the receiver refuses all messages
    of the box. The connection stays open.
    """

    arguments: ClassVar[Pairs] = [
        (b"cluster", Blob()),
        (b"messages", Blob()),
        (b"willing", amp.Boolean(optional=True)),
        (b"lineages", Blob(optional=True)),
        (b"room", Natural(optional=True)),
        (b"busy", amp.Boolean(optional=True)),
        (b"cleanup_room", Natural(optional=True)),
    ]
    response: ClassVar[Pairs] = []
    errors: ClassVar[Errors] = {}
    requiresAnswer = False


class OfferSnapshot(amp.Command):
    """Offer a snapshot to a follower that needs entries which the leader has compacted.

    Only the member that has the replica ``sender`` may send this.

    * ``group``: the Raft group.
    * ``sender`` and ``to``: the ids of the leader's replica and of the follower's.
    * ``term``: the leader's term.
    * ``index`` and ``snapshot_term``: index and term of the last entry in the snapshot.
    * ``configuration``: the group's at this index (`kvtwist.core.raft.Configuration`).
    * ``data_bytes`` (optional): the size of its keys and values.

    The answer has the number of the ``transfer``, which is valid on this connection only. 0 means
    that the replica does not need the snapshot: it has all these entries, or another leader. A node
    accepts only a few transfers at the same time. Beyond that, the error is ``OVERLOADED``. A new
    offer for a group ends the transfer before. So many pieces of it, ``pieces_max``, may be without
    an answer; 1 if that is missing.
    """

    arguments: ClassVar[Pairs] = [
        (b"group", Natural()),
        (b"sender", Natural()),
        (b"to", Natural()),
        (b"term", Natural()),
        (b"index", Natural()),
        (b"snapshot_term", Natural()),
        (b"configuration", Blob()),
        (b"data_bytes", Natural(optional=True)),
    ]
    response: ClassVar[Pairs] = [(b"transfer", Natural()), (b"pieces_max", Natural(optional=True))]
    errors: ClassVar[Errors] = ANY_ERRORS | error_codes(Unavailable, DiskFull)


class SnapshotPiece(amp.Command):
    """Send the next ``piece`` of a snapshot. A piece has at most 512 KiB.

    ``number`` counts the pieces of the ``transfer`` from 0. Joined, the pieces are a stream in the
    format of `kvtwist.core.state.snapshot`, with a checksum.

    The answer is empty. It comes when the piece is in the store. The answer to the ``last`` piece
    comes when the snapshot has replaced the replica's state, or when the replica needs it no more.

    The receiver ends a transfer, and deletes its pieces, after 30 s without a piece, after 15 min,
    or when the connection is lost.
    """

    arguments: ClassVar[Pairs] = [
        (b"transfer", Natural()),
        (b"number", Natural()),
        (b"piece", Blob()),
        (b"last", amp.Boolean()),
    ]
    response: ClassVar[Pairs] = []
    errors: ClassVar[Errors] = ANY_ERRORS | error_codes(Unavailable, DiskFull)
