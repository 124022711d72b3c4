"""The options that every proxy has, and the process that follows from them."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, ClassVar

from kvtwist.client import Client
from kvtwist.core.address import Address, parse_address, parse_addresses
from kvtwist.core.cluster.cluster_ids import parse_cluster_id
from kvtwist.core.units import parse_duration
from kvtwist.daemon.option_values import (
    CONFIG_PARAMETER,
    LOG_PARAMETER,
    SECONDS_MIN,
    read_path,
    with_unit,
)
from kvtwist.daemon.options import ProgramOptions
from kvtwist.daemon.program import Program, prepared_reactor
from kvtwist.errors import ConfigurationError
from kvtwist.proxies.common.security import ServerTls, read_secret
from kvtwist.proxies.common.service import ProxyService
from kvtwist.wire.tls import Tls


def shared_parameters(port: int, timeout_seconds: float) -> list[list[Any]]:
    """The arguments are defaults."""
    return [
        CONFIG_PARAMETER,
        ["addr", None, f":{port}", "The address on which the proxy listens."],
        ["peers", None, None, "Some nodes, comma-separated. [default: KVTWIST_PEERS]"],
        [
            "cluster-id",
            None,
            None,
            "Use only the cluster with this id, which 'kvcli status' shows. "
            "[default: KVTWIST_CLUSTER_ID]",
        ],
        [
            "cert",
            None,
            None,
            "The proxy's certificate for the nodes, from 'kvcli cert client'. The proxy's clients "
            "can use only the keys that it allows. [default: KVTWIST_CERT]",
            read_path,
        ],
        [
            "timeout",
            None,
            timeout_seconds,
            "How long a request may take. Keep it below the timeout of the clients, or they may "
            "resend a request that is still running.",
            with_unit("timeout", parse_duration, SECONDS_MIN),
        ],
        [
            "tls-cert",
            None,
            None,
            "A PEM file with a private key and its certificate chain. Then clients need TLS.",
            read_path,
        ],
        [
            "tls-client-ca",
            None,
            None,
            "A PEM file with CAs. Then each client needs a certificate from one of them.",
            read_path,
        ],
        [
            "http",
            None,
            None,
            "The address for /health/live, /health/ready and /metrics. [default: none]",
        ],
        LOG_PARAMETER,
    ]


class ProxyOptions(ProgramOptions):
    """:cvar secret_option: names the file with the password or token."""

    secret_option: ClassVar[str]
    optFlags: ClassVar[list[list[Any]]] = [
        [
            "insecure",
            None,
            "Allow clients without a login even with --cert, and clients on other machines even "
            "without TLS or a login. Also allow nodes on other machines even without --cert.",
        ]
    ]
    checks: ClassVar[Mapping[str, Callable[[str], object]]] = {
        "addr": parse_address,
        "http": parse_address,
        "peers": parse_addresses,
        "cluster-id": parse_cluster_id,
    }

    listen: Address
    http: Address | None
    secret: bytes | None
    cert: Path | str | None

    def configure(self) -> None:
        """Check the options together, and read the files that they name."""
        option, path = f"--{self.secret_option}", self[self.secret_option]
        if self["peers"] is None and "KVTWIST_PEERS" not in os.environ:
            raise ConfigurationError("name some nodes with --peers=HOST:PORT,...")
        if self["tls-client-ca"] is not None and self["tls-cert"] is None:
            raise ConfigurationError("--tls-client-ca needs --tls-cert")
        self.listen = parse_address(self["addr"])
        self.http = None if self["http"] is None else parse_address(self["http"])
        if self.http == self.listen:
            raise ConfigurationError(
                "--http is for health and metrics: give it another port than --addr"
            )
        self.secret = None if path is None else read_secret(option, path)
        has_login = (path or self["tls-client-ca"]) is not None
        is_guarded = has_login and self["tls-cert"] is not None
        if not (self.listen.is_loopback or is_guarded or self["insecure"]):
            raise ConfigurationError(
                f"other machines can reach --addr={self['addr']}: add --tls-cert, and "
                f"{option} or --tls-client-ca; or --insecure"
            )
        self.cert = self["cert"] or os.environ.get("KVTWIST_CERT")
        if self.cert and not (has_login or self["insecure"]):
            source = "--cert" if self["cert"] else "KVTWIST_CERT"
            raise ConfigurationError(
                f"every user of this machine would get the rights of {source} through this proxy: "
                f"add {option}, or --tls-cert and --tls-client-ca; or --insecure"
            )
        self.name_files(str(self.listen.port))

    def read_tls(
        self, prefixes: Sequence[bytes], refusal: Callable[[str], bytes]
    ) -> ServerTls | None:
        """The arguments are those of `ServerTls`."""
        if self["tls-cert"] is None:
            return None
        return ServerTls(self["tls-cert"], self["tls-client-ca"], prefixes, refusal)

    def as_bytes(self, option: str) -> bytes:
        text: str = self[option]
        try:
            return os.fsencode(text)
        except UnicodeEncodeError:  # from the file, under another locale
            return text.encode()


def proxy_program(options: ProxyOptions, make: Callable[[Any, Client], ProxyService]) -> Program:
    """:param make: gets the reactor, and a client of the cluster."""
    reactor = prepared_reactor(options)

    def proxy() -> ProxyService:
        cert = options.cert
        client = Client(
            reactor,
            options["peers"],
            timeout_seconds=options["timeout"],
            cert=cert,
            insecure=bool(options["insecure"]) and not cert,
            cluster_id=options["cluster-id"],
        )
        service = make(reactor, client)
        service.cert = Tls(Path(cert)) if cert else None
        return service

    return Program(
        options.program, proxy, options.pidfile, options.is_daemon, options.log_observer()
    )
