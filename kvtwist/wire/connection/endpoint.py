"""Where a link connects to: an IP address, or a host name."""

from __future__ import annotations

import ipaddress
import os
import socket
from typing import Any

from twisted.internet.defer import Deferred, TimeoutError
from twisted.internet.endpoints import TCP4ClientEndpoint, TCP6ClientEndpoint
from twisted.internet.error import ConnectError, DNSLookupError
from twisted.internet.interfaces import (
    IAddress,
    IHostResolution,
    IProtocolFactory,
    IResolutionReceiver,
    IStreamClientEndpoint,
)
from zope.interface import implementer

from kvtwist.core.address import Address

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
        os.close(number)  # first, because the process may be at its limit of open files
        null = os.open(os.devnull, os.O_RDWR)
        if null != number:
            os.dup2(null, number, inheritable=False)
            os.close(null)


def endpoint(reactor: Any, address: Address, timeout_seconds: float) -> IStreamClientEndpoint:
    """The endpoint of *address*. An attempt to connect takes *timeout_seconds* at most."""
    try:
        ipaddress.ip_address(address.host)
    except ValueError:
        return _NameEndpoint(reactor, address, timeout_seconds)
    return _ip_endpoint(reactor, address.host, address.port, timeout_seconds)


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

    def __init__(self, reactor: Any, address: Address, timeout_seconds: float) -> None:
        self._reactor = reactor
        self._address = address
        self._timeout_seconds = timeout_seconds

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[Any]:
        return Deferred.fromCoroutine(self._connect(protocolFactory))

    async def _connect(self, factory: IProtocolFactory) -> Any:
        name, port, seconds = self._address.host, self._address.port, self._timeout_seconds
        resolved = _Resolved()
        self._reactor.nameResolver.resolveHostName(resolved, name, port)
        error: Exception = DNSLookupError(f"{name} has no address")
        try:
            hosts = (await resolved.hosts.addTimeout(seconds, self._reactor))[:_ADDRESSES_MAX]
        except TimeoutError:
            raise error from None
        for host in hosts:
            try:
                here = _ip_endpoint(self._reactor, host, port, seconds / len(hosts))
                return await here.connect(factory)
            except ConnectError as reason:
                error = reason
        raise error


@implementer(IResolutionReceiver)
class _Resolved:
    """Collects the IP addresses of a name.

    :ivar hosts: fires with all of them.
    """

    def __init__(self) -> None:
        self._found: list[str] = []
        self._resolution: IHostResolution | None = None
        self.hosts: Deferred[list[str]] = Deferred(lambda _: self._cancel())

    def resolutionBegan(self, resolutionInProgress: IHostResolution) -> None:
        self._resolution = resolutionInProgress

    def addressResolved(self, address: IAddress) -> None:
        host: str = address.host  # type: ignore[attr-defined]
        if host not in self._found:
            self._found.append(host)

    def resolutionComplete(self) -> None:
        if not self.hosts.called:
            self.hosts.callback(self._found)

    def _cancel(self) -> None:
        if self._resolution is not None:
            self._resolution.cancel()
