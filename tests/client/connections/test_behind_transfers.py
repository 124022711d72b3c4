"""Calls keep their deadlines, and locks stay held, while a long download fills the connection."""

from twisted.internet.defer import ensureDeferred

from kvtwist.client.fanout.calls import PARKED_ANSWER_SECONDS
from kvtwist.errors import Unavailable
from tests.cluster import CLIENT_IP, ip_of
from tests.durable import DurableCase


class DownloadCase(DurableCase):
    size = 1

    def setUp(self):
        super().setUp()
        self.network = self.cluster.network
        self.result(self.client.put("big", bytes(900_000)))

    def download(self):
        """It takes 22 s."""
        self.network.slow_hosts[CLIENT_IP] = 40_000
        return self.client.with_timeout(60).get("big")


class DeadlineTests(DownloadCase):
    def test_the_start_of_a_watch(self):
        download = self.download()
        start = ensureDeferred(self.client.with_timeout(2).watch("a").__aenter__())
        self.cluster.run(4)
        self.failureResultOf(start, Unavailable)
        self.network.result_of(download, 60)

    def test_a_take_that_waits(self):
        take = ensureDeferred(self.client.with_timeout(2).queue("q").take(wait_seconds=2).take())
        self.cluster.run(1)
        download = self.download()
        self.cluster.run(PARKED_ANSWER_SECONDS + 5)
        self.failureResultOf(take, Unavailable)
        self.network.result_of(download, 60)

    def test_a_watch_starts_despite_a_long_round_trip(self):
        self.network.delay_seconds = lambda *_: 0.8
        self.result(ensureDeferred(self.cluster.client(timeout_seconds=20).watch("a").__aenter__()))


class SecondConnectionTests(DownloadCase):
    def setUp(self):
        super().setUp()
        self.losses = []
        self.held = self.result(self.client.lock("a", on_lost=lambda: self.losses.append(1)).take())
        self.downloading = self.download()
        self.cluster.run(6)
        _, self.second = self.network.transports(CLIENT_IP, ip_of(1))

    def test_a_dead_one_is_replaced(self):
        self.second.loses_data = True
        self.network.result_of(self.downloading, 60)
        self.assertEqual(self.losses, [])
