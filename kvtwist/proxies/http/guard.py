"""Who may send requests: no web page, and only who has the token.

A browser names the page behind a request in ``Origin`` or ``Sec-Fetch-Site``, but not in a GET of a
page that has pointed its own name at the proxy (DNS rebinding). That page has no token, its name is
not in the proxy's certificate, and without either, ``Host`` gives it away.
"""

from __future__ import annotations

import hmac
import ipaddress
import re
from collections.abc import Mapping
from typing import Final

from kvtwist.proxies.http.config import ServerConfig
from kvtwist.proxies.http.responses import Refused

_HOST: Final = re.compile(rb"(?:\[([0-9a-f:.]+)\]|([\w.-]+))(?::\d{1,5})?")


class WrongToken(Refused):
    """A failed login."""

    def __init__(self, token: bytes) -> None:
        super().__init__(403, "Permission denied: the token is wrong")
        self.token = token


class Guard:
    """Judges the head of each request."""

    def __init__(self, config: ServerConfig, has_tls: bool) -> None:
        self._token = config.token
        self._has_tls = has_tls
        self._is_local = config.listen.is_loopback
        self._names = {"localhost", config.listen.host.lower(), *config.hosts}
        self._last_host = b"localhost"

    def check(self, headers: Mapping[bytes, bytes], query: Mapping[str, str]) -> None:
        """:raises Refused: with 403."""
        if b"origin" in headers or headers.get(b"sec-fetch-site", b"none") != b"none":
            raise Refused(403, "Permission denied: web pages may not use this API")
        if self._token is not None:
            if not (token := _token_of(headers, query)):
                raise Refused(403, "Permission denied: send the token in X-Consul-Token")
            if not hmac.compare_digest(token, self._token):
                raise WrongToken(token)
        elif not self._has_tls and (host := headers.get(b"host", b"localhost")) != self._last_host:
            if not self._is_own(host):
                raise Refused(403, "Permission denied: the name in Host is not in --allowed-hosts")
            self._last_host = host

    def _is_own(self, host: bytes) -> bool:
        found = _HOST.fullmatch(host.lower())
        if found is None:
            return False
        name = (found[1] or found[2]).decode()
        try:
            return (
                name in self._names or ipaddress.ip_address(name).is_loopback or not self._is_local
            )
        except ValueError:
            return False


def _token_of(headers: Mapping[bytes, bytes], query: Mapping[str, str]) -> bytes:
    if token := query.get("token", "").encode() or headers.get(b"x-consul-token"):
        return token
    scheme, _, token = headers.get(b"authorization", b"").partition(b" ")
    return token.strip() if scheme.lower() == b"bearer" else b""
