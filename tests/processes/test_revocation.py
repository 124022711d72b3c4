"""Revocations with real nodes: on a full disk, with a member down, and in a backup."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import time

from kvtwist.blocking import Client
from kvtwist.storage.directory import read_map
from kvtwist.storage.rocks import RocksEngine
from kvtwist.wire.amp.codec import codec_of
from kvtwist.wire.commands import Ping
from kvtwist.wire.tls import read_credentials
from tests.processes.nodes import KVCLI, SECONDS_MAX, Processes
from tests.storage.test_crashes import RootCase


class RevocationTests(RootCase):
    def setUp(self):
        super().setUp()
        self.processes = Processes()
        self.addCleanup(self.processes.close)
        for command in ("init", "node node-1 node-2 node-3", "client web"):
            self.assertEqual(self.processes.kvcli("cert", *command.split()).returncode, 0)
        self.path = self.processes.directory
        (self.path / "web.pem").rename(self.path / "stolen.pem")

    def kvcli(self, command, code=0, cert="admin", seconds=SECONDS_MAX):
        done = self.processes.kvcli(f"--cert={cert}.pem", f"--timeout={seconds}", *command.split())
        self.assertEqual(done.returncode, code, done.stderr)
        return (done.stdout + done.stderr).decode()

    def start(self, number, *options):
        command = (*self.processes.command(number), f"--cert=node-{number}.pem", *options)
        node = self.processes.run(command, f"node-{number}")
        node.wait_for("listens on")
        return node

    def client(self, cert):
        path = self.path / f"{cert}.pem"
        client = Client(self.processes.peers, cert=path, timeout_seconds=SECONDS_MAX)
        self.addCleanup(client.close)
        return client

    def assert_refuses(self, number):
        peers = f":{self.processes.ports[number - 1]}"
        done = self.processes.kvcli("--cert=stolen.pem", "--timeout=2", "get", "k", peers=peers)
        self.assertIn(b"was revoked", done.stderr)

    def test_full_disk_restart_and_salvage(self):
        place = self.mounted("-t", "tmpfs", "-o", "size=64m", "tmpfs")
        small = f"--data-dir={place / 'data'}"
        nodes = [self.start(1), self.start(2), self.start(3, small)]
        self.kvcli("status --wait")
        stolen, deadline = self.client("stolen"), time.monotonic() + SECONDS_MAX
        while "disk is full" not in nodes[2].output:
            self.assertLess(time.monotonic(), deadline, nodes[2].output)
            with contextlib.suppress(OSError), open(place / "other", "ab") as file:
                file.write(bytes(64 << 20))
            stolen.put("k", os.urandom(500_000))
        plain = socket.create_connection(("127.0.0.1", self.processes.ports[2]), SECONDS_MAX)
        context = read_credentials(self.path / "stolen.pem").dialling
        context.check_hostname = False
        earlier = context.wrap_socket(plain)
        self.addCleanup(earlier.close)
        earlier.sendall(codec_of(Ping).request(b"1", {}))
        self.assertIn(b"_answer", earlier.recv(100))
        self.assertIn("no node accepts web", self.kvcli("cert revoke web"))
        with contextlib.suppress(ConnectionResetError):
            self.assertEqual(earlier.recv(100), b"")
        self.assert_refuses(3)

        for node in nodes:
            node.kill()
        (place / "other").unlink()
        with contextlib.closing(RocksEngine(place / "data", read_only=True)) as engine:
            self.assertEqual(read_map(engine).revoked, ())
        self.kvcli(f"salvage left {place / 'data'}")
        self.assertIn("1 revocation", self.kvcli("restore left --id=new"))
        self.start(3, small)
        self.assert_refuses(3)

    def test_signals_and_damaged_files(self):
        nodes = [self.start(number, f"--data-dir=d{number}") for number in (1, 2, 3)]
        self.kvcli("status --wait")
        nodes[2].kill()
        issued = self.path / "issued.txt"
        options = (f"--peers={self.processes.peers}", "--cert=admin.pem", "--timeout=3600")
        command = (*KVCLI, *options, "cert", "revoke", "web")
        with subprocess.Popen(command, cwd=self.path, stderr=subprocess.PIPE, text=True) as waiting:
            try:
                deadline = time.monotonic() + SECONDS_MAX
                while " revoked " not in issued.read_text():
                    self.assertLess(time.monotonic(), deadline)
                    time.sleep(0.05)
                waiting.send_signal(signal.SIGTERM)
                _, said = waiting.communicate(timeout=SECONDS_MAX)
            finally:
                waiting.kill()
        self.assertEqual((waiting.returncode, said.count("\n")), (5, 1), said)
        self.assertRegex(said, r"is committed, but .*node-3 \(the wait was interrupted\)")

        issued.write_text("nonsense\n" + issued.read_text())
        self.assertRegex(self.kvcli("cert revoked"), "(?s)web .*line 1 .*node-3 cannot be asked")

        (self.path / "d3" / "revoked").write_bytes(bytes(32_000))
        self.assertIn("revoked is damaged", self.kvcli("check d3", code=1))
        self.assertRegex(self.kvcli("salvage left d3"), "revoked is damaged.*--again")
        node = self.start(3, "--data-dir=d3")
        self.assertIn("revoked is damaged", node.output)

    def test_an_absent_member_and_a_backup(self):
        nodes = [self.start(1), self.start(2), self.start(3)]
        self.kvcli("status --wait")
        nodes[2].kill()
        self.kvcli("cluster set replace-after 77")
        said = self.kvcli("cert revoke web", code=5, seconds=5)
        self.assertIn("not confirmed by node-3 (connection refused).", said)
        nodes.append(self.start(3))
        self.kvcli("cert client web")
        self.kvcli("cert revoke --again")
        self.assert_refuses(3)
        self.kvcli("backup new")
        for node in nodes:
            node.kill()

        for number in (1, 2, 3):
            options = f"--data-dir=new-{number} --partitions=2"
            said = self.kvcli(f"restore new --id=node-{number} {options}")
            self.assertIn("1 revocation, replace-after=77\n", said)
            last = self.start(number, *options.split())
            if number == 1:
                self.assert_refuses(1)
        self.kvcli("put k v", cert="web")
        self.assertEqual(json.loads(self.kvcli("cert revoked --json"))["name"], "web")
        self.assertIn("(2 certificates)", self.kvcli("cert revoke web"))

        self.kvcli("status --wait")
        last.kill()
        self.assertTrue((self.path / "new-3" / "revoked").exists())
        self.start(3, *options.split())
        self.kvcli("status --wait")
        self.assert_refuses(3)
