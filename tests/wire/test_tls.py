"""Certificates of a process, and TLS between two protocols."""

from __future__ import annotations

import os
import ssl
from datetime import timedelta
from pathlib import Path
from unittest.mock import patch

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID as Usage
from twisted.internet.task import Clock
from twisted.logger import LogLevel, capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli.cert.ca import now, read_certificate
from kvtwist.core.rights import Kind, Principal
from kvtwist.errors import ConfigurationError, HelloRefused
from kvtwist.proxies.common.security import ServerTls
from kvtwist.wire import certificate_files
from kvtwist.wire.amp.boxes import write_box
from kvtwist.wire.connection.direct_write import write_directly
from kvtwist.wire.connection.secure_transport import SecureTransport
from kvtwist.wire.tls import NODE_HOST, Tls, check_node_certificate
from tests.certificates import Certificates
from tests.wire.connection.test_direct_write import Socket, transport_to
from tests.wire.loopback import Cut, Loopback, RawPeer, pieces, whole

ANNA = Principal(Kind.ADMIN, "anna")


class TlsTestCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.certificates = Certificates()

    def assert_unusable(self, path: Path, *says: str) -> None:
        error = str(self.assertRaises(ConfigurationError, Tls, path))
        for text in says:
            self.assertIn(text, error)


