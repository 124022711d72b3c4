"""Real clients of the releases work with these nodes, and these gateways with their data."""

from __future__ import annotations

import json
import subprocess
from base64 import b64encode
from unittest import skipIf
from urllib.request import urlopen

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.blocking import Client
from tests import releases
from tests.interop.servers import call, proxy
from tests.processes.databases import EtcdMembers, Gateways
from tests.processes.nodes import CHECKOUT, SECONDS_MAX, Processes
from tests.processes.postgresql import PostgresqlServer
from tests.releases.stored import Stored


class OldClientTests(SynchronousTestCase):
    def run_program(self, *command):
        done = subprocess.run(command, capture_output=True, text=True, timeout=SECONDS_MAX)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def check(self, version):
        commit, processes = releases.RELEASES[version], Processes()
        self.addCleanup(processes.close)
        processes.found()
        python = releases.command(commit, "python")

        example = (releases.checkout(commit) / "examples/stock_amp.py").read_text()
        example = example.replace(":8001", f":{processes.ports[0]}")
        self.assertEqual(self.run_program(*python, "-c", example), "alice\n")
        kvcli = (*releases.command(commit, "kvcli"), f"--peers={processes.peers}")
        self.assertEqual(self.run_program(*kvcli, "incr", "visits"), "1\n")
        self.run_program(*kvcli, "backup", str(processes.directory / "backup"))
        restored = processes.kvcli("restore", "backup", "--id=new")
        self.assertEqual(restored.returncode, 0, restored.stderr)
        report = json.loads(processes.kvcli("--json", "check", "new.kvtwist").stdout)
        self.assertEqual((report["sound"], report["checked"]["records"]), (True, 2))

        script = str(CHECKOUT / "tests/releases/program.py")
        program = processes.run((*python, script, processes.peers), "program")
        program.wait_for("(?m:^counting$)")
        processes.nodes[1].kill()
        (processes.directory / "killed").touch()
        self.assertEqual(program.wait(), 0, program.output)
        return processes, commit

    def test_0_0(self):
        self.check("0.0")

    def test_0_1_0(self):
        self.check("0.1.0")

    def test_0_2_0(self):
        self.check("0.2.0")

    def test_0_3_0(self):
        self.check_with_recipes("0.3.0")

    def test_0_4_0(self):
        self.check_with_recipes("0.4.0")

    def test_0_5_0(self):
        self.check_with_recipes("0.5.0")

    def test_0_6_0(self):
        self.check_with_recipes("0.6.0")

    def test_0_7_0(self):
        self.check_with_recipes("0.7.0")

    def test_0_8_0(self):
        self.check_with_recipes("0.8.0")

    def test_0_9_0(self):
        self.check_with_recipes("0.9.0")

    def test_0_10_0(self):
        self.check_with_recipes("0.10.0")

    def check_with_recipes(self, version):
        """Its recipes and its HTTP proxy also work beside today's."""
        processes, commit = self.check(version)
        script = str(CHECKOUT / "tests/releases/recipes_program.py")
        kv = self.enterContext(Client(processes.peers, timeout_seconds=15))
        kv.queue("questions").put("hello")
        with kv.lock("cron", ttl_seconds=600), kv.semaphore("one", 1, ttl_seconds=600):
            self.run_program(*releases.command(commit, "python"), script, processes.peers)
        with kv.queue("answers").take(wait_seconds=0) as job:
            self.assertEqual((job.value, kv.get("answered").value), (b"hello!", b"1"))

        def put(server, path):
            return json.loads(call(server.port, "PUT", path).body)

        old, new = proxy(processes, twistd=releases.command(commit, "twistd")), proxy(processes)
        for one, other in ((old, new), (new, old)):
            holder, rival = (put(each, "session/create")["ID"] for each in (one, other))
            self.assertIs(put(one, f"kv/door?acquire={holder}"), True)
            self.assertIs(put(other, f"kv/door?acquire={rival}"), False)
            self.assertIs(put(other, f"kv/door?release={holder}"), True)


