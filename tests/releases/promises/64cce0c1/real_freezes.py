"""The table "Freezes and memory snapshots" of 0.8.0: what a process has after a freeze."""

import os
import signal
import subprocess
import sys

from kvtwist.blocking import Client
from tests.releases.promises.tools import HANG_SECONDS, equal

_FROZEN = """
import os, signal, sys, time
from kvtwist.blocking import Client
from kvtwist.errors import LockLost

with Client(sys.argv[1], timeout_seconds=30) as kv, kv.mirror("frozen/") as mirror:
    kv.increment("frozen-count")
    try:
        with kv.lock("frozen-lock", ttl_seconds=6) as held:
            os.kill(os.getpid(), signal.SIGSTOP)
            print(kv.increment("frozen-count").number)
            kv.put("frozen/state", "stale", held=held)
    except LockLost:
        print("lost")
    while not len(mirror):
        time.sleep(0.05)
"""


def a_lock_is_lost_but_writes_and_mirrors_go_on(servers):
    command = (sys.executable, "-P", "-c", _FROZEN, servers.peers)
    with Client(servers.peers) as kv, subprocess.Popen(command, stdout=subprocess.PIPE) as frozen:
        try:
            assert os.WIFSTOPPED(os.waitpid(frozen.pid, os.WUNTRACED)[1])
            with kv.lock("frozen-lock") as held:
                kv.put("frozen/state", "new", held=held)
            frozen.send_signal(signal.SIGCONT)
            equal(frozen.communicate(timeout=HANG_SECONDS)[0].split(), [b"2", b"lost"])
            equal((frozen.returncode, kv.get("frozen/state").value), (0, b"new"))
        finally:
            frozen.kill()
