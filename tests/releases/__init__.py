"""The data that each release has stored, and the code of the last release."""

from __future__ import annotations

import atexit
import io
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from functools import cache
from pathlib import Path

RELEASES = {
    "0.0": "9e09182",
    "0.1.0": "31bb5bb",
    "0.2.0": "bdcecf45",
    "0.3.0": "e078201e",
    "0.4.0": "bcdd5f67",
    "0.5.0": "e666a6cd",
    "0.6.0": "c766e07e",
    "0.7.0": "a4e3761b",
    "0.8.0": "64cce0c1",
    "0.9.0": "10e795e7",
    "0.10.0": "38002436",
    "0.11.0": "79301f12",
}
"""The commit of each."""
LAST = [*RELEASES][-1]
"""Its programs and nodes work beside today's. Of earlier releases, only the data does."""
REPOSITORY = Path(__file__).resolve().parents[2]
FIXTURES = Path(__file__).with_name("fixtures")
_ENTRIES = {
    "twistd": "from twisted.scripts.twistd import run; run()",
    "kvcli": "from kvtwist.cli.main import main; main()",
}


def git(*arguments: str) -> bytes:
    """The output of a command that needs the history of this repository."""
    done = subprocess.run(("git", *arguments), cwd=REPOSITORY, capture_output=True, check=False)
    assert not done.returncode, f"{done.stderr.decode()}: try git fetch --unshallow"
    return done.stdout


def changelog() -> dict[str, str]:
    """The text of each section of today's changelog, in the order of the file."""
    _, *parts = re.split(r"(?m)^## (.*)\n", (REPOSITORY / "CHANGELOG.md").read_text())
    return dict(zip(parts[::2], parts[1::2], strict=True))


def export(commit: str, directory: Path, *paths: str) -> None:
    """Write these files of *commit*, or all of them, into *directory*."""
    with tarfile.open(fileobj=io.BytesIO(git("archive", commit, *paths))) as files:
        files.extractall(directory)


@cache
def checkout(commit: str) -> Path:
    """A temporary directory with the package of *commit*, and the last release's manual."""
    directory = Path(tempfile.mkdtemp(prefix=f"kvtwist-{commit}-"))
    atexit.register(shutil.rmtree, directory, ignore_errors=True)
    manual = ("docs", "setup.py", "tests/processes") if commit == RELEASES[LAST] else ()
    export(commit, directory, "kvtwist", "twisted", "examples", "README.md", *manual)
    return directory


def command(commit: str, program: str) -> tuple[str, ...]:
    """The command line of ``twistd``, ``kvcli`` or ``python`` with the kvtwist of *commit*."""
    python = ("env", f"PYTHONPATH={checkout(commit)}", sys.executable, "-P")
    return python if program == "python" else (*python, "-c", _ENTRIES[program])


def of_last(program: str) -> tuple[str, ...]:
    """The `command` of the last release."""
    return command(RELEASES[LAST], program)


def of_today(program: str) -> tuple[str, ...]:
    """The same command line with today's kvtwist."""
    python = (sys.executable, "-P")
    return python if program == "python" else (*python, "-c", _ENTRIES[program])
