"""The time that a killed node has for its start."""

from unittest import mock

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.chaos.campaign import Plan
from tests.chaos.gateways.campaign import GatewayCampaign
from tests.chaos.gateways.schedule import ServerKind
from tests.chaos.schedule import Fault, Kind


class GatewayStartTests(SynchronousTestCase):
    """A gateway is started at 3 s. The database has a fault from 1 s to 40 s."""

    def problems(self, stops_writes, back_seconds):
        clock = Clock()
        cluster = mock.Mock(numbers=(1,), starting=set(), joining=set(), away=set())
        cluster.is_in_service = lambda _: clock.seconds() >= back_seconds
        servers = mock.Mock(stops_writes=lambda _: stops_writes)
        servers.make.return_value.done = lambda: clock.seconds() >= 40
        plan = Plan(1, 18, 1, 1, 1, 1, 0, ())
        with mock.patch("tests.chaos.gateways.campaign.Watcher"):
            campaign = GatewayCampaign(clock, plan, cluster, servers, lambda _: None)
        faults = campaign._faults
        faults._clock = campaign._clock = clock.seconds
        tracks = [
            Deferred.fromCoroutine(campaign._hit_servers([Fault(1, ServerKind.PROMOTE, 1)])),
            Deferred.fromCoroutine(faults.run((Fault(2, Kind.KILL, 1, nodes=(1,)),), 0)),
        ]
        clock.pump([0.5] * 140)
        for each in tracks:
            self.successResultOf(each)
        return faults.problems

    def test_waits_for_its_database(self):
        self.assertEqual(self.problems(True, back_seconds=58), [])

    def test_late_after_the_database(self):
        self.assertEqual(self.problems(True, 62), ["node-1 did not start within 20 s"])

    def test_late_while_the_database_takes_writes(self):
        self.assertEqual(self.problems(False, 25), ["node-1 did not start within 20 s"])
