"""The Kubernetes sections of the manual on one Kubernetes node, under a writer."""

import json
import shlex

import yaml

from tests.manual import DOCS, block
from tests.vm.part import Part

MANIFEST = "contrib/kubernetes/kvtwist.yaml"
APPLY = f"kubectl apply -f {MANIFEST}"
JOIN = f"sed -i '/KVNODE_JOIN/s/# //' {MANIFEST}; {APPLY}"
NODES = "-l app.kubernetes.io/name=kvtwist"
KVCLI = "kubectl exec writer -- kvcli"
PYTHON = "kubectl exec writer -- python"


def guide(text):
    return block("operations/kubernetes.md", text)


def writer_pod():
    """It connects as a worker does, through the name of the service."""
    worker = yaml.safe_load((DOCS.parent / "contrib/kubernetes/kvworker.yaml").read_text())
    spec = worker["spec"]["template"]["spec"] | {"restartPolicy": "Never"}
    spec["containers"][0].update(command=["python", "writer.py"], args=[], resources={})
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "writer"}, "spec": spec}


def as_input(document):
    return f"-f - <<< {shlex.quote(json.dumps(document))}"


class Kubernetes(Part):
    logs = (
        "journalctl -n 30; kubectl get pods,pvc -o wide; kubectl events | tail -30\n"
        "kubectl logs --prefix --tail=30 -l app.kubernetes.io/name"
    )

    def enter_namespace(self, name):
        self.sh(
            f"kubectl create namespace {name}\n"
            f"kubectl label namespace {name} pod-security.kubernetes.io/enforce=restricted\n"
            f"kubectl config set-context --current --namespace={name}"
        )

    def wait_for(self, *pods):
        names = " ".join(f"pod/{each}" for each in pods)
        self.sh(
            f"for pod in {names}; do kubectl wait --for=create $pod; done\n"
            f"kubectl wait --for=condition=Ready --timeout=5m {names}"
        )

    def start_writer(self):
        self.sh(guide("cert client shop") + f"kubectl create {as_input(writer_pod())}")
        self.machine.wait_until("kubectl logs writer | grep -x 11")
        self.checked_lines = 0

    def check_writer(self, **options):
        """It still writes. Failed calls count since the last check."""
        self.machine.wait_until("kubectl logs writer --since=2s | grep -x '[0-9]*'")
        lines = self.sh("kubectl logs writer").splitlines()[self.checked_lines :]
        self.checked_lines += len(lines)
        self.assert_writes("\n".join(lines), f"{PYTHON} writer.py", **options)

    def status(self):
        return json.loads(self.sh(f"{KVCLI} status --wait --timeout=5m --json 2>/dev/null"))

    def assert_members(self, count):
        names = {each["name"] for each in self.status()["nodes"]} - {None}
        self.assertEqual(names, {f"kvtwist-{number}" for number in range(count)})

    def field(self, resource, path):
        return self.sh(f"kubectl get {resource} -o jsonpath='{{{path}}}'")

    def evict(self, pod, **options):
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        path = f"/api/v1/namespaces/shop/pods/{pod}/eviction"
        return self.sh(f"kubectl create --raw {path} {as_input(eviction)}", **options)

    def step_start_kubernetes(self):
        """The manifests lose only their anti-affinity and their requests of CPU and memory."""
        self.sh(
            "start-kubernetes\n"
            "sed -i '/^ *affinity:/,/name: kvtwist/d; /requests: { cpu/d' "
            "{.,/released}/contrib/kubernetes/*"
        )

    def step_bootstrap_the_last_release(self):
        self.enter_namespace("released")
        self.machine.prelude = "cd /released"
        self.sh(guide("cert init"))
        self.start_writer()

    def step_upgrade(self):
        self.sh(f"cp ~/{MANIFEST} {MANIFEST}; {JOIN}")
        self.assert_upgrades(guide("kubectl get pods"), KVCLI)
        self.check_writer()

    def step_bootstrap(self):
        self.sh("kubectl delete namespace released --wait=false")
        self.enter_namespace("shop")
        self.machine.prelude = ""
        self.sh(guide("cert init") + JOIN)
        self.assertNotIn("plugin cache", self.sh("kubectl logs kvtwist-0"))
        self.start_writer()

    def step_port_forward(self):
        """The operator's machine cannot resolve the names of the pods."""
        forward, status = guide("port-forward").splitlines()
        self.sh(f"systemd-run --unit=forward -E HOME {forward}")
        self.machine.wait_until("journalctl -u forward | grep 'Forwarding from'")
        self.assertRegex(self.sh(status), r"(?s)(\nkvtwist-\d [^\n]* yes.*){3}")
        self.sh(status.replace("status", "put forwarded yes"))
        self.assertIn('"forwarded"', self.sh(status.replace("status", "export | cut -c-30")))
        self.sh("systemctl stop forward")

    def step_the_budget_refuses_a_second_eviction(self):
        self.sh("kubectl cordon desk")
        self.evict("kvtwist-1")
        self.assertIn("disruption budget", self.evict("kvtwist-2", fails=True))
        self.sh("kubectl uncordon desk")
        self.sh(
            "kubectl wait --for=jsonpath={.status.disruptionsAllowed}=1 --timeout=5m pdb/kvtwist"
        )
        self.evict("kvtwist-2")
        self.sh(
            "kubectl wait --for=jsonpath={.status.disruptionsAllowed}=1 --timeout=5m pdb/kvtwist"
        )
        self.check_writer()

    def step_delete_all_pods(self):
        cluster = self.status()["cluster_id"]
        self.sh(f"kubectl delete pods {NODES}")
        self.wait_for("kvtwist-{0,1,2}")
        self.assertEqual(self.status()["cluster_id"], cluster)
        self.check_writer(had_outage=True)

    def step_add_a_fourth_node(self):
        self.sh(f"sed -i 's/replicas: 3/replicas: 4/' {MANIFEST}; {APPLY}")
        self.wait_for("kvtwist-3")
        self.assert_members(4)

    def step_remove_the_fourth_node(self):
        self.sh("LAST_POD=kvtwist-3\n" + guide("decommission"))
        self.sh(f"sed -i 's/replicas: 4/replicas: 3/' {MANIFEST}")
        self.sh("LAST_POD=kvtwist-3\n" + guide("--for=delete"))
        self.assert_members(3)
        self.check_writer()

    def step_lose_a_volume(self):
        """It is that of the pod that `KVNODE_JOIN` names."""
        lost = self.field("pvc/data-kvtwist-0", ".spec.volumeName")
        self.sh(
            f"mv /volumes/{lost.removeprefix('volume-')} /volumes/lost\n"
            "kubectl delete pod kvtwist-0; kubectl wait --for=create pod/kvtwist-0"
        )
        self.sh("POD=kvtwist-0\n" + guide("KVNODE_REPLACE="))
        self.assertNotEqual(self.field("pvc/data-kvtwist-0", ".spec.volumeName"), lost)
        self.assert_members(3)
        self.check_writer()

    def step_renew_the_secret(self):
        containers = self.field(f"pods {NODES}", "..containerID")
        address = self.field("pod/kvtwist-1", ".status.podIP")
        serves_the_file = (
            f"cmp <(openssl s_client -connect {address}:8001 -cert admin.pem 2>&1 | openssl x509) "
            "<(openssl x509 -in kvtwist-1.pem)"
        )
        self.sh(f"{serves_the_file}; cp kvtwist-1.pem expiring")
        self.sh(guide("patch secret"))
        self.sh("cmp kvtwist-1.pem expiring", fails=True)
        self.machine.wait_until(serves_the_file)
        self.assertEqual(self.field(f"pods {NODES}", "..containerID"), containers)

    def step_proxies(self):
        self.sh(block("operations/proxies.md", "openssl req"))
        self.sh("sed -i /kvhttp/d /etc/hosts")
        for name in ("kvhttp", "kvredis"):
            self.sh(block("operations/proxies.md", "kubectl").replace("kvhttp", name))
            self.sh(f"echo {self.field(f'service/{name}', '.spec.clusterIP')} {name} >> /etc/hosts")
        self.assert_proxies()
        self.sh("kubectl delete deployment kvhttp kvredis")

    def step_a_rollout_of_workers_loses_no_job(self):
        deploy = guide("deployment/kvworker")
        self.sh(f"{deploy}ctr --namespace=k8s.io images tag docker.io/library/shop:{{1,2}}")
        rollout = f"sed -i s/shop:1/shop:2/ contrib/kubernetes/kvworker.yaml\n{deploy}"
        self.assert_no_job_is_lost(rollout, f"{PYTHON} billing.py")
        self.sh("kubectl delete deployment kvworker")

    def step_back_up(self):
        self.log_before_backup = self.sh("kubectl logs writer --tail=20")
        *set_up, copy = guide("kvbackup.yaml").splitlines()
        self.sh("\n".join(set_up))
        self.machine.wait_until("kubectl logs deploy/kvbackup | grep digest")
        self.sh(copy)
        self.old_cluster = self.choose_backup()
        self.sh(f"{KVCLI} put user/42 after-the-backup")

    def step_a_wrong_digest_deletes_nothing(self):
        self.sh(f"set +e +o pipefail\nDIGEST={'0' * 64}\n{guide('restore-patch')}", fails=True)
        self.check_writer()

    def step_restore(self):
        self.sh("kubectl delete pod writer\n" + guide("restore-patch"))
        idle = writer_pod()
        idle["spec"]["containers"][0]["command"] = ["sleep", "1d"]
        self.sh(f"kubectl create {as_input(idle)}")
        self.wait_for("writer")
        self.assertNotIn(self.old_cluster, self.status()["cluster_id"])
        self.assertEqual(self.sh(f"{KVCLI} get user/42"), "alice")
        self.assert_writes(self.log_before_backup, f"{PYTHON} writer.py")
        variables = self.field("statefulset/kvtwist", "..env[*].name").split()
        self.assertLess(variables.index("DOMAIN"), variables.index("KVNODE_JOIN"))
        self.assertIn(self.old_cluster, self.sh("kubectl exec deploy/kvbackup -- sh -c 'echo *'"))
