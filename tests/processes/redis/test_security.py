"""TLS to the proxy, and the proxy's own certificate."""

import shutil
import socket
import ssl
from contextlib import closing

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from twisted.trial.unittest import SynchronousTestCase

from tests.processes.redis.servers import Servers


class SecurityTests(SynchronousTestCase):
    def setUp(self):
        self.servers = servers = self.enterContext(closing(Servers(1)))
        for words in (
            "init",
            "node node-1 front --host=localhost",
            "client proxy --write=redis:0: --read=redis:1:",
            "client web --write=redis:",
            "client narrow --write=redis:0:mine:",
        ):
            servers.kvcli("cert", *words.split()).check_returncode()
        (servers.directory / "password").write_text("secret")
        servers.options = ("--cert=node-1.pem",)
        servers.found()

    def client(self, port, holder=None, **options):
        files = self.servers.directory
        if options.setdefault("ssl", True):
            own = holder and str(files / f"{holder}.pem")
            options |= {"ssl_ca_certs": str(files / "ca.pem"), "ssl_certfile": own}
        never = Retry(NoBackoff(), 0)
        return self.enterContext(redis.Redis("localhost", port, retry=never, **options))

    def test_password(self):
        """The certificate limits the keys. A new file for TLS needs no restart."""
        files = self.servers.directory
        self.servers.kvcli("cert", "node", "nameless").check_returncode()
        shutil.copy(files / "nameless.pem", files / "tls.pem")
        options = "--cert=proxy.pem", "--tls-cert=tls.pem", "--password-file=password"
        port, proxy = self.servers.proxy(*options)
        self.assertRaises(redis.ConnectionError, self.client(port, password="secret").ping)
        shutil.copy(files / "front.pem", files / "tls.pem")

        self.assertTrue(self.client(port, password="secret").set("k", b"v" * 100_000))
        self.assertRaises(redis.AuthenticationError, self.client(port).get, "k")
        self.assertRaises(redis.ConnectionError, self.client(port, ssl=False).get, "k")
        reader = self.client(port, password="secret", db=1)
        self.assertEqual(reader.get("k"), None)
        self.assertEqual(reader.mget("k", "j"), [None, None])
        for call in (lambda: reader.set("k", 1), self.client(port, password="secret", db=2).keys):
            self.assertRaises(redis.exceptions.NoPermissionError, call)
        self.assertNotIn("Traceback", proxy.output)

    def test_client_certificates(self):
        options = "--cert=proxy.pem", "--tls-cert=front.pem", "--tls-client-ca=ca.pem"
        port, proxy = self.servers.proxy(*options)
        self.assertTrue(self.client(port, "web").set("k", 1))
        for holder in (None, "narrow"):
            self.assertRaises(redis.RedisError, self.client(port, holder).set, "k", 2)
        self.assertEqual(self.client(port, "web").get("k"), b"1")
        self.assertIn("connection refused", proxy.output)

        context = ssl.create_default_context(cafile=self.servers.directory / "ca.pem")
        context.load_cert_chain(self.servers.directory / "web.pem")
        for data, ends_first in ((b"INCR k\r\n", True), (b"DECR k\r\nQUIT\r\n", False)):
            plain = socket.create_connection(("127.0.0.1", port), 10)
            with context.wrap_socket(plain, server_hostname="localhost") as secure:
                secure.sendall(data)
                if ends_first:
                    socket.socket.shutdown(secure, socket.SHUT_WR)
                replies = secure.makefile("rb").read()
            self.assertEqual(replies, b":2\r\n" if ends_first else b":1\r\n+OK\r\n")
        self.assertNotIn("Traceback", proxy.output)