class GatewayData:
    def setUp(self):
        self.processes = Processes()
        self.addCleanup(self.processes.close)

    def assert_whole(self, kind, url):
        """Keys that live for a month or less are left out: these gateways have a real clock."""
        with Client(Gateways(self.processes, url).peers) as client:
            found = {item.key: (item.value, item.version) for item in client.scan()}
            wanted = {key: record[:2] for key, record in self.stored.records(kind).items()}
            for key, (*_, ttl_seconds) in self.stored.records(kind).items():
                if ttl_seconds and ttl_seconds <= 30 * 86_400:
                    found.pop(key, None)
                    del wanted[key]
            self.assertEqual(found, wanted)
            counted = client.increment("n")
        self.assertEqual(counted.number, 6)
        self.assertGreater(counted.version, wanted[b"n"][1])

    @skipIf(PostgresqlServer.missing(), PostgresqlServer.missing())
    def test_postgresql(self):
        url = PostgresqlServer(self.processes).url
        psql = ("psql", "--quiet", "--no-psqlrc", "--set=ON_ERROR_STOP=1", url)
        dump = self.stored.file("postgresql.sql")
        subprocess.run(psql, input=dump, stdout=subprocess.DEVNULL, check=True)
        self.assert_whole("postgresql", url)

    @skipIf(EtcdMembers.missing(), EtcdMembers.missing())
    def test_etcd(self):
        """One transaction for each revision gives each entry the revision that it had."""
        etcd, rows = EtcdMembers(self.processes), self.stored.entries("etcd", is_raw=True)
        for revision in range(2, max(row[2] for row in rows) + 1):
            pairs = [(key, data) for key, data, at in rows if at == revision] or [(b"gap", b"")]
            puts = [
                {"requestPut": {"key": b64encode(key).decode(), "value": b64encode(data).decode()}}
                for key, data in pairs
            ]
            body = json.dumps({"success": puts}).encode()
            urlopen(f"http://127.0.0.1:{etcd.ports[0]}/v3/kv/txn", body, SECONDS_MAX).close()
        self.assert_whole("etcd", etcd.url)


class GatewayData010Tests(GatewayData, SynchronousTestCase):
    stored = Stored("0.1.0")


class GatewayData020Tests(GatewayData, SynchronousTestCase):
    stored = Stored("0.2.0")

    def assert_side_by_side(self, url):
        twistd = releases.command(self.stored.commit, "twistd")
        gateways = Gateways(self.processes, url, 1, twistd), Gateways(self.processes, url, 1)
        old, new = (self.enterContext(Client(each.peers)) for each in gateways)
        version = 0
        for number, (writer, reader) in enumerate([(old, new), (new, old), (old, new)]):
            version = writer.compare_and_set("fig", str(number), version)
            self.assertEqual(reader.get("fig")[:2], (b"%d" % number, version))

    @skipIf(PostgresqlServer.missing(), PostgresqlServer.missing())
    def test_beside_an_old_gateway_on_postgresql(self):
        self.assert_side_by_side(PostgresqlServer(self.processes).url)

    @skipIf(EtcdMembers.missing(), EtcdMembers.missing())
    def test_beside_an_old_gateway_on_etcd(self):
        self.assert_side_by_side(EtcdMembers(self.processes, 1).url)


class GatewayData030Tests(GatewayData020Tests):
    stored = Stored("0.3.0")


class GatewayData040Tests(GatewayData020Tests):
    stored = Stored("0.4.0")


class GatewayData050Tests(GatewayData, SynchronousTestCase):
    stored = Stored("0.5.0")


class GatewayData060Tests(GatewayData, SynchronousTestCase):
    stored = Stored("0.6.0")


class GatewayData070Tests(GatewayData, SynchronousTestCase):
    stored = Stored("0.7.0")


class GatewayData080Tests(GatewayData, SynchronousTestCase):
    stored = Stored("0.8.0")


class GatewayData090Tests(GatewayData, SynchronousTestCase):
    stored = Stored("0.9.0")


class GatewayData0100Tests(GatewayData020Tests):
    stored = Stored("0.10.0")
