"""The limits of one connection. They hold whatever the peer does."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from kvtwist.wire.amp.boxes import BoxLimits


@dataclass(frozen=True, slots=True)
class ConnectionLimits:
    """Limits of one connection.

    :ivar boxes: the size of a box.
    :ivar requests_in_flight_max: the number of requests without an answer. The next request fails
        with `Overloaded`.
    :ivar request_bytes_in_flight_max: the total size of these requests. A single request may be
        larger.
    :ivar parked_requests_max: the number of requests that wait for a later event. They do not count
        as requests in flight.
    :ivar answer_bytes_unread_max: the total size of answers that the peer has not read, without the
        large answer that is being sent. Beyond it, the connection is closed. While the peer does
        not read its answers, this end does not read its requests.
    :ivar tell_bytes_unsent_max: the total size of commands without an answer that wait for the peer
        to read. Beyond it, such commands are not sent. Boxes of more than 1 MiB are counted
        separately, and a single one may be larger.
    :ivar idle_seconds_max: the connection is closed if the peer does nothing for this time.
    :ivar box_bytes_per_second_min: the connection is closed if the peer sends a box more slowly.

    Higher limits on counts and bytes let one peer occupy more memory. Lower ones refuse or drop
    peers that only send bursts. Likewise, more lenient limits on time keep dead connections for
    longer, and stricter ones drop peers that are only quiet or slow.
    """

    boxes: BoxLimits = field(default_factory=lambda: BoxLimits.for_values_of(16 << 20))
    requests_in_flight_max: int = 1024
    request_bytes_in_flight_max: int = 64 << 20
    parked_requests_max: int = 1024
    answer_bytes_unread_max: int = 32 << 20
    tell_bytes_unsent_max: int = 4 << 20
    idle_seconds_max: int = 600
    box_bytes_per_second_min: int = 1024


DEFAULT_LIMITS: Final = ConnectionLimits()

VALUE_BYTES_MAX_MAX: Final = 256 << 20
"""The largest possible setting of ``value_bytes_max``. Clients read values of this size. With a
lower value, stored values could become unreadable."""

MEMBER_BOXES: Final = BoxLimits.for_values_of(VALUE_BYTES_MAX_MAX)
"""Limits for boxes from other members, whatever the node's own settings are.

An entry that a leader has accepted stays in the log. A follower that refuses it can never
continue."""
