"""Runs the manual's deployments in a virtual machine; see docs/internals/releasing.md.

python -m tests.vm [systemd] [compose] [kubernetes]

Without arguments, it runs the parts that `tests.vm.changes` finds necessary.
"""

import os
import shutil
import signal
import subprocess
import sys
import time
import traceback
from contextlib import closing, suppress
from pathlib import Path

from tests.releases import LAST, RELEASES
from tests.times import HEADING, row
from tests.vm.changes import choose_parts
from tests.vm.compose import Compose
from tests.vm.kubernetes import Kubernetes
from tests.vm.machine import Machine
from tests.vm.systemd import Systemd

CHECKOUT = Path(__file__).resolve().parents[2]
PARTS = {"systemd": Systemd, "compose": Compose, "kubernetes": Kubernetes}
PROGRAMS = ("mmdebstrap", "qemu-system-x86_64", "mke2fs", "micromamba")


def passes(name, directory):
    with closing(Machine(directory / name)) as machine:
        machine.boot()
        part = PARTS[name](machine)
        for step in part.steps():
            title = step.__name__.removeprefix("step_").replace("_", " ")
            print(f"{time.strftime('%T')} {name}: {title}", flush=True)
            try:
                step()
            except AssertionError, TimeoutError:
                traceback.print_exc()
                with suppress(AssertionError, OSError):
                    machine.run(part.logs)
                print(f"{name} has failed: see {machine.directory}/commands.log", flush=True)
                return False
    print(f"{time.strftime('%T')} {name} has passed", flush=True)
    return True


def main(names):
    if not {*names} <= {*PARTS}:
        sys.exit(f"the parts are: {', '.join(PARTS)}")
    if os.geteuid() or not all(map(shutil.which, PROGRAMS)):
        sys.exit(
            "this needs root, micromamba, and Debian's mmdebstrap, qemu-system-x86 and e2fsprogs"
        )
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the machine ends too
    directory = Path(os.environ.get("VM_DIR") or CHECKOUT / "build/vm").resolve()
    directory.mkdir(parents=True, exist_ok=True)
    make_disk = "tests/vm/disk.sh", directory, sys.executable, RELEASES[LAST]
    start = os.times()
    if subprocess.call(make_disk, cwd=CHECKOUT):
        sys.exit("cannot make the machine's disk")
    rows, failed = [row("disk", True, start)], []
    for name in names:
        began = os.times()
        if not passes(name, directory):
            failed.append(name)
        rows.append(row(name, name not in failed, began))
    print(HEADING, *rows, row("all", not failed, start), sep="\n")
    sys.exit(f"failed: {', '.join(failed)}" if failed else 0)


if __name__ == "__main__":
    if parts := sys.argv[1:] or choose_parts():
        main(parts)
