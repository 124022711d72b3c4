"""What clients send on connecting: ``HELLO``, ``AUTH``, ``SELECT`` and ``CLIENT``."""

from __future__ import annotations

import hmac
import re
from typing import Final

from kvtwist.proxies.redis.commands.arguments import SYNTAX, integer
from kvtwist.proxies.redis.commands.unsupported import unknown_subcommand
from kvtwist.proxies.redis.config import ProxyConfig
from kvtwist.proxies.redis.resp import OK, Error, Reply, text_of
from kvtwist.proxies.redis.server_info import REDIS_VERSION

NO_AUTH: Final = "NOAUTH Authentication required."

_NAME: Final = re.compile(rb"[!-~]{0,1000}")


class Login:
    """Who is at the other end of a connection, and what it has chosen.

    :ivar here: the prefix of the selected database.
    :ivar wrong_secret: that of a failed login, until the connection has reported it.
    """

    def __init__(self, config: ProxyConfig, number: int) -> None:
        self._config = config
        self._labels = {b"name": b"", b"lib-name": b"", b"lib-ver": b""}
        self.number = number
        self.protocol = 2
        self.wrong_secret: bytes | None = None
        self.is_authenticated = config.password is None
        self.select(b"0")

    def select(self, number: bytes) -> Reply:
        self._database = self._config.databases.number(number)
        self.here = self._config.databases.prefix_of(self._database)
        return OK

    def auth(self, *words: bytes) -> Reply:
        wanted = self._config.password
        if len(words) > 2:
            raise Error(SYNTAX)
        if wanted is None and len(words) == 1:
            raise Error(
                "ERR AUTH <password> called without any password configured for the default "
                "user. Are you sure your configuration is correct?"
            )
        is_right = wanted is None or hmac.compare_digest(words[-1], wanted)
        if not is_right or words[:-1] not in ((), (b"default",)):
            self.wrong_secret = words[-1]
            raise Error("WRONGPASS invalid username-password pair or user is disabled.")
        self.is_authenticated = True
        return OK

    def hello(self, version: bytes | None = None, *words: bytes) -> Reply:
        protocol = self.protocol if version is None else integer(version)
        if protocol not in (2, 3):
            raise Error("NOPROTO unsupported protocol version")
        name, at = self._labels[b"name"], 0
        while at < len(words):
            option, left = words[at].upper(), len(words) - at - 1
            if option == b"AUTH" and left >= 2:
                self.auth(*words[at + 1 : at + 3])
                at += 3
            elif option == b"SETNAME" and left:
                name, at = _checked_name(words[at + 1]), at + 2
            else:
                raise Error(f"ERR Syntax error in HELLO option '{text_of(words[at][:64])}'")
        if not self.is_authenticated:
            raise Error(NO_AUTH)
        self.protocol, self._labels[b"name"] = protocol, name
        return {
            b"server": b"redis",
            b"version": REDIS_VERSION.encode(),
            b"proto": protocol,
            b"id": self.number,
            b"mode": b"standalone",
            b"role": b"master",
            b"modules": [],
        }

    def client(self, action: bytes, *words: bytes) -> Reply:
        match action.lower(), words:
            case b"id", ():
                return self.number
            case b"getname", ():
                return self._labels[b"name"] or None
            case b"setname", (name,):
                self._labels[b"name"] = _checked_name(name)
                return OK
            case b"setinfo", (label, text) if label.lower() in (b"lib-name", b"lib-ver"):
                self._labels[label.lower()] = _checked_name(text)
                return OK
            case b"info", ():
                labels = b" ".join(b"%b=%b" % each for each in self._labels.items())
                numbers = self.number, self._database, self.protocol
                return b"id=%d db=%d resp=%d %b\n" % (*numbers, labels)
        raise unknown_subcommand("CLIENT", action, "ID, INFO, GETNAME, SETNAME and SETINFO")


def _checked_name(name: bytes) -> bytes:
    if not _NAME.fullmatch(name):
        raise Error("ERR Client names cannot contain spaces, newlines or special characters.")
    return name
