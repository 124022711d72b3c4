"""One list of properties for systemd, Compose and Kubernetes, so that a fix reaches all three.

They are read from contrib/, and from the manual's procedures, which run with stand-ins for all
programs. `tests.processes.test_deployment`, `test_containers` and `tests.vm` run real nodes.
"""

import configparser
import os
import re
import shlex
import shutil
import subprocess
import tempfile
from functools import cache
from pathlib import Path

import yaml
from twisted.trial.unittest import SkipTest, SynchronousTestCase

from kvtwist import __version__
from tests.manual import DOCS, block, blocks_by_section

CONTRIB = DOCS.with_name("contrib")
SYSTEMD, COMPOSE, KUBERNETES = (
    f"operations/{name}.md" for name in ("systemd", "compose", "kubernetes")
)
STAND_INS = """
exec 3>&1
called() {
    echo "$*" >&3
    case "$*" in *"ps --services" | *"get pods"*) printf 'node-%s\\n' 1 2 3; esac
    ! [[ "$*" =~ $FAILING ]]
}
for name in kvcli docker kubectl systemctl ssh scp curl runuser mv sed; do
    eval "$name() { called $name \\"\\$@\\"; }"
done
"""
FOR_SCRIPTS = """
touch admin.pem; ln -s CONTRIB contrib; unset -f sed
kvcli() {
    called kvcli "$@" || return
    [[ $1 != check ]] || echo "is sound: 1 key of 16 partitions, from cluster 1"
}
ssh() {
    set -- "$1" "${2: -200}"
    called ssh "$1" "${2##*'"$@"'}" || return
    [[ $2 != *"'hold_lock'"* ]] || { exec 2>&- 3>&-; echo locked; while read -r; do :; done; }
    [[ $2 != *"'examine_restore'"* ]] || echo kv1:8001,kv2:8001,kv3:8001
}
sleep() { command sleep 0.02; }
export -f called kvcli ssh curl sleep
""".replace("CONTRIB", shlex.quote(str(CONTRIB)))
"""Shows a call on a host without the text of host.sh, which the deployment's own test runs."""


@cache
def calls(script, failing="^$", digest="0123"):
    """The commands that *script* runs when it is pasted into a shell, and those that match
    *failing* fail."""
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "restore.backup").touch()
        script = re.sub("/(etc|var/lib)/kvtwist", ".", script)
        variables = {"FAILING": failing, "BACKUP": "restore.backup", "DIGEST": digest}
        variables["PATH"] = os.defpath
        command = ("bash", "--norc", "-c", STAND_INS + script)
        done = subprocess.run(command, cwd=directory, env=variables, capture_output=True, text=True)
    return done.stdout


def unit(name):
    parser = configparser.ConfigParser(interpolation=None)
    parser.read_string((CONTRIB / f"systemd/{name}.service").read_text())
    return parser


def documents(name):
    return [*yaml.safe_load_all((CONTRIB / name).read_text())]


class Properties:
    """A deployment's `setUp` provides what these tests read.

    :cvar stops, waits: patterns for the commands that stop a node, and that wait for its probe.
    :cvar allows_bootstrap: a pattern for the command that removes ``join`` in a restore.
    :cvar restores: a pattern for the command that makes a data directory from the backup.
    """

    restores = "restore - "

    def test_the_probe_needs_the_data(self):
        self.assertIn("/health/ready?caught-up", self.probe)

    def test_a_start_waits_for_no_other_node(self):
        self.assertTrue(self.starts_alone)

    def test_a_node_runs_again_after_sighup_or_any_failure(self):
        self.assertTrue(self.keeps_running)

    def test_a_rolling_restart_waits_before_and_after_each_node(self):
        steps = ["status --wait", self.stops, self.waits]
        self.assertEqual(re.findall("|".join(steps), calls(self.rolling_restart)), steps * 3)

    def test_a_rolling_restart_ends_at_a_failure(self):
        self.assertEqual(calls(self.rolling_restart, "status --wait").count(self.stops), 0)
        self.assertEqual(calls(self.rolling_restart, self.waits).count(self.stops), 1)

    def test_a_second_bootstrap_is_ruled_out(self):
        self.assertRegex(self.bootstrap, "KVNODE_JOIN|add_join")

    def test_backups_spare_other_clusters(self):
        self.assertIn("--keep=7", self.backup)

    def test_backups_know_all_initial_members(self):
        self.assertEqual(self.backup_peers.count(":8001"), 3)

    def test_a_failed_backup_is_repeated(self):
        self.assertTrue(self.repeats_backups)

    def test_a_restore_begins_only_with_a_chosen_backup(self):
        """The digest comes from the line that shows a file's cluster and keys."""
        self.assertEqual(calls(self.restore[0], digest=""), "")
        checked = "kvcli check restore.backup --digest=0123\n"
        self.assertEqual(calls(self.restore[0], "kvcli check"), checked)

    def test_a_failed_restore_allows_no_bootstrap(self):
        script = "".join(self.restore)
        self.assertRegex(calls(script), self.allows_bootstrap)
        self.assertNotRegex(calls(script, self.restores), self.allows_bootstrap)


