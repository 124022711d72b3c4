"""Histories through two Redis proxies, while they and the nodes crash, freeze and are cut off."""

from itertools import count
from random import Random

from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.internet.error import ConnectError
from twisted.internet.task import deferLater

from kvtwist.client import Client
from kvtwist.client.kv.transactions import Transaction
from kvtwist.core.address import Address
from kvtwist.errors import OutcomeUnknown, Unavailable
from kvtwist.proxies.redis.config import ProxyConfig
from kvtwist.proxies.redis.server import Proxy
from kvtwist.testing import SimulatedCluster
from tests.proxies.redis.simulated import UNIX_SECONDS, Caller, InlineLua
from tests.serializability.banks import Banks
from tests.serializability.redis_teller import ACTIONS, RedisTeller
from tests.serializability.runs import HistoryCase
from tests.serializability.teller import together

IPS, PORT = ("127.0.2.1", "127.0.2.2"), 6379
TIMEOUTS_SECONDS = dict(zip(IPS, (0.4, 2.0), strict=True))
FAULTS = ("power", "freeze", "cut", "proxy crash", "proxy freeze", "answers cut")
RECOVERY_SECONDS = 10


class Run:
    def __init__(self, cluster, seed, actions, faults):
        self._actions, self._faults = actions, faults
        self._cluster, self._network, self._random = cluster, cluster._network, Random(seed)
        self._numbers = count()
        self._is_over = False
        self.banks = Banks(cluster.reactor.seconds)
        cluster.advance(2)  # for the cluster version
        for ip in IPS:
            self._start(ip, TIMEOUTS_SECONDS[ip])

    def _start(self, ip, seconds):
        host, random = self._network.boot(ip), self._random.random
        config = ProxyConfig(Address(ip, PORT), timeout_seconds=seconds)
        Proxy(
            host,
            config,
            Client(host, self._cluster.addresses, timeout_seconds=seconds, random=random),
            lua=InlineLua(host, config),
            unix_seconds=lambda: UNIX_SECONDS + self._network.clock.now,
            random=random,
        ).startService()

    async def work(self):
        await together(self._disturb(), *map(self._lane, IPS * 3))
        self._start("127.0.2.3", RECOVERY_SECONDS)
        _, last = await self._connect("127.0.2.3")
        for bank in self.banks.all:
            assert await last.read_all(bank)

    async def _connect(self, ip):
        endpoint = TCP4ClientEndpoint(self._cluster.reactor, ip, PORT)
        caller = await connectProtocol(endpoint, Caller())
        return caller, RedisTeller(f"c{next(self._numbers)}", caller, self.banks, self._random)

    async def _lane(self, ip):
        while not self._is_over:
            try:
                caller, teller = await self._connect(ip)
            except ConnectError:
                await self._sleep(0.1)
                continue
            while not (self._is_over or caller.is_closed):
                await teller.act(0, self._actions)
                await self._sleep(0.08)

    async def _disturb(self):
        for fault in self._random.sample(self._faults, len(self._faults)):
            await self._sleep(0.8)
            mend = self._cause(fault)
            await deferLater(self._cluster.reactor, 0.4 + 0.6 * self._random.random())
            mend()
        self._is_over = True

    def _cause(self, fault):
        """Returns what ends it."""
        node, other = self._random.sample(self._cluster.nodes, 2)
        proxy = self._network.known(self._random.choice(IPS))
        if fault == "power":
            node.cut_power()
            return node.start
        if fault == "freeze":
            node.freeze()
            return node.wake
        if fault == "proxy crash":
            proxy.die("reset")
            return lambda: self._start(proxy.ip, TIMEOUTS_SECONDS[proxy.ip])
        if fault == "proxy freeze":
            proxy.freeze()
            return proxy.thaw
        if fault == "cut":
            self._cluster.cut(node.name, other.name)
        else:
            self._network.cuts |= {
                (each._machine.ip, ip) for each in self._cluster.nodes for ip in IPS
            }
        return self._cluster.mend

    def _sleep(self, seconds_max):
        return deferLater(self._cluster.reactor, seconds_max * self._random.random())


class ProxyTests(HistoryCase):
    actions, faults = ACTIONS, ()

    def banks_of(self, seed):
        with SimulatedCluster(3, seed, groups="each") as cluster:
            run = Run(cluster, seed, self.actions, self.faults or FAULTS[seed % 2 :: 2])
            cluster.run(run.work())
        return run.banks

    def test_seeds(self):
        least = {"EXEC: done": 60, "WATCH: done": 15, "MGET: done": 60, "DEL: done": 15}
        self.assert_serializable(4, least | {"aborted": 5, "unknown": 2, "not done": 2})

    def test_write_skew_is_found(self):
        """A commit has no conditions on the keys that were only watched or read."""
        self.actions, self.faults = {"watch": 1, "overwrite": 1}, ("freeze",)

        def made(before):
            def transaction(self, operations, when, *more, **options):
                keys = {each.key for each in operations}
                when = [each for each in when if each.key in keys or not keys]
                return before(self, operations, when, *more, **options)

            return transaction

        self.assert_found(lambda patch: patch.replace(Transaction, "transaction", made))

    def test_a_wrong_not_done_is_found(self):
        """A commit without an answer counts as not done."""
        self.actions, self.faults = {"transfer": 1}, ("answers cut",)

        def not_done(failure):
            failure.trap(OutcomeUnknown)
            raise Unavailable("no answer")

        def made(before):
            return lambda *arguments, **options: before(*arguments, **options).addErrback(not_done)

        self.assert_found(lambda patch: patch.replace(Transaction, "transaction", made))
