"""The settings of the API."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Settings:
    """:ivar address: at which clients reach the proxy.
    :ivar timeout_seconds: that of the client, and of writes. Patroni gives a request 3.3 s.
    :ivar read_timeout_seconds: Vault seals itself if one read of a lease fails. Consul waits 7 s
        for a leader, and the client may shed a queued request after half of its time.
    """

    address: str = "127.0.0.1:8500"
    prefix: bytes = b""
    meta_prefix: bytes = b"kvhttp:"
    timeout_seconds: float = 3.0
    value_bytes_max: int = 512 << 10
    operations_max: int = 128
    listing_bytes_max: int = 16 << 20
    waiters_max: int = 8192
    datacenter: str = "dc1"
    clean_paths: bool = False
    always_write: bool = False
    read_timeout_seconds: float = 14.0
