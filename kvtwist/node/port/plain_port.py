"""The port of a node without a certificate."""

from __future__ import annotations

from twisted.internet.protocol import Factory, Protocol

from kvtwist.core.rights import ANY_CALLER
from kvtwist.node.port.secure_port import Accept


class PlainPort(Factory):
    """Gives each caller all rights."""

    noisy = False

    def __init__(self, accept: Accept) -> None:
        self._accept = accept

    def buildProtocol(self, addr: object) -> Protocol | None:
        return self._accept(addr, ANY_CALLER)
