"""docs/operations/systemd.md, followed to the letter on test hosts, with our scripts and units.

The hosts install their dependencies from wheels, which this fetches from the package index.
"""

import json
import re
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.manual import block, blocks_by_section
from tests.packaging.test_install import copy_sources
from tests.processes.hosts import Hosts, require
from tests.processes.nodes import CHECKOUT

INITIAL = ("kv1", "kv2", "kv3")
ALL = (*INITIAL, "kv4")
IN_ETCD = {"/app/color": "green", "/app/two lines": "a\nb", "größe": '{"n": 1}'}

SCRIPTS = "contrib/systemd"
STAND_INS = f"""
systemctl() {{ python -IS {CHECKOUT}/tests/processes/systemctl.py "$@"; }}
ssh() {{
    local ns=${{1#root@}}.proc/ns input=
    [[ $1 != "${{CUT_OFF:-}}" || $2 != *"'restore_data'"* ]] || input='head -c 100 |'
    LOGS=$PWD PIP_NO_INDEX=1 PIP_FIND_LINKS=$PWD/wheels PYTHONPATH= \\
        nsenter --mount=$ns/mnt --net=$ns/net --uts=$ns/uts bash -c "cd /run; $input ${{*:2}}"
}}
scp() {{ cp $(printf '%s\\n' "$@" | sed -E 's|^root@([a-z0-9]+):|\\1.proc/root|'); }}
export -f systemctl ssh
"""
ETCD = """
etcd --data-dir=/var/lib/etcd --listen-client-urls=http://0.0.0.0:2379 \
    --advertise-client-urls=http://etcd1:2379 --listen-peer-urls=http://127.0.0.1:2380 &>etcd.out &
"""


