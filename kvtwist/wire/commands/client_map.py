"""Commands with which clients learn of the cluster."""

from __future__ import annotations

from typing import ClassVar

from twisted.protocols import amp

from kvtwist.errors import (
    Unavailable,
)
from kvtwist.wire.amp.arguments import Int64, Natural, Numbers, Rows
from kvtwist.wire.commands.common import (
    ANY_ERRORS,
    MEMBER,
    SETTINGS,
    Errors,
    Pairs,
    error_codes,
)


class DescribeTopology(amp.Command):
    """Ask for the members of the cluster, and for the replicas and the leader of each partition.

    * ``placement``: row *p* lists the members that hold partition *p*, the owner first. Each number
      is an index into ``members``. A row that is shorter than the others repeats its last member.
    * ``leaders``: the leader of each partition, as far as the node knows. The number is an index
      into ``members`` plus 1, or 0 if the node knows no leader.
    * ``replicas``: how many replicas people want of each partition.
    * ``preferred``: the setting ``leaders``, unless it is ``spread``.
    * ``groups`` (optional): the setting of that name, if people have set it.
    * ``is_shared`` (optional): all partitions are in one Raft group, so all rows are equal.
    * ``is_stuck`` (optional): writes have paused for seconds, because a switch of the layout does
      not end.
    * ``replicas_in_force``: how many each partition should have now. It is lower while there are
      too few members.
    * ``states``: for each member ``joining``, ``active``, ``lost`` or ``leaving``.
    * ``zones``: for each member its zone; empty if it has none.
    * ``suspects`` (optional): the names of the members that are suspect or dead.
    * ``is_paused``: whether no replica may be moved or repaired.
    * ``engine`` (optional): a gateway names the external engine that has its data.
    * ``reserves_versions`` (optional): if a batch checks the version of an existing key, and puts
      that key *n* times, this gateway raises the version by at least *n*.
    """

    arguments: ClassVar[Pairs] = []
    response: ClassVar[Pairs] = [
        (b"cluster_id", amp.Unicode()),
        (b"epoch", Natural()),
        *SETTINGS,
        (b"members", amp.AmpList(MEMBER)),
        (b"placement", Rows()),
        (b"leaders", Numbers(optional=True)),
        (b"replicas_in_force", Natural()),
        (b"preferred", amp.Unicode(optional=True)),
        (b"groups", amp.Unicode(optional=True)),
        (b"is_shared", amp.Boolean(optional=True)),
        (b"is_stuck", amp.Boolean(optional=True)),
        (b"states", amp.ListOf(amp.Unicode())),
        (b"zones", amp.ListOf(amp.Unicode())),
        (b"suspects", amp.ListOf(amp.Unicode(), optional=True)),
        (b"is_paused", amp.Boolean()),
        (b"engine", amp.Unicode(optional=True)),
        (b"reserves_versions", amp.Boolean(optional=True)),
    ]
    errors: ClassVar[Errors] = ANY_ERRORS | error_codes(Unavailable)


class GetEpoch(amp.Command):
    """Ask for the ``epoch`` of the node's map: 0 if it has none. That costs less than the map.

    ``wants_rare_pings`` says whether `Hello` would now answer with the feature ``rare-pings``.
    """

    arguments: ClassVar[Pairs] = []
    response: ClassVar[Pairs] = [
        (b"epoch", Natural()),
        (b"wants_rare_pings", amp.Boolean(optional=True)),
    ]
    errors: ClassVar[Errors] = ANY_ERRORS


class ReadClock(amp.Command):
    """Ask for the node's wall clock. ``wall_ms`` is Unix time, rounded down."""

    arguments: ClassVar[Pairs] = []
    response: ClassVar[Pairs] = [(b"wall_ms", Int64())]
    errors: ClassVar[Errors] = ANY_ERRORS
