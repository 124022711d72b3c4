"""Clusters whose nodes have certificates: names, attacks, revocation, and new files under load."""

from __future__ import annotations

from functools import partial
from typing import Any
from unittest import mock

from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent
from twisted.python.failure import Failure

from kvtwist.cli.cert.ca import CA, now
from kvtwist.client import Client, Condition, Get, Put
from kvtwist.core.address import Address
from kvtwist.core.rights import ALL_KEYS, Kind, Principal
from kvtwist.core.state.commands import encode
from kvtwist.core.state.steps import ABORT, Resolve
from kvtwist.errors import ConfigurationError, Forbidden, HelloRefused, ManyFailed, Unavailable
from kvtwist.node.port.secure_port import PLACES, SecurePort
from kvtwist.wire import commands
from kvtwist.wire.amp.boxes import ERROR_CODE
from kvtwist.wire.commands import TransactionStep
from kvtwist.wire.handshake import Handshake
from kvtwist.wire.tls import Tls
from tests.certificates import Certificates
from tests.cluster import CLIENT_IP, PORT, ip_of
from tests.durable import DurableCase, DurableCluster
from tests.inside import handshake_of
from tests.node.port.test_rights import Caller

LOCAL = Address("127.0.0.1", PORT)
WEB = Principal(Kind.CLIENT, "web", (b"shared:",), (b"app:",))


class SecureCase(DurableCase):
    """A founded cluster with certificates."""

    def setUp(self) -> None:
        self.cluster = DurableCluster(self.size, self.partitions, self.copies)
        self.certificates = self.cluster.certificates = Certificates()
        self.cluster.found()
        self.client: Client = self.cluster.client()

    def admin(self) -> Client:
        return self.cluster.client(cert=self.certificates.admin())


class KeyTests(SecureCase):
    """A client with some keys uses the methods of the client."""

    size = 3

    def setUp(self) -> None:
        super().setUp()
        self.put("user:42", "alice")
        self.put("shared:1", "for all")
        self.web = self.cluster.client(cert=self.certificates.file(WEB))

    def assert_forbidden(self, request: Any) -> None:
        self.assertRaises(Forbidden, self.result, request)

    def test_own_keys(self) -> None:
        """The client can use its keys in every way, whichever node leads them."""
        web = self.web
        for number in range(10):
            self.result(web.put(f"app:{number}", "1"))
            self.result(web.increment(f"app:{number}", 1))
        self.assertEqual(len(self.result(web.get_many([f"app:{at}" for at in range(10)]))), 10)
        self.assertEqual(self.result(web.get("shared:1")).value, b"for all")

        async def scan() -> list[bytes]:
            return [item.key async for item in web.scan("app:")]

        self.assertEqual(len(self.result(Deferred.fromCoroutine(scan()))), 10)

    def test_other_keys(self) -> None:
        """No method reads or writes another key."""
        web = self.web
        for request in (
            web.get("user:42"),
            web.put("user:42", "eve"),
            web.put("shared:1", "eve"),
            web.delete("user:42"),
            web.increment("user:42", 1),
            web.compare_and_set("user:42", "eve", 0),
            web.touch("user:42", 1.0),
        ):
            self.assert_forbidden(request)
        self.assertEqual(self.get("user:42"), b"alice")

    def test_transactions(self) -> None:
        """As in a batch, each key needs the right to write, also one that is only read."""
        web, own = self.web, Put("app:1", "x")
        self.cluster.run(2.0)
        for request in (
            web.transaction(own, Put("user:42", "eve")),
            web.transaction(own, Get("shared:1")),
            web.transaction(own, when=[Condition("user:42", 0)]),
            web.update_many(["app:1", "user:42"], lambda _: {"app:1": "x"}),
            web.update_many(["app:1", "shared:1"], lambda _: {"app:1": "x"}),
            web.batch(Get("shared:1")),
        ):
            self.assert_forbidden(request)
        self.assertEqual([self.get("app:1"), self.get("user:42")], [None, b"alice"])
        self.result(web.transaction(*[Put(f"app:{at}", "x") for at in range(10)]))

    def test_transactions_that_only_read(self) -> None:
        keys = [f"shared:x{at}" for at in range(10)]
        reading = self.web.transaction(*map(Get, keys), when=[Condition("shared:y", 0)])
        self.assertEqual(self.result(reading), (None,) * 10)
        self.assert_forbidden(self.web.transaction(Get("app:1"), Get("user:42")))
        self.assert_forbidden(self.web.transaction(Get("app:1"), when=[Condition("user:42", 0)]))

    def test_steps_of_transactions(self) -> None:
        """Only nodes may send them."""
        arguments = {"partition": 0, "entry": encode(Resolve(0, 1, 1, ABORT))}
        for client in (self.web, self.admin()):
            self.assert_forbidden(client.ask_leader(0, TransactionStep, arguments))

    def test_many_keys(self) -> None:
        """Each key has its own error, and the others are done."""
        putting = self.web.put_many({"app:1": "x", "user:42": "eve"})
        error = self.assertRaises(ManyFailed, self.result, putting)
        self.assertEqual([*error.results], ["app:1"])
        self.assertIsInstance(error.errors["user:42"], Forbidden)
        self.assertEqual(self.get("user:42"), b"alice")


