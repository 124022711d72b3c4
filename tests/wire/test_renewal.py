"""Which new certificate files a node and a proxy take, and which they refuse."""

import subprocess
import sys
from datetime import timedelta
from pathlib import Path
from typing import NamedTuple
from unittest.mock import Mock

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID as Usage
from twisted.internet.task import Clock
from twisted.logger import LogLevel, capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli.cert.ca import now, write_file
from kvtwist.core.address import Address
from kvtwist.errors import ConfigurationError
from kvtwist.proxies.common import security
from kvtwist.proxies.common.security import ServerTls
from kvtwist.proxies.http.config import ServerConfig
from kvtwist.proxies.http.server import Server
from kvtwist.proxies.redis.config import ProxyConfig
from kvtwist.proxies.redis.server import Proxy
from kvtwist.wire.tls import NODE_HOST, Tls
from tests.certificates import Certificates


class Issued(NamedTuple):
    key: ec.EllipticCurvePrivateKey
    certificate: x509.Certificate

    @property
    def pem(self):
        return self.certificate.public_bytes(Encoding.PEM)

    @property
    def key_pem(self):
        return self.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())

    def file(self, *chain):
        return self.key_pem + b"".join(each.pem for each in (self, *chain))


def issue(name, issuer, *extensions, days=(-1, 9)):
    key, subject = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string(name)
    signer = issuer.key if issuer else key
    builder = x509.CertificateBuilder(
        issuer.certificate.subject if issuer else subject,
        subject,
        key.public_key(),
        x509.random_serial_number(),
        *(now() + timedelta(days=each) for each in days),
    )
    for extension in (
        *extensions,
        x509.SubjectKeyIdentifier.from_public_key(key.public_key()),
        x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()),
    ):
        builder = builder.add_extension(extension, critical=False)
    return Issued(key, builder.sign(signer, SHA256()))


def ca(name, issuer=None, **options):
    return issue(f"CN={name}", issuer, x509.BasicConstraints(True, None), **options)


def server(issuer, *extensions, hosts=("a.example",), **options):
    names = [*map(x509.DNSName, (NODE_HOST, *hosts))]
    names.append(x509.UniformResourceIdentifier("kvtwist:node/a"))
    return issue("CN=a", issuer, x509.SubjectAlternativeName(names), *extensions, **options)


def unreadable(issuer, **options):
    """OpenSSL ignores this malformed extension, and ``cryptography`` does not."""
    return server(issuer, x509.UnrecognizedExtension(x509.TLSFeature.oid, b"junk"), **options)


class SharedChecks:
    def setUp(self):
        self.path, self.root = Path(self.mktemp()), ca("root")

    def start(self, data):
        write_file(self.path, data, 0o600)
        self.tls = self.open()

    def replace(self, data):
        """Return the logged error, which is empty exactly if the file is used."""
        before = self.context()
        write_file(self.path, data, 0o600)
        with capturedLogs() as events:
            after = self.context()
            self.context()
        errors = [formatEvent(each) for each in events if each["log_level"] is LogLevel.error]
        self.assertEqual(len(errors), after is before, errors)
        return "".join(errors)

    def test_refused(self):
        root, other, namesake = self.root, ca("other"), ca("root")
        middle, ended = ca("middle", root), ca("ended", root, days=(-9, -1))
        good = server(middle)
        self.start(good.file(middle, root))
        for data, says in (
            (server(root, days=(-9, -1)).file(root), "the certificate has expired on 2"),
            (server(root, days=(1, 9)).file(root), "is not yet valid"),
            (server(ended).file(ended, root), "of its CA has expired"),
            (server(other).file(other), "no CA in common"),
            (server(namesake).file(namesake), "no CA in common"),
            (server(root, x509.ExtendedKeyUsage([Usage.CLIENT_AUTH])).file(root), "serverAuth"),
            (good.file(), "intermediate CA"),
            (good.key_pem + middle.pem + good.pem, "wrong order"),
            (other.key_pem + good.pem + middle.pem, "belongs to another certificate"),
        ):
            self.assertIn(says, self.replace(data))
        self.assertEqual(self.replace(server(root, hosts=["*.EXAMPLE"]).file(root)), "")

    def test_a_file_that_cannot_be_checked_is_refused(self):
        self.start(server(self.root).file(self.root))
        other = ca("other")
        self.assertIn("validity is unknown", self.replace(unreadable(other).file(other)))

    def test_start_with_a_file_that_cannot_be_checked(self):
        with capturedLogs() as events:
            self.start(unreadable(self.root).file(self.root))
        self.assertEqual([each["log_level"] for each in events], [LogLevel.warn])
        self.assertIn("validity is unknown", formatEvent(events[0]))
        self.assertIn("expired", self.replace(server(self.root, days=(-9, -1)).file(self.root)))
        self.assertEqual(self.replace(server(self.root).file(self.root)), "")

    def test_messages_at_the_start(self):
        good = server(self.root)
        for data, says in (
            (good.key_pem + self.root.pem + good.pem, "wrong order"),
            (server(self.root).key_pem + good.pem + self.root.pem, "another certificate"),
        ):
            self.assertIn(says, str(self.assertRaises(ConfigurationError, self.start, data)))

    def test_replacing_the_ca(self):
        old, new, first = self.root, ca("new"), server(self.root)
        self.start(first.file(old))
        for data in (first.file(old, new), server(new).file(new, old), server(new).file(new)):
            self.assertEqual(self.replace(data), "")
        self.assertIn("no CA in common", self.replace(first.file(old)))
        self.start(first.file(old))  # a restart forces it


