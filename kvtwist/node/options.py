"""The options of ``twistd kvnode``: their help, how their values are read, and the `NodeConfig`
that they make. The tables have the form of `twisted.python.usage`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

from kvtwist.core.address import DEFAULT_PORT, Address, parse_address, parse_addresses
from kvtwist.core.cluster.cluster_version import FLOOR_VERSION
from kvtwist.core.cluster.topology import (
    PARTITIONS_DEFAULT,
    REPLICAS_DEFAULT,
    check_name,
    check_zone,
)
from kvtwist.core.units import parse_duration
from kvtwist.daemon.option_values import (
    CONFIG_PARAMETER,
    LOG_PARAMETER,
    limit_parameters,
    limit_values,
    read_path,
    whole_number,
    with_unit,
)
from kvtwist.errors import ConfigurationError
from kvtwist.node.config import NodeConfig
from kvtwist.node.limits import Limits
from kvtwist.wire.tls import Tls

BOOTSTRAP_WAIT_SECONDS: Final = 5
"""A running member has dialled each address in its ``--peers`` again by then."""
_LONE_NAME: Final = "node-1"


def _directory(text: str) -> Path:
    if not text:
        raise ValueError("--data-dir is empty: give a directory")
    return read_path(text)


def _dialable(text: str) -> Address:
    address = parse_address(text)
    if address.is_wildcard:
        raise ConfigurationError(
            f"--advertise={text} cannot be reached: give one address of this node"
        )
    return address


EXPLANATION = f"""
Starts one node of a kvtwist cluster. Alone, it is a cluster of one. To bootstrap a cluster of
three, start three nodes, each with its own --id and --addr, all with the same --peers:

    twistd -n kvnode --id=node-1 --addr=:8001 --peers=:8001,:8002,:8003
    twistd -n kvnode --id=node-2 --addr=:8002 --peers=:8001,:8002,:8003
    twistd -n kvnode --id=node-3 --addr=:8003 --peers=:8001,:8002,:8003

The cluster starts when all listed nodes have reached each other. An address is HOST:PORT,
[IPV6]:PORT, or :PORT for this machine only ({DEFAULT_PORT} is the default). Then:

    kvcli --peers=:8001 put user:42 alice

A node that is not in --peers joins the cluster. So does one with any member in --join:

    twistd -n kvnode --id=node-4 --addr=:8004 --peers=:8001,:8002,:8003
    twistd -n kvnode --id=node-5 --addr=:8005 --join=:8001

Each user of this machine can use these nodes. Nodes that other machines reach need certificates:

    kvcli cert init
    kvcli cert node node-1 node-2 node-3
    twistd -n kvnode --cert=node-1.pem --addr=10.0.0.1:8001 --peers=10.0.0.1:8001,...

If the disk of a member is lost, start a node with its --id on an empty disk, with --replace:

    twistd -n kvnode --id=node-2 --addr=:8002 --join=:8001 --replace

The same command lines start these nodes again.

A node writes data to the disk, in --data-dir, before it acknowledges a write. Start it again with
the same --data-dir to continue. The file "lock" there has the id of the node's process. With
--memory nothing is on disk; use it for all nodes of a cluster, or for none.

Each limit (..._max, ..._min) applies to this node only. An error about a limit has its name.
Sizes and durations take units: --data-bytes-max=1GiB, --idle-seconds-max=10m.