class FrozenNodeTests(SecureCase):
    size = 1

    def test_a_timeout_of_tls_reaches_a_program_only_as_text(self) -> None:
        self.cluster.network.host(ip_of(1)).freeze()
        client = self.cluster.client(timeout_seconds=8.0)
        error = self.assertRaises(Unavailable, self.result, client.get("a"))
        self.assertIn("no answer in the TLS handshake", str(error))
        while error is not None:
            self.assertNotIsInstance(error, HelloRefused)
            self.assertNotIn("cert", str(error))
            error = error.__cause__ or error.__context__


class NameTests(SecureCase):
    """The name in a `Hello` must be the one in the certificate."""

    def refusal(self, cert: Any, handshake: Handshake) -> bytes:
        answer = Caller(self.cluster, cert).ask(commands.Hello, handshake.arguments())
        return answer.get(ERROR_CODE, b"")

    def test_names(self) -> None:
        """Nobody can use the name of a node without its certificate."""
        me = handshake_of(self.cluster.nodes[1])
        named = Handshake(name="node-2", address=f"{ip_of(2)}:{PORT}", identity="e" * 32)
        for cert in (self.certificates.client(), self.certificates.admin()):
            self.assertEqual(self.refusal(cert, Handshake()), b"")
            for handshake in (me, named):
                self.assertEqual(self.refusal(cert, handshake), b"HELLO_REFUSED")
        node = self.certificates.node("node-2")
        self.assertEqual(self.refusal(node, me), b"HELLO_REFUSED")
        self.assertEqual(self.refusal(node, named), b"")


class RefusalTests(SecureCase):
    """What people read when there is no connection."""

    def problem_of(self, **options: Any) -> str:
        client = self.cluster.client(timeout_seconds=2.0, **options)
        return str(self.assertRaises(Unavailable, self.result, client.get("a")))

    def test_no_certificate(self) -> None:
        self.assertIn("this node needs a certificate", self.problem_of(insecure=True))

    def test_http(self) -> None:
        port = SecurePort(Clock(), Tls(self.certificates.node("node-1")), lambda *_: None)
        caller, transport = port.buildProtocol(None), mock.Mock()
        caller.makeConnection(transport)
        caller.dataReceived(b"GET / HTTP/1.1\r\n\r\n")
        self.assertIn(b"--http", transport.write.call_args.args[0])
        transport.loseConnection.assert_called_once_with()

    def test_other_ca(self) -> None:
        self.assertIn("the certificate is refused", self.problem_of(cert=Certificates().admin()))

    def test_plain_node(self) -> None:
        """A client with a certificate meets a node without one."""
        self.cluster = DurableCluster(1, 1)
        self.cluster.found()
        problem = self.problem_of(cert=self.certificates.admin())
        for cause in ("does it have a --cert?", "busy", "a proxy with no node behind it"):
            self.assertIn(cause, problem)

    def test_other_machines(self) -> None:
        """A client without a certificate does not even connect to another machine."""
        error = self.assertRaises(ConfigurationError, self.cluster.client, insecure=False)
        self.assertIn("is on another machine", str(error))


