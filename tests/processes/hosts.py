"""Test hosts: namespaces with their own network, name, processes, users and system directories.

They reach only each other. Everything on them ends with the test's process.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from twisted.trial.unittest import SkipTest

from tests.processes.nodes import CHECKOUT, environment

SECONDS_MAX = 600

_BOOT = """
hostname "$1"
mount -t tmpfs -o mode=755 none /run
for each in etc opt; do
    mkdir /run/$each /run/$each.work
    mount -t overlay -o lowerdir=/$each,upperdir=/run/$each,workdir=/run/$each.work none /$each
done
for each in /var/lib /var/log; do mount -t tmpfs -o mode=755 none $each; done
cp "$2" /etc/hosts
ln -sfn "$3" /opt/kvtwist
ip link set lo up
"""


def require(*programs):
    for program in programs:
        if shutil.which(program) is None:
            raise SkipTest(f"{program} is not installed")


def _exposing(*paths):
    """Commands that let all users of a host read *paths*, as if they were installed. A private
    directory above one, such as /root, is replaced by an empty one."""
    opens, hides, binds = [], set(), []
    names = {name for each in map(Path, paths) for name in (each, each.resolve())}
    for handle, path in enumerate(sorted(names), 3):
        if closed := [each for each in path.parents if not each.stat().st_mode & 0o001]:
            hides.add(f"mount -t tmpfs -o mode=755 none '{closed[-1]}'")
            if path.is_symlink():  # a Python that is only linked from a home is not in it
                binds.append(f"mkdir -p '{path.parent}'; ln -s '{path.resolve()}' '{path}'")
                continue
            opens.append(f"exec {handle}<'{path}'")
            binds.append(f"mkdir -p '{path}'; mount -c --bind /proc/self/fd/{handle} '{path}'")
    return "\n".join((*opens, *hides, *binds))


class Hosts:
    """Hosts on one bridge. The first is the operator's machine.

    :ivar directory: where commands run. All hosts see it.
    """

    def __init__(self, test, *names):
        require("ip", "unshare", "nsenter")
        probe = subprocess.run(("unshare", "--net", "--mount", "true"), capture_output=True)
        if os.geteuid() != 0 or probe.returncode:
            raise SkipTest("network namespaces need root")
        self.directory = Path(tempfile.mkdtemp(prefix="kvtwist-hosts-"))
        self.directory.chmod(0o755)
        test.addCleanup(shutil.rmtree, self.directory)
        self._inits = {}
        test.addCleanup(self._close)
        ips = {name: f"10.77.0.{number}" for number, name in enumerate(names, 1)}
        table = self.directory / "hosts"
        table.write_text("".join(f"{ip} {name}\n" for name, ip in ips.items()))
        for number, (name, ip) in enumerate(ips.items()):
            self._boot(name, table)
            if not number:
                self._ip(name, "link add name lan up type bridge")
            else:
                far_end = f"peer name lan netns {self.pid(name)}"
                self._ip(names[0], f"link add name to{number} up master lan type veth {far_end}")
            self._ip(name, f"address add {ip}/24 dev lan")
            self._ip(name, "link set lan up")

    def _boot(self, name, table):
        needed = _exposing(sys.base_prefix, sys.prefix, CHECKOUT, self.directory)
        script = f"umask 022\n{_BOOT}{needed}\necho up; read"
        spaces = ("--net", "--mount", "--propagation=private", "--uts", "--pid", "--fork")
        command = ("unshare", *spaces, "bash", "-ec", script, "-", name, table, sys.prefix)
        init = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self._inits[name] = init
        assert init.stdout.readline() == b"up\n", f"{name} did not boot"

    def _ip(self, name, arguments):
        enter = ("nsenter", f"--target={self.pid(name)}", "--net")
        subprocess.run((*enter, "ip", *arguments.split()), check=True)

    def pid(self, name):
        return self._inits[name].pid

    def run(self, name, script):
        """Run a shell script as root on a host, and return its output. It must succeed."""
        pid = self.pid(name)
        spaces = ("--net", "--mount", "--uts", f"--pid=/proc/{pid}/ns/pid_for_children")
        enter = ("nsenter", f"--target={pid}", *spaces)
        variables = {key: text for key, text in environment().items() if "proxy" not in key.lower()}
        variables["PATH"] = f"{sys.prefix}/bin:{os.environ['PATH']}"
        done = subprocess.run(
            (*enter, "bash", "-euo", "pipefail", "-c", f"cd '{self.directory}'\n{script}"),
            env=variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=SECONDS_MAX,
        )
        if done.returncode:
            logs = "".join(each.read_text() for each in sorted(self.directory.glob("*.log")))
            raise AssertionError(f"on {name}:\n{script}\n{done.stdout}{done.stderr}\n{logs}")
        return done.stdout

    def _close(self):
        for init in self._inits.values():
            init.communicate()
