"""Where a link connects to: an IP address, or a host name."""

from __future__ import annotations

import ipaddress
import os
import socket
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint, TCP6ClientEndpoint
from twisted.internet.error import ConnectError, DNSLookupError
from twisted.internet.interfaces import (
    IProtocolFactory,
    IStreamClientEndpoint,
)
from twisted.internet.protocol import Factory, Protocol
from zope.interface import implementer

from kvtwist.core.address import Address
from kvtwist.wire.net.dns import Names

_ADDRESSES_MAX = 4
"""So many IP addresses of a name are tried in one attempt."""


class Dialer:
    """Stands in for the reactor of one link, and knows its socket from the first moment on."""

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self._connector: Any = None
        self._is_over = False

    def __getattr__(self, name: str) -> Any:
        return getattr(self._reactor, name)

    async def resolve(self, name: str, seconds: float) -> list[str]:
        return await Names.of(self._reactor).resolve(self._reactor, name, seconds)

    def connectTCP(self, *arguments: Any, **options: Any) -> Any:
        if self._is_over:
            raise ConnectError(string="this link is no longer in use")
        self._connector = self._reactor.connectTCP(*arguments, **options)
        return self._connector

    def release(self, is_inherited: bool) -> None:
        """Close the socket without the reactor and without a shutdown, and connect no more.

        :param is_inherited: whether it belongs to the parent process. A copy of the parent's
            selector then still has its number, so the null device keeps that number in use.
        """
        self._is_over = True
        transport = getattr(self._connector, "transport", None)
        handle: socket.socket | None = getattr(transport, "socket", None)
        if handle is None or handle.fileno() < 0:
            return
        if not is_inherited:
            handle.close()
            return
        number = handle.detach()
        try:  # without freeing the number, which another thread could take
            null = os.open(os.devnull, os.O_RDWR)
        except OSError:  # the process is at its limit of open files
            os.close(number)
            null = os.open(os.devnull, os.O_RDWR)
        if null != number:
            os.dup2(null, number, inheritable=False)
            os.close(null)


class OneProtocol(Factory):
    """The factory of one connection, whose protocol exists already."""

    noisy = False

    def __init__(self, only: Protocol) -> None:
        self._only = only

    def buildProtocol(self, addr: object) -> Protocol:
        return self._only


def endpoint(reactor: Dialer, address: Address, timeout_seconds: float) -> IStreamClientEndpoint:
    """The endpoint of *address*. A lookup and a connect take *timeout_seconds* at most each."""
    if is_name(address.host):
        return _NameEndpoint(reactor, address, timeout_seconds)
    return _ip_endpoint(reactor, address.host, address.port, timeout_seconds)


def is_name(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return True
    return False


def _ip_endpoint(
    reactor: Any, host: str, port: int, timeout_seconds: float
) -> IStreamClientEndpoint:
    kind = TCP6ClientEndpoint if ":" in host else TCP4ClientEndpoint
    return kind(reactor, host, port, timeout_seconds)


@implementer(IStreamClientEndpoint)
class _NameEndpoint:
    """Resolves a host name for each attempt (T12), and tries its IP addresses one after the other.

    Twisted's ``HostnameEndpoint`` imports the global reactor, which an asyncio program must not
    have.
    """

    def __init__(self, reactor: Dialer, address: Address, timeout_seconds: float) -> None:
        self._reactor = reactor
        self._address = address
        self._timeout_seconds = timeout_seconds

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[Any]:
        return Deferred.fromCoroutine(self._connect(protocolFactory))

    async def _connect(self, factory: IProtocolFactory) -> Any:
        name, port, seconds = self._address.host, self._address.port, self._timeout_seconds
        hosts = (await self._reactor.resolve(name, seconds))[:_ADDRESSES_MAX]
        error: Exception = DNSLookupError(f"{name} has no address")
        for host in hosts:
            try:
                here = _ip_endpoint(self._reactor, host, port, seconds / len(hosts))
                return await here.connect(factory)
            except ConnectError as reason:
                error = reason
        raise error
