"""docs/operations/systemd.md, followed to the letter on test hosts, with our units."""

import json
import re

from twisted.trial.unittest import SynchronousTestCase

from tests.manual import block, blocks_by_section
from tests.processes.hosts import Hosts, require
from tests.processes.nodes import CHECKOUT

INITIAL = ("kv1", "kv2", "kv3")
ALL = (*INITIAL, "kv4")
IN_ETCD = {"/app/color": "green", "/app/two lines": "a\nb", "größe": '{"n": 1}'}

STAND_INS = f"""
systemctl() {{ python {CHECKOUT}/tests/processes/systemctl.py "$@"; }}
export -f systemctl
ssh() {{
    local ns=${{1#root@}}.proc/ns
    nsenter --mount=$ns/mnt --net=$ns/net --uts=$ns/uts bash -c "cd $PWD; ${{*:2}}"
}}
scp() {{ cp $(printf '%s\\n' "$@" | sed -E 's|^root@([a-z0-9]+):|\\1.proc/root|'); }}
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

    def test_from_bootstrap_to_restore(self):
        self.hosts.run("etcd1", ETCD)
        self.follow("Certificates", "Install")
        verify = "systemd-analyze verify --man=no /etc/systemd/system/kvtwist* 2>&1"
        self.assertNotIn("kvtwist", self.hosts.run("kv1", verify))  # a wrong key is only a warning
        self.follow("Start", "Install")  # a repeated script keeps the configuration
        self.assert_cannot_bootstrap(INITIAL)

        for key, value in IN_ETCD.items():
            self.at_desk(f"etcdctl --endpoints=etcd1:2379 put '{key}' '{value}'")
        self.at_desk("ETCD=etcd1:2379\n" + block("guides/moving-in.md", "etcdctl"))

        self.follow("Add a node", "Install", "Start")
        before = self.assert_serves("kv4", ALL)

        self.follow("Back up")
        self.at_desk("kvcli put after-the-backup lost")
        shown = self.at_desk(block("operations/backup.md", "for file in backups"))
        self.assertIn(f"3 keys of 16 partitions, from cluster {before[:8]}", shown)
        self.exports += f"BACKUP={shown.split()[0]} DIGEST={shown.split()[-1]}\n"
        (restore,) = self.sections["Restore"]
        elsewhere = restore.replace("data=/var/lib", "data=/srv")
        self.assertIn(
            "that kv1 uses /srv", str(self.assertRaises(AssertionError, self.at_desk, elsewhere))
        )
        self.assertEqual(self.at_desk("kvcli get after-the-backup").strip(), "lost")
        cut_off = restore.replace('< "$BACKUP"', '< <(head -c 100 "$BACKUP")')
        self.assertRaises(AssertionError, self.at_desk, cut_off)
        self.hosts.run("kv4", "ls -d /var/lib/kvtwist/data.old-*")
        self.assert_cannot_bootstrap(ALL)
        self.hosts.run("kv3", "rm -r /var/lib/kvtwist")  # as on a host that has never run a node
        self.follow("Restore", "Start")
        self.assert_cannot_bootstrap(ALL)
        self.assertNotEqual(self.assert_serves("kv4", ALL), before)
        self.assertEqual({*self.sections} - self.followed, {"Rolling restart"})  # see tests/vm
