"""The policy of a cluster: what its admins have revoked and set.

It is the part of the map that outlives the members. So backups have it, and a restored cluster has
it in its first map.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, replace
from typing import Final

from kvtwist.core.cluster.topology import (
    MOVE_BYTES_PER_SECOND_DEFAULT,
    REPLACE_AFTER_SECONDS_DEFAULT,
    REPLICAS_MAX,
    SPREAD,
    Topology,
)
from kvtwist.errors import ConfigurationError

REVOKED_MAX: Final = 1000
SERIAL: Final = re.compile("[1-9A-F][0-9A-F]{0,39}")
SETTINGS: Final = {
    "replicas": ("replicas_wanted", 1, REPLICAS_MAX),
    "replace-after": ("replace_after_seconds", 1, 1 << 30),
    "rate": ("move_bytes_per_second", 1 << 20, 1 << 40),
}
"""The settings that people can change: the name in the map, the lowest and the highest value. A
slower copy would count as one that does not move."""


@dataclass(frozen=True, slots=True)
class Policy:
    """The fields are those of `Topology`.

    :ivar replicas_wanted: 0 if it is that of the bootstrap. Then ``--replicas`` decides again.
    """

    revoked: tuple[str, ...] = ()
    replicas_wanted: int = 0
    replace_after_seconds: int = REPLACE_AFTER_SECONDS_DEFAULT
    move_bytes_per_second: int = MOVE_BYTES_PER_SECOND_DEFAULT
    leaders: str = SPREAD
    is_paused: bool = False

    @classmethod
    def of(cls, topology: Topology) -> Policy:
        fields = {name: getattr(topology, name) for name in cls.__dataclass_fields__}
        if topology.replicas_wanted == topology.settings.replicas:
            del fields["replicas_wanted"]
        return cls(**fields)

    def applied_to(self, first: Topology) -> Topology:
        wanted = self.replicas_wanted or first.replicas_wanted
        fields = asdict(self) | {"replicas_wanted": wanted}
        return replace(first, replicas_in_force=min(first.replicas_in_force, wanted), **fields)

    def revoking(self, serials: Iterable[str]) -> Policy:
        return replace(self, revoked=tuple(sorted({*self.revoked, *serials})))

    def settings(self) -> Mapping[str, int | str]:
        """The settings that differ from their defaults, by their names in ``kvcli cluster set``."""
        fields = {name: each[0] for name, each in SETTINGS.items()} | {"leaders": "leaders"}
        mine, default = asdict(self), asdict(DEFAULT_POLICY)
        return {
            name: mine[field] for name, field in fields.items() if mine[field] != default[field]
        }

    def encode(self) -> bytes:
        return json.dumps(asdict(self), sort_keys=True).encode()

    @classmethod
    def decode(cls, data: bytes, skip_unknown: bool = False) -> Policy:
        """:param skip_unknown: ignore the settings of later releases. Do not store such a result.
        :raises ConfigurationError: when it is damaged, or has a setting of a later release.
        """
        try:
            fields = {**json.loads(data)}
            if skip_unknown:
                fields = {name: fields[name] for name in fields.keys() & cls.__dataclass_fields__}
            policy = cls(**fields)
            for name, default in json.loads(DEFAULT_POLICY.encode()).items():
                if type(getattr(policy, name)) is not type(default):
                    raise TypeError(f"{name} has the wrong type")
            for name, (field, lowest, highest) in SETTINGS.items():
                if name in policy.settings() and not lowest <= getattr(policy, field) <= highest:
                    raise ValueError(f"{name} is out of range")
            if not all(map(SERIAL.fullmatch, policy.revoked)):
                raise ValueError("a serial number is invalid")
        except (ValueError, TypeError, RecursionError) as error:
            raise ConfigurationError(f"revocations and settings cannot be read: {error}") from error
        return policy.revoking(())


DEFAULT_POLICY: Final = Policy()
