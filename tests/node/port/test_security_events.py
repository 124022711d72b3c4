"""What admins learn of refused callers, of backups and of certificates."""

import io
import re
import time

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli.files.backup import backup
from kvtwist.cli.progress import ProgressLine
from kvtwist.cli.show import Printer
from kvtwist.core.address import Address
from kvtwist.core.rights import Kind, Principal
from kvtwist.core.timeline import EventTimeline
from kvtwist.errors import Forbidden, ManyFailed
from kvtwist.node.events import NodeEvents
from kvtwist.wire import commands
from kvtwist.wire.codecs.event_codec import read_events
from kvtwist.wire.survey import Survey
from kvtwist.wire.tls import Tls
from tests.certificates import Certificates
from tests.cli.test_show import Console
from tests.cluster import CLIENT_IP, ip_of
from tests.durable import DurableCluster
from tests.node.port.test_rights import Caller
from tests.web.test_node import HTTP_PORT, get


class SecurityEventTests(SynchronousTestCase):
    def setUp(self):
        self.cluster = DurableCluster(1, 2)
        self.certificates = self.cluster.certificates = Certificates()
        self.cluster.start_node(1, http=Address(ip_of(1), HTTP_PORT))
        self.cluster.run(3.0)
        self.result = self.cluster.network.result_of
        self.admin = self.cluster.client(cert=self.certificates.admin())

    def client(self, name, read=(), write=()):
        cert = self.certificates.file(Principal(Kind.CLIENT, name, read, write))
        return self.cluster.client(cert=cert)

    def timeline(self, client):
        self.cluster.run(1.5)
        asking = client.ask(self.cluster.addresses[0], commands.ReadEvents, {"after": 0})
        timeline = EventTimeline()
        for event in read_events(self.result(asking)["events"], "node-1", 100.0):
            timeline.add(event)
        return [each.text for each in timeline.take(200.0) if each.kind in ("security", "backup")]

    def metric(self, name):
        return float(re.search(rf"(?m)^{name} (.*)", get(self.cluster, 1, "/metrics")[1])[1])

    def backup(self, client):
        Console(self)
        progress = ProgressLine(io.StringIO())
        work = backup(
            client._kv.reactor, client, Printer(False), None, False, 0, progress, io.BytesIO()
        )
        return self.result(Deferred.fromCoroutine(work))

    def test_refusals_and_changes(self):
        """Admins see them, without the keys. Clients do not."""
        web = self.client("web", write=(b"a:",))
        self.assertRaises(Forbidden, self.result, web.get("secret"))
        self.assertRaises(ManyFailed, self.result, web.get_many(["a:1", "secret"]))
        Caller(self.cluster, None).ask(commands.Ping, {})
        self.result(self.admin.change_map("pause"))
        self.assertEqual(
            self.timeline(self.admin),
            [
                "node-1 has forbidden 1 request from client web: Get.",
                "node-1 has forbidden 1 request from client web: GetMany.",
                f"node-1 has refused 1 connection from {CLIENT_IP}: it has no certificate.",
                "node-1 has a request from admin anna: pause.",
            ],
        )
        self.assertEqual(self.timeline(web), [])

    def test_backup(self):
        """It needs only the right to read all keys."""
        self.result(self.admin.put("k", "v"))
        self.assertRaises(Forbidden, self.backup, self.client("web", write=(b"a:",)))
        self.assertEqual(self.metric("kvtwist_backup_timestamp_seconds"), 0)
        self.assertEqual(self.backup(self.client("nightly", read=(b"",))), 0)
        now = self.cluster.nodes[1]._environment.wall_seconds()
        self.assertLess(abs(self.metric("kvtwist_backup_timestamp_seconds") - now), 0.5)
        self.assertEqual(
            self.timeline(self.admin),
            [
                "node-1 has forbidden 2 requests from client web: ReadPolicy.",
                "node-1 has forbidden 1 request from client web: SurveyTransactions.",
                "node-1 has a request from client nightly: backup.",
                "A backup of 1 key is complete.",
            ],
        )

    def test_admin_command_of_a_client(self):
        """It is refused, and no outage."""
        survey = Survey(self.client("web").ask)
        self.result(Deferred.fromCoroutine(survey.ask_status(self.cluster.addresses)))
        self.assertRaises(Forbidden, self.result, Deferred.fromCoroutine(survey.ask_map()))

    def test_expiry(self):
        end_seconds = Tls(self.certificates.node("node-1")).own.end_seconds
        self.assertGreater(end_seconds, time.time())
        found = self.metric("kvtwist_certificate_expiry_timestamp_seconds")
        self.assertLess(abs(found - end_seconds), 60)


class FloodTests(SynchronousTestCase):
    def test_many_addresses(self):
        """They make a few events, and hide no request of an admin."""
        clock = Clock()
        events = NodeEvents(clock, "node-1", clock.seconds)
        for number in range(1000):
            events.security("refused", f"host-{number}", "no certificate")
        events.security("asked", "admin ops", "pause")
        clock.advance(1)
        self.assertEqual(
            [(each.fields["who"], each.fields["count"]) for each in events.after(0)],
            [("host-0", 1), ("host-1", 1), ("host-2", 1), ("others", 997), ("admin ops", 1)],
        )
