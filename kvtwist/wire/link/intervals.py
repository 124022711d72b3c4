"""How often a link pings and dials, and how long it waits."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class LinkTimes:
    """The intervals and timeouts of a link.

    The delay before the next attempt starts at ``reconnect_min_seconds``. It grows by half each
    time, up to ``reconnect_max_seconds``, with jitter. Twisted's default maximum is a minute, which
    is too long after a failover (T9).

    A peer is dead if it sends nothing while ``pings_unheard_max`` pings are sent. TCP would need
    minutes to notice (T8). The link counts pings and not seconds, because a change of the wall
    clock must not make all peers look dead (T1). Nodes send their `Gossip` with these pings.

    Shorter timeouts, or fewer unheard pings, give up on peers that are only distant or busy; higher
    values notice a dead peer later. Shorter delays and intervals cost both ends more CPU time;
    longer ones notice a failure or a return later.
    """

    connect_timeout_seconds: float = 1.0
    hello_timeout_seconds: float = 1.0
    reconnect_min_seconds: float = 0.05
    reconnect_max_seconds: float = 1.0
    ping_interval_seconds: float = 1.0
    pings_unheard_max: int = 4
    hello_retry_factor: float = 1.0
    """After a `Hello` or the first connect has timed out, the next gets so many times as long."""


DEFAULT_TIMES = LinkTimes()
