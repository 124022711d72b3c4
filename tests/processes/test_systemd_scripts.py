"""An operator's mistakes with the scripts of contrib/systemd, and the honest work beside each.

Hosts, certificates, pip and locks are real. To save time, the wheel has only a program that
idles, and the cluster's answers are made up. `tests.processes.test_deployment` has real nodes.
"""

import os
import subprocess
import sys
import tempfile
import tomllib
import zipfile
from datetime import timedelta
from functools import cache

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli.cert.ca import CA, now
from kvtwist.core.rights import read_principal
from tests.manual import block
from tests.processes.hosts import Hosts
from tests.processes.nodes import CHECKOUT
from tests.processes.test_deployment import STAND_INS

CONTRIB = CHECKOUT / "contrib"
CONFIG, PEM, DATA = "/etc/kvtwist/node.toml", "/etc/kvtwist/node.pem", "/var/lib/kvtwist/data"
OLD, NEW = "kvtwist-1-py3-none-any.whl", "kvtwist-2-py3-none-any.whl"
NODES = ("kv1", "kv2")
RESTORE = "restore.sh --digest=1 backup kv1 kv2"
PROGRAM = """
import os, signal, socket, sys
def main():
    if "--nodaemon" in sys.argv:
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(b"READY=1", "\\0notify")
        signal.pause()
    elif "restore" in sys.argv:
        open("/var/lib/kvtwist/data/restored", "w").write(sys.stdin.read())
        open("/var/lib/kvtwist/arguments", "w").write(" ".join(sys.argv))
"""
CLUSTER = r"""
kvcli() {
    case "$*" in
        check*) echo "is sound: 1 key of 16 partitions, from cluster 1" ;;
        *"member list"*) # from the file members.HOST, for the first address
            local first=${1#--peers=} name
            for name in $(cat "members.${first%%:*}"); do
                printf '{"name": "%s", "address": "%s:8001", "liveness": "unknown"}\n' $name $name
            done ;;
        *status*) [[ -z ${PAUSE:-} ]] || { touch paused; until [[ -e go ]]; do sleep 0.05; done; }
    esac
}
curl() { :; }
export -f kvcli curl
PATH=$PWD/contrib/systemd:$PATH
"""
PAUSED = """
PAUSE=1 restart.sh {} &> first.out & first=$!
until [[ -e paused ]]; do kill -0 $first; sleep 0.05; done
"""
"""Begins a run, which pauses before its first restart until the file ``go`` exists."""
NODE = f"""
useradd --system --user-group kvtwist
install -D -m 600 -o kvtwist $HOSTNAME.pem {PEM}
install -d -o kvtwist /var/lib/kvtwist {DATA}; touch {DATA}/original
cat > {CONFIG} <<END
join = ['kv1:8001']
advertise = '$HOSTNAME:8001'
peers = ['kv1:8001', 'kv2:8001']
cert = 'node.pem'
data-dir = '{DATA}'
END
"""
PACKAGE = """
tar -C /opt -xf {}
cp contrib/systemd/kvtwist* /etc/systemd/system
"""
"""With `NODE`, an installed host."""
OTHER_PYTHON = "mv /opt/kvtwist/lib/python3.* /opt/kvtwist/lib/python3.0"
"""The packages are where the host's Python does not look."""


def write_wheel(path):
    name, version, *tag = path.stem.split("-")
    info = f"{name}-{version}.dist-info"
    files = {
        f"{name}.py": f"{PROGRAM}# {version}",
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n",
        f"{info}/WHEEL": f"Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: {'-'.join(tag)}\n",
    }
    if name == "kvtwist":
        for extra, package in (("redis", "lupa"), ("sql", "psycopg")):
            needs = f'Provides-Extra: {extra}\nRequires-Dist: {package}; extra == "{extra}"\n'
            files[f"{info}/METADATA"] += needs
        programs = "[console_scripts]\ntwistd = kvtwist:main\nkvcli = kvtwist:main\n"
        files[f"{info}/entry_points.txt"] = programs
    files[f"{info}/RECORD"] = "".join(f"{each},,\n" for each in (*files, f"{info}/RECORD"))
    path.parent.mkdir(exist_ok=True)
    with zipfile.ZipFile(path, "w") as wheel:
        for each, text in files.items():
            wheel.writestr(each, text)


