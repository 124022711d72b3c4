"""``twistd kvredis``: the command line of the proxy, and its process."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from typing import Any, ClassVar, Final

from kvtwist.startup import importing

with importing():
    from kvtwist.client import Client
    from kvtwist.core.address import parse_address, parse_addresses
    from kvtwist.core.units import parse_duration
    from kvtwist.daemon.option_values import (
        CONFIG_PARAMETER,
        LOG_PARAMETER,
        SECONDS_MIN,
        limit_parameters,
        limit_values,
        read_path,
        whole_number,
        with_unit,
    )
    from kvtwist.daemon.options import ProgramOptions
    from kvtwist.daemon.program import Program, prepared_reactor
    from kvtwist.errors import ConfigurationError
    from kvtwist.redis.commands.arguments import Databases
    from kvtwist.redis.config import DEFAULT_PORT, Limits, ProxyConfig, check_lua
    from kvtwist.redis.security import ServerTls, read_password
    from kvtwist.redis.server import Proxy

DATABASES_MAX: Final = 1024
PREFIX_BYTES_MAX: Final = 256

_DEFAULTS: Final = ProxyConfig(parse_address(f":{DEFAULT_PORT}"))


class Options(ProgramOptions):
    """The command line of ``twistd kvredis``."""

    program = "kvredis"
    explanation = """
Starts a stateless proxy through which Redis clients use a kvtwist cluster:

    twistd -n kvredis --addr=:6379 --peers=:8001,:8002,:8003
    redis-cli set user:42 alice

An address is HOST:PORT, [IPV6]:PORT, or :PORT for this machine only. Where other machines reach
the proxy, it needs --tls-cert, and --password-file or --tls-client-ca. See docs/redis.md.

Each option can also come from the environment (KVREDIS_ADDR=:6379) or from --config
(addr = ":6379"). Flags win over the environment, and that over the file.
"""
    optParameters: ClassVar[list[list[Any]]] = [
        CONFIG_PARAMETER,
        ["addr", None, f":{DEFAULT_PORT}", "The address on which the proxy listens."],
        ["peers", None, None, "Some nodes, comma-separated. [default: KVTWIST_PEERS]"],
        [
            "cert",
            None,
            None,
            "The proxy's certificate for the nodes, from 'kvcli cert client'. It limits the keys "
            "of all Redis clients. [default: KVTWIST_CERT]",
            read_path,
        ],
        [
            "prefix",
            None,
            _DEFAULTS.databases.prefix.decode(),
            "Key K of database N is stored as PREFIX, N, a colon and K.",
        ],
        [
            "databases",
            None,
            _DEFAULTS.databases.total,
            "The number of databases.",
            whole_number("databases", 1),
        ],
        [
            "timeout",
            None,
            _DEFAULTS.timeout_seconds,
            "How long a command may take. Keep it below the timeout of the Redis clients, which "
            "would send the command again.",
            with_unit("timeout", parse_duration, SECONDS_MIN),
        ],
        ["password-file", None, None, "A file with the password for Redis clients.", read_path],
        [
            "tls-cert",
            None,
            None,
            "A PEM file with a private key and its certificate chain. Then Redis clients need TLS.",
            read_path,
        ],
        [
            "tls-client-ca",
            None,
            None,
            "A PEM file with CAs. Then each Redis client needs a certificate from one of them.",
            read_path,
        ],
        LOG_PARAMETER,
        *limit_parameters(Limits),
    ]
    optFlags: ClassVar[list[list[Any]]] = [
        [
            "insecure",
            None,
            "Serve other machines without TLS or without a password, and reach nodes on other "
            "machines without --cert.",
        ]
    ]
    checks: ClassVar[Mapping[str, Callable[[str], object]]] = {
        "addr": parse_address,
        "peers": parse_addresses,
    }
    refuses_unknown_variables = False  # 0.2.0 ran beside any variable with this prefix

    config: ProxyConfig
    tls: ServerTls | None

    def configure(self) -> None:
        """Check the options together, and read the files that they name."""
        password_file, tls_cert = self["password-file"], self["tls-cert"]
        if self["databases"] > DATABASES_MAX:
            raise ConfigurationError(f"--databases is at most {DATABASES_MAX}")
        if self["peers"] is None and "KVTWIST_PEERS" not in os.environ:
            raise ConfigurationError("name some nodes with --peers=HOST:PORT,...")
        if self["tls-client-ca"] is not None and tls_cert is None:
            raise ConfigurationError("--tls-client-ca needs --tls-cert")
        self.config = config = ProxyConfig(
            parse_address(self["addr"]),
            Databases(_checked_prefix(self["prefix"]), self["databases"]),
            self["timeout"],
            None if password_file is None else read_password(password_file),
            Limits(**limit_values(Limits, self)),
        )
        if config.limits.held_bytes_max < config.limits.request_bytes_max:
            raise ConfigurationError("--held-bytes-max must be at least --request-bytes-max")
        is_guarded = tls_cert is not None and (password_file or self["tls-client-ca"]) is not None
        if not (config.listen.is_loopback or is_guarded or self["insecure"]):
            raise ConfigurationError(
                f"other machines can reach --addr={self['addr']}: add --tls-cert, and "
                "--password-file or --tls-client-ca; or --insecure"
            )
        prefix = config.databases.prefix
        self.tls = None if tls_cert is None else ServerTls(tls_cert, self["tls-client-ca"], prefix)
        self.name_files(str(config.listen.port))


def _checked_prefix(text: str) -> bytes:
    """With a digit at its end, database 0 of ``app1`` would be database 10 of ``app``."""
    try:
        prefix = os.fsencode(text)
    except UnicodeEncodeError:  # from the file, under another locale
        prefix = text.encode()
    if not prefix or prefix[-1:].isdigit() or len(prefix) > PREFIX_BYTES_MAX:
        raise ConfigurationError(
            f"--prefix has 1 to {PREFIX_BYTES_MAX} bytes and ends with no digit, such as shop:"
        )
    return prefix


def makeService(options: Options) -> Program:
    """Return the service that twistd runs. twistd finds this function by its name."""
    reactor = prepared_reactor(options)
    return Program(
        options.program,
        lambda: _proxy(reactor, options),
        options.pidfile,
        options.is_daemon,
        options.log_observer(),
    )


def _proxy(reactor: Any, options: Options) -> Proxy:
    check_lua()
    cert = options["cert"] or os.environ.get("KVTWIST_CERT")
    client = Client(
        reactor,
        options["peers"],
        timeout_seconds=options.config.timeout_seconds,
        cert=cert,
        insecure=bool(options["insecure"]) and not cert,
    )
    return Proxy(reactor, options.config, client, options.tls)
