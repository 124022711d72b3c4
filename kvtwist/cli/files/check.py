"""``kvcli check``: verifies a backup, or the data directory of a stopped node."""

from __future__ import annotations

import sys
import time
from pathlib import Path
from typing import Any

from kvtwist.cli.exit_codes import EXIT_OK, EXIT_UNAVAILABLE, EXIT_USAGE
from kvtwist.cli.files.backup_input import name_of, open_backup
from kvtwist.cli.progress import ProgressLine
from kvtwist.cli.show import Printer, counted, text_of
from kvtwist.errors import KvtwistError, StoreDamaged, StoreLocked
from kvtwist.storage.offline.check import Problem, Report, check
from kvtwist.storage.offline.restore import read_partitions

EXIT_PROBLEMS = 1

_OLD_COPY = ", but an old copy: its node uses it only to join its cluster again"


def run_check(directory: Path, printer: Printer) -> int:
    """Check *directory*, print the result, and return the exit code."""
    progress = ProgressLine(sys.stderr)
    try:
        report = check(directory, lambda report: progress.show(_progress(report)))
    except StoreLocked as error:
        return failed(printer, error, EXIT_UNAVAILABLE, directory)
    except (KvtwistError, OSError) as error:
        return failed(printer, error, EXIT_USAGE, directory)
    finally:
        progress.clear()
    if printer.as_json:
        printer.object(_as_object(directory, report))
    else:
        for line in _lines(directory, report):
            printer.line(line)
    return EXIT_PROBLEMS if report.problem_count else EXIT_OK


def check_backup(file: Path, known_digest: str | None, printer: Printer) -> int:
    """Read *file* as a restore would, print the result, and return the exit code."""
    try:
        with open_backup(file, "checked") as stream:
            header, digest, keys = read_partitions(stream, None, known_digest)
    except StoreDamaged as error:
        if printer.as_json:
            printer.object({"file": str(file), "sound": False, "problem": str(error)})
        else:
            printer.line(f"{name_of(file)} is damaged: {error}")
        return EXIT_PROBLEMS
    except KvtwistError as error:
        return failed(printer, error, EXIT_USAGE, file)
    if printer.as_json:
        printer.object(
            {
                "file": str(file),
                "sound": True,
                "keys": keys,
                "partitions": header.partitions,
                "cluster_id": header.cluster_id,
                "created_ms": header.created_ms,
                "digest": digest,
            }
        )
    else:
        what = f"{counted(keys, 'key')} of {counted(header.partitions, 'partition')}"
        source = f"cluster {header.cluster_id[:8]}, {utc_time(header.created_ms)}"
        printer.line(f"{name_of(file)} is sound: {what}, from {source}, digest {digest}")
    return EXIT_OK


def utc_time(ms: float) -> str:
    try:
        return time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(ms // 1000))
    except OverflowError, OSError, ValueError:
        return "an impossible time"


def failed(printer: Printer, error: KvtwistError | OSError, status: int, directory: Path) -> int:
    message = str(error)
    if isinstance(error, OSError):
        message = f"{error.filename or directory}: {error.strerror}"
    if printer.as_json:
        printer.object({"error": type(error).__name__, "message": message})
    printer.error(message)
    return status


def _progress(report: Report) -> str:
    return f"{counted(report.keys, 'key')}, {counted(report.read_bytes, 'byte')} checked"


def _counts(report: Report) -> dict[str, int]:
    """Count the data of each kind. An interrupted snapshot can add to the records."""
    data = [data for group in report.groups.values() for data in group.data.values()]
    return {
        "groups": len(report.groups),
        "entries": sum(group.entries for group in report.groups.values()),
        "records": sum(each.records for each in data),
        "sessions": sum(len(each.sessions) for each in data),
        "answers": sum(each.answers for each in data),
        "keys": report.keys,
        "bytes": report.read_bytes,
    }


def _as_object(directory: Path, report: Report) -> dict[str, Any]:
    return {
        "directory": str(directory),
        "sound": not report.problem_count,
        "complete": report.is_complete,
        **({"old_copy": True} if report.is_old_copy else {}),
        "checked": _counts(report),
        "problem_count": report.problem_count,
        "problems": [
            {"kind": each.kind, "group": each.group, "problem": each.what}
            for each in report.problems
        ],
    }


def _lines(directory: Path, report: Report) -> list[str]:
    counts = _counts(report)
    width = max(len(f"{count:,}") for count in counts.values())
    lines = [f"{name:<9} {count:>{width},}" for name, count in counts.items()]
    if not report.problem_count:
        return [*lines, "", f"{directory} is sound{_OLD_COPY if report.is_old_copy else ''}"]
    lines += ["", *(_line_of(each) for each in report.problems)]
    if more := report.problem_count - len(report.problems):
        lines.append(f"and {counted(more, 'more problem')}")
    if not report.is_complete:
        lines.append("not everything could be read, so the parts were not compared")
    return [*lines, "", f"{directory} is damaged: {counted(report.problem_count, 'problem')}"]


def _line_of(problem: Problem) -> str:
    where = problem.kind if problem.group is None else f"group {problem.group}, {problem.kind}"
    return text_of(" ".join(f"{where}: {problem.what}".split()).encode())
