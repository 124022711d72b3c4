"""Real programs whose lookups take longer than an attempt to connect."""

import signal
import sys

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.blocking import Client
from kvtwist.testing.processes import Processes, free_ports
from tests.processes.databases import EtcdMembers, Gateways
from tests.processes.postgresql import PostgresqlServer

SLOW_DNS = """
import socket, sys, threading, time
plain, threads = socket.getaddrinfo, set()
def getaddrinfo(host, *rest, **options):
    if str(host).endswith(".example"):
        threads.add(threading.current_thread().name)
        time.sleep(3600 if host == "silent.example" else 2.5)
        host = "127.0.0.1"
    return plain(host, *rest, **options)
socket.getaddrinfo = getaddrinfo
"""
BLOCKING = """
from kvtwist.blocking import Client
with Client(sys.argv[1], timeout_seconds=20, insecure=True) as kv:
    kv.put("key", "value")
print(threads)
"""
ASYNCIO = """
import asyncio
from kvtwist.aio import Client
async def main():
    async with Client(sys.argv[1], timeout_seconds=20, insecure=True) as kv:
        await kv.put("key", "value")
asyncio.run(main())
print(threads)
"""
FORKING = """
import os, warnings
warnings.filterwarnings("ignore", "This process .* is multi-threaded")
from twisted.internet import task
from kvtwist.client import Client
def main(reactor):
    reading = Client(reactor, sys.argv[1], timeout_seconds=20, insecure=True).get("key")
    if os.fork():
        os._exit(os.waitstatus_to_exitcode(os.wait()[1]))
    return reading.addCallback(print)
task.react(main)
"""
SHORT_LIVED = """
import contextlib
from kvtwist.blocking import Client
from kvtwist.errors import Unavailable
for _ in range(20):
    with Client("silent.example:1", timeout_seconds=0.02, insecure=True) as kv:
        with contextlib.suppress(Unavailable):
            kv.get("key")
print(sum(each.name == "kvtwist-dns" for each in threading.enumerate()))
"""
ONE_ANSWER = """
slow, asked = socket.getaddrinfo, set()
def once(host, *rest, **options):
    is_first = host not in asked or not str(host).endswith(".example")
    asked.add(host)
    return slow(host if is_first else "silent.example", *rest, **options)
socket.getaddrinfo = once
"""
TWISTD = "from twisted.scripts.twistd import run; run()"
KVCLI = "from kvtwist.cli.main import main; main()"


class SlowDnsTests(SynchronousTestCase):
    def setUp(self):
        self.processes = Processes(nodes=1)
        self.addCleanup(self.processes.close)
        self.processes.found()
        self.slow = f"slow.example:{self.processes.ports[0]}"

    def start(self, program, *arguments):
        return self.processes.run((sys.executable, "-c", SLOW_DNS + program, *arguments), "program")

    def test_clients(self):
        """No lookup takes a thread of the program, and one that hangs does not keep it running."""
        peers = f"{self.slow},silent.example:1"
        for program in [self.start(BLOCKING, peers), self.start(ASYNCIO, peers)]:
            self.assertEqual((program.wait(), program.output), (0, "{'kvtwist-dns'}\n"))

    def test_a_lookup_across_a_fork(self):
        """As when twistd makes a daemon of a program that has begun a request."""
        program = self.start(FORKING, self.slow)
        self.assertEqual((program.wait(), program.output), (0, "None\n"))

    def test_short_lived_clients(self):
        """They share one lookup."""
        program = self.start(SHORT_LIVED)
        self.assertEqual((program.wait(), program.output), (0, "1\n"))

    def test_status_of_named_members(self):
        """Only the first member's lookup has ended when status learns of the others."""
        ports = free_ports(3)
        peers = [f"node-{at}.example:{port}" for at, port in enumerate(ports)]
        nodes = [
            self.start(
                TWISTD,
                *("-n", "kvnode", f"--id=named-{at}", f"--addr=:{port}", "--insecure"),
                *(f"--advertise={peers[at]}", f"--peers={','.join(peers)}", "--bootstrap-wait=0"),
                "--memory",
            )
            for at, port in enumerate(ports)
        ]
        for node in nodes:
            node.wait_for("bootstrapped cluster")
        status = self.start(KVCLI, f"--peers={peers[0]}", "--insecure", "--timeout=20", "status")
        self.assertEqual(status.wait(), 0, status.output)
        for node in nodes:
            self.assertNotIn("Traceback", node.output)

    def test_kvcli(self):
        options = f"--peers={self.slow}", "--insecure", "--timeout=20"
        commands = ("put", "key", "value"), ("status",), ("member", "list"), ("ring",)
        for program in [self.start(KVCLI, *options, *each) for each in commands]:
            self.assertEqual(program.wait(), 0, program.output)
            self.assertNotIn("Traceback", program.output)


class GatewayTests(SynchronousTestCase):
    """One host of ``--engine`` never resolves. The other does so once, and slowly."""

    skip = EtcdMembers.missing() or PostgresqlServer.missing() or None

    def setUp(self):
        self.processes = Processes(nodes=0)
        self.addCleanup(self.processes.close)

    def check(self, url, restart):
        url = url.replace("127.0.0.1", "silent.example:1,slow.example")
        twistd = sys.executable, "-c", SLOW_DNS + ONE_ANSWER + TWISTD
        gateways = Gateways(self.processes, url, 1, twistd, ("--insecure-engine",))
        with Client(gateways.peers[0], timeout_seconds=30) as client:
            client.put("fig", "green")
            restart()
            self.assertEqual(client.get("fig").value, b"green")
        (gateway,) = gateways.nodes
        gateway.signal(signal.SIGTERM)
        gateway.wait()
        self.assertIn("has stopped", gateway.output)
        self.assertNotIn("Traceback", gateway.output)

    def test_etcd(self):
        etcd = EtcdMembers(self.processes, 1)
        self.check(etcd.url, lambda: etcd.fail(0))

    def test_postgresql(self):
        server = PostgresqlServer(self.processes)
        self.check(server.url, lambda: server.fail(0))
