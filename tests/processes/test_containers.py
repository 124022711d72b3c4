"""The Dockerfile, Compose file and StatefulSet of contrib/: valid, and their commands work.

Each container is a test host, with the user, variables and files that its description gives it.
"""

import json
import re
import shlex
import subprocess
import sys
from pathlib import Path

import yaml
from twisted.trial.unittest import SynchronousTestCase

from tests.packaging.test_install import INGREDIENTS
from tests.processes.hosts import Hosts, require
from tests.processes.nodes import CHECKOUT

DOCKERFILE = (CHECKOUT / "contrib/docker/Dockerfile").read_text()
COMPOSE = CHECKOUT / "contrib/docker/compose.yaml"
MANIFEST = CHECKOUT / "contrib/kubernetes/kvtwist.yaml"
PROXIES = COMPOSE.with_name("compose.proxies.yaml")
BACKUP = COMPOSE.with_name("compose.backup.yaml")
PROXY_PAGE = (CHECKOUT / "docs/operations/proxies.md").read_text()
VOLUMES = (
    "mount -t tmpfs -o mode=2775,gid={group} none {data}; mkdir -m 2770 {data}/lost+found",
    "mount -t tmpfs -o mode=0777 none {data}",  # the local-path provisioner of k3s
    "mount -t tmpfs -o mode=2777,gid={group} none {data}",  # the same, with fsGroup
    "mount -t tmpfs -o mode=2775,gid={group} none {data}; "
    "install -o {group} -m 600 /dev/null {data}/lock",
)
"""One for each pod. The last one has been a data directory, as with the manifest of 0.2.0."""


def instruction(name):
    return re.findall(rf"^{name} (.*)", DOCKERFILE, re.M)[-1]


def variables_of(container, pod):
    variables = {}
    fields = {"metadata.name": pod, "metadata.namespace": "shop"}
    for each in container["env"]:
        text = each.get("value") or fields[each["valueFrom"]["fieldRef"]["fieldPath"]]
        variables[each["name"]] = re.sub(r"\$\((\w+)\)", lambda it: variables[it[1]], text)
    return variables


class ContainerCase(SynchronousTestCase):
    def follow(self, beginning):
        """Run the block of docs/operations/proxies.md that begins so."""
        return self.hosts.run(
            "desk", re.search(rf"```text\n({beginning}.*?)```", PROXY_PAGE, re.S)[1]
        )

    def assert_proxies(self):
        for name in ("kvhttp", "kvredis"):
            started = f"until grep -q 'serving .* clients' {name}.log; do sleep 0.1; done"
            self.hosts.run("desk", f'timeout 60 sh -c "{started}" || cat {name}.log >&2')
        self.assertEqual(self.follow("curl").split(), ["trueOK"])

    def start(self, host, user, variables, *arguments, entry):
        uid, gid = user.split(":")
        as_user = ("setpriv", f"--reuid={uid}", f"--regid={gid}", "--clear-groups")
        settings = (f"{name}={value}" for name, value in variables.items() if value is not None)
        command = shlex.join((*as_user, "env", *settings, *entry, *arguments))
        self.hosts.run(host, f"(cd {instruction('WORKDIR')} && exec {command}) &>{host}.log &")

    def await_probe(self, host, command):
        """Poll as a supervisor does: a node confirms on its own that it has caught up."""
        loop = shlex.quote(f"until {command}; do sleep 0.5; done")
        self.hosts.run(host, f"timeout 60 sh -c {loop}")

    def assert_backup(self, directory):
        made = "until grep -q digest backup.log; do sleep 0.1; done"
        self.hosts.run("desk", f'timeout 60 sh -c "{made}" || cat backup.log >&2')
        self.assertIn("is sound", self.hosts.run("backup", f"kvcli check {directory}/*.backup"))

    def assert_cluster(self, names, address):
        """The node at *address* serves a cluster with these members."""
        kvcli = f"kvcli --cert=admin.pem --peers={address}"
        status = json.loads(self.hosts.run("desk", f"{kvcli} status --wait --timeout=60 --json"))
        self.assertEqual(sorted(each["name"] for each in status["nodes"]), names)


