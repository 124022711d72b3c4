"""``kvcli watch`` in outages, and without a reader."""

from contextlib import contextmanager

from twisted import internet
from twisted.internet.defer import CancelledError, Deferred

from kvtwist.cli.client_log import PrintedLog
from kvtwist.cli.data.watch import watch
from kvtwist.cli.show import Printer
from kvtwist.errors import Compacted, Unavailable
from kvtwist.node.limits import Limits
from tests.cli.cert.test_revocation import RevocationCase
from tests.cli.test_commands import CommandTestCase
from tests.cli.test_show import Console
from tests.cluster import CLIENT_IP, MemoryCluster, ip_of


class WatchTests(CommandTestCase):
    def make_cluster(self):
        return MemoryCluster(1, Limits(watch_bytes_max=1 << 20), partitions=1)

    def setUp(self):
        super().setUp()
        self.patch(internet, "reactor", self.cluster.network.host(CLIENT_IP))
        self.console, self.printer = Console(self), Printer(False)
        self.client._kv.links.log = PrintedLog(self.printer)
        self.writer = type(self.client)(
            self.cluster.network.host("10.0.9.9"), f"{ip_of(1)}:8001", insecure=True
        )

    def start(self, seconds=None):
        watching = Deferred.fromCoroutine(watch(self.client, self.printer, b"a", None, seconds))
        self.cluster.run(0.5)
        return watching

    @contextmanager
    def outage(self, seconds=40):
        with self.cluster.network.cut(CLIENT_IP, ip_of(1)):
            yield
            self.cluster.run(seconds)

    def test_an_outage_just_before_the_end_is_no_success(self):
        watching = self.start(2)
        with self.outage():
            pass
        self.failureResultOf(watching, Unavailable)

    def test_it_resumes_from_its_cursor(self):
        watching = self.start()
        self.result_of(self.writer.put("a", "before"))
        self.cluster.run(0.5)
        with self.outage(120):
            self.result_of(self.writer.put("a", "during"))
        self.cluster.run(10)
        self.assertEqual(self.console.out, "put\ta\tbefore\nput\ta\tduring\n")
        self.assertRegex(self.console.err, r"\Akvcli: warning: waiting for the cluster: .*\n\Z")
        watching.cancel()
        self.failureResultOf(watching, CancelledError)

    def test_forgotten_changes(self):
        watching = self.start()
        with self.outage():
            self.result_of(self.writer.put_many({f"a{each:0999}": "v" for each in range(3000)}))
        self.cluster.run(30)
        self.failureResultOf(watching, Compacted)

    def test_a_replaced_cluster(self):
        watching = self.start()
        self.cluster.crash(1)
        self.cluster.run(20)
        self.assertNoResult(watching)
        self.cluster.found()
        self.cluster.run(30)
        self.failureResultOf(watching, Unavailable)
        self.assertIn("no longer waiting for the cluster", self.console.err)

    def test_no_cluster_at_the_start(self):
        with self.outage():
            watching = self.start()
        self.failureResultOf(watching, Unavailable)

    def test_its_time_ends_in_an_outage(self):
        """Exit code 0 would say that nothing has changed."""
        watching = self.start(60)
        with self.outage(80):
            pass
        self.failureResultOf(watching, Unavailable)

    def test_its_time_ends_after_an_outage(self):
        watching = self.start(80)
        with self.outage(60):
            pass
        self.cluster.run(30)
        self.assertEqual(self.successResultOf(watching), 0)
        self.assertIn("warning", self.console.err)


class RefusalTests(RevocationCase):
    def test_a_revoked_certificate(self):
        self.patch(internet, "reactor", self.cluster.network.host(CLIENT_IP))
        client = self.cluster.client(cert=self.web)
        watching = Deferred.fromCoroutine(watch(client, Printer(False), b"a"))
        self.cluster.run(1)
        self.assertNoResult(watching)
        self.revoke(self.serial)
        self.cluster.run(30)
        self.assertIn("revoked", str(self.failureResultOf(watching).value))
