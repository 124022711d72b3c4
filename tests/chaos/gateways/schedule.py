"""Draws a schedule with two tracks, which overlap: faults of gateways, and faults of servers."""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum
from random import Random

from tests.chaos import schedule
from tests.chaos.schedule import Fault, Kind, Schedule


class ServerKind(Enum):
    """The faults of the database. `tests.chaos.gateways.servers` has a method for each."""

    KILL_ETCD_LEADER = "kill -9 of etcd's leader"
    KILL_ETCD_FOLLOWER = "kill -9 of a follower of etcd"
    KILL_ETCD = "kill -9 of all members of etcd"
    FREEZE_ETCD_LEADER = "SIGSTOP of etcd's leader"
    FREEZE_ETCD_FOLLOWER = "SIGSTOP of a follower of etcd"
    KILL_PRIMARY = "kill -9 of the primary"
    KILL_STANDBY = "kill -9 of the standby"
    KILL_BOTH = "kill -9 of the standby, and then of the primary"
    FREEZE_PRIMARY = "SIGSTOP of the primary"
    FREEZE_STANDBY = "SIGSTOP of the standby"
    PAUSE_REPLAY = "the standby confirms commits, but does not apply them"
    SLOW_COMMITS = "some commits are slow"
    PROMOTE = "promotion of the standby"
    PROMOTE_BEHIND = "promotion of a standby that was down"
    PROMOTE_AFTER_RESTART = "promotion of a standby that was down while the primary restarted"
    KILL_POOLER = "kill -9 of PgBouncer"
    FREEZE_POOLER = "SIGSTOP of PgBouncer"


_GATEWAYS = (Kind.KILL, Kind.KILL_ALL, Kind.FREEZE, Kind.RESTART)
_ETCD = tuple(kind for kind in ServerKind if "ETCD" in kind.name)
_POOLER = (ServerKind.KILL_POOLER, ServerKind.FREEZE_POOLER)
_POSTGRESQL = tuple(kind for kind in ServerKind if kind not in (*_ETCD, *_POOLER))
KINDS: dict[str, tuple[Enum, ...]] = {
    "etcd": (*_GATEWAYS, *_ETCD),
    "postgresql": (*_GATEWAYS, *_POSTGRESQL),
    "pgbouncer": (*_GATEWAYS, *_POSTGRESQL, *_POOLER),
}
"""The faults of each ``--engine``."""

_SECONDS = (0.5, 5.0)
"""Some are longer than the time after which a gateway gives up a silent connection."""
_RECOVERY_SECONDS = 1.5
_CALM_SECONDS = (1.0, 3.0)


def draw(seed: int, seconds: float, gateways: int, kinds: Sequence[Enum]) -> Schedule:
    """Return the faults of a run. The kinds of each track come in shuffled rounds."""
    of_gateways = [kind for kind in Kind if kind in kinds]
    faults = [*schedule.draw(seed, seconds, gateways, 1, has_network=False, kinds=of_gateways)]
    of_servers = [kind for kind in ServerKind if kind in kinds]
    random, at = Random(f"servers {seed}"), 0.0
    bag: list[ServerKind] = []
    while of_servers:
        bag = bag or random.sample(of_servers, len(of_servers))
        fault = Fault(at + random.uniform(*_CALM_SECONDS), bag.pop(), random.uniform(*_SECONDS))
        at = fault.at_seconds + fault.seconds + _RECOVERY_SECONDS
        if at > seconds:
            break
        faults.append(fault)
    return tuple(sorted(faults, key=lambda fault: fault.at_seconds))