@cache
def archive_of_environment():
    """A file that the first test fills, and that lasts as long as the process."""
    return tempfile.TemporaryFile()


class ScriptTestCase(SynchronousTestCase):
    """kv1 and kv2 have running nodes. kv3 is a new host."""

    def setUp(self):
        self.hosts = Hosts(self, "desk", *NODES, "kv3")
        self.directory = self.hosts.directory
        subprocess.run(("cp", "-r", CONTRIB, self.directory), check=True)
        for name in (OLD, NEW, "wheels/lupa-1-py3-none-any.whl", "wheels/own-1-py3-none-any.whl"):
            write_wheel(self.directory / name)
        (self.directory / "backup").write_text("keys")
        self.ca, self.other_ca = CA.new(now()), CA.new(now())
        self.issue(self.ca, "admin", *NODES, "kv3")
        for name in (*NODES, "kv3"):
            (self.directory / f"{name}.proc").symlink_to(f"/proc/{self.hosts.pid(name)}")
            self.on(name, "rm /opt/kvtwist")  # a link to the environment of the tests
        self.write_environment()
        for name in NODES:
            self.on(name, PACKAGE.format("environment.tar") + NODE)
        self.systemctl("enable --now", *NODES)

    def write_environment(self):
        archive, path = archive_of_environment(), self.directory / "environment.tar"
        if not archive.tell():
            self.on("kv1", f"{os.path.realpath(sys.executable)} -m venv /opt/kvtwist")
            self.pip("kv1", OLD)
            self.on("kv1", f"tar -C /opt -cf {path} kvtwist; rm -r /opt/kvtwist")
            archive.write(path.read_bytes())
        archive.seek(0)
        path.write_bytes(archive.read())

    def issue(self, ca, *names, also_trust=None, age_days=0):
        for name in names:
            holder = read_principal(f"kvtwist:{'admin' if name == 'admin' else 'node'}/{name}")
            trusted = also_trust.certificate_pem if also_trust else b""
            data, _ = ca.issue(holder, now() - timedelta(age_days), 10, also_trust=trusted)
            (self.directory / f"{name}.pem").write_bytes(data)

    def on(self, host, script):
        return self.hosts.run(host, script)

    def pip(self, host, arguments):
        self.on(host, f"PYTHONPATH= /opt/kvtwist/bin/pip install -q --no-index {arguments}")

    def at_desk(self, script):
        return self.on("desk", f"{STAND_INS}{CLUSTER}exec 2>&1\n{script}")

    def systemctl(self, verb, *hosts):
        self.at_desk("\n".join(f"ssh root@{each} systemctl {verb} kvtwist" for each in hosts))

    def pid(self, host):
        return self.on(host, "cat /run/kvtwist.service 2>&- || true")

    def version(self, host):
        return self.on(host, "tail -qc1 /opt/kvtwist/lib/*/site-packages/kvtwist.py")

    def snapshot(self):
        """The nodes' processes, and the files that the scripts may change."""
        paths = "/etc/kvtwist /etc/systemd/system /var/lib /run/kvtwist.service /run/contrib"
        script = f"find {paths} /opt/kvtwist/{{bin,pyvenv.cfg}} -printf '%p %C@\\n' 2>&- || true"
        return [self.on(each, script) for each in (*NODES, "kv3")]

    def refuses(self, command, *reasons):
        """*command* fails, and changes nothing."""
        before = self.snapshot()
        said = self.at_desk(f"if {command}; then exit 1; fi")
        self.assertEqual(self.snapshot(), before)
        self.assertNotIn("Traceback", said)
        for reason in reasons:
            self.assertIn(reason, said)

    def assert_restores(self, command=RESTORE):
        self.assertIn("restore.sh: restored", self.at_desk(command))
        for host in NODES:
            self.assertEqual(self.on(host, f"cat {DATA}/*; ls {DATA}"), "keysrestored\n")
            self.assertNotEqual(self.pid(host), "")


