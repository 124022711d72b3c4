"""``kvcli restore``: makes a founder's data directory from a backup."""

from __future__ import annotations

import secrets
import sys
import time
from pathlib import Path

from kvtwist.cli.exit_codes import EXIT_OK, EXIT_OUTPUT, EXIT_USAGE
from kvtwist.cli.progress import ProgressLine
from kvtwist.cli.show import Printer, counted
from kvtwist.cli.signals import Interruption, end_by, interrupt
from kvtwist.core.cluster.version_floor import with_floor
from kvtwist.errors import ConfigurationError, KvtwistError, StoreDamaged
from kvtwist.storage.restore import restore
from kvtwist.storage.rocks import RocksEngine

EXIT_DAMAGED = 1


def run_restore(
    file: Path,
    directory: Path,
    name: str,
    known_digest: str | None,
    printer: Printer,
    versions_above: int = 0,
) -> int:
    """Make *directory* from *file*, print the next step, and return the exit code."""
    progress = ProgressLine(sys.stderr)
    interruption = Interruption(interrupt)
    try:
        twice_bytes = 2 * file.stat().st_size

        def watch(done_bytes: int) -> None:
            doing = "verified" if 2 * done_bytes <= twice_bytes else "restored"
            progress.show_share(done_bytes, twice_bytes, doing)

        floor = max(time.time_ns() // 1000, versions_above)
        identity = with_floor(secrets.token_hex(16), floor)
        header, digest = restore(file, directory, name, identity, RocksEngine, watch, known_digest)
    except KeyboardInterrupt:
        progress.clear()
        end_by(interruption.number)
    except (KvtwistError, OSError) as error:
        progress.clear()
        return _failed(file, directory, printer, error)
    progress.clear()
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
            }
        )
    else:
        what = f"{counted(header.partitions, 'partition')} of cluster {header.cluster_id[:8]}"
        printer.line(f"{directory}: {what}, from backup {digest}")
        printer.line(
            "Restore the same file for each other initial member, then start them all with "
            f"--partitions={header.partitions}"
        )
    return EXIT_OK


def _failed(file: Path, directory: Path, printer: Printer, error: KvtwistError | OSError) -> int:
    if isinstance(error, OSError):
        is_the_file = error.filename is not None and Path(error.filename) == file
        where, status = (file, EXIT_USAGE) if is_the_file else (directory, EXIT_OUTPUT)
        message = f"{where}: {error.strerror}"
    elif isinstance(error, StoreDamaged):
        message, status = f"{file}: {error}: nothing was restored", EXIT_DAMAGED
    elif isinstance(error, ConfigurationError):
        message, status = str(error), EXIT_USAGE
    else:
        message, status = str(error), EXIT_OUTPUT
    if printer.as_json:
        printer.object({"error": type(error).__name__, "message": message})
    printer.error(message)
    return status
