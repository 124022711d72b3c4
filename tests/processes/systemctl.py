"""Stands in for ``systemctl`` on a test host: runs the commands of a unit as its user."""

import configparser
import contextlib
import os
import select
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
    if name.endswith(".timer") or Path("/run", name).exists():
        return
    service = unit["Service"]
    user, state = service["User"], Path("/var/lib", service["StateDirectory"])
    state.mkdir(int(service["StateDirectoryMode"], 8), exist_ok=True)
    shutil.chown(state, user, user)
    settings = service.get("Environment", "").split()
    if file := service.get("EnvironmentFile"):
        settings += Path(file.removeprefix("-")).read_text().split()
    variables = dict(each.split("=", 1) for each in settings)
    variables["PYTHONPATH"] = os.environ["PYTHONPATH"]  # this checkout, whichever is installed
    with (
        open(f"{socket.gethostname()}.log", "a") as log,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager,
    ):
        manager.bind("\0notify")
        process = subprocess.Popen(
            shlex.split(service["ExecStart"]),
            user=user,
            group=user,
            extra_groups=[],
            cwd="/",
            env={"PATH": "/usr/bin:/bin", "NOTIFY_SOCKET": "@notify", **variables},
            stdout=log,
            stderr=log,
        )
        if service["Type"] == "oneshot":
            sys.exit(process.wait())
        Path("/run", name).write_text(str(process.pid))
        while not select.select([manager], [], [], 0.1)[0]:
            if process.poll() is not None:
                sys.exit(f"{name} has failed")


def stop(name):
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it may be stopped already
        pid = int(Path("/run", name).read_text())
        Path("/run", name).unlink()
        os.kill(pid, signal.SIGTERM)
        while True:
            os.kill(pid, 0)
            time.sleep(0.05)


if __name__ == "__main__" and sys.argv[1:] != ["daemon-reload"]:
    *verb, name = sys.argv[1:]
    act = {"start": start, "enable --now": start, "stop": stop}[" ".join(verb)]
    act(name if "." in name else f"{name}.service")