Each option can also come from the environment (KVNODE_DATA_DIR=/data) or from --config
(data-dir = "/data"). Flags win over the environment, and that over the file.
"""


PARAMETERS: Final[list[list[Any]]] = [
    CONFIG_PARAMETER,
    [
        "id",
        None,
        None,
        "The node's unique name. [default: the one in --cert; without --cert and --peers: "
        f"{_LONE_NAME}]",
    ],
    ["addr", None, f":{DEFAULT_PORT}", "The address on which the node listens."],
    [
        "advertise",
        None,
        None,
        "The address for other nodes and clients, if not --addr.",
    ],
    [
        "peers",
        None,
        None,
        "The initial members, comma-separated. If this node is in the list, it bootstraps the "
        "cluster with the others. If not, it joins their cluster.",
    ],
    [
        "join",
        None,
        None,
        "Members of an existing cluster, comma-separated. A new node joins it, and never "
        "bootstraps, even if it is in --peers.",
    ],
    [
        "bootstrap-wait",
        None,
        None,
        "How long an initial member listens for members of an existing cluster before it "
        f"bootstraps. [default: {BOOTSTRAP_WAIT_SECONDS}s if --peers is not on loopback, else 0]",
        with_unit("bootstrap-wait", parse_duration, 0),
    ],
    [
        "zone",
        None,
        "",
        "The node's failure domain, such as its machine or rack. The replicas of a partition are "
        "placed in different zones. [default: its previous zone; for a new node, its host]",
        check_zone,
    ],
    [
        "data-dir",
        None,
        None,
        "The directory for this node's data. [default: ID.kvtwist]",
        _directory,
    ],
    [
        "engine",
        None,
        "",
        "Run as a gateway to this database: etcd://HOST:PORT,..., etcds://... for TLS, or "
        "postgresql://USER@HOST:PORT/DATABASE. See docs/operations/gateways.md.",
    ],
    [
        "cert",
        None,
        None,
        "The file with the node's certificate: 'kvcli cert node ID' makes it. Then each caller "
        "needs a certificate, too. Without a certificate or --insecure, the node serves only this "
        "machine.",
        read_path,
    ],
    [
        "http",
        None,
        None,
        "The address for HTTP: the dashboard, /health/live, /health/ready, "
        "/metrics, /status.json. "
        "[default: no HTTP]",
    ],
    [
        "partitions",
        None,
        PARTITIONS_DEFAULT,
        "The number of partitions: a power of two, the same for every node.",
        whole_number("partitions", 1),
    ],
    [
        "replicas",
        None,
        REPLICAS_DEFAULT,
        "The replication factor of a new cluster. A write waits for a majority: 3 replicas "
        "survive the loss of 1 node, 5 of 2.",
        whole_number("replicas", 1),
    ],
    [
        "groups",
        None,
        None,
        "The layout of a new cluster: 'each' for a Raft log per partition, 'one' for a shared "
        "log, or 'auto' for a shared log while the cluster is small. Later, use kvcli cluster set "
        "groups. [default: auto]",
        str,
    ],
    [
        "cluster-version-max",
        None,
        None,
        "Keep the cluster version from rising above this, so that an upgrade can be rolled "
        f"back. At least {FLOOR_VERSION}. See docs/operations/upgrades.md.",
        whole_number("cluster-version-max", FLOOR_VERSION),
    ],
    [
        "dismiss",
        None,
        None,
        "Vote in spite of these accusations of a rollback, because they come from a copy of the "
        "cluster. Use the ids that kvcli status prints, comma-separated.",
    ],
    LOG_PARAMETER,
    *limit_parameters(Limits),
]

FLAGS: Final[list[list[Any]]] = [
    ["memory", None, "Keep data in memory only. Set this on all nodes or on none."],
    [
        "insecure",
        None,
        "Serve other machines without a certificate. Every program that reaches the node can "
        "then read, change and delete all data.",
    ],
    [
        "insecure-engine",
        None,
        "Let a gateway reach a database on another machine without verified TLS. Others on the "
        "network can then read and change all data.",
    ],
    [
        "replace",
        None,
        "Rejoin with an empty disk, as the existing member that --id names.",
    ],
]


CHECKS: Final[dict[str, Callable[[str], object]]] = {
    "id": check_name,
    "addr": parse_address,
    "advertise": _dialable,
    "http": parse_address,
    "peers": parse_addresses,
    "join": parse_addresses,
}
"""For options whose values stay text until `node_config`."""


def node_config(values: Mapping[str, Any]) -> NodeConfig:
    """Check the values of all options together.

    :raises ConfigurationError: when one is invalid, or two contradict each other.
    """
    founders = () if values["peers"] is None else parse_addresses(values["peers"])
    config = NodeConfig(
        name=_name(values),
        listen=parse_address(values["addr"]),
        advertise=None if values["advertise"] is None else _dialable(values["advertise"]),
        founders=founders,
        join=() if values["join"] is None else parse_addresses(values["join"]),
        replace=bool(values["replace"]),
        zone=values["zone"],
        partitions=values["partitions"],
        replicas=values["replicas"],
        groups=values["groups"],
        memory=bool(values["memory"]),
        data_dir=values["data-dir"],
        engine=values["engine"],
        cert=values["cert"],
        insecure=bool(values["insecure"]),
        insecure_engine=bool(values["insecure-engine"]),
        http=None if values["http"] is None else parse_address(values["http"]),
        limits=Limits(**limit_values(Limits, values)),
        cluster_version_max=values["cluster-version-max"] or 0,
        bootstrap_wait_seconds=_wait_seconds(values["bootstrap-wait"], founders),
        dismiss=values["dismiss"] or (),
    )
    if config.data_dir is None or not config.data_dir.exists():
        _check_founders(config)  # a node that returns may have moved
    return config


def _wait_seconds(chosen: float | None, founders: tuple[Address, ...]) -> float:
    if chosen is not None:
        return chosen
    return 0 if all(each.is_loopback for each in founders) else BOOTSTRAP_WAIT_SECONDS


def _name(values: Mapping[str, Any]) -> str:
    if values["id"] is not None:
        return check_name(values["id"])
    if values["cert"] is not None:
        return Tls(values["cert"]).own.principal.name
    for option in ("peers", "join"):
        if values[option] is not None:
            raise ConfigurationError(f"--{option} needs --id too: every node has its own name")
    return _LONE_NAME


def _check_founders(config: NodeConfig) -> None:
    """Refuse a node that can neither bootstrap nor join."""
    founders, own_address = config.founders, config.advertised_address
    if not founders or own_address in founders:
        return
    if config.listen.is_wildcard and config.advertise is None:
        hint = "add --advertise=HOST:PORT with the address of this node"
    elif config.memory:
        hint = "list every node of a cluster in memory, this one included"
    else:
        return
    listed = ", ".join(map(str, founders))
    raise ConfigurationError(
        f"--peers ({listed}) lacks this node's own address {own_address}: {hint}"
    )
