"""The topology: the versioned *map* of the cluster.

It lists the members, and for each Raft group the replicas that are wanted. So it answers two
questions:

* to which partition does a key belong?
* which members own and hold a partition?

A topology never changes. If the cluster changes, there is a new topology with a higher epoch.
Founders compute the first one (`BootstrapRecord.topology`). After that, nodes compute no placement:
the groups in the map are the placement. `kvtwist.core.cluster.meta` has its bytes.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import Final

from kvtwist.core.address import Address
from kvtwist.core.cluster.cluster_version import FIRST_VERSION
from kvtwist.core.cluster.groups import (
    META,
    SHARED,
    Group,
    Origin,
    first_groups,
    group_of,
    is_seal,
    meta_voters,
)
from kvtwist.core.cluster.placement import Placement, place_in_zones
from kvtwist.core.ring import TOKENS_PER_MEMBER_DEFAULT, partition_of
from kvtwist.errors import ConfigurationError

PARTITIONS_DEFAULT = 16
"""Fits three to five nodes. Each partition is a Raft group. With more partitions, fewer writes
share the cost of one message."""
PARTITIONS_MAX = 4096
REPLICAS_DEFAULT = 3
REPLICAS_MAX = 64
TOKENS_PER_MEMBER_MAX = 4096
SPREAD = "spread"
REPLACE_AFTER_SECONDS_DEFAULT = 300
MOVE_BYTES_PER_SECOND_DEFAULT = 16 << 20

_RECORD_FORMAT = 1

JOINING: Final = "joining"
"""The member has just come, and gets no replicas yet."""
ACTIVE: Final = "active"
"""The member gets its share of the replicas."""
LOST: Final = "lost"
"""The member was silent for so long that others get its replicas."""

_NAME_RULE: Final = (
    "use 1 to 64 letters, digits, '.', '_' or '-', with a letter or digit first and no '.' or '-' "
    "last"
)
_NAME = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9._-]{0,62}[A-Za-z0-9_])?")


def check_name(name: str) -> str:
    """Return *name* if it is a valid name for a member.

    Names appear in file names, log lines and lists. So only letters, digits, ``.``, ``_`` and ``-``
    are allowed.

    :raises ConfigurationError: when it is empty, too long or has other characters.
    """
    if not name:
        raise ConfigurationError("--id is empty: give every node its own name, such as --id=node-1")
    if not _NAME.fullmatch(name):
        raise ConfigurationError(f"--id={name!r} cannot be a node's name: {_NAME_RULE}")
    return name


def check_zone(zone: str) -> str:
    """Return *zone* if it is a valid name for a zone.

    :raises ConfigurationError: when it is no valid name for a member either.
    """
    if not _NAME.fullmatch(zone):
        raise ConfigurationError(f"--zone={zone!r} cannot be a zone's name: {_NAME_RULE}")
    return zone


def host_zone(address: Address) -> str:
    """A valid zone for the host of *address*, and for no other. Empty for loopback."""
    if address.is_loopback:
        return ""
    if _NAME.fullmatch(host := address.host):
        return host
    readable = re.sub("[^a-z0-9.]+", "-", host).strip("-.")[:55]
    return f"{readable or 'host'}-{hashlib.sha256(host.encode()).hexdigest()[:8]}"


@dataclass(frozen=True, slots=True)
class Member:
    """A node that belongs to the cluster.

    :ivar name: its ``--id``. Its tokens on the ring are made from it.
    :ivar identity: 32 random hexadecimal digits. They belong to one data directory, or to one start
        of a node in memory. So another node with the same name has another identity.
    :ivar address: the address to which other nodes connect.
    :ivar state: `JOINING`, `ACTIVE`, `LOST` or `kvtwist.core.cluster.groups.LEAVING`. Founders are
        active.
    :ivar zone: its ``--zone``. Members of the same zone can fail together. If it is empty, see
        `Topology.with_zone`.
    """

    name: str
    identity: str
    address: Address
    state: str = ACTIVE
    zone: str = ""

    @property
    def full_name(self) -> str:
        """Name and identity. A later node with the same name has another full name."""
        return f"{self.name}:{self.identity}"

    def is_at(self, place: str) -> bool:
        """:param place: ``node:NAME`` or ``zone:NAME``."""
        return place == f"node:{self.name}" or (bool(self.zone) and place == f"zone:{self.zone}")

    @property
    def zone_on_ring(self) -> str:
        """The name of its zone on the ring: without a zone, its own name. A colon keeps these
        apart."""
        return f":{self.zone}" if self.zone else self.name


@dataclass(frozen=True, slots=True)
class ClusterSettings:
    """Settings that never change after the cluster was created.

    :ivar partitions: number of partitions (Q), a power of two.
    :ivar replicas: number of members that hold each partition, with its owner.
    :ivar tokens_per_member: virtual nodes of each member on the ring.
    :ivar durable: whether the cluster keeps its data on disk.
    """

    partitions: int = PARTITIONS_DEFAULT
    replicas: int = REPLICAS_DEFAULT
    tokens_per_member: int = TOKENS_PER_MEMBER_DEFAULT
    durable: bool = False

    def __post_init__(self) -> None:
        q = self.partitions
        if not 1 <= q <= PARTITIONS_MAX or q & (q - 1):
            raise ConfigurationError(
                f"--partitions={q} is not possible: use a power of two from 1 to {PARTITIONS_MAX}"
            )
        for name, number, most in (
            ("--replicas", self.replicas, REPLICAS_MAX),
            ("tokens_per_member", self.tokens_per_member, TOKENS_PER_MEMBER_MAX),
        ):
            if not 1 <= number <= most:
                raise ConfigurationError(f"{name}={number} is not possible: use 1 to {most}")


@dataclass(frozen=True, slots=True)
class BootstrapRecord:
    """The members and settings that all founders agreed on. Its hash is the cluster's id.

    :ivar members: sorted by name.
    :ivar engine: the external engine that has the data, for people. Empty if the members have it.
    :ivar engine_id: the cluster's id, if it is in that engine.
    """

    members: tuple[Member, ...]
    settings: ClusterSettings
    engine: str = ""
    engine_id: str = ""

    @property
    def cluster_id(self) -> str:
        """32 hexadecimal digits: SHA-256, cut to 128 bits, of names, identities and settings.

        Addresses are not in the hash, because a member may get a new address.
        """
        if self.engine_id:
            return self.engine_id
        fields = {
            "format": _RECORD_FORMAT,
            "members": [[member.name, member.identity] for member in self.members],
            "settings": asdict(self.settings),
        }
        canonical = json.dumps(fields, sort_keys=True, separators=(",", ":")).encode()
        return hashlib.sha256(canonical).hexdigest()[:32]

    def topology(self) -> Topology:
        """The map of the new cluster. All founders compute the same, without zones: a founder could
        restart with another one."""
        settings = self.settings
        groups = place_groups(self.members, settings, settings.replicas)
        return Topology(
            self,
            epoch=1,
            members=self.members,
            groups=groups,
            next_group=max(groups) + 1,
            cluster_version=FIRST_VERSION,
            replicas_wanted=settings.replicas,
            replicas_in_force=min(settings.replicas, len(self.members)),
            has_host_zones=settings.durable and not self.engine,
        )


def place_groups(
    members: Sequence[Member], settings: ClusterSettings, replicas: int
) -> dict[int, Group]:
    """The groups of a new cluster, by id.

    :param members: all members, sorted by name.
    :param replicas: of each partition. With fewer members, each member has one.
    """
    zones = {member.name: member.zone_on_ring for member in members}
    tokens, partitions = settings.tokens_per_member, settings.partitions
    rows = place_in_zones(zones, tokens, partitions, replicas).replicas
    return first_groups(_zones_in_turn(zones), rows)


def _zones_in_turn(zones: Mapping[str, str]) -> list[str]:
    """The members, sorted so that the first ones are in different zones."""
    seen: Counter[str] = Counter()
    ranks: dict[str, int] = {}
    for name, zone in zones.items():
        ranks[name] = seen[zone]
        seen[zone] += 1
    return sorted(zones, key=ranks.__getitem__)


@dataclass(frozen=True, slots=True)
class Topology:
    """The map: the members, and the replicas that are wanted of each group.

    :ivar bootstrap_record: the members and settings at the start.
    :ivar epoch: its version. A new cluster has epoch 1.
    :ivar members: sorted by name.
    :ivar groups: by id.
    :ivar next_group: the id for the next new group.
    :ivar cluster_version: see `kvtwist.core.cluster.cluster_version`.
    :ivar replicas_wanted: the number of replicas that people want of each partition.
    :ivar replicas_in_force: the number that each partition should have now. It is lower while there
        are too few active members.
    :ivar replace_after_seconds: how long a member must be silent before others get its replicas.
    :ivar move_bytes_per_second: how fast a node may copy partitions to other members.
    :ivar is_paused: whether no replica may be moved or replaced. Changes that have begun go on.
    :ivar revoked: the serial numbers of revoked certificates, in hexadecimal digits; sorted.
    :ivar leaders: `SPREAD`, or the place of the members that should lead (`Member.is_at`).
    :ivar layout: the one that people want, from `kvtwist.core.cluster.groups.LAYOUTS`. Empty if
        they have named none: then each partition has a group.
    :ivar origin: ``None`` if the layout was never switched.
    :ivar has_host_zones: whether a member without a zone has that of its host. A cluster from
        before 0.12.0 keeps its placement.
    :ivar is_partial: whether its reader may have left out what a later release has added.
    :ivar is_shared: whether several partitions are in one group now.
    :ivar placement: the members that hold each partition. The first should lead it.
    """

    bootstrap_record: BootstrapRecord
    epoch: int
    members: tuple[Member, ...]
    groups: Mapping[int, Group]
    next_group: int
    cluster_version: int
    replicas_wanted: int
    replicas_in_force: int
    replace_after_seconds: int = REPLACE_AFTER_SECONDS_DEFAULT
    move_bytes_per_second: int = MOVE_BYTES_PER_SECOND_DEFAULT
    is_paused: bool = False
    revoked: tuple[str, ...] = ()
    leaders: str = SPREAD
    layout: str = ""
    origin: Origin | None = None
    has_host_zones: bool = False
    is_partial: bool = field(default=False, repr=False, compare=False)
    is_shared: bool = field(init=False, repr=False, compare=False)
    cluster_id: str = field(init=False, compare=False)
    placement: Placement = field(init=False, repr=False, compare=False)
    _by_name: dict[str, Member] = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "_by_name", {member.name: member for member in self.members})
        count = self.settings.partitions
        object.__setattr__(self, "is_shared", count > 1 and group_of(1) not in self.groups)
        groups = [self.row_of(number) for number in range(count)]
        rows = [tuple(dict.fromkeys((*self._preferred(each), *each.members))) for each in groups]
        object.__setattr__(self, "cluster_id", self.bootstrap_record.cluster_id)
        object.__setattr__(self, "placement", Placement(tuple(rows)))

    def row_of(self, partition: int) -> Group:
        return self.groups[SHARED if self.is_shared else group_of(partition)]

    def stored_ids(self, group: int) -> range:
        """The ids under which stores have the states of *group*. The first has its log, too."""
        is_shared = self.is_shared and group == SHARED
        return range(group, group + (self.settings.partitions if is_shared else 1))

    @property
    def seal(self) -> int:
        """The generation of all partitions while their layout is being switched; else 0."""
        generation = self.groups[SHARED].generation
        return generation if is_seal(generation) else 0

    def is_layout_successor(self, group: int, replica: int | None) -> bool:
        origin = self.origin
        if origin is None or group == META:
            return False
        return replica in origin.voters and replica not in origin.empty

    def candidates(self, group: Group) -> tuple[str, ...]:
        """The first of these members that is healthy should lead *group*."""
        return *self._preferred(group), group.owner

    def _preferred(self, group: Group) -> list[str]:
        if self.leaders == SPREAD or group.id == META:
            return []
        members = filter(None, map(self._by_name.get, group.members))
        return [each.name for each in members if self.with_zone(each).is_at(self.leaders)]

    def with_zone(self, member: Member) -> Member:
        """*member* with the zone that it is in. That of a host is not stored, so it follows the
        member to another address."""
        if member.zone or not self.has_host_zones:
            return member
        return replace(member, zone=host_zone(member.address))

    def on_ring(self, members: Iterable[Member]) -> tuple[Member, ...]:
        """*members* with the zones by which they are placed.

        One that is alone on its host keeps the place of its name. So no replica moves after the
        bootstrap, or when it gets another address.
        """
        sizes = Counter(self.with_zone(each).zone for each in self.members)
        zoned = ((each, self.with_zone(each)) for each in members)
        return tuple(now if sizes[now.zone] > 1 else each for each, now in zoned)

    @property
    def settings(self) -> ClusterSettings:
        return self.bootstrap_record.settings

    @property
    def active_members(self) -> tuple[Member, ...]:
        return tuple(member for member in self.members if member.state == ACTIVE)

    @property
    def active(self) -> tuple[str, ...]:
        """The names of the active members, sorted."""
        return tuple(member.name for member in self.active_members)

    @property
    def is_too_small(self) -> bool:
        """Whether there are fewer active members than each partition should have replicas. A
        cluster in memory has one copy of each partition, so it never is."""
        return self.settings.durable and len(self.active) < self.replicas_wanted

    def has_replicas(self, member: str) -> bool:
        """Whether the map lists a replica at *member*."""
        return any(group.replica_of(member) for group in self.groups.values())

    def with_groups(self, *groups: Group) -> Topology:
        """The map with these rows in the place of the earlier ones."""
        return replace(self, groups={**self.groups, **{group.id: group for group in groups}})

    def first_voters(self, group: int) -> tuple[int, ...]:
        """The voters of a group when the cluster was founded. Its log, or a snapshot, has all later
        changes."""
        members = len(self.bootstrap_record.members)
        count = meta_voters(members) if group == META else min(self.settings.replicas, members)
        return tuple(range(1, count + 1))

    def partition_of(self, key: bytes) -> int:
        return partition_of(key, self.settings.partitions)

    def member(self, name: str) -> Member:
        """Find a member by its name.

        :raises KeyError: when there is none.
        """
        return self._by_name[name]

    def owner(self, partition: int) -> Member:
        """The member that should lead *partition*."""
        return self._by_name[self.placement.replicas[partition][0]]

    def replicas(self, partition: int) -> tuple[Member, ...]:
        """The members that should hold *partition*, its owner first."""
        return tuple(self._by_name[name] for name in self.placement.replicas[partition])
