"""The record of a prefix delete: from the client to the events and the log."""

import json

from twisted.internet.defer import Deferred, fail
from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli.cluster.events import events
from kvtwist.cli.data.many_keys import delete_all
from kvtwist.cli.show import Printer
from kvtwist.core.rights import Kind, Principal
from kvtwist.core.timeline import EventTimeline
from kvtwist.errors import Forbidden, Unavailable
from kvtwist.node.events import EVENTS_MAX, NodeEvents
from kvtwist.node.monitoring.prefix_deletes import DELETES_MAX, WINDOW_SECONDS
from kvtwist.wire import commands
from tests.certificates import Certificates
from tests.cli.test_show import Console
from tests.cluster import CLIENT_IP
from tests.durable import DurableCluster


class RecordTests(SynchronousTestCase):
    def setUp(self):
        self.cluster = DurableCluster(1, 2)
        certificates = self.cluster.certificates = Certificates()
        self.cluster.found()
        self.result = self.cluster.network.result_of
        self.admin = self.cluster.client(cert=certificates.admin())
        web = Principal(Kind.CLIENT, "web", (b"",), (b"app:",))
        self.web = self.cluster.client(cert=certificates.file(web))
        self.result(self.web.put_many({"app:pay:1": "", "app:pay:2": ""}))

    def ask(self, client, command, **arguments):
        return self.result(client.ask(self.cluster.addresses[0], command, arguments))

    def records(self):
        console, host = Console(self), self.cluster.network.host(CLIENT_IP)
        peers = str(self.cluster.addresses[0])
        work = events(self.admin, Printer(True), peers, False, False, host, lambda: 2e9)
        self.result(Deferred.fromCoroutine(work))
        items = map(json.loads, console.out.splitlines())
        return [
            (each["who"], each["address"], each["prefix"], each["keys"])
            for each in items
            if each["kind"] == "prefix delete"
        ]

    def test_who_sees_it(self):
        with capturedLogs() as logs:
            self.assertEqual(self.result(self.web.with_prefix("app:").delete_prefix("pay:")), 2)
        self.assertEqual(self.records(), [("client web", CLIENT_IP, "app:pay:", 2)])
        self.assertIn(
            f"client web at {CLIENT_IP} began to delete the prefix 'app:pay:'.",
            [*map(formatEvent, logs)],
        )
        self.assertNotIn(b"pay", self.ask(self.web, commands.ReadEvents, after=0)["events"])

    def test_kvcli(self):
        Console(self)
        self.result(Deferred.fromCoroutine(delete_all(self.admin, Printer(False), b"app:", True)))
        self.assertEqual(self.records(), [("admin anna", CLIENT_IP, "app:", 2)])

    def test_interrupted(self):
        self.web._kv.delete_many = lambda keys: fail(Unavailable("cut off"))
        self.assertRaises(Unavailable, self.result, self.web.delete_prefix("app:"))
        self.assertEqual(self.records(), [("client web", CLIENT_IP, "app:", None)])

    def test_without_the_right(self):
        self.assertRaises(Forbidden, self.ask, self.web, commands.NotePrefixDelete, prefix=b"b")
        self.assertEqual(self.records(), [])

    def test_with_the_right_to_a_part(self):
        """That part may have all keys of the prefix."""
        self.assertEqual(self.result(self.web.delete_prefix("ap")), 2)
        self.assertTrue(self.records())

    def test_routine(self):
        for prefix in (*[b"app:tmp"] * DELETES_MAX, b"app:tmp", b"app:pay"):
            self.ask(self.web, commands.NotePrefixDelete, prefix=prefix)
        self.assertEqual([each[2] for each in self.records()], ["app:tmp", "app:pay"])

    def test_flood(self):
        """It has a limit, which is not that of other callers, and ends."""
        for number in range(DELETES_MAX + 9):
            self.ask(self.web, commands.NotePrefixDelete, prefix=b"app:%d" % number)
        self.ask(self.admin, commands.NotePrefixDelete, prefix=b"other")
        self.cluster.run(WINDOW_SECONDS)
        self.ask(self.web, commands.NotePrefixDelete, prefix=b"app:later")
        prefixes = [prefix for _, _, prefix, _ in self.records()]
        self.assertEqual(prefixes[DELETES_MAX:], [f"app:{DELETES_MAX}", "other", "app:later"])


class TimelineTests(SynchronousTestCase):
    def kinds(self, count, **options):
        clock, timeline = Clock(), EventTimeline(**options)
        kept = NodeEvents(clock, "node-1", clock.seconds)
        kept.add("backup", keys=1)
        for number in range(count):
            kept.add("prefix_delete", who="", address="", prefix=f"{number}", stage="began", keys=0)
        for event in kept.after(0):
            timeline.add(event)
        return {each.kind for each in timeline.take(100.0)}

    def test_other_events_stay(self):
        self.assertEqual(self.kinds(EVENTS_MAX, with_keys=True), {"backup", "prefix delete"})

    def test_dashboards_get_no_keys(self):
        self.assertEqual(self.kinds(1), {"backup"})
