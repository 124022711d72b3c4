"""``kvcli restore``: makes a founder's data directory from a backup."""

from __future__ import annotations

import os
import secrets
import time
from pathlib import Path

from kvtwist.cli.exit_codes import EXIT_OK, EXIT_OUTPUT, EXIT_USAGE
from kvtwist.cli.files.backup_input import name_of, open_backup
from kvtwist.cli.files.check import utc_time
from kvtwist.cli.show import Printer, counted
from kvtwist.cli.signals import Interruption, end_by, interrupt
from kvtwist.core.cluster.policy import Policy
from kvtwist.core.cluster.topology import REPLICAS_DEFAULT
from kvtwist.core.cluster.version_floor import checked_floor, with_floor
from kvtwist.core.text import printable
from kvtwist.errors import ConfigurationError, KvtwistError, StoreDamaged
from kvtwist.storage.offline.restore import restore
from kvtwist.storage.rocks import RocksEngine

EXIT_DAMAGED = 1


def run_restore(
    file: Path,
    directory: Path,
    name: str,
    known_digest: str | None,
    printer: Printer,
    versions_above: int = 0,
    partitions: int | None = None,
    keeps_ttls: bool = False,
) -> int:
    """Make *directory* from *file*, print the next step, and return the exit code."""
    interruption = Interruption(interrupt)
    umask = os.umask(0o077)  # others may be able to enter a volume
    try:
        clock_us = time.time_ns() // 1000
        floor = checked_floor(max(clock_us, versions_above))
        identity = with_floor(secrets.token_hex(16), clock_us)
        options = known_digest, partitions, keeps_ttls, versions_above
        with open_backup(file, "restored") as stream:
            header, digest, _ = restore(stream, directory, name, identity, RocksEngine, *options)
    except KeyboardInterrupt:
        end_by(interruption.number)
    except (KvtwistError, OSError) as error:
        return _failed(file, directory, printer, error)
    finally:
        os.umask(umask)
    policy = header.policy
    if policy is None:
        printer.error(
            "this backup has no revocations and settings: the new cluster accepts revoked "
            "certificates. Revoke them by their serial numbers, and repeat kvcli cluster set"
        )
    if printer.as_json:
        printer.object(
            {
                "directory": str(directory),
                "id": name,
                "partitions": header.partitions,
                "backup_of": header.cluster_id,
                "created_ms": header.created_ms,
                "digest": digest,
                "versions_above": floor,
                "revoked": policy and policy.revoked,
                "settings": policy and {**policy.settings(), "paused": policy.is_paused},
            }
        )
    else:
        what = f"{counted(header.partitions, 'partition')} of cluster {header.cluster_id[:8]}"
        printer.line(f"{directory}: {what}, from backup {digest}")
        if header.created_ms and not keeps_ttls:
            made = utc_time(header.created_ms)
            printer.line(f"TTLs have run since {made}, so keys that have expired by now stay gone")
        if policy and (kept := _described(policy)):
            printer.line(f"In force from the start: {kept}")
        replicas = "" if header.replicas == REPLICAS_DEFAULT else f" --replicas={header.replicas}"
        printer.line(
            "Restore the same file for each other initial member, then start them all with "
            f"--partitions={header.partitions}{replicas}"
        )
    return EXIT_OK


def _described(policy: Policy) -> str:
    parts = [counted(len(policy.revoked), "revocation")] if policy.revoked else []
    parts += [printable(f"{name}={value}") for name, value in policy.settings().items()]
    return ", ".join(parts + ["rebalancing is paused"] * policy.is_paused)


def _failed(file: Path, directory: Path, printer: Printer, error: KvtwistError | OSError) -> int:
    if isinstance(error, OSError):
        message, status = f"{directory}: {error.strerror}", EXIT_OUTPUT
    elif isinstance(error, StoreDamaged):
        message, status = f"{name_of(file)}: {error}: nothing was restored", EXIT_DAMAGED
    elif isinstance(error, ConfigurationError):
        message, status = str(error), EXIT_USAGE
    else:
        message, status = str(error), EXIT_OUTPUT
    if printer.as_json:
        printer.object({"error": type(error).__name__, "message": message})
    printer.error(message)
    return status
