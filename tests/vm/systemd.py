"""The systemd sections of the manual on three hosts, and accidents that they must survive."""

import json
import re
import shlex

from tests.manual import block, blocks_by_section
from tests.vm.part import Part

HOSTS = ("kv1", "kv2", "kv3")
PROXIES = "kvtwist-proxy@kvhttp kvtwist-proxy@kvredis"
BACKUPS = "/hosts/kv1/var/lib/kvtwist-backup"


class Systemd(Part):
    logs = "journalctl -n 30; for n in 1 2 3; do ssh kv$n journalctl -n 40; done"

    def on(self, host, script, **options):
        return self.sh(f"ssh {host} {shlex.quote(script)}", **options)

    def follow(self, section):
        for where, script in blocks_by_section()[section]:
            if where == "your machine":
                self.sh(script)
                self.machine.prelude += "".join(re.findall(r"\nexport .*", script))
            for host in HOSTS:
                if where == "each new host" or host in where:
                    self.on(host, script)

    def show(self, host, name, units="kvtwist"):
        return self.on(host, f"systemctl show --value -p {name} {units}").split()

    def wait_for_probes(self):
        for host in HOSTS:
            self.machine.wait_until(f"curl -fs http://{host}:8101/health/ready?caught-up")

    def step_install_and_bootstrap(self):
        self.sh("start-hosts")
        for section in ("Install", "Certificates", "Start"):
            self.follow(section)
        self.wait_for_probes()
        log = self.on("kv1", "journalctl -u kvtwist -o cat")
        self.assertIn("kv1 listens on", log)
        self.assertNotIn("plugin cache", log)

    def step_proxies(self):
        self.sh(
            block("operations/proxies.md", "openssl req") + "cp kvhttp* kvredis* /hosts/kv1/root"
        )
        script = block("operations/proxies.md", "useradd")
        self.on("kv1", script)
        changes = {"kvhttp": "kvredis", "8500": "6379", "8102": "8103", "token": "password"}
        self.on("kv1", re.sub("|".join(changes), lambda found: changes[found[0]], script))
        self.assert_proxies()  # at once, because `systemctl` has waited for their ports

    def step_sighup(self):
        units = f"kvtwist {PROXIES}"
        before = self.show("kv1", "MainPID", units)
        self.on("kv1", f"systemctl kill -s HUP {units}")
        self.machine.wait_until("[ $(ssh kv1 journalctl | grep -c 'SIGHUP is ignored') = 3 ]")
        self.assert_proxies()
        self.assertEqual(self.show("kv1", "MainPID", units), before)

    def step_renew_a_certificate(self):
        served = (
            "openssl s_client -connect kv2:8001 -cert admin.pem > served 2>&1 || true\n"
            "openssl x509 -in served -noout -serial"
        )
        old = self.sh(served)
        self.sh("kvcli cert node kv2 --force; scp kv2.pem root@kv2:/etc/kvtwist/new.pem")
        self.on("kv2", "mv /etc/kvtwist/{new,node}.pem")
        self.assertEqual(self.sh(served), old)
        self.on("kv2", "chown kvtwist /etc/kvtwist/node.pem")
        self.assertEqual(self.sh(served), self.sh("openssl x509 -in kv2.pem -noout -serial"))

    def step_back_up_while_a_node_is_down(self):
        self.on("kv1", "systemctl stop kvtwist")
        self.assertEqual(self.show("kv1", "Result"), ["success"])
        self.follow("Back up")
        self.old_cluster = self.choose_backup()

    def step_failed_starts_are_reported_and_repeated(self):
        for unit, file in (
            ("kvtwist", "/etc/kvtwist/node.pem"),
            ("kvtwist-proxy@kvhttp", "/etc/kvhttp/kvhttp.secret"),
        ):
            self.on("kv1", f"systemctl stop {unit}; mv {file} late")
            self.assertIn("failed", self.on("kv1", f"systemctl start {unit}", fails=True))
            self.on("kv1", f"mv late {file}")
            self.machine.wait_until(f"ssh kv1 systemctl is-active {unit}")

    def step_reboot(self):
        """The timer has missed its hour. Its backup begins before the other hosts are up."""
        override = "/etc/systemd/system/kvtwist-backup.timer.d/now.conf"
        self.on("kv1", f"install -Dm644 <(printf '[Timer]\\nRandomizedDelaySec=0\\n') {override}")
        self.machine.reboot()
        self.sh("start-hosts")
        self.wait_for_probes()
        self.assertEqual(self.sh("kvcli get user/42"), "alice")
        self.assert_proxies()
        self.machine.wait_until(f"[ $(ls {BACKUPS}/*.backup | wc -l) = 2 ]")
        self.on("kv1", f"systemctl disable --now kvtwist-backup.timer {PROXIES}")

    def step_rolling_restart_under_load(self):
        before = [self.show(host, "InvocationID") for host in HOSTS]
        self.sh(
            "sync; systemd-run --unit=writer --same-dir -E KVTWIST_CERT -E KVTWIST_PEERS "
            "/opt/kvtwist/bin/python -P writer.py"
        )
        self.follow("Rolling restart")
        for host, invocation in zip(HOSTS, before, strict=True):
            self.assertNotEqual(self.show(host, "InvocationID"), invocation)
        self.sh("sleep 2; systemctl is-active writer")  # the last writes follow all clean stops

    def step_power_cut_under_load(self):
        self.machine.cut_power()
        count = (self.machine.directory / "acknowledged").read_text().count("\n")
        self.assertGreater(count, 20)
        self.machine.boot()
        self.sh("start-hosts")
        self.wait_for_probes()
        self.assertEqual(self.sh(f"/opt/kvtwist/bin/python -P writer.py {count}"), "lost: []")

    def step_restore_with_a_new_host(self):
        self.on("kv3", "systemctl stop kvtwist; rm -r /var/lib/kvtwist")
        self.follow("Restore")
        self.follow("Start")
        self.wait_for_probes()
        keys = {json.loads(line)["key"] for line in self.sh("kvcli export").splitlines()}
        self.assertIn("user/42", keys)
        self.assertNotIn("written:0", keys)

    def step_backups_of_the_old_cluster_stay(self):
        self.on("kv1", "systemctl start kvtwist-backup")
        files = self.sh(f"ls {BACKUPS}").split()
        self.assertEqual([self.old_cluster in each for each in files], [True, True, False])

    def step_another_disk(self):
        self.on(
            "kv3",
            "systemctl stop kvtwist; mkdir -p /srv; mv /var/lib/kvtwist /srv\n"
            "sed -i s,/var/lib,/srv, /etc/kvtwist/node.toml",
        )
        self.on("kv3", "systemctl start kvtwist", fails=True)
        self.assertIn("ReadWritePaths=", self.on("kv3", "journalctl -u kvtwist -n 10"))
        self.on(
            "kv3", block("operations/systemd.md", "RequiresMountsFor") + "systemctl restart kvtwist"
        )
        self.wait_for_probes()

    def step_a_second_node_on_a_host_joins_and_leaves(self):
        self.sh("kvcli cert node second; scp second.pem root@kv2:/etc/kvtwist/")
        self.on(
            "kv2",
            "cd /etc/kvtwist; chown kvtwist second.pem\n"
            "sed -E '/^(addr|advertise|http)/s/01/11/; s/node.pem/second.pem/; s,/data,/second,' "
            "node.toml > second.toml; systemctl start kvtwist@second",
        )
        self.machine.wait_until("curl -fs http://kv2:8111/health/ready?caught-up")
        self.sh("kvcli member decommission second --wait")
        self.machine.wait_until("[ $(ssh kv2 systemctl is-active kvtwist@second) = inactive ]")
        self.assertEqual(self.show("kv2", "NRestarts", "kvtwist@second"), ["0"])