class DockerTests(ContainerCase):
    def test_the_build_has_its_sources(self):
        """It copies what the tests of packaging build a wheel from."""
        lines = re.findall(r"^COPY (.*) \S+$", DOCKERFILE, re.M)
        self.assertEqual({*" ".join(lines).split()}, {*INGREDIENTS})
        ignored = (CHECKOUT / "contrib/docker/Dockerfile.dockerignore").read_text()
        self.assertEqual({*re.findall(r"^!(.*)", ignored, re.M)}, {*INGREDIENTS})

    def test_compose_is_valid(self):
        require("docker-compose")
        command = (
            "docker-compose",
            "-f",
            COMPOSE,
            "-f",
            PROXIES,
            "-f",
            BACKUP,
            "--profile=more",
            "config",
            "--services",
        )
        done = subprocess.run(command, capture_output=True, text=True)
        self.assertEqual((done.returncode, len(done.stdout.split())), (0, 7), done.stderr)

    def test_compose_runs(self):
        compose = yaml.safe_load(COMPOSE.read_text())
        services, user = compose["services"], instruction("USER")
        require("curl", "openssl", "redis-cli")
        self.hosts = Hosts(self, "desk", *services, "kvhttp", "kvredis", "backup")
        self.hosts.run("desk", f"kvcli cert init; kvcli cert node {' '.join(services)}")
        for name, service in services.items():
            (secret,), (volume,) = service["secrets"], service["volumes"]
            self.assertEqual(volume, f"{name}:{instruction('VOLUME')}")
            file = compose["secrets"][secret["source"]]["file"]
            owner = user.partition(":")[0]
            self.hosts.run(
                name,
                f"install -D -m 600 -o {owner} {file} /run/secrets/{secret['target']}\n"
                + instruction("RUN"),
            )
            entry = service["entrypoint"]
            self.assertEqual(entry[2:], json.loads(instruction("ENTRYPOINT")))
            self.start(name, user, service["environment"], entry=entry)
        self.assert_cluster([*services], "node-4:8001")
        for name, service in services.items():
            self.await_probe(name, shlex.join(service["healthcheck"]["test"][1:]))
        self.check_proxies(user)
        service = yaml.safe_load(BACKUP.read_text())["services"]["backup"]
        (secret,), (volume,) = service["secrets"], service["volumes"]
        self.hosts.run("desk", "kvcli cert client backup --read=")
        self.hosts.run(
            "backup",
            f"install -D -m 600 -o {owner} {secret} /run/secrets/{secret}; {instruction('RUN')}",
        )
        self.start("backup", user, service["environment"], entry=service["entrypoint"])
        self.assert_backup(volume.partition(":")[2])

    def check_proxies(self, user):
        self.follow("kvcli cert")
        compose = yaml.safe_load(PROXIES.read_text())
        for name, service in compose["services"].items():
            for secret in service["secrets"]:
                file, owner = compose["secrets"][secret]["file"], user.partition(":")[0]
                self.hosts.run(name, f"install -D -m 600 -o {owner} {file} /run/secrets/{secret}")
            self.hosts.run(name, instruction("RUN"))
            self.start(name, user, service["environment"], entry=service["entrypoint"])
        self.assert_proxies()
        for name, service in compose["services"].items():
            self.hosts.run(name, shlex.join(service["healthcheck"]["test"][1:]))


