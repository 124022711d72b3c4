"""Lets a node ask all members for their status and events, itself among them."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.protocols import amp

from kvtwist.core.cluster.target import Target
from kvtwist.core.cluster.topology import Member
from kvtwist.errors import NotSent
from kvtwist.node.membership.peers import Peers
from kvtwist.wire.connection.connection import Arguments, Parked, Responders
from kvtwist.wire.link.link import Link


class Asker:
    """:param me: this node.
    :param responders: of this node, for another node.
    """

    def __init__(self, reactor: Any, me: Member, peers: Peers, responders: Responders) -> None:
        self._reactor = reactor
        self._me = me
        self._peers = peers
        self._responders = responders

    def ask(
        self,
        target: Target,
        command: type[amp.Command],
        arguments: Arguments,
        timeout_seconds: float,
    ) -> Deferred[Arguments]:
        """Send a command that changes nothing to another member, or to this node itself."""
        me = self._me
        if not (target.name == me.name if isinstance(target, Member) else target == me.address):
            try:
                return self._link_to(target).call(command, arguments, timeout_seconds)
            except NotSent as error:
                return fail(error)
        _, responder, _ = self._responders[command.commandName]
        answer = responder(None, arguments)
        if isinstance(answer, Parked):
            answer = answer.answer.addTimeout(timeout_seconds, self._reactor)
        assert isinstance(answer, dict | Deferred)
        answered = answer if isinstance(answer, Deferred) else succeed(answer)
        names = [name.decode() for name, _ in command.response]
        return answered.addCallback(lambda values: {name: values.get(name) for name in names})

    def _link_to(self, target: Target) -> Link:
        if isinstance(target, Member):
            return self._peers.to(target)
        try:
            return self._peers.control_to(target)
        except KeyError:
            why = "no member is there any more"
            raise NotSent(f"{target} cannot be reached: {why}", without_address=why) from None