class FileTests(TlsTestCase):
    """The file of a process."""

    def test_as_editors_save_it(self) -> None:
        """A BOM and other line ends change nothing, and no descriptor stays open."""
        path = self.certificates.node("node-1")
        text, own, descriptors = path.read_text(), Tls(path).own, len(os.listdir("/dev/fd"))
        for encoding in ("utf-8", "utf-8-sig"):
            for line_end in ("\n", "\r\n", "\r", "\n\n", "\r\n \r\n"):
                path.write_bytes(text.replace("\n", line_end).encode(encoding))
                self.assertEqual(Tls(path).own, own)
        self.assertLessEqual(len(os.listdir("/dev/fd")), descriptors)

    def test_utf_16_is_refused(self) -> None:
        path = self.certificates.node("node-1")
        text = path.read_text()
        for encoding in ("utf-16", "utf-16-le", "utf-16-be"):
            path.write_text(text, encoding)
            self.assert_unusable(path, "save the file as UTF-8")

    def test_own_certificate(self) -> None:
        """A process knows its own name and rights from its file."""
        self.assertEqual(Tls(self.certificates.node("node-1")).own.principal.name, "node-1")
        web = Tls(self.certificates.client((b"a",), (b"b",))).own.principal
        self.assertEqual((web.read, web.write), ((b"a",), (b"b",)))

    def test_unusable_files(self) -> None:
        """Each error says what is wrong with the file."""
        ca = self.certificates.directory / "authority.pem"
        ca.write_bytes(self.certificates.ca.pem())
        self.assert_unusable(ca, "is not a kvtwist certificate", "kvcli cert")
        self.assert_unusable(Path("missing.pem"), "cannot read missing.pem: No such file")
        ended = self.certificates.ended(ANNA)
        self.assert_unusable(ended, "has expired", "the clock of this machine says 20")
        foreign_certificate = Certificates().admin()
        mixed = self.certificates.directory / "mixed.pem"
        own, _, _ = foreign_certificate.read_text().partition("-----END CERTIFICATE-----\n")
        trusted = self.certificates.ca.certificate_pem.decode()
        mixed.write_text(f"{own}-----END CERTIFICATE-----\n{trusted}")
        self.assert_unusable(mixed, "unable to get local issuer certificate")

    def test_certificate_of_a_node(self) -> None:
        """A node starts only with a certificate for its own name that others cannot read."""
        path = self.certificates.node("node-1")
        check_node_certificate(Tls(path), "node-1")
        for tls, name, says in (
            (Tls(path), "node-2", "leave out --id"),
            (Tls(self.certificates.admin()), "anna", "kvcli cert node anna"),
        ):
            error = self.assertRaises(ConfigurationError, check_node_certificate, tls, name)
            self.assertIn(says, str(error))
        path.chmod(0o644)
        error = self.assertRaises(ConfigurationError, check_node_certificate, Tls(path), "node-1")
        self.assertIn("chmod 600", str(error))
        path.chmod(0o640)
        check_node_certificate(Tls(path), "node-1")

    def test_new_file(self) -> None:
        """A new file is used from the next connection on, without a restart."""
        tls = Tls(self.certificates.node("node-1"))
        before = tls.credentials()
        self.assertIs(tls.credentials(), before)
        self.certificates.node("node-1")
        self.assertNotEqual(tls.credentials().own.serial, before.own.serial)

    def test_new_file_behind_a_link(self) -> None:
        """Kubernetes replaces the target of a link."""
        old, new = (self.certificates.file(ANNA, name) for name in ("old", "new"))
        link = self.certificates.directory / "link.pem"
        link.symlink_to(old.absolute())
        tls = Tls(link)
        before = tls.own.serial
        other = self.certificates.directory / "other.pem"
        other.symlink_to(new.absolute())
        os.replace(other, link)
        self.assertNotEqual(tls.credentials().own.serial, before)

    def test_broken_new_file(self) -> None:
        """If a new file cannot be used, the earlier certificate stays, and the log says so once."""
        path = self.certificates.node("node-1")
        tls = Tls(path)
        before = tls.credentials()
        for break_file in (
            lambda: path.write_text("half a fi"),
            lambda: path.write_bytes(self.certificates.node("node-2").read_bytes()),
            path.unlink,
        ):
            break_file()
            with capturedLogs() as events:
                self.assertIs(tls.credentials(), before)
                self.assertIs(tls.credentials(), before)
            errors = [formatEvent(each) for each in events if each["log_level"] is LogLevel.error]
            self.assertEqual(len(errors), 1, errors)
            self.assertIn("the earlier certificate stays in use", errors[0])
        self.certificates.node("node-1")
        self.assertIsNot(tls.credentials(), before)

    def test_a_failed_read_is_repeated(self) -> None:
        """For nodes, clients and proxies: at once after ``chmod``, and otherwise after a pause."""
        path, clock = self.certificates.node("node-1"), Clock()
        self.patch(certificate_files, "monotonic", clock.seconds)
        tls, proxy = Tls(path), ServerTls(path, None, (), str.encode)

        def contexts():
            proxy.wrap(None, print)
            return {tls.credentials().listening, proxy._context}

        for cure in (lambda: clock.advance(2), lambda: path.chmod(0o640)):
            before = contexts()
            self.certificates.node("node-1")
            with patch.object(Path, "open", side_effect=OSError), capturedLogs() as events:
                for _ in range(3):
                    clock.advance(2)
                    self.assertEqual(contexts(), before)
            self.assertEqual(len(events), 2)
            self.assertEqual(contexts(), before)
            cure()
            after = contexts()
            self.assertFalse(after & before)
            clock.advance(2)
            self.assertEqual(contexts(), after)


