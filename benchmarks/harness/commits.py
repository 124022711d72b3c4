"""The files of another commit, to measure it beside this one."""

from __future__ import annotations

import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def checkout(commit: str) -> Iterator[Path]:
    """Yield a temporary directory with the files of *commit*."""
    with tempfile.TemporaryDirectory(prefix="kvtwist-commit-") as directory:
        here = Path(__file__).resolve().parents[2]
        archive = subprocess.run(
            ["git", "archive", commit], cwd=here, check=True, stdout=subprocess.PIPE
        )
        subprocess.run(["tar", "-x", "-C", directory], check=True, input=archive.stdout)
        yield Path(directory)
