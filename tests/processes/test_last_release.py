"""Real programs of the last release work beside today's, on the nodes of either."""

from __future__ import annotations

import json
import subprocess
from unittest import skipIf

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.blocking import Client
from tests.interop.servers import call, proxy
from tests.processes.databases import EtcdMembers, Gateways
from tests.processes.nodes import CHECKOUT, SECONDS_MAX, TWISTD, Processes
from tests.processes.postgresql import PostgresqlServer
from tests.releases import LAST, RELEASES, checkout, of_last, of_today

HANDLER = """
from kvtwist.blocking import Increment

def handle(job):
    if job.attempt == 1:
        raise ValueError("no stock")
    job.done(Increment("shipped"), result=job.value)
"""


class ReleaseCase(SynchronousTestCase):
    def setUp(self):
        self.processes = Processes()
        self.addCleanup(self.processes.close)

    def bootstrap(self, release):
        processes = self.processes
        for number in (1, 2, 3):
            command = (*release("twistd"), *processes.command(number)[len(TWISTD) :])
            processes.nodes[number] = processes.run(command, f"node-{number}")
        for node in processes.nodes.values():
            node.wait_for("cluster version is")

    def output(self, *command):
        done = subprocess.run(
            command,
            cwd=self.processes.directory,
            capture_output=True,
            text=True,
            timeout=SECONDS_MAX,
        )
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def kvcli(self, release, *arguments):
        return self.output(*release("kvcli"), f"--peers={self.processes.peers}", *arguments)


class ClientTests(ReleaseCase):
    def test_its_clients_on_todays_nodes(self):
        self.check(clients=of_last, nodes=of_today)

    def test_todays_clients_on_its_nodes(self):
        self.check(clients=of_today, nodes=of_last)

    def check(self, clients, nodes):
        """Each part has both releases."""
        self.bootstrap(nodes)
        example = (checkout(RELEASES[LAST]) / "examples/stock_amp.py").read_text()
        example = example.replace(":8001", f":{self.processes.ports[0]}")
        self.assertEqual(self.output(*clients("python"), "-c", example), "alice\n")
        self.assertEqual(self.kvcli(clients, "incr", "visits"), "1\n")
        self.kvcli(clients, "backup", "backup")
        self.kvcli(nodes, "restore", "backup", "--id=new")
        report = json.loads(self.kvcli(nodes, "--json", "check", "new.kvtwist"))
        self.assertEqual((report["sound"], report["checked"]["records"]), (True, 2))

        self.assert_fails_over(clients)
        kv = self.enterContext(Client(self.processes.peers, timeout_seconds=15))
        self.assert_share_recipes(kv)
        self.assert_share_jobs(kv, first=clients, second=nodes)
        self.assert_share_http_sessions()

    def assert_fails_over(self, clients):
        processes, script = self.processes, str(CHECKOUT / "tests/releases/program.py")
        program = processes.run((*clients("python"), script, processes.peers), "program")
        program.wait_for("(?m:^counting$)")
        processes.nodes[1].kill()
        (processes.directory / "killed").touch()
        self.assertEqual(program.wait(), 0, program.output)

    def assert_share_recipes(self, kv):
        script = str(CHECKOUT / "tests/releases/recipes_program.py")
        kv.queue("questions").put("hello")
        with kv.lock("cron", ttl_seconds=600), kv.semaphore("one", 1, ttl_seconds=600):
            self.output(*of_last("python"), script, self.processes.peers)
        with kv.queue("answers").take(wait_seconds=0) as job:
            self.assertEqual((job.value, kv.get("answered").value), (b"hello!", b"1"))

    def assert_share_jobs(self, kv, first, second):
        """A job fails in the worker of one release, and is finished by that of the other."""
        (self.processes.directory / "shop.py").write_text(HANDLER)
        jobs, work = kv.queue("orders"), ("queue", "work", "shop:handle", "orders", "--until-empty")
        self.kvcli(second, "queue", "put", "orders", "figs", "--id=7")
        self.kvcli(first, *work, "--backoff=1h")
        shown = json.loads(self.kvcli(second, "--json", "queue", "show", "orders", "7"))
        self.assertEqual((shown["state"], shown["attempts"]), ("delayed", 1))
        self.assertIn("no stock", shown["error"])
        self.assertTrue(jobs.retry("7"))
        self.kvcli(second, *work)
        self.assertEqual((jobs.wait("7", timeout_seconds=15), jobs.count()), (b"figs", 0))
        self.assertEqual(kv.get("shipped").value, b"1")

    def assert_share_http_sessions(self):
        def put(server, path):
            return json.loads(call(server.port, "PUT", path).body)

        old, new = proxy(self.processes, twistd=of_last("twistd")), proxy(self.processes)
        for one, other in ((old, new), (new, old)):
            holder, second = (put(each, "session/create")["ID"] for each in (one, other))
            self.assertIs(put(one, f"kv/door?acquire={holder}"), True)
            self.assertIs(put(other, f"kv/door?acquire={second}"), False)
            self.assertIs(put(other, f"kv/door?release={holder}"), True)


class GatewayTests(ReleaseCase):
    def assert_side_by_side(self, url):
        processes = self.processes
        gateways = Gateways(processes, url, 1, of_last("twistd")), Gateways(processes, url, 1)
        old, new = (self.enterContext(Client(each.peers)) for each in gateways)
        version = 0
        for number, (writer, reader) in enumerate([(old, new), (new, old), (old, new)]):
            version = writer.compare_and_set("fig", str(number), version)
            self.assertEqual(reader.get("fig")[:2], (b"%d" % number, version))
        for release, gateway in zip((of_today, of_last), gateways, strict=True):
            kvcli = (*release("kvcli"), f"--peers={','.join(gateway.peers)}")
            self.assertIn("Everything works.", self.output(*kvcli, "status"))
            self.assertEqual(json.loads(self.output(*kvcli, "--json", "du"))["bytes"], 4)

    @skipIf(PostgresqlServer.missing(), PostgresqlServer.missing())
    def test_postgresql(self):
        self.assert_side_by_side(PostgresqlServer(self.processes).url)

    @skipIf(EtcdMembers.missing(), EtcdMembers.missing())
    def test_etcd(self):
        self.assert_side_by_side(EtcdMembers(self.processes, 1).url)