class SystemdTests(Properties, SynchronousTestCase):
    stops, waits, allows_bootstrap = "restart_node", "caught-up", "remove_join"
    restores = "kv3 .*restore_data"

    def setUp(self):
        node, backup = unit("kvtwist")["Service"], unit("kvtwist-backup")["Service"]
        sections = blocks_by_section()
        self.rolling_restart = FOR_SCRIPTS + block(SYSTEMD, "restart.sh")
        self.probe = calls(self.rolling_restart)
        self.starts_alone = not {"execstartpre", "execstartpost"} & {*node}
        self.keeps_running = (node["Restart"], node["RestartPreventExitStatus"]) == ("always", "0")
        self.bootstrap = calls(FOR_SCRIPTS + sections["Start"][-1])
        self.backup = backup["ExecStart"]
        setup = block(SYSTEMD, backup["EnvironmentFile"].lstrip("-"))
        self.backup_peers = calls(f"{sections['Certificates'][0]}touch backup.pem\n{setup}")
        self.repeats_backups = backup["Restart"] == "on-failure"
        self.restore = [FOR_SCRIPTS + block(SYSTEMD, "restore.sh")]

    def test_a_restore_stops_nothing_unless_all_hosts_answer(self):
        self.assertIn("set_data_aside", calls(self.restore[0]))
        self.assertNotIn("set_data_aside", calls(self.restore[0], "root@kv3"))

    def test_only_a_complete_restore_says_so(self):
        script = f"exec 2>&1\n{self.restore[0]}"
        self.assertIn("restored", calls(script))
        for failing in (self.restores, "status --wait"):
            self.assertNotIn("restored", calls(script, failing))

    def test_a_damaged_backup_is_named(self):
        script = f"{FOR_SCRIPTS}kvcli() {{ echo is damaged; return 1; }}\n"
        script += "contrib/systemd/restore.sh --digest=1 restore.backup kv1 2>&1"
        self.assertEqual(calls(script), "restore.sh: is damaged\n")

    def test_a_restart_first_waits_for_the_calls_of_an_interrupted_run(self):
        before = calls(self.rolling_restart).partition("status --wait")[0]
        self.assertEqual(re.findall(r"root@(\w+) .*'step' 'true'", before), ["kv1", "kv2", "kv3"])

    def test_cdpath_changes_nothing(self):
        restart = self.rolling_restart
        self.assertEqual(calls(f"export CDPATH=.\n{restart}"), calls(restart))

    def test_bad_arguments_reach_no_host(self):
        for arguments, message in (
            ("restart.sh", "the hosts are missing"),
            ("restart.sh kv1 kv1", "named twice"),
            ("restart.sh 'kv1; reboot'", "not a host name"),
            ("start.sh --timeout=1m kv1", "a number of seconds"),
            ("start.sh --peers=kv1 kv1", "cannot use --peers"),
            ("upgrade.sh kvtwist-2.whl kv1", "not a wheel"),
            ("upgrade.sh kvtwist-1.whl", "the hosts are missing"),
            ("upgrade.sh --contrib=. kvtwist-1.whl kv1", "has no systemd/kvtwist.service"),
            ("upgrade.sh kvtwist-1.whl kvtwist-2.whl kv1", "not a host name"),
            ("install.sh --peers=kv4 kvtwist-1.whl kv4", "no host of KVTWIST_PEERS"),
            ("install.sh kvtwist-1.whl kv4", "--peers must name"),
            ("install.sh --peers=kv1:8001 kvtwist-1.whl kv1", "not a host name"),
            ("install.sh --peers=kv1 kvtwist-1.whl kv1", "kv1.pem is missing"),
            ("install.sh --package-only --peers=kv1 kvtwist-1.whl kv1", "takes no --peers"),
            ("restart.sh --force=no kv1", "cannot use --force"),
        ):
            script = f"{FOR_SCRIPTS}touch kvtwist-1.whl\n"
            script += f"KVTWIST_PEERS=kv2:8001,kv1:8001 contrib/systemd/{arguments} 2>&1"
            self.assertRegex(calls(script), rf"\A\w+\.sh: .*{message}.*\n\Z")

    def test_the_scripts_pass_shellcheck(self):
        if shutil.which("shellcheck") is None:
            raise SkipTest("shellcheck is not installed")
        command = ("shellcheck", "--external-sources", *CONTRIB.glob("systemd/*.sh"))
        done = subprocess.run(command, capture_output=True, text=True)
        self.assertEqual((done.returncode, done.stdout), (0, ""))

    def test_failed_starts_are_reported_and_repeated(self):
        for name in ("kvtwist", "kvtwist-proxy@"):
            service = unit(name)["Service"]
            self.assertEqual((service["Type"], service["Restart"]), ("notify", "always"))

    def test_the_template_differs_only_in_its_file(self):
        template = unit("kvtwist@")["Service"]
        named = {key: value.replace("%i", "node") for key, value in template.items()}
        self.assertEqual(named, dict(unit("kvtwist")["Service"]))


