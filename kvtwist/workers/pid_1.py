"""An init process, which a worker becomes if it is the first process of a container.

Linux drops each signal for which that process has no handler, and makes it the parent of all
orphans. The worker cannot reap those itself, because it would also take the exit codes of its
handlers' subprocesses. So the init process runs the worker's command line again, as its child.

This file is run by its path, and imports only the standard library, so that it stays small.
"""

from __future__ import annotations

import json
import os
import signal
import sys
from collections.abc import Mapping, Sequence
from typing import Final, NoReturn

_VARIABLE: Final = "_KVWORKER_INIT"
"""Has the command. If that were an argument, ``pkill -f`` would signal the worker twice."""


def become_init(command: Sequence[str], environment: Mapping[str, str]) -> NoReturn:
    """Replace this process. Unlike a fork, that gives the worker no state of lost threads."""
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    variables = {**environment, _VARIABLE: json.dumps([command, [*mask]])}
    os.execve(sys.executable, (sys.executable, "-I", "-S", __file__), variables)


def main() -> int:
    """Forward signals and reap orphans until the worker ends. Returns its exit code."""
    command, mask = json.loads(os.environ.pop(_VARIABLE))
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # if it is ignored, it never comes
    # In a session of its own, the worker gets Ctrl-C only once, from here.
    if not (worker := os.fork()):
        os.setsid()
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        os.execv(command[0], command)
    while True:
        if (number := signal.sigwait(signal.valid_signals())) != signal.SIGCHLD:
            os.kill(worker, number)
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            if ended[0] == worker:
                code = os.waitstatus_to_exitcode(ended[1])
                return code if code >= 0 else 128 - code


if __name__ == "__main__":
    sys.exit(main())
