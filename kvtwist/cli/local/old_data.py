"""The data directories that an earlier ``kvcli local`` left in the current directory."""

from __future__ import annotations

import re
import shutil
from collections.abc import Collection, Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import Final, NamedTuple

from kvtwist.cli import confirmation
from kvtwist.cli.show import counted
from kvtwist.core.cluster.groups import EACH
from kvtwist.core.cluster.topology import Topology
from kvtwist.core.words import size
from kvtwist.errors import ConfigurationError, StorageError, StoreLocked
from kvtwist.storage.directory import NeedsMigration, NodeRecord, check_format, read_map, read_node
from kvtwist.storage.rocks import RocksEngine

NODES_DEFAULT: Final = 3
_OR_FRESH = "or use --fresh, which DELETES that data"
_LOCAL = re.compile(r"node-[1-9][0-9]*")


class LocalNodes(NamedTuple):
    """The nodes that ``kvcli local`` starts.

    :ivar joining: those that join the cluster whose data is here.
    """

    names: list[str]
    joining: Collection[str] = ()


def new_nodes(count: int | None) -> LocalNodes:
    """The nodes of a new cluster."""
    return LocalNodes([f"node-{at + 1}" for at in range(count or NODES_DEFAULT)])


def nodes_to_start(
    count: int | None, settings: Mapping[str, int], groups: str | None = None
) -> LocalNodes:
    """The nodes of the cluster whose data is here, and new ones until there are *count*.

    The old nodes may have other ports now.

    :param count: ``None`` for as many as there are.
    :param settings: the settings that the user gave, by their names in
        `kvtwist.core.cluster.topology.ClusterSettings`.
    :raises ConfigurationError: the data cannot be used so; the message names a directory.
    """
    records = {name: record for name in _names_here() if (record := _record(_directory_of(name)))}
    maps = {name: topology for name, (_, topology) in records.items() if topology is not None}
    if not maps:
        restored = [name for name, (record, _) in records.items() if record.restored]
        return new_nodes(count or max([0, *map(_number_of, restored)]))
    latest = max(maps, key=lambda name: maps[name].epoch)
    path, topology = _directory_of(latest), maps[latest]
    members = [each.name for each in topology.members]
    wanted = count or len(members)
    if wanted < len(members) or not all(map(_LOCAL.fullmatch, members)):
        raise _other_cluster(path, members)
    for setting, number in settings.items():
        if (before := getattr(topology.settings, setting)) != number:
            remedy = " and use kvcli cluster set replicas" if setting == "replicas" else ""
            raise ConfigurationError(
                f"{path} has the data of a cluster bootstrapped with --{setting}={before}: "
                f"leave out --{setting}{remedy}, {_OR_FRESH}"
            )
    if groups not in (None, layout := topology.layout or EACH):
        raise ConfigurationError(
            f"{path} has the data of a cluster whose groups is {layout}: leave out --groups and "
            f"use kvcli cluster set groups, {_OR_FRESH}"
        )
    for each in topology.members:
        if each.name not in records or records[each.name][0].identity != each.identity:
            raise ConfigurationError(
                f"{_directory_of(each.name)} is missing, or is not the one that belongs to "
                f"{path}: put it back, {_OR_FRESH}"
            )
    names = sorted(members, key=_number_of)
    while len(names) < wanted:
        names.append(free_name(names))
    return LocalNodes(names, {*names} - {*maps})


def free_name(names: Collection[str]) -> str:
    """A name for one more node. A member that has left may have had data under other names."""
    number = 1
    while f"node-{number}" in names or _has_map(_directory_of(f"node-{number}")):
        number += 1
    return f"node-{number}"


def delete_old_data() -> None:
    """Delete all data directories of nodes with names such as ``node-1``.

    :raises ConfigurationError: one is in use, or cannot be deleted. The remaining ones are kept.
    """
    paths = [_directory_of(name) for name in _names_here()]
    if paths and not confirmation.is_waived():
        confirmation.confirm(f"delete {_described(paths)}")
    for path in paths:
        try:
            with closing(RocksEngine(path, read_only=True)):
                pass
        except StoreLocked:
            raise
        except ConfigurationError, StorageError:
            pass  # damaged data can be deleted too
        try:
            if path.exists():
                shutil.rmtree(path)
        except OSError as error:
            raise ConfigurationError(f"{path} cannot be deleted: {error.strerror}") from error


def _described(paths: Collection[Path]) -> str:
    ids, size_bytes = set[str](), 0
    for path in paths:
        try:
            if (record := _record(path)) and record[1]:
                ids.add(f"cluster {record[1].cluster_id[:8]}")
        except StoreLocked:
            raise
        except ConfigurationError:
            pass  # damaged data can be deleted too
        with suppress(OSError):
            size_bytes += sum(each.lstat().st_size for each in path.rglob("*"))
    clusters = " and ".join(sorted(ids)) or "an unknown cluster"
    amount = f"{counted(len(paths), 'node')}, {size(size_bytes)}"
    return f"all data of {clusters} in {Path.cwd()} ({amount})"


def _names_here() -> list[str]:
    """The names of all nodes that have a data directory here."""
    names = (path.name.removesuffix(".kvtwist") for path in Path().glob("node-*.kvtwist"))
    return sorted(filter(_LOCAL.fullmatch, names), key=_number_of)


def _number_of(name: str) -> int:
    return int(name.removeprefix("node-"))


def _directory_of(name: str) -> Path:
    return Path(f"{name}.kvtwist")


def _has_map(path: Path) -> bool:
    """Whether the node of this directory has belonged to a cluster."""
    record = _record(path)
    return record is not None and record[1] is not None


def _record(path: Path) -> tuple[NodeRecord, Topology | None] | None:
    """Return the record of the node that owns the directory, and the map of its cluster; ``None``
    if no node does."""
    if not (path / "CURRENT").is_file():
        return None
    try:
        with closing(RocksEngine(path, read_only=True)) as engine:
            check_format(engine, path)
            record = read_node(engine, path)
            return None if record is None else (record, read_map(engine))
    except StoreLocked:
        raise
    except NeedsMigration as error:
        directories = " ".join(str(_directory_of(name)) for name in _names_here())
        raise ConfigurationError(
            f"{path} has the data of an earlier release: run `kvcli migrate {directories}`, "
            f"{_OR_FRESH}"
        ) from error
    except (ConfigurationError, StorageError) as error:
        raise ConfigurationError(
            f"{path} cannot be used: {error}; repair it, {_OR_FRESH}"
        ) from error


def _other_cluster(path: Path, names: Collection[str]) -> ConfigurationError:
    is_local = all(map(_LOCAL.fullmatch, names))
    start = f"`kvcli local {len(names)}`" if is_local else "its own nodes"
    return ConfigurationError(
        f"{path} has the data of another cluster with {counted(len(names), 'node')}: start that "
        f"one with {start}, {_OR_FRESH}"
    )
