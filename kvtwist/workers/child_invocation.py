"""How this process was started. A child of the pool repeats that, so no handler is serialized.

Import this module before the application, which may change the directory or the environment.

The paths to code are resolved now, because a deploy may move a symlink to another release.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvtwist.workers.pid_1 import become_init

CHILD_VARIABLE: Final = "_KVWORKER_CHILD"
CHILD: Final = os.environ.pop(CHILD_VARIABLE, "")
"""In a child: its socket, its guard's pipe, and its queue. Its subprocesses do not inherit that."""


def _first_directory() -> str | None:
    """Return where Python started. Django's settings run first, and may have left it."""
    script, whole = "".join(sys.argv[:1]), getattr(sys.modules.get("__main__"), "__file__", "")
    if script and whole and whole.endswith(os.sep + script):
        return whole.removesuffix(script)
    with suppress(OSError):  # it was deleted
        return os.getcwd()
    return None


directory: Final = _first_directory()


def _resolved(path: str) -> str:
    """Return *path* without symlinks, or as it is if it has none."""
    whole = Path(directory or os.sep, path)
    real = os.path.realpath(whole)
    return path if Path(real) == whole else real


def _in_resolved_directory(file: str) -> str:
    """A virtual environment's ``python`` is itself a symlink, which leads out of it."""
    parent, name = os.path.split(file)
    return str(Path(_resolved(parent), name)) if parent else file


def _command() -> tuple[str, ...]:
    script = getattr(sys.modules.get("__main__"), "__file__", None) or ""
    words = [_in_resolved_directory(sys.executable or "")]
    for word in sys.orig_argv[1:]:
        option, _, value = word.partition("=")
        if Path(directory or os.sep, word) == Path(script):
            words.append(_in_resolved_directory(word))
        elif option == "--pythonpath" and value:  # an option of Django
            words.append(f"{option}={_resolved(value)}")
        else:
            words.append(_resolved(word) if words[-1] == "--pythonpath" else word)
    return tuple(words)


def _first_environment() -> dict[str, str]:
    """Return the variables from before ``sitecustomize`` and Django's settings, on Linux."""
    variables = dict(os.environ)
    with suppress(OSError, ValueError):  # ``setproctitle`` overwrites them with zeros
        entries = os.fsdecode(Path("/proc/self/environ").read_bytes()).removesuffix("\0")
        variables = dict(each.split("=", 1) for each in reversed(entries.split("\0")))
    variables.pop(CHILD_VARIABLE, None)
    if paths := variables.get("PYTHONPATH"):
        variables["PYTHONPATH"] = os.pathsep.join(map(_resolved, paths.split(os.pathsep)))
    return variables


COMMAND: Final = _command()
_FIRST_ENVIRONMENT: Final = _first_environment()
ENVIRONMENT: Final = {**os.environ, **_FIRST_ENVIRONMENT}
"""For children. They share what Django's settings have added, such as a temporary directory."""


def has(*words: str) -> bool:
    """Whether Python was started with these arguments, so that their command owns the process."""
    return {*words} <= {*COMMAND}


def leave_pid_1() -> None:
    """If this is the first process of a container, start again below an init process."""
    if os.getpid() == 1:
        os.chdir(directory or ".")
        become_init(COMMAND, _FIRST_ENVIRONMENT)
