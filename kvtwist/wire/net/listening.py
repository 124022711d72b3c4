"""Opens a port, and says what to do if that fails."""

from __future__ import annotations

import errno
from typing import Any

from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IListeningPort
from twisted.internet.protocol import Factory

from kvtwist.core.address import Address
from kvtwist.errors import ConfigurationError

_WAITING_CONNECTIONS_MAX = 1024


def listen(
    reactor: Any, address: Address, factory: Factory, option: str, likely: str = "another node"
) -> IListeningPort:
    """Accept connections for *factory*.

    :param option: the option with which the user chose *address*, for the error.
    :param likely: what may use the port already.
    :raises ConfigurationError: when that is not possible.
    """
    try:
        port: IListeningPort = reactor.listenTCP(
            address.port, factory, backlog=_WAITING_CONNECTIONS_MAX, interface=address.host
        )
    except CannotListenError as error:
        why = getattr(error.socketError, "strerror", None) or str(error.socketError)
        in_use = getattr(error.socketError, "errno", None) == errno.EADDRINUSE
        advice = (
            f"stop the program that uses this port ({likely}?), or choose another {option}"
            if in_use
            else f"choose an {option} that belongs to this machine"
        )
        raise ConfigurationError(f"cannot listen on {address}: {why}: {advice}") from error
    return port