class RevocationTests(SecureCase):
    size = 3

    def revoke(self, cert: Any) -> None:
        self.result(self.admin().change_map("revoke", f"{Tls(cert).own.serial:X}"))
        self.cluster.run(1.0)

    def test_client(self) -> None:
        """All nodes close the connections of a client at once, and accept no others. Other clients
        notice nothing."""
        path = self.certificates.file(WEB)
        web = self.cluster.client(cert=path, timeout_seconds=2.0)
        self.result(web.put("app:1", "x"))
        self.revoke(path)
        for client in (web, self.cluster.client(cert=path, timeout_seconds=2.0)):
            error = self.assertRaises(Unavailable, self.result, client.put("app:1", "y"))
            self.assertIn("was revoked", str(error))
        self.assertEqual(self.get("app:1"), b"x")
        new = self.cluster.client(cert=self.certificates.file(WEB))
        self.result(new.put("app:1", "z"))

    def test_node(self) -> None:
        """A node whose certificate was revoked gets nothing any more, also after a restart. A node
        that was away learns of it."""
        self.cluster.crash(1)
        self.cluster.run(1.0)
        self.revoke(self.certificates.directory / "node-3.pem")
        self.restart(1)
        self.cluster.run(5.0)
        for number in (1, 2):
            node = self.cluster.nodes[number]
            self.assertIn("revoked", " ".join(node.peers.unreachable()))
            callers = [each.principal.name for each in node.server._connections]
            self.assertNotIn("node-3", callers)
        self.put("a", "b")
        self.assertEqual(self.get("a"), b"b")


class EndTests(SecureCase):
    """Certificates end, and nodes lose them."""

    size = 3

    def test_ended_meanwhile(self) -> None:
        """When a client's certificate ends, its connections end, too. Those of nodes stay."""
        self.put("a", "b")
        server = self.cluster.nodes[1].server
        nodes = [each for each in server._connections if each.principal.kind is Kind.NODE]
        self.assertLess(len(nodes), len(server._connections))
        server._wall_seconds = lambda: 4e9
        with capturedLogs() as events:
            self.cluster.run(5.1)
        self.assertLessEqual({*nodes}, {*server._connections})
        lines = [formatEvent(event) for event in events]
        self.assertTrue(any("client tester has expired" in line for line in lines), lines)

    def test_a_node_that_forgets_its_certificate(self) -> None:
        """A node that had a certificate does not start without one, unless the user insists."""
        self.cluster.crash(1)
        error = self.assertRaises(
            ConfigurationError, self.cluster.start_node, 1, cert=None, listen=LOCAL, founders=()
        )
        self.assertIn("was used with a certificate", str(error))
        self.cluster.start_node(1, cert=None, insecure=True)

    def test_notice(self) -> None:
        """``kvcli status`` and the log warn before the certificate of a node ends."""
        for days, says in ((45, ""), (20.2, "expires in 20 days"), (-1, "has expired")):
            node = self.cluster.nodes[1]
            assert node._tls is not None
            now = node._tls.own.end_seconds - days * 86_400
            object.__setattr__(node._environment, "wall_seconds", partial(float, now))
            self.assertIn(says, node._environment.security_notice())
            status = self.result(self.admin().status(self.cluster.addresses[0]))
            self.assertEqual(status["security"], node._environment.security_notice())
        self.assertIn("kvcli cert node node-1 --force", node._environment.security_notice())


class LogTests(SecureCase):
    def lines(self, request: Any) -> str:
        with capturedLogs() as events:
            request.addErrback(lambda _: None)
            self.result(request)
        return "\n".join(map(formatEvent, events))

    def test_who_did_what(self) -> None:
        """The log names who changes the cluster, and who is refused, but no key."""
        self.assertIn("admin anna asks for: pause", self.lines(self.admin().change_map("pause")))
        web = self.cluster.client(cert=self.certificates.file(WEB))
        refused = self.lines(web.put("user:42", "x"))
        self.assertRegex(refused, r"client web at 10\.0\.1\.1:\d+: 'OpenSession' is forbidden")
        self.assertNotIn("user:42", refused)