class NodeTests(SharedChecks, SynchronousTestCase):
    def open(self):
        return Tls(self.path)

    def context(self):
        return self.tls.credentials().listening

    def test_other_names_are_ignored(self):
        """The alert's ``kvcli cert node NAME --force`` drops those of ``--host``."""
        self.start(server(self.root).file(self.root))
        self.assertEqual(self.replace(server(self.root, hosts=()).file(self.root)), "")

    def test_intermediate_ca_without_its_root(self):
        """The node trusts only that CA, so a sibling would shut out all of its clients."""
        first, second = ca("first", self.root), ca("second", self.root)
        self.start(server(first).file(first))
        self.assertIn("no CA in common", self.replace(server(second).file(second)))
        for data in (server(second).file(second, self.root), server(first).file(first)):
            self.assertEqual(self.replace(data), "")

    def test_a_client_may_miss_the_steps_to_a_new_ca(self):
        self.start(Certificates().client().read_bytes())
        self.assertEqual(self.replace(Certificates().client().read_bytes()), "")


class ProxyTests(SharedChecks, SynchronousTestCase):
    def open(self, client_ca=None):
        return ServerTls(self.path, client_ca, (), str.encode)

    def context(self):
        self.tls.wrap(None, print)
        return self.tls._context

    def test_public_ca(self):
        """Its files have no root. Another root is fine once the machine trusts it."""
        first, second = ca("R10", self.root), ca("R11", self.root)
        self.start(server(first).file(first))
        self.assertEqual(self.replace(server(second).file(second)), "")
        new_root, store = ca("X2"), security._system_trust.__wrapped__()
        self.patch(security, "_system_trust", lambda: store)
        third = ca("E5", new_root)
        self.assertIn("no CA in common", self.replace(server(third).file(third)))
        store.load_verify_locations(cadata=new_root.pem.decode())
        self.assertEqual(self.replace(server(third).file(third)), "")

    def test_only_a_common_name(self):
        self.start(issue("CN=a.example", self.root).file())
        expired = issue("CN=a.example", self.root, days=(-9, -1))
        self.assertIn("has expired", self.replace(expired.file()))
        self.assertIn("lacks names", self.replace(issue("CN=b.example", self.root).file()))
        good = issue("CN=a.example", self.root)
        self.assertEqual(self.replace(good.file()), "")
        self.assertEqual(self.tls.end_seconds(), good.certificate.not_valid_after_utc.timestamp())

    def test_client_ca_cannot_be_reloaded_beside_a_refused_certificate(self):
        client_ca = Path(self.mktemp())
        client_ca.write_bytes(self.root.pem)
        self.start(server(self.root).file())
        self.tls = self.open(client_ca)
        self.patch(security, "load_from_memory", Mock(side_effect=OSError("no pipe")))
        error = self.replace(server(self.root, days=(-9, -1)).file())
        self.assertRegex(error, "has expired.*no pipe.*earlier CAs stay trusted")

    def test_lost_name(self):
        self.start(server(self.root).file())
        error = self.replace(server(self.root, hosts=()).file())
        self.assertIn("names that clients may use: a.example", error)

    def test_without_tls_it_needs_no_cryptography(self):
        code = (
            "import sys; sys.modules['cryptography'] = None; "
            "import kvtwist.proxies.http.server, kvtwist.proxies.redis.server, "
            "kvtwist.proxies.common.options"
        )
        subprocess.run((sys.executable, "-c", code), check=True)

    def test_private_ca_that_is_not_in_the_file(self):
        self.start(server(self.root).file(self.root))
        self.assertEqual(self.replace(server(self.root).file()), "")
        for issuer in (ca("root"), None):
            self.assertIn("no CA in common", self.replace(server(issuer).file()))

    def test_self_signed(self):
        self.start(server(None).file())
        self.assertEqual(self.replace(server(None).file()), "")
        self.assertIn("lacks names", self.replace(server(None, hosts=()).file()))

    def test_start_with_an_expired_certificate(self):
        """It warns. No client works, so any valid file is better."""
        with capturedLogs() as events:
            self.start(server(self.root, days=(-9, -1)).file())
        self.assertEqual([each["log_level"] for each in events], [LogLevel.warn])
        self.assertIn("has expired", formatEvent(events[0]))
        self.assertEqual(self.replace(server(ca("other"), hosts=()).file()), "")

    def test_client_ca_changes_beside_a_refused_certificate(self):
        client_ca, good = Path(self.mktemp()), server(self.root)
        client_ca.write_bytes(self.root.pem)
        self.start(good.file())
        self.tls = self.open(client_ca)
        write_file(self.path, server(self.root, days=(-9, -1)).file(), 0o600)
        write_file(client_ca, ca("new").pem, 0o600)
        with capturedLogs():
            (trusted,) = self.context().get_ca_certs()
        self.assertEqual(trusted["subject"], ((("commonName", "new"),),))
        self.assertEqual(self.tls.end_seconds(), good.certificate.not_valid_after_utc.timestamp())

    def test_metric(self):
        """Both proxies export the dates of both certificates, and a scrape notices a renewal."""
        self.start(server(self.root).file())
        address, cert = Address("127.0.0.1", 1), Certificates().client()
        client, renewed = Mock(), server(self.root, days=(-1, 90))
        write_file(self.path, renewed.file(), 0o600)
        ends = {
            ("cert",): Tls(cert).own.end_seconds,
            ("tls-cert",): renewed.certificate.not_valid_after_utc.timestamp(),
        }
        for proxy in (
            Server(Clock(), ServerConfig(address), client, Mock(), self.tls),
            Proxy(Clock(), ProxyConfig(address), client, self.tls, lua=Mock()),
        ):
            proxy.cert = Tls(cert)
            values = {each.name: each.values for each in proxy.metrics()}
            self.assertEqual(values["kvtwist_certificate_expiry_timestamp_seconds"], ends)
