"""Histories whose snapshots are ``?recurse`` listings of two HTTP proxies, while nodes fail."""

from base64 import b64decode
from urllib.parse import quote

from kvtwist.client import Client, Record
from kvtwist.errors import Unavailable
from kvtwist.testing import SimulatedCluster
from tests.proxies.http.consul.case import Proxy
from tests.serializability import test_proxies
from tests.serializability.runs import HistoryCase
from tests.serializability.teller import Teller, together
from tests.simulation.transactions.mutants import only_one_round

ACTIONS = ("snapshot", "file", "outlive", "shuttle", "blind_transfer", "plain_write")


class ListingTeller(Teller):
    """It writes with a client of its own."""

    def __init__(self, proxy, *arguments):
        super().__init__(*arguments, actions=ACTIONS)
        self._proxy = proxy

    async def _listing(self, bank, prefix, snapshot):
        reply = await self._proxy.get(f"{quote(prefix)}?recurse")
        if reply.status >= 500:
            raise Unavailable(reply.body.decode())
        assert reply.status in (200, 404), reply.body
        return dict.fromkeys(bank.under(prefix)) | {  # an index is twice the version
            each["Key"].encode(): Record(b64decode(each["Value"]), each["ModifyIndex"] // 2)
            for each in reply.json or ()
        }


class Run(test_proxies.Run):
    def __init__(self, cluster, seed):
        self._proxies = {}
        super().__init__(cluster, seed, ACTIONS, ("power", "freeze", "cut"))

    def _start(self, ip, seconds):
        self._proxies[ip] = Proxy(self._client(self._network.boot(ip)))

    def _client(self, host):
        return Client(host, self._cluster.addresses, timeout_seconds=5, random=self._random.random)

    async def work(self):
        await together(self._disturb(), *map(self._lane, test_proxies.IPS * 2))

    async def _lane(self, ip):
        name, client = f"c{next(self._numbers)}", self._client(self._cluster.reactor)
        teller = ListingTeller(self._proxies[ip], name, client, self.banks, self._random)
        while not self._is_over:
            await teller.act(0)
            await self._sleep(0.05)
        await teller.read_all(self.banks.at(0))


class HttpProxyTests(HistoryCase):
    def banks_of(self, seed):
        with SimulatedCluster(3, seed, groups="each") as cluster:
            run = Run(cluster, seed)
            cluster.run(run.work())
        return run.banks

    def test_seeds(self):
        self.assert_serializable(3, {"snapshot: done": 30, "transaction: done": 60})

    def test_a_single_round_is_found(self):
        self.assert_found(only_one_round)
