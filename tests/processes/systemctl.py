"""Stands in for ``systemctl`` on a test host: runs the commands of a unit as its user."""

import configparser
import contextlib
import os
import re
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
    with (
        open(f"{os.environ['LOGS']}/{socket.gethostname()}.log", "a") as log,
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
                Path("/run", name).unlink()
                sys.exit(f"{name} has failed")


def stop(name):
    Path("/run/ActiveState").unlink(missing_ok=True)
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it may be stopped already
        pid = int(Path("/run", name).read_text())
        Path("/run", name).unlink()
        os.kill(pid, signal.SIGTERM)
        while True:
            os.kill(pid, 0)
            time.sleep(0.05)


def enable(name):
    Path("/etc/systemd/system", f"enabled.{name}").touch()


def disable(name):
    Path("/etc/systemd/system", f"enabled.{name}").unlink(missing_ok=True)


def main_pid(name):
    """As /proc shows it, which belongs to another PID namespace."""
    pid, namespace = Path("/run", name).read_text(), os.readlink("/proc/self/ns/pid")
    for path in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            is_near = os.readlink(path / "ns/pid") == namespace
            if is_near and re.search(rf"^NSpid:.*\t{pid}$", (path / "status").read_text(), re.M):
                return path.name
    return 0


def show(name, key):
    """A test sets a property with the file /run/KEY, which counts until the unit starts."""
    is_active = Path("/run", name).exists()
    if not is_active and Path("/run", key).exists():
        return Path("/run", key).read_text().strip()
    if key == "MainPID":
        return main_pid(name)
    is_enabled = Path("/etc/systemd/system", f"enabled.{name}").exists()
    return {
        "ActiveState": "active" if is_active else "inactive",
        "UnitFileState": "enabled" if is_enabled else "disabled",
        "ExecMainCode": 0,
        "ExecMainStatus": 0,
    }[key]


def main(verb, *arguments):
    names = [each for each in arguments if not each.startswith("-")]
    if verb == "list-units":
        for path in (each for pattern in names for each in Path("/run").glob(pattern)):
            print(path.name, "loaded active running")
    elif verb == "show":
        print(show(f"{names[-1]}.service", names[0]))
    elif verb != "daemon-reload":
        steps = {"start": [start], "stop": [stop], "restart": [stop, start]}
        steps |= {"enable": [enable, start], "disable": [disable, stop]}  # always with --now
        for step in steps[verb]:
            step(names[0] if "." in names[0] else f"{names[0]}.service")


if __name__ == "__main__":
    main(*sys.argv[1:])