class KubernetesTests(ContainerCase):
    def test_valid(self):
        files = MANIFEST.parent.glob("kv*.yaml")
        command = (Path(sys.executable).with_name("kubernetes-validate"), "--strict", *files)
        done = subprocess.run(command, capture_output=True, text=True)
        self.assertEqual((done.returncode, done.stdout.count("INFO")), (0, 12), done.stdout)

    def test_restore_patch(self):
        """It leaves no probe that would end a pod without a node."""
        *_, stateful_set = yaml.safe_load_all(MANIFEST.read_text())
        patch = yaml.safe_load(MANIFEST.with_name("restore-patch.yaml").read_text())
        (container,) = stateful_set["spec"]["template"]["spec"]["containers"]
        (changes,) = patch["spec"]["template"]["spec"]["containers"]
        self.assertEqual(changes["name"], container["name"])
        removed = {name for name, value in changes.items() if value is None}
        self.assertEqual(removed, {name for name in container if name.endswith("Probe")})

    def test_runs_and_scales(self):
        service, _, stateful_set = yaml.safe_load_all(MANIFEST.read_text())
        spec = stateful_set["spec"]
        self.assertEqual(spec["serviceName"], service["metadata"]["name"])
        pods = [f"{stateful_set['metadata']['name']}-{at}" for at in range(spec["replicas"] + 1)]
        names = [f"{pod}.{spec['serviceName']}.shop.svc" for pod in pods]
        require("curl", "openssl", "redis-cli")
        self.hosts = Hosts(self, "desk", *names, "kvhttp", "kvredis", "backup")
        self.hosts.run("desk", f"kvcli cert init; kvcli cert node {' '.join(pods)}")
        for pod, name, volume in zip(pods, names, VOLUMES, strict=True):
            self.start_pod(pod, name, spec["template"]["spec"], volume)
        self.assert_cluster(pods, f"{names[-1]}:8001")
        self.hosts.run(names[0], "test -e /var/lib/kvtwist/data/CURRENT")
        self.hosts.run(names[-1], "test -e /var/lib/kvtwist/CURRENT")
        (container,) = spec["template"]["spec"]["containers"]
        for name in names:
            self.probe(name, container)
        self.follow("kvcli cert")
        proxies = {name: self.start_proxy(name) for name in ("kvhttp", "kvredis")}
        self.assert_proxies()
        for name, container in proxies.items():
            self.probe(name, container)
        self.check_backup()

    def check_backup(self):
        claim, deployment = yaml.safe_load_all(MANIFEST.with_stem("kvbackup").read_text())
        self.assertNotIn("kvtwist", claim["metadata"]["labels"].values())  # a restore deletes those
        spec = deployment["spec"]["template"]["spec"]
        (container,), context = spec["containers"], spec["securityContext"]
        data, secrets = (each["mountPath"] for each in container["volumeMounts"])
        group, mode = context["fsGroup"], spec["volumes"][1]["secret"]["defaultMode"]
        self.hosts.run("desk", "kvcli cert client backup --read=")
        self.hosts.run(
            "backup",
            f"install -D -g {group} -m {mode:o} -t {secrets} backup.pem; "
            f"mkdir {data}; {VOLUMES[0].format(data=data, group=group)}",
        )
        user = f"{context['runAsUser']}:{context['runAsGroup']}"
        self.start("backup", user, variables_of(container, "backup"), entry=container["command"])
        self.assert_backup(data)

    def probe(self, host, container):
        ports = {each["name"]: each["containerPort"] for each in container["ports"]}
        for get in (value["httpGet"] for key, value in container.items() if key.endswith("Probe")):
            self.await_probe("desk", f"curl -sSf http://{host}:{ports[get['port']]}{get['path']}")

    def start_proxy(self, name):
        *_, deployment = yaml.safe_load_all(MANIFEST.with_stem(name).read_text())
        spec = deployment["spec"]["template"]["spec"]
        (container,), context = spec["containers"], spec["securityContext"]
        mode, (mount,) = spec["volumes"][0]["secret"]["defaultMode"], container["volumeMounts"]
        self.hosts.run(
            name,
            f"install -D -g {context['fsGroup']} -m {mode:o} -t {mount['mountPath']} "
            f"{name}.pem {name}-tls.pem {name}.secret; {instruction('RUN')}",
        )
        user = f"{context['runAsUser']}:{context['runAsGroup']}"
        self.start(name, user, variables_of(container, name), entry=container["command"])
        return container

    def start_pod(self, pod, host, spec, volume):
        (container,), (secret,), context = (
            spec["containers"],
            spec["volumes"],
            spec["securityContext"],
        )
        variables = variables_of(container, pod)
        mounts = {each["name"]: each["mountPath"] for each in container["volumeMounts"]}
        data, group, mode = mounts["data"], context["fsGroup"], secret["secret"]["defaultMode"]
        self.hosts.run(
            host,
            f"mkdir {data}; {volume.format(data=data, group=group)}\n"
            f"install -D -g {group} -m {mode:o} -t {mounts[secret['name']]} {pod}.pem",
        )
        user = f"{context['runAsUser']}:{context['runAsGroup']}"
        self.start(host, user, variables, "--bootstrap-wait=1s", entry=container.get("command"))
