"""Lets a node ask all members for their status and events, itself among them."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.protocols import amp

from kvtwist.core.address import Address
from kvtwist.errors import NotSent
from kvtwist.node.membership.peers import Peers
from kvtwist.wire.connection.connection import Arguments, Parked, Responders


class Asker:
    """:param address: of this node.
    :param responders: of this node, for another node.
    """

    def __init__(
        self, reactor: Any, address: Address, peers: Peers, responders: Responders
    ) -> None:
        self._reactor = reactor
        self._address = address
        self._peers = peers
        self._responders = responders

    def ask(
        self,
        address: Address,
        command: type[amp.Command],
        arguments: Arguments,
        timeout_seconds: float,
    ) -> Deferred[Arguments]:
        """Send a command that changes nothing to another member, or to this node itself."""
        if address != self._address:
            link = next((each for each in self._peers.control() if each.address == address), None)
            if link is None:
                why = "no member is there any more"
                return fail(NotSent(f"{address} cannot be reached: {why}", without_address=why))
            return link.call(command, arguments, timeout_seconds)
        _, responder, _ = self._responders[command.commandName]
        answer = responder(None, arguments)
        if isinstance(answer, Parked):
            answer = answer.answer.addTimeout(timeout_seconds, self._reactor)
        assert isinstance(answer, dict | Deferred)
        answered = answer if isinstance(answer, Deferred) else succeed(answer)
        names = [name.decode() for name, _ in command.response]
        return answered.addCallback(lambda values: {name: values.get(name) for name in names})
