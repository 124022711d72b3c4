"""Stands in for ``systemctl`` on a test host: runs the commands of a unit as its user."""

import configparser
import contextlib
import os
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path


def start(name):
    unit = configparser.ConfigParser(interpolation=None)
    unit.read_string(Path("/etc/systemd/system", name).read_text())
    if name.endswith(".timer"):
        return
    service = unit["Service"]
    user, state = service["User"], Path("/var/lib", service["StateDirectory"])
    state.mkdir(int(service["StateDirectoryMode"], 8), exist_ok=True)
    shutil.chown(state, user, user)
    variables = dict(each.split("=", 1) for each in service.get("Environment", "").split())
    for line in filter(None, (service.get("ExecStartPre"), service["ExecStart"])):
        command = shlex.split(line.removeprefix("-").replace("%%", "%").replace("$$", "$"))
        with open(f"{socket.gethostname()}.log", "a") as log:
            process = subprocess.Popen(
                command,
                user=user,
                group=user,
                extra_groups=[],
                cwd="/",
                env={"PATH": "/usr/bin:/bin", **variables},
                stdout=log,
                stderr=log,
            )
        if service["Type"] != "oneshot":
            Path("/run", name).write_text(str(process.pid))
        elif process.wait():  # also after "-": nothing should fail in a test
            sys.exit(f"{line} has failed")


def stop(name):
    pid = int(Path("/run", name).read_text())
    with contextlib.suppress(ProcessLookupError):  # systemctl also stops a stopped unit
        os.kill(pid, signal.SIGTERM)
        while True:
            os.kill(pid, 0)
            time.sleep(0.05)


if __name__ == "__main__" and sys.argv[1:] != ["daemon-reload"]:
    *verb, name = sys.argv[1:]
    act = {"start": start, "enable --now": start, "stop": stop}[" ".join(verb)]
    act(name if "." in name else f"{name}.service")