class ComposeTests(Properties, SynchronousTestCase):
    stops, waits, allows_bootstrap = "--force-recreate", "--wait node", "sed .*JOIN/d"

    def setUp(self):
        node = documents("docker/compose.yaml")[0]["services"]["node-3"]
        backup = documents("docker/compose.backup.yaml")[0]["services"]["backup"]
        self.probe = node["healthcheck"]["test"][-1]
        self.rolling_restart = block(COMPOSE, self.stops)
        self.starts_alone = "depends_on" not in node
        self.keeps_running = (
            node["restart"] == "unless-stopped" and "--ignore-signal=HUP" in node["entrypoint"]
        )
        self.bootstrap = block(COMPOSE, "docker build")
        self.backup = backup["entrypoint"]
        self.backup_peers = backup["environment"]["KVTWIST_PEERS"]
        self.repeats_backups = "--every=1d" in self.backup
        self.restore = [block(COMPOSE, "down --volumes")]


class KubernetesTests(Properties, SynchronousTestCase):
    stops, waits, allows_bootstrap = "delete pod", "condition=Ready", "KVNODE_JOIN-"

    def setUp(self):
        service, _, nodes = (each["spec"] for each in documents("kubernetes/kvtwist.yaml"))
        pod = nodes["template"]["spec"]
        (node,) = pod["containers"]
        _, deployment = documents("kubernetes/kvbackup.yaml")
        (backup,) = deployment["spec"]["template"]["spec"]["containers"]
        self.probe = node["readinessProbe"]["httpGet"]["path"]
        self.rolling_restart = block(KUBERNETES, "kubectl get pods")
        killing = {node[each]["httpGet"]["path"] for each in ("startupProbe", "livenessProbe")}
        self.starts_alone = (
            service["publishNotReadyAddresses"]
            and nodes["podManagementPolicy"] == "Parallel"
            and killing == {"/health/live"}
        )
        self.keeps_running = pod.get("restartPolicy", "Always") == "Always"
        page = (DOCS / KUBERNETES).read_text()
        self.bootstrap = re.search(r"The bootstrap takes(.+\n)+", page)[0]
        self.backup = backup["command"]
        variables = {each["name"]: each.get("value") for each in backup["env"]}
        self.backup_peers = variables["KVTWIST_PEERS"]
        self.repeats_backups = "--every=1d" in self.backup
        self.restore = [block(KUBERNETES, "restore-patch")]


class ImageTests(SynchronousTestCase):
    def test_all_name_this_release(self):
        """Without a tag, a new build would upgrade whichever node restarts."""
        files = *CONTRIB.glob("*/*.yaml"), CONTRIB / "docker/Dockerfile", DOCS / COMPOSE
        text = "".join(each.read_text() for each in files)
        images = re.findall(r"(?:image:|Dockerfile -t) (\S+)", text)
        self.assertEqual({*images}, {f"kvtwist:{__version__}", "shop:1"})
