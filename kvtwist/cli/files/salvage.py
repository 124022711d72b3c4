"""``kvcli salvage``: writes a backup from the data directories that are left of a cluster."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from kvtwist.cli.exit_codes import EXIT_OK
from kvtwist.cli.files.backup import failed
from kvtwist.cli.files.check import utc_time
from kvtwist.cli.progress import ProgressLine
from kvtwist.cli.show import Printer, counted, field_of, json_of, table
from kvtwist.cli.signals import Interruption, end_by, interrupt
from kvtwist.errors import KvtwistError
from kvtwist.storage.offline.salvage import Salvaged, salvage


def run_salvage(
    file: Path,
    directories: Sequence[Path],
    overwrite: bool,
    without_missing: bool,
    printer: Printer,
) -> int:
    """Write *file*, print where each partition comes from, and return the exit code."""
    progress = ProgressLine(sys.stderr)

    def warn(text: str) -> None:
        progress.clear()
        printer.error(text)

    def watch(partitions: int, read_bytes: int) -> None:
        done = f"{counted(partitions, 'partition')}, {counted(read_bytes, 'byte')}"
        progress.show(f"{done} salvaged")

    interruption = Interruption(interrupt)
    try:
        salvaged = salvage(
            file,
            directories,
            overwrite=overwrite,
            without_missing=without_missing,
            warn=warn,
            watch=watch,
        )
        file_bytes = file.stat().st_size
    except KeyboardInterrupt:
        progress.clear()
        end_by(interruption.number)
    except (KvtwistError, OSError) as error:
        progress.clear()
        return failed(printer, error)
    progress.clear()
    if printer.as_json:
        printer.object(_as_object(file, file_bytes, salvaged))
    else:
        for line in _lines(file, file_bytes, salvaged, printer.columns_max):
            printer.line(line)
    return EXIT_OK


def _as_object(file: Path, file_bytes: int, salvaged: Salvaged) -> dict[str, Any]:
    return {
        "file": str(file),
        "bytes": file_bytes,
        "keys": salvaged.keys,
        "partitions": [
            {
                "partition": number,
                "node": each.disk and each.disk.name,
                "directory": each.disk and str(each.disk.path),
                "complete": each.is_complete,
            }
            for number, each in enumerate(salvaged.sources)
        ],
        "may_be_torn": salvaged.may_be_torn,
        "in_doubt": [json_of("key", key) for key in salvaged.in_doubt],
        "cluster_id": salvaged.header.cluster_id,
        "created_ms": salvaged.header.created_ms,
        "digest": salvaged.digest,
    }


def _lines(file: Path, file_bytes: int, salvaged: Salvaged, columns_max: int | None) -> list[str]:
    rows = []
    for number, (disk, is_complete) in enumerate(salvaged.sources):
        if disk is None:
            rows.append((f"{number}", "-", "-", "EVERYTHING IS MISSING"))
        else:
            writes = "complete" if is_complete else "the last ones may be missing"
            rows.append((f"{number}", disk.name, f"{disk.path}", writes))
    what = f"{counted(salvaged.keys, 'key')} of {counted(len(rows), 'partition')}"
    in_doubt = [f"  {field_of(key)}" for key in salvaged.in_doubt]
    if in_doubt:
        about = "In doubt: these keys lack the changes of transactions that may have committed."
        in_doubt = [about, *in_doubt, ""]
    return [
        *table(("PARTITION", "NODE", "DIRECTORY", "WRITES"), rows, columns_max),
        "",
        *in_doubt,
        f"{file}: {what}, {counted(file_bytes, 'byte')}, digest {salvaged.digest}",
        f"The last write was at {utc_time(salvaged.header.created_ms)}, and TTLs run from then",
        f"Make a new cluster from it: kvcli restore {file} --id=NAME, for each new node",
    ]
