"""``kvcli queue cancel --all`` beside a real etcd that is slow to refuse a large transaction."""

import contextlib
import socket
import time
from socketserver import BaseRequestHandler, ThreadingTCPServer
from threading import Thread

from kvtwist.blocking import Client
from tests.processes.databases import Gateways
from tests.processes.test_etcd import EtcdCase

LATE_SECONDS = 2.5
"""Longer than the first attempt of a write."""


class CancelAllTests(EtcdCase):
    def slow_link(self):
        """Return a URL of etcd through which its first refusal of deletes arrives late."""
        member, delayed = ("127.0.0.1", self.etcd.ports[0]), self.delayed

        class Relay(BaseRequestHandler):
            has_deleted = False

            def handle(self):
                with socket.create_connection(member) as etcd:
                    Thread(target=self.copy, args=(etcd, self.request), daemon=True).start()
                    self.copy(self.request, etcd)

            def copy(self, source, target):
                with contextlib.suppress(OSError):
                    while data := source.recv(1 << 20):
                        self.has_deleted |= b"delete" in data.lower()
                        if self.has_deleted and b"too many operations" in data and not delayed:
                            delayed.append(data)
                            time.sleep(LATE_SECONDS)
                        target.sendall(data)
                    target.shutdown(socket.SHUT_RDWR)

        relay = ThreadingTCPServer(("127.0.0.1", 0), Relay)
        relay.daemon_threads = True
        Thread(target=relay.serve_forever).start()
        self.addCleanup(relay.server_close)
        self.addCleanup(relay.shutdown)
        return f"etcd://127.0.0.1:{relay.server_address[1]}"

    def test_a_late_refusal(self):
        self.start("--max-txn-ops=32")
        self.delayed = []
        (peer,) = Gateways(self.processes, self.slow_link(), 1).peers
        with Client(peer, timeout_seconds=60) as kv:
            jobs = kv.queue("mail")
            for _ in range(100):
                jobs.put("v")
            self.assertEqual(self.delayed, [])
            command = ("queue", "cancel", "mail", "--all", "--yes", "--timeout=60")
            done = self.processes.kvcli(*command, peers=peer)
            self.assertEqual((done.returncode, done.stdout), (0, b"100 jobs cancelled\n"), done)
            self.assertEqual((done.stderr, len(self.delayed), jobs.list()), (b"", 1, []))
