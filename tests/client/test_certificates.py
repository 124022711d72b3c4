"""What a client says of a certificate that it cannot use."""

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Client
from kvtwist.core.rights import Kind, Principal
from kvtwist.errors import ConfigurationError, Unavailable
from tests.certificates import Certificates
from tests.durable import DurableCluster


class CertificateTests(SynchronousTestCase):
    def test_of_an_old_ca(self):
        """After a rotation the client trusts the node, so only the node refuses."""
        cluster = DurableCluster(1, 1, 1)
        cluster.certificates = Certificates()
        cluster.found()
        new_ca = cluster.certificates.ca.certificate_pem
        old = Certificates().file(Principal(Kind.CLIENT, "old", (), (b"",)), also_trust=new_ca)
        with self.assertRaisesRegex(Unavailable, "refuses the certificate: unknown ca"):
            cluster.network.result_of(cluster.client(cert=old, timeout_seconds=1).get("a"))

    def test_a_large_file(self):
        path = Path(self.mktemp())
        path.write_bytes(bytes(2 << 20))
        with self.assertRaisesRegex(ConfigurationError, "more than 1 MiB"):
            Client(DurableCluster(1, 1, 1).network.host("127.0.0.9"), ":1", cert=path)
