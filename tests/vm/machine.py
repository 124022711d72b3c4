"""A virtual machine with one emulated processor and no network device.

Its clock counts instructions, so a slow or busy host causes no timeouts in it.
"""

import base64
import re
import shlex
import socket
import subprocess
from datetime import UTC, datetime, timedelta

SILENT_SECONDS_MAX = 1800
KERNEL = (
    "console=ttyS0 quiet panic=-1 mitigations=off nokaslr norandmaps cryptomgr.notests "
    "init_on_alloc=0 apparmor=0 audit=0 tsc=reliable"
)
QEMU = """
qemu-system-x86_64 -accel tcg,tb-size=2000 -icount shift=0 -smp 1 -m 5G -nic none -nodefaults
-display none -no-reboot -rtc clock=vm,base={now:%Y-%m-%dT%H:%M:%S} -device virtio-rng-pci
-kernel ../system/vmlinuz -initrd ../system/initrd
-drive if=virtio,format=raw,cache=unsafe,file=disk.img
-chardev socket,id=agent,fd={agent}
-serial file:console.log -serial chardev:agent -serial file:acknowledged
"""


class Machine:
    """It runs on a copy of the disk in the parent of *directory*, and keeps its logs there.

    :ivar prelude: shell commands that precede each script.
    """

    def __init__(self, directory):
        directory.mkdir(exist_ok=True)
        subprocess.run(("cp", "--sparse=always", "../disk.img", "."), cwd=directory, check=True)
        self.directory = directory
        self.prelude = ""
        self._log = (directory / "commands.log").open("wb", buffering=0)
        # Noon is far from the backup's hour, and tomorrow is after the times of all files.
        self._now = datetime.now(UTC).replace(hour=12)

    def boot(self):
        """Each boot is a day after the one before."""
        self._now += timedelta(days=1)
        self._agent, far_end = socket.socketpair()
        self._agent.settimeout(SILENT_SECONDS_MAX)
        with far_end:
            command = *QEMU.format(now=self._now, agent=far_end.fileno()).split(), "-append", KERNEL
            self._qemu = subprocess.Popen(command, cwd=self.directory, pass_fds=[far_end.fileno()])
        self._answer()

    def reboot(self):
        self._send("systemctl reboot")
        self._qemu.wait(SILENT_SECONDS_MAX)
        self._agent.close()
        self.boot()

    def cut_power(self):
        """The guest loses its page cache. What it has sent to its disk stays."""
        self._qemu.kill()
        self._qemu.wait()
        self._agent.close()

    def close(self):
        self.cut_power()
        self._log.close()

    def run(self, script, *, fails=False):
        """Run *script* as root, and return all its output. It must succeed, or fail if *fails*."""
        self._send(script)
        output, status = self._answer()
        assert bool(status) == fails, f"{script}\n{output}\nexited with {status}"
        return output

    def wait_until(self, condition):
        loop = f"until {condition}; do sleep 3; done"
        self.run(f"timeout 150 bash -c {shlex.quote(loop)}")

    def _send(self, script):
        self._log.write(f"\n{datetime.now(UTC):%T} $ {script.strip()}\n".encode())
        self._agent.sendall(base64.b64encode(f"{self.prelude}\n{script}".encode()) + b"\n")

    def _answer(self):
        received = b""
        while not (end := re.search(rb"== status (\d+)\n", received[-20:])):
            data = self._agent.recv(65536)
            assert data, "the machine has stopped: see console.log"
            self._log.write(data)
            received += data
        return received.rpartition(end[0])[0].decode(errors="replace").strip(), int(end[1])
