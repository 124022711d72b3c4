"""The databases that a script's ``--engine`` can name."""

from __future__ import annotations

import argparse
import re

from harness.machine import ETCD, version_of
from harness.script import Failed
from kvtwist.testing.processes import Processes, Program
from tests.processes.databases import EtcdMembers
from tests.processes.postgresql import PostgresqlServer

Database = EtcdMembers | PostgresqlServer

_ETCD_VERSION_MIN = (3, 5, 30)
_ETCD_QUOTA_BYTES = 8 << 30
"""Nobody compacts the history, so large values would soon fill the default of 2 GB."""


def add_engine_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--engine",
        choices=("etcd", "postgresql"),
        default="",
        help="measure two gateways in front of three members of etcd or one PostgreSQL server",
    )


def check_etcd() -> None:
    """:raises Failed: the etcd of the benchmarks is missing or old."""
    version = version_of("etcd")
    if tuple(map(int, re.findall(r"\d+", version))) < _ETCD_VERSION_MIN:
        needed = ".".join(map(str, _ETCD_VERSION_MIN))
        raise Failed(f"{ETCD} is {version}: run .ci/current-etcd to get etcd {needed} or later")


def start_etcd(processes: Processes, members: int = 3) -> EtcdMembers:
    check_etcd()
    options = [f"--quota-backend-bytes={_ETCD_QUOTA_BYTES}"]
    return EtcdMembers(processes, members, options, str(ETCD))


def start_database(processes: Processes, engine: str) -> Database:
    """:raises Failed: it is not installed."""
    if engine == "etcd":
        return start_etcd(processes)
    if why := PostgresqlServer.missing():
        raise Failed(why)
    return PostgresqlServer(processes)


def servers_of(database: Database) -> list[Program]:
    return database.members if isinstance(database, EtcdMembers) else [database.server]
