"""What only a real ``twistd kvhttp`` shows: TLS, memory, signals."""

import contextlib
import re
import resource
import signal
import ssl
import time
from contextlib import closing
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.daemon.process import allow_more_files
from tests.certificates import Certificates
from tests.processes.nodes import SECONDS_MAX, TWISTD, free_ports
from tests.processes.redis.servers import started

VALUE = bytes(range(250)) * 2000


class ServerTests(SynchronousTestCase):
    def setUp(self):
        self.servers = started(self)
        self.port, self.health = free_ports(2)

    def start(self, *options):
        addresses = (
            f"--addr=:{self.port}",
            f"--http=:{self.health}",
            f"--peers={self.servers.peers}",
        )
        self.proxy = self.servers.run((*TWISTD, "-n", "kvhttp", *addresses, *options), "kvhttp")
        self.proxy.wait_for("serving HTTP clients")
        self.addCleanup(lambda: self.assertNotIn("Traceback", self.proxy.output))

    def send(self, *request, port=None, tls=None):
        if tls is None:
            connection = HTTPConnection("127.0.0.1", port or self.port, SECONDS_MAX)
        else:
            connection = HTTPSConnection("localhost", self.port, timeout=SECONDS_MAX, context=tls)
        self.enterContext(closing(connection)).request(*request)
        return connection

    def ask(self, *request, **where):
        response = self.send(*request, **where).getresponse()
        return response.status, response.read()

    def wait_for_waiters(self, count):
        deadline, line = time.monotonic() + SECONDS_MAX, b"kvtwist_http_waiters %d\n" % count
        while line not in self.ask("GET", "/metrics", port=self.health)[1]:
            self.assertLess(time.monotonic(), deadline)
            time.sleep(0.05)

    def test_under_a_memory_cap(self):
        """Together, the responses have 250 MB, and so have the bodies."""
        allow_more_files()
        self.start("--held-bytes-max=64MiB")
        resource.prlimit(self.proxy.pid, resource.RLIMIT_DATA, (256 << 20,) * 2)
        waiters = [self.send("GET", "/v1/kv/k?raw&index=1") for _ in range(500)]
        for _ in range(4500):
            self.send("GET", "/v1/kv/j?index=1")
        self.wait_for_waiters(5000)
        self.assertEqual(self.ask("PUT", "/v1/kv/k", VALUE), (200, b"true"))
        self.wait_for_waiters(4500)
        self.assertTrue(all(each.getresponse().read() == VALUE for each in waiters[::50]))
        for each in waiters:
            each.close()
        self.assertEqual(self.ask("PUT", "/v1/kv/k", VALUE * 4)[0], 413)
        longer = {"Content-Length": len(VALUE) + 1}
        stalled = [self.send("PUT", "/v1/kv/k", VALUE, longer) for _ in range(500)]
        self.assertEqual(stalled[-1].getresponse().status, 429)
        self.assertEqual(self.ask("PUT", "/v1/kv/k", b"v"), (200, b"true"))
        status = Path(f"/proc/{self.proxy.pid}/status").read_text()
        self.assertLess(int(re.search(r"VmHWM:\s*(\d+)", status)[1]) << 10, 200e6)

    def test_tls_until_sigterm(self):
        files, holders = self.servers.directory, Certificates()
        for words in ("init", "node front --host=localhost"):
            self.servers.kvcli("cert", *words.split()).check_returncode()
        (files / "token").write_text("s3cret\n")
        clients = f"--tls-client-ca={holders.admin().absolute()}"
        self.start("--prefix=a/", "--tls-cert=front.pem", clients, "--token-file=token")

        def context(*prefixes):
            made = ssl.create_default_context(cafile=files / "ca.pem")
            if prefixes:
                made.load_cert_chain(holders.client(write=prefixes))
            return made

        url, tls = "/v1/kv/k?token=s3cret", context(b"a/", b"kvhttp:")
        self.assertEqual(self.ask("PUT", url, VALUE, tls=tls), (200, b"true"))
        self.assertEqual(self.ask("DELETE", url + "x", tls=tls)[0], 403)
        self.assertRaises(OSError, self.ask, "DELETE", url, tls=context())
        for narrow in (context(b"a/"), context(b"a/b/", b"kvhttp:")):
            with contextlib.suppress(
                OSError
            ):  # the refusal may close the connection before the request
                self.assertEqual(self.ask("DELETE", url, tls=narrow)[0], 403)
        self.assertTrue(self.ask("GET", url + "&raw", tls=tls) == (200, VALUE))

        gone, waiter = [
            self.send("GET", "/v1/kv/j?token=s3cret&index=1", tls=tls) for _ in range(2)
        ]
        self.wait_for_waiters(2)
        gone.close()
        self.wait_for_waiters(1)
        self.proxy.signal(signal.SIGTERM)
        with waiter.getresponse() as response:
            self.assertEqual((response.status, response.will_close), (404, True))
        self.assertEqual(self.proxy.wait(), -signal.SIGTERM)
        self.assertNotIn("s3cret", self.proxy.output)
