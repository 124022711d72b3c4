"""Real gateways open what those of each release have stored in real engines."""

from __future__ import annotations

import json
from base64 import b64encode
from unittest import skipIf
from urllib.request import urlopen

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.blocking import Client
from tests.processes.databases import EtcdMembers, Gateways
from tests.processes.nodes import SECONDS_MAX, Processes
from tests.processes.postgresql import PostgresqlServer
from tests.releases.stored import case_for, since


class GatewayData:
    def setUp(self):
        self.processes = Processes()
        self.addCleanup(self.processes.close)

    def assert_whole(self, kind, url):
        """Keys that live for a month or less are left out: these gateways have a real clock."""
        with Client(Gateways(self.processes, url).peers) as client:
            found = {item.key: (item.value, item.version) for item in client.scan()}
            wanted = {key: record[:2] for key, record in self.stored.records(kind).items()}
            for key, (*_, ttl_seconds) in self.stored.records(kind).items():
                if ttl_seconds and ttl_seconds <= 30 * 86_400:
                    found.pop(key, None)
                    del wanted[key]
            self.assertEqual(found, wanted)
            counted = client.increment("n")
        self.assertEqual(counted.number, 6)
        self.assertGreater(counted.version, wanted[b"n"][1])

    @skipIf(PostgresqlServer.missing(), PostgresqlServer.missing())
    def test_postgresql(self):
        server = PostgresqlServer(self.processes)
        server.sql(self.stored.file("postgresql.sql").decode())
        self.assert_whole("postgresql", server.url)

    @skipIf(EtcdMembers.missing(), EtcdMembers.missing())
    def test_etcd(self):
        """One transaction for each revision gives each entry the revision that it had."""
        etcd, rows = EtcdMembers(self.processes), self.stored.entries("etcd", is_raw=True)
        for revision in range(2, max(row[2] for row in rows) + 1):
            pairs = [(key, data) for key, data, at in rows if at == revision] or [(b"gap", b"")]
            puts = [
                {"requestPut": {"key": b64encode(key).decode(), "value": b64encode(data).decode()}}
                for key, data in pairs
            ]
            body = json.dumps({"success": puts}).encode()
            urlopen(f"http://127.0.0.1:{etcd.ports[0]}/v3/kv/txn", body, SECONDS_MAX).close()
        self.assert_whole("etcd", etcd.url)


for version in since("0.1.0"):
    globals().update(case_for("GatewayData", version, GatewayData, SynchronousTestCase))