class PageTests(SynchronousTestCase):
    def setUp(self):
        require("etcd", "etcdctl", "systemd-analyze")
        self.hosts = Hosts(self, "desk", "etcd1", *ALL)
        (self.hosts.directory / "contrib").symlink_to(CHECKOUT / "contrib")
        for name in ALL:
            (self.hosts.directory / f"{name}.proc").symlink_to(f"/proc/{self.hosts.pid(name)}")
            self.hosts.run(name, "rm /opt/kvtwist")  # a link to the environment of the tests
        wheels, copy = self.hosts.directory / "wheels", copy_sources(Path(self.mktemp()).absolute())
        subprocess.run((sys.executable, "-m", "pip", "wheel", "-qqw", wheels, copy), check=True)
        self.wheel = Path(shutil.move(*wheels.glob("kvtwist-*"), self.hosts.directory))
        self.sections = blocks_by_section()
        self.followed = set()
        self.exports = ""

    def follow(self, *sections):
        self.followed.update(sections)
        for section in sections:
            for script in self.sections[section]:
                self.at_desk(script)
                self.exports += "".join(re.findall(r"^export .*\n", script, re.M))

    def assert_cannot_bootstrap(self, names):
        for name in names:
            self.assertEqual(self.hosts.run(name, "grep -c ^join /etc/kvtwist/node.toml"), "1\n")

    def at_desk(self, script):
        return self.hosts.run("desk", STAND_INS + self.exports + script)

    def assert_serves(self, host, members):
        """Returns the cluster's id."""
        kvcli = f"kvcli --peers={host}:8001"
        status = json.loads(self.at_desk(f"{kvcli} status --wait --timeout=60 --json"))
        self.assertEqual(sorted(each["name"] for each in status["nodes"]), [*members])
        exported = map(json.loads, self.at_desk(f"{kvcli} export").splitlines())
        self.assertEqual({each["key"]: each["value"] for each in exported}, IN_ETCD)
        return status["cluster_id"]

    def refuses(self, script, reason):
        error = self.assertRaises(AssertionError, self.at_desk, script)
        self.assertIn(reason, str(error).partition(script)[2])

    def pids(self, names=INITIAL):
        return [self.hosts.run(each, "cat /run/kvtwist.service 2>&- || true") for each in names]

    def other_build(self, directory, module, text):
        """Return the path of a wheel with one more module."""
        (self.hosts.directory / directory).mkdir()
        with zipfile.ZipFile(
            shutil.copy(self.wheel, self.hosts.directory / directory), "a"
        ) as file:
            file.writestr(module, text)
        return f"{directory}/{self.wheel.name}"

    def test_from_bootstrap_to_restore(self):
        self.hosts.run("etcd1", ETCD)
        self.follow("Certificates", "Install")
        verify = "systemd-analyze verify --man=no /etc/systemd/system/kvtwist* 2>&1"
        self.assertNotIn("kvtwist", self.hosts.run("kv1", verify))  # a wrong key is only a warning
        self.follow("Start", "Install", "Start")  # a repeated script keeps the configuration
        self.assert_cannot_bootstrap(INITIAL)

        for key, value in IN_ETCD.items():
            self.at_desk(f"etcdctl --endpoints=etcd1:2379 put '{key}' '{value}'")
        self.at_desk("ETCD=etcd1:2379\n" + block("guides/moving-in.md", "etcdctl"))

        self.restart()
        self.at_desk(block("operations/systemd.md", "upgrade.sh"))  # it changes nothing
        self.upgrade()
        self.follow("Add a node")
        before = self.assert_serves("kv4", ALL)
        self.restore(before)
        self.assertNotEqual(self.assert_serves("kv4", ALL), before)
        self.assertEqual({*self.sections}, self.followed)

    def test_a_cluster_of_one_host_starts_again(self):
        self.follow("Certificates")
        self.at_desk(f"{SCRIPTS}/install.sh --peers=kv1 {self.wheel.name} kv1")
        self.assertIn("gets no join", self.at_desk(f"{SCRIPTS}/start.sh kv1 2>&1"))
        self.at_desk(f"kvcli put color green; {SCRIPTS}/restart.sh kv1")
        self.assertEqual(self.at_desk("kvcli get color"), "green\n")

    def restart(self):
        self.at_desk("ssh root@kv3 systemctl stop kvtwist")
        before = self.pids()
        self.refuses(f"{SCRIPTS}/restart.sh --timeout=3 kv1 kv2 kv3", "stopped at kv1")
        self.assertEqual(self.pids(), before)
        self.at_desk("ssh root@kv3 systemctl start kvtwist")
        before = self.pids()
        self.follow("Rolling restart")
        self.assertEqual({*self.pids()} & {"", *before}, set())

    def upgrade(self):
        """A release that cannot start on the second host, and the way back."""
        fails = "import os, socket; socket.gethostname() == 'kv2' and os.getuid() and os._exit(1)"
        wheel, before = self.other_build("new", "fails.pth", fails), self.pids()
        self.refuses(f"{SCRIPTS}/install.sh --peers=kv1 {wheel} kv1", "use upgrade.sh")
        self.refuses(f"{SCRIPTS}/upgrade.sh {wheel} kv1 kv2 kv4", "kv4: kvtwist is not installed")
        self.assertEqual(self.pids(), before)
        self.refuses(f"{SCRIPTS}/upgrade.sh {wheel} kv1 kv2 kv3", "stopped at kv2")
        first, *others = self.pids()
        self.assertNotEqual(first, before[0])
        self.assertEqual(others, ["", before[2]])
        self.at_desk(block("operations/upgrades.md", "upgrade.sh"))
        self.assertNotIn(self.pids()[0], (first, ""))
        self.assertEqual(self.pids()[2], before[2])
        self.assert_serves("kv2", INITIAL)

        # The operator has stopped a node that did not work, and the units differ.
        self.at_desk("ssh root@kv3 systemctl stop kvtwist; cp -rL contrib other")
        self.at_desk("echo '# other' >> other/systemd/kvtwist.service")
        said = self.at_desk(f"{SCRIPTS}/upgrade.sh --contrib=other {self.wheel.name} kv3 2>&1")
        self.assertIn("upgraded kv3. These members are alive, but were not named: kv1 kv2", said)
        self.hosts.run("kv3", "grep -x '# other' /etc/systemd/system/kvtwist.service")
        self.assert_serves("kv3", INITIAL)

        # The first node that starts has no majority.
        self.at_desk("for each in kv1 kv2 kv3; do ssh root@$each systemctl stop kvtwist; done")
        self.at_desk(f"{SCRIPTS}/upgrade.sh --timeout=60 {self.wheel.name} kv1 kv2 kv3")
        self.assert_serves("kv1", INITIAL)

    def restore(self, cluster_id):
        self.follow("Back up")
        self.at_desk("kvcli put after-the-backup lost")
        choose, printed = self.sections["Restore"]
        shown = self.at_desk(choose)
        self.assertIn(f"3 keys of 16 partitions, from cluster {cluster_id[:8]}", shown)
        self.exports += f"BACKUP={shown.split()[0]} DIGEST={shown.split()[-1]}\n"
        self.exports += f"export KVTWIST_CLUSTER_ID={cluster_id}\n"
        before = self.pids(ALL)
        self.followed.add("Restore")
        restore = printed.replace("kv3", "kv3 kv4")
        self.refuses(printed, "must be among the hosts: kv4")
        self.refuses(printed.replace("kv3", "kv4"), "kv3 is in the peers")
        self.refuses(restore.replace("$DIGEST", "0" * 64), "digest")
        config = "/etc/kvtwist/node.toml"
        for damage, repair, reason in (
            ("touch /run/kvworker@shop.service", "rm /run/kvworker*", "first stop kvworker@shop"),
            (f"echo partitions = 4 >> {config}", f"sed -i '$d' {config}", "other peers or part"),
            (f"sed -i s,/var,var, {config}", f"sed -i s,var,/var, {config}", "absolute data-dir"),
        ):
            self.hosts.run("kv4", damage)
            self.refuses(restore, reason)
            self.hosts.run("kv4", repair)
        self.assertEqual(self.pids(ALL), before)

        self.hosts.run("kv4", f"echo replace = true >> {config}")  # the new cluster would refuse it
        self.refuses(f"export CUT_OFF=root@kv2\n{restore}", "stopped at kv2")
        self.hosts.run("kv4", "ls -d /var/lib/kvtwist/data.old-*")
        self.assert_cannot_bootstrap(ALL)
        starts_at_boot = "test -e /etc/systemd/system/enabled.kvtwist.service"
        self.hosts.run("kv1", f"if {starts_at_boot}; then exit 1; fi")
        self.hosts.run("kv3", "rm -r /var/lib/kvtwist")  # as on a host that has never run a node
        self.at_desk(restore)
        self.hosts.run("kv1", starts_at_boot)
        self.assert_cannot_bootstrap(ALL)
        self.exports += "unset KVTWIST_CLUSTER_ID\n"
