"""What released commits have stored, and their code, which must keep working with today's."""

from __future__ import annotations

import atexit
import io
import shutil
import subprocess
import sys
import tarfile
import tempfile
from functools import cache
from pathlib import Path

from tests.archives import extract

RELEASES = {"0.0": "9e09182", "0.1.0": "31bb5bb", "0.2.0": "bdcecf45", "0.3.0": "e078201e"}
"""The commit of each."""
FIXTURES = Path(__file__).with_name("fixtures")
_ENTRIES = {
    "twistd": "from twisted.scripts.twistd import run; run()",
    "kvcli": "from kvtwist.cli.main import main; main()",
}


@cache
def checkout(commit: str) -> Path:
    """A temporary directory with the files of *commit*. It needs the history of this repository."""
    archive = subprocess.run(
        ("git", "archive", commit, "kvtwist", "twisted", "examples", "README.md"),
        cwd=Path(__file__).resolve().parents[2],
        capture_output=True,
        check=False,
    )
    assert not archive.returncode, f"{archive.stderr.decode()}: try git fetch --unshallow"
    directory = Path(tempfile.mkdtemp(prefix=f"kvtwist-{commit}-"))
    atexit.register(shutil.rmtree, directory, ignore_errors=True)
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        extract(files, directory)
    return directory


def command(commit: str, program: str) -> tuple[str, ...]:
    """The command line of ``twistd``, ``kvcli`` or ``python`` with the kvtwist of *commit*."""
    python = ("env", f"PYTHONPATH={checkout(commit)}", sys.executable, "-P")
    return python if program == "python" else (*python, "-c", _ENTRIES[program])
