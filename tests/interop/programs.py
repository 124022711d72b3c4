"""Finds and installs other people's programs."""

from __future__ import annotations

import atexit
import os
import shutil
import subprocess
import sys
import tomllib
from functools import cache
from pathlib import Path

from twisted.trial.unittest import FailTest, SkipTest

from tests.processes.nodes import CHECKOUT, Processes

HANG_SECONDS = 180.0
FROM_PYPI = ("patroni==4.1.6", "py-consul==1.9.0", "psycopg[binary]")
FROM_NPM = "consul@2.0.1"


def find(program: str) -> str | None:
    """Also where ``.ci/run`` installs from conda-forge."""
    return shutil.which(program, path=CHECKOUT / ".venv/programs/bin") or shutil.which(program)


def lack(reason: str) -> Exception:
    """CI fails where others skip."""
    return FailTest(reason) if os.environ.get("INTEROP_REQUIRED") else SkipTest(reason)


def need(program: str) -> str:
    if path := find(program):
        return path
    raise lack(f"{program} is not installed: see CONTRIBUTING.md")


def clean(*command: str) -> tuple[str, ...]:
    """Without the user's ``CONSUL_*``, ``PATRONI_*`` and HTTP proxy, which could name real servers,
    and without HashiCorp's update check. The command may begin with variables."""
    return ("env", "-i", f"PATH={os.environ['PATH']}", "HOME=.", "CHECKPOINT_DISABLE=1", *command)


def output(directory: Path, *command: str, stdin: str = "", status: int = 0) -> str:
    """Run a command, which must end with *status*. Only after a failure does stderr count."""
    done = subprocess.run(
        command, cwd=directory, input=stdin, capture_output=True, text=True, timeout=HANG_SECONDS
    )
    assert done.returncode == status, f"{command}: {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stdout + done.stderr * bool(status)


@cache
def installed(*packages: str) -> Path:
    """A directory with *packages*. It is outside the checkout, which the user ``postgres`` may be
    unable to read. This needs PyPI."""
    processes = Processes(nodes=0)
    atexit.register(processes.close)
    directory = processes.directory
    install = (sys.executable, "-m", "pip", "install", "--target=.")
    output(directory, *install, "--disable-pip-version-check", *packages)
    output(directory, "chmod", "-R", "a+rX", ".")
    return directory


@cache
def scripts(*packages: str) -> Path:
    """The ``bin`` of a virtual environment with *packages* and our dependencies, from PyPI."""
    processes = Processes(nodes=0)
    atexit.register(processes.close)
    directory = processes.directory
    ours = tomllib.loads((CHECKOUT / "pyproject.toml").read_text())["project"]["dependencies"]
    output(directory, sys.executable, "-m", "venv", "--without-pip", ".")
    pip = (sys.executable, "-m", "pip", f"--python={directory}", "--disable-pip-version-check")
    output(directory, *pip, "install", "--no-compile", *packages, *ours)
    return directory / "bin"


def python() -> tuple[str, ...]:
    """A Python with `FROM_PYPI`."""
    directory = installed(*FROM_PYPI)
    return clean(f"PYTHONPATH={directory}", os.path.realpath(sys.executable), "-P", "-S")
