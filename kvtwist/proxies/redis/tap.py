"""``twistd kvredis``: the command line of the proxy, and its process."""

from __future__ import annotations

from typing import Any, ClassVar, Final

from kvtwist.runtime.startup import importing

with importing():
    from kvtwist.client import Client
    from kvtwist.core.address import parse_address
    from kvtwist.daemon.option_values import (
        limit_parameters,
        limit_values,
        read_path,
        whole_number,
    )
    from kvtwist.daemon.program import Program
    from kvtwist.errors import ConfigurationError
    from kvtwist.proxies.common.options import ProxyOptions, proxy_program, shared_parameters
    from kvtwist.proxies.common.security import ServerTls
    from kvtwist.proxies.redis.commands.arguments import Databases
    from kvtwist.proxies.redis.config import DEFAULT_PORT, Limits, ProxyConfig, check_lua
    from kvtwist.proxies.redis.server import Proxy

DATABASES_MAX: Final = 1024
PREFIX_BYTES_MAX: Final = 256

_DEFAULTS: Final = ProxyConfig(parse_address(f":{DEFAULT_PORT}"))


class Options(ProxyOptions):
    """The command line of ``twistd kvredis``."""

    program = "kvredis"
    secret_option = "password-file"
    explanation = """
Starts a stateless proxy through which Redis clients use a kvtwist cluster:

    twistd -n kvredis --addr=:6379 --peers=:8001,:8002,:8003
    redis-cli set user:42 alice

An address is HOST:PORT, [IPV6]:PORT, or :PORT for this machine only. Where other machines reach
the proxy, it needs --tls-cert, and --password-file or --tls-client-ca.
See docs/operations/proxies.md.

Each option can also come from the environment (KVREDIS_ADDR=:6379) or from --config
(addr = ":6379"). Flags win over the environment, and that over the file.
"""
    optParameters: ClassVar[list[list[Any]]] = [
        *shared_parameters(DEFAULT_PORT, _DEFAULTS.timeout_seconds),
        [
            "prefix",
            None,
            _DEFAULTS.databases.prefix.decode(),
            "The prefix of all keys. By default, foo in database 0 is stored as redis:0:foo.",
        ],
        [
            "databases",
            None,
            _DEFAULTS.databases.total,
            "The number of databases.",
            whole_number("databases", 1),
        ],
        ["password-file", None, None, "A file with the password for Redis clients.", read_path],
        *limit_parameters(Limits),
    ]
    refuses_unknown_variables = False

    config: ProxyConfig
    tls: ServerTls | None

    def configure(self) -> None:
        super().configure()
        if self["databases"] > DATABASES_MAX:
            raise ConfigurationError(f"--databases is at most {DATABASES_MAX}")
        self.config = config = ProxyConfig(
            self.listen,
            Databases(_checked_prefix(self.as_bytes("prefix")), self["databases"]),
            self["timeout"],
            self.secret,
            Limits(**limit_values(Limits, self)),
            self.http,
        )
        if config.limits.held_bytes_max < config.limits.request_bytes_max:
            raise ConfigurationError("--held-bytes-max must be at least --request-bytes-max")
        self.tls = self.read_tls(
            [config.databases.prefix], lambda why: f"-NOPERM {why}\r\n".encode()
        )


def _checked_prefix(prefix: bytes) -> bytes:
    """With a digit at its end, database 0 of ``app1`` would be database 10 of ``app``."""
    if not prefix or prefix[-1:].isdigit() or len(prefix) > PREFIX_BYTES_MAX:
        raise ConfigurationError(
            f"--prefix has 1 to {PREFIX_BYTES_MAX} bytes and ends with no digit, such as shop:"
        )
    return prefix


def makeService(options: Options) -> Program:
    """Return the service that twistd runs. twistd finds this function by its name."""

    def proxy(reactor: Any, client: Client) -> Proxy:
        check_lua()
        return Proxy(reactor, options.config, client, options.tls)

    return proxy_program(options, proxy)
