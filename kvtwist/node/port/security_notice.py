"""The warning about an open port or an expiring certificate, for the log and for status."""

from __future__ import annotations

from kvtwist.core.certificate_expiry import WARNING_DAYS
from kvtwist.node.config import NodeConfig
from kvtwist.wire.tls import Tls


def security_notice(config: NodeConfig, tls: Tls | None, now_seconds: float) -> str:
    """What people should know about the security of this node; empty if there is nothing."""
    name, listen = config.name, config.listen
    if tls is None:
        if listen.is_loopback:
            return ""
        return (
            f"INSECURE: every program that reaches {name} at {listen} can read, change and "
            "delete all data"
        )
    days = (tls.credentials().own.end_seconds - now_seconds) / 86_400
    if days > WARNING_DAYS:
        return ""
    ends = f"expires in {days:.0f} days" if days > 0 else "has expired"
    return (
        f"the certificate of {name} {ends}: make a new one with 'kvcli cert node {name} "
        "--force', and replace the file"
    )
