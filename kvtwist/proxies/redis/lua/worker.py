"""The Lua process: it answers each `Task` on its standard input, and ends with that input.

    python -m kvtwist.proxies.redis.lua.worker PREFIX_IN_HEX DATABASES SECONDS_MAX BYTES_MAX

The kernel ends it with SIGPROF when a script has used its processor time.
"""

from __future__ import annotations

import gc
import os
import resource
import signal
import sys
from contextlib import suppress
from typing import Final

from kvtwist.proxies.redis.commands.arguments import Databases
from kvtwist.proxies.redis.lua.messages import MESSAGE_BYTES_MAX
from kvtwist.proxies.redis.lua.sandbox import answer
from kvtwist.proxies.redis.resp import Parser, encode

PYTHON_BYTES_MAX: Final = 1 << 30
"""Address space beside Lua's: for the interpreter, the script's keys and its reply."""


def serve(databases: Databases, seconds_max: float, bytes_max: int) -> None:
    for ignored in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(ignored, signal.SIG_IGN)  # the proxy still finishes its commands
    for fatal in (signal.SIGPROF, signal.SIGPIPE):
        signal.signal(fatal, signal.SIG_DFL)
    with suppress(OSError, ValueError):  # macOS has no such limit, and ours may be lower
        resource.setrlimit(resource.RLIMIT_AS, (bytes_max + PYTHON_BYTES_MAX,) * 2)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    gc.freeze()
    parser = Parser(MESSAGE_BYTES_MAX)
    with open(1, "wb") as output:
        while data := os.read(0, 1 << 16):
            parser.feed(data)
            while task := parser.next():
                signal.setitimer(signal.ITIMER_PROF, seconds_max)
                outcome = answer(task, databases, bytes_max)
                signal.setitimer(signal.ITIMER_PROF, 0)
                output.write(encode([*outcome]))
                output.flush()
                gc.collect()  # a Lua state is in a cycle, and Python does not see its size


if __name__ == "__main__":
    _, prefix, total, seconds, size = sys.argv
    serve(Databases(bytes.fromhex(prefix), int(total)), float(seconds), int(size))
