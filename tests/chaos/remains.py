"""Compares the data of stopped nodes: each store must be sound, and the replicas must agree.

All replicas of a group must have the same committed entry at each index. Then each state machine
applies the missing entries, up to the last committed index. All states must be identical (R17).

A store must have exactly the groups that the latest map gives its node.

A node may have missed a switch of the layout. Its partitions are in other groups then, so its own
map applies to it, and they are only compared with those of nodes that have missed the same.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path

from kvtwist.core.cluster.groups import META, Origin, replicas_at
from kvtwist.core.cluster.topology import Topology
from kvtwist.core.raft import Entry
from kvtwist.storage import logs
from kvtwist.storage.directory import read_map
from kvtwist.storage.engine import Engine
from kvtwist.storage.layout import (
    BASE,
    ENTRY,
    HARD,
    STATE,
    VERSIONED_KINDS,
    group_of,
    groups_range,
)
from kvtwist.storage.offline.check import check
from kvtwist.storage.offline.replay import catch_up
from kvtwist.storage.rocks import RocksEngine
from kvtwist.storage.states import StoredState, load_state


@dataclass(slots=True)
class Remains:
    """The results of the comparison.

    :ivar states: the replicas whose state was compared with another one.
    :ivar behind: the replicas that could not be compared, because no log has the entries that they
        lack.
    """

    replicas: int = 0
    entries: int = 0
    states: int = 0
    behind: int = 0
    problems: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        return (
            f"{self.replicas} replicas, {self.entries:,} committed entries; the states of "
            f"{self.states} were compared, {self.behind} were too far behind"
        )


@dataclass(slots=True)
class _Replica:
    node: str
    committed: int
    entries: tuple[Entry, ...]
    states: list[StoredState]


def survey(directories: Sequence[Path]) -> Remains:
    """Check and compare the data directories of all nodes. No node may be running.

    :raises StorageError: a directory cannot be opened.
    """
    unsound = [
        f"{path.name}: {problem}" for path in directories for problem in check(path).problems
    ]
    if unsound:
        return Remains(problems=unsound)
    with ExitStack() as stack:
        engines: dict[str, Engine] = {}
        for path in directories:
            engine = RocksEngine(path, read_only=True)
            stack.callback(engine.close)
            engines[path.name] = engine
        remains = compare(engines)
        remains.problems += misplaced(engines)
        return remains


def misplaced(engines: Mapping[str, Engine]) -> list[str]:
    """Return the differences between the latest map and the disks: members without a disk, disks of
    other nodes, and groups that a node has too many or too few.

    :param engines: by the name of the data directory. Nodes in memory have none.
    """
    maps = [found for engine in engines.values() if (found := read_map(engine)) is not None]
    problems: list[str] = []
    if not maps:
        return problems
    latest = max(maps, key=lambda each: each.epoch)
    members = {f"{member.name}.kvtwist" for member in latest.members}
    if members != {*engines}:
        problems.append(f"there are {sorted(engines)}, and the members have {sorted(members)}")
    for directory, engine in engines.items():
        name = directory.removesuffix(".kvtwist")
        own = read_map(engine) or latest
        topology = latest if own.origin == latest.origin else own
        groups = replicas_at(name, topology.groups)
        given = {id for group in groups for id in topology.stored_ids(group)}
        held = {
            group_of(key)
            for kind in (HARD, BASE, STATE, ENTRY, *VERSIONED_KINDS)
            for key, _ in engine.scan(*groups_range(kind))
        }
        if held - given:
            problems.append(f"{name} has data of groups {sorted(held - given)}, and no replica")
        if given - held:
            problems.append(f"{name} has no data of groups {sorted(given - held)}")
    return problems


def compare(engines: Mapping[str, Engine]) -> Remains:
    """Compare the entries and states of all nodes."""
    remains = Remains()
    holders: dict[tuple[range, Origin | None], dict[str, Engine]] = {}
    for node, engine in engines.items():
        topology = read_map(engine)
        for key, _ in engine.scan(*groups_range(BASE)):
            holders.setdefault(_identity(group_of(key), topology), {})[node] = engine
    for (ids, _), those in holders.items():
        _compare(remains, ids, those)
    return remains


def _identity(group: int, topology: Topology | None) -> tuple[range, Origin | None]:
    """Return the stored ids of a group, and where its log began."""
    if topology is None or group == META:
        return range(group, group + 1), None
    return topology.stored_ids(group), topology.origin


def _compare(remains: Remains, ids: range, engines: Mapping[str, Engine]) -> None:
    group = ids[0]
    found = (_replica(node, engine, ids) for node, engine in engines.items())
    replicas = [each for each in found if each is not None]
    remains.replicas += len(replicas)
    log: dict[int, tuple[Entry, str]] = {}
    for replica in replicas:
        for entry in replica.entries:
            if entry.index > replica.committed:
                break
            other, node = log.setdefault(entry.index, (entry, replica.node))
            if other != entry:
                remains.problems.append(
                    f"group {group}: {replica.node} and {node} have committed other entries at "
                    f"{entry.index}: {entry} and {other}"
                )
    remains.entries += len(log)
    end = max((replica.committed for replica in replicas), default=0)
    digests: dict[bytes, list[str]] = {}
    for replica in replicas:
        if not replica.states:
            continue
        missing = range(replica.states[0].machine.applied_index + 1, end + 1)
        if any(index not in log for index in missing):
            remains.behind += 1
            continue
        catch_up(replica.states, engines[replica.node], [log[index][0] for index in missing])
        digest = sha256(b"".join(each.machine.digest() for each in replica.states)).digest()
        digests.setdefault(digest, []).append(replica.node)
    if sum(map(len, digests.values())) > 1:
        remains.states += sum(map(len, digests.values()))
    if len(digests) > 1:
        remains.problems.append(
            f"group {group}: at {end} the states differ: "
            + ", ".join(f"{digest.hex()[:8]} {nodes}" for digest, nodes in digests.items())
        )


def _replica(node: str, engine: Engine, ids: range) -> _Replica | None:
    """`check` has found that the group has all its states or none."""
    loaded = (load_state(id, engine, engine.get_cached) for id in ids)
    states = [each for each in loaded if each is not None]
    applied = states[0].machine.applied_index if states else 0
    restored = logs.load(engine, ids[0], applied)
    if restored is None:
        return None
    committed = max(applied, restored.hard_state.commit)
    return _Replica(node, committed, restored.entries, states)
