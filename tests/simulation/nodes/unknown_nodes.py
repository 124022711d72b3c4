"""A host that is not a member, and sends messages in a replica's name (R11)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.protocols import amp

from kvtwist.core.address import Address
from kvtwist.core.raft import Entry, EntryKind, Message, Raft, Role
from kvtwist.core.raft.messages import AppendRequest, AppendResponse, VoteResponse
from kvtwist.node.replication.driving.replica import Replica
from kvtwist.testing.network import Network
from kvtwist.wire.codecs.raft_codec import write_messages
from kvtwist.wire.commands import RaftMessages


class UnknownNode:
    """A host that sends messages to a node, once."""

    def __init__(self, network: Network, ip: str, node: Address) -> None:
        self._host = network.boot(ip)
        self._node = node

    def say(self, cluster_id: bytes, messages: Iterable[tuple[int, Message]]) -> None:
        """Send *messages*, each with its group."""
        payloads = write_messages(messages)
        endpoint = TCP4ClientEndpoint(self._host, self._node.host, self._node.port, 1.0)
        dialled: Deferred[Any] = connectProtocol(endpoint, amp.AMP())

        def told(protocol: amp.AMP) -> None:
            for payload in payloads:
                protocol.callRemote(
                    RaftMessages, cluster=cluster_id, messages=payload, willing=True
                )

        dialled.addCallbacks(told, lambda _: None)


def forged(replicas: Iterable[Replica]) -> Iterator[tuple[int, Message]]:
    """The messages that would do most harm if a replica accepted them."""
    for replica in replicas:
        for message in _forged(replica.raft):
            yield replica.group, message


def _forged(raft: Raft) -> Iterator[Message]:
    others = [each for each in raft.configuration.voters if each != raft.replica]
    last, term = raft.last_index, raft.term
    if raft.role is Role.LEADER:  # claims that all replicas have its log
        yield from (AppendResponse(each, raft.replica, term, last) for each in others)
    elif raft.role is Role.FOLLOWER and raft.leader in others:  # sends another entry as committed
        entry = Entry(last + 1, term, EntryKind.NOOP)
        before = raft.log.term_at(last) or 0
        yield AppendRequest(
            raft.leader, raft.replica, term, last, before, (entry,), commit=last + 1
        )
    elif raft.role is Role.CANDIDATE:  # claims that it was elected
        yield from (VoteResponse(each, raft.replica, term, True) for each in others)