class OtherCATests(TlsTestCase):
    """Certificates that ``kvcli cert`` has not made."""

    def issued(
        self,
        uris: tuple[str, ...] = ("kvtwist:node/a",),
        hosts: tuple[str, ...] = (NODE_HOST,),
        usages: tuple[x509.ObjectIdentifier, ...] = (Usage.CLIENT_AUTH, Usage.SERVER_AUTH),
    ) -> Path:
        """A file from an intermediate CA, without the root."""
        root_key, ca_key, key = (ec.generate_private_key(ec.SECP256R1()) for _ in range(3))
        names = [*map(x509.UniformResourceIdentifier, uris), *map(x509.DNSName, hosts)]
        extensions = (x509.SubjectAlternativeName(names), x509.ExtendedKeyUsage(usages))
        path = self.certificates.directory / "other.pem"
        path.write_bytes(
            key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
            + _signed("a", key, "intermediate", ca_key, *extensions)
            + _signed("intermediate", ca_key, "root", root_key, x509.BasicConstraints(True, 0))
        )
        return path

    def test_intermediate_without_its_root(self) -> None:
        self.assertEqual(Tls(self.issued()).own.principal, Principal(Kind.NODE, "a"))

    def test_node_that_clients_would_refuse(self) -> None:
        """It does not start, and the error says what its certificate needs."""
        self.assert_unusable(self.issued(hosts=("db.example",)), "DNS:node.kvtwist")
        self.assert_unusable(self.issued(usages=(Usage.CLIENT_AUTH,)), "serverAuth")

    def test_other_uris(self) -> None:
        """URIs of other schemes are ignored, but two of ours are ambiguous."""
        path = self.issued(uris=("spiffe://example/a", "kvtwist:node/a"))
        self.assertEqual(Tls(path).own.principal.name, "a")
        self.assertEqual(read_certificate(path.read_bytes()), Tls(path).own)
        for uris in (("kvtwist:node/a", "kvtwist:node/b"), ("spiffe://example/a",)):
            self.assert_unusable(self.issued(uris=uris), "URI:kvtwist:node/NAME")

    def test_comment(self) -> None:
        path = self.issued()
        path.write_bytes("subject=O = Müller\n".encode() + path.read_bytes())
        self.assertEqual(Tls(path).own.principal.name, "a")

    def test_missing_parts(self) -> None:
        path = self.issued()
        key, own, ca = (f"-----BEGIN{each}" for each in path.read_text().split("-----BEGIN")[1:])
        for text, missing in (
            (own + ca, "a private key"),
            (key, "a certificate"),
            (key + own, "the CA's certificate"),
        ):
            path.write_text(text)
            self.assert_unusable(path, f"lacks {missing}")


def _signed(name, key, issuer, issuer_key, *extensions) -> bytes:
    builder = x509.CertificateBuilder(
        x509.Name.from_rfc4514_string(f"CN={issuer}"),
        x509.Name.from_rfc4514_string(f"CN={name}"),
        key.public_key(),
        x509.random_serial_number(),
        now() - timedelta(days=1),
        now() + timedelta(days=1),
    )
    for extension in extensions:
        builder = builder.add_extension(extension, critical=False)
    return builder.sign(issuer_key, SHA256()).public_bytes(Encoding.PEM)


class Pair:
    """Two protocols, with TLS between them.

    :ivar refused: by end, why there is no TLS.
    """

    def __init__(self, client: Tls, server: Tls, cut: Cut = whole) -> None:
        self.refused: dict[str, HelloRefused | None] = {}
        self.client, self.server = RawPeer(), RawPeer()

        def end(name: str, tls: Tls, host: str | None, peer: RawPeer) -> SecureTransport:
            def failed(error: HelloRefused | None) -> None:
                self.refused[name] = error

            return SecureTransport(tls, host, lambda _: peer, lambda _: None, failed)

        self.transports = (
            end("client", client, NODE_HOST, self.client),
            end("server", server, None, self.server),
        )
        self.wire = Loopback(*self.transports, cut)
        self.wire.pump()


