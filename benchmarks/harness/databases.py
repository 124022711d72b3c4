"""The databases that a script's ``--engine`` can name."""

from __future__ import annotations

import argparse

from harness.script import Failed
from kvtwist.testing.processes import Processes, Program
from tests.processes.databases import EtcdMembers
from tests.processes.postgresql import PostgresqlServer

Database = EtcdMembers | PostgresqlServer

_ETCD_QUOTA_BYTES = 8 << 30
"""Nobody compacts the history, so large values would soon fill the default of 2 GB."""


def add_engine_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--engine",
        choices=("etcd", "postgresql"),
        default="",
        help="measure two gateways in front of three members of etcd or one PostgreSQL server",
    )


def start_etcd(processes: Processes) -> EtcdMembers:
    return EtcdMembers(processes, options=[f"--quota-backend-bytes={_ETCD_QUOTA_BYTES}"])


def start_database(processes: Processes, engine: str) -> Database:
    """:raises Failed: it is not installed."""
    if why := (EtcdMembers if engine == "etcd" else PostgresqlServer).missing():
        raise Failed(why)
    return start_etcd(processes) if engine == "etcd" else PostgresqlServer(processes)


def servers_of(database: Database) -> list[Program]:
    return database.members if isinstance(database, EtcdMembers) else [database.server]
