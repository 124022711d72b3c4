"""The systemd sections of the manual on three hosts, and accidents that they must survive."""

import json
import re
import shlex
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.manual import DOCS, block, blocks_by_section
from tests.releases import LAST, RELEASES, export
from tests.vm.part import Part

HOSTS = ("kv1", "kv2", "kv3")
PROXIES = "kvtwist-proxy@kvhttp kvtwist-proxy@kvredis"
WRITER = "/opt/kvtwist/bin/python /srv/shop/writer.py"
BACKUPS = "/hosts/kv1/var/lib/kvtwist-backup"


class Systemd(Part):
    logs = "journalctl -n 30; for n in 1 2 3; do ssh kv$n journalctl -n 40; done"

    def on(self, host, script, **options):
        return self.sh(f"ssh {host} {shlex.quote(f'set -eo pipefail; {script}')}", **options)

    def follow(self, section, docs=DOCS):
        for script in blocks_by_section(docs)[section]:
            self.sh(script)
            self.machine.prelude += "".join(re.findall(r"\nexport .*", f"\n{script}"))

    def start_writer(self):
        self.sh(
            "sync; systemd-run --unit=writer -p StandardOutput=file:/dev/ttyS2 "
            f"-p StandardError=journal -E KVTWIST_CERT -E KVTWIST_PEERS {WRITER}"
        )

    def writer_log(self):
        """Its complete lines since the last boot."""
        return (self.machine.directory / "acknowledged").read_text().rpartition("\n")[0]

    def show(self, host, name, units="kvtwist"):
        return self.on(host, f"systemctl show --value -p {name} {units}").split()

    def wait_for_probes(self):
        for host in HOSTS:
            self.machine.wait_until(f"curl -fs http://{host}:8101/health/ready?caught-up")

    def step_bootstrap_the_last_release(self):
        """Its own guide installs it, because today's may have options that it refuses."""
        self.sh("start-hosts")
        with TemporaryDirectory() as released:
            export(RELEASES[LAST], Path(released))
            self.follow("Certificates", Path(released, "docs"))
            (install,) = blocks_by_section(Path(released, "docs"))["Install"]
        self.sh(f"cp kv?.pem /released; cd /released\n{install}")  # its wheel and its scripts
        self.follow("Start")
        self.wait_for_probes()
        log = self.on("kv1", "journalctl -u kvtwist -o cat")
        self.assertIn("kv1 listens on", log)
        self.assertNotIn("plugin cache", log)

    def step_upgrade_under_load(self):
        self.start_writer()
        self.assert_upgrades(block("operations/upgrades.md", "upgrade.sh"), "kvcli")
        before = self.writer_log()
        self.sh("sleep 2; systemctl stop writer")
        self.assertNotEqual(self.writer_log(), before)
        self.assert_writes(self.writer_log(), WRITER)
        self.sh("kvcli delete --prefix written: --yes")  # the next writer uses the same keys

    def step_a_restart_of_a_worker_loses_no_job(self):
        self.sh("kvcli cert client shop; scp shop.pem kv2:")
        self.on("kv2", "useradd --system shop; install -D -m 600 -o shop -t /etc/shop shop.pem")
        script = block("operations/systemd.md", "enable --now kvworker@shop")
        self.on("kv2", script.replace("--concurrency 8", "--concurrency 2"))  # for one processor
        restart = "ssh kv2 systemctl restart kvworker@shop"
        self.assert_no_job_is_lost(restart, "/opt/kvtwist/bin/python /srv/shop/billing.py")
        self.on("kv2", "systemctl disable --now kvworker@shop")
        self.assertEqual(self.show("kv2", "Result", "kvworker@shop"), ["success"])

    def step_a_reload_of_a_django_worker_waits_for_its_task(self):
        unit = "kvworker-django@shop"
        self.on(
            "kv2",
            "sed -i 's/^WORK=.*/WORK=--job-timeout 5m/' /etc/shop/worker.env\n"
            "install -m 644 contrib/systemd/kvworker-django@.service /etc/systemd/system/\n"
            f"systemctl start {unit}",
        )
        self.sh("cd /srv/shop; .venv/bin/python -c 'import manage, mail; mail.send.enqueue()'")
        self.machine.wait_until(f"ssh kv2 journalctl -u {unit} | grep 'mail begun'")
        self.on("kv2", f"systemctl reload {unit}")
        self.machine.wait_until(f"ssh kv2 systemctl show -p NRestarts {unit} | grep '=1$'")
        log = self.on("kv2", f"systemctl stop {unit}; journalctl -u {unit}")
        self.assertEqual(
            re.findall(r"mail \w+|Reloaded", log), ["mail begun", "Reloaded", "mail sent"]
        )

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
        self.start_writer()
        self.follow("Rolling restart")
        for host, invocation in zip(HOSTS, before, strict=True):
            self.assertNotEqual(self.show(host, "InvocationID"), invocation)
        self.sh("sleep 2; systemctl is-active writer")  # the last writes follow all clean stops

    def step_power_cut_under_load(self):
        self.machine.cut_power()
        log = self.writer_log()
        self.machine.boot()
        self.sh("start-hosts")
        self.wait_for_probes()
        self.assert_writes(log, WRITER)

    def step_restore_with_a_new_host(self):
        self.on("kv3", "systemctl stop kvtwist; rm -r /var/lib/kvtwist /etc/kvtwist")
        self.follow("Install")
        self.sh(block("operations/systemd.md", "restore.sh"))
        self.on("kv1", "systemctl is-enabled kvtwist")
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
            "kv3",
            block("operations/systemd.md", "RequiresMountsFor") + "systemctl restart kvtwist",
        )
        self.wait_for_probes()

    def step_an_upgrade_starts_a_stopped_node_and_restarts_no_other(self):
        self.on("kv2", "systemctl stop kvtwist")
        before = self.show("kv1", "InvocationID")
        self.sh(block("operations/upgrades.md", "upgrade.sh"))
        self.on("kv2", "systemctl is-active kvtwist")
        self.assertEqual(self.show("kv1", "InvocationID"), before)

    def add_node_on_kv2(self, name):
        self.sh(f"kvcli cert node {name}; scp {name}.pem root@kv2:/etc/kvtwist/")
        self.on(
            "kv2",
            f"cd /etc/kvtwist; chown kvtwist {name}.pem\n"
            f"sed -E '/^(addr|advertise|http)/s/01/11/; s/node.pem/{name}.pem/; s,/data,/{name},' "
            f"node.toml > {name}.toml; systemctl start kvtwist@{name}",
        )
        self.machine.wait_until("curl -fs http://kv2:8111/health/ready?caught-up")

    def step_a_second_node_on_a_host_joins_and_leaves(self):
        self.add_node_on_kv2("second")
        self.sh("kvcli member decommission second --wait")
        self.machine.wait_until("[ $(ssh kv2 systemctl is-active kvtwist@second) = inactive ]")
        self.assertEqual(self.show("kv2", "NRestarts", "kvtwist@second"), ["0"])

    def step_an_upgrade_starts_no_decommissioned_node(self):
        self.add_node_on_kv2("third")
        self.sh("kvcli member decommission kv3 --wait")
        self.machine.wait_until("[ $(ssh kv3 systemctl is-active kvtwist) = inactive ]")
        before = self.show("kv3", "ExecMainStartTimestampMonotonic")
        # The script refuses kv2, as long as a second node runs there.
        output = self.sh(block("operations/upgrades.md", "upgrade.sh").replace(" kv2", ""))
        self.assertIn("only got the package: kv3", output)
        self.assertEqual(self.show("kv3", "ExecMainStartTimestampMonotonic"), before)
