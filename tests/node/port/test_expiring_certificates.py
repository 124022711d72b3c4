"""The certificate of a client or admin is announced before it expires."""

import re
import time
from datetime import timedelta

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli.cert.ca import now
from kvtwist.cli.cluster.status import status
from kvtwist.cli.program import Invocation
from kvtwist.cli.show import Printer
from kvtwist.client.log import StandardLog
from kvtwist.core.address import Address
from kvtwist.core.rights import Kind, Principal
from tests.certificates import Certificates
from tests.cli.test_show import Console
from tests.client.test_log import Lines
from tests.cluster import ip_of
from tests.durable import DurableCluster
from tests.web.test_node import HTTP_PORT, get

BACKUP, ANNA = Principal(Kind.CLIENT, "nightly", (b"",)), Principal(Kind.ADMIN, "anna")
DAY = 86_400


class ExpiryTests(SynchronousTestCase):
    def setUp(self):
        self.cluster = DurableCluster(1, 1)
        self.cluster.certificates = Certificates()
        self.cluster.wall_errors[1] = time.time()
        self.cluster.start_node(1, http=Address(ip_of(1), HTTP_PORT))
        self.cluster.run(2)
        self.result = self.cluster.network.result_of

    def file(self, principal, left, days=365):
        return self.cluster.certificates.file(principal, "", now() - timedelta(days - left), days)

    def connect(self, *certificate):
        client = self.cluster.client(cert=self.file(*certificate))
        client._kv.links.log = StandardLog()
        return self.use(client)

    def use(self, client):
        client._kv.links.freezes.wall_seconds = lambda: self.cluster.wall_errors[1]
        self.result(client.get("k"))
        return client

    def skip_days(self, days):
        self.cluster.wall_errors[1] += days * DAY
        self.cluster.run(3)

    def counts(self):
        """Return the metric for clients and for admins."""
        _, text = get(self.cluster, 1, "/metrics")
        self.assertNotIn("nightly", text)
        return [*map(int, re.findall(r"kvtwist_expiring_certificates{.*} (\d+)", text))]

    def test_log(self):
        lines = Lines(self)
        self.connect(BACKUP, 31)
        self.assertEqual(lines.take(), [])
        for days, left in ((2, 29), (0.5, None), (0.6, 28)):
            self.skip_days(days)
            said = [f"the certificate of client nightly expires in {left} days"] if left else []
            self.assertEqual(lines.take(), said)
        self.file(BACKUP, 365)
        self.skip_days(2)
        self.assertEqual(lines.take(), [])

    def test_kvcli(self):
        console, peers = Console(self), str(self.cluster.addresses[0])
        invocation = Invocation(peers, 5.0, Printer(False), self.file(ANNA, 1, 1))
        self.skip_days(0.001)
        self.use(invocation.client(self.cluster.client()._kv.reactor))
        self.assertIn("warning: the certificate of admin anna expires in 24 hours", console.err)
        self.assertEqual(console.out, "")

    def test_status_until_a_revocation(self):
        def output():
            console, peers = Console(self), str(self.cluster.addresses[0])
            running = Deferred.fromCoroutine(status(admin, Printer(False), peers, False))
            self.assertEqual(self.result(running), 0)
            return console.out

        backup, admin = self.connect(BACKUP, 5), self.connect(ANNA, 300)
        self.assertIn("certificate of client nightly expires in 5 days", output())
        self.result(admin.change_map("revoke", f"{backup._kv.links._tls.own.serial:X}"))
        self.cluster.run(2)
        self.assertNotIn("nightly", output())

    def test_only_admins_see_other_names(self):
        def holders(client):
            answer = self.result(client.status(self.cluster.addresses[0]))
            return [each["holder"] for each in answer["expiring_certificates"]]

        backup, admin = self.connect(BACKUP, 5), self.connect(ANNA, 20)
        self.assertEqual(holders(admin), ["client nightly", "admin anna"])
        self.assertEqual(holders(backup), ["client nightly", ""])
        self.assertEqual(holders(self.connect(Principal(Kind.NODE, "node-9"), 5)), [""])
        self.assertEqual(self.counts(), [1, 1])
        self.assertEqual(get(self.cluster, 1, "/health/ready")[0], 200)

    def test_a_daily_job_counts_until_it_is_renewed_or_retired(self):
        for left, days, count in ((20, 1, 1), (365, 0, 0), (20, 1.1, 0)):
            self.result(self.connect(BACKUP, left).close())
            self.cluster.run(1)
            self.skip_days(days)
            self.assertEqual(self.counts(), [count, 0])

    def test_a_renewed_process_hides_no_other(self):
        old, _ = self.connect(BACKUP, 20), self.connect(BACKUP, 365)
        self.assertEqual(self.counts(), [1, 0])
        self.result(old.close())
        self.cluster.run(1)
        self.assertEqual(self.counts(), [0, 0])

    def test_a_short_certificate_counts_in_its_second_half(self):
        self.connect(BACKUP, 7, 7)
        self.assertEqual(self.counts(), [0, 0])
        self.skip_days(4)
        self.assertEqual(self.counts(), [1, 0])