class NewFileTests(SecureCase):
    """Certificates are exchanged while four writers work."""

    size = 3

    def setUp(self) -> None:
        super().setUp()
        self.done, self.failed = list[int](), list[Failure]()
        self.is_over = False
        self.writer = self.cluster.client(cert=self.certificates.client())
        self.host = self.cluster.network.host(CLIENT_IP)
        for _ in range(4):
            self.write()

    def write(self) -> None:
        if not self.is_over:
            writing = self.writer.put(f"key-{len(self.done) % 50}", "x")
            writing.addCallbacks(self.done.append, self.failed.append)
            writing.addCallback(lambda _: self.host.callLater(0.02, self.write))

    def assert_nothing_failed(self) -> None:
        self.is_over = True
        self.cluster.run(5.0)
        self.assertEqual(self.failed, [])
        self.assertGreater(len(self.done), 500)

    def restart_all(self) -> None:
        """Restart the nodes one by one, as an operator does."""
        for number in (1, 2, 3):
            self.result(self.cluster.nodes[number].stopService())
            self.cluster.crash(number)
            cert = self.certificates.directory / f"node-{number}.pem"
            self.cluster.start_node(number, cert=cert)
            self.cluster.run(1.5)

    def test_new_certificates(self) -> None:
        """New files need no restart, and each new connection uses them."""
        for number in (1, 2, 3):
            self.certificates.node(f"node-{number}")
        new = self.certificates.client()
        self.restart_all()
        connected = [*self.cluster.nodes[1].server._connections]
        serials = [each.certificate.serial for each in connected if each.certificate]
        self.assertIn(Tls(new).own.serial, serials)
        self.assert_nothing_failed()

    def test_new_ca_without_new_connections(self) -> None:
        """A node sees each step, although nobody connects. The last has no CA of the first."""
        old, new = self.certificates.ca, CA.new(now())
        self.certificates.ca = new
        tls = self.cluster.nodes[1]._tls
        self.cluster.run(6)
        for also_trust in (old.certificate_pem, b""):
            path = self.certificates.file(Principal(Kind.NODE, "node-1"), also_trust=also_trust)
            self.cluster.run(6)
            self.assertEqual(tls.own, Tls(path).own)

    def test_new_ca(self) -> None:
        """The CA is replaced in three steps: all trust the new one, all use it, and nobody
        trusts the old one. Each node restarts after each step."""
        old, new = self.certificates.ca, CA.new(now())
        holders = [Principal(Kind.NODE, f"node-{number}") for number in (1, 2, 3)]
        holders.append(Principal(Kind.CLIENT, "tester", (), ALL_KEYS))
        for ca, also_trust in (
            (old, new.certificate_pem),
            (new, old.certificate_pem),
            (new, b""),
        ):
            self.certificates.ca = ca
            for holder in holders:
                self.certificates.file(holder, also_trust=also_trust)
            self.restart_all()
        self.assert_nothing_failed()


class Silent(Factory):
    """Opens connections that send the first byte of TLS, and nothing more."""

    noisy = False

    def buildProtocol(self, addr: object) -> Protocol:
        return _OneByte()


class _OneByte(Protocol):
    def connectionMade(self) -> None:
        assert self.transport is not None
        self.transport.write(b"\x16")


class HostileTests(SecureCase):
    """Programs without a certificate."""

    size = 3

    def crowd(self) -> None:
        """Open 1,000 connections to each of two nodes."""
        host = self.cluster.network.host("10.0.9.1")
        for number in (1, 2):
            for _ in range(1000):
                TCP4ClientEndpoint(host, ip_of(number), PORT).connect(Silent())

    def test_a_member_gets_in(self) -> None:
        """1,000 hostile TLS handshakes at once do not keep a member out, nor a new client."""
        self.cluster.crash(3)
        self.cluster.run(2.0)
        self.crowd()
        self.cluster.run(0.1)
        port = self.cluster.network.host(ip_of(1)).ports[PORT]
        self.assertEqual(len(port.callers), PLACES)
        self.cluster.start_node(3)
        self.cluster.run(1.0)
        for number in (1, 2):
            self.assertEqual(self.cluster.nodes[number].peers.unreachable(), [])
        self.assertEqual(self.cluster.nodes[3].peers.unreachable(), [])
        self.result(self.cluster.client(timeout_seconds=1.0).put("a", "b"))
