"""Says which requests go first under overload, and which must keep their order.

Nodes and clients use the same rules.
"""

from __future__ import annotations

from kvtwist.core.state.cleanup import is_job_step
from kvtwist.wire.amp.codec import Values


def is_urgent(name: bytes, arguments: Values) -> bool:
    """Whether a request looks like the renewal or the release of a lock, lease, claim or hold."""
    if name == b"ObserveKeys":
        return bool(arguments.get("release"))
    if "operations" in arguments:
        return is_job_step(arguments["conditions"], arguments["operations"])
    return name in (b"Touch", b"Delete") and bool(arguments.get("version"))


def keys_of(arguments: Values) -> set[bytes]:
    """Return the keys that a request names. Requests with a common key keep their order."""
    if "operations" in arguments:
        return {each.key for each in (*arguments["conditions"], *arguments["operations"])}
    return {*(arguments.get("keys") or ())} | ({arguments["key"]} if "key" in arguments else set())
