"""``twistd kvhttp``: the command line of the proxy, and its process."""

from __future__ import annotations

import re
from typing import Any, ClassVar, Final

from kvtwist.runtime.startup import importing

with importing():
    from kvtwist.client import Client
    from kvtwist.core.units import parse_duration
    from kvtwist.daemon.option_values import (
        SECONDS_MIN,
        limit_parameters,
        limit_values,
        read_path,
        with_unit,
    )
    from kvtwist.daemon.program import Program
    from kvtwist.errors import ConfigurationError
    from kvtwist.proxies.common.options import ProxyOptions, proxy_program, shared_parameters
    from kvtwist.proxies.common.security import ServerTls
    from kvtwist.proxies.http.config import DEFAULT_PORT, ApiLimits, Limits, ServerConfig
    from kvtwist.proxies.http.consul.api import Api
    from kvtwist.proxies.http.consul.layout import Layout
    from kvtwist.proxies.http.consul.settings import Settings
    from kvtwist.proxies.http.responses import Refused
    from kvtwist.proxies.http.server import Server

_DEFAULTS: Final = Settings()


def _host_names(text: str) -> tuple[str, ...]:
    names = tuple(each.strip().lower() for each in text.split(","))
    if not all(re.fullmatch(r"[a-z0-9_.-]+", each) for each in names):
        raise ValueError("--allowed-hosts takes host names without ports, such as kv,kv.internal")
    return names


def _datacenter(text: str) -> str:
    if not re.fullmatch(r"[a-z0-9_-]+", text):
        raise ValueError("--datacenter takes lower-case letters, digits, - and _, such as eu-1")
    return text


class Options(ProxyOptions):
    """The command line of ``twistd kvhttp``."""

    program = "kvhttp"
    secret_option = "token-file"
    explanation = """
Starts a stateless proxy with the KV, session and transaction API of Consul:

    twistd -n kvhttp --addr=:8500 --peers=:8001,:8002,:8003
    curl -X PUT -d alice localhost:8500/v1/kv/user/42

An address is HOST:PORT, [IPV6]:PORT, or :PORT for this machine only. Where other machines reach
the proxy, it needs --tls-cert, and --token-file or --tls-client-ca.
See docs/operations/proxies.md.

Each option can also come from the environment (KVHTTP_ADDR=:8500) or from --config
(addr = ":8500"). Flags win over the environment, and that over the file.
"""
    optParameters: ClassVar[list[list[Any]]] = [
        *shared_parameters(DEFAULT_PORT, _DEFAULTS.timeout_seconds),
        [
            "read-timeout",
            None,
            None,
            "Replaces --timeout for requests that only read keys or sessions. "
            f"[default: --timeout if that is set, or else {_DEFAULTS.read_timeout_seconds}]",
            with_unit("read-timeout", parse_duration, SECONDS_MIN),
        ],
        ["prefix", None, _DEFAULTS.prefix.decode(), "The proxy puts this prefix before every key."],
        [
            "meta-prefix",
            None,
            _DEFAULTS.meta_prefix.decode(),
            "The prefix of the proxy's own records, such as sessions and flags.",
        ],
        [
            "datacenter",
            None,
            _DEFAULTS.datacenter,
            "The name that the proxy reports, and accepts in ?dc.",
            _datacenter,
        ],
        ["token-file", None, None, "A file with the token for clients.", read_path],
        [
            "allowed-hosts",
            None,
            None,
            "Host names, comma-separated, by which clients may call a proxy that has neither TLS "
            "nor a token.",
            _host_names,
        ],
        *limit_parameters(ApiLimits),
        *limit_parameters(Limits),
    ]
    optFlags: ClassVar[list[list[Any]]] = [
        *ProxyOptions.optFlags,
        [
            "clean-paths",
            None,
            "Redirect a//b and a/./b to a/b, as Consul does. Without it, they are different keys.",
        ],
        [
            "always-write",
            None,
            "Raise a key's index and wake its blocking queries also when a write changes nothing.",
        ],
    ]

    config: ServerConfig
    settings: Settings
    tls: ServerTls | None

    def configure(self) -> None:
        super().configure()
        for option in ("value-bytes-max", "listing-bytes-max"):  # base64 and JSON add to them
            if self["held-bytes-max"] < 4 * self[option]:
                raise ConfigurationError(f"--held-bytes-max must be at least 4 times --{option}")
        prefixes = self.as_bytes("prefix"), self.as_bytes("meta-prefix")
        Layout(*prefixes)  # refuses bad ones
        read_seconds = self["read-timeout"] or (
            self["timeout"] if self.is_given("timeout") else _DEFAULTS.read_timeout_seconds
        )
        self.settings = Settings(
            str(self.listen),
            *prefixes,
            self["timeout"],
            datacenter=self["datacenter"],
            clean_paths=bool(self["clean-paths"]),
            always_write=bool(self["always-write"]),
            read_timeout_seconds=read_seconds,
            **limit_values(ApiLimits, self),
        )
        self.config = ServerConfig(
            self.listen,
            max(self["timeout"], read_seconds),
            self.secret,
            self["allowed-hosts"] or (),
            Limits(**limit_values(Limits, self)),
            self.http,
        )
        self.tls = self.read_tls(
            prefixes, lambda why: bytes(Refused(403, f"Permission denied: {why}"))
        )


def makeService(options: Options) -> Program:
    """Return the service that twistd runs. twistd finds this function by its name."""

    def server(reactor: Any, client: Client) -> Server:
        api = Api(reactor, client, options.settings)
        return Server(reactor, options.config, client, api, options.tls)

    return proxy_program(options, server)