class OtherClusterTests(ScriptTestCase):
    def test_no_script_touches_a_host_of_another_ca(self):
        self.issue(self.other_ca, "kv2")
        self.on("kv2", f"cp kv2.pem {PEM}")
        self.systemctl("stop", "kv1")
        for command in (RESTORE, f"upgrade.sh {NEW} kv1 kv2", "start.sh kv1 kv2", "restart.sh kv2"):
            self.refuses(command, "kv2: /etc/kvtwist/node.pem shares no CA", "--force")
        self.assert_restores(f"{RESTORE} --force")

    def test_a_missing_certificate_is_no_passed_check(self):
        self.on("kv2", f"rm {PEM}")
        self.refuses("restart.sh kv1 kv2", "has no certificate")

    def test_a_restore_notices_that_the_shell_points_at_another_cluster_of_the_ca(self):
        (self.directory / "members.staging1").write_text("staging1 staging2")
        self.refuses(f"KVTWIST_PEERS=staging1:8001 {RESTORE}", "staging1 staging2", "--force")
        (self.directory / "members.10.77.0.2").write_text("kv1 kv2")
        self.assert_restores(f"KVTWIST_PEERS=10.77.0.2:8001 KVTWIST_CLUSTER_ID=0 {RESTORE}")

    def test_a_restore_needs_no_node_no_valid_certificate_and_no_clean_start(self):
        self.issue(self.ca, "admin", "kv1", age_days=100)
        self.on("kv1", f"cp kv1.pem {PEM}")
        self.systemctl("stop", *NODES)
        self.assertIn("stopped at kv2. Nodes may be down", self.at_desk(f"{CUT}{RESTORE} || true"))
        self.assert_restores(f"KVTWIST_PEERS=balancer:8001 {RESTORE}")

    def test_a_restore_finds_an_unnamed_node_of_unknown_liveness(self):
        self.on("kv3", PACKAGE.format("environment.tar") + NODE)
        self.systemctl("start", "kv3")
        (self.directory / "members.kv1").write_text("kv1 kv2 kv3")
        self.refuses(RESTORE, "must be among the hosts: kv3")
        (self.directory / "members.kv1").unlink()  # as with an expired certificate
        self.on("kv2", f"sed -i 1s/kv1/kv3/ {CONFIG}")
        self.refuses(RESTORE, "must be among the hosts: kv3")
        self.systemctl("stop", "kv3")
        (self.directory / "alias.proc").symlink_to("kv1.proc")
        (self.directory / "members.kv1").write_text("alias kv1 kv2 kv3")
        self.assert_restores()


class ConfigTests(ScriptTestCase):
    def test_a_restore_passes_on_that_ttls_are_kept(self):
        for option in ("", "--keep-ttls"):
            self.assert_restores(f"{RESTORE} {option}")
            for host in NODES:
                last = self.on(host, "cat /var/lib/kvtwist/arguments").split()[-1]
                self.assertEqual(last, option or "--partitions=16")

    def test_a_restore_edits_any_spelling_of_an_option(self):
        join = """# stays\n  "join" = [\n  'kv1:8001', # ]\n  'kv2:8001',\n]\n replace = true\n"""
        (self.directory / "join").write_text(join)
        self.on("kv2", f"sed -i -e '1r join' -e 1d {CONFIG}")
        self.on("kv1", f'sed -i "1s/\\[/[\\n/" {CONFIG}; chown kvtwist {CONFIG}')
        self.on("kv1", f"chmod 600 {CONFIG}")
        self.assert_restores()
        for host in NODES:
            options = tomllib.loads(self.on(host, f"cat {CONFIG}"))
            self.assertEqual((options["join"], len(options)), (["kv1:8001"], 5))
        self.on("kv2", f"grep -x '# stays' {CONFIG}")
        self.assertEqual(self.on("kv1", f"stat -c '%U %a' {CONFIG}"), "kvtwist 600\n")

    def test_start_adds_no_second_join(self):
        self.on("kv1", f"sed -i '1s/^/ /' {CONFIG}; cp {CONFIG} before")
        self.at_desk("start.sh kv1")
        self.on("kv1", f"cmp before {CONFIG}")

    def test_a_fault_of_the_last_host_stops_a_script_before_the_first(self):
        self.systemctl("stop", "kv1")
        self.refuses("start.sh kv1 kv3", "run install.sh first")
        self.systemctl("start", "kv1")
        self.refuses("restart.sh kv1 kv3", "no node to restart")
        self.on("kv2", f"cp kv3.pem {PEM}")
        self.refuses(RESTORE, "must have the name kv2")
        self.on("kv2", f"cp kv2.pem {PEM}; {OTHER_PYTHON}")
        for command in (RESTORE, "restart.sh kv1 kv2"):
            self.refuses(command, "kv2: twistd kvnode does not run")
        self.on("kv2", f"echo ] >> {CONFIG}")
        self.refuses("restart.sh kv1 kv2", "not valid TOML")


