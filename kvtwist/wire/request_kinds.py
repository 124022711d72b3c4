"""Says which requests go first under overload, what they cost, and which must keep their order.

Nodes and clients use the same rules.
"""

from __future__ import annotations

from typing import Final

from kvtwist.core.state.cleanup import QUEUE_MARK, is_job_step
from kvtwist.core.state.operations import Put
from kvtwist.wire.amp.codec import Values

BYTES_PER_WEIGHT: Final = 2048
"""So many bytes of values cost a cluster about as much as one more write."""
SCAN_WEIGHT: Final = 8
READS_PER_WEIGHT: Final = 4
TRANSACTION_WEIGHT: Final = 8
JOB_WEIGHT: Final = 16
"""A new job is charged for its search, its claim and its end. Otherwise an overloaded node would
accept jobs faster than workers can finish them."""


def is_urgent(name: bytes, arguments: Values) -> bool:
    """Whether a request continues earlier work, by its shape.

    It renews or releases a lock, lease or hold; it finds, claims or ends a job; or it completes a
    call for many keys. Nodes that each chose other calls would complete none of those.
    """
    if arguments.get("is_continued"):
        return True
    if name == b"ObserveKeys":
        return bool(arguments.get("release"))
    if name == b"ScanMany":
        return bool(arguments.get("passes_locks")) and QUEUE_MARK in arguments["start"]
    if "operations" in arguments:
        return is_job_step(arguments["conditions"], arguments["operations"])
    return name in (b"Touch", b"Delete") and bool(arguments.get("version"))


def keys_of(arguments: Values) -> set[bytes]:
    """Return the keys that a request names. Requests with a common key keep their order."""
    if "operations" in arguments:
        return {each.key for each in (*arguments["conditions"], *arguments["operations"])}
    return {*(arguments.get("keys") or ())} | ({arguments["key"]} if "key" in arguments else set())


def is_transaction(arguments: Values) -> bool:
    return "fails_early" in arguments  # no other command has it


def estimate_weight(arguments: Values) -> int:
    """Estimate the work that a request causes, in small puts."""
    if (operations := arguments.get("operations")) is not None:
        weight = (TRANSACTION_WEIGHT if is_transaction(arguments) else 1) + len(operations) // 2
        return weight + JOB_WEIGHT * _adds_job(arguments)
    if "keys" in arguments:
        is_write = "request_ids" in arguments
        return 1 + len(arguments["keys"]) // (1 if is_write else READS_PER_WEIGHT)
    return 1 if "key" in arguments else SCAN_WEIGHT


def _adds_job(arguments: Values) -> bool:
    for each in arguments["operations"]:
        if QUEUE_MARK in each.key and b"}:data:" in each.key and isinstance(each, Put):
            return True
    return False