class TransportTests(TlsTestCase):
    """TLS between two protocols."""

    def setUp(self) -> None:
        super().setUp()
        self.node = Tls(self.certificates.node("node-1"))
        self.admin = Tls(self.certificates.admin())

    def test_data_in_both_directions(self) -> None:
        """Data arrives complete and in order, however TCP cuts it."""
        for cut in (whole, pieces(1), pieces(1000)):
            pair = Pair(self.admin, self.node, cut)
            boxes = [{b"key": b"x" * size} for size in (1, 100, 60_000)]
            for _ in range(3):
                pair.client.say(*boxes)
                pair.server.say(*boxes)
                pair.wire.pump()
            self.assertEqual(pair.server.boxes, boxes * 3)
            self.assertEqual(pair.client.boxes, boxes * 3)

    def test_each_end_knows_the_other(self) -> None:
        client, server = Pair(self.admin, self.node).transports
        self.assertEqual(client.certificate.principal.name, "node-1")
        self.assertEqual(server.certificate.principal, ANNA)

    def test_nothing_is_sent_in_clear(self) -> None:
        pair = Pair(self.admin, self.node)
        pair.client.say({b"key": b"a secret value"})
        self.assertNotIn(b"secret", b"".join(pair.wire.client.writes))

    def test_a_client_cannot_pass_for_a_node(self) -> None:
        """Its certificate has another purpose."""
        client = Tls(self.certificates.client())
        pair = Pair(self.admin, client)
        self.assertIn("refused", str(pair.refused["client"]))
        self.assertIsNone(pair.server.transport)

    def test_another_ca(self) -> None:
        """Both ends say why they refuse each other."""
        pair = Pair(Tls(Certificates().admin()), self.node)
        self.assertIn("the certificate is refused", str(pair.refused["client"]))
        self.assertIn("unknown ca", str(pair.refused["server"]))

    def test_two_cas(self) -> None:
        """While the CA changes, files trust the old and the new one."""
        old, new = self.certificates, Certificates()
        both = old.ca.certificate_pem, new.ca.certificate_pem
        node = Tls(new.file(Principal(Kind.NODE, "node-1"), also_trust=both[0]))
        admin = Tls(old.file(ANNA, also_trust=both[1]))
        self.assertEqual(Pair(admin, node).refused, {})

    def test_revoked(self) -> None:
        """Each end refuses a certificate that was revoked."""
        self.admin.revoked = frozenset((self.node.own.serial,))
        pair = Pair(self.admin, self.node)
        self.assertIn("node-1", str(pair.refused["client"]))
        self.assertIn("was revoked", str(pair.refused["client"]))

    def test_old_tls(self) -> None:
        """There is only TLS 1.3."""
        context = self.admin.credentials().dialling
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        pair = Pair(self.admin, self.node)
        self.assertIn("unsupported protocol", str(pair.refused["server"]))

    def test_no_resumption(self) -> None:
        """A resumed session would skip the check of the certificate."""
        client, _ = Pair(self.admin, self.node).transports
        session = client._tls.session
        self.assertFalse(session is not None and session.has_ticket)

    def test_direct_write(self) -> None:
        """TLS records go to the socket at once, as plain boxes do."""
        pair = Pair(self.admin, self.node)
        client, server = pair.transports
        box = write_box({b"a": b"b"})
        for room, waits in ((1000, 0), (10, 1)):
            socket = Socket(room)
            client.transport = transport_to(socket)
            self.assertEqual(write_directly(client, box), b"")
            self.assertEqual(socket.waits, waits)
            socket.room = 1000
            client.transport.doWrite()
            server.dataReceived(socket.sent)
        self.assertEqual(pair.server.boxes, [{b"a": b"b"}] * 2)

    def test_close(self) -> None:
        """Data that was written before the end arrives."""
        pair = Pair(self.admin, self.node)
        pair.client.say({b"a": b"b"})
        pair.transports[0].loseConnection()
        pair.client.say({b"too": b"late"})
        pair.wire.pump()
        self.assertEqual(pair.server.boxes, [{b"a": b"b"}])
        self.assertIsNotNone(pair.server.lost)

    def test_damaged_data(self) -> None:
        """If somebody changes a byte on the way, the connection ends, and nothing arrives."""
        pair = Pair(self.admin, self.node)
        pair.client.say({b"a": b"b"})
        data = bytearray(pair.wire.client.under_way)
        data[-1] ^= 1
        pair.wire.client.under_way = bytes(data)
        pair.wire.pump()
        self.assertEqual(pair.server.boxes, [])
        self.assertIsNotNone(pair.server.lost)