class LockTests(ScriptTestCase):
    def assert_excludes(self, first, *others):
        script = PAUSED.format(first)
        script += "".join(f"if {each}; then exit 1; fi\n" for each in others)
        said = self.at_desk(f"{script}touch go; wait $first; rm go paused")
        self.assertEqual(said.count("another run of these scripts has locked"), len(others))

    def test_a_second_run_refuses_and_a_later_one_works(self):
        self.assert_excludes("kv1 kv2", "restart.sh kv1 kv2", RESTORE)
        self.at_desk("restart.sh kv1; restart.sh kv2")

    def test_runs_with_different_hosts_exclude_each_other(self):
        self.assert_excludes("kv1", f"upgrade.sh {NEW} kv2")

    def test_members_that_no_file_names_are_locked_too(self):
        for host in NODES:
            self.on(host, f"sed -i -E '/^(join|peers)/s/kv./gone/g' {CONFIG}")
            (self.directory / f"members.{host}").write_text("kv1 kv2")
        self.assert_excludes("kv1", "restart.sh kv2")

    def test_a_dead_host_and_a_second_name_block_nothing(self):
        (self.directory / "alias.proc").symlink_to("kv1.proc")
        (self.directory / "members.kv1").write_text("alias dead kv1 kv2 mute")
        self.at_desk("sed -i s/wait_seconds=10/wait_seconds=3/ contrib/systemd/*.sh")
        before = self.pid("kv1")
        said = self.at_desk(f"{MUTE}restart.sh kv1")
        self.assertIn("dead does not answer", said)
        self.assertIn("mute does not answer", said)
        self.assertNotEqual(self.pid("kv1"), before)

    def test_the_lock_of_a_sleeping_laptop_ends_and_its_run_stops(self):
        self.assertIn("\nsilence_seconds=45\n", (CONTRIB / "systemd/lock.sh").read_text())
        self.at_desk("sed -i s/silence_seconds=45/silence_seconds=4/ contrib/systemd/lock.sh")
        before = self.pid("kv1")
        said = self.at_desk(f"""
            {DEAF}{PAUSED.format("kv1")}
            touch asleep
            for each in kv1 kv2; do flock -w 60 $each.proc/root/run/kvtwist-run.lock true; done
            touch go
            if wait $first; then exit 1; fi
            cat first.out; rm asleep
        """)
        self.assertIn("has lost its lock", said)
        self.assertEqual(self.pid("kv1"), before)
        self.at_desk("restart.sh kv1")

    def test_a_killed_run_leaves_no_lock(self):
        self.at_desk(f"{PAUSED.format('kv1')}kill -9 $first; touch go; restart.sh kv1")


def wrapping_ssh(body):
    """Shell code that replaces ``ssh`` with *body*, which can call ``plain_ssh``."""
    return f"""eval "plain_$(declare -f ssh)"; ssh() {{ {body}; }}; export -f plain_ssh ssh\n"""


CUT = wrapping_ssh("""[[ $1$2 != root@kv2*"'restore_data'"* ]] && plain_ssh "$@" """)
MUTE = wrapping_ssh("""if [[ $1 == root@mute ]]; then cat > /dev/null; else plain_ssh "$@"; fi""")
NO_KEYS = wrapping_ssh("""
    [[ $2 != *"'receive_certificate' " && $2 != *"'node.pem' " ]] || touch key_was_sent
    plain_ssh "$@" """)
DEAF = wrapping_ssh("""
    [[ $2 == *"'hold_lock'"* ]] || { plain_ssh "$@"; return; }
    while read -r; do [[ -e asleep ]] || echo; done | { plain_ssh "$@"; cat > /dev/null; }""")
"""While the file ``asleep`` exists, no heartbeat arrives, and the connection stays open."""


