"""What has happened on a node, as data.

`kvtwist.core.timeline` makes sentences of events. The log, ``kvcli events`` and the page show
these.

Each kind of event has its own fields. Members are names, and partitions are numbers. The meta group
has no events.

``started``
    The node belongs to its cluster. ``version``: of kvtwist; ``how``: "founded" the cluster,
    "joined" it later, or is "back". A node in memory is "empty" after each later start.
    ``rolled_back`` is true if it has joined because its data directory was an old copy.
``stopping``
    The node was asked to stop.
``silent``
    The node gets no messages from ``member``. In a cluster in memory: it has no connection to it.
``alive``
    ``member`` is not silent any more, after ``seconds``.
``suspect``
    ``member`` answers no ping, according to the ``accusers``: see `kvtwist.core.swim`.
``dead``
    ``member``, which was suspect, has not refuted that in time. ``accusers``: as for "suspect".
``contradicted``
    ``member``, which was suspect or dead, says that it is alive.
``role``
    A replica of ``partition`` has a new ``role`` in ``term``: "leader", "candidate" or "follower".
    ``cause``: see `kvtwist.core.raft.Cause`. ``votes``: for a new leader, the members that voted
    for it, itself included. Others have no ``votes``. A pre-candidate counts as a follower.
``hand_over``
    The node leads ``partition``, and asks another member, ``to``, to lead it. The ``cause`` is
    "owner" (this member is back), "stopping", "disk" (the node cannot write), "slow" (its disk is
    slow), "starved" (of CPU time), "link" (its link is slow), "replay" (it has yet to apply what it
    missed), "unreadable" (it cannot read a snapshot) or "move" (its own replica must go).
``membership``
    The node leads ``partition``, and changes its replicas. The ``change`` is "add" (``member`` gets
    a copy), "promote" (it has the copy, and votes) or "remove".
``replica_stopped``
    The replica of ``partition`` has stopped, for this ``reason``.
``snapshot``
    The node has sent a snapshot of ``partition`` ``to`` a member. It had so many ``bytes``, and
    took so many ``seconds``. The ``result`` is "done", or says why it failed.
``layout``
    A switch of the Raft groups has ended on the node, ``seconds`` after writes began to pause.
    Unless it ``has_switched``, it was cancelled. ``groups`` is the layout now: "each" or "one".
``disk``
    The ``condition`` is "full" or "failed", with a ``reason``. "open" means that there is free
    space again.
``disk_space``
    Whether the free space ``is_low``: under the node's reserve.
``disk_speed``
    The node's syncs take ``sync_ms``. If it ``is_slow``, it gives up leadership; otherwise it takes
    it again. If its reads are the cause, ``record_us`` is the time for each record. If one of them
    does not end, ``open_read_ms`` is its age.
``link_speed``
    If the node's link ``is_slow``, it gives up leadership, because its commits wait for a round
    trip of ``round_trip_ms``. Otherwise it takes it again.
``cpu_share``
    The node gets a ``share`` of a core, in thousandths. If it ``is_starved``, it gives up
    leadership; otherwise it takes it again.
``refused``
    The node has refused ``count`` requests or connections in the last second, because of one
    ``limit``, such as "connections_max".
``dropped``
    The node has dropped ``count`` messages or connections in the last second, for one ``reason``.
``security``
    ``who``, the holder of a certificate or an IP address, has caused this ``count`` times in the
    last second. ``what``: "refused" (a connection, because of its certificate), "forbidden" (a
    request) or "asked" (for a change of the cluster, or a backup). ``detail`` names no key. Clients
    without the rights of an admin get these events without kind and fields.
``prefix_delete``
    ``who`` at ``address`` deletes the keys with a ``prefix``. The ``stage`` is "began", "ended"
    (after so many ``keys``) or "more" (it began, and further ones of this minute get no event).
    Only admins get these events, as for "security".
``backup``
    A backup of ``keys`` keys is complete.
``missed``
    The node does not have the ``count`` events before the next one any more.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

FOR_ADMINS: Final = ("security", "prefix_delete")

_NUMBER: Final = (int, float)
_FIELDS: Final[Mapping[str, Mapping[str, type | tuple[type, ...]]]] = {
    "started": {"how": str},
    "silent": {"member": str},
    "alive": {"member": str, "seconds": _NUMBER},
    "suspect": {"member": str, "accusers": list},
    "dead": {"member": str, "accusers": list},
    "contradicted": {"member": str},
    "role": {"partition": int, "role": str, "term": int, "cause": str},
    "hand_over": {"partition": int, "to": str, "cause": str},
    "membership": {"partition": int, "change": str, "member": str},
    "replica_stopped": {"partition": int, "reason": str},
    "snapshot": {"partition": int, "to": str, "bytes": int, "seconds": _NUMBER, "result": str},
    "layout": {"groups": str, "has_switched": bool, "seconds": _NUMBER},
    "disk": {"condition": str},
    "disk_space": {"is_low": bool},
    "disk_speed": {"is_slow": bool, "sync_ms": int},
    "link_speed": {"is_slow": bool, "round_trip_ms": int},
    "cpu_share": {"is_starved": bool, "share": int},
    "refused": {"limit": str, "count": int},
    "dropped": {"reason": str, "count": int},
    "security": {"what": str, "who": str, "detail": str, "count": int},
    "prefix_delete": {"who": str, "address": str, "prefix": str, "stage": str, "keys": int},
    "backup": {"keys": int},
    "missed": {"count": int},
}
"""The fields on which programs rely."""

CPU: Final = "cpu"
DISK: Final = "disk"
OVERLOAD_REASONS: Final = {CPU: "for lack of CPU time", DISK: "because disk reads cannot keep up"}
"""Why an overloaded node refuses requests, by the ``limit`` of its ``refused`` events."""


class Event(NamedTuple):
    """An event.

    :ivar number: counts up from 1 on each start of the node.
    :ivar at_seconds: on the clock of the program that has the event. A node sends its age.
    :ivar node: the node on which it happened.
    :ivar fields: JSON values.
    """

    number: int
    at_seconds: float
    node: str
    kind: str
    fields: Mapping[str, Any]


def is_complete(kind: str, fields: Mapping[str, Any]) -> bool:
    """Whether an event of another node has the fields of its kind. Another release may have changed
    them, or the node may have a bug."""
    needed = _FIELDS.get(kind, {})
    if not all(isinstance(fields.get(name), type) for name, type in needed.items()):
        return False
    if kind == "role" and fields["role"] == "leader":
        return _are_names(fields.get("votes"))
    return _are_names(fields.get("accusers", []))


def _are_names(value: object) -> bool:
    return isinstance(value, list) and all(isinstance(each, str) for each in value)
