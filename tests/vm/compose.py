"""The Compose sections of the manual, under Docker."""

import json

from kvtwist import __version__
from tests.manual import block
from tests.vm.part import Part

NODES = "cluster-node-{1,2,3}-1"
WRITER = "docker exec writer python /writer.py"
KVCLI = "docker exec cluster-node-1-1 kvcli --cert=/run/secrets/node.pem"


class Compose(Part):
    logs = "docker ps -a; for each in $(docker ps -aq); do docker logs -n 30 $each; done"

    def nodes(self):
        return json.loads(self.sh(f"docker inspect {NODES}"))

    def step_import_the_base_images(self):
        self.sh(
            "systemctl enable --now docker\n"
            "set -- $(awk '/^FROM/ {print $2}' contrib/docker/Dockerfile)\n"
            "docker import /layers/builder.tar $1\n"
            "docker import -c 'ENV PATH=/opt/kvtwist/bin:/usr/bin' /layers/slim.tar $2"
        )

    def step_build_and_bootstrap(self):
        self.sh(block("operations/compose.md", "docker build"))
        self.machine.prelude = "cd cluster"
        self.sh("cp ../contrib/docker/compose.*.yaml .")
        log = self.sh("docker logs cluster-node-1-1")
        self.assertIn("node-1 listens on", log)
        self.assertNotIn("plugin cache", log)

    def step_rolling_restart(self):
        """Each node stops only after the new container of the one before is healthy."""
        since = self.sh("date +%s.%N")
        self.sh(block("operations/compose.md", "--force-recreate"))
        events = self.sh(
            f"docker events --since {since} --until $(date +%s.%N) --format '{{{{.Action}}}}' "
            "-f event=kill -f event=health_status"
        )
        self.assertEqual(events.splitlines(), ["kill", "health_status: healthy"] * 3)
        for node in self.nodes():
            self.assertIn("KVNODE_JOIN=node-1:8001", node["Config"]["Env"])

    def step_proxies_and_sighup(self):
        before = [each["State"]["Pid"] for each in self.nodes()]
        self.sh(f"kill -HUP {' '.join(map(str, before))}")
        self.sh(block("operations/proxies.md", "openssl req"))
        self.sh(block("operations/proxies.md", "docker compose"))
        self.assert_proxies("localhost")
        self.assertEqual([each["State"]["Pid"] for each in self.nodes()], before)
        self.sh("docker rm --force cluster-{kvhttp,kvredis}-1")

    def step_back_up(self):
        self.sh(block("operations/compose.md", "COMPOSE_FILE"))
        self.machine.wait_until("ls backups/*.backup")
        self.old_cluster = self.choose_backup()

    def step_restore(self):
        restore = block("operations/compose.md", "down --volumes")
        self.sh(f"{KVCLI} put user/42 after-the-backup")
        self.sh(f"set +e +o pipefail\nDIGEST={'0' * 64}\n{restore}", fails=True)
        self.assertEqual(self.sh(f"{KVCLI} get user/42"), "after-the-backup")
        self.sh(restore)
        self.assertEqual(self.sh(f"{KVCLI} get user/42"), "alice")

    def step_the_new_cluster_is_backed_up_within_minutes(self):
        self.machine.wait_until("[ $(ls backups/*.backup | wc -l) = 2 ]")
        files = self.sh("ls backups").split()
        self.assertEqual([self.old_cluster in each for each in files], [True, False])

    def step_power_cut(self):
        self.sh(f"docker rm --force cluster-backup-1; sync; {KVCLI} put user/42 before-the-cut")
        self.machine.cut_power()
        self.machine.boot()
        self.machine.wait_until("[ $(docker ps -q -f health=healthy | wc -l) = 3 ]")
        self.assertEqual(self.sh(f"{KVCLI} get user/42"), "before-the-cut")

    def step_bootstrap_the_last_release(self):
        self.sh("docker compose down --volumes; rm -r ~/cluster")
        self.machine.prelude = "cd /released"
        _, _, start = block("operations/compose.md", "docker build").partition("\n")
        self.sh(f"docker load -i image.tar\n{start}")
        self.machine.prelude = "cd cluster"

    def step_upgrade_under_load(self):
        self.sh(
            "docker run --detach --name=writer --network=cluster_default --user=0 "
            "-v /srv/shop/writer.py:/writer.py -v $PWD/admin.pem:/admin.pem "
            "-e KVTWIST_CERT=/admin.pem -e KVTWIST_PEERS=node-1:8001,node-2:8001,node-3:8001 "
            f"--entrypoint=python kvtwist:{__version__} /writer.py\n"
            "cp ../contrib/docker/compose.yaml ."
        )
        self.assert_upgrades(block("operations/compose.md", "--force-recreate"), KVCLI)
        self.assertTrue(self.sh("docker logs --since=3s writer"))
        self.assert_writes(self.sh("docker logs writer"), WRITER)