class InstallTests(ScriptTestCase):
    INSTALL = f"install.sh --peers=kv1,kv2 {OLD}"

    def test_only_units_travel(self):
        self.at_desk("cp -r contrib/systemd .; touch authority.pem systemd/kvtwist.pem")
        self.at_desk(f"systemd/{self.INSTALL} kv1")
        self.on("kv1", "while compgen -G '/run/.kvtwist-*'; do sleep 0.05; done")
        units = {each.name for each in CONTRIB.glob("systemd/kv*")}
        self.assertEqual(
            {*self.on("kv1", "find /run/contrib -type f -printf '%f '").split()}, units
        )
        self.on("kv1", "test ! -e /etc/systemd/system/kvtwist.pem")

    def test_a_certificate_of_another_ca_or_node_is_refused(self):
        self.issue(self.ca, "kv1")
        self.at_desk("cp kv2.pem original; cp kv3.pem kv2.pem")
        self.refuses(f"{self.INSTALL} kv2", "not for the node kv2")
        self.at_desk("cp admin.pem kv2.pem")
        self.refuses(f"{self.INSTALL} --force kv2", "not the certificate of a node")
        self.at_desk("head -c 300 original > kv2.pem")
        self.refuses(f"{self.INSTALL} --force kv2", "lacks a certificate")

    def test_an_expired_certificate_replaces_no_other(self):
        self.issue(self.ca, "kv1", age_days=100)
        self.refuses(f"{self.INSTALL} kv1", "kv1.pem has expired", "--force")
        self.on("kv1", f"cp kv1.pem {PEM}")
        self.at_desk(f"{self.INSTALL} kv1")

    def test_another_ca_needs_force(self):
        self.at_desk("cp kv2.pem original")
        self.issue(self.ca, "kv1")
        self.issue(self.other_ca, "kv2")
        self.refuses(f"{NO_KEYS}{self.INSTALL} kv1 kv2", "shares no CA with kv2.pem", "--force")
        self.assertFalse((self.directory / "key_was_sent").exists())
        self.at_desk(f"{self.INSTALL} --force kv2")
        self.on("kv2", f"cmp kv2.pem {PEM}; cmp original {PEM}.old")

    def test_a_node_that_has_never_run_takes_any_ca(self):
        self.systemctl("stop", "kv1")
        self.on("kv1", f"rm -r {DATA}; sed -i s/data-dir/data_dir/ {CONFIG}")
        self.issue(self.other_ca, "kv1")
        self.at_desk(f"{self.INSTALL} kv1")
        self.on("kv1", f"cmp kv1.pem {PEM}")

    def test_a_renewal_and_each_step_of_a_rotation_are_delivered(self):
        self.on("kv1", "echo '# edited' >> /etc/systemd/system/kvtwist.service")
        before, old, new = self.pid("kv1"), self.ca, self.other_ca
        for ca, also_trust in ((old, None), (old, new), (new, old), (new, None)):
            self.issue(ca, "kv1", also_trust=also_trust)
            self.at_desk(f"{self.INSTALL} kv1")
            self.on("kv1", f"cmp kv1.pem {PEM}")
        self.assertEqual(self.pid("kv1"), before)

    def test_all_of_the_peers_are_checked(self):
        for peers in (r"$'kv1\nkv2'", r"$'kv1,kv2\n\''", "'kv1 kv2'"):
            self.refuses(f"install.sh --peers={peers} {OLD} kv3", "separated only by commas")

    def test_misspelt_peers_get_a_warning(self):
        said = self.at_desk(f"install.sh --peers=kv1,kv22 {OLD} kv1")
        self.assertIn("there is no kv22.pem", said)
        self.assertIn("its peers are kv1:8001,kv2:8001", said)
        self.assertNotIn("peers", self.at_desk(f"{self.INSTALL} kv1"))

    def test_no_host_is_installed_unless_all_can_be(self):
        self.systemctl("stop", "kv1")
        self.refuses(f"install.sh --peers=kv1,kv2 {NEW} kv1 kv2", "use upgrade.sh")

    def test_a_proxy_gets_only_the_package(self):
        page = (CHECKOUT / "docs/operations/proxies.md").read_text()
        (command,) = (each for each in page.split("`") if "--package-only" in each)
        self.at_desk(f"rm *.pem; mv {NEW} wheels; {command.replace('HOST', 'kv3')}")
        self.on("kv3", "test -e /run/contrib/systemd/kvtwist-proxy@.service")
        self.issue(self.ca, "admin")
        self.at_desk(f"upgrade.sh wheels/{NEW} kv3")
        self.assertEqual((self.version("kv3"), self.pid("kv3")), ("2", ""))
        self.on("kv3", "test ! -e /etc/kvtwist")


