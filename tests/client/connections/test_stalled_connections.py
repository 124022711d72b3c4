"""Health checks rely on a quick failure if a new connection makes no progress."""

from twisted.internet.defer import Deferred

from kvtwist.cli.cluster.survey import survey_of
from kvtwist.core.rights import Kind, Principal
from kvtwist.errors import NotSent
from kvtwist.wire import commands
from tests.client.connections.test_reach import ReachCase
from tests.cluster import MemoryCluster, ip_of

SECONDS_MAX = 0.55


class PlainTests(ReachCase):
    is_secure = False

    def start(self, size=1):
        self.found(MemoryCluster(size), self.is_secure)
        self.address, options = self.cluster.addresses[0], {}
        if self.is_secure:
            options["cert"] = self.cluster.certificates.file(Principal(Kind.ADMIN, "admin"))
        self.network.host(ip_of(1)).freeze()
        return lambda *numbers: self.cluster.client(*numbers, timeout_seconds=30, **options)

    def assert_fails_soon(self, call):
        self.cluster.run(SECONDS_MAX)
        self.failureResultOf(call, NotSent)

    def test_a_frozen_node(self):
        client = self.start()
        self.assert_fails_soon(client().status(self.address))
        self.assert_fails_soon(client().ask(self.address, commands.Ping, {}))

    def test_an_address_that_drops_packets(self):
        client = self.start()
        self.wall(1)
        self.assert_fails_soon(client().status(self.address))

    def test_a_frozen_node_behind_a_tunnel(self):
        make_client = self.start(2)
        self.wall(1)
        client = make_client(2)
        self.result(client.topology())
        self.assert_fails_soon(client.status(self.address))

    def test_reports(self):
        survey = survey_of(self.start(2)())
        asking = Deferred.fromCoroutine(survey.ask_everything(self.cluster.addresses))
        self.cluster.run(SECONDS_MAX)
        self.successResultOf(asking)
        self.assertEqual(len(survey.answered()), 1)

    def test_a_report_waits_for_its_first_connection(self):
        survey = survey_of(self.start()())
        asking = Deferred.fromCoroutine(survey.ask_everything(self.cluster.addresses))
        self.cluster.run(0.9)
        self.network.host(ip_of(1)).thaw()
        self.result(asking)
        self.assertEqual(len(survey.answered()), 1)


class SecureTests(PlainTests):
    is_secure = True
