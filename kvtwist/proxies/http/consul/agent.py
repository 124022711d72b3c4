"""What the proxy says about itself."""

from __future__ import annotations

import socket
from typing import Any, Final

from kvtwist import __version__
from kvtwist.core.address import parse_address
from kvtwist.proxies.http.consul.parsing import NODE
from kvtwist.proxies.http.consul.settings import Settings

CONSUL_VERSION: Final = "1.7.3"
"""Whose API the proxy has. Clients choose features by it."""
_ALIVE: Final = 1


def describe(settings: Settings) -> dict[str, Any]:
    """Vault without ``api_addr`` advertises ``Member.Addr``. ``consul info`` prints ``Stats``."""
    address, datacenter = parse_address(settings.address), settings.datacenter
    return {
        "Config": {"NodeName": NODE, "Datacenter": datacenter, "Version": CONSUL_VERSION},
        "Member": {
            "Name": NODE,
            "Addr": socket.gethostname() if address.is_wildcard else address.host,
            "Port": address.port,
            "Tags": {"dc": datacenter},
            "Status": _ALIVE,
        },
        "Stats": {"build": {"version": CONSUL_VERSION}, "kvtwist": {"version": __version__}},
    }