class UpgradeTests(ScriptTestCase):
    def assert_gets_only_the_package(self, reason):
        said = self.at_desk(f"upgrade.sh {NEW} kv2")
        self.assertEqual((self.version("kv2"), self.pid("kv2")), ("2", ""))
        self.assertIn(reason, said)
        self.assertNotIn("upgraded", said)

    def test_no_node_starts_that_has_never_run(self):
        self.systemctl("stop", "kv2")
        self.on("kv2", f"rm -r {DATA}")
        self.assert_gets_only_the_package("no node's data")

    def test_no_node_starts_in_an_unfinished_restore(self):
        self.systemctl("disable --now", "kv2")
        self.assert_gets_only_the_package("disabled")

    def test_no_decommissioned_node_starts(self):
        self.systemctl("stop", "kv2")
        self.on("kv2", "echo 1 > /run/ExecMainCode")
        self.assert_gets_only_the_package("decommissioned")

    def test_a_stopped_node_starts(self):
        self.systemctl("stop", "kv2")
        self.on("kv2", "echo 2 > /run/ExecMainCode; echo 15 > /run/ExecMainStatus")
        self.at_desk(f"upgrade.sh {NEW} kv2")
        self.assertNotEqual(self.pid("kv2"), "")

    def test_a_rollback_follows_an_installation_by_hand(self):
        self.pip("kv1", NEW)
        self.systemctl("restart", "kv1")
        before = self.pid("kv2")
        self.at_desk(f"upgrade.sh {OLD} kv1 kv2")
        self.assertEqual((self.version("kv1"), self.pid("kv2")), ("1", before))

    def test_a_node_that_is_older_than_its_files_restarts(self):
        self.pip("kv1", f"--force-reinstall {OLD}")
        before = self.pid("kv1")
        self.at_desk(f"upgrade.sh {OLD} kv1")
        self.assertNotIn(self.pid("kv1"), (before, ""))


class PythonTests(ScriptTestCase):
    def test_install_rebuilds_the_environment_with_its_extras(self):
        self.pip("kv1", "wheels/*")
        self.systemctl("stop", "kv1")
        self.on("kv1", f"{OTHER_PYTHON}; echo activating > /run/ActiveState")
        said = self.at_desk(f"install.sh --peers=kv1,kv2 {OLD} kv1")
        self.on("kv1", "/opt/kvtwist/bin/python -I -c 'import kvtwist, lupa'")
        self.assertIn("lacks these packages of the old one: own\n", said)

    def test_nothing_is_cleared_under_a_process_or_for_a_wheel_that_does_not_fit(self):
        unfit = "other/kvtwist-1-cp30-cp30-any.whl"
        write_wheel(self.directory / unfit)
        self.on("kv1", f"{OTHER_PYTHON}; touch /run/kvtwist-proxy@kvhttp.service")
        self.refuses(f"install.sh --peers=kv1,kv2 {OLD} kv1", "use upgrade.sh")
        self.refuses(f"upgrade.sh {OLD} kv1", "first stop kvtwist-proxy@kvhttp")
        self.on("kv1", "rm /run/kvtwist-proxy@*")
        self.refuses(f"upgrade.sh {unfit} kv1", "pip cannot install")

    def test_a_working_environment_of_an_earlier_python_is_rebuilt(self):
        pip = "printf '#!/bin/sh\\necho pip 23\\n' > /opt/kvtwist/bin/pip"
        self.on("kv1", f"{OTHER_PYTHON}; {pip}")
        self.at_desk(f"upgrade.sh {NEW} kv1")
        self.assertEqual(self.version("kv1"), "2")

    def test_a_python_that_the_node_cannot_read_is_refused(self):
        self.on("kv1", f"{OTHER_PYTHON}; mount --bind {os.path.realpath(sys.base_prefix)} /home")
        self.refuses(f"PATH=/home/bin:$PATH upgrade.sh {NEW} kv1", "outside of home directories")

    def test_the_procedure_of_the_manual(self):
        self.on("kv1", OTHER_PYTHON)
        before = self.pid("kv1")
        self.at_desk(f"rm {NEW}\n" + block("operations/systemd.md", "upgrade.sh"))
        self.assertNotIn(self.pid("kv1"), (before, ""))
